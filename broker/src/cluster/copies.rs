//! Reads the stored batches of another replica, whether or not it is in sync.

use super::broker::Broker;
use crate::store::Copies;
use axum::http::StatusCode;
use bytes::Bytes;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::record::{Batch, HEADER_BYTES};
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
        StatusCode::OK => split_batches(response.body),
        StatusCode::NOT_FOUND => Some(Vec::new()),
        _ => None,
    }
}

/// Splits concatenated batches. Returns `None` if they are corrupt.
pub(crate) fn split_batches(mut bytes: Bytes) -> Option<Vec<Batch>> {
    let mut batches = vec![];
    while bytes.len() >= HEADER_BYTES {
        let batch = Batch::decode(bytes.clone()).ok()?;
        bytes = bytes.split_off(batch.bytes().len());
        batches.push(batch);
    }

    bytes.is_empty().then_some(batches)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::LeaderEpoch;
    use pubsub_core::record::{BatchBuilder, ValueKind};

    #[test]
    fn batches_that_stand_in_a_row_are_split_and_damage_is_noticed() {
        let batch = |base| {
            let mut builder = BatchBuilder::new();
            builder.push(None, b"", ValueKind::Json, b"1");
            builder.build(base, LeaderEpoch(1), 1).unwrap()
        };
        let row = [batch(4).bytes().as_ref(), batch(5).bytes().as_ref()].concat();
        let split = split_batches(Bytes::from(row.clone())).unwrap();
        assert_eq!(
            split.iter().map(Batch::base_offset).collect::<Vec<_>>(),
            [4, 5]
        );
        assert_eq!(split_batches(Bytes::new()), Some(vec![]));
        assert_eq!(
            split_batches(Bytes::from(row[..row.len() - 1].to_vec())),
            None
        );
        let mut damaged = row;
        *damaged.last_mut().unwrap() ^= 1;
        assert_eq!(split_batches(Bytes::from(damaged)), None);
    }
}
