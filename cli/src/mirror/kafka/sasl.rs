//! Logs in with SASL PLAIN (RFC 4616), SCRAM (RFC 5802) or OAUTHBEARER (RFC 7628). As in Kafka, names
//! and passwords are not normalized.

use super::connection::Connection;
use super::error::{Error, check};
use super::options::{Login, Mechanism};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use pubsub_broker::auth::ScramAlgorithm;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::{Api, Code};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

/// Fewer iterations would make the password easier to guess from a proof. More would block the
/// worker.
const ITERATIONS: RangeInclusive<u32> = 4_096..=100_000;

pub(super) async fn log_in(connection: &mut Connection, login: &Login) -> Result<(), Error> {
    let password = login.secret.current().map_err(Error::Failed)?;
    let (name, algorithm) = match login.mechanism {
        Mechanism::OauthBearer => return present_token(connection, password.trim()).await,
        Mechanism::Plain => ("PLAIN", None),
        Mechanism::ScramSha256 => ("SCRAM-SHA-256", Some(ScramAlgorithm::Sha256)),
        Mechanism::ScramSha512 => ("SCRAM-SHA-512", Some(ScramAlgorithm::Sha512)),
    };
    if !handshake(connection, name).await? {
        return Err(Error::Denied("this port does not use SASL".to_owned()));
    }

    let Some(algorithm) = algorithm else {
        send(connection, format!("\0{}\0{password}", login.user)).await?;
        return Ok(());
    };
    let scram = Scram::new(
        algorithm,
        &login.user,
        uuid::Uuid::new_v4().simple().to_string(),
    );
    let challenge = send(connection, format!("n,,{}", scram.first)).await?;
    let (proof, expected) = scram
        .respond(&challenge, &password)
        .ok_or_else(|| Error::Failed("the broker's SCRAM challenge is not valid".to_owned()))?;

    let verdict = send(connection, proof).await?;
    if verdict.split(',').next() == Some(expected.as_str()) {
        Ok(())
    } else {
        Err(Error::Denied(
            "the broker did not prove that it knows the password".to_owned(),
        ))
    }
}

/// As with Pubsub, a broker without authentication needs no token.
async fn present_token(connection: &mut Connection, token: &str) -> Result<(), Error> {
    if !handshake(connection, "OAUTHBEARER").await? {
        return Ok(());
    }

    // Kafka rejects a token with a message, and not with an error code.
    let why = send(connection, format!("n,,\x01auth=Bearer {token}\x01\x01")).await?;
    if why.is_empty() {
        return Ok(());
    }
    Err(Error::Denied(format!("the login failed: {why}")))
}

/// Returns whether the port uses SASL.
async fn handshake(connection: &mut Connection, mechanism: &str) -> Result<bool, Error> {
    let body = |to: &mut Writer, _: i16| _ = to.string(mechanism);
    let response = connection.call(Api::SaslHandshake, &[1], &body).await?;

    let mut from = response.reader();
    let code = from.i16()?;
    if code == Code::UnsupportedSaslMechanism as i16 {
        let offered = from.list(Reader::string)?.unwrap_or_default();
        return Err(Error::Denied(format!(
            "the broker offers {offered:?}, but not {mechanism}"
        )));
    }
    if code == Code::IllegalSaslState as i16 {
        return Ok(false);
    }
    check(code).map_err(|error| error.about("SASL login"))?;
    Ok(true)
}

/// Sends a SASL message, and returns the broker's.
async fn send(connection: &mut Connection, message: String) -> Result<String, Error> {
    let message = [Bytes::from(message)];
    let body = |to: &mut Writer, _: i16| _ = to.bytes(&message);
    let response = connection.call(Api::SaslAuthenticate, &[1], &body).await?;

    let mut from = response.reader();
    let code = from.i16()?;
    let why = from.nullable_string()?.unwrap_or_default();
    if code == Code::SaslAuthenticationFailed as i16 {
        return Err(Error::Denied(format!("the login failed: {why}")));
    }
    check(code)?;
    Ok(String::from_utf8_lossy(from.bytes()?.unwrap_or_default()).into_owned())
}

struct Scram {
    algorithm: ScramAlgorithm,
    nonce: String,
    /// The client's first message, without its header.
    first: String,
}

impl Scram {
    fn new(algorithm: ScramAlgorithm, user: &str, nonce: String) -> Self {
        let name = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            algorithm,
            first: format!("n={name},r={nonce}"),
            nonce,
        }
    }

    /// Returns the client's final message, and the one that the broker must return for it.
    fn respond(&self, challenge: &str, password: &str) -> Option<(String, String)> {
        let mut attributes = challenge.split(',');
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let salt = STANDARD
            .decode(attributes.next()?.strip_prefix("s=")?)
            .ok()?;
        let iterations: NonZeroU32 = attributes.next()?.strip_prefix("i=")?.parse().ok()?;
        if !nonce.starts_with(&self.nonce) || !ITERATIONS.contains(&iterations.get()) {
            return None;
        }

        let signed = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{signed}", self.first);
        let (proof, signature) = self
            .algorithm
            .prove(password, &salt, iterations, &transcript);
        Some((
            format!("{signed},p={}", STANDARD.encode(proof)),
            format!("v={}", STANDARD.encode(signature)),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The example in section 3 of RFC 7677.
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    fn respond(nonce: &str, iterations: u32) -> Option<(String, String)> {
        let scram = Scram::new(ScramAlgorithm::Sha256, "user", NONCE[..20].to_owned());
        let challenge = format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i={iterations}");
        scram.respond(&challenge, "pencil")
    }

    #[test]
    fn the_example_of_rfc_7677_is_reproduced() {
        let (proof, expected) = respond(NONCE, 4_096).unwrap();

        assert_eq!(
            proof,
            format!("c=biws,r={NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
        );
        assert_eq!(expected, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn a_foreign_weak_or_costly_challenge_gets_no_proof() {
        assert_eq!(respond("another", 4_096), None);
        assert_eq!(respond(NONCE, 1), None);
        assert_eq!(respond(NONCE, u32::MAX), None);
    }
}
