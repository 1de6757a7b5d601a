//! Work queues in the coordinator: tracks waiting workers and distributes jobs to them.

mod defaults;
mod jobs;
mod lost_end;
mod metadata;
mod pacer;
mod purged;
mod redriven;
mod replays;
mod saved;
mod selection;
mod shares;
mod topic;

use super::Action;
use super::round::Round;
use crate::Mono;
use crate::access::DEAD_LETTERS;
use crate::control::Ticket;
use crate::control::image::Image;
use crate::feature::Feature;
use crate::group::positions::Positions;
use crate::group::queue::{Changes, Handling, KeyRules, Queue};
use crate::group::records::{self, Finished, Position, Record};
use crate::group::work::{
    Begin, DeadLetter, DeadLetterOutcome, Found, Peek, Purpose, Receipt, Settings, SettingsChange,
    Verdicts, WorkRequest, Worked, WorkingOn,
};
use crate::group::{GroupError, GroupReply, Reader};
use crate::ids::{GroupId, Offset, TopicId};
use crate::limits::{INBOX_MAX, WORK_WAIT_MS_MAX};
use crate::rules::{Rules, Weakening};
pub(super) use selection::Admitted;
use selection::{Selection, SelectionId};
use shares::Memory;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use topic::{ScanConditions, Taker, Topic};
use uuid::Uuid;

/// The minimum time that a take request waits for jobs, in milliseconds. This gives the coordinator
/// time to find any record that was published and acknowledged just before the request arrived.
const NEWEST_MS: u64 = 50;

/// Identifies a work queue by its group and topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    pub(super) group: GroupId,
    pub(super) topic: TopicId,
}

impl QueueId {
    pub(super) fn new(group: &GroupId, topic: TopicId) -> Self {
        Self {
            group: group.clone(),
            topic,
        }
    }

    /// Returns the range of all ids of a group.
    fn all_of(group: &GroupId) -> RangeInclusive<Self> {
        Self::new(group, TopicId(Uuid::nil()))..=Self::new(group, TopicId(Uuid::max()))
    }

    fn position(&self, partition: u32) -> Position {
        Position(Reader::Group(self.group.clone()), self.topic, partition)
    }
}

/// Describes whether a group is using a topic as a consumer group rather than as a work queue.
#[derive(Clone, Copy)]
pub(super) struct ConsumerActivity {
    pub(super) is_reading: bool,
    pub(super) has_pending_offsets: bool,
}

/// All work queues of one coordinator.
#[derive(Debug, Default)]
pub(super) struct Work {
    topics: BTreeMap<QueueId, Topic>,
    /// The partitions whose queues have changes that are not yet part of an append to the
    /// coordinator's log.
    changed: BTreeSet<(QueueId, u32)>,
    /// The workers that wait for several topics.
    selections: BTreeMap<SelectionId, Selection>,
    /// The topics of selections that had a ready job when they were last served.
    ready: BTreeSet<QueueId>,
    /// The number of the most recent check that a selection's earlier topics have no jobs.
    checks: u64,
    /// The number of waiting workers in all topics and selections.
    takers: usize,
    memory: Memory,
    /// The number of the most recent job delivery. Delivery numbers make receipts unique. All
    /// queues share this counter, so that deleting a queue cannot reset it and cause a number to be
    /// reused.
    deliveries: u64,
    /// The number of the most recent scan for jobs, in any topic. A topic takes the next number
    /// whenever it restarts its scan, so that results of its earlier scans can be ignored.
    scans: u64,
    /// The newest cluster metadata that this coordinator has received.
    image: Option<Arc<Image>>,
    rules: Rules,
}

