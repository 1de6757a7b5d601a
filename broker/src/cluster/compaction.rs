//! Exchanges compaction progress between brokers, for [`pubsub_core::compaction::agreement`].
//!
//! A request lists logs, each with the offset up to which the sender needs it compacted. The
//! response has the offsets that the receiver has reached. It then compacts the rest, because an
//! idle log would otherwise never be due.

use crate::cluster::broker::Broker;
use crate::store::{Store, StoreError};
use futures::future::join_all;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::rules::Weakening;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of logs in one request, which delays the receiver's commits while it is
/// answered.
const REQUEST_LOGS_MAX: usize = 1_000;
/// The number of requests that can wait for the compaction task.
const REQUESTS_MAX: usize = 64;

/// The body of a request or response.
pub(crate) type Ends = Vec<(TopicPartition, Offset)>;

/// Responds to other brokers, and passes their requests on to the compaction task.
#[derive(Clone)]
pub(crate) struct Responder(mpsc::Sender<Ends>);

/// The compaction task's end of a [`Responder`].
pub(crate) struct Requests(mpsc::Receiver<Ends>);

pub(crate) fn channel() -> (Responder, Requests) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    (Responder(sender), Requests(receiver))
}

impl Responder {
    pub(crate) async fn respond(&self, store: &Store, wanted: Ends) -> Result<Ends, StoreError> {
        let partitions = wanted.iter().map(|(partition, _)| *partition);
        let reached = store.compacted_ends(partitions.collect()).await?;

        // A dropped request is repeated for as long as the response falls short of it.
        let _ = self.0.try_send(wanted);
        Ok(reached)
    }
}

impl Requests {
    /// Returns the highest offset that was requested for each log since the last call.
    pub(crate) fn take(&mut self) -> BTreeMap<TopicPartition, Offset> {
        let mut wanted = BTreeMap::new();
        while let Ok(request) = self.0.try_recv() {
            for (partition, end) in request {
                let highest = wanted.entry(partition).or_default();
                *highest = end.max(*highest);
            }
        }
        wanted
    }
}

/// Asks the other in-sync replicas to compact up to the `wanted` offsets. Returns the progress of
/// those that responded.
pub(crate) async fn request_progress(
    broker: &Broker,
    image: &Image,
    wanted: &Ends,
) -> BTreeMap<(BrokerId, TopicPartition), Offset> {
    if broker
        .inner
        .rules
        .without(Weakening::TombstonesRemovedAlone)
    {
        return BTreeMap::new();
    }

    let mut by_peer = BTreeMap::<BrokerId, Ends>::new();
    for &(partition, end) in wanted {
        let members = image.partition(partition).into_iter();
        for &peer in members.flat_map(|entry| &entry.isr) {
            if peer != broker.id() && image.is_alive(peer) {
                by_peer.entry(peer).or_default().push((partition, end));
            }
        }
    }

    let mut requests = Vec::new();
    for (&peer, wanted) in &by_peer {
        for some in wanted.chunks(REQUEST_LOGS_MAX) {
            requests.push(async move { (peer, post(broker, image, peer, some).await) });
        }
    }

    let mut reached = BTreeMap::new();
    for (peer, response) in join_all(requests).await {
        for (partition, end) in response.unwrap_or_default() {
            reached.insert((peer, partition), end);
        }
    }
    reached
}

async fn post(
    broker: &Broker,
    image: &Image,
    to: BrokerId,
    wanted: &[(TopicPartition, Offset)],
) -> Option<Ends> {
    let base = broker.endpoint(to)?.peer_base;
    let (from, cluster) = (broker.id(), image.cluster_id);
    let path = format!("/internal/compaction?from={from}&to={to}&cluster={cluster}");

    let peers = broker.inner.questions.peers();
    peers
        .post_json(&base, &path, &wanted, REQUEST_TIMEOUT)
        .await
}
