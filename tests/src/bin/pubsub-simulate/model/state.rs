//! The model: a topic's records, its consumer group's committed offsets, and the state of each job
//! in its queues.

use super::applications::Keyed;
use super::record::{Expected, Visibility};
use anyhow::{Context, Result, bail, ensure};
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::formats::Validation;
use std::collections::{BTreeMap, BTreeSet};

/// A partition and an offset.
pub(super) type Position = (usize, usize);

/// A redriven job has the offset of its dead letter, and its partition plus this number.
pub(super) const REDRIVEN: usize = 1_000_000;

pub(super) fn is_redriven((partition, _): Position) -> bool {
    partition >= REDRIVEN
}

#[derive(Clone, Default)]
pub(super) struct Topic {
    pub(super) name: String,
    /// The log of each partition. Empty while the topic does not exist.
    pub(super) partitions: Vec<Log>,
    pub(super) compact: bool,
    pub(super) index_keys: bool,
    pub(super) validation: Validation,
    /// Whether compaction can remove a tombstone within the run.
    pub(super) expires_tombstones: bool,
    /// Whether tombstones expire, and the topic's promotion has warned that it may have missed some.
    pub(super) may_lack_tombstones: bool,
    /// Whether the topic has the partitioner of older releases instead of `murmur2`.
    pub(super) crc32c: bool,
    /// Whether partitions were added since the topic was created.
    pub(super) grown: bool,
    /// Whether an unclean election has cut a log.
    pub(super) has_lost_end: bool,
    /// Whether the topic's `max_record_bytes` is raised above the default.
    pub(super) allows_huge: bool,
    /// The Kafka setting `segment.ms`, which brokers store but do not use.
    pub(super) segment_ms: Option<String>,
    /// The consumer group's next offset in each partition, with its metadata.
    pub(super) commits: BTreeMap<usize, (usize, String)>,
    pub(super) queues: [Queue; 2],
    /// The publishes whose idempotency keys the topic must still remember.
    pub(super) keyed: Vec<Keyed>,
    /// The delayed records that stay pending for the whole test, by id.
    pub(super) scheduled: BTreeMap<String, Expected>,
}

#[derive(Clone, Default)]
pub(super) struct Log {
    pub(super) start: usize,
    /// Every record by its offset, including removed ones.
    pub(super) records: Vec<Expected>,
    /// The offsets of published records that are not the first of their batch.
    pub(super) inside_batches: Vec<usize>,
}

#[derive(Clone, Default)]
pub(super) struct Queue {
    pub(super) group: String,
    /// The state of each job, by position. Records that are not listed have never been delivered.
    pub(super) jobs: BTreeMap<Position, Job>,
    /// Expired job receipts, with the position of each job. Acknowledging with one of these
    /// receipts must have no effect.
    pub(super) expired: Vec<(Position, String)>,
    /// The positions of the dead letters that were redriven. Several dead letters can stem from the
    /// same failed job, so `redriven_jobs` separately tracks which jobs were redriven.
    pub(super) redriven: BTreeSet<Position>,
    pub(super) redriven_jobs: BTreeSet<String>,
    /// The positions of the dead letters that were discarded.
    pub(super) discarded: BTreeSet<Position>,
    /// The record of each redriven job, by the job's position.
    pub(super) returned: BTreeMap<Position, Expected>,
    /// The finished jobs that were cancelled.
    pub(super) cancelled: BTreeSet<Position>,
    /// The id of the replay of each unfinished job that has one.
    pub(super) replayed: BTreeMap<Position, u64>,
    /// The settings `rate_limit` and `backoff_jitter_percent`.
    pub(super) pacing: [u32; 2],
    pub(super) fair: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    InFlight { receipt: String, attempt: u64 },
    Waiting { next_attempt: u64 },
    Finished,
}

impl Log {
    /// Returns the last stable offset.
    pub(super) fn stable_end(&self) -> usize {
        let end = self.records.len();
        (self.start..end)
            .find(|offset| self.records[*offset].visibility == Visibility::Open)
            .unwrap_or(end)
    }

