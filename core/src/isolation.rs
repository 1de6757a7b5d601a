//! What Kafka consumers see of transactions. They get aborted batches and markers as stored, and drop them themselves.

use crate::ids::Offset;
use crate::record::Batch;
use crate::record::transaction::Part;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A Kafka consumer's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Isolation {
    /// It reads up to the high watermark.
    #[default]
    ReadUncommitted,
    /// It reads up to the last stable offset, and is told which transactions were aborted.
    ReadCommitted,
}

impl Isolation {
    /// Returns where such a consumer's reads end.
    pub fn end(self, high_watermark: Offset, last_stable: Offset) -> Offset {
        match self {
            Self::ReadUncommitted => high_watermark,
            Self::ReadCommitted => last_stable,
        }
    }
}

/// Tells a consumer to drop a producer's batches from an offset up to that producer's next marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aborted {
    /// The producer.
    pub producer_id: u64,
    /// Where the transaction's first batch in the response begins.
    pub first_offset: Offset,
}

impl Aborted {
    /// Lists the aborted transactions among the batches of one response, in order and each once: librdkafka removes one entry for
    /// each marker, and would apply a second one to the producer's next transaction.
    pub fn among(batches: &[Batch], is_aborted: impl Fn(&Batch) -> bool) -> Vec<Self> {
        let (mut listed, mut all) = (BTreeSet::new(), Vec::new());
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
