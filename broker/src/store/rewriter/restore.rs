//! Repairs an extent (a range of consecutive batches in one segment) by replacing all or some of
//! its batches. The corrupt segment is not read.

use super::rewrite::Rewrite;
use super::state::Rewriter;
use crate::store::catalog::{self, Extent};
use crate::store::compaction::{self, Clean};
use crate::store::error::StoreError;
use crate::store::row::Row;
use pubsub_core::ids::{Offset, TopicPartition};
use std::ops::Range;

pub(in crate::store) struct Restore {
    pub(in crate::store) partition: TopicPartition,
    pub(in crate::store) extent: Extent,
    /// The offsets of `rows`.
    pub(in crate::store) offsets: Range<Offset>,
    pub(in crate::store) rows: Vec<Row>,
    /// The high watermark to store together with the rows, as [`super::Replace`] does.
    ///
    /// The rows may include a gap, which is a placeholder for batches that compaction removed. A
    /// log cannot be truncated inside a gap. After a restart, the stored high watermark shows that
    /// the whole gap is committed and so needs no truncation.
    pub(in crate::store) high_watermark: Offset,
    pub(in crate::store) scope: Scope,
}

/// How much of a log a repair replaces. A copy of the whole log resets its compaction progress,
/// because it may bring back records that compaction had removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum Scope {
    OnePiece,
    /// More pieces follow. Progress that is stored as zero marks the log as half copied.
    PartOfCopy,
    EndOfCopy,
}

impl Rewriter {
    /// Stores the repaired batches in `restore.rows`, in place of the batches at the same offsets
    /// in `restore.extent`. Does nothing if that extent has changed in the meantime. Returns
    /// whether the batches were replaced.
    pub(super) fn restore(&mut self, restore: Restore) -> Result<bool, StoreError> {
        let Restore {
            partition,
            extent,
            offsets,
            rows,
            high_watermark,
            scope,
        } = restore;
        let Some(part) = self.shared.part(partition) else {
            return Ok(false);
        };
        // Stop appends to the corrupt segment, so that the repaired batches are written to a
        // different file.
        self.close(extent.segment);

        let sides = [extent.start..offsets.start, offsets.end..extent.end].into_iter();
        let new = sides
            .filter(|side| !side.is_empty() && side.end > part.log_start)
            .map(|side| extent.estimated(side));
        let mut rewrites = [Rewrite {
            partition,
            part: extent.part,
            old: vec![extent],
            new: new.collect(),
            rows,
        }];
        let usage = self.write(&mut rewrites)?;

        let is_installed = self.turns.transact(|transaction| {
            let is_installed = transaction.edit(partition, extent.part, |transaction, draft| {
                if !rewrites[0].install(transaction.sql, draft)? {
                    return Ok(false);
                }
                match scope {
                    Scope::OnePiece => {}
                    Scope::PartOfCopy => {
                        compaction::save(transaction.sql, extent.part, &Clean::default())?;
                    }
                    Scope::EndOfCopy => compaction::delete(transaction.sql, extent.part)?,
                }
                draft.part.high_watermark = draft.part.high_watermark.max(high_watermark);
                Ok(true)
            })?;
            usage
                .iter()
                .try_for_each(|usage| catalog::record(transaction.sql, usage))?;
            Ok(is_installed)
        })?;

        // Only after the commit, so that whoever gets the new version also gets the reset progress.
        if is_installed && scope != Scope::OnePiece {
            *self.shared.copied_pieces().entry(partition).or_default() += 1;
        }
        Ok(is_installed)
    }
}
