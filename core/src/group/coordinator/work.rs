//! Work queues in the coordinator: tracks waiting workers and distributes jobs to them.

mod jobs;
mod metadata;
mod purged;
mod saved;
mod topic;

use super::super::queue::{Changes, Dying, Handling, Queue};
use super::super::records::{self, Finished, Position, Record};
use super::super::work::{
    Begin, DeadLetter, DeadLetterOutcome, Found, Peek, Purpose, Receipt, Settings, SettingsChange,
    Verdicts, WorkRequest, Worked, WorkingOn,
};
use super::super::{GroupError, GroupReply, Reader};
use super::{Action, Groups, Waiting};
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::Image;
use crate::ids::{GroupId, Offset, TopicId, TopicPartition};
use crate::limits::{INBOX_MAX, WORK_WAIT_MS_MAX, WORK_WEIGHT_MAX};
use crate::rules::Weakening;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use topic::{Taker, Topic};

/// The minimum time that a take request waits for jobs, in milliseconds. It is long enough for the
/// coordinator to find a record whose publish was acknowledged before the request.
const NEWEST_MS: u64 = 50;

/// Identifies a work queue by its group and topic.
type Of = (GroupId, TopicId);

/// All work queues of one coordinator.
#[derive(Debug, Default)]
pub(super) struct Work {
    topics: BTreeMap<Of, Topic>,
    /// Queues with changes that have not been added to an append yet.
    changed: BTreeSet<(Of, u32)>,
    takers: usize,
    /// Whether the queues held too many records in memory at the last check.
    full: bool,
    /// The last delivery number that was used. All queues share this counter, so that it survives
    /// the deletion of any queue and no receipt is issued twice.
    deliveries: u64,
    /// The number of scan restarts across all topics, used to number the scans.
    scans: u64,
    /// The newest metadata.
    image: Option<Arc<Image>>,
}

impl Work {
    /// Ensures that all later delivery numbers are higher than `delivery`.
    pub(super) fn number_after(&mut self, delivery: u64) {
        self.deliveries = self.deliveries.max(delivery);
    }

    fn is_too_much(&self) -> bool {
        let weights = self
            .topics
            .values()
            .flat_map(|topic| topic.queues.values().map(Queue::weight));
        weights.sum::<usize>() > WORK_WEIGHT_MAX
    }

    pub(super) fn is_timed(&self) -> bool {
        !self.topics.is_empty()
    }

    /// Checks that a group may read a topic as a consumer group. Fails if the group uses the topic
    /// as a work queue, or has paused it.
    pub(super) fn admit_consumer(&self, group: &GroupId, topic: TopicId) -> Result<(), GroupError> {
        let Some(topic) = self.topics.get(&(group.clone(), topic)) else {
            return Ok(());
        };
        if !topic.takers.is_empty() || topic.queues.values().any(Queue::is_open) {
            return Err(GroupError::Works);
        }
        if topic.settings.paused {
            Err(GroupError::Paused)
        } else {
            Ok(())
        }
    }

    /// Returns whether the group's work queue is paused for any topic that still exists.
    pub(super) fn is_paused(&self, group: &GroupId) -> bool {
        let exists = |id| self.image.is_none() || self.entry(id).is_some();
        self.of_group(group)
            .any(|(id, topic)| topic.settings.paused && exists(id))
    }

    /// Returns whether any worker of the group holds a job or is waiting for one. `topic` limits
    /// the check to one topic.
    pub(super) fn is_in_use(&self, group: &GroupId, topic: Option<TopicId>) -> bool {
        let mut of_group = self.of_group(group);
        of_group.any(|(id, found)| topic.is_none_or(|topic| topic == id) && found.is_in_use())
    }

