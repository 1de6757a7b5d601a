//! Carries replication requests to one follower's broker, in order, and reports their outcomes.

use super::ToReplicas;
use crate::metrics::Metrics;
use crate::peer::link::Links;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::REPLICATE_BYTES_MAX;
use pubsub_core::partition::{Input, PushId};
use pubsub_core::peer::link::Kind;
use pubsub_core::peer::messages::{ReplicateReply, ReplicateRequest};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub(super) struct Pusher {
    pub(super) to: BrokerId,
    pub(super) links: Links,
    pub(super) replicas: mpsc::Sender<ToReplicas>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) timeout: Duration,
}

impl Pusher {
    pub(super) async fn run(self, mut requests: mpsc::Receiver<(PushId, ReplicateRequest)>) {
        // The timeout of each request in flight. It starts only when the request becomes the
        // oldest, because the request has to wait for the transfer of those before it.
        let mut timeouts = BTreeMap::<PushId, Duration>::new();
        let mut timed = None;
        let mut deadline = pin!(tokio::time::sleep(Duration::ZERO));
        let mut responses = FuturesUnordered::new();

        loop {
            let has_failed = tokio::select! {
                biased;
                request = requests.recv() => {
                    let Some((id, request)) = request else { return };
                    let body = pubsub_core::peer::replicate::encode(&request);
                    let bytes = body.iter().map(Bytes::len).sum();
                    self.metrics.bytes_pushed.inc_by(bytes as u64);
                    timeouts.insert(id, self.timeout_for(bytes));
                    let response = self.send(body);
                    responses.push(async move { (id, response.await) });
                    false
                }
                Some((id, response)) = responses.next() => match response {
                    Some(reply) => {
                        timeouts.remove(&id);
                        self.report(id, Some(reply)).await;
                        false
                    }
                    None => true,
                },
                () = &mut deadline, if timed.is_some() => true,
            };

            // All requests share the connection, so they fail together.
            if has_failed {
                tracing::debug!(peer = %self.to, "a replication request got no response");
                self.links.hang_up(self.to);
                responses.clear();
                for id in std::mem::take(&mut timeouts).into_keys() {
                    self.report(id, None).await;
                }
            }

            let oldest = timeouts.first_key_value();
            if let Some((id, timeout)) = oldest
                && timed != Some(*id)
            {
                deadline.as_mut().reset(Instant::now() + *timeout);
            }
            timed = oldest.map(|(id, _)| *id);
        }
    }

    /// Scales the timeout with the size of a request. With a fixed timeout, a large batch would
    /// always time out on a network that is just fast enough for ordinary requests.
    fn timeout_for(&self, bytes: usize) -> Duration {
        let size_factor = u32::try_from(bytes.div_ceil(REPLICATE_BYTES_MAX)).unwrap_or(1);
        self.timeout * size_factor.max(1)
    }

    /// Queues a request on the link. The future returns `None` if there is no valid response.
    fn send(&self, body: Vec<Bytes>) -> impl Future<Output = Option<ReplicateReply>> + use<> {
        let response = self.links.enqueue(self.to, Kind::Replicate, body);
        async move { serde_json::from_slice(&response.await.ok()?).ok() }
    }

    async fn report(&self, id: PushId, reply: Option<ReplicateReply>) {
        self.metrics.pushes.inc();
        self.metrics
            .pushes_failed
            .inc_by(u64::from(reply.is_none()));

        let from = self.to;
        let input = Box::new(Input::Reply { id, from, reply });
        // Sending fails only if the replica task has exited, which also ends this task.
        let _ = self.replicas.send(ToReplicas::Input(input)).await;
    }
}
