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
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Thread;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// How long the writer waits on a full disk, so that retention or an operator can free space before
/// the process stops.
const DISK_FULL_WAIT: Duration = Duration::from_secs(30);
const DISK_FULL_PAUSE: Duration = Duration::from_millis(100);
/// If the head was flushed within this time, its dead rows are not deleted individually, because
/// the next flush will remove them.
const BUSY_HEAD: Duration = Duration::from_secs(60);
/// Maximum number of dead head rows that one [`Job::Save`] deletes.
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
    /// Write the outdated rows of replicas, and delete dead rows of the head.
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
            let (group, began) = (take_group(&mut waiting), Instant::now());
            with_space(|| self.turns.with(|committer| self.commit(committer, &group)))?;
            self.count(&group, began);
            if respond(group) {
                return Ok(());
            }
            self.turns.with(Committer::after_commit)?;
            if self.turns.head_bytes.load(Ordering::Relaxed) >= self.shared.tuning.head_bytes() {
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
        while head_bytes.load(Ordering::Relaxed) >= 2 * self.shared.tuning.head_bytes()
            && !is_flush_blocked.load(Ordering::Relaxed)
            && !is_stopping.load(Ordering::Relaxed)
        {
            self.rewriter.unpark();
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn commit(&self, committer: &mut Committer, group: &[Job]) -> Result<(), StoreError> {
        let direct = self.direct_topics(group, committer.sync_time);
        if !direct.is_empty() {
            let Committer {
                direct: appender,
                connection,
                head,
                ..
            } = committer;
            let prepared = appender.prepare(&self.shared, &direct, || {
                Ok(head.commit(connection, catalog::register)?)
            });
            match prepared.and_then(|()| commit_group(committer, group, &direct)) {
                // Fall back to the head: another program is reading the segment, or only the head
                // has space.
                Err(error) if error.is_passing() => {}
                result => return result,
            }
        }
        commit_group(committer, group, &BTreeMap::new())
    }

    /// Returns the topics whose batches in this group bypass the head.
    fn direct_topics(&self, group: &[Job], sync_time: Duration) -> BTreeMap<TopicId, bool> {
        let (tuning, writes) = (self.shared.tuning, || group.iter().flat_map(Job::writes));
        if !tuning.is_direct(writes().map(SealedWrite::bytes).sum(), 1, sync_time) {
            return BTreeMap::new();
        }
        let mut topics = BTreeMap::<TopicId, (u64, BTreeSet<u32>)>::new();
        for sealed in writes().filter(|sealed| !sealed.rows.is_empty()) {
            let (bytes, partitions) = topics.entry(sealed.write.partition.topic).or_default();
            *bytes += sealed.bytes();
            partitions.insert(sealed.write.partition.partition);
        }
        topics.retain(|_, (bytes, partitions)| {
            tuning.is_direct(*bytes, partitions.len() as u64, sync_time)
        });
        topics.into_keys().map(|topic| (topic, true)).collect()
    }

    fn count(&self, group: &[Job], began: Instant) {
        let (counts, rows) = (
            &self.shared.counts,
            group
                .iter()
                .flat_map(Job::writes)
                .flat_map(|sealed| &sealed.rows),
        );
        let (batches, records) = rows.fold((0, 0), |sum, (row, _)| {
            (sum.0 + 1, sum.1 + u64::from(row.header.count))
        });
        counts.commits.fetch_add(1, Ordering::Relaxed);
        counts.batches.fetch_add(batches, Ordering::Relaxed);
        counts.records.fetch_add(records, Ordering::Relaxed);
        counts.last_commit_us.store(
            u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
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
    let (mut unsaved, mut dead) = (Vec::new(), Vec::<DeadRow>::new());
    if saves {
        unsaved.extend(&committer.unsaved);
        if committer
            .flushed
            .is_none_or(|flushed| flushed.elapsed() >= BUSY_HEAD)
        {
            dead.extend(committer.dead.iter().take(DEAD_ROWS_MAX));
        }
    }
    committer.transact(|transaction, appender| {
        for job in group {
            if let Job::NameTopics(names) = job {
                name_topics(transaction.sql, names)?;
            }
            for sealed in job.writes() {
                sealed.apply(
                    transaction,
                    direct.contains_key(&sealed.write.partition.topic),
                )?;
            }
        }
        if !direct.is_empty() {
            transaction.bypass_head(appender, direct)?;
        }
        if saves {
            transaction.save_all(unsaved.into_iter())?;
        }
        Ok(dead
            .iter()
            .try_for_each(|row| transaction.head.delete(transaction.sql, *row))?)
    })?;
    if saves {
        committer.unsaved.clear();
        let deleted: BTreeSet<_> = dead.into_iter().collect();
        committer.dead.retain(|row| !deleted.contains(row));
    }
    Ok(())
}

/// Takes jobs from the front of the queue for one transaction. Always takes one job, and stops once
/// the total size reaches `STORE_GROUP_BYTES_MAX`, which limits the growth of the write-ahead log.
fn take_group(waiting: &mut VecDeque<Job>) -> Vec<Job> {
    let (mut group, mut bytes) = (Vec::new(), 0);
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

/// Acknowledges the jobs of a committed group in order. Returns whether the writer must exit.
fn respond(group: Vec<Job>) -> bool {
    let mut ends = false;
    for job in group {
        match job {
            Job::Write { id, done, .. } => done(id),
            // The caller may not be waiting.
            Job::Save(done) => drop(done.send(())),
            Job::NameTopics(_) => {}
            Job::Close => ends = true,
        }
    }
    ends
}

/// Runs a transaction, and retries it after a pause while the disk is full. The retry is safe
/// because the transaction was rolled back before anything was synced, so its outcome is known,
/// unlike after a failed sync.
fn with_space<T>(mut work: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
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
        let result = with_space(|| {
            tries += 1;
            if tries < 3 {
                Err(failure(rusqlite::ffi::SQLITE_FULL))
            } else {
                Ok(tries)
            }
        });
        assert_eq!(result.unwrap(), 3);
        let mut tries = 0;
        let result: Result<(), _> = with_space(|| {
            tries += 1;
            Err(failure(rusqlite::ffi::SQLITE_IOERR_FSYNC))
        });
        assert!(matches!(result, Err(StoreError::Sqlite(_))));
        assert_eq!(tries, 1);
    }
}
