//! A SCRAM client, written independently of the broker's code.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::kafka::Connection;
use ring::{digest, hmac, pbkdf2};

pub(crate) const SHA_256: &str = "SCRAM-SHA-256";
pub(crate) const SHA_512: &str = "SCRAM-SHA-512";

/// The settings of a client that logs in with SCRAM.
#[derive(Clone)]
pub(crate) struct Login {
    mechanism: &'static str,
    name: String,
    password: String,
}

impl Login {
    pub(crate) fn new(mechanism: &'static str, name: &str, password: &str) -> Self {
        Self {
            mechanism,
            name: name.to_owned(),
            password: password.to_owned(),
        }
    }

    fn first_message(&self) -> String {
        format!("n={},r=nonce", self.name)
    }

    /// Starts a login, and returns the broker's challenge.
    pub(crate) async fn challenge(&self, kafka: &mut Connection) -> Result<String> {
        kafka
            .call(Api::SaslHandshake, 1, |to| to.string(self.mechanism))
            .await?;
        send(kafka, format!("n,,{}", self.first_message())).await
    }

    /// Logs in, and checks the broker's signature.
    pub(crate) async fn run(&self, kafka: &mut Connection) -> Result<()> {
        let (function, algorithm) = match self.mechanism {
            SHA_256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
            _ => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        };
        let sign = |key: &[u8], text: &str| {
            let key = hmac::Key::new(algorithm, key);
            hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
        };

        let challenge = self.challenge(kafka).await?;
        let values: Vec<&str> = challenge.split(',').map(|pair| &pair[2..]).collect();
        let salt = STANDARD.decode(values[1])?;
        let password = self.password.as_bytes();
        let mut salted = vec![0; algorithm.digest_algorithm().output_len()];
        pbkdf2::derive(function, values[2].parse()?, &salt, password, &mut salted);

        let signed = format!("c=biws,r={}", values[0]);
        let transcript = format!("{},{challenge},{signed}", self.first_message());
        let client_key = sign(&salted, "Client Key");
        let stored_key = digest::digest(algorithm.digest_algorithm(), &client_key);
        let signature = sign(stored_key.as_ref(), &transcript);
        let pairs = client_key.iter().zip(&signature);
        let proof: Vec<u8> = pairs.map(|(left, right)| left ^ right).collect();

        let last = send(kafka, format!("{signed},p={}", STANDARD.encode(proof))).await?;
        let expected = STANDARD.encode(sign(&sign(&salted, "Server Key"), &transcript));
        ensure!(last == format!("v={expected}"), "wrong signature: {last}");
        Ok(())
    }
}

/// Sends a SASL message, and returns the broker's.
async fn send(kafka: &mut Connection, message: String) -> Result<String> {
    let message = [Bytes::from(message)];
    let response = kafka
        .call(Api::SaslAuthenticate, 1, |to| to.bytes(&message))
        .await?;

    let mut from = Reader::new(&response, false);
    let code = from.i16()?;
    let why = from.nullable_string()?.unwrap_or_default();
    ensure!(code == 0, "error code {code}: {why}");
    let message = from.bytes()?.context("no message")?;
    Ok(String::from_utf8(message.to_vec())?)
}
