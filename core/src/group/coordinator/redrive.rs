//! Redrives in the coordinator. A redrive adds jobs to a queue, and a ledger records which dead
//! letters have been redriven. This module handles the requests, and exports and imports both for
//! backups.

use super::losses::LostEnds;
use super::round::Round;
use super::work::QueueId;
use super::{Action, Groups};
use crate::Mono;
use crate::backup::{Progress, QUEUE_RANGES_MAX, RedrivenLetters};
use crate::feature::Feature;
use crate::group::GroupError;
use crate::group::records::{self, Record};
use crate::group::redrive::{
    Change, Ledger, LedgerId, Marks, Operation, Plan, RedriveReply, TooManyRanges,
};
use crate::ids::{GroupId, TopicId, TopicName, TopicPartition};
use std::collections::BTreeMap;

/// The parts of a ledger's entries in a backup. Part 0 has its ranges.
const FAILURES_PART: u32 = 1;
const FIRST_JOBS_PART: u32 = 2;

impl Groups {
    pub(super) fn redrive(
        &mut self,
        now: Mono,
        id: LedgerId,
        operation: Operation,
        actions: &mut Vec<Action>,
    ) -> Result<RedriveReply, GroupError> {
        match operation {
            Operation::Return(plan) => return self.return_letters(now, id, plan, actions),
            Operation::Publish(_) => return Err(GroupError::Unavailable),
            Operation::Discard(_) => self.require_live(&id, id.dead_letter_topic)?,
            Operation::ReadSettled(partition) => {
                return Ok(RedriveReply::Settled(self.settled_letters(&id, partition)));
            }
            Operation::Read(_) | Operation::ReadExcluded | Operation::Reinstate(..) => {}
        }

        let (mut outcome, change) = self.redrives.decide(&id, operation);
        if let RedriveReply::Excluded(excluded) = &mut outcome {
            let dead_letter_queue = QueueId::new(&id.group, id.dead_letter_topic);
            excluded.processed = self.work.processed(&dead_letter_queue);
        }
        self.redrives.log(id, change, &mut self.next);
        Ok(outcome)
    }

    /// Fails if the group or a topic was just deleted. The deletion's cleanup has already run, so
    /// nothing would ever remove new state from the coordinator's log.
    fn require_live(&self, id: &LedgerId, topic: TopicId) -> Result<(), GroupError> {
        if self.deleted.contains(&id.dead_letter_topic) || self.deleted.contains(&topic) {
            return Err(GroupError::Unavailable);
        }
        if !self.work.has_group(&id.group) && !self.positions.has_group(&id.group) {
            return Err(GroupError::NotFound);
        }
        Ok(())
    }

    fn return_letters(
        &mut self,
        now: Mono,
        id: LedgerId,
        plan: Plan,
        actions: &mut Vec<Action>,
    ) -> Result<RedriveReply, GroupError> {
        self.require_live(&id, plan.topic)?;
        let queue = QueueId::new(&id.group, plan.topic);
        let letters = TopicPartition {
            topic: id.dead_letter_topic,
            partition: plan.partition,
        };

        let (outcome, change) = self.redrives.decide(&id, Operation::Return(plan));
        if let RedriveReply::Returned(offsets) = &outcome
            && !offsets.is_empty()
        {
            // Only workers get redriven jobs.
            let consumers = self.consumer_activity(&id.group, queue.topic);
            if self
                .work
                .is_consumer_group(&queue, consumers, &self.positions)
            {
                return Err(GroupError::Polls);
            }
            if self.work.has_other_letters(&queue, letters.topic)
                || !self.work.has_room_for_letters(&queue)
            {
                return Ok(RedriveReply::Occupied);
            }

            // The jobs are logged before the ledger, so that a failover cannot lose them (W3).
            let offsets = Marks::of(offsets.iter().map(|offset| (*offset, offset + 1)));
            let (positions, next) = (&mut self.positions, &mut self.next);
            self.work
                .redrive(now, &queue, (letters, &offsets), positions, next);
            self.work.serve(now, &queue, next, actions);
        }
        self.redrives.log(id, change, &mut self.next);
        Ok(outcome)
    }

    /// Makes dead letters pending again whose redriven jobs go with their queues. No redrive could
    /// otherwise return them to a queue that is restored or recreated.
    pub(super) fn give_back_letters(&mut self, is_deleted: impl Fn(&QueueId) -> bool) {
        for jobs in self.work.export_redriven(self.swept, is_deleted) {
            let is_of_group = |(id, _): &(&LedgerId, &Ledger)| {
                id.group == jobs.id.group && id.dead_letter_topic == jobs.letters.topic
            };
            let ledgers = self.redrives.0.iter().filter(is_of_group);
            let changed = Vec::from_iter(ledgers.filter_map(|(id, ledger)| {
                let ledger = ledger.unmarked(jobs.letters.partition, &jobs.unfinished)?;
                Some((id.clone(), Change::Whole(ledger)))
            }));
            for (id, change) in changed {
                self.redrives.log(id, Some(change), &mut self.next);
            }
        }
    }

