//! One group's work queue state for one topic: its settings, the queue of each partition, and the
//! waiting workers.

mod blocked;
mod ends;
mod idle;
mod redriven;

use super::QueueId;
use super::pacer::Pacer;
use crate::Mono;
use crate::control::Ticket;
use crate::group::queue::{Handed, Holding, KeyOrder, KeyRules, Queue, Queues, Terms, take_run};
use crate::group::redrive::letter_partition;
use crate::group::work::dead_letters::DeadLetterMode;
use crate::group::work::{DeadLetter, Peek, Purpose, Receipt, Settings, Take, Worked};
use crate::ids::TopicPartition;
use crate::limits::{WORK_ENTRY_BYTES, WORK_WAIT_MS_MAX};
use ends::Frontier;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

/// While the coordinator is still scanning a partition for jobs, a take request may wait longer
/// than its own timeout. This is the limit for that wait, in milliseconds from the start of the
/// request.
pub(super) const FIRST_PEEK_MS: u64 = 1_000;

/// Which jobs a worker can get.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) take: Take,
    /// The partitions to take from, if not all. Redriven partitions are always included.
    pub(super) only: Option<&'a BTreeSet<u32>>,
    pub(super) holding: Holding,
}

#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) settings: Settings,
    /// Whether the topic is frozen or a mirror. The queue then stands still.
    pub(super) is_read_only: bool,
    /// Whether the log has a settings record for this topic. The settings may still equal the
    /// defaults.
    pub(super) configured: bool,
    pub(super) queues: Queues,
    pub(super) takers: VecDeque<Taker>,
    /// How many selections have admitted this topic. Their workers wait, or have just been served.
    pub(super) selections: usize,
    /// The progress of the current scan in each partition that it has a result of.
    frontiers: BTreeMap<u32, Frontier>,
    /// The next take starts after this partition. It advances with every take, so that all
    /// partitions are served.
    turn: u32,
    order: KeyOrder,
    pub(super) pacer: Pacer,
    /// The number of the current scan. In a scan, the coordinator reads the topic's partitions to
    /// find jobs. 0 means that a new scan must start.
    pub(super) scan: u64,
    /// See [`Worked::bulk_keys`]. It is counted at each tick.
    bulk_keys: u32,
    /// Until then, the queue stays awake for its next worker.
    used_until: Mono,
}

/// A worker that is waiting for jobs.
#[derive(Debug)]
pub(super) struct Taker {
    pub(super) ticket: Ticket,
    pub(super) take: Take,
    pub(super) since: Mono,
    pub(super) until: Mono,
    /// The receipts in the worker's request that were rejected. They are kept here until they can
    /// be returned in the response.
    pub(super) refused: Vec<Receipt>,
}

/// Determines what happens when the coordinator's scan for jobs stalls in one partition. If the
/// topic has gained partitions, a key may have moved, and the stalled partition may hold an older
/// record with that key. All partitions must then hold back newer jobs with keys. See
/// [`Queue::horizon_ms`].
#[derive(Clone, Copy)]
pub(super) struct ScanConditions {
    /// Whether partitions were ever added to the topic.
    pub(super) has_grown: bool,
    /// Whether the coordinator's work queues have exceeded their memory limit.
    pub(super) is_memory_full: bool,
}

impl Topic {
    /// Decides which records are ready for their first delivery. Call this after any
    /// change to the queues and before [`Topic::deliver`].
    pub(super) fn settle(&mut self, scans: &mut u64) {
        // Adding a partition changes which partition some keys map to. In that case, restart the
        // scan for jobs in all partitions, so that a key's older records are found before its newer
        // ones are delivered.
        self.queues.wake();
        let rules = KeyRules::of(&self.settings);
        if self.scan == 0 || !self.queues.values().all(|queue| queue.follows(rules)) {
            *scans += 1;
            self.scan = *scans;
            self.order = KeyOrder::default();
            self.frontiers.clear();
            for queue in self.queues.values_mut() {
                queue.reset_peek(rules);
            }
        }
        self.order.settle(&mut self.queues);
    }

    /// Returns how many jobs the settings allow to be delivered now, or `None` if there is no
    /// limit.
    fn capacity(&self) -> Option<usize> {
        if self.settings.paused || self.is_read_only {
            return Some(0);
        }
        let limits = [self.free_slots(), self.pacer.allowance(self.settings.rate)];
        limits.into_iter().flatten().min()
    }

    /// Returns how many more jobs may be in flight, or `None` if there is no limit.
    fn free_slots(&self) -> Option<usize> {
        let limit = Some(self.settings.max_in_flight).filter(|limit| *limit > 0)?;
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Some(limit.saturating_sub(self.queues.values().map(Queue::in_flight).sum()))
    }

