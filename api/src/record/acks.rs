//! How many replicas must store a batch before its publish succeeds.

use serde::{Deserialize, Serialize};

/// When a publish is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Acks {
    /// The publish is acknowledged once every in-sync replica has synced the record to disk.
    All,
    /// The publish is acknowledged once the leader has synced the record to disk.
    Leader,
    /// The publish is acknowledged immediately, without waiting for a sync to disk.
    None,
}
