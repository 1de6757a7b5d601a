//! Reclaims the disk space of deleted ("dead") batches. The catalog locates batches by extents. An
//! extent is a range of consecutive batches of one replica in one segment.
//!
//! This module removes the extents of deleted batches from the catalog, deletes empty segments, and
//! rewrites segments that consist mostly of deleted batches. Rewriting is also used to re-encrypt
//! batches, and to move all batches out of a file that was migrated from a release without
//! segments.

use super::holes::Holes;
use super::rewrite::Rewrite;
use super::state::Rewriter;
use crate::store::catalog::{self, Entry, Extent};
use crate::store::error::{StoreError, corrupt, io_error};
use crate::store::parts;
use crate::store::row::Row;
use crate::store::schema::MIGRATED;
use crate::store::segment::Columns;
use crate::store::volume::sync_directory;
use pubsub_core::ids::{Offset, TopicPartition};
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Maximum number of extents that one transaction removes or moves, so that writes can run in
/// between.
const EXTENTS_MAX: usize = 2_000;
/// Maximum number of files that one step deletes.
const DELETIONS_MAX: usize = 8;
/// A segment that has held deleted batches for this long is rewritten, however few they are.
const DEAD_SECONDS_MAX: i64 = 24 * 3_600;
/// Pause before retrying a segment that could not be rewritten.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Reclaim {
    /// The most recently read catalog entry of the segment that is being rewritten.
    source: Option<Entry>,
    /// For each segment of which at least half has been deleted: the number of bytes still in use,
    /// and when that number last changed.
    shrinking: HashMap<i64, (u64, Instant)>,
    postponed: HashMap<i64, Instant>,
    holes: Holes,
}

impl Reclaim {
    pub(super) fn is_idle(&self) -> bool {
        self.source.is_none()
    }

    /// Performs a limited amount of cleanup: removes the catalog entries (extents) of deleted
    /// batches, and deletes empty segments. Returns whether any extent or segment was removed.
    ///
    /// Also chooses a segment to rewrite. A segment that is at least half deleted becomes eligible
    /// once it has had no further deletions for the duration `settled`.
    pub(super) fn delete(
        &mut self,
        rewriter: &mut Rewriter,
        settled: Duration,
    ) -> Result<bool, StoreError> {
        let has_removed = rewriter.remove_dropped()? | rewriter.remove_trimmed()?;
        let entries = catalog::segments(&rewriter.sql, rewriter.shared.sealer.key_id().as_deref())?;
        let file_bytes = entries.iter().map(|entry| entry.file_bytes).sum();
        rewriter
            .shared
            .counts
            .segment_bytes
            .store(file_bytes, Ordering::Relaxed);
        let empty = entries
            .iter()
            .filter(|entry| entry.live_bytes == 0)
            .take(DELETIONS_MAX);
        let has_deleted = rewriter.delete_segments(empty.map(|entry| entry.id).collect())?;
        let current = self
            .source
            .and_then(|source| entries.iter().find(|entry| entry.id == source.id));
        self.source = current.copied().filter(|entry| entry.live_bytes > 0);
        if self.source.is_none() && !has_removed {
            self.source = self.choose(rewriter, &entries, settled);
            match self.source {
                Some(source) => rewriter.close(source.id),
                None => rewriter.vacuums = false,
            }
        }
        Ok(has_removed || has_deleted)
    }