    /// Reserves jobs for the waiting workers in their order of arrival, until no job is left.
    /// Returns the responses of the workers that got any.
    pub(super) fn deliver(
        &mut self,
        now: Mono,
        conditions: ScanConditions,
        deliveries: &mut u64,
    ) -> Vec<(Ticket, Worked)> {
        self.pacer.pass_time(now, self.settings.rate);

        let mut served = Vec::new();
        let mut passed = 0;
        while let Some(&Taker {
            mut take, since, ..
        }) = self.takers.get(passed)
        {
            if now < since + FIRST_PEEK_MS && self.expects_longer_run(take, conditions) {
                break;
            }
            if let Some(receive) = &mut take.receive {
                receive.at_ms += now.saturating_sub(since);
            }

            let wanted = Wanted {
                take,
                only: None,
                holding: self.held_by(take),
            };
            let worked = self.reserve(now, wanted, conditions, deliveries);
            if !worked.taken.is_empty()
                && let Some(Taker {
                    ticket, refused, ..
                }) = self.takers.remove(passed)
            {
                served.push((ticket, Worked { refused, ..worked }));
            } else if wanted.holding != Holding::Nothing && self.has_suspects() {
                passed += 1;
            } else {
                break;
            }
        }
        served
    }

    /// Returns whether a take should wait for the scan. A run blocks its key, so the jobs that it
    /// misses are out of the worker's reach until it has finished the others.
    fn expects_longer_run(&self, take: Take, conditions: ScanConditions) -> bool {
        let expects_more = |queue: &Queue| queue.expects_up_to(take.records_max as usize);
        take.receive.is_some_and(|receive| receive.takes_runs)
            && take.records_max > 1
            && !conditions.is_memory_full
            && self.queues.values().any(expects_more)
    }

    fn terms(&self, now: Mono, take: Take) -> Terms {
        Terms {
            now,
            ack_wait_ms: take.ack_wait_ms.unwrap_or(self.settings.ack_wait_ms),
            has_own_timeout: take.ack_wait_ms.is_some(),
            worker: take.worker,
            receive: take.receive,
            ..Terms::default()
        }
    }

    /// Returns the response to a take that repeats an earlier one, if that still holds jobs.
    pub(super) fn repeat(&mut self, now: Mono, take: Take) -> Option<Worked> {
        let id = take.receive?.attempt_id.filter(|_| !self.is_read_only)?;
        let terms = self.terms(now, take);

        let mut taken = Vec::new();
        for (partition, queue) in self.queues.iter_mut() {
            let jobs = queue.repeat(id, &terms).into_iter();
            taken.extend(jobs.map(|job| with_receipt(*partition, job)));
        }
        (!taken.is_empty()).then(|| self.response(taken, &terms))
    }

    /// Reserves jobs for one worker, as far as the group's settings allow.
    pub(super) fn reserve(
        &mut self,
        now: Mono,
        wanted: Wanted<'_>,
        conditions: ScanConditions,
        deliveries: &mut u64,
    ) -> Worked {
        self.queues.wake();
        self.pacer.pass_time(now, self.settings.rate);
        let take = wanted.take;
        let terms = Terms {
            holding: wanted.holding,
            horizon_ms: self.horizon_ms(conditions),
            ..self.terms(now, take)
        };

        let capacity = self.capacity();
        let requested = usize::try_from(take.records_max.max(1)).unwrap_or(usize::MAX);
        let taken = match requested.min(capacity.unwrap_or(usize::MAX)) {
            0 => Vec::new(),
            jobs_max => self.take_in_turn(jobs_max, wanted.only, &terms, deliveries),
        };
        self.pacer.count(taken.len(), self.settings.rate);

        // Partitions that share a limit or take turns must be served equally often. Start the next
        // take after the partition that was just served. Advancing the start by only one would
        // favor a partition that follows several empty partitions.
        if (capacity.is_some() || self.settings.fair)
            && let Some((receipt, _)) = taken.last()
        {
            self.turn = receipt.partition;
        }

        self.response(taken, &terms)
    }

