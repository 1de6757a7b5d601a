//! The follower's rules: which leader to accept, what to append, what to truncate, and what to
//! acknowledge.

use super::log::Log;
use super::replica::{Completeness, Duty};
use super::{Action, Replicas, RequestId, WriteId};
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};
use crate::invariants::Invariant;
use crate::peer::messages::{ReplicateItem, ReplicateOutcome, ReplicateReply, ReplicateRequest};
use crate::record::Batch;
use crate::rules::{Rules, Weakening};
use std::borrow::Cow;

/// What must be done to a log before an item's batches can be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    Nothing,
    Truncate(Offset),
    Reset(Offset),
}

impl Replicas {
    /// Handles a leader's request. The response is sent once everything that it acknowledges is
    /// synced.
    pub(super) fn receive(&mut self, id: RequestId, from: BrokerId, request: &ReplicateRequest) {
        let is_current = self.is_current(from, request);

        let mut awaited_write: Option<WriteId> = None;
        let mut outcomes = Vec::with_capacity(request.items.len());
        for item in &request.items {
            let outcome = if is_current {
                self.receive_item(from, item)
            } else {
                ReplicateOutcome::Unknown
            };

            // Even an item that adds nothing may acknowledge records of an earlier write that is
            // not synced yet.
            if matches!(outcome, ReplicateOutcome::Matched { .. })
                && let Some(replica) = self.replicas.get(&item.partition)
            {
                awaited_write = awaited_write.max(replica.log.waits_for());
            }
            outcomes.push(outcome);
        }

        let reply = ReplicateReply {
            broker_epoch: self.registered.unwrap_or(BrokerEpoch(0)),
            outcomes,
        };
        match awaited_write.filter(|write| !self.writes.is_synced(*write)) {
            Some(write) => self.writes.respond_after(write, id, reply),
            None => self.out.rest.push(Action::Answer { id, reply }),
        }
    }

    /// Returns whether the sender and the addressed receiver are both the currently registered
    /// processes. An older process of the sender may no longer lead anything, and a request for an
    /// older process of this broker was meant for a different log.
    fn is_current(&self, from: BrokerId, request: &ReplicateRequest) -> bool {
        let Some(image) = self.image.as_ref().filter(|_| self.registered.is_some()) else {
            return false;
        };

        // A newer sender is accepted, because this broker's image may lag.
        let sender = image.brokers.get(&from);
        let is_sender_current =
            sender.is_some_and(|entry| entry.broker_epoch <= request.from_epoch);
        let is_receiver_current = self.registered == Some(request.to_epoch);

        (is_sender_current && is_receiver_current) || self.rules.without(Weakening::NoBrokerEpoch)
    }

    /// Checks that an item comes from the partition's newest leader, and then follows it.
    fn receive_item(&mut self, from: BrokerId, item: &ReplicateItem) -> ReplicateOutcome {
        let entry = self.entry(item.partition);
        let in_isr = entry.is_some_and(|entry| entry.isr.contains(&self.config.me));
        let image_names_other_leader = entry.is_some_and(|entry| {
            entry.leader_epoch == item.leader_epoch
                && entry.leader.is_some_and(|leader| leader != from)
        });

        let Some(replica) = self.replicas.get(&item.partition) else {
            return ReplicateOutcome::Unknown;
        };
        if matches!(replica.duty, Duty::Offline) || !is_contiguous(item) {
            return ReplicateOutcome::Unknown;
        }

        // A replaced leader must commit nothing more. The response makes it step down.
        let known_epoch = replica.log.leader_epoch;
        let leads = replica.leading().is_some();
        let checks_epoch = leads || !self.rules.without(Weakening::IgnoreLeaderEpoch);
        if item.leader_epoch < known_epoch && checks_epoch {
            return ReplicateOutcome::Fenced {
                leader_epoch: known_epoch,
            };
        }

        // An epoch has only one leader (R4).
        if image_names_other_leader || (leads && item.leader_epoch == known_epoch) {
            let detail = format!(
                "{from} claims to lead epoch {}, but another broker is its leader",
                item.leader_epoch
            );
            self.alarm(Invariant::R4, item.partition, detail);
            return ReplicateOutcome::Unknown;
        }

        if item.leader_epoch > known_epoch {
            self.set_duty(item.partition, Duty::Follower, Some(from));
            self.adopt(item.partition, item.leader_epoch);
        }

        self.follow(item, in_isr)
    }

