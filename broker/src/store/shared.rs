//! State shared by the writer, the rewriter and the readers.

use super::catalog::{self, Extent};
use super::compaction::LogVersion;
use super::corruption::Corruption;
use super::error::StoreError;
use super::parts::{Logs, Part};
use super::seal::Sealer;
use super::segment::{Columns, Segments};
use super::tuning::Tuning;
use pubsub_core::ids::{Offset, TopicPartition};
use rusqlite::Connection;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub(super) struct Shared {
    pub(super) sealer: Sealer,
    pub(super) segments: Segments,
    pub(super) tuning: Tuning,
    /// The in-memory state of all logs. It is updated after each commit, so the catalog may be
    /// newer than this state, but never older.
    logs: RwLock<Logs>,
    /// Incremented before a truncation is committed, and again once `logs` reflects it. Offsets are
    /// reused after a truncation, so a reader must not combine batches read before it with batches
    /// read after it.
    pub(super) truncations: AtomicU64,
    /// How many pieces of each log repairs have replaced as part of a whole copy.
    copied_pieces: Mutex<BTreeMap<TopicPartition, u64>>,
    pub(super) counts: Counts,
    pub(super) corruption: Corruption,
}

/// Counters for [`super::StoreStats`].
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) commits: AtomicU64,
    pub(super) batches: AtomicU64,
    pub(super) records: AtomicU64,
    pub(super) last_commit_us: AtomicU64,
    pub(super) segment_bytes: AtomicU64,
    pub(super) read_bytes: AtomicU64,
}

impl Shared {
    pub(super) fn new(sealer: Sealer, segments: Segments, tuning: Tuning, logs: Logs) -> Self {
        let (truncations, counts, corruption) = Default::default();
        Self {
            sealer,
            segments,
            tuning,
            logs: RwLock::new(logs),
            truncations,
            copied_pieces: Mutex::default(),
            counts,
            corruption,
        }
    }

    pub(super) fn logs(&self) -> RwLockReadGuard<'_, Logs> {
        self.logs.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn logs_mut(&self) -> RwLockWriteGuard<'_, Logs> {
        self.logs.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads and verifies the batches of `extent` that overlap the offsets in `wanted`. An extent
    /// is a range of consecutive batches of one replica in one segment.
    pub(super) fn verify_batches(
        &self,
        partition: TopicPartition,
        extent: &Extent,
        wanted: Range<Offset>,
    ) -> Result<(), StoreError> {
        let mut verified = Ok(());
        self.segments
            .walk(partition, extent, (wanted, Columns::All), |row| {
                verified = row.open(partition, &self.sealer).map(drop);
                verified.is_ok()
            })?;
        verified
    }

    /// Reports each extent of a segment as possibly corrupt, so that it is checked and repaired. An
    /// extent is a range of consecutive batches of one replica. The report names each extent's last
    /// offset, so that the check also detects a file whose end was cut off.
    pub(super) fn suspect_segment(&self, sql: &Connection, segment: i64) -> rusqlite::Result<()> {
        for (partition, extent) in catalog::extents_in(sql, segment, usize::MAX)?
            .into_iter()
            .rev()
        {
            self.corruption.add(partition, extent.end - 1);
        }
        Ok(())
    }

    pub(super) fn copied_pieces(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, u64>> {
        self.copied_pieces
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn version(&self, partition: TopicPartition) -> LogVersion {
        LogVersion {
            partition,
            part: self.part(partition).map(|part| part.id),
            copied_pieces: self.copied_pieces().get(&partition).copied().unwrap_or(0),
        }
    }

    pub(super) fn part(&self, partition: TopicPartition) -> Option<Part> {
        self.logs().get(&partition).map(|log| log.part)
    }
}
