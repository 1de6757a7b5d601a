//! The segment writer: the thread for commits whose batches go directly into segments.
//!
//! Appending to a segment takes five syncs. The thread therefore does it without holding the
//! connection to `pubsub.sqlite`, on which the writer continues to commit other partitions:
//!
//! 1. It applies the writes in a transaction that it rolls back. That shows which batches must go
//!    into the segments, including older ones that are still in the head.
//! 2. It appends those batches to the segments, and syncs them.
//! 3. It applies the writes again, and commits them together with the new extents.
//!
//! No other write changes the same logs in the meantime (see `schedule`).

use super::append::Run;
use super::catalog;
use super::committer::Turns;
use super::error::StoreError;
use super::job::{Job, acknowledge, commit_to_head, record_commit_metrics};
use super::shared::Shared;
use super::transaction::Transaction;
use pubsub_core::ids::TopicId;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::time::Instant;
use tokio::sync::mpsc;

/// Jobs for one transaction, and the topics whose batches bypass the head.
pub(super) struct DirectCommit {
    pub(super) jobs: Vec<Job>,
    pub(super) topics: BTreeSet<TopicId>,
}

pub(super) struct SegmentWriter<'a> {
    pub(super) turns: &'a Turns,
    pub(super) shared: &'a Shared,
    /// A connection to `pubsub.sqlite` for reading the names of topics.
    pub(super) names: Connection,
}

impl SegmentWriter<'_> {
    /// Performs commits until their sender is dropped, and reports the end of each to `finished`.
    ///
    /// # Errors
    /// The first failure, after which nothing more may be committed.
    pub(super) fn run(
        &self,
        mut commits: mpsc::Receiver<DirectCommit>,
        finished: &mpsc::Sender<()>,
    ) -> Result<(), StoreError> {
        while let Some(commit) = commits.blocking_recv() {
            let started = Instant::now();
            match self.commit(&commit) {
                // Another program is reading the segment, or there is no disk space for it.
                Err(error) if error.is_passing() => commit_to_head(self.turns, &commit.jobs)?,
                result => result?,
            }
            record_commit_metrics(self.shared, &commit.jobs, started);
            acknowledge(commit.jobs);

            // Sending fails only if the writer has exited.
            let _ = finished.blocking_send(());
        }
        Ok(())
    }

    fn commit(&self, commit: &DirectCommit) -> Result<(), StoreError> {
        let Self { turns, shared, .. } = *self;

        // The rewriter needs this lock to delete a segment. Holding it until the commit protects a
        // segment that has new batches, but no extents yet.
        let mut appender = turns.direct.blocking_lock();

        let (first_new_part, moved) = turns.with(|committer| {
            committer.rehearse(|transaction| {
                let first_new_part = transaction.next_part;
                commit.apply(transaction)?;
                Ok((first_new_part, transaction.rows_to_move(&commit.topics)))
            })
        })?;

        // Each of these topics should have a segment of its own.
        let topics = moved.iter().map(|log| (log.partition.topic, true));
        let register = || turns.transact(|transaction| Ok(catalog::register(transaction.sql)?));
        appender.prepare(shared, &topics.collect(), register)?;

        // The catalog may refer to the new extents only after their data is durable.
        let runs = moved.iter().map(|log| Run {
            partition: log.partition,
            part: log.part,
            rows: log.rows.iter().map(|stored| &stored.row).collect(),
        });
        let appended = appender.append(shared, &self.names, &runs.collect::<Vec<_>>())?;

        turns.with(|committer| {
            committer.transact(|transaction| {
                // New logs must get the ids under which their batches were appended.
                let next_part = std::mem::replace(&mut transaction.next_part, first_new_part);
                commit.apply(transaction)?;
                transaction.next_part = next_part;

                transaction.bypass_head(&moved, &appended)
            })
        })
    }
}

impl DirectCommit {
    fn apply(&self, transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
        for sealed in self.jobs.iter().flat_map(Job::writes) {
            let is_direct = self.topics.contains(&sealed.write.partition.topic);
            sealed.apply(transaction, is_direct)?;
        }
        Ok(())
    }
}