    fn choose(
        &mut self,
        rewriter: &Rewriter,
        entries: &[Entry],
        settled: Duration,
    ) -> Option<Entry> {
        let now = Instant::now();
        self.postponed.retain(|_, until| now < *until);
        let before = std::mem::take(&mut self.shrinking);
        let is_pressed = rewriter.vacuums || rewriter.space.is_full();
        let is_due = |entry: &&Entry| {
            let dead = entry.bytes.saturating_sub(entry.live_bytes);
            let is_worthwhile = dead >= rewriter.shared.tuning.extent_bytes();
            // Rewrite a half-deleted segment only after its live bytes have stopped decreasing.
            // Once retention begins to delete from a segment, it usually deletes the rest within
            // seconds, so an earlier rewrite would be wasted work.
            let has_settled = is_worthwhile && dead >= entry.live_bytes && {
                let known = before
                    .get(&entry.id)
                    .filter(|(live, _)| *live == entry.live_bytes);
                let since = known.map_or(now, |(_, since)| *since);
                self.shrinking.insert(entry.id, (entry.live_bytes, since));
                now - since >= settled
            };
            let is_overdue = entry
                .dead_seconds
                .is_some_and(|seconds| seconds >= DEAD_SECONDS_MAX);
            let fits = rewriter.has_space(entry.live_bytes);
            let is_due =
                has_settled || (is_worthwhile && is_pressed) || is_overdue || entry.has_stale_key;
            entry.live_bytes > 0
                && !self.postponed.contains_key(&entry.id)
                && (entry.id == MIGRATED || (is_due && fits))
        };
        // Prefer the segment that frees the most space for the least copying.
        entries
            .iter()
            .filter(is_due)
            .min_by_key(|entry| {
                (
                    entry.id == MIGRATED,
                    entry.live_bytes * 100 / entry.bytes.max(1),
                )
            })
            .copied()
    }

    /// Copies some batches that are still in use out of `source`, the segment that is being
    /// rewritten. Returns whether any progress was made.
    pub(super) fn copy(&mut self, rewriter: &mut Rewriter) -> Result<bool, StoreError> {
        let Some(source) = self.source else {
            return Ok(false);
        };
        let copied = self.copy_from(rewriter, source);
        if let Err(error) = &copied {
            rewriter.shared.corruption.note(error);
        }
        // Releases without segments stored all batches in one file, `MIGRATED`. Rewriting that file
        // takes hours, and other segments must not wait that long. So if it is the source, choose
        // the source again after every step.
        if !matches!(copied, Ok(Progress::Some)) || source.id == MIGRATED {
            self.source = None;
        }
        if !matches!(copied, Ok(Progress::Some | Progress::Finished)) {
            self.postponed.insert(
                source.id,
                Instant::now() + rewriter.shared.tuning.scaled(RETRY_PAUSE),
            );
        }
        Ok(copied? != Progress::NoSpace)
    }