impl Work {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    /// Handles a worker's request. First applies the verdicts, which are the outcomes that the
    /// worker reports for its jobs. If the worker also requests new jobs, it is added to the
    /// waiting workers, and [`Self::serve`] responds later.
    ///
    /// The request is idempotent, because a receipt takes effect only once.
    pub(super) fn request(
        &mut self,
        now: Mono,
        ticket: Ticket,
        request: &WorkRequest,
        positions: &Positions,
        next: &mut Round,
    ) {
        let id = QueueId::new(&request.group, request.topic);
        self.add_queues(&id, request.partitions, positions);
        let refused = self.apply_verdicts(now, &id, &request.verdicts);

        let Some(take) = request.take else {
            let worked = Worked {
                refused,
                ..Worked::default()
            };
            return next.reply_idempotent(ticket, Ok(GroupReply::Worked(worked)));
        };

        let topic = self.topics.get_mut(&id);
        if let Some(worked) = topic.and_then(|topic| topic.repeat(now, take)) {
            for (receipt, _) in &worked.taken {
                self.changed.insert((id.clone(), receipt.partition));
            }
            let worked = Worked { refused, ..worked };
            return next.reply_idempotent(ticket, Ok(GroupReply::Worked(worked)));
        }

        // Only after the verdicts, so that idle workers cannot make finished jobs time out.
        if !self.has_place_for_worker(&request.group) {
            return next.reply_idempotent(ticket, Err(GroupError::Unavailable));
        }

        let wait_ms = take.wait_ms.clamp(NEWEST_MS, WORK_WAIT_MS_MAX);
        let taker = Taker {
            ticket,
            take,
            since: now,
            until: now + wait_ms,
            refused,
        };
        self.topics.entry(id).or_default().takers.push_back(taker);
        self.takers += 1;
    }

    pub(super) fn has_place_for_worker(&self, group: &GroupId) -> bool {
        self.takers < INBOX_MAX && self.admits_taker(group)
    }

    /// Applies the outcomes that a worker reports for its jobs. Returns the receipts that were
    /// rejected because they are no longer valid.
    fn apply_verdicts(&mut self, now: Mono, id: &QueueId, verdicts: &Verdicts) -> Vec<Receipt> {
        let topic = self.topics.entry(id.clone()).or_default();
        topic.note_use(now);

        let mut refused = Vec::new();
        for (receipt, handling) in by_receipt(verdicts) {
            let Some(queue) = topic.queues.get_mut(&receipt.partition) else {
                refused.push(receipt);
                continue;
            };
            if queue.is_for_lost_record(receipt)
                || !queue.judge(now, receipt, handling, &topic.settings)
            {
                refused.push(receipt);
            }
            self.changed.insert((id.clone(), receipt.partition));
        }
        refused
    }

    /// Runs the timers and serves the waiting workers of all topics.
    pub(super) fn tick(&mut self, now: Mono, next: &mut Round, actions: &mut Vec<Action>) {
        self.ready.retain(|id| self.topics.contains_key(id));
        let awake = self.topics.iter().filter(|(_, it)| !it.is_asleep(now));
        let awake: Vec<QueueId> = awake.map(|(id, _)| id.clone()).collect();
        for id in &awake {
            self.serve_topic(now, id, next, actions);

            // One topic at a time, because all may have been woken together.
            let is_memory_full = self.is_out_of_memory(&id.group);
            if let Some(topic) = self.topics.get_mut(id) {
                topic.count_bulk_keys();
                topic.sleep_if_idle(now, is_memory_full, &mut self.scans);
            }
        }
        self.tick_selections(now, next, actions);

        // A worker that waits on an empty topic creates in-memory state that is never written to
        // the log. Drop such state once no worker is waiting.
        for id in &awake {
            if self.topics.get(id).is_some_and(Topic::is_forgotten) {
                self.topics.remove(id);
            }
        }
        self.check_memory();
    }

    /// Serves all workers that wait for a topic, alone or among others.
    pub(super) fn serve(
        &mut self,
        now: Mono,
        id: &QueueId,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        self.serve_topic(now, id, next, actions);
        if !self.selections.is_empty() {
            self.serve_selections(now, id, next, actions);
        }
    }

    fn scan_conditions(&self, id: &QueueId) -> ScanConditions {
        ScanConditions {
            has_grown: self.entry(id.topic).is_some_and(|entry| entry.grown),
            is_memory_full: self.is_out_of_memory(&id.group),
        }
    }