    fn response(&mut self, taken: Vec<(Receipt, u32)>, terms: &Terms) -> Worked {
        let first_received = |(receipt, _): &(Receipt, u32)| {
            let at_ms = terms.receive?.at_ms;
            let queue = self.queues.get(&receipt.partition)?;
            Some(queue.first_received_ms(receipt.offset).unwrap_or(at_ms))
        };
        let first_received_ms = taken.iter().filter_map(first_received).collect();

        let replay = |(receipt, _): &(Receipt, u32)| {
            let queue = self.queues.get(&receipt.partition)?;
            Some((receipt.delivery, queue.replay_of(receipt.offset)?))
        };
        let replays = taken.iter().filter_map(replay).collect();

        // A result without jobs is not sent.
        let expired = if taken.is_empty() {
            Vec::new()
        } else {
            take_expired(&mut self.queues)
        };
        Worked {
            taken,
            expired,
            ack_wait_ms: terms.ack_wait_ms,
            letter_topic: self.letter_topic(),
            first_received_ms,
            replays,
            bulk_keys: Some(self.bulk_keys).filter(|count| *count > 1),
            ..Worked::default()
        }
    }

    pub(super) fn count_bulk_keys(&mut self) {
        let queues = self.queues.values().filter(|_| self.settings.fair);
        self.bulk_keys =
            u32::try_from(queues.map(Queue::bulk_keys).sum::<usize>()).unwrap_or(u32::MAX);
    }

    /// Returns whether a job is ready that not every worker may get.
    pub(super) fn has_suspects(&self) -> bool {
        self.queues.values().any(Queue::has_suspects)
    }

    pub(super) fn held_by(&self, take: Take) -> Holding {
        let held = |worker| self.queues.values().map(|it| it.held_by(worker)).max();
        take.worker.and_then(held).unwrap_or_default()
    }

    /// Returns the topic's use of the coordinator's memory, in entries.
    pub(super) fn weight(&self) -> usize {
        (size_of::<Self>() + self.queues.bytes() + self.order.bytes()).div_ceil(WORK_ENTRY_BYTES)
    }

    /// Returns whether a job is ready and the settings allow its delivery. The order of keys or the
    /// limit on open jobs may still hold it back.
    pub(super) fn may_deliver(&self) -> bool {
        self.has_ready() && self.capacity() != Some(0)
    }

    /// Returns the delivery number of the topic's most recent job, in the partitions `only` or in
    /// all.
    pub(super) fn last_delivery(&self, only: Option<&BTreeSet<u32>>) -> u64 {
        let is_wanted =
            |at: u32| letter_partition(at).is_some() || only.is_none_or(|only| only.contains(&at));
        let numbers = self
            .queues
            .iter()
            .filter(|(partition, _)| is_wanted(**partition))
            .map(|(_, queue)| queue.last_delivery());
        numbers.max().unwrap_or_default()
    }

    /// Returns whether any worker waits for this topic, alone or among others.
    pub(super) fn has_takers(&self) -> bool {
        !self.takers.is_empty() || self.selections > 0
    }

    /// Returns whether a scan is reading records, rather than waiting for new ones.
    pub(super) fn is_scanning(&self) -> bool {
        self.queues
            .values()
            .any(|queue| queue.is_peeking && !queue.at_end)
    }

    /// Takes up to `jobs_max` jobs from the partitions in round-robin order. In a fair queue, each
    /// job comes from the partition whose next key has the fewest jobs in flight, and among those
    /// has waited longest.
    fn take_in_turn(
        &mut self,
        jobs_max: usize,
        only: Option<&BTreeSet<u32>>,
        terms: &Terms,
        deliveries: &mut u64,
    ) -> Vec<(Receipt, u32)> {
        let fair = self.settings.fair;
        let takes_runs = terms.receive.is_some_and(|receive| receive.takes_runs);
        let mut joined = 0;
        let mut turn_of = |partition: u32, queue: &Queue| {
            joined += 1;
            let place = match fair {
                true => queue.next_place(terms)?,
                false => (0, 0),
            };
            Some(Reverse((place, joined, partition)))
        };
        let partitions = self.next_turn(only).into_iter();
        let mut turns: BinaryHeap<_> = partitions
            .filter_map(|partition| turn_of(partition, self.queues.get(&partition)?))
            .collect();

        let mut taken = Vec::new();
        while taken.len() < jobs_max
            && let Some(Reverse((.., partition))) = turns.pop()
        {
            let Some(queue) = self.queues.get_mut(&partition) else {
                continue;
            };

            // A job that timed out may have crashed its worker. Keep such jobs apart, so that another
            // crash cannot use up the attempts of the others.
            if taken.is_empty() {
                let suspects = queue.take_suspects(jobs_max, terms, deliveries);
                if !suspects.is_empty() {
                    let jobs = suspects.into_iter();
                    return jobs.map(|job| with_receipt(partition, job)).collect();
                }
            }

            let takes_turns = fair || takes_runs;
            let wanted = jobs_max - taken.len();
            let mut jobs = queue.take(if takes_turns { 1 } else { wanted }, terms, deliveries);
            if takes_runs && let [head] = jobs[..] {
                let head = (partition, head.offset);
                jobs.extend(take_run(
                    &mut self.queues,
                    head,
                    wanted - 1,
                    terms,
                    deliveries,
                ));
            }

            if takes_turns && !jobs.is_empty() {
                turns.extend(turn_of(partition, &self.queues[&partition]));
            }
            taken.extend(jobs.into_iter().map(|job| with_receipt(partition, job)));
        }
        taken
    }

