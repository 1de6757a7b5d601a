//! Asks a broker that is about to be stopped whether the cluster can safely continue without it.

use crate::peer_auth::{PEER_AUTH_HEADER, PeerSecret, UNSIGNED};
use crate::transport::{CallError, ConnectError, Request, Transport, TransportConfig};
use bytes::Bytes;
use pubsub_api::leave::{Advice, LeaveRequest};
use reqwest::Method;
use reqwest::header::HeaderValue;
use std::time::Duration;

const PATH: &str = "/internal/leave";
/// The timeout of one request to the broker that is about to be stopped. It includes the time that
/// this broker needs to query the other brokers before it responds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The connections to the broker that is about to be stopped.
#[derive(Debug)]
pub struct Leaving {
    clients: Transport,
    peers: Transport,
    secret: Option<PeerSecret>,
}

impl Leaving {
    /// Creates the connections to a broker. `broker` is the address of its client listener, and
    /// `peer` is that of its peer listener. Requests to the peer listener are signed with `secret`,
    /// if given.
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

    /// Announces that the broker is about to be stopped, and returns whether it should be stopped
    /// now. Makes only one attempt.
    ///
    /// # Errors
    /// Fails if the broker does not respond or no longer serves clients.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the announcement. A broker that has received the
    /// request considers itself about to be stopped for the next 30 seconds.
    pub async fn ask(&self, request: LeaveRequest) -> Result<Advice, CallError> {
        let once = |request: Request| request.deadline(Duration::ZERO).patience(ANSWER_TIMEOUT);
        // Check the client listener first. The peer listener has its own thread, and may respond
        // even if the client listener hangs.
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