    /// Delivers a topic's jobs to the workers that wait only for it, scans for more, and schedules
    /// permanently failed jobs for dead-lettering.
    fn serve_topic(
        &mut self,
        now: Mono,
        id: &QueueId,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        let entry = self.entry(id.topic);
        let is_compacted = entry.is_some_and(|entry| entry.config.compact);
        let is_read_only = self.is_read_only(id.topic);
        let conditions = self.scan_conditions(id);
        let may_grow = self.may_grow(&id.group);
        let Some(topic) = self.topics.get_mut(id) else {
            return;
        };

        topic.is_read_only = is_read_only;

        // Update which jobs are ready before delivering any. The timers come first, because a
        // cancelled job that times out unblocks its key.
        for (partition, queue) in topic.queues.iter_mut() {
            queue.may_grow = may_grow;
            queue.max_in_flight = topic.settings.max_in_flight;
            if !is_read_only && queue.pass_time(now, &topic.settings) {
                self.changed.insert((id.clone(), *partition));
            }
        }
        topic.settle(&mut self.scans);
        if !is_read_only {
            next.dead_letters.extend(topic.take_dead_letters(id));
        }

        // Delivering a job reserves it for the worker. The responses are sent only after the
        // reservations are committed to the log, so that a new coordinator never delivers a job
        // that a worker still holds.
        let mut served = topic.deliver(now, conditions, &mut self.deliveries);
        served.extend(topic.time_out_takers(now, conditions.is_memory_full));
        self.takers -= served.len();
        for (ticket, worked) in served {
            let partitions: BTreeSet<u32> = worked
                .taken
                .iter()
                .map(|(receipt, _)| receipt.partition)
                .collect();
            for partition in partitions {
                self.changed.insert((id.clone(), partition));
            }
            next.reply_idempotent(ticket, Ok(GroupReply::Worked(worked)));
        }
        if topic.selections > 0 && topic.has_ready() {
            self.ready.insert(id.clone());
        } else {
            self.ready.remove(id);
        }

        // Scan the partitions for more jobs only after delivering the known jobs, because the need
        // for a scan depends on whether workers are still waiting.
        let mut peeks = topic.peek(id, conditions.is_memory_full);
        if !is_read_only {
            peeks.extend(topic.probe(now, id, is_compacted));
        }
        if peeks.is_empty() {
            return;
        }
        let dead_letters_of = self.dead_letters_of(id);
        let is_observer = !self.dead_letters_into(id);
        for mut peek in peeks {
            peek.dead_letters_of.clone_from(&dead_letters_of);
            peek.is_observer = is_observer;
            actions.push(Action::Peek(peek));
        }
    }

    /// Applies the result of a peek, which is a read of offsets and key hashes from a partition.
    /// `found` is `None` if the read failed.
    pub(super) fn peeked(&mut self, peek: &Peek, found: Option<&Found>) {
        let place = peek.queue();
        let id = QueueId::new(&peek.group, place.topic);
        let is_dead_letter_topic = !peek.dead_letters_of.is_empty()
            || self.entry(id.topic).is_some_and(|entry| {
                entry.name.as_str().ends_with(DEAD_LETTERS) || entry.config.sqs.is_some()
            });
        let Some(topic) = self.topics.get_mut(&id) else {
            return;
        };
        let Some(queue) = topic.queues.get_mut(&place.partition) else {
            return;
        };

        let with_keys = KeyRules::of(&topic.settings).needs_keys()
            && !self.rules.without(Weakening::KeysTogether);
        match (peek.purpose, found) {
            (Purpose::Probe, Some(found)) => queue.probed(peek.from, found),
            (Purpose::Gap, Some(found)) => queue.gap_probed(peek.from, found),
            (Purpose::Probe | Purpose::Gap, None) => return,
            (Purpose::Check(check), _) => return topic.checked(place.partition, check, found),
            // Ignore the result if it belongs to an earlier scan of the topic.
            (Purpose::Scan(scan), _) if scan != topic.scan => return,
            (Purpose::Scan(_), Some(found)) => {
                queue.note_scan(peek.from, found, is_dead_letter_topic);
                queue.found(peek.from, found, with_keys);
                topic.scanned(place.partition, found);
            }
            (Purpose::Scan(_), None) => queue.not_found(),
        }
        self.changed.insert((id, place.partition));
    }

    pub(super) fn dead_letter_written(
        &mut self,
        now: Mono,
        dead_letter: &DeadLetter,
        outcome: DeadLetterOutcome,
    ) {
        let id = QueueId::new(&dead_letter.group, dead_letter.place.topic);
        let Some(topic) = self.topics.get_mut(&id) else {
            return;
        };
        let Some(queue) = topic.queues.get_mut(&dead_letter.place.partition) else {
            return;
        };

        queue.dead_letter_written(now, dead_letter, outcome, &topic.settings);
        self.changed.insert((id, dead_letter.place.partition));
    }

