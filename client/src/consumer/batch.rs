//! The batch of records that a consumer returns to its caller.

use crate::transport::Answer;
use pubsub_api::ids::{BrokerId, Offset};
use pubsub_api::wire::client::{Polled, ReadRecord};
use pubsub_api::wire::gap::Gap;

/// The result of one poll.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Records of one partition, in offset order. Empty if none arrived in time.
    pub records: Vec<ReadRecord>,
    /// The partition that was polled. `None` if the consumer is a standby, which has no partitions
    /// because other members of its group own them all.
    pub partition: Option<u32>,
    /// The replica that served the poll.
    pub replica: Option<BrokerId>,
    /// The address of the broker that received the request.
    pub broker: String,
    /// The number of readable records in the partition that have not been read yet. `None` if
    /// no partition was read.
    pub lag: Option<u64>,
    /// What the consumer has missed before these records. Each gap is also logged as a warning.
    pub gaps: Vec<Gap>,
    /// The offset of the next record to read from the partition.
    pub next_offset: Offset,
    /// The group's committed offset as known to the broker, or −1 if there is none.
    pub committed: i64,
    /// The number of attempts that failed before one succeeded.
    pub retries: u32,
}

impl Batch {
    /// Creates a batch from a poll response. `polled` must contain only the records that are to be
    /// returned to the application.
    pub(super) fn of(partition: u32, polled: Polled, answer: &Answer) -> Self {
        Self {
            records: polled.records,
            partition: Some(partition),
            replica: Some(polled.replica_id),
            broker: answer.broker.clone(),
            lag: polled
                .high_watermark
                .map(|end| end.saturating_sub(polled.next_offset)),
            gaps: polled.gaps,
            next_offset: polled.next_offset,
            committed: polled.committed,
            retries: answer.retries,
        }
    }
}

/// Logs gaps, for a program that does not look at them.
pub(super) fn log_gaps(gaps: &[Gap]) {
    for gap in gaps {
        tracing::warn!("the reader {gap}");
    }
}
