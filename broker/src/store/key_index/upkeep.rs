//! Saving the key index, and removing entries that it no longer needs. Only one task calls these
//! functions.

use super::KeyIndex;
use super::file::{Kind, SavedLog};
use crate::store::error::StoreError;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::KEY_INDEX_UNSAVED_MAX;
use pubsub_core::lookup::Progress;

/// Maximum number of entries per transaction. Each entry can change a different page, so this keeps
/// the write-ahead log at about 16 MiB.
const SAVE_ENTRIES: usize = 4_096;
/// Controls how often the entries of deleted records are removed from an index. Removing them
/// requires reading all entries, so it is delayed until more than `1 / SWEEP_FRACTION` of the
/// indexed offsets are below the log start.
const SWEEP_FRACTION: u64 = 4;

impl KeyIndex {
    /// Discards the indexes of unwanted replicas, or all indexes if the file is corrupt.
    ///
    /// # Errors
    /// An SQLite error; the next call resumes the work.
    pub(crate) async fn retain(
        &self,
        is_wanted: impl Fn(TopicPartition) -> bool,
    ) -> Result<(), StoreError> {
        // The error can be ignored here. `IndexFile` remembers a failed verification, and
        // `is_broken` reports it below.
        let _ = self.file.await_verified().await;
        let is_broken = self.file.is_broken();
        let (is_empty, discarded) = {
            let mut state = self.state.lock().await;
            let unwanted: Vec<_> = state
                .logs
                .keys()
                .copied()
                .filter(|at| is_broken || !is_wanted(*at))
                .collect();
            for partition in unwanted {
                state.discard(partition);
                self.written().forget(partition);
            }
            (state.logs.is_empty(), state.discarded.clone())
        };
        if is_broken || (is_empty && self.file.exists().await) {
            self.file.delete().await?;
        }
        for id in &discarded {
            self.file.remove(*id).await?;
        }
        self.state.lock().await.discarded.drain(..discarded.len());
        Ok(())
    }

    /// If the unsaved entries have reached their memory limit, saves all of them to the file.
    /// Returns whether they were saved.
    ///
    /// # Errors
    /// Returns any SQLite error from [`KeyIndex::save_all`]. The unsaved entries then stay in
    /// memory.
    pub(crate) async fn make_room(&self) -> Result<bool, StoreError> {
        let is_full = self.state.lock().await.unsaved >= KEY_INDEX_UNSAVED_MAX;
        if is_full {
            self.save_all().await?;
        }
        Ok(is_full)
    }

    /// Saves the key index entries that are still only in memory, for all partitions.
    ///
    /// # Errors
    /// Returns any SQLite error. The unsaved entries then stay in memory.
    pub(crate) async fn save_all(&self) -> Result<(), StoreError> {
        let partitions: Vec<_> = self.state.lock().await.logs.keys().copied().collect();
        for partition in partitions {
            self.save(partition).await?;
        }
        Ok(())
    }

    /// Saves a replica's index if it has never been saved. Also removes the entries of records that
    /// were deleted by retention, a purge or compaction.
    ///
    /// # Errors
    /// An SQLite error; the next call resumes the work.
    pub(crate) async fn maintain(
        &self,
        partition: TopicPartition,
        log_start: Offset,
    ) -> Result<(), StoreError> {
        let (id, tombstones_end, sweeps) = {
            let state = self.state.lock().await;
            let Some(log) = state.logs.get(&partition) else {
                return Ok(());
            };
            let [deleted, indexed] = [log_start, log.mark.progress.plain_end]
                .map(|end| end.saturating_sub(log.swept_start));
            let sweeps = log.tombstones_end.is_some() || deleted > indexed / SWEEP_FRACTION;
            if !sweeps && log.saved.is_some() {
                return Ok(());
            }
            (log.mark.id, log.tombstones_end, sweeps)
        };
        self.save(partition).await?;
        if sweeps {
            self.file
                .sweep(id, log_start, tombstones_end.unwrap_or(0))
                .await?;
            if let Some(log) = self.state.lock().await.log(partition, id) {
                log.swept_start = log_start;
                log.tombstones_end
                    .take_if(|end| Some(*end) == tombstones_end);
            }
        }
        Ok(())
    }

    async fn save(&self, partition: TopicPartition) -> Result<(), StoreError> {
        match self.file.kind {
            Kind::Newest => self.save_newest(partition).await,
            Kind::History => self.save_postings(partition).await,
        }
    }

    async fn save_newest(&self, partition: TopicPartition) -> Result<(), StoreError> {
        let (mark, saved, entries) = {
            let state = self.state.lock().await;
            let Some(log) = state.changed(partition) else {
                return Ok(());
            };
            let entries: Vec<_> = log
                .unsaved
                .iter()
                .map(|(hash, entry)| (*hash, *entry))
                .collect();
            (log.mark, log.saved.unwrap_or_default(), entries)
        };
        self.file.create().await?;
        let row = |progress| SavedLog {
            id: mark.id,
            partition,
            part: mark.part,
            progress,
        };
        // The entries may be saved in several transactions. All but the last transaction store the
        // old progress, so that the records are indexed again after a crash.
        //
        // Only `last`, which identifies the newest indexed record, gets its new value immediately.
        // After a restart, `last` is used to check that the log still contains the records whose
        // entries were saved.
        let partial = Progress {
            last: mark.progress.last,
            ..saved
        };
        let mut rest = &entries[..];
        while let Some((some, others)) = rest.split_at_checked(SAVE_ENTRIES) {
            self.file.save(row(partial), some.to_vec()).await?;
            rest = others;
        }
        self.file.save(row(mark.progress), rest.to_vec()).await?;

        let mut state = self.state.lock().await;
        let Some(log) = state.log(partition, mark.id) else {
            return Ok(());
        };
        let before = log.unsaved.len();
        if log.mark.progress == mark.progress {
            log.unsaved.clear();
        } else {
            // Remove the entries that were saved and have not changed since. A single pass over
            // both collections is enough: both are sorted, and every key of `entries` is still in
            // `unsaved`.
            let mut written = entries.iter().peekable();
            log.unsaved.retain(|hash, entry| {
                written
                    .next_if(|(saved, _)| saved == hash)
                    .is_none_or(|(_, saved)| saved != entry)
            });
        }
        log.saved = Some(mark.progress);
        let freed = before - log.unsaved.len();
        state.unsaved -= freed;
        Ok(())
    }
}