    /// Appends the new batches of an item from the current leader.
    fn follow(&mut self, item: &ReplicateItem, in_isr: bool) -> ReplicateOutcome {
        let rules = self.rules;
        if let Some(replica) = self.replicas.get_mut(&item.partition)
            && replica.completeness == Completeness::Unknown
        {
            // Until this process has responded, the leader starts its items at the log end that it
            // had when it learned of this process. So this log is complete once it matches the
            // leader's log up to `item.from`.
            replica.completeness = Completeness::OnceMatched(item.from);
        }

        let Some(replica) = self.replicas.get(&item.partition) else {
            return ReplicateOutcome::Unknown;
        };
        let log = &replica.log;
        if let Some(offset) = replaced_offset(log, item) {
            return self.refuse_other_records(item, offset);
        }

        // The follower discards its log and starts over if the logs disagree and the leader has no
        // older records to compare. This happens if this log ends before the leader's log start, or
        // holds different records at that offset.
        let logs_agree = agrees(log, item, rules);
        let starts_over = !logs_agree && item.from <= item.log_start;
        if !logs_agree && !starts_over {
            return diverged(log, item, rules);
        }

        let has_lost_records = !replica.is_complete() && log.high_watermark < item.from;
        if starts_over && in_isr && !has_lost_records {
            // An in-sync replica holds all committed records, so its log cannot end below the
            // leader's log start. This image shows the replica as in sync, so either the image is
            // stale or something is very wrong. In both cases, delete nothing.
            return ReplicateOutcome::Unknown;
        }

        // Skip what the log already holds. The leader resends an item whose response was lost, and
        // only a real conflict may truncate the log.
        let is_held = |batch: &&Batch| !starts_over && holds(log, batch, rules);
        let held = item.batches.iter().take_while(is_held).count();
        let mut new = Cow::from(&item.batches[held..]);
        if !starts_over
            && let Some(first) = new.first()
            && let Some(rest) = missing_part_of_gap(log, first)
        {
            new.to_mut()[0] = rest;
        }

        if !self.has_space_for(item.partition) && (starts_over || !new.is_empty()) {
            return self.follow_on_full_disk(item, starts_over, held);
        }

        let cut = match new.first() {
            None | Some(_) if starts_over => Cut::Reset(item.from),
            None => Cut::Nothing,
            Some(first) => match cut_for(log, first) {
                Ok(cut) => cut,
                Err(offset) => return self.refuse_other_records(item, offset),
            },
        };

        if in_isr && !new.is_empty() {
            self.published_at = Some(self.now);
        }
        self.append_from_leader(item.partition, cut, &new);
        self.acknowledge_item(item)
    }

    /// Raises an alarm and rejects the item, because this log has committed records that differ
    /// from the leader's.
    fn refuse_other_records(&mut self, item: &ReplicateItem, offset: Offset) -> ReplicateOutcome {
        let high_watermark = self
            .replicas
            .get(&item.partition)
            .map_or(0, |replica| replica.log.high_watermark);
        let detail = format!(
            "the leader of epoch {} and this replica have different records at offset {offset}, which is \
             below the high watermark {high_watermark}",
            item.leader_epoch
        );
        self.alarm(Invariant::R5, item.partition, detail);
        ReplicateOutcome::Unknown
    }

