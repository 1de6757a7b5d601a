//! Sends notices (one-way messages, such as health reports) to other brokers, and measures the
//! round-trip times of those requests.

use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use bytes::Bytes;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, ClusterId};
use pubsub_core::peer::notice::{Envelope, Notice};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// The maximum number of notices queued for one peer, and sent in one request.
const NOTICES_MAX: usize = 16;
/// Some requests are padded to more than a jumbo frame, and once one fails, all are until one
/// succeeds. A link that drops full packets cannot carry records, and so counts as down.
const PADDED_BYTES: usize = 9 << 10;
/// The number of requests between two padded ones.
const UNPADDED_REQUESTS: u32 = 3;

/// The queues of outgoing notices (one-way messages), with one queue for each other broker.
pub(super) struct Outboxes {
    sender: Sender,
    queues: BTreeMap<BrokerId, mpsc::Sender<Notice>>,
}

/// The state of a task that sends the queued notices (one-way messages) to one other broker.
#[derive(Clone)]
pub(super) struct Sender {
    pub(super) me: BrokerId,
    pub(super) cluster: watch::Receiver<Option<ClusterId>>,
    pub(super) endpoints: Endpoints,
    pub(super) peers: PeerClient,
    pub(super) timeout: Duration,
    pub(super) shortest_round_trip: watch::Sender<Option<Duration>>,
}

impl Outboxes {
    pub(super) fn new(sender: Sender) -> Self {
        Self {
            sender,
            queues: BTreeMap::new(),
        }
    }

    pub(super) fn send(&mut self, to: BrokerId, notice: Notice) {
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (queue, notices) = mpsc::channel(NOTICES_MAX);
            tokio::spawn(self.sender.clone().run(to, notices));
            queue
        });
        // If the queue is full, the peer is not responding, and the notice is dropped. That is
        // harmless, because a notice is resent for as long as it is relevant.
        let _ = queue.try_send(notice);
    }

    /// Closes the queues of brokers that have been removed from the cluster metadata.
    pub(super) fn retain(&mut self, image: &Image) {
        self.queues.retain(|id, _| image.brokers.contains_key(id));
    }

    /// Returns the shortest round-trip time of the requests to other brokers since the last call,
    /// or `None` if none was measured.
    pub(super) fn take_round_trip(&self) -> Option<Duration> {
        self.sender.shortest_round_trip.send_replace(None)
    }
}

impl Sender {
    async fn run(self, to: BrokerId, mut queue: mpsc::Receiver<Notice>) {
        let mut notices = Vec::new();
        let mut unpadded = 0;
        while queue.recv_many(&mut notices, NOTICES_MAX).await > 0 {
            let cluster_id = *self.cluster.borrow();
            let notices = std::mem::take(&mut notices);
            let Some(endpoint) = self.endpoints.get(to) else {
                continue;
            };
            let envelope = Envelope {
                cluster_id,
                from: self.me,
                to,
                notices,
                time_ms: Some(crate::clock::trusted_ms()),
            };
            let mut body = envelope.to_json();
            let is_padded = unpadded == UNPADDED_REQUESTS;
            if is_padded {
                body.resize(body.len().max(PADDED_BYTES), b' ');
            }

            let started = Instant::now();
            let body = Bytes::from(body);
            let sent =
                self.peers
                    .post(&endpoint.peer_base, "/internal/notices", body, self.timeout);
            if let Err(error) = sent.await {
                tracing::debug!(peer = %to, %error, "notices were not delivered");
                continue;
            }

            unpadded = if is_padded { 0 } else { unpadded + 1 };
            self.shortest_round_trip.send_modify(|shortest| {
                *shortest = Some(started.elapsed().min(shortest.unwrap_or(Duration::MAX)));
            });
        }
    }
}
