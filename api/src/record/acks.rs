//! How many replicas must store a batch before its publish succeeds.

use serde::{Deserialize, Serialize};

/// When a publish is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Acks {
    /// Once every in-sync replica has synced the record.
    All,
    /// Once the leader has synced the record to disk.
    Leader,
    /// Immediately, without waiting for a sync.
    None,
}