    /// Handles an item on a full volume. It appends no records, but applies the leader's deletions,
    /// which free disk space.
    fn follow_on_full_disk(
        &mut self,
        item: &ReplicateItem,
        starts_over: bool,
        held: usize,
    ) -> ReplicateOutcome {
        if starts_over {
            self.append_from_leader(item.partition, Cut::Reset(item.from), &[]);
        }

        let held_part = ReplicateItem {
            batches: item.batches[..held].to_vec(),
            ..item.clone()
        };
        self.acknowledge_item(&held_part);
        ReplicateOutcome::Full
    }

    /// Stages a cut of the log, followed by new batches.
    fn append_from_leader(&mut self, partition: TopicPartition, cut: Cut, new: &[Batch]) {
        // A write cuts the log before it appends. Batches that are already staged must therefore
        // go into a write of their own, or they would survive the cut.
        if cut != Cut::Nothing && self.writes.appends(partition) {
            self.issue_write();
        }
        if cut == Cut::Nothing && new.is_empty() {
            return;
        }

        let write_id = self.writes.id();
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let log = &mut replica.log;
        let write = self.writes.stage(partition, log);

        match cut {
            Cut::Nothing => {}
            Cut::Truncate(to) => {
                log.truncate(write_id, to);
                self.receipts.truncate(partition, to);
                write.truncate_to = Some(to);
            }
            Cut::Reset(at) => {
                log.reset(write_id, at);
                self.receipts.truncate(partition, 0);
                write.reset_to = Some(at);
            }
        }

        for batch in new {
            // A gap batch whose beginning was cut off still carries the receipts of the removed
            // part. This log already holds that part, so skip those receipts.
            for receipts in batch.receipts() {
                if receipts.base_offset >= batch.base_offset() {
                    let stored = self.receipts.enter(self.now, partition, receipts.clone());
                    write.receipts.push(stored);
                }
            }
            log.append(write_id, write, &batch.clone().with_receipts(&[]));
        }
    }

    /// Acknowledges the range that the item showed to match, and adopts the leader's high watermark
    /// and log start.
    fn acknowledge_item(&mut self, item: &ReplicateItem) -> ReplicateOutcome {
        let Some(replica) = self.replicas.get_mut(&item.partition) else {
            return ReplicateOutcome::Unknown;
        };
        let log = &mut replica.log;

        // Do not acknowledge this log's own end. After the matched range, it may hold uncommitted
        // records from an older leader.
        let verified_end = item.batches.last().map_or(item.from, Batch::end_offset);
        let match_end = if self.rules.without(Weakening::AckOwnLogEnd) {
            log.end
        } else {
            verified_end
        };

        // For the same reason, only matched records count as committed.
        let committed = item.high_watermark.min(verified_end);
        if committed > log.high_watermark {
            log.high_watermark = committed;
            self.moved.insert(item.partition);
            self.changed_views.insert(item.partition);
        }

        // The log start is never above the high watermark (T1).
        let log_start = item.log_start.min(log.high_watermark);
        if log_start > log.start {
            log.start = log_start;
            log.epochs.forget_below(log_start);
            self.writes.stage(item.partition, log);
            self.changed_views.insert(item.partition);
        }

        self.note_verified(item.partition, verified_end);
        ReplicateOutcome::Matched { match_end }
    }

    /// Reports a violated invariant, at most once per replica and leader epoch.
    fn alarm(&mut self, id: Invariant, partition: TopicPartition, detail: String) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        if !replica.alarmed {
            replica.alarmed = true;
            self.out.rest.push(Action::Alarm {
                id,
                partition,
                detail,
            });
        }
    }
}

fn is_contiguous(item: &ReplicateItem) -> bool {
    let mut end = item.from;
    for batch in &item.batches {
        if batch.base_offset() != end {
            return false;
        }
        end = batch.end_offset();
    }
    true
}