    fn of_group(&self, group: &GroupId) -> impl Iterator<Item = (TopicId, &Topic)> {
        let from = (group.clone(), TopicId(uuid::Uuid::nil()));
        let of_group = self
            .topics
            .range(from..)
            .take_while(move |((name, _), _)| name == group);
        of_group.map(|((_, id), topic)| (*id, topic))
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &GroupId> {
        self.topics.keys().map(|(group, _)| group)
    }

    pub(super) fn describe(&self, group: &GroupId) -> Vec<WorkingOn> {
        let told = self.of_group(group).map(|(topic, found)| {
            let open = found
                .queues
                .iter()
                .map(|(partition, queue)| queue.counts(*partition));
            let waiting_workers = u64::try_from(found.takers.len()).unwrap_or(u64::MAX);
            WorkingOn {
                topic,
                settings: found.settings.clone(),
                waiting_workers,
                partitions: open.collect(),
            }
        });
        told.collect()
    }

    pub(super) fn image(&self) -> Option<&Image> {
        self.image.as_deref()
    }

    /// Returns the log records that restore all queues and their settings.
    pub(super) fn all(&self, now: Mono) -> Vec<Record> {
        let mut all =
            Vec::from_iter((self.deliveries > 0).then(|| records::of_deliveries(self.deliveries)));
        for ((group, id), topic) in &self.topics {
            if topic.configured {
                all.push(records::of_settings((group, *id), Some(&topic.settings)));
            }
            for (no, queue) in topic.queues.iter().filter(|(_, queue)| queue.is_logged()) {
                all.extend(
                    queue
                        .whole(now)
                        .iter()
                        .map(|part| records::of_queue((group, *id, *no), Some(part))),
                );
            }
        }
        all
    }

    pub(super) fn replay_settings(&mut self, of: Of, settings: Option<Settings>) {
        let topic = self.topics.entry(of).or_default();
        topic.configured = settings.is_some();
        topic.settings = settings.unwrap_or_default();
    }

    /// Replays a change to a queue, and returns the queue's committed offset.
    pub(super) fn replay(
        &mut self,
        of: Of,
        partition: u32,
        changes: Option<Changes>,
        age_ms: u64,
    ) -> Option<i64> {
        let topic = self.topics.entry(of).or_default();
        let Some(changes) = changes else {
            topic.queues.remove(&partition);
            return None;
        };
        let queue = topic.queues.entry(partition).or_default();
        queue.replay(changes, age_ms);
        self.deliveries = self.deliveries.max(queue.last_delivery());
        Some(queue.committed())
    }

    pub(super) fn begin(&mut self, now: Mono) {
        for topic in self.topics.values_mut() {
            let ack_wait_ms = topic.settings.ack_wait_ms;
            topic
                .queues
                .values_mut()
                .for_each(|queue| queue.begin(now, ack_wait_ms));
        }
    }

    /// Deletes the queue of one partition, and returns its tombstone.
    pub(super) fn forget_one(&mut self, of: &Of, partition: u32) -> Option<Record> {
        self.topics.get_mut(of)?.queues.remove(&partition)?;
        Some(records::of_queue((&of.0, of.1, partition), None))
    }

    /// Deletes the queues that match `gone`, and returns their tombstones.
    pub(super) fn forget(&mut self, gone: impl Fn(&GroupId, TopicId, u32) -> bool) -> Vec<Record> {
        let mut forgotten = Vec::new();
        for ((group, id), topic) in &mut self.topics {
            topic.queues.retain(|no, _| {
                let goes = gone(group, *id, *no);
                if goes {
                    forgotten.push(records::of_queue((group, *id, *no), None));
                }
                !goes
            });
        }
        forgotten
    }

    /// Like [`Work::forget`], but deletes whole topics with their settings. Also returns the
    /// tickets of the waiting workers, which must be told to retry.
    pub(super) fn forget_topics(
        &mut self,
        gone: impl Fn(&GroupId, TopicId) -> bool,
    ) -> (Vec<Record>, Vec<Ticket>) {
        let (mut forgotten, mut waiting) = (
            self.forget(|group, topic, _| gone(group, topic)),
            Vec::new(),
        );
        self.topics.retain(|(group, id), topic| {
            let goes = gone(group, *id);
            if goes {
                if topic.configured {
                    forgotten.push(records::of_settings((group, *id), None));
                }
                waiting.extend(topic.takers.drain(..).map(|taker| taker.ticket));
            }
            !goes
        });
        self.takers -= waiting.len();
        (forgotten, waiting)
    }
}

impl Groups {
    /// Applies a worker's verdicts, which are the outcomes that it reports for its jobs. If the
    /// worker also requests jobs, adds it to the waiting workers.
    pub(super) fn work(&mut self, now: Mono, ticket: Ticket, request: WorkRequest) {
        let refused = match self.begin_work(now, &request) {
            Ok(refused) => refused,
            Err(error) => return self.reply(ticket, Err(error)),
        };
        let of = (request.group, request.topic);
        let Some(take) = request.take else {
            let worked = Worked {
                refused,
                ..Worked::default()
            };
            return self.reply(ticket, Ok(GroupReply::Worked(worked)));
        };
        let wait_ms = take.wait_ms.clamp(NEWEST_MS, WORK_WAIT_MS_MAX);
        let most = usize::try_from(take.records_max)
            .unwrap_or(usize::MAX)
            .max(1);
        let taker = Taker {
            ticket,
            most,
            since: now,
            until: now + wait_ms,
            refused,
        };
        self.work
            .topics
            .entry(of)
            .or_default()
            .takers
            .push_back(taker);
        self.work.takers += 1;
    }

