//! Key lookup in compacted topics. This module decides which of a replica's records go into its key
//! index, and which record of a key is the newest.
//!
//! The index reads a log with two cursors. The first cursor reads up to the last stable offset, and
//! indexes every record that was not aborted. An open transaction stops that cursor, which would
//! hide later publishes that were already acknowledged. A second cursor therefore continues to the
//! high watermark, and indexes only non-transactional records.
//!
//! As a result, records can be indexed out of order. If a key has two entries, the entry with the
//! higher offset is kept.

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

/// The location of a key's newest record in one partition.
///
/// If several partitions have the key, a lookup returns the record that was appended last. Within
/// the same millisecond, the highest partition number wins. `Located` values sort in this order, so
/// the lookup takes the maximum.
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
    /// The highest offset that the index has read, and the leader epoch of that record. If a log
    /// has the same epoch at this offset, it also has all the earlier records that were indexed.
    pub last: Option<(Offset, LeaderEpoch)>,
}

impl Progress {
    /// Returns the range of offsets that the index must read next. Returns `None` if the index is
    /// up to date with `view`, the replica's current state.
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
    /// Fails if a batch is malformed or cannot be decompressed, as [`Batch::plain`] does. The
    /// progress then ends before that batch.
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
            // Compaction replaces removed records with a gap batch, which covers their offsets.
            // Such a batch can extend beyond the range being read, so do not advance past the end
            // of the range.
            let end = batch.end_offset().min(range.end);
            if is_stable {
                self.stable_end = end;
            }
            self.plain_end = self.plain_end.max(end);
            self.last = self.last.max(Some((end - 1, batch.leader_epoch())));
        }
        Ok(())
    }

    /// Returns whether the index is still valid for a log. It is valid if the log contains the last
    /// record that was read into the index. `offsets` is the log's offset range, and `epochs` has
    /// the start offset of each of its leader epochs.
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
/// Fails if the batch is malformed or cannot be decompressed, as [`Batch::plain`] does.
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
        // `thinned` copies each record for which this closure returns true. Return false, because
        // the records only need to be visited.
        false
    });
    visited.map(drop)
}

#[cfg(test)]
mod tests;