    /// Returns the offsets that readers of committed records get.
    pub(super) fn visible(&self) -> impl DoubleEndedIterator<Item = usize> {
        (self.start..self.stable_end()).filter(|offset| self.records[*offset].is_visible())
    }

    pub(super) fn visible_end(&self) -> usize {
        self.visible()
            .next_back()
            .map_or(self.start, |last| last + 1)
    }
}

impl Queue {
    pub(super) fn in_flight(&self) -> Vec<Position> {
        let jobs = self
            .jobs
            .iter()
            .filter(|(_, job)| matches!(job, Job::InFlight { .. }));
        jobs.map(|(position, _)| *position).collect()
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.jobs
            .values()
            .any(|job| matches!(job, Job::Waiting { .. }))
    }

    /// Changes a job's state. If the job was in flight, its receipt is recorded as expired.
    pub(super) fn set(&mut self, position: Position, job: Job) {
        if job == Job::Finished {
            self.replayed.remove(&position);
        }
        if let Some(Job::InFlight { receipt, .. }) = self.jobs.insert(position, job) {
            self.expired.push((position, receipt));
        }
    }

    /// Makes the jobs in flight wait for a delivery with the same attempt number, as they do in a
    /// copy of the queue.
    pub(super) fn return_in_flight(&mut self) {
        for (position, job) in self.jobs.clone() {
            if let Job::InFlight { attempt, .. } = job {
                let next_attempt = attempt;
                self.set(position, Job::Waiting { next_attempt });
            }
        }
    }

    /// Returns whether a dead letter was discarded, or was redriven and has no unfinished job.
    pub(super) fn has_settled(&self, letter: Position) -> bool {
        let job = (REDRIVEN + letter.0, letter.1);
        let is_unfinished =
            self.returned.contains_key(&job) && self.jobs.get(&job) != Some(&Job::Finished);
        self.discarded.contains(&letter) || (self.redriven.contains(&letter) && !is_unfinished)
    }

    /// Makes the dead letters of unfinished redriven jobs pending again, as the deletion of the
    /// queue or its topic does. Returns whether there were any.
    pub(super) fn give_back_letters(&mut self) -> bool {
        let count = self.redriven.len();
        for position in self.returned.keys() {
            if self.jobs.get(position) != Some(&Job::Finished) {
                self.redriven.remove(&(position.0 - REDRIVEN, position.1));
            }
        }

        let has_changed = self.redriven.len() < count;
        if has_changed {
            // The queue then no longer recognizes the repeated dead letter of any failure.
            self.redriven_jobs.clear();
        }
        has_changed
    }

    pub(super) fn clear(&mut self) {
        self.in_flight()
            .into_iter()
            .for_each(|position| self.set(position, Job::Finished));
        self.jobs.clear();
        self.returned.clear();
        self.cancelled.clear();
        self.replayed.clear();
    }

    /// Forgets all progress except that of redriven jobs, and finishes the `skipped` jobs.
    pub(super) fn reset(&mut self, skipped: Vec<Position>) {
        self.jobs.retain(|position, _| is_redriven(*position));
        self.cancelled.retain(|position| skipped.contains(position));
        self.replayed.clear();
        self.jobs.extend(
            skipped
                .into_iter()
                .map(|position| (position, Job::Finished)),
        );
    }
}

impl Topic {
    pub(super) fn record(&self, (partition, offset): Position) -> &Expected {
        &self.partitions[partition].records[offset]
    }

    /// Returns the record of a job, which for a redriven one is its dead letter.
    pub(super) fn job(&self, queue: usize, position: Position) -> &Expected {
        let returned = self.queues[queue].returned.get(&position);
        returned.unwrap_or_else(|| self.record(position))
    }

    /// Returns whether a job's record was deleted. Those of redriven jobs never are.
    pub(super) fn is_deleted(&self, position: Position) -> bool {
        !is_redriven(position) && position.1 < self.partitions[position.0].start
    }

