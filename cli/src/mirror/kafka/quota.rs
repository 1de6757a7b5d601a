//! The size of fetches under a byte quota.
//!
//! Kafka returns nothing for a fetch that does not fit into what is left of the quota. Large
//! fetches therefore leave much of a small quota unused, or never succeed.

use std::cell::Cell;

/// Below this size, the entries of idle partitions would use much of the quota.
const BYTES_MIN: usize = 128 << 10;

/// A limit that halves whenever Kafka throttles, and otherwise grows slowly.
#[derive(Default)]
pub(super) struct FetchLimit(Cell<Option<usize>>);

impl FetchLimit {
    pub(super) fn apply(&self, bytes_max: usize) -> usize {
        self.0.get().map_or(bytes_max, |limit| limit.min(bytes_max))
    }

    pub(super) fn note_throttled(&self, bytes_max: usize) {
        self.0.set(Some(BYTES_MIN.max(bytes_max / 2)));
    }

    pub(super) fn note_received(&self, bytes: usize) {
        self.0.update(|limit| limit?.checked_add(bytes / 64));
    }
}
