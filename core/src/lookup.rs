//! Key lookup in compacted topics: which of a replica's records go into its key index, and which
//! record of a key is the newest.
//!
//! The index reads a log with two cursors. Below the last stable offset, it indexes every record
//! that was not aborted. From there to the high watermark, it indexes only records outside
//! transactions, so that an open transaction cannot hide an acknowledged publish. Records therefore
//! arrive out of order, and of two entries for a key, the one with the higher offset wins.

pub use pubsub_api::lookup::check_key;

use crate::ids::{LeaderEpoch, Offset};
use crate::partition::ReplicaView;
use crate::record::{Batch, BatchError};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A record in an index. Entries are ordered by offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The record's offset.
    pub offset: Offset,
    /// Whether the record deletes its key.
    pub is_tombstone: bool,
}

/// The newest record of a key in one partition. If several partitions have the key, the greatest
/// `Located` wins. That is the record that was appended last. Among records of the same
/// millisecond, it is the one in the most recently added partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Located {
    /// When the leader appended the record, in milliseconds since the Unix epoch.
    pub appended_ms: i64,
    pub partition: u32,
    pub offset: Offset,
    /// Whether the record deletes its key.
    pub is_tombstone: bool,
}

/// How far an index has read a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// All committed records below this offset are indexed.
    pub stable_end: Offset,
    /// All records outside transactions below this offset are indexed.
    pub plain_end: Offset,
    /// The highest offset that was read, with its leader epoch. Logs that agree on this pair agree
    /// on all earlier records.
    pub last: Option<(Offset, LeaderEpoch)>,
}

impl Progress {
    /// Returns the offsets to read next, or `None` if the index already covers every record that a
    /// lookup must find in the replica state `view`.
    pub fn unread(&self, view: &ReplicaView) -> Option<Range<Offset>> {
        let stable = self.stable_end.max(view.log_start)..view.last_stable();
        let plain = self.plain_end.max(stable.start)..view.high_watermark;
        [stable, plain].into_iter().find(|range| !range.is_empty())
    }

    /// Returns the approximate number of offsets that are left to read.
    pub fn lag(&self, view: &ReplicaView) -> u64 {
        self.unread(view)
            .map_or(0, |range| view.high_watermark - range.start)
    }

    /// Advances over `batches`, which must start where [`Progress::unread`] starts. Calls `found`
    /// for each record that must be indexed.
    ///
    /// # Errors
    /// Fails like [`Batch::plain`]. The progress then ends before the failed batch.
    pub fn read(
        &mut self,
        view: &ReplicaView,
        batches: &[Batch],
        mut found: impl FnMut(&[u8], Entry),
    ) -> Result<(), BatchError> {
        let Some(range) = self.unread(view) else {
            return Ok(());
        };
        let is_stable = range.start < view.last_stable();
        for batch in batches {
            let is_skipped = if is_stable {
                view.hides(batch)
            } else {
                batch.transaction().is_some()
            };
            if !is_skipped {
                each_key(batch, &mut found)?;
            }
            // A gap batch that compaction left can extend beyond the readable range, so clamp its
            // end.
            let end = batch.end_offset().min(range.end);
            if is_stable {
                self.stable_end = end;
            }
            self.plain_end = self.plain_end.max(end);
            self.last = self.last.max(Some((end - 1, batch.leader_epoch())));
        }
        Ok(())
    }

    /// Returns whether the indexed records are still part of a log with the given offset range and
    /// leader epoch starts.
    pub fn is_part_of(&self, offsets: Range<Offset>, epochs: &[(LeaderEpoch, Offset)]) -> bool {
        self.last.is_none_or(|(last, epoch)| {
            let there = epochs.iter().rfind(|(_, start)| *start <= last);
            offsets.contains(&last) && there.is_some_and(|(found, _)| *found == epoch)
        })
    }
}

/// Calls `found` for each keyed record of a stored batch.
///
/// # Errors
/// Fails like [`Batch::plain`].
pub fn each_key(batch: &Batch, mut found: impl FnMut(&[u8], Entry)) -> Result<(), BatchError> {
    let visited = batch.thinned(|record| {
        if let Some(key) = record.key {
            found(
                key,
                Entry {
                    offset: record.offset,
                    is_tombstone: record.deletes,
                },
            );
        }
        // Keep no records, because kept records would be copied.
        false
    });
    visited.map(drop)
}

#[cfg(test)]
mod tests;
