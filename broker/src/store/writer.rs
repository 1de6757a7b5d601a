//! The thread that writes new records. It takes all queued writes, commits them with one sync, and
//! then acknowledges them in order.

use super::catalog;
use super::committer::{Committer, Turns};
use super::error::{StoreError, is_full};
use super::head::DeadRow;
use super::log::SealedWrite;
use super::shared::Shared;
use pubsub_core::ids::{TopicId, TopicName};
use pubsub_core::limits::{STORE_GROUP_BYTES_MAX, STORE_QUEUE_MAX};
use pubsub_core::partition::WriteId;
use rusqlite::Connection;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Thread;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// How long the writer waits on a full disk, so that retention or an operator can free space before
/// the process stops.
const DISK_FULL_WAIT: Duration = Duration::from_secs(30);
const DISK_FULL_PAUSE: Duration = Duration::from_millis(100);
/// If the head was flushed within this time, the writer does not remove the rows of deleted batches
/// from it. Another flush is likely to follow soon, and a flush empties the whole head table.
const BUSY_HEAD: Duration = Duration::from_secs(60);
/// Maximum number of obsolete rows (rows of deleted batches) that one [`Job::Save`] removes from
/// the head.
const DEAD_ROWS_MAX: usize = 10_000;

/// Called on the writer's thread once a write is synced. Must not block.
pub(super) type Done = Box<dyn FnOnce(WriteId) + Send>;

/// A request to the writer. Requests are processed in order.
pub(super) enum Job {
    Write {
        id: WriteId,
        writes: Vec<SealedWrite>,
        done: Done,
    },
    NameTopics(Vec<(TopicId, TopicName)>),
    /// Update the outdated rows of the table `part`, which has one row per replica. Also remove the
    /// rows of deleted batches from the head.
    Save(oneshot::Sender<()>),
    Close,
}

impl Job {
    fn writes(&self) -> &[SealedWrite] {
        match self {
            Self::Write { writes, .. } => writes,
            Self::NameTopics(_) | Self::Save(_) | Self::Close => &[],
        }
    }
}

/// The size of one commit's writes to one topic, and the partitions that they go to.
#[derive(Default)]
struct TopicShare {
    bytes: u64,
    partitions: BTreeSet<u32>,
}

pub(super) struct Writer {
    pub(super) turns: Arc<Turns>,
    pub(super) shared: Arc<Shared>,
    pub(super) rewriter: Thread,
}

impl Writer {
    /// Runs until [`Job::Close`] arrives, all senders are dropped, or an error occurs.
    ///
    /// # Errors
    /// The first failure. It is never retried, because the state of the disk is unknown after a
    /// failed sync.
    pub(super) fn run(&self, mut jobs: mpsc::Receiver<Job>) -> Result<(), StoreError> {
        let mut waiting = VecDeque::new();
        let mut arrived = Vec::with_capacity(STORE_QUEUE_MAX);

        loop {
            if waiting.is_empty() {
                if jobs.blocking_recv_many(&mut arrived, STORE_QUEUE_MAX) == 0 {
                    return Ok(());
                }
                waiting.extend(arrived.drain(..));
            }

            self.await_flush();

            let group = take_commit_group(&mut waiting);
            let started = Instant::now();
            retry_while_disk_full(|| self.turns.with(|committer| self.commit(committer, &group)))?;
            self.record_commit_metrics(&group, started);

            // Acknowledge the writes only after the commit, because they are not durable before it.
            if acknowledge(group).is_break() {
                return Ok(());
            }

            // `after_commit` may run a slow checkpoint, so call it only after the writes have been
            // acknowledged.
            self.turns.with(Committer::after_commit)?;

            let head_bytes = self.turns.head_bytes.load(Ordering::Relaxed);
            if head_bytes >= self.shared.tuning.head_bytes() {
                self.rewriter.unpark();
            }
        }
    }