    /// Applies the verdicts of a request, and returns the receipts that are no longer valid.
    fn begin_work(&mut self, now: Mono, request: &WorkRequest) -> Result<Vec<Receipt>, GroupError> {
        let (group, id) = (&request.group, request.topic);
        self.expire_members(now, group);
        if self.reads(group, id) {
            return Err(GroupError::Polls);
        }
        if self.work.takers >= INBOX_MAX {
            return Err(GroupError::Unavailable);
        }
        let of = (group.clone(), id);
        self.add_queues(&of, request.partitions);
        let topic = self.work.topics.entry(of.clone()).or_default();
        let mut refused = Vec::new();
        for (receipt, handling) in told(&request.verdicts) {
            let Some(queue) = topic.queues.get_mut(&receipt.partition) else {
                refused.push(receipt);
                continue;
            };
            if !queue.judge(
                now,
                (receipt.offset, receipt.delivery),
                handling,
                &topic.settings,
            ) {
                refused.push(receipt);
            }
            self.work.changed.insert((of.clone(), receipt.partition));
        }
        Ok(refused)
    }

    fn reply(&mut self, ticket: Ticket, result: Result<GroupReply, GroupError>) {
        // Retrying the request is harmless, because a receipt takes effect only once.
        self.next.replies.push(Waiting {
            ticket,
            result,
            changes: false,
        });
    }

    pub(super) fn configure(
        &mut self,
        group: GroupId,
        topic: TopicId,
        change: SettingsChange,
    ) -> Result<GroupReply, GroupError> {
        let name = self.work.entry(topic).map(|entry| entry.name.clone());
        if name.is_none() && self.work.image.is_some() {
            // The change must apply on top of the settings that the topic inherits, which are
            // unknown until the image has the topic.
            return Err(GroupError::Unavailable);
        }
        // A request that only resumes the group must not turn a consumer group into a work queue.
        let only_resumes = change
            == SettingsChange {
                paused: Some(false),
                ..SettingsChange::default()
            }
            && !self.work.topics.contains_key(&(group.clone(), topic));
        if (change.paused == Some(true) || only_resumes) && self.has_consumers(&group, topic) {
            return Err(GroupError::NotPausable);
        }
        if let Some(Begin::Ends(ends)) = &change.begin {
            self.begin_at(&(group.clone(), topic), ends);
        }
        let found = self.work.topics.entry((group.clone(), topic)).or_default();
        found.configure(Settings {
            topic_name: name,
            ..found.settings.clone().changed(change)
        });
        self.next
            .records
            .push(records::of_settings((&group, topic), Some(&found.settings)));
        Ok(GroupReply::Done)
    }

    /// Returns whether the group reads the topic as a consumer group. It does if it has active
    /// consumers or pending offsets in the topic. It also does if consumers have committed offsets
    /// in the topic and the group has never used the topic as a work queue.
    fn has_consumers(&self, group: &GroupId, topic: TopicId) -> bool {
        let mut committed = self
            .positions
            .of_group(group)
            .filter(|(id, ..)| *id == topic);
        let is_queue = self.work.topics.contains_key(&(group.clone(), topic));
        self.reads(group, topic)
            || self.pending.of(group).iter().any(|(id, _)| *id == topic)
            || (!is_queue && committed.any(|(.., finished)| finished.by.is_some()))
    }

