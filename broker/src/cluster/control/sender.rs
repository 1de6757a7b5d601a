//! Carries control messages to one peer.

use super::ToControl;
use crate::peer::endpoints::Endpoints;
use crate::peer::pieces;
use crate::peer::rpc::{PeerAnswer, PeerClient, PeerError};
use bytes::Bytes;
use pubsub_core::control::Input;
use pubsub_core::ids::ClusterId;
use pubsub_core::limits::{MESSAGES_BYTES_MAX, MESSAGES_MAX};
use pubsub_core::peer::messages::{Message, MessageBundle, PeerHeader};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum factor by which the timeout of a request to the peer grows while requests are slow.
const TIMEOUT_GROWTH_MAX: u32 = 4;

/// Sends one peer's messages in order. All waiting messages go into one request.
pub(super) struct Sender {
    pub(super) header: PeerHeader,
    pub(super) cluster: watch::Receiver<Option<ClusterId>>,
    pub(super) endpoints: Endpoints,
    pub(super) peers: PeerClient,
    pub(super) control: mpsc::Sender<ToControl>,
    pub(super) timeout: Duration,
}

impl Sender {
    pub(super) async fn run(
        mut self,
        mut messages: mpsc::Receiver<Message>,
        stop: CancellationToken,
    ) {
        let mut waiting = Vec::new();
        let mut turn = 0;
        let base_timeout = self.timeout;
        for number in 0.. {
            tokio::select! {
                () = stop.cancelled() => return,
                count = messages.recv_many(&mut waiting, MESSAGES_MAX) => if count == 0 { return },
            }
            let header = PeerHeader {
                cluster_id: *self.cluster.borrow(),
                ..self.header.clone()
            };
            let is_large = waiting.iter().any(Message::holds_image);
            let bundle = MessageBundle {
                header,
                messages: std::mem::take(&mut waiting),
            };
            let encode = move || Bytes::from(bundle.to_json());
            let body = if is_large {
                let Ok(body) = tokio::task::spawn_blocking(encode).await else {
                    return;
                };
                body
            } else {
                encode()
            };

            let started = Instant::now();
            self.deliver(&body, number, &mut turn).await;
            // Adapt the timeout to the duration of the last request. After a timeout the connection
            // is closed, so the next request also needs a new handshake. On a slow network, a fixed
            // timeout would expire during that handshake every time.
            self.timeout =
                (started.elapsed() * 2).clamp(base_timeout, base_timeout * TIMEOUT_GROWTH_MAX);
        }
    }

    /// Sends a body to one address, in pieces if it exceeds the request size limit.
    async fn post(
        &self,
        peer_base: &str,
        body: &Bytes,
        number: u64,
    ) -> Result<PeerAnswer, PeerError> {
        if body.len() <= MESSAGES_BYTES_MAX {
            let timeout = self.timeout + transfer_time(body.len());
            return self
                .peers
                .post(peer_base, "/internal/messages", body.clone(), timeout)
                .await;
        }
        let mut answer = Err(PeerError::Broken);
        for (path, piece) in pieces::cut(self.header.from, number, body) {
            let timeout = self.timeout + transfer_time(piece.len());
            answer = self.peers.post(peer_base, &path, piece, timeout).await;
            if !answer
                .as_ref()
                .is_ok_and(|answer| answer.status.is_success())
            {
                break;
            }
        }
        answer
    }

    /// Sends `body` to the peer, starting with the peer address that last responded. After a
    /// failure, `turn` advances to the peer's next known address.
    async fn deliver(&self, body: &Bytes, number: u64, turn: &mut usize) {
        let known = self.endpoints.every(self.header.to);
        for _ in 0..known.len() {
            let peer_base = &known[*turn % known.len()].peer_base;
            let sent = self.post(peer_base, body, number).await;
            if sent.as_ref().is_ok_and(|answer| answer.status.is_success()) {
                return;
            }
            *turn += 1;
            match sent {
                Err(PeerError::Refused) => continue,
                Ok(answer) => {
                    tracing::debug!(peer = %self.header.to, status = %answer.status, "a peer refused messages");
                }
                Err(error) => {
                    tracing::debug!(peer = %self.header.to, %error, "messages were not delivered")
                }
            }
            return;
        }
        if !known.is_empty() {
            // Every address refused the connection, which shows more reliably than a timeout that
            // the peer's process is not running. Report this to the control task. The report is
            // only a hint, so it may be dropped if the task's inbox is full.
            let _ = self.control.try_send(ToControl::Input(Input::Unreachable {
                peer: self.header.to,
            }));
        }
    }
}

/// Returns the extra timeout for a body of this size, assuming a transfer rate of at least 8 MiB
/// per second.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(u64::try_from(bytes >> 13).unwrap_or(u64::MAX))
}