    fn copy_from(
        &mut self,
        rewriter: &mut Rewriter,
        source: Entry,
    ) -> Result<Progress, StoreError> {
        let step_bytes = rewriter.shared.tuning.step_bytes();
        // Releases without segments stored all batches in one file, `MIGRATED`, which may fill most
        // of the volume. If there is no space for a full copy, punch holes in the file. That frees
        // the space of the batches that were already copied or deleted.
        if source.id == MIGRATED
            && !rewriter.has_space(
                source
                    .live_bytes
                    .saturating_add(rewriter.space.free_bytes_min()),
            )
        {
            match self
                .holes
                .punch_some(&rewriter.shared.segments, &rewriter.sql)?
            {
                Some(true) => return Ok(Progress::Some),
                Some(false) if rewriter.has_space(step_bytes) => {}
                None if rewriter.has_space(source.live_bytes) => {}
                Some(false) | None => return Ok(Progress::NoSpace),
            }
        }
        let mut corrupt = None;
        let mut rewrites = Vec::<Rewrite>::new();
        let mut bytes = 0;
        for (partition, extent) in catalog::extents_in(&rewriter.sql, source.id, EXTENTS_MAX)? {
            let continues = |last: &Rewrite| {
                last.part == extent.part
                    && last.old.last().is_some_and(|old| old.end == extent.start)
            };
            let copy = match rewriter.read(partition, extent, step_bytes - bytes) {
                Ok(copy) => copy,
                Err(error @ StoreError::Corrupt { .. }) => {
                    corrupt.get_or_insert(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            bytes += copy.rows.iter().map(|row| row.bytes).sum::<u64>();
            let is_partial = !copy.new.is_empty();
            match rewrites.last_mut().filter(|last| continues(last)) {
                Some(last) => {
                    last.old.extend(copy.old);
                    last.new.extend(copy.new);
                    last.rows.extend(copy.rows);
                }
                None => rewrites.push(copy),
            }
            if is_partial || bytes >= step_bytes {
                break;
            }
        }
        if rewrites.is_empty() {
            return corrupt.map_or(Ok(Progress::Finished), Err);
        }
        rewriter.apply(rewrites).map(|()| Progress::Some)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Some,
    Finished,
    NoSpace,
}

impl Rewriter {
    /// Reads about `bytes_max` bytes of batches from the beginning of an extent, skipping batches
    /// below the log start. Returns a `Rewrite` that moves those batches and encrypts them with the
    /// current key.
    fn read(
        &self,
        partition: TopicPartition,
        extent: Extent,
        bytes_max: u64,
    ) -> Result<Rewrite, StoreError> {
        let segments = &self.shared.segments;
        let sealer = &self.shared.sealer;
        let log_start = self.shared.part(partition).map_or(0, |part| part.log_start);
        let mut rewrite = Rewrite {
            old: vec![extent],
            ..Rewrite::new(partition, extent.part)
        };
        for row in segments.rows(
            partition,
            &extent,
            log_start..extent.end,
            (Columns::All, bytes_max),
        )? {
            // Verify each row. The timestamps of the new extent are computed from these rows.
            // Without verification, a corrupt timestamp would be stored again with a valid
            // checksum, and could no longer be detected.
            rewrite.rows.push(match row.open(partition, sealer) {
                Ok(batch) if sealer.is_stale(row.seal) => Row::new(partition, &batch, sealer),
                // Recompute the producer timestamp. The row may come from a release without
                // segments, and those releases did not store it.
                Ok(batch) => Row {
                    producer_ts: batch.max_producer_timestamp_ms(),
                    ..row
                },
                Err(error) if rewrite.rows.is_empty() => return Err(error),
                Err(_) => break,
            });
        }
        let end = rewrite
            .rows
            .last()
            .map_or(extent.end, |last| last.header.end());
        rewrite.new.extend(self.rest(partition, &extent, end)?);
        Ok(rewrite)
    }

    /// Returns the rest of `extent` from the offset `from` on, or `None` if nothing remains. `from`
    /// must be the first offset of a batch.
    fn rest(
        &self,
        partition: TopicPartition,
        extent: &Extent,
        from: Offset,
    ) -> Result<Option<Extent>, StoreError> {
        if from >= extent.end {
            return Ok(None);
        }
        let detail = "it overlaps the batch before it".to_owned();
        let halves = self.shared.segments.split(partition, extent, from)?;
        Ok(Some(
            halves.ok_or(StoreError::Corrupt {
                partition,
                base_offset: from,
                detail,
            })?[1],
        ))
    }

    /// Removes a limited number of the extents of deleted replicas from the catalog. Returns
    /// whether there was any deleted replica to process.
    fn remove_dropped(&mut self) -> Result<bool, StoreError> {
        let mut statement = self
            .sql
            .prepare_cached("SELECT part FROM dropped LIMIT 1000")?;
        let parts: Vec<i64> = statement
            .query_map([], |row| row.get(0))?
            .collect::<Result<_, _>>()?;
        if parts.is_empty() {
            return Ok(false);
        }
        self.turns.transact(|transaction| {
            let mut budget = EXTENTS_MAX;
            for part in parts {
                if parts::saved(transaction.sql, part)?.is_some() {
                    return Err(
                        corrupt("the table dropped names a replica that was not deleted").into(),
                    );
                }
                let extents = catalog::extents(transaction.sql, part, 0..Offset::MAX, budget)?;
                extents
                    .iter()
                    .try_for_each(|extent| catalog::remove(transaction.sql, extent))?;
                budget -= extents.len();
                if budget == 0 {
                    break;
                }
                transaction
                    .sql
                    .prepare_cached("DELETE FROM dropped WHERE part = ?1")?
                    .execute([part])?;
            }
            Ok(true)
        })
    }

    /// Removes some of the extents (ranges of batches) that lie entirely below their log's start.
    /// An extent that contains the log start is shortened instead. Returns whether more such
    /// extents may remain.
    fn remove_trimmed(&mut self) -> Result<bool, StoreError> {
        let mut waiting = self
            .turns
            .with(|committer| Ok(std::mem::take(&mut committer.trimmed)))?;
        let mut rewrites = Vec::new();
        let mut unfinished = Vec::new();
        let mut budget = EXTENTS_MAX;
        let began = Instant::now();
        while budget > 0
            && began.elapsed() < Duration::from_millis(100)
            && let Some(partition) = waiting.pop_first()
        {
            let Some(part) = self.shared.part(partition) else {
                continue;
            };
            let mut rewrite = Rewrite::new(partition, part.id);
            rewrite.old = catalog::extents(&self.sql, part.id, 0..part.log_start, budget)?;
            budget -= rewrite.old.len();
            let mut is_finished = budget > 0;
            // The last extent (range of batches) may contain the log start. Shorten it so that it
            // begins with the batch that contains the log start. If that fails, keep the whole
            // extent.
            if let Some(last) = rewrite.old.pop_if(|last| last.end > part.log_start)
                && let Ok(Some((rest, reaches_start))) =
                    self.narrow(partition, &last, part.log_start)
            {
                rewrite.old.push(last);
                rewrite.new.push(rest);
                is_finished &= reaches_start;
            }
            unfinished.extend((!is_finished).then_some(partition));
            rewrites.extend((!rewrite.old.is_empty()).then_some(rewrite));
        }
        let has_more = !waiting.is_empty() || !unfinished.is_empty();
        let started: Vec<_> = rewrites.iter().map(|rewrite| rewrite.partition).collect();
        let applied = if rewrites.is_empty() {
            Ok(())
        } else {
            self.apply(rewrites)
        };
        if applied.as_ref().is_err_and(|error| !error.is_passing()) {
            return applied.map(|()| false);
        }
        waiting.extend(if applied.is_ok() { unfinished } else { started });
        if !waiting.is_empty() {
            self.turns.with(|committer| {
                committer.trimmed.append(&mut waiting);
                Ok(())
            })?;
        }
        applied.map(|()| has_more)
    }

    /// Shortens an extent by dropping its batches that lie below the log start. One call drops only
    /// a limited number of bytes. Returns the shortened extent, and whether all batches below the
    /// log start were dropped. Returns `None` if the extent has no such batches.
    fn narrow(
        &self,
        partition: TopicPartition,
        extent: &Extent,
        log_start: Offset,
    ) -> Result<Option<(Extent, bool)>, StoreError> {
        let mut start = extent.start;
        let mut bytes = 0;
        let bytes_max = self.shared.tuning.segment_bytes;
        self.shared.segments.walk(
            partition,
            extent,
            (start..log_start, Columns::Header),
            |row| {
                if row.header.end() <= log_start {
                    start = row.header.end();
                    bytes += row.bytes;
                }
                bytes < bytes_max
            },
        )?;
        let rest = extent.narrowed(start..extent.end, extent.bytes.saturating_sub(bytes).max(1));
        Ok((start > extent.start).then_some((rest, bytes < bytes_max)))
    }

    /// Stops all appends to the segment `id`.
    pub(super) fn close(&mut self, id: i64) {
        self.flushed.close(id);
        self.rewritten.close(id);
        self.turns.direct.blocking_lock().close(id);
    }

    /// Stops all appends to the segment `id`, unless the catalog lists extents (ranges of batches)
    /// in it. Returns whether the segment is empty.
    fn close_if_empty(&mut self, id: i64) -> Result<bool, StoreError> {
        // This waits for a direct commit in progress, which may add a new segment's first extents.
        let mut direct = self.turns.direct.blocking_lock();
        let is_used = self
            .turns
            .with(|committer| Ok(catalog::is_used(&committer.connection, id)?))?;

        if !is_used {
            direct.close(id);
            self.flushed.close(id);
            self.rewritten.close(id);
        }
        Ok(!is_used)
    }

    /// Deletes the segments in `ids` that are still empty. Returns whether it deleted any.
    fn delete_segments(&mut self, ids: Vec<i64>) -> Result<bool, StoreError> {
        let mut deleted = Vec::new();
        for id in ids {
            if self.close_if_empty(id)? {
                self.shared
                    .segments
                    .delete(id)
                    .map_err(|error| io_error(&error))?;
                deleted.push(id);
            }
        }
        if deleted.is_empty() {
            return Ok(false);
        }
        sync_directory(&self.shared.segments.paths.segments).map_err(|error| io_error(&error))?;
        self.turns.transact(|transaction| {
            deleted
                .iter()
                .try_for_each(|id| catalog::unregister(transaction.sql, *id))?;
            Ok(true)
        })
    }
}