    /// Adds log records for the queues that changed, and updates their committed offsets.
    pub(super) fn log_changes(&mut self, now: Mono, positions: &mut Positions, next: &mut Round) {
        let logs_extended_state = self.logs_extended_state();
        for (id, partition) in std::mem::take(&mut self.changed) {
            let Some(topic) = self.topics.get_mut(&id) else {
                continue;
            };
            topic.queues.update(partition, |queue| {
                let before = next.records.len();
                queue.write_changes(now, |changes| {
                    next.records
                        .push(queue_record(&id, partition, changes, logs_extended_state));
                });

                // The committed offset needs no record of its own, because the queue's record holds it.
                if next.records.len() > before && queue.letter_topic().is_none() {
                    let committed = Finished::at(queue.committed());
                    positions.replay(id.position(partition), Some(committed));
                }
            });
        }
    }

    /// Returns whether the cluster's feature level lets the log hold the jobs' granted timeouts and
    /// the queues' histories.
    fn logs_extended_state(&self) -> bool {
        let image = self.image.as_ref();
        image.is_none_or(|image| image.has(Feature::ExtendedJobControl))
    }

    /// Changes a queue's settings.
    pub(super) fn configure(
        &mut self,
        id: &QueueId,
        change: SettingsChange,
        consumers: ConsumerActivity,
        positions: &mut Positions,
        next: &mut Round,
    ) -> Result<(), GroupError> {
        let name = self.entry(id.topic).map(|entry| entry.name.clone());
        if name.is_none() && self.image.is_some() {
            // The topic is not in this broker's image yet. It may inherit settings from a deleted
            // topic with the same name, and the change must be applied on top of those settings. So
            // reject the request until the image has the topic.
            return Err(GroupError::Unavailable);
        }

        // If the group is a consumer group, reject a request to pause it. Also reject a request
        // that only sets `paused: false`, because storing any setting would turn the group into a
        // work queue.
        let resume = SettingsChange {
            paused: Some(false),
            ..SettingsChange::default()
        };
        let only_resumes = change == resume && !self.topics.contains_key(id);
        if (change.paused == Some(true) || only_resumes)
            && self.is_consumer_group(id, consumers, positions)
        {
            return Err(GroupError::NotPausable);
        }

        if let Some(Begin::Ends(ends)) = &change.begin
            && !consumers.is_reading
        {
            self.begin_at(id, ends, positions, next);
        }

        let topic = self.topics.entry(id.clone()).or_default();
        let settings = Settings {
            topic_name: name,
            ..topic.settings.clone().changed(change)
        };
        self.store_settings(id, settings, next);
        Ok(())
    }

    /// Returns whether the group reads the topic as a consumer group. That is so in either case:
    /// - The group has active consumers in the topic, or offsets that an open transaction has left
    ///   pending.
    /// - Consumers have committed offsets in the topic, and the group has never used the topic as a
    ///   work queue.
    pub(super) fn is_consumer_group(
        &self,
        id: &QueueId,
        consumers: ConsumerActivity,
        positions: &Positions,
    ) -> bool {
        let has_consumer_commits = positions
            .of_group(&id.group)
            .any(|(topic, _, finished)| topic == id.topic && finished.by.is_some());
        let is_queue = self.topics.contains_key(id);

        consumers.is_reading || consumers.has_pending_offsets || (has_consumer_commits && !is_queue)
    }

    /// Makes a group's work queue start at the offsets in `ends`, one for each partition, by
    /// committing the offset before each. Does nothing if the group already has stored jobs or
    /// committed offsets in the topic.
    fn begin_at(
        &mut self,
        id: &QueueId,
        ends: &[Offset],
        positions: &mut Positions,
        next: &mut Round,
    ) {
        let queues = &mut self.topics.entry(id.clone()).or_default().queues;
        let has_offsets = positions
            .of_group(&id.group)
            .any(|(topic, ..)| topic == id.topic);
        if has_offsets || queues.all().any(|(_, queue)| queue.is_logged()) {
            return;
        }

        for (partition, end) in (0..).zip(ends) {
            let offset = i64::try_from(*end).unwrap_or(i64::MAX) - 1;
            next.records
                .push(positions.set(id.position(partition), Finished::at(offset)));
            queues.take(partition);
            queues.put(partition, Queue::behind(Some(offset)));
        }
    }

    /// Checks that a group may read a topic as a consumer group. Fails if the group's work queue
    /// for the topic is paused, has waiting workers, or has jobs that were delivered but not
    /// finished.
    pub(super) fn admit_consumer(&self, group: &GroupId, topic: TopicId) -> Result<(), GroupError> {
        let Some(topic) = self.topics.get(&QueueId::new(group, topic)) else {
            return Ok(());
        };
        if topic.has_takers() || topic.queues.values().any(Queue::is_open) {
            return Err(GroupError::Works);
        }
        if topic.settings.paused {
            return Err(GroupError::Paused);
        }
        Ok(())
    }

