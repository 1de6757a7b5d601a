//! SASL authentication of Kafka clients. They present the same tokens as other clients, as the
//! PLAIN password or through OAUTHBEARER, or log in as a grant's SCRAM user.

use super::{Answer, Begun, Conversation, Ended, now};
use crate::auth::scram::{Algorithm, Exchange};
use crate::auth::{Denied, Principal};
use crate::service::error::ServiceError;
use bytes::Bytes;
use pubsub_core::access::Identity;
use pubsub_core::kafka::codec::Writer;
use pubsub_core::kafka::{Code, answers, requests};
use std::time::Duration;
use tokio::time::Instant;

/// How long a connection may stay unauthenticated.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    ("OAUTHBEARER", Mechanism::OauthBearer),
    ("SCRAM-SHA-256", Mechanism::Scram(Algorithm::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Algorithm::Sha512)),
];

/// The SASL state of one connection.
#[derive(Default)]
pub(super) struct Sasl {
    mechanism: Mechanism,
    /// Whether the next frame is a SASL message and not a request.
    expects_raw: bool,
    exchange: Option<Box<Exchange>>,
    /// Whether a login has succeeded, so that any further one is a re-authentication.
    has_logged_in: bool,
    /// Who logged in. This stays `None` for a token that the access mode does not check.
    identity: Option<Identity>,
    /// Why a login failed, if it may not be repeated. The next frame then closes the connection.
    refusal: Option<Denied>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mechanism {
    #[default]
    Plain,
    OauthBearer,
    Scram(Algorithm),
}

/// The response to an accepted SASL message.
struct Accepted {
    message: Bytes,
    /// The session's lifetime, or 0 if it has no end or the login is incomplete.
    lifetime_ms: i64,
}

/// Returns whether a connection of `before` may re-authenticate as `after`. A static token has no
/// name, so the token that replaces it in a rotation cannot be told from another principal's.
fn may_succeed(before: &Identity, after: &Identity) -> bool {
    matches!((before, after), (Identity::Token(_), Identity::Token(_)))
        || before.is_same_principal(after)
}

/// Returns the deadline by which a connection must authenticate, counted from now.
pub(super) fn login_deadline() -> Instant {
    Instant::now() + LOGIN_TIMEOUT
}

impl Conversation {
    /// Accepts or rejects the SASL mechanism that the client requested. After a version 0
    /// handshake, the client's next frames are its SASL messages without a request header.
    pub(super) fn handshake(&mut self, wanted: &str, to: Writer, v: i16) -> Answer {
        self.sasl.exchange = None;
        let code = match MECHANISMS.into_iter().find(|(name, _)| *name == wanted) {
            None => Code::UnsupportedSaslMechanism,
            // Kafka too accepts this handshake, and closes the connection at the next frame.
            Some((_, mechanism)) if self.sasl.has_logged_in && mechanism != self.sasl.mechanism => {
                let why = format!("re-authentication cannot change the mechanism to {wanted}");
                self.refuse_login(Denied::Unknown(why));
                Code::None
            }
            Some((_, mechanism)) => {
                self.sasl.mechanism = mechanism;
                self.sasl.expects_raw = v == 0;
                Code::None
            }
        };
        now(to, |to| {
            answers::sasl_handshake(to, code, &MECHANISMS.map(|(name, _)| name))
        })
    }

    /// Serves `SaslAuthenticate`. Clients repeat this request to reauthenticate before their token
    /// expires.
    ///
    /// # Errors
    /// Returns [`Ended::Undecided`] if the credentials cannot be checked yet. That error closes the
    /// connection, because SASL has no error code after which clients retry.
    pub(super) fn authenticate(&mut self, message: &[u8], to: Writer, v: i16) -> Begun {
        match self.sasl_step(message) {
            Ok(accepted) => Ok(now(to, |to| {
                answers::sasl_authenticate(to, v, Ok((accepted.message, accepted.lifetime_ms)))
            })),
            Err(Denied::Undecided | Denied::KeyPending(_)) => Err(Ended::Undecided),
            Err(denied) => Ok(now(to, |to| {
                answers::sasl_authenticate(to, v, Err(&denied.to_string()))
            })),
        }
    }