    /// Returns the partitions in the order in which the next take visits them.
    fn next_turn(&mut self, only: Option<&BTreeSet<u32>>) -> Vec<u32> {
        // Workers with different partitions cannot share a counter: if they alternated regularly,
        // each would always begin at the same partition.
        if let Some(only) = only {
            let mut partitions: Vec<u32> = only.iter().copied().collect();
            partitions.extend(self.redriven().map(|(partition, _)| *partition));
            partitions.sort_by_key(|at| self.queues.get(at).map(Queue::last_delivery));
            return partitions;
        }

        let next = self.turn.wrapping_add(1);
        let in_turn = self.queues.range(next..).chain(self.queues.range(..next));
        let partitions: Vec<u32> = in_turn.map(|(partition, _)| *partition).collect();
        self.turn = partitions.first().copied().unwrap_or_default();
        partitions
    }

    /// Returns the record timestamp up to which all partitions have been scanned for jobs. The keys
    /// of all older records are therefore known. Returns `u64::MAX` for a topic with one partition,
    /// because no other partition can hold an older record with the same key. A replay is the exception.
    fn horizon_ms(&self, conditions: ScanConditions) -> Option<u64> {
        if self.queues.len() <= 1 && !self.queues.values().any(Queue::may_replay_open_key) {
            return Some(u64::MAX);
        }
        self.queues
            .values()
            .map(|queue| queue.horizon_ms(conditions.has_grown, conditions.is_memory_full))
            .min()
            .flatten()
    }

    /// Returns the permanently failed jobs that must now be copied to the dead-letter topic. A job
    /// is not returned again unless its write has to be retried.
    pub(super) fn take_dead_letters(&mut self, id: &QueueId) -> Vec<DeadLetter> {
        let mut dead_letters = Vec::new();
        for (partition, queue) in self.queues.iter_mut() {
            let letters = queue.letter_topic().zip(letter_partition(*partition));
            let redriven_from =
                letters.map(|(topic, partition)| TopicPartition { topic, partition });
            for job in queue.take_dying() {
                dead_letters.push(DeadLetter {
                    group: id.group.clone(),
                    place: TopicPartition {
                        topic: id.topic,
                        partition: *partition,
                    },
                    redriven_from,
                    delivery: job.delivery,
                    offset: job.offset,
                    attempts: job.attempts,
                    reason: job.reason,
                    by_worker: job.by_worker,
                    to: self.settings.dead_letter_topic.clone(),
                    principal: self.settings.dead_letter_principal.clone(),
                    successor: job.successor,
                    replay: queue.replay_of(job.offset),
                });
            }
        }
        dead_letters
    }

    /// Completes the take requests that have timed out. Each gets an empty response that states why
    /// no job was available.
    pub(super) fn time_out_takers(
        &mut self,
        now: Mono,
        is_memory_full: bool,
    ) -> Vec<(Ticket, Worked)> {
        let mut timed_out = Vec::new();
        if self.takers.iter().all(|taker| now < taker.until) {
            return timed_out;
        }

        let grace_ms = if self.is_scanning() { FIRST_PEEK_MS } else { 0 };
        let waiting_for = Some(self.waiting_for());
        let blocked = self.blocked(is_memory_full);

        self.takers.retain_mut(|taker| {
            if now < taker.until.max(taker.since + grace_ms) {
                return true;
            }
            let worked = Worked {
                taken: vec![],
                refused: std::mem::take(&mut taker.refused),
                waiting_for,
                ack_wait_ms: taker.take.ack_wait_ms.unwrap_or(self.settings.ack_wait_ms),
                paused: self.settings.paused,
                blocked: blocked.clone(),
                expired: take_expired(&mut self.queues),
                letter_topic: None,
                first_received_ms: vec![],
                replays: vec![],
                bulk_keys: None,
            };
            timed_out.push((taker.ticket, worked));
            false
        });
        timed_out
    }