    /// Returns the partition and offset of every record that is visible to readers and has not been
    /// deleted.
    pub(super) fn positions(&self) -> Vec<Position> {
        let logs = self.partitions.iter().enumerate();
        logs.flat_map(|(index, log)| log.visible().map(move |offset| (index, offset)))
            .collect()
    }

    /// Returns the jobs that are finished after a queue's reset to the earliest or latest offsets.
    pub(super) fn skipped_by_reset(&self, queue: usize, to_latest: bool) -> Vec<Position> {
        let redriven = self.queues[queue].returned.keys().copied();
        let all = self.positions().into_iter().chain(redriven);
        all.filter(|_| to_latest).collect()
    }

    /// Returns the partition and offset of the newest committed record with `key`. A key lookup
    /// must return this record. Unlike a read, a lookup also finds records after the start of an
    /// open transaction.
    pub(super) fn newest(&self, key: Option<&[u8]>) -> Option<Position> {
        let logs = self.partitions.iter().enumerate();
        let all = logs.flat_map(|(index, log)| {
            (log.start..log.records.len()).map(move |offset| (index, offset))
        });
        all.filter(|at| {
            self.record(*at).is_visible() && self.record(*at).kafka.key.as_deref() == key
        })
        .max_by_key(|at| self.record(*at).sequence)
    }

    /// Chooses a partition for a record, as a client would. A record with a key is placed by its
    /// key, and any other record is placed by `pick`.
    pub(super) fn partition_for(&self, record: &Expected, pick: usize) -> usize {
        let hash = match record.kafka.key.as_deref() {
            None => pick,
            Some(key) if self.crc32c => key.len(),
            // The precomputed murmur2 hashes of three keys, with the sign bit cleared.
            Some(b"") => 275_646_681,
            Some(b"key") => 1_067_546_281,
            Some(b"\xff\x00") => 1_945_074_367,
            Some(key) => Partitioner::Murmur2.partition(key, u32::MAX) as usize,
        };
        hash % self.partitions.len()
    }

    /// Returns which of `partitions` partitions receives the dead letter of `record`, which failed
    /// in partition `origin`.
    pub(super) fn partition_of_copy(
        &self,
        record: &Expected,
        origin: usize,
        partitions: usize,
    ) -> usize {
        let partitioner = if self.crc32c {
            Partitioner::Crc32c
        } else {
            Partitioner::Murmur2
        };
        let Some(key) = record.kafka.key.as_deref().filter(|_| self.grown) else {
            return origin % partitions;
        };

        let among = |count: usize| partitioner.partition(key, count as u32) as usize;
        if (1..=self.partitions.len()).any(|count| among(count) == origin) {
            among(partitions)
        } else {
            origin % partitions
        }
    }

    /// Returns whether a queue may skip a job, because compaction may have removed it.
    pub(super) fn may_skip(&self, queue: usize, position: Position) -> bool {
        self.job(queue, position).removable
    }

    /// Returns the position of the visible record that the index `pick` selects, modulo the number
    /// of such records. Returns `None` if there are no visible records.
    pub(super) fn pick(&self, pick: usize) -> Option<Position> {
        let positions = self.positions();
        positions.get(pick % positions.len().max(1)).copied()
    }

    pub(super) fn append(&mut self, partition: usize, mut record: Expected) {
        record.sequence = self
            .partitions
            .iter()
            .filter_map(|log| log.records.last())
            .map(|last| last.sequence + 1)
            .max()
            .unwrap_or(0);
        self.partitions[partition].records.push(record);
        self.mark_removable();
    }

    pub(super) fn mark_removable(&mut self) {
        for log in self.partitions.iter_mut().filter(|_| self.compact) {
            let mut newer = BTreeSet::new();
            let stable_end = log.stable_end();
            let stable = log.records[..stable_end].iter_mut().rev();
            for record in stable.filter(|record| record.is_visible() && record.kafka.key.is_some())
            {
                let is_superseded = !newer.insert(&record.kafka.key);
                record.removable =
                    is_superseded || (self.expires_tombstones && record.is_tombstone());
            }
        }
    }