    /// Must be called before a group's queues are deleted. The ledgers outlive them, so they must
    /// tell a recreated queue all that it needs to know about its dead letters.
    pub(super) fn leave_letters(&mut self, is_deleted: impl Fn(&QueueId) -> bool) {
        self.give_back_letters(&is_deleted);

        let image = self.image.as_ref();
        if !image.is_some_and(|image| image.has(Feature::Discard)) {
            return;
        }
        let ledgers = self.work.ids().filter_map(|id| self.ledger_of(id));
        for id in Vec::from_iter(ledgers) {
            let letter_queue = QueueId::new(&id.group, id.dead_letter_topic);
            if is_deleted(&letter_queue) {
                let processed = self.work.processed(&letter_queue);
                self.redrives.keep_processed(id, processed, &mut self.next);
            }
        }
    }

    /// Exports the unfinished redriven jobs, as entries of their dead-letter topics. Skips topics
    /// for which `name_of` returns `None`.
    pub(super) fn export_redriven_jobs(
        &self,
        now: Mono,
        name_of: impl Fn(TopicId) -> Option<String>,
    ) -> Vec<Progress> {
        let mut all = Vec::new();
        for jobs in self.work.export_redriven(now, |_| true) {
            let topic = name_of(jobs.id.topic).and_then(|it| TopicName::try_from(it.as_str()).ok());
            let Some((topic, name)) = topic.zip(name_of(jobs.letters.topic)) else {
                continue;
            };

            let mut ranges = jobs.unfinished.spans().chunks(QUEUE_RANGES_MAX);
            let mut retries = jobs.retries.into_iter();
            for part in FIRST_JOBS_PART.. {
                let mut letters = RedrivenLetters::new(topic.clone(), Marks::default());
                letters.unfinished = Marks::default().with(ranges.next().unwrap_or_default());
                let place = (name.as_str(), jobs.letters.partition);
                let mut progress = entry(&jobs.id.group, place, part, letters);
                progress.retries = retries.next().unwrap_or_default();
                if !progress.has_redriven_jobs() {
                    break;
                }
                all.push(progress);
            }
        }
        all
    }

    /// Imports the unfinished redriven jobs in an entry of the dead-letter topic `letters`.
    pub(super) fn import_redriven_jobs(
        &mut self,
        now: Mono,
        (group, topic): (&GroupId, &TopicName),
        letters: TopicId,
        saved: &Progress,
    ) -> Result<(), GroupError> {
        // The sender has seen the topic, so this broker's image is behind.
        let topic = self.topic_named(topic.as_str());
        let id = QueueId::new(group, topic.ok_or(GroupError::Unavailable)?);
        if self.work.has_other_letters(&id, letters) {
            return Err(GroupError::NotEmpty);
        }

        let (positions, next) = (&mut self.positions, &mut self.next);
        self.work
            .import_redriven(now, (&id, letters), saved, positions, next);
        Ok(())
    }
}

/// Returns a backup's entry about a queue's dead letters in one partition of a topic.
fn entry(
    group: &GroupId,
    (topic, partition): (&str, u32),
    part: u32,
    letters: RedrivenLetters,
) -> Progress {
    let mut progress = Progress::default();
    progress.topic = topic.to_owned();
    progress.partition = partition;
    progress.part = part;
    progress.group_id = Some(group.clone());
    progress.committed = -1;
    progress.redriven = Some(letters);
    progress
}

#[derive(Debug, Default)]
pub(super) struct Ledgers(BTreeMap<LedgerId, Ledger>);

impl Ledgers {
    pub(super) fn replay(&mut self, id: LedgerId, change: Option<Change>) {
        match change {
            Some(change) => self.0.entry(id).or_default().apply(change),
            None => drop(self.0.remove(&id)),
        }
    }

    /// Applies a change to the redrive ledger `id`, and returns the log record of that change. If
    /// `change` is `None`, the ledger is deleted.
    fn change(&mut self, id: LedgerId, change: Option<Change>) -> Record {
        let record = records::of_redrive(&id, change.as_ref());
        self.replay(id, change);
        record
    }