    /// Serves a frame that must not be read as a request, and returns `None` for any other. Such a
    /// frame is a SASL message after `SaslHandshake` version 0, or follows a failed login that may
    /// not be repeated.
    ///
    /// # Errors
    /// Returns [`Ended::LoginFailed`] if the login fails. That error closes the connection, which
    /// is the only way to reject a login in version 0.
    pub(super) fn sasl_frame(&mut self, frame: &[u8]) -> Result<Option<Answer>, Ended> {
        if let Some(denied) = self.sasl.refusal.take() {
            return Err(Ended::LoginFailed(denied));
        }
        if !self.sasl.expects_raw {
            return Ok(None);
        }

        let accepted = self.sasl_step(frame).map_err(Ended::LoginFailed)?;
        self.sasl.expects_raw = self.sasl.exchange.is_some();
        let mut to = Writer::bare();
        to.bytes(&[accepted.message]);
        Ok(Some(now(to, |_| {})))
    }

    fn sasl_step(&mut self, message: &[u8]) -> Result<Accepted, Denied> {
        let accepted = match self.sasl.mechanism {
            Mechanism::Plain | Mechanism::OauthBearer => self.token_step(message),
            Mechanism::Scram(algorithm) => self.scram_step(algorithm, message),
        };
        accepted.inspect_err(|denied| self.refuse_login(denied.clone()))
    }

    fn token_step(&mut self, message: &[u8]) -> Result<Accepted, Denied> {
        let token = requests::token_in(message);
        let principal = self.kafka.service.access().who(token, self.cx.via);
        let identity = principal.identity().cloned();
        self.log_in(principal, identity, Bytes::new())
    }

    fn scram_step(&mut self, algorithm: Algorithm, message: &[u8]) -> Result<Accepted, Denied> {
        let access = self.kafka.service.access().clone();
        let Some(exchange) = self.sasl.exchange.take() else {
            let (exchange, challenge) = access.start_scram(algorithm, message)?;
            self.sasl.exchange = Some(Box::new(exchange));
            return Ok(Accepted {
                message: challenge.into(),
                lifetime_ms: 0,
            });
        };

        let (identity, last) = access.finish_scram(&exchange, message)?;
        let principal = access.who_proved(identity.clone(), self.cx.via);
        self.log_in(principal, Some(identity), last.into())
    }

    /// Makes `principal` the connection's caller, unless it is unknown or the connection belongs to
    /// another principal.
    fn log_in(
        &mut self,
        principal: Principal,
        identity: Option<Identity>,
        message: Bytes,
    ) -> Result<Accepted, Denied> {
        if let Err(denied) = principal.is_known() {
            // The audit log then names the token that was refused.
            self.cx.principal = principal;
            return Err(denied);
        }
        if let (Some(before), Some(after)) = (&self.sasl.identity, &identity)
            && !may_succeed(before, after)
        {
            return Err(Denied::Unknown(format!(
                "re-authentication cannot change the principal from {before} to {after}"
            )));
        }

        self.cx.principal = principal;
        self.cx.audit("login", "cluster", None);
        self.login_deadline = None;
        self.sasl.has_logged_in = true;
        self.sasl.identity = identity.or(self.sasl.identity.take());
        Ok(Accepted {
            message,
            lifetime_ms: self.cx.principal.left_ms(),
        })
    }

    /// Records a failed login. A first login with a token may be repeated until the deadline. As in
    /// Kafka, a failed re-authentication ends the connection. So does a failed SCRAM login, because
    /// passwords can be guessed.
    fn refuse_login(&mut self, denied: Denied) {
        let error = ServiceError::from(denied.clone());
        self.cx.audit("login", "cluster", Some(&error));
        self.login_deadline.get_or_insert_with(login_deadline);
        if self.sasl.has_logged_in || matches!(self.sasl.mechanism, Mechanism::Scram(_)) {
            self.sasl.refusal = Some(denied);
        }
    }
}