    /// Sets a group's initial committed offsets in a topic, unless the group has already used the
    /// topic in any way.
    fn begin_at(&mut self, of: &Of, ends: &[Offset]) {
        let (group, id) = of;
        let is_read = self.reads(group, *id);
        let queues = &mut self.work.topics.entry(of.clone()).or_default().queues;
        if queues.values().any(Queue::is_logged)
            || self
                .positions
                .of(group)
                .iter()
                .any(|(topic, ..)| topic == id)
            || is_read
        {
            return;
        }
        for (no, end) in (0..).zip(ends) {
            let offset = i64::try_from(*end).unwrap_or(i64::MAX) - 1;
            let position = Position(Reader::Group(group.clone()), *id, no);
            self.next
                .records
                .push(self.positions.set(position, Finished::at(offset)));
            queues.insert(no, Queue::behind(Some(offset)));
        }
    }

    /// Applies the result of a peek. `found` is `None` if the peek failed.
    pub(super) fn peeked(&mut self, peek: &Peek, found: Option<&Found>) {
        let ordered = !self.without(Weakening::KeysTogether);
        let TopicPartition {
            topic: id,
            partition,
        } = peek.place;
        let of = (peek.group.clone(), id);
        let Some(topic) = self.work.topics.get_mut(&of) else {
            return;
        };
        let Some(queue) = topic.queues.get_mut(&partition) else {
            return;
        };
        match (peek.purpose, found) {
            (Purpose::Probe, Some(found)) => queue.probed(peek.from, found),
            (Purpose::Probe, None) => return,
            // A newer scan has replaced this one.
            (Purpose::Scan(scan), _) if scan != topic.scan => return,
            (Purpose::Scan(_), Some(found)) => {
                queue.found(peek.from, found, ordered && topic.settings.ordered)
            }
            (Purpose::Scan(_), None) => queue.not_found(),
        }
        self.work.changed.insert((of, partition));
    }

    pub(super) fn dead_letter_written(
        &mut self,
        now: Mono,
        dead_letter: &DeadLetter,
        outcome: DeadLetterOutcome,
    ) {
        let of = (dead_letter.group.clone(), dead_letter.place.topic);
        let partition = dead_letter.place.partition;
        let Some(topic) = self.work.topics.get_mut(&of) else {
            return;
        };
        if let Some(queue) = topic.queues.get_mut(&partition) {
            queue.dead_letter_written(
                now,
                (dead_letter.offset, dead_letter.delivery),
                outcome,
                &topic.settings,
            );
            self.work.changed.insert((of, partition));
        }
    }

    /// Runs the timers and serves the waiting workers of all topics.
    pub(super) fn serve_all(&mut self, now: Mono, actions: &mut Vec<Action>) {
        let topics: Vec<Of> = self.work.topics.keys().cloned().collect();
        topics.iter().for_each(|of| self.serve(now, of, actions));
        self.work.full = self.work.is_too_much();
        // Drop the state of empty topics on which workers waited but never received a job.
        self.work.topics.retain(|_, topic| !topic.is_forgotten());
    }