    /// Checks that `offsets` lists the partition's offsets in order, starting at `from`. An offset
    /// may be missing only because of compaction or a transaction.
    pub(super) fn check_order(&self, (partition, from): Position, offsets: &[usize]) -> Result<()> {
        let log = &self.partitions[partition];
        let mut next = from.max(log.start);
        for offset in offsets {
            let is_known =
                (next..log.stable_end()).contains(offset) && log.records[*offset].is_visible();
            ensure!(
                is_known
                    && log.records[next..*offset]
                        .iter()
                        .all(|record| record.removable || !record.is_visible()),
                "{}/{partition} from {from} has the offsets {offsets:?}; the visible ones are {:?}",
                self.name,
                log.visible().collect::<Vec<_>>()
            );
            next = offset + 1;
        }
        Ok(())
    }

    /// Checks that a reader who got these offsets ends up with each key's newest value. Compaction
    /// may remove a tombstone, but only after the records that it deletes.
    pub(super) fn check_deletions(&self, partition: usize, offsets: &[usize]) -> Result<()> {
        if self.may_lack_tombstones {
            return Ok(());
        }

        let log = &self.partitions[partition];
        let by_key = |offset: usize| Some((log.records[offset].kafka.key.as_ref()?, offset));
        let newest: BTreeMap<_, _> = log.visible().filter_map(by_key).collect();
        let found: BTreeMap<_, _> = offsets.iter().copied().filter_map(by_key).collect();

        for (key, offset) in found {
            ensure!(
                offset == newest[key] || log.records[offset].is_tombstone(),
                "a deleted key is back: {}/{partition} has offset {offset} without its tombstone {}",
                self.name,
                newest[key]
            );
        }
        Ok(())
    }

    /// Returns the jobs that a queue has not finished. Excludes the dead letters of another group
    /// that were published to the topic again.
    pub(super) fn unfinished(&self, queue: usize) -> Vec<Position> {
        let Queue { group, jobs, .. } = &self.queues[queue];
        let is_foreign = |(topic, owner): (&str, &str)| topic == self.name && owner != group;
        let mut positions = self.positions();
        positions.retain(|position| {
            jobs.get(position) != Some(&Job::Finished)
                && !self.record(*position).failed_in().is_some_and(is_foreign)
        });
        positions.extend(self.unfinished_redriven(queue));
        positions
    }

    pub(super) fn unfinished_redriven(&self, queue: usize) -> impl Iterator<Item = Position> {
        let Queue { jobs, returned, .. } = &self.queues[queue];
        let positions = returned.keys().copied();
        positions.filter(|position| jobs.get(position) != Some(&Job::Finished))
    }

    /// Returns a job in flight with the same key as the one at `position`, if either is redriven
    /// or replayed. Their order can vary, but they never run side by side.
    fn rival(&self, queue: usize, position: Position) -> Option<Position> {
        let key = self.job(queue, position).kafka.key.as_ref()?;
        let own = &self.queues[queue];
        let is_repeated = |it: Position| is_redriven(it) || own.replayed.contains_key(&it);
        own.in_flight().into_iter().find(|other| {
            *other != position
                && (is_repeated(position) || is_repeated(*other))
                && self.job(queue, *other).kafka.key.as_ref() == Some(key)
        })
    }

    /// Returns the unfinished jobs that have the same key as the job at `position` and were
    /// published before it.
    fn predecessors(&self, queue: usize, position: Position) -> Vec<Position> {
        let job = self.job(queue, position);
        let mut positions = self.unfinished(queue);
        positions.retain(|other| !is_redriven(position) && !is_redriven(*other));
        // A job that has begun keeps its key, also if a replay has since reopened older jobs.
        let own = &self.queues[queue];
        if own.jobs.contains_key(&position) {
            positions.retain(|other| !own.replayed.contains_key(other));
        }
        positions.retain(|other| {
            let other = self.record(*other);
            job.kafka.key.is_some()
                && other.kafka.key == job.kafka.key
                && other.sequence < job.sequence
        });
        positions
    }

