//! Compaction of a coordinator's log. When the log is much larger than the live state, a snapshot
//! of that state is appended. Once the snapshot is committed, the log is trimmed to start at the
//! snapshot.
//!
//! A coordinator failure at any point is safe, because replaying the log gives the same state.
//! Before the trim, the log still has all earlier records, and the snapshot only repeats the state
//! that they produce. After the trim, the log has the complete snapshot.

use super::super::records::{self, Record};
use super::Groups;
use crate::Mono;
use crate::limits::{GROUP_LOG_SPARE_BYTES, GROUP_RECORD_FRAME_BYTES};

/// Tracks the size of a coordinator's log, in bytes.
#[derive(Debug)]
pub(super) struct LogSize {
    bytes: usize,
    /// How many bytes the log may grow beyond twice the size of the live state before it is
    /// compacted. The live state is what a snapshot would contain.
    spare: usize,
    /// The size above which the log is compacted.
    bound: usize,
}

impl Default for LogSize {
    fn default() -> Self {
        Self::with(GROUP_LOG_SPARE_BYTES)
    }
}

impl LogSize {
    pub(super) fn with(spare: usize) -> Self {
        Self {
            bytes: 0,
            spare,
            bound: spare,
        }
    }

    /// Adds the size of one log record to the tracked size of the log.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += size(key, value);
    }

    /// Returns whether the log should be compacted. It is then so much larger than the live state
    /// that writing a snapshot is comparatively cheap.
    pub(super) fn is_due(&self) -> bool {
        self.bytes > self.bound
    }

    /// Sets the compaction threshold after the log was replayed. `snapshot` is the resulting live
    /// state.
    pub(super) fn opened(&mut self, snapshot: &[Record]) {
        self.bound = self.spare + 2 * size_of_all(snapshot);
    }

    /// Resets the size and the threshold for a log that will contain only `snapshot`.
    pub(super) fn rewritten(&mut self, snapshot: &[Record]) {
        self.bytes = size_of_all(snapshot);
        self.bound = self.spare + 2 * self.bytes;
    }
}

fn size(key: &[u8], value: Option<&[u8]>) -> usize {
    key.len() + value.map_or(0, <[u8]>::len) + GROUP_RECORD_FRAME_BYTES
}

fn size_of_all(records: &[Record]) -> usize {
    records
        .iter()
        .map(|(key, value)| size(key, value.as_deref()))
        .sum()
}

impl Groups {
    /// Returns the records that restore the coordinator's full state.
    pub(super) fn snapshot(&self, now: Mono) -> Vec<Record> {
        let mut all = vec![records::of_epochs(self.members.epochs)];
        // Put the records that this release does not understand first. On replay, any other record
        // with the same key then overrides them.
        all.extend(
            self.foreign
                .iter()
                .map(|(key, value)| (key.clone(), Some(value.clone()))),
        );
        all.extend(self.members.all());
        all.extend(self.positions.all());
        all.extend(self.work.all(now));
        all.extend(self.selectors.all());
        all.extend(self.share_groups.all());
        all.extend(self.redrives.all());
        all.extend(self.expiry.all());
        all.extend(self.transactions.all(now));
        all.extend(self.pending.all());
        all.extend(self.losses.record());
        all
    }
}
