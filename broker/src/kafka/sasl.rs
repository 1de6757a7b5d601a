//! SASL authentication of Kafka clients. They present the same tokens as other clients, as the
//! PLAIN password or through OAUTHBEARER.

use super::{Answer, Begun, Conversation, Ended, now};
use crate::auth::Denied;
use crate::service::error::ServiceError;
use pubsub_core::kafka::codec::Writer;
use pubsub_core::kafka::{Code, answers, requests};
use std::time::Duration;
use tokio::time::Instant;

/// How long a connection may stay unauthenticated.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const PLAIN: &str = "PLAIN";
const OAUTHBEARER: &str = "OAUTHBEARER";

/// Returns the deadline by which a connection must authenticate, counted from now.
pub(super) fn login_deadline() -> Instant {
    Instant::now() + LOGIN_TIMEOUT
}

impl Conversation {
    /// Accepts or rejects the SASL mechanism that the client requested. After a version 0
    /// handshake, the client's next frame is its SASL message without a request header.
    pub(super) fn handshake(&mut self, wanted: &str, to: Writer, v: i16) -> Answer {
        let known = [PLAIN, OAUTHBEARER].contains(&wanted);
        self.expects_raw_sasl = known && v == 0;
        let code = if known {
            Code::None
        } else {
            Code::UnsupportedSaslMechanism
        };
        now(to, |to| {
            answers::sasl_handshake(to, code, &[PLAIN, OAUTHBEARER])
        })
    }

    /// Serves `SaslAuthenticate`. Clients repeat this request to reauthenticate before their token
    /// expires.
    ///
    /// # Errors
    /// Returns [`Ended::Undecided`] if the token cannot be checked yet. That error closes the
    /// connection, because SASL has no error code after which clients retry.
    pub(super) fn authenticate(&mut self, token: Option<&str>, to: Writer, v: i16) -> Begun {
        match self.log_in(token) {
            Ok(()) => Ok(now(to, |to| {
                answers::sasl_authenticate(to, v, Ok(self.cx.principal.left_ms()))
            })),
            Err(Denied::Undecided | Denied::KeyPending(_)) => Err(Ended::Undecided),
            Err(denied) => Ok(now(to, |to| {
                answers::sasl_authenticate(to, v, Err(&denied.to_string()))
            })),
        }
    }

    /// Serves the SASL message that follows `SaslHandshake` version 0. If the login succeeds, the
    /// response is an empty frame.
    ///
    /// # Errors
    /// Returns [`Ended::LoginFailed`] if the login fails. That error closes the connection, which
    /// is the only way to reject a login in this version.
    pub(super) fn authenticate_raw(&mut self, message: &[u8]) -> Begun {
        self.log_in(requests::token_in(message))
            .map_err(Ended::LoginFailed)?;
        Ok(now(Writer::bare(), |to| _ = to.i32(0)))
    }

    fn log_in(&mut self, token: Option<&str>) -> Result<(), Denied> {
        self.cx.principal = self.kafka.service.access().who(token, self.cx.via);
        let known = self.cx.principal.is_known();
        self.cx.audit(
            "login",
            "cluster",
            known.clone().err().map(ServiceError::from).as_ref(),
        );
        self.login_deadline = known
            .is_err()
            .then(|| self.login_deadline.unwrap_or_else(login_deadline));
        known
    }
}
