//! How an append ends.

use crate::ids::{BrokerId, LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

/// Where a publish ended up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Timestamp given to the records, ms since 1970.
    pub timestamp_ms: i64,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// In-sync replicas at the time.
    pub isr: Vec<BrokerId>,
    /// These records were sent before, by an idempotent producer or with the same idempotency key. This is where they were put then.
    #[serde(default)]
    pub duplicate: bool,
}

/// Why a publish was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "error", rename_all = "snake_case")]
pub enum AppendError {
    /// Another broker leads (or none). Definite: nothing was written.
    #[error("this broker does not lead the partition")]
    NotLeader {
        /// Who may.
        leader: Option<BrokerId>,
    },
    /// Fewer live in-sync replicas than `min_isr`. Definite: nothing was written.
    #[error(
        "too few in-sync replicas are alive: the partition has {alive}, and min_isr requires {min_isr}"
    )]
    NotEnoughReplicas {
        /// Live in-sync replicas.
        alive: u32,
        /// The topic's minimum.
        min_isr: u32,
    },
    /// The log does not end where the publisher expects. Definite.
    #[error("the log ends at {log_end}, not at the offset that the request expected")]
    UnexpectedEnd {
        /// Where it ends.
        log_end: Offset,
    },
    /// An idempotent producer's records do not follow its last ones. Definite: nothing was written.
    #[error("the records are out of order: the producer's next sequence is {expected}")]
    OutOfOrder {
        /// The sequence after the last one in the log; 4294967296 if this producer epoch has none left.
        expected: u64,
    },
    /// A producer of this id and a higher epoch has taken over. Definite: nothing was written.
    #[error("the producer was replaced by one with epoch {epoch}")]
    ProducerFenced {
        /// The higher epoch.
        epoch: u16,
    },
    /// The log holds later records of an idempotent producer's epoch, and these are not among those that are remembered:
    /// they were stored and forgotten, or the later ones overtook them. Nothing was written.
    #[error(
        "later records of this producer are already stored, so this request wrote nothing. Either an \
         earlier attempt already stored these records, or a later batch overtook them and they were never \
         stored. To prevent overtaking, wait until the first batch of each producer epoch is acknowledged \
         before you send the second batch"
    )]
    Duplicate,
    /// The idempotency key was used for another request. Definite.
    #[error("the idempotency key was used for a different request")]
    KeyReused,
    /// The first request with this idempotency key was divided among other partitions. Definite.
    #[error(
        "the topic's partitions changed while a request with this idempotency key was in flight"
    )]
    Repartitioned,
    /// The producer's transaction has ended or does not include the partition, or its records lie outside its open one. Definite.
    #[error("the records do not belong to the producer's open transaction")]
    NotInTransaction,
    /// The storage takes no more. Definite.
    #[error("the storage is full")]
    StorageFull,
    /// Leadership was lost after the append: the records may or may not be kept. Ambiguous.
    #[error("leadership was lost before the records were committed; they may or may not be stored")]
    Unknown,
    /// The commit took longer than the publisher wanted to wait. Ambiguous. (Given by the shell.)
    #[error("the records were not committed in time; they may still be committed")]
    TimedOut,
    /// Too much is waiting; come back later. Definite. (Given by the shell.)
    #[error("too many records are waiting to be written")]
    Overloaded,
    /// As many delayed records wait as their leader keeps. Definite. (Given by the shell.)
    #[error("too many delayed records are waiting")]
    TooManyDelayed,
}