    /// Returns whether an older or a redriven job with the same key is in flight.
    pub(super) fn is_blocked(&self, queue: usize, position: Position) -> bool {
        let in_flight = self.queues[queue].in_flight();
        self.predecessors(queue, position)
            .iter()
            .any(|other| in_flight.contains(other))
            || self.rival(queue, position).is_some()
    }

    /// Returns whether the next `/take` request for this queue must return at least one job.
    pub(super) fn must_deliver(&self, queue: usize) -> bool {
        let in_flight = self.queues[queue].in_flight();
        self.unfinished(queue).into_iter().any(|position| {
            !self.is_blocked(queue, position)
                && !in_flight.contains(&position)
                && !self.may_skip(queue, position)
        })
    }

    /// Returns whether a job is waiting that the queue may not skip. A tombstone can wait too, if it
    /// did not fit into a response.
    pub(super) fn must_redeliver(&self, queue: usize) -> bool {
        self.queues[queue].jobs.iter().any(|(position, job)| {
            matches!(job, Job::Waiting { .. }) && !self.may_skip(queue, *position)
        })
    }

    /// Checks that a job may be delivered now, and records the delivery.
    pub(super) fn deliver(
        &mut self,
        queue: usize,
        position: Position,
        receipt: &str,
        attempt: u64,
    ) -> Result<()> {
        ensure!(
            self.unfinished(queue).contains(&position),
            "it is finished, removed or meant for another group"
        );
        let expected = match self.queues[queue].jobs.get(&position) {
            None => 1,
            Some(Job::Waiting { next_attempt }) => *next_attempt,
            Some(job) => bail!("it is {job:?}"),
        };
        ensure!(
            attempt == expected,
            "its attempt is {attempt}, not {expected}"
        );
        if let Some(other) = self.rival(queue, position) {
            ensure!(
                self.may_skip(queue, other),
                "{other:?} has the same key and is in flight"
            );
        }
        for earlier in self.predecessors(queue, position) {
            ensure!(
                self.may_skip(queue, earlier),
                "{earlier:?} has the same key and is not finished"
            );
            self.queues[queue]
                .jobs
                .entry(earlier)
                .or_insert(Job::Finished);
        }
        self.queues[queue].set(
            position,
            Job::InFlight {
                receipt: receipt.to_owned(),
                attempt,
            },
        );
        Ok(())
    }

    /// Returns the lower and upper bound of the lag that a broker may report for a queue. The queue
    /// skips some records when it reaches them, such as transaction markers and compacted records.
    /// The upper bound includes those records, and the lower bound does not.
    pub(super) fn queue_lag(&self, queue: usize) -> (usize, usize) {
        let jobs = &self.queues[queue].jobs;
        let least = self
            .unfinished(queue)
            .into_iter()
            .filter(|position| !self.may_skip(queue, *position));
        let greatest = self.partitions.iter().enumerate().map(|(partition, log)| {
            let is_open = |offset: &usize| jobs.get(&(partition, *offset)) != Some(&Job::Finished);
            // Transaction markers and aborted records count toward the lag only while their
            // partition still has an unfinished job.
            let has_jobs = log.visible().any(|offset| is_open(&offset));
            (log.start..log.visible_end())
                .filter(|offset| has_jobs && is_open(offset))
                .count()
        });
        let redriven = self.unfinished_redriven(queue).count();
        (least.count(), greatest.sum::<usize>() + redriven)
    }
}

/// Returns the partition and offset of a record in a JSON response.
pub(super) fn position_of(record: &serde_json::Value) -> Result<Position> {
    Ok((number(&record["partition"])?, number(&record["offset"])?))
}

pub(super) fn number(value: &serde_json::Value) -> Result<usize> {
    Ok(value
        .as_u64()
        .with_context(|| format!("{value} is not a number"))?
        .try_into()?)
}
