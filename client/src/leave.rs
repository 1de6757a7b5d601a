//! Asking a broker that is about to be stopped whether the others can do without it.

use crate::peer_auth::{PEER_AUTH_HEADER, PeerSecret, UNSIGNED};
use crate::transport::{CallError, ConnectError, Request, Transport, TransportConfig};
use bytes::Bytes;
use pubsub_core::control::leave::{Advice, LeaveRequest};
use reqwest::Method;
use reqwest::header::HeaderValue;
use std::time::Duration;

const PATH: &str = "/internal/leave";
/// How long one answer may take: the broker asks the others first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The way to that one broker.
#[derive(Debug)]
pub struct Leaving {
    clients: Transport,
    peers: Transport,
    secret: Option<PeerSecret>,
}

impl Leaving {
    /// Names the broker by its listener for clients and by the one for other brokers, where requests are signed.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn new(broker: &str, peer: &str, secret: Option<PeerSecret>) -> Result<Self, ConnectError> {
        let to = |url: &str| Transport::new(&[url], TransportConfig::default());
        Ok(Self {
            clients: to(broker)?,
            peers: to(peer)?,
            secret,
        })
    }

    /// Says that the broker is about to be stopped, and returns whether that should be done now. Tries once.
    ///
    /// # Errors
    /// When the broker does not answer, or serves no clients any more.
    ///
    /// # Cancel safety
    /// The broker takes itself for one that is about to be stopped for half a minute.
    pub async fn ask(&self, request: LeaveRequest) -> Result<Advice, CallError> {
        let once = |request: Request| request.deadline(Duration::ZERO).patience(ANSWER_TIMEOUT);
        // The other listener has a thread of its own, and may answer when this one hangs.
        self.clients.send(once(Request::get("/livez"))).await?;
        let body = Bytes::from(serde_json::to_vec(&request).expect("plain data"));
        let signature = self
            .secret
            .as_ref()
            .map(|secret| secret.sign("POST", PATH, &body));
        let signature =
            HeaderValue::try_from(signature.as_deref().unwrap_or(UNSIGNED)).expect("plain text");
        let question = Request::new(Method::POST, PATH).header(PEER_AUTH_HEADER, signature);
        self.peers
            .json(once(question.body("application/json", body)))
            .await
    }
}
