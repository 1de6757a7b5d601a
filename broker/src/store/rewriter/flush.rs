//! Flushing: moving the batches in one of the head's two tables into segments, sorted by partition.
//! A flush syncs in short steps, but it never pauses and never waits for a high watermark to
//! advance, because all writes are blocked while the head is full.

use super::state::Rewriter;
use crate::store::append::{Appended, Run, covering};
use crate::store::catalog::{self, Extent};
use crate::store::error::StoreError;
use crate::store::head::HeadRow;
use crate::store::transaction::Draft;
use pubsub_core::ids::{TopicId, TopicPartition};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// In a flush, a topic gets a segment of its own if its batches fill at least `1 / BUSY_FRACTION`
/// of the capacity of one of the head's two tables.
const BUSY_FRACTION: u64 = 8;

impl Rewriter {
    /// Moves the batches of one of the head's two tables into segments, if such a flush is due.
    /// Returns whether a flush took place.
    pub(super) fn flush(&mut self) -> Result<bool, StoreError> {
        let Some(table) = self.freeze()? else {
            return Ok(false);
        };
        let mut frozen: Vec<(TopicPartition, i64, Vec<Arc<HeadRow>>)> = Vec::new();
        for (partition, log) in self.shared.logs().iter() {
            let rows: Vec<_> = log
                .rows
                .iter()
                .take_while(|stored| stored.table() == table)
                .cloned()
                .collect();
            if !rows.is_empty() {
                frozen.push((*partition, log.part.id, rows));
            }
        }
        let mut runs = Vec::new();
        let mut topics = BTreeMap::<TopicId, u64>::new();
        for (partition, part, rows) in &frozen {
            *topics.entry(partition.topic).or_default() +=
                rows.iter().map(|stored| stored.weight()).sum::<u64>();
            runs.push(Run {
                partition: *partition,
                part: *part,
                rows: rows.iter().map(|stored| &stored.row).collect(),
            });
        }
        let busy_bytes = self.shared.tuning.head_bytes() / BUSY_FRACTION;
        let bytes = topics.values().sum();
        self.prepare(
            true,
            &topics
                .into_iter()
                .map(|(topic, bytes)| (topic, bytes >= busy_bytes))
                .collect(),
            bytes,
        )?;
        let appended = self.append_flushed(&runs)?;
        let has_stale_key = runs
            .iter()
            .flat_map(|run| &run.rows)
            .any(|row| self.shared.sealer.is_stale(row.seal));
        self.turns.with(|committer| {
            committer.transact(|transaction| {
                debug_assert!(
                    transaction.head.active != table,
                    "the flushed table stays frozen until it is cleared"
                );
                for (run, extents) in runs.iter().zip(&appended.extents) {
                    transaction.edit(run.partition, run.part, |transaction, draft| {
                        let kept = take_flushed(draft, table, extents);
                        draft.swap(transaction.sql, &[], &kept)?;
                        Ok(true)
                    })?;
                }
                appended
                    .usage
                    .iter()
                    .try_for_each(|usage| catalog::record(transaction.sql, usage))?;
                Ok(transaction
                    .head
                    .clear_frozen(transaction.sql, has_stale_key)?)
            })?;
            committer.flushed = Some(Instant::now());
            committer.after_commit()
        })?;
        Ok(true)
    }

    fn append_flushed(&mut self, runs: &[Run<'_>]) -> Result<Appended, StoreError> {
        let step_bytes = self.shared.tuning.flush_step_bytes(self.turns.sync_time());
        let appended = self
            .flushed
            .append_in_steps(&self.shared, &self.sql, runs, step_bytes);
        self.flushed.release_memory();

        appended.or_else(|(error, usage)| {
            // The next attempt appends the batches again. Record the space that the first copies
            // take, so that it is reclaimed.
            if error.is_passing() {
                self.turns.transact(|transaction| {
                    let record = |usage| catalog::record(transaction.sql, usage);
                    Ok(usage.iter().try_for_each(record)?)
                })?;
            }
            Err(error)
        })
    }

    /// If a flush is due, directs new batches to the other of the head's two tables, and returns
    /// the index of the table to flush. Returns `None` if no flush is due.
    fn freeze(&mut self) -> Result<Option<usize>, StoreError> {
        let bytes_min = if self.must_flush {
            1
        } else {
            self.shared.tuning.head_bytes()
        };
        if self.turns.head_bytes.load(Ordering::Relaxed) == 0 {
            self.must_flush = false;
            return Ok(None);
        }
        self.turns.with(|committer| {
            if !committer.head.has_frozen() {
                if committer.head.bytes[committer.head.active] < bytes_min {
                    return Ok(None);
                }
                committer
                    .transact(|transaction| Ok(transaction.head.freeze(transaction.sql)?))?;
                self.must_flush = false;
            }
            Ok(Some(1 - committer.head.active))
        })
    }
}

/// Removes the flushed rows from `draft`, the pending change to one log. These are the rows in head
/// table `table`, which the flush has copied to the segment ranges `extents`.
///
/// Some rows may have been trimmed, truncated or moved out of the head since they were copied, but
/// none can have been replaced. Returns `extents` narrowed to the rows that were still in the head.
fn take_flushed(draft: &mut Draft<'_>, table: usize, extents: &[Extent]) -> Vec<Extent> {
    let frozen = || draft.rows().take_while(|stored| stored.table() == table);
    let kept = covering(extents, frozen().map(|stored| &stored.row));
    let count = frozen().count();

    draft.skip_rows(count);
    debug_assert!(
        draft.rows().all(|stored| stored.table() != table),
        "R1: a flush leaves no live row in the table that it clears"
    );
    kept
}
