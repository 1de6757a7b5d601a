//! Rewrites batches that are stored in segments. There is no other way to change such batches.
//!
//! The catalog lists a log as extents, each of which is a run of consecutive batches in one
//! segment. A rewrite writes a new copy of part of the log, and then replaces that part's extents
//! in the catalog.

use super::state::Rewriter;
use crate::store::append::Run;
use crate::store::catalog::{self, Extent, Usage};
use crate::store::error::StoreError;
use crate::store::parts::Log;
use crate::store::row::Row;
use crate::store::transaction::Draft;
use pubsub_core::ids::{TopicId, TopicPartition};
use rusqlite::Connection;
use std::collections::BTreeMap;

pub(super) struct Rewrite {
    pub(super) partition: TopicPartition,
    pub(super) part: i64,
    /// The extents to remove, which are consecutive in the log. An extent is a range of consecutive
    /// batches in one segment.
    pub(super) old: Vec<Extent>,
    /// The extents that replace `old`. Initially these are the parts of `old` that are not
    /// rewritten. [`Rewriter::write`] adds the extents of the newly written batches.
    pub(super) new: Vec<Extent>,
    /// The batches to be written.
    pub(super) rows: Vec<Row>,
}

impl Rewrite {
    pub(super) fn new(partition: TopicPartition, part: i64) -> Self {
        Self {
            partition,
            part,
            old: Vec::new(),
            new: Vec::new(),
            rows: Vec::new(),
        }
    }

    /// Replaces the extents `old` with `new` in the catalog. Returns false and changes nothing if a
    /// truncation has changed the old extents in the meantime. Comparing the extents is enough to
    /// detect that: segment numbers and row ids are never reused, so equal extents hold equal
    /// batches.
    pub(super) fn install(
        &self,
        sql: &Connection,
        draft: &mut Draft<'_>,
    ) -> Result<bool, StoreError> {
        debug_assert_eq!(
            self.part, draft.part.id,
            "a rewrite is installed in the log that it was read from"
        );

        if let (Some(first), Some(last)) = (self.old.first(), self.old.last())
            && catalog::extents(sql, self.part, first.start..last.end, self.old.len())? != self.old
        {
            return Ok(false);
        }
        draft.swap(sql, &self.old, &self.new)?;
        Ok(true)
    }
}

impl Rewriter {
    /// Writes the batches of `rewrites` to segments and syncs them. Returns how much space the
    /// batches use in each segment. The caller must record that usage in the catalog, even if it
    /// then discards the rewrites.
    pub(super) fn write(&mut self, rewrites: &mut [Rewrite]) -> Result<Vec<Usage>, StoreError> {
        let mut topics = BTreeMap::new();
        for rewrite in rewrites.iter().filter(|rewrite| !rewrite.rows.is_empty()) {
            topics
                .entry(rewrite.partition.topic)
                .or_insert_with(|| self.is_large(rewrite.partition.topic));
        }
        self.prepare(
            false,
            &topics,
            rewrites
                .iter()
                .flat_map(|rewrite| &rewrite.rows)
                .map(|row| row.bytes)
                .sum(),
        )?;
        let runs = rewrites.iter().map(|rewrite| Run {
            partition: rewrite.partition,
            part: rewrite.part,
            rows: rewrite.rows.iter().collect(),
        });
        let appended = self
            .rewritten
            .append(&self.shared, &self.sql, &runs.collect::<Vec<_>>())?;
        self.rewritten.release_memory();
        for (rewrite, extents) in rewrites.iter_mut().zip(appended.extents) {
            debug_assert_eq!(
                extents.last().map(|last| last.end),
                rewrite.rows.last().map(|last| last.header.end()),
                "the new extents end with the last rewritten batch"
            );
            rewrite.new.extend(extents);
        }
        Ok(appended.usage)
    }

    /// Writes the new batches of `rewrites` to segments, and then replaces the old extents with the
    /// new ones in the catalog. The rewrites must not depend on each other.
    pub(super) fn apply(&mut self, mut rewrites: Vec<Rewrite>) -> Result<(), StoreError> {
        let usage = self.write(&mut rewrites)?;
        self.turns.transact(|transaction| {
            for rewrite in &rewrites {
                transaction.edit(rewrite.partition, rewrite.part, |this, draft| {
                    rewrite.install(this.sql, draft)
                })?;
            }
            Ok(usage
                .iter()
                .try_for_each(|usage| catalog::record(transaction.sql, usage))?)
        })
    }

    /// Returns whether a topic is large enough on this broker to get its own segments.
    fn is_large(&self, topic: TopicId) -> bool {
        let all = TopicPartition {
            topic,
            partition: 0,
        }..=TopicPartition {
            topic,
            partition: u32::MAX,
        };
        self.shared
            .logs()
            .range(all)
            .map(|(_, log)| Log::bytes(log))
            .sum::<u64>()
            >= self.shared.tuning.segment_bytes / 4
    }
}