    /// Drops a partition's work queue, because the group now commits offsets as a consumer group.
    /// Fails in the same cases as [`Self::admit_consumer`].
    pub(super) fn yield_to_consumer(
        &mut self,
        group: &GroupId,
        topic: TopicId,
        partition: u32,
        next: &mut Round,
    ) -> Result<(), GroupError> {
        self.admit_consumer(group, topic)?;
        self.delete_queue(&QueueId::new(group, topic), partition, next);
        Ok(())
    }

    /// Deletes the queue of one partition.
    pub(super) fn delete_queue(&mut self, id: &QueueId, partition: u32, next: &mut Round) {
        if let Some(topic) = self.topics.get_mut(id)
            && topic.queues.take(partition).is_some()
        {
            next.records
                .push(records::of_queue(&id.group, id.topic, partition, None));
        }
    }

    /// Deletes the queues of the partitions that match `is_deleted`.
    pub(super) fn delete_queues(
        &mut self,
        is_deleted: impl Fn(&QueueId, u32) -> bool,
        next: &mut Round,
    ) {
        for (id, topic) in &mut self.topics {
            let partitions = topic.queues.partitions().into_iter();
            for partition in partitions.filter(|it| is_deleted(id, *it)) {
                topic.queues.take(partition);
                next.records
                    .push(records::of_queue(&id.group, id.topic, partition, None));
            }
        }
    }

    /// Deletes the queues and settings that match `is_deleted`. Workers that are waiting on these
    /// queues receive an `Unavailable` error, so that they retry.
    pub(super) fn delete_topics(
        &mut self,
        is_deleted: impl Fn(&QueueId) -> bool,
        next: &mut Round,
    ) {
        self.reselect_without(&is_deleted, next);
        self.delete_queues(|id, _| is_deleted(id), next);

        for (id, topic) in self.topics.extract_if(.., |id, _| is_deleted(id)) {
            if topic.configured {
                next.records
                    .push(records::of_settings(&id.group, id.topic, None));
            }
            self.takers -= topic.takers.len();
            for taker in topic.takers {
                next.reply_idempotent(taker.ticket, Err(GroupError::Unavailable));
            }
        }
    }

    pub(super) fn is_timed(&self) -> bool {
        !self.topics.is_empty() || !self.selections.is_empty() || self.borrowed() > 0
    }

    /// Returns whether the group's work queue is paused for any topic that still exists.
    pub(super) fn is_paused(&self, group: &GroupId) -> bool {
        let exists = |id| self.image.is_none() || self.entry(id).is_some();
        self.of_group(group)
            .any(|(id, topic)| topic.settings.paused && exists(id))
    }

    /// Returns whether any worker of the group holds a job or is waiting for one. `only` limits the
    /// check to one topic.
    pub(super) fn is_in_use(&self, group: &GroupId, only: Option<TopicId>) -> bool {
        self.of_group(group)
            .any(|(id, topic)| only.is_none_or(|only| only == id) && topic.is_in_use())
    }

