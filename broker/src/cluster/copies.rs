//! Reads the stored batches of another replica, whether or not it is in sync.

use super::broker::Broker;
use crate::store::Copies;
use axum::http::StatusCode;
use bytes::Bytes;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::record::Batch;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes to request at a time. A broker of version 0.3.0 returns only one batch.
const REQUEST_BYTES: usize = 1 << 20;

/// Returns the batches of `source`, starting with the one that holds `offset`. The list is empty if
/// it has no intact copy of that batch. Returns `None` if the request failed.
pub(crate) async fn stored_at(
    broker: &Broker,
    source: BrokerId,
    partition: TopicPartition,
    offset: Offset,
    copies: Copies,
) -> Option<Vec<Batch>> {
    let endpoint = broker.endpoint(source)?;
    let decided = copies == Copies::Decided;
    let path = format!("/internal/batch?bytes={REQUEST_BYTES}&decided={decided}");
    let body = Bytes::from(serde_json::to_vec(&(partition, offset)).expect("ids and numbers"));

    let peers = broker.inner.questions.peers();
    let request = peers.post(&endpoint.peer_base, &path, body, REQUEST_TIMEOUT);
    let response = request.await.ok()?;
    match response.status {
        StatusCode::OK => Batch::decode_all(response.body).ok(),
        StatusCode::NOT_FOUND => Some(Vec::new()),
        _ => None,
    }
}