    /// Waits while the head is at its size limit. The head is held in memory, and would otherwise
    /// grow without bound when records arrive faster than they are flushed.
    fn await_flush(&self) {
        let Turns {
            head_bytes,
            is_flush_blocked,
            is_stopping,
            ..
        } = &*self.turns;
        let head_bytes_max = 2 * self.shared.tuning.head_bytes();

        while head_bytes.load(Ordering::Relaxed) >= head_bytes_max
            && !is_flush_blocked.load(Ordering::Relaxed)
            && !is_stopping.load(Ordering::Relaxed)
        {
            self.rewriter.unpark();
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Commits a group of jobs in one transaction. If the group writes a large amount to a topic,
    /// that topic's batches go directly into a segment. All other batches go into the head.
    fn commit(&self, committer: &mut Committer, group: &[Job]) -> Result<(), StoreError> {
        let direct = self.direct_topics(group, committer.sync_time);
        if !direct.is_empty() {
            let Committer {
                direct: appender,
                connection,
                head,
                ..
            } = committer;

            // If the appender needs a new segment, it calls this closure to add the segment to the
            // catalog before it creates the segment's file.
            let register_segment = || Ok(head.commit(connection, catalog::register)?);
            let prepared = appender.prepare(&self.shared, &direct, register_segment);

            match prepared.and_then(|()| commit_group(committer, group, &direct)) {
                // The direct write to a segment failed temporarily: another program is reading the
                // segment, or there is no disk space for it. Write the batches to the head instead.
                Err(error) if error.is_passing() => {}
                result => return result,
            }
        }

        commit_group(committer, group, &BTreeMap::new())
    }

    /// Returns the topics whose batches in `group` bypass the head and go directly into segments.
    /// Every value in the map is `true`, which makes the appender give the topic a segment of its
    /// own.
    fn direct_topics(&self, group: &[Job], sync_time: Duration) -> BTreeMap<TopicId, bool> {
        let tuning = self.shared.tuning;
        let writes = || group.iter().flat_map(Job::writes);

        // Fast path: if all writes together are too small to go directly into a segment, no single
        // topic's writes can be large enough.
        let group_bytes = writes().map(SealedWrite::bytes).sum();
        if !tuning.is_direct(group_bytes, 1, sync_time) {
            return BTreeMap::new();
        }

        let mut shares = BTreeMap::<TopicId, TopicShare>::new();
        for sealed in writes().filter(|sealed| !sealed.rows.is_empty()) {
            let at = sealed.write.partition;
            let share = shares.entry(at.topic).or_default();
            share.bytes += sealed.bytes();
            share.partitions.insert(at.partition);
        }

        shares.retain(|_, share| {
            tuning.is_direct(share.bytes, share.partitions.len() as u64, sync_time)
        });
        shares.into_keys().map(|topic| (topic, true)).collect()
    }

    fn record_commit_metrics(&self, group: &[Job], started: Instant) {
        let mut batches = 0;
        let mut records = 0;
        for sealed in group.iter().flat_map(Job::writes) {
            for (row, _) in &sealed.rows {
                batches += 1;
                records += u64::from(row.header.count);
            }
        }

        let counts = &self.shared.counts;
        counts.commits.fetch_add(1, Ordering::Relaxed);
        counts.batches.fetch_add(batches, Ordering::Relaxed);
        counts.records.fetch_add(records, Ordering::Relaxed);

        let commit_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        counts.last_commit_us.store(commit_us, Ordering::Relaxed);
    }
}

fn commit_group(
    committer: &mut Committer,
    group: &[Job],
    direct: &BTreeMap<TopicId, bool>,
) -> Result<(), StoreError> {
    let saves = group
        .iter()
        .any(|job| matches!(job, Job::Save(_) | Job::Close));
    let mut unsaved = Vec::new();
    let mut dead = Vec::<DeadRow>::new();
    if saves {
        unsaved.extend(&committer.unsaved);

        let is_head_busy = committer
            .flushed
            .is_some_and(|flushed| flushed.elapsed() < BUSY_HEAD);
        if !is_head_busy {
            dead.extend(committer.dead.iter().take(DEAD_ROWS_MAX));
        }
    }

    committer.transact(|transaction, appender| {
        for job in group {
            if let Job::NameTopics(names) = job {
                name_topics(transaction.sql, names)?;
            }
            for sealed in job.writes() {
                let is_direct = direct.contains_key(&sealed.write.partition.topic);
                sealed.apply(transaction, is_direct)?;
            }
        }

        if !direct.is_empty() {
            transaction.bypass_head(appender, direct)?;
        }
        if saves {
            transaction.save_all(unsaved.into_iter())?;
        }
        for row in &dead {
            transaction.head.delete(transaction.sql, *row)?;
        }
        Ok(())
    })?;

    // Clear the pending work only after the commit, because a failed transaction may be retried.
    if saves {
        committer.unsaved.clear();
        let deleted: BTreeSet<_> = dead.into_iter().collect();
        committer.dead.retain(|row| !deleted.contains(row));
    }
    Ok(())
}

/// Takes jobs from the front of the queue for one transaction. Always takes one job, and stops once
/// the total size reaches `STORE_GROUP_BYTES_MAX`, which limits the growth of the write-ahead log.
fn take_commit_group(waiting: &mut VecDeque<Job>) -> Vec<Job> {
    let mut group = Vec::new();
    let mut bytes = 0;

    while let Some(job) = waiting.pop_front() {
        bytes += job.writes().iter().map(SealedWrite::bytes).sum::<u64>();
        let is_last = matches!(job, Job::Close) || bytes >= STORE_GROUP_BYTES_MAX as u64;
        group.push(job);
        if is_last {
            break;
        }
    }
    group
}

/// Acknowledges the committed jobs in order. Returns `ControlFlow::Break` if one of them is
/// `Job::Close`, which means that the writer must exit.
fn acknowledge(group: Vec<Job>) -> ControlFlow<()> {
    let mut flow = ControlFlow::Continue(());
    for job in group {
        match job {
            Job::Write { id, done, .. } => done(id),
            // The caller may not be waiting.
            Job::Save(done) => drop(done.send(())),
            Job::NameTopics(_) => {}
            Job::Close => flow = ControlFlow::Break(()),
        }
    }
    flow
}

/// Runs a transaction, and retries it after a pause while the disk is full. The retry is safe
/// because a transaction that hits a full disk is rolled back before anything is synced. A failed
/// sync, in contrast, leaves the outcome unknown and is never retried.
fn retry_while_disk_full<T>(
    mut work: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let started = Instant::now();
    loop {
        match work() {
            Err(StoreError::Sqlite(error)) if is_full(&error) => {
                if started.elapsed() >= DISK_FULL_WAIT {
                    return Err(StoreError::DiskFull);
                }
                tracing::error!("the disk is full; the write is waiting for free space");
                std::thread::sleep(DISK_FULL_PAUSE);
            }
            other => return other,
        }
    }
}

fn name_topics(connection: &Connection, names: &[(TopicId, TopicName)]) -> Result<(), StoreError> {
    for (topic, name) in names {
        connection
            .prepare_cached(
                "INSERT INTO topic_name(topic_id, name) VALUES (?1, ?2)
                 ON CONFLICT(topic_id) DO UPDATE SET name = excluded.name WHERE name <> excluded.name",
            )?
            .execute(rusqlite::params![topic.0.as_bytes(), name.as_str()])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_full_disk_is_waited_for_and_any_other_failure_is_final() {
        let failure = |code| {
            StoreError::Sqlite(rusqlite::Error::SqliteFailure(
                rusqlite::ffi::Error::new(code),
                None,
            ))
        };
        let mut tries = 0;
        let result = retry_while_disk_full(|| {
            tries += 1;
            if tries < 3 {
                Err(failure(rusqlite::ffi::SQLITE_FULL))
            } else {
                Ok(tries)
            }
        });
        assert_eq!(result.unwrap(), 3);
        let mut tries = 0;
        let result: Result<(), _> = retry_while_disk_full(|| {
            tries += 1;
            Err(failure(rusqlite::ffi::SQLITE_IOERR_FSYNC))
        });
        assert!(matches!(result, Err(StoreError::Sqlite(_))));
        assert_eq!(tries, 1);
    }
}