/// Checks whether records that this log has already trimmed were replaced on the leader. If so,
/// returns an offset below this log's start at which the leader has a record of a newer epoch. All
/// trimmed records were committed, so only an unclean election can have replaced them.
fn replaced_offset(log: &Log, item: &ReplicateItem) -> Option<Offset> {
    if item.from > log.start {
        return None;
    }

    let last_trimmed = log.start.checked_sub(1)?;
    let trimmed_epoch = log.epochs.epoch_at(last_trimmed)?;
    if item.prev_epoch > trimmed_epoch {
        return Some(item.from.saturating_sub(1));
    }

    let replaces =
        |batch: &&Batch| batch.base_offset() < log.start && batch.leader_epoch() > trimmed_epoch;
    item.batches.iter().find(replaces).map(Batch::base_offset)
}

/// Returns whether this log equals the leader's log below the item's batches.
///
/// If two logs have the same epoch at an offset, they have the same record there and the same
/// records before it. All records below this log's start or high watermark are committed, and
/// therefore equal to the leader's. If the leader has deleted its earlier records, that proves
/// nothing about the records that this log holds at those offsets.
fn agrees(log: &Log, item: &ReplicateItem, rules: Rules) -> bool {
    if item.from > log.end {
        return false;
    }
    if item.from <= log.start || rules.without(Weakening::NoEpochSearch) {
        return true;
    }

    match item.prev_epoch {
        // The leader has deleted the previous record, and no longer knows its epoch.
        LeaderEpoch(0) => item.from <= log.high_watermark,
        known => log.epochs.epoch_at(item.from - 1) == Some(known),
    }
}

/// Returns where the newest epoch that both logs may share ends in this log.
fn diverged(log: &Log, item: &ReplicateItem, rules: Rules) -> ReplicateOutcome {
    if rules.without(Weakening::NoEpochSearch) {
        return ReplicateOutcome::Diverged {
            epoch: item.prev_epoch,
            end_offset: log.end,
        };
    }

    let (epoch, end_offset) = log
        .epochs
        .newest_up_to(item.prev_epoch, log.end)
        .unwrap_or((LeaderEpoch(0), log.start));
    ReplicateOutcome::Diverged { epoch, end_offset }
}

/// Returns whether the log already holds the batch. It is enough to check the epochs of the first
/// and last record. An epoch has only one writer, so two logs with the same epoch at an offset hold
/// the same batch there.
fn holds(log: &Log, batch: &Batch, rules: Rules) -> bool {
    if batch.end_offset() > log.end {
        return false;
    }
    if batch.end_offset() <= log.start || rules.without(Weakening::NoEpochSearch) {
        return true;
    }

    let has_same_epoch = |offset: Offset| log.epochs.epoch_at(offset) == Some(batch.leader_epoch());
    let first = batch.base_offset().max(log.start);
    let last = batch.end_offset() - 1;
    has_same_epoch(first) && has_same_epoch(last)
}

/// Returns the part of a gap batch that the log lacks, if the log already covers the earlier part
/// of the gap's offsets. In this log, that earlier part may still hold the original, uncompacted
/// batches.
fn missing_part_of_gap(log: &Log, gap: &Batch) -> Option<Batch> {
    let (epoch, end) = log.epochs.newest_up_to(gap.leader_epoch(), log.end)?;
    let ends_inside = gap.base_offset() < end && end < gap.end_offset();
    if !gap.is_gap() || epoch != gap.leader_epoch() || !ends_inside {
        return None;
    }

    Some(gap.clone().keeping_receipts(|gap| gap.gap_from(end)))
}

/// Returns what must be removed before the first new batch can be appended. Fails with the
/// conflicting offset if the removal would violate R5.
fn cut_for(log: &Log, first: &Batch) -> Result<Cut, Offset> {
    let base_offset = first.base_offset();
    if base_offset == log.end {
        return Ok(Cut::Nothing);
    }
    if log.is_empty() {
        // The log is empty, so a reset loses nothing. The log then starts at one of the leader's
        // batches.
        return Ok(Cut::Reset(base_offset));
    }
    if base_offset < log.high_watermark {
        return Err(base_offset);
    }
    Ok(Cut::Truncate(base_offset))
}
