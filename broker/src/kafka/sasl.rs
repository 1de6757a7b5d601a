//! Who a Kafka client is: it shows the same tokens as everybody else, as the password of PLAIN or as OAUTHBEARER has it.

use super::{Answer, Begun, Conversation, Ended, now};
use crate::auth::Denied;
use crate::service::error::ServiceError;
use pubsub_core::kafka::codec::Writer;
use pubsub_core::kafka::{Code, answers};
use std::time::Duration;
use tokio::time::Instant;

/// How long a connection may stay unauthenticated.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const PLAIN: &str = "PLAIN";
const OAUTHBEARER: &str = "OAUTHBEARER";

/// Returns when a connection that is unauthenticated from now on is closed.
pub(super) fn login_deadline() -> Instant {
    Instant::now() + LOGIN_TIMEOUT
}

/// Says how somebody may tell who he is.
pub(super) fn handshake(wanted: &str, to: Writer) -> Answer {
    let known = [PLAIN, OAUTHBEARER].contains(&wanted);
    let code = if known { Code::None } else { Code::UnsupportedSaslMechanism };
    now(to, |to| answers::sasl_handshake(to, code, &[PLAIN, OAUTHBEARER]))
}

impl Conversation {
    /// Takes what a client says to be let in. Clients do it again before their time is over.
    ///
    /// # Errors
    /// [`Ended::Undecided`] while the token can't be checked: SASL has no error that clients retry.
    pub(super) fn authenticate(&mut self, token: Option<&str>, to: Writer, v: i16) -> Begun {
        self.cx.principal = self.kafka.service.access().who(token, self.cx.via);
        let known = self.cx.principal.is_known();
        self.cx.audit("login", "cluster", known.clone().err().map(ServiceError::from).as_ref());
        match known {
            Ok(()) => {
                self.login_deadline = None;
                Ok(now(to, |to| answers::sasl_authenticate(to, v, Ok(self.cx.principal.left_ms()))))
            }
            Err(Denied::Undecided) => Err(Ended::Undecided),
            Err(denied) => {
                self.login_deadline.get_or_insert_with(login_deadline);
                Ok(now(to, |to| answers::sasl_authenticate(to, v, Err(&denied.to_string()))))
            }
        }
    }
}
