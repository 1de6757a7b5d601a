//! The requests to the store's writer, and how a group of them is committed into the head.

use super::committer::{Committer, Turns};
use super::error::{StoreError, is_full};
use super::head::DeadRow;
use super::log::SealedWrite;
use super::shared::Shared;
use pubsub_core::ids::{TopicId, TopicName};
use pubsub_core::partition::WriteId;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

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

/// Called on a thread of the store once a write is synced. Must not block.
pub(super) type Done = Box<dyn FnOnce(WriteId) + Send>;

/// A request to the writer.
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
    pub(super) fn bytes(&self) -> u64 {
        self.writes().iter().map(SealedWrite::bytes).sum()
    }

    pub(super) fn writes(&self) -> &[SealedWrite] {
        match self {
            Self::Write { writes, .. } => writes,
            Self::NameTopics(_) | Self::Save(_) | Self::Close => &[],
        }
    }
}

/// Commits a group of jobs in one transaction. All batches go into the head.
pub(super) fn commit_to_head(turns: &Turns, group: &[Job]) -> Result<(), StoreError> {
    retry_while_disk_full(|| {
        turns.with(|committer| match commit_group(committer, group) {
            Err(error) if error.is_full() && committer.free_log_space()? => {
                commit_group(committer, group)
            }
            committed => committed,
        })
    })
}

fn commit_group(committer: &mut Committer, group: &[Job]) -> Result<(), StoreError> {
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

    committer.transact(|transaction| {
        for job in group {
            if let Job::NameTopics(names) = job {
                name_topics(transaction.sql, names)?;
            }
            for sealed in job.writes() {
                sealed.apply(transaction, false)?;
            }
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

/// Acknowledges jobs in order. Call it only after their commit, before which they are not durable.
pub(super) fn acknowledge(group: Vec<Job>) {
    for job in group {
        match job {
            Job::Write { id, done, .. } => done(id),
            // The caller may not be waiting.
            Job::Save(done) => drop(done.send(())),
            Job::NameTopics(_) | Job::Close => {}
        }
    }
}

pub(super) fn record_commit_metrics(shared: &Shared, group: &[Job], started: Instant) {
    let mut batches = 0;
    let mut records = 0;
    for sealed in group.iter().flat_map(Job::writes) {
        for (row, _) in &sealed.rows {
            batches += 1;
            records += u64::from(row.header.count);
        }
    }

    let counts = &shared.counts;
    counts.commits.fetch_add(1, Ordering::Relaxed);
    counts.batches.fetch_add(batches, Ordering::Relaxed);
    counts.records.fetch_add(records, Ordering::Relaxed);

    let commit_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    counts.last_commit_us.store(commit_us, Ordering::Relaxed);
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