    /// Forgets the dead letters that their topics have lost, and returns the log records of that.
    pub(super) fn rewind(&mut self, ends: &LostEnds) -> Vec<Record> {
        let mut changed = Vec::new();
        for (id, ledger) in &self.0 {
            let topic = id.dead_letter_topic;
            let rewound =
                ledger.rewound(|partition| ends.get(&TopicPartition { topic, partition }).copied());
            if rewound != *ledger {
                changed.push((id.clone(), rewound));
            }
        }

        let replace = |(id, ledger)| self.change(id, Some(Change::Whole(ledger)));
        changed.into_iter().map(replace).collect()
    }

    /// Returns log records from which all ledgers can be rebuilt.
    pub(super) fn all(&self) -> impl Iterator<Item = Record> {
        self.0
            .iter()
            .map(|(id, ledger)| records::of_redrive(id, Some(&Change::Whole(ledger.clone()))))
    }

    /// Deletes each ledger whose id satisfies `gone`. Returns a tombstone for each, to be appended
    /// to the coordinator's log.
    pub(super) fn forget(&mut self, gone: impl Fn(&LedgerId) -> bool) -> Vec<Record> {
        let ids: Vec<LedgerId> = self.0.keys().filter(|id| gone(id)).cloned().collect();
        ids.into_iter().map(|id| self.change(id, None)).collect()
    }

    pub(super) fn redriven_or_discarded(&self, id: &LedgerId, partition: u32) -> Marks {
        let ledger = self.0.get(id);
        ledger.map_or_else(Marks::default, |it| it.redriven_or_discarded(partition))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&LedgerId, &Ledger)> {
        self.0.iter()
    }

    /// Records dead letters that workers have `processed` as discarded, which a redrive treats alike.
    fn keep_processed(&mut self, id: LedgerId, processed: Vec<(u32, Marks)>, next: &mut Round) {
        let empty = Ledger::default();
        let ledger = self.0.get(&id).unwrap_or(&empty);
        let not_redriven = |(at, marks): (u32, Marks)| (at, marks.without(&ledger.marks_of(at)));

        // If the ranges do not fit, those dead letters become pending, which loses nothing.
        let change = ledger.add_discarded(processed.into_iter().map(not_redriven).collect());
        self.log(id, change.unwrap_or_default(), next);
    }

    /// Exports the ranges of redriven and discarded dead letters for a backup. A ledger yields one
    /// `Progress` entry per partition of its dead-letter topic, and one with the hashes of its
    /// redriven failures. Skips a ledger if `name_of` returns `None` for that topic.
    pub(super) fn export(&self, name_of: impl Fn(TopicId) -> Option<String>) -> Vec<Progress> {
        let mut all = Vec::new();
        for (id, ledger) in &self.0 {
            let Some(name) = name_of(id.dead_letter_topic) else {
                continue;
            };
            for partition in ledger.partitions() {
                let mut letters =
                    RedrivenLetters::new(id.topic.clone(), ledger.marks_of(partition));
                letters.discarded = ledger.discarded_of(partition);
                all.push(entry(&id.group, (&name, partition), 0, letters));
            }

            // The hashes belong to no partition, and outlive the ranges. As a later part, they are
            // not sent to clients of release 0.4.0.
            let mut letters = RedrivenLetters::new(id.topic.clone(), Marks::default());
            letters.failures = ledger.failures();
            if !letters.failures.is_empty() {
                all.push(entry(&id.group, (&name, 0), FAILURES_PART, letters));
            }
        }
        all
    }

    fn decide(&self, id: &LedgerId, operation: Operation) -> (RedriveReply, Option<Change>) {
        let empty = Ledger::default();
        self.0.get(id).unwrap_or(&empty).decide(operation)
    }

    fn log(&mut self, id: LedgerId, change: Option<Change>, next: &mut Round) {
        if change.is_some() {
            next.records.push(self.change(id, change));
        }
    }

    /// Imports the ranges of redriven and discarded dead letters from a backup, for one partition of
    /// a dead-letter topic, and the hashes of redriven failures. They are merged with those that the
    /// ledger already has.
    pub(super) fn import(
        &mut self,
        group: &GroupId,
        dead_letters: TopicPartition,
        saved: &RedrivenLetters,
        next: &mut Round,
    ) -> Result<(), TooManyRanges> {
        let id = LedgerId {
            group: group.clone(),
            topic: saved.topic.clone(),
            dead_letter_topic: dead_letters.topic,
        };
        let empty = Ledger::default();
        let ledger = self.0.get(&id).unwrap_or(&empty);

        let partition = dead_letters.partition;
        let redriven = ledger.import(partition, &saved.ranges)?;
        let discarded = ledger.add_discarded(vec![(partition, saved.discarded.clone())])?;
        // This change replaces the whole ledger, so it must be applied first.
        let failures = ledger.import_failures(&saved.failures);
        for change in [failures, redriven, discarded].into_iter().flatten() {
            next.records.push(self.change(id.clone(), Some(change)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