    /// Delivers a topic's jobs to waiting workers, scans for more, and schedules permanently failed
    /// jobs for dead-lettering.
    pub(super) fn serve(&mut self, now: Mono, of: &Of, actions: &mut Vec<Action>) {
        let (full, entry) = (self.work.full, self.work.entry(of.1));
        let (grown, compact) =
            entry.map_or((false, false), |entry| (entry.grown, entry.config.compact));
        let Some(topic) = self.work.topics.get_mut(of) else {
            return;
        };
        topic.settle(&mut self.work.scans);
        for (partition, queue) in &mut topic.queues {
            if queue.pass_time(now, &topic.settings) {
                self.work.changed.insert((of.clone(), *partition));
            }
            let place = TopicPartition {
                topic: of.1,
                partition: *partition,
            };
            let (group, to, by) = (
                &of.0,
                &topic.settings.dead_letter_topic,
                &topic.settings.dead_letter_principal,
            );
            let dead_letter = queue.take_dying().into_iter().map(
                |Dying {
                     offset,
                     delivery,
                     attempts,
                     reason,
                     by_worker,
                     successor,
                 }| {
                    let (group, to, principal) = (group.clone(), to.clone(), by.clone());
                    DeadLetter {
                        group,
                        place,
                        delivery,
                        offset,
                        attempts,
                        reason,
                        by_worker,
                        to,
                        principal,
                        successor,
                    }
                },
            );
            self.next.dead_letter.extend(dead_letter);
        }
        let (mut served, ack_wait_ms) = (Vec::new(), topic.settings.ack_wait_ms);
        while let Some(taker) = topic.takers.front() {
            let taken = topic.take(now, taker.most, (grown, full), &mut self.work.deliveries);
            let Some(taker) = (!taken.is_empty())
                .then(|| topic.takers.pop_front())
                .flatten()
            else {
                break;
            };
            let partitions: BTreeSet<u32> =
                taken.iter().map(|(receipt, _)| receipt.partition).collect();
            self.work
                .changed
                .extend(partitions.into_iter().map(|no| (of.clone(), no)));
            let worked = Worked {
                taken,
                refused: taker.refused,
                ack_wait_ms,
                ..Worked::default()
            };
            served.push((taker.ticket, worked));
        }
        topic.dismiss(now, &mut served);
        let mut peeks = topic.peek(of, full);
        if compact {
            peeks.extend(topic.probe(now, of));
        }
        if !peeks.is_empty() {
            let dead_letters_of = self.work.dead_letters_of(of);
            let complete = |peek| {
                Action::Peek(Peek {
                    dead_letters_of: dead_letters_of.clone(),
                    ..peek
                })
            };
            actions.extend(peeks.into_iter().map(complete));
        }
        self.work.takers -= served.len();
        served
            .into_iter()
            .for_each(|(ticket, worked)| self.reply(ticket, Ok(GroupReply::Worked(worked))));
    }

    /// Adds log records for the queues that changed.
    pub(super) fn note_queues(&mut self, now: Mono) {
        for ((group, id), partition) in std::mem::take(&mut self.work.changed) {
            let topic = self.work.topics.get_mut(&(group.clone(), id));
            let Some(queue) = topic.and_then(|topic| topic.queues.get_mut(&partition)) else {
                continue;
            };
            let changes = queue.take_changes(now);
            if changes.is_empty() {
                continue;
            }
            self.next.records.extend(
                changes
                    .iter()
                    .map(|part| records::of_queue((&group, id, partition), Some(part))),
            );
            let finished = Finished::at(queue.committed());
            self.positions.replay(
                Position(Reader::Group(group), id, partition),
                Some(finished),
            );
        }
    }

    /// Deletes the queues and settings that match `gone`, and tells their waiting workers to retry.
    pub(super) fn forget_work(&mut self, gone: impl Fn(&GroupId, TopicId) -> bool) {
        let (records, waiting) = self.work.forget_topics(gone);
        self.next.records.extend(records);
        waiting
            .into_iter()
            .for_each(|ticket| self.reply(ticket, Err(GroupError::Unavailable)));
    }

    /// Tells all waiting clients to retry, because this state machine is no longer the coordinator.
    pub fn end(&mut self) -> Vec<Action> {
        let (_, waiting) = self.work.forget_topics(|_, _| true);
        let gone = |ticket| Action::Reply {
            ticket,
            result: Err(GroupError::Unavailable),
        };
        waiting
            .into_iter()
            .chain(self.transactions.end())
            .map(gone)
            .collect()
    }

    /// Returns whether a [`super::Input::Tick`] may have any work to do.
    pub fn is_timed(&self) -> bool {
        self.work.is_timed() || self.expiry.is_enabled() || self.transactions.is_timed()
    }
}

/// Returns each receipt with the worker's verdict on its job.
fn told(verdicts: &Verdicts) -> impl Iterator<Item = (Receipt, Handling<'_>)> {
    let reason = verdicts.reason.as_deref().unwrap_or("no reason was given");
    let retry = Handling::Retry {
        reason,
        delay_ms: verdicts.delay_ms,
    };
    let all = [
        (&verdicts.done, Handling::Done),
        (&verdicts.retry, retry),
        (&verdicts.dead, Handling::Dead { reason }),
        (&verdicts.renew, Handling::Renew),
        (&verdicts.back, Handling::Back),
        (&verdicts.gone, Handling::Gone),
    ];
    all.into_iter()
        .flat_map(|(receipts, handling)| receipts.iter().map(move |receipt| (*receipt, handling)))
}
