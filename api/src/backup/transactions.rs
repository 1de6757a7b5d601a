//! Which records of a partition belong to which transaction.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};

/// The transactional batches in a part of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TransactionPage {
    /// In the order of their offsets, including those of open transactions.
    pub pieces: Vec<TransactionPiece>,
    /// The offset at which the next page starts.
    pub next: u64,
    /// The high watermark.
    pub end: u64,
    /// Records below this offset may have made compaction remove earlier ones.
    pub compacted_end: u64,
}

/// One batch of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TransactionPiece {
    /// Kafka's producer id.
    pub producer_id: u64,
    /// The first offset.
    pub start: u64,
    /// The exclusive end.
    pub end: u64,
    pub role: TransactionRole,
}

impl TransactionPiece {
    pub fn new(producer_id: u64, offsets: std::ops::Range<Offset>, role: TransactionRole) -> Self {
        Self {
            producer_id,
            start: offsets.start,
            end: offsets.end,
            role,
        }
    }
}

/// What a batch is in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TransactionRole {
    /// Records.
    Records,
    /// The marker of a commit, with the transaction's number among those of its producer.
    Commit(u32),
    /// The marker of an abort.
    Abort,
}
