//! Divides the queued jobs between the writer and the segment writer.
//!
//! A commit into the head takes one sync. A commit that bypasses the head takes several, so it runs
//! on another thread, and later jobs that do not depend on it are committed in the meantime.

use super::job::Job;
use super::tuning::{Share, Tuning};
use pubsub_core::ids::TopicId;
use pubsub_core::limits::STORE_GROUP_BYTES_MAX;
use pubsub_core::partition::Unfinished;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Jobs that are committed in one transaction.
#[derive(Default)]
pub(super) struct Group {
    pub(super) jobs: Vec<Job>,
    bytes: u64,
    pub(super) changes: Unfinished,
}

impl Group {
    /// The limit bounds the growth of the write-ahead log, and the duration of a commit.
    fn is_full(&self) -> bool {
        self.bytes >= STORE_GROUP_BYTES_MAX as u64
    }

    fn push(&mut self, job: Job) {
        self.bytes += job.bytes();
        add(&mut self.changes, &job);
        self.jobs.push(job);
    }
}

/// The jobs that can start now.
#[derive(Default)]
pub(super) struct Plan {
    /// The jobs for the writer.
    pub(super) head: Group,
    /// The jobs for the segment writer.
    pub(super) direct: Group,
    /// The topics whose batches in `direct` go into segments.
    pub(super) topics: BTreeSet<TopicId>,
}

impl Plan {
    /// Takes the jobs that can start now out of `waiting`. If the segment writer is idle, that is
    /// at least the first job.
    ///
    /// `in_progress` is what the segment writer's current commit changes. `streams` are the topics
    /// whose waiting writes arrived before their previous direct commit was complete.
    pub(super) fn take(
        waiting: &mut VecDeque<Job>,
        in_progress: Option<&Unfinished>,
        streams: &BTreeSet<TopicId>,
        tuning: Tuning,
        sync_time: Duration,
    ) -> Self {
        let mut plan = Self {
            topics: direct_topics(waiting, streams, tuning, sync_time),
            ..Self::default()
        };
        let mut may_start_direct = in_progress.is_none();
        let mut held = VecDeque::new();
        let mut held_changes = Unfinished::default();

        while let Some(job) = waiting.pop_front() {
            // These jobs keep their place among all writes. A segment copies the names of its
            // topics from the catalog, so the names must be committed before later batches.
            if matches!(job, Job::NameTopics(_) | Job::Close) {
                if in_progress.is_some() || !held.is_empty() || !plan.direct.jobs.is_empty() {
                    held.push_back(job);
                    break;
                }

                let is_last = matches!(job, Job::Close);
                plan.head.push(job);
                may_start_direct = false;
                if is_last {
                    break;
                }
                continue;
            }

            let is_direct = plan.has_direct_batches(&job) || blocks(&plan.direct.changes, &job);
            let (group, is_available) = if is_direct {
                let is_available = may_start_direct && !blocks(&plan.head.changes, &job);
                (&mut plan.direct, is_available)
            } else {
                (&mut plan.head, true)
            };
            let is_blocked = blocks(&held_changes, &job)
                || in_progress.is_some_and(|changes| blocks(changes, &job));

            if is_available && !is_blocked && !group.is_full() {
                group.push(job);
            } else {
                add(&mut held_changes, &job);
                held.push_back(job);
            }
        }

        held.append(waiting);
        *waiting = held;
        plan
    }

    fn has_direct_batches(&self, job: &Job) -> bool {
        job.writes().iter().any(|sealed| {
            !sealed.rows.is_empty() && self.topics.contains(&sealed.write.partition.topic)
        })
    }
}

fn add(changes: &mut Unfinished, job: &Job) {
    for sealed in job.writes() {
        changes.add(&sealed.write);
    }
}

fn blocks(changes: &Unfinished, job: &Job) -> bool {
    let mut writes = job.writes().iter();
    writes.any(|sealed| changes.blocks(&sealed.write))
}

/// Returns the topics whose waiting batches should bypass the head.
fn direct_topics(
    waiting: &VecDeque<Job>,
    streams: &BTreeSet<TopicId>,
    tuning: Tuning,
    sync_time: Duration,
) -> BTreeSet<TopicId> {
    // Most of the time, all writes together are too small.
    let bytes: u64 = waiting.iter().map(Job::bytes).sum();
    if bytes < tuning.direct_bytes_min() {
        return BTreeSet::new();
    }

    let mut shares = BTreeMap::<TopicId, Share>::new();
    let mut partitions = BTreeSet::new();
    let writes = waiting.iter().flat_map(Job::writes);
    for sealed in writes.filter(|sealed| !sealed.rows.is_empty()) {
        let partition = sealed.write.partition;
        let share = shares.entry(partition.topic).or_default();
        let is_new = partitions.insert(partition);

        share.bytes += sealed.bytes();
        share.partitions += u64::from(is_new);
        share.is_stream |= !is_new || streams.contains(&partition.topic);
    }

    shares.retain(|_, share| tuning.is_direct(*share, sync_time));
    shares.into_keys().collect()
}