    /// Returns requests to scan (peek) the partitions in which few jobs are known. If the
    /// coordinator holds too many records in memory, only the partitions with no known jobs are
    /// scanned.
    pub(super) fn peek(&mut self, id: &QueueId, is_memory_full: bool) -> Vec<Peek> {
        let has_takers = self.has_takers();
        // Busy workers never wait. That must not hide another key of a fair queue, or new jobs behind
        // retries and behind the jobs of other partitions.
        let is_in_use = self.is_in_use();
        let is_retrying = |queue: &Queue| queue.has_retries() || queue.has_redelivered;
        let has_rivals = is_in_use && (self.has_ready() || self.queues.values().any(is_retrying));

        let mut peeks = Vec::new();
        for (partition, queue) in self.queues.iter_mut() {
            queue.has_redelivered = false;
            let is_needed = has_takers
                || (is_in_use && self.settings.fair)
                || (has_rivals && (!queue.has_new() || queue.has_unknown_keys()));
            let wanted = is_needed && (!is_memory_full || !queue.has_more());
            let Some(from) = queue.next_peek().filter(|_| wanted) else {
                // No new scan request (peek) is sent. Unless one is still in flight, new records
                // would go unnoticed, so the queue can no longer assume that it has seen the end of
                // the log.
                queue.at_end &= queue.is_peeking;
                continue;
            };

            debug_assert!(
                !queue.is_peeking,
                "a scan has one request in flight per partition"
            );
            queue.is_peeking = true;
            peeks.push(Peek {
                place: TopicPartition {
                    topic: id.topic,
                    partition: *partition,
                },
                from,
                until: queue.peek_end(),
                wait_ms: if queue.at_end { WORK_WAIT_MS_MAX } else { 0 },
                group: id.group.clone(),
                filter: self.settings.filter.clone(),
                dead_letters: self.settings.dead_letters,
                dead_letters_of: vec![],
                is_observer: false,
                purpose: Purpose::Scan(self.scan),
                redriven_to: None,
            });
        }
        peeks
    }

    /// Returns read requests (probes) that check whether compaction has removed a failed job's
    /// record. A failed job blocks later jobs with the same key. It stops doing so if a probe finds
    /// that its record is gone. While no worker is waiting, probes look for gaps instead.
    pub(super) fn probe(&mut self, now: Mono, id: &QueueId, is_compacted: bool) -> Vec<Peek> {
        let has_takers = self.has_takers();
        let queues = self
            .queues
            .iter_mut()
            .filter(|_| is_compacted || !has_takers);
        let peeks = queues.filter_map(|(partition, queue)| {
            let (purpose, from) = if has_takers {
                (Purpose::Probe, queue.next_probe(now)?)
            } else {
                (Purpose::Gap, queue.next_gap_probe(now)?)
            };
            Some(Peek {
                place: TopicPartition {
                    topic: id.topic,
                    partition: *partition,
                },
                from,
                until: None,
                wait_ms: 0,
                group: id.group.clone(),
                filter: vec![],
                dead_letters: DeadLetterMode::All,
                dead_letters_of: vec![],
                is_observer: false,
                purpose,
                redriven_to: None,
            })
        });
        peeks.collect()
    }

    /// Changes the settings. The new settings also apply to records that were scanned but not yet
    /// delivered.
    pub(super) fn configure(&mut self, new: Settings) {
        let old = &self.settings;
        if (&new.filter, KeyRules::of(&new), new.dead_letters)
            != (&old.filter, KeyRules::of(old), old.dead_letters)
        {
            self.scan = 0;
        }
        // The pacer counts in units of the old rate.
        if new.rate != old.rate {
            self.pacer = Pacer::default();
        }
        self.settings = new;
        self.configured = true;
    }

    /// Returns whether this state can be dropped: no worker is waiting, no scan request (peek) is
    /// in flight, and the coordinator's log has neither settings nor queue state for the topic.
    pub(super) fn is_forgotten(&self) -> bool {
        !self.has_takers()
            && !self.configured
            && !self
                .queues
                .values()
                .any(|it| it.is_logged() || it.is_peeking)
            && !self.queues.all().any(|(_, queue)| queue.is_logged())
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.has_takers() || self.queues.values().any(Queue::is_out)
    }
}

/// Returns a job's receipt and attempt.
fn with_receipt(partition: u32, job: Handed) -> (Receipt, u32) {
    let receipt = Receipt {
        partition,
        offset: job.offset,
        delivery: job.delivery,
    };
    (receipt, job.attempt)
}

/// Returns the partitions in which jobs have expired since the last call, and how many.
fn take_expired(queues: &mut BTreeMap<u32, Queue>) -> Vec<(u32, u64)> {
    let counts = queues
        .iter_mut()
        .map(|(partition, queue)| (*partition, queue.take_expired()));
    counts.filter(|(_, count)| *count > 0).collect()
}
