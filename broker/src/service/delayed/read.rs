//! Reads pending delayed records from this broker's replica of the internal delay topic.

use crate::cluster::broker::Broker;
use pubsub_core::delay::records::Waiting;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::record::Batch;
use std::collections::BTreeMap;

/// The number of bytes to read from the internal delay topic at a time.
pub(crate) const READ_BYTES: usize = 1 << 20;
/// Two requested records are fetched with a single read if their offsets differ by at most this
/// much.
const HOLE_MAX: u64 = 16;

/// Reads the delayed publishes at `offsets` from a partition of the internal delay topic. Returns
/// them in the order of `offsets`, or `None` if any of them can't be read now.
pub(crate) async fn read(
    broker: &Broker,
    partition: TopicPartition,
    offsets: &[Offset],
) -> Option<Vec<Waiting>> {
    let mut found = BTreeMap::new();
    let mut sorted = offsets.to_vec();
    sorted.sort_unstable();
    // Group nearby offsets into runs, and read each run as one range. The read position `at` is
    // kept between runs, so that a batch that spans several runs is read only once.
    let mut at = 0;
    for run in sorted.chunk_by(|one, next| next - one <= HOLE_MAX) {
        let end = run.last()? + 1;
        at = at.max(*run.first()?);
        while at < end {
            let batches = broker.read(partition, at, end, READ_BYTES).await;
            let batches = batches
                .inspect_err(
                    |error| tracing::warn!(%partition, %error, "delayed records can't be read"),
                )
                .ok()?;
            for record in batches.iter().flat_map(Batch::records) {
                if sorted.binary_search(&record.offset).is_ok() {
                    found.insert(record.offset, Waiting::of(&record)?);
                }
            }
            at = batches.last()?.end_offset();
        }
    }
    offsets.iter().map(|offset| found.remove(offset)).collect()
}
