//! The rewriter's state.

use crate::store::append::Appender;
use crate::store::catalog;
use crate::store::committer::Turns;
use crate::store::error::StoreError;
use crate::store::shared::Shared;
use crate::store::volume::Space;
use pubsub_core::ids::TopicId;
use rusqlite::Connection;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(in crate::store) struct Rewriter {
    pub(in crate::store) shared: Arc<Shared>,
    pub(in crate::store) turns: Arc<Turns>,
    pub(in crate::store) space: Arc<Space>,
    /// A connection for reading the catalog.
    pub(in crate::store) sql: Connection,
    /// Appends the batches that are flushed from the head to segments.
    pub(in crate::store) flushed: Appender,
    /// Appends rewritten batches to separate segments. These batches have already outlived the rest
    /// of their old segment, and will probably outlive newly flushed batches too. The two kinds are
    /// therefore not mixed.
    pub(in crate::store) rewritten: Appender,
    /// Whether the head is to be flushed although it is not full.
    pub(in crate::store) must_flush: bool,
    /// Whether a vacuum is in progress. It rewrites every segment that has space worth reclaiming,
    /// and ends when none is left.
    pub(in crate::store) vacuums: bool,
}

impl Rewriter {
    /// Returns whether the rewriter can write `bytes` more bytes and still leave the free disk
    /// space that is reserved for commits.
    pub(super) fn has_space(&self, bytes: u64) -> bool {
        self.space.free_bytes() >= bytes.saturating_add(self.shared.tuning.spare_bytes())
    }

    /// Prepares segments for appending batches with a total size of `bytes`. Uses the appender
    /// `flushed` if `is_flush` is set, and `rewritten` otherwise.
    pub(super) fn prepare(
        &mut self,
        is_flush: bool,
        topics: &BTreeMap<TopicId, bool>,
        bytes: u64,
    ) -> Result<(), StoreError> {
        if bytes > 0 && !self.has_space(bytes) {
            return Err(StoreError::DiskFull);
        }
        let appender = if is_flush {
            &mut self.flushed
        } else {
            &mut self.rewritten
        };
        appender.prepare(&self.shared, topics, || {
            self.turns
                .transact(|transaction| Ok(catalog::register(transaction.sql)?))
        })
    }
}
