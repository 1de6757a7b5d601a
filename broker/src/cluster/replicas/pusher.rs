//! Carries replication requests to one follower's broker, one at a time.

use super::ToReplicas;
use crate::metrics::Metrics;
use crate::peer::link::Links;
use bytes::Bytes;
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::REPLICATE_BYTES_MAX;
use pubsub_core::partition::Input;
use pubsub_core::peer::link::Kind;
use pubsub_core::peer::messages::{ReplicateReply, ReplicateRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

pub(super) struct Pusher {
    pub(super) to: BrokerId,
    pub(super) links: Links,
    pub(super) replicas: mpsc::Sender<ToReplicas>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) timeout: Duration,
}

impl Pusher {
    pub(super) async fn run(self, mut requests: mpsc::Receiver<ReplicateRequest>) {
        while let Some(request) = requests.recv().await {
            let reply = self.send(&request).await;
            self.metrics.pushes.inc();
            self.metrics
                .pushes_failed
                .inc_by(u64::from(reply.is_none()));

            // Report the outcome to the state machine even if the request failed. The state machine
            // sends no further request to this follower until it knows the outcome of the previous
            // request.
            let input = Box::new(Input::Reply {
                from: self.to,
                reply,
            });
            if self.replicas.send(ToReplicas::Input(input)).await.is_err() {
                return;
            }
        }
    }

    /// Sends one request. Returns `None` if there is no valid response.
    async fn send(&self, request: &ReplicateRequest) -> Option<ReplicateReply> {
        let body = pubsub_core::peer::replicate::encode(request);
        let body_bytes = u64::try_from(body.len()).unwrap_or(u64::MAX);
        self.metrics.bytes_pushed.inc_by(body_bytes);

        // Scale the timeout with the size. With a fixed timeout, a large batch would always time
        // out on a network that is just fast enough for ordinary requests.
        let size_factor = u32::try_from(body.len().div_ceil(REPLICATE_BYTES_MAX)).unwrap_or(1);
        let timeout = self.timeout * size_factor.max(1);

        let parts = [body, Bytes::new()];
        match self
            .links
            .ask(self.to, Kind::Replicate, parts, timeout)
            .await
        {
            Ok(reply) => serde_json::from_slice(&reply).ok(),
            Err(error) => {
                tracing::debug!(peer = %self.to, %error, "a replication request got no response");
                self.links.hang_up(self.to);
                None
            }
        }
    }
}
