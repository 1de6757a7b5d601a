//! Replacing single batches, for compaction.

use super::rewrite::Rewrite;
use super::state::Rewriter;
use crate::store::catalog;
use crate::store::compaction::{self, Clean, LogVersion};
use crate::store::error::StoreError;
use crate::store::head::detached;
use crate::store::row::{Changes, Header, Row, changed};
use crate::store::segment::Columns;
use crate::store::transaction::{Draft, Transaction};
use crate::store::transactions::{self, Passed};
use pubsub_core::ids::Offset;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Changes to one log, all or none of which are applied.
pub(in crate::store) struct Replace {
    pub(in crate::store) log: LogVersion,
    /// The high watermark, which is stored in the same transaction as the changes. Compaction
    /// replaces removed batches with one placeholder (a gap), and a log cannot be truncated inside
    /// a gap. A replica never truncates below its high watermark, so storing it protects the gap
    /// after a restart.
    pub(in crate::store) high_watermark: Offset,
    pub(in crate::store) changes: Vec<(Header, Option<Row>)>,
    pub(in crate::store) clean: Option<Clean>,
    /// The part of the log whose transactions are to be forgotten.
    pub(in crate::store) passed: Option<Passed>,
    pub(in crate::store) done: oneshot::Sender<bool>,
}

impl Rewriter {
    /// Applies all changes in `replace`, or none of them, and returns whether they were applied.
    /// Nothing is applied if one of the old batches has been deleted or changed meanwhile. The same
    /// holds if one of them is in the head during a flush.
    pub(super) fn replace(&mut self, replace: &Replace) -> Result<bool, StoreError> {
        let partition = replace.log.partition;
        let found = self
            .shared
            .logs()
            .get(&partition)
            .map(|log| (log.part.id, log.head_start()));
        let Some((part, head_start)) = found else {
            return Ok(false);
        };
        if self.shared.version(partition) != replace.log {
            return Ok(false);
        }

        let (moved, in_head) = replace.changes.split_at(
            replace
                .changes
                .partition_point(|(old, _)| old.base < head_start),
        );
        let Some(rewrite) = self.plan(Rewrite::new(partition, part), moved)? else {
            return Ok(false);
        };
        let mut rewrites = [rewrite];
        let usage = self.write(&mut rewrites)?;
        self.turns.transact(|transaction| {
            let is_applied = transaction.edit(partition, part, |transaction, draft| {
                if !can_replace_in_head(transaction, draft, in_head)
                    || !rewrites[0].install(transaction.sql, draft)?
                {
                    return Ok(false);
                }
                replace_in_head(transaction, draft, in_head)?;
                if let Some(passed) = replace.passed {
                    transactions::forget(transaction.sql, part, passed)?;
                }
                if let Some(clean) = &replace.clean {
                    compaction::save(transaction.sql, part, clean)?;
                }
                draft.part.high_watermark = draft.part.high_watermark.max(replace.high_watermark);
                Ok(true)
            })?;
            usage
                .iter()
                .try_for_each(|usage| catalog::record(transaction.sql, usage))?;
            Ok(is_applied)
        })
    }

    /// Plans how to apply `changes` to batches in segments. The affected range runs from the first
    /// changed batch to the last. Fills `rewrite` with the old extents (catalog entries) that cover
    /// this range, and with the range's new batches. Returns `None` if one of the batches to be
    /// changed is no longer in the log.
    fn plan(&self, mut rewrite: Rewrite, changes: &Changes) -> Result<Option<Rewrite>, StoreError> {
        let (Some((first, _)), Some((last, _))) = (changes.first(), changes.last()) else {
            return Ok(Some(rewrite));
        };
        let segments = &self.shared.segments;
        let partition = rewrite.partition;
        let range = first.base..last.end();
        rewrite.old = catalog::extents(&self.sql, rewrite.part, range.clone(), usize::MAX)?;
        let keeps_some = changes
            .windows(2)
            .any(|pair| pair[0].0.end() != pair[1].0.base);
        let columns = if keeps_some {
            Columns::All
        } else {
            Columns::Header
        };
        let mut rows = Vec::new();
        for extent in &rewrite.old {
            segments.walk(partition, extent, (range.clone(), columns), |row| {
                rows.push(row);
                true
            })?;
        }
        let Some(rows) = changed(rows, changes, |row| row.header, |_, new| new.cloned()) else {
            return Ok(None);
        };
        if keeps_some {
            rows.iter()
                .try_for_each(|row| row.open(partition, &self.shared.sealer).map(drop))?;
        }
        rewrite.rows = rows;
        let ends = [
            (rewrite.old.first(), range.start, 0),
            (rewrite.old.last(), range.end, 1),
        ];
        for (extent, at, side) in ends {
            if let Some(extent) = extent.filter(|extent| extent.start < at && at < extent.end) {
                let Some(halves) = segments.split(partition, extent, at)? else {
                    return Ok(None);
                };
                rewrite.new.push(halves[side]);
            }
        }
        Ok(Some(rewrite))
    }
}

fn can_replace_in_head(
    transaction: &Transaction<'_>,
    draft: &Draft<'_>,
    changes: &Changes,
) -> bool {
    // The head has two tables. During a flush, one is frozen and the other is active and receives
    // new rows. A log's rows in the active table must come after its rows in the frozen table. A
    // replacement would go into the active table and could break that order, so refuse it during a
    // flush.
    changes.is_empty()
        || (!transaction.head.has_frozen()
            && changed(
                draft.rows(),
                changes,
                |stored| stored.row.header,
                |_, _| None,
            )
            .is_some())
}

fn replace_in_head(
    transaction: &mut Transaction<'_>,
    draft: &mut Draft<'_>,
    changes: &Changes,
) -> rusqlite::Result<()> {
    if changes.is_empty() {
        return Ok(());
    }
    debug_assert!(
        !transaction.head.has_frozen(),
        "head rows are not replaced during a flush"
    );
    let mut replaced = Vec::new();
    let rows = changed(
        draft.take_rows(),
        changes,
        |stored| stored.row.header,
        |old, new| {
            replaced.push(old);
            // A row in the head also stores its batch's changes to the state of idempotent
            // producers. The replacement row does not need them. They were written to the table
            // `producer_batch` when the replica's state was saved.
            new.map(|row| {
                Arc::new(
                    transaction
                        .head
                        .admit(draft.part.id, detached(row), Box::default()),
                )
            })
        },
    );
    draft.added = rows.expect("the changes were checked");
    replaced
        .iter()
        .try_for_each(|stored| transaction.delete_row(stored))
}