    pub(super) fn has_group(&self, group: &GroupId) -> bool {
        self.of_group(group).next().is_some()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &QueueId> {
        self.topics.keys()
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &GroupId> {
        self.topics.keys().map(|id| &id.group)
    }

    fn of_group(&self, group: &GroupId) -> impl Iterator<Item = (TopicId, &Topic)> {
        self.topics
            .range(QueueId::all_of(group))
            .map(|(id, topic)| (id.topic, topic))
    }

    pub(super) fn describe(&self, group: &GroupId) -> Vec<WorkingOn> {
        let describe = |(id, topic): (TopicId, &Topic)| WorkingOn {
            topic: id,
            settings: topic.settings.clone(),
            waiting_workers: u64::try_from(topic.takers.len() + self.selecting_workers(group, id))
                .unwrap_or(u64::MAX),
            partitions: topic.counts(self.partition_count(id)),
            blocked: topic.blocked(self.is_out_of_memory(group)),
            dead_letters: None,
            letter_topic: topic.letter_topic(),
        };
        self.of_group(group).map(describe).collect()
    }

    /// Returns the log records that restore all queues and their settings.
    pub(super) fn all(&self, now: Mono) -> Vec<Record> {
        let mut all = Vec::new();
        if self.deliveries > 0 {
            all.push(records::of_deliveries(self.deliveries));
        }

        for (id, topic) in &self.topics {
            if topic.configured {
                all.push(records::of_settings(
                    &id.group,
                    id.topic,
                    Some(&topic.settings),
                ));
            }
            for (partition, queue) in topic.queues.all().filter(|(_, queue)| queue.is_logged()) {
                queue.write_snapshot(now, |part| {
                    all.push(queue_record(
                        id,
                        partition,
                        part,
                        self.logs_extended_state(),
                    ));
                });
            }
        }
        all
    }

    /// Ensures that all later delivery numbers are higher than `delivery`.
    pub(super) fn number_after(&mut self, delivery: u64) {
        self.deliveries = self.deliveries.max(delivery);
    }

    pub(super) fn replay_settings(&mut self, id: QueueId, settings: Option<Settings>) {
        let topic = self.topics.entry(id).or_default();
        topic.configured = settings.is_some();
        topic.settings = settings.unwrap_or_default();
        topic.queues.end_sleep();
    }

    /// Replays a logged change to a partition's queue, and returns the queue's committed offset. If
    /// `changes` is `None`, deletes the queue and returns `None`. A redriven partition has no
    /// committed offset.
    pub(super) fn replay(
        &mut self,
        id: QueueId,
        partition: u32,
        changes: Option<Changes>,
        age_ms: u64,
    ) -> Option<i64> {
        let topic = self.topics.entry(id).or_default();
        let mut queue = topic.queues.take(partition).unwrap_or_default();
        let before = queue.last_delivery();
        queue.replay(changes?, age_ms);
        if queue.last_delivery() > before {
            topic.pacer.replay_delivery(age_ms);
        }
        self.deliveries = self.deliveries.max(queue.last_delivery());

        let committed = queue.letter_topic().is_none().then(|| queue.committed());
        topic.queues.put(partition, queue);
        committed
    }

    /// Starts the timers of all queues. Called after a new coordinator has replayed its log.
    pub(super) fn begin(&mut self, now: Mono) {
        // The replay of a deletion leaves an empty entry, which would make its group exist.
        self.topics
            .retain(|_, topic| topic.configured || topic.queues.has_any());

        for topic in self.topics.values_mut() {
            topic.pacer.begin(now, topic.settings.rate);
            for queue in topic.queues.with_jobs() {
                queue.begin(now, topic.settings.ack_wait_ms);
            }
        }
    }

    /// Drops all queues when this broker stops being the coordinator, and returns the requests that
    /// are still waiting.
    pub(super) fn end(&mut self) -> Vec<Ticket> {
        self.takers = 0;
        let selections = std::mem::take(&mut self.selections);
        std::mem::take(&mut self.topics)
            .into_values()
            .flat_map(|topic| topic.takers)
            .map(|taker| taker.ticket)
            .chain(selections.values().flat_map(Selection::tickets))
            .collect()
    }
}

/// Encodes changes to one partition's queue as a log record.
fn queue_record(
    id: &QueueId,
    partition: u32,
    mut changes: Changes,
    with_extended_state: bool,
) -> Record {
    if !with_extended_state {
        changes.omit_extended_state();
    }
    records::of_queue(&id.group, id.topic, partition, Some(&changes))
}

/// Returns each receipt with the worker's verdict on its job.
fn by_receipt(verdicts: &Verdicts) -> impl Iterator<Item = (Receipt, Handling<'_>)> {
    let reason = verdicts.reason.as_deref().unwrap_or("no reason was given");
    let retry = Handling::Retry {
        reason,
        delay_ms: verdicts.delay_ms,
        may_have_crashed: verdicts.may_have_crashed,
    };
    let renew = Handling::Renew {
        ack_wait_ms: verdicts.ack_wait_ms,
    };
    let snooze = Handling::Snooze {
        delay_ms: verdicts.snooze_ms.unwrap_or_default(),
    };

    let all = [
        (&verdicts.done, Handling::Done),
        (&verdicts.delete, Handling::Delete),
        (&verdicts.retry, retry),
        (&verdicts.dead, Handling::Dead { reason }),
        (&verdicts.renew, renew),
        (&verdicts.back, Handling::Back),
        (&verdicts.snooze, snooze),
        (&verdicts.gone, Handling::Gone),
    ];
    all.into_iter()
        .flat_map(|(receipts, handling)| receipts.iter().map(move |receipt| (*receipt, handling)))
}
