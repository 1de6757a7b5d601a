//! Transaction visibility for Kafka consumers. The broker sends them aborted batches and
//! transaction markers as they are stored, and the consumers filter these out themselves.

use crate::ids::Offset;
use crate::record::Batch;
use crate::record::transaction::Part;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A Kafka consumer's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Isolation {
    /// The consumer reads up to the high watermark.
    #[default]
    ReadUncommitted,
    /// The consumer reads up to the last stable offset, and receives a list of the aborted
    /// transactions.
    ReadCommitted,
}

impl Isolation {
    /// Returns the offset at which reads end for this isolation level.
    pub fn end(self, high_watermark: Offset, last_stable: Offset) -> Offset {
        match self {
            Self::ReadUncommitted => high_watermark,
            Self::ReadCommitted => last_stable,
        }
    }
}

/// An aborted transaction in a fetch response. The consumer must drop the producer's batches from
/// `first_offset` up to that producer's next transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aborted {
    pub producer_id: u64,
    /// The offset of the transaction's first batch in the response.
    pub first_offset: Offset,
}

impl Aborted {
    /// Lists the aborted transactions among the batches of one response, in order.
    ///
    /// Each transaction is listed only once, even if it has several batches. The Kafka client
    /// library librdkafka removes one entry from the list at each abort marker. A duplicate entry
    /// would remain, and would make the client treat the producer's next transaction as aborted.
    pub fn among(batches: &[Batch], is_aborted: impl Fn(&Batch) -> bool) -> Vec<Self> {
        let mut listed = BTreeSet::new();
        let mut all = Vec::new();
        for batch in batches {
            match batch.transaction() {
                Some((producer, Part::Records))
                    if is_aborted(batch) && listed.insert(producer.id) =>
                {
                    all.push(Self {
                        producer_id: producer.id,
                        first_offset: batch.base_offset(),
                    });
                }
                Some((producer, Part::Commit | Part::Abort)) => drop(listed.remove(&producer.id)),
                Some((_, Part::Records)) | None => {}
            }
        }
        all
    }
}
