//! The follower's rules: which leader to accept, what to append, what to truncate, and what to
//! acknowledge.

use super::log::Log;
use super::replica::{Completeness, Duty, Replica};
use super::{Action, Replicas, RequestId};
use crate::compaction::expiry::Expiry;
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};
use crate::invariants::Invariant;
use crate::mirror::Mode;
use crate::peer::messages::{ReplicateItem, ReplicateOutcome, ReplicateReply, ReplicateRequest};
use crate::record::Batch;
use crate::rules::{Rules, Weakening};
use std::borrow::Cow;

/// What must be removed from a follower's log before the leader's batches can be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    Nothing,
    Truncate(Offset),
    /// Empties the log, so that it continues at an offset. The receipts below `matched` stay.
    Reset {
        at: Offset,
        matched: Offset,
    },
}

impl Cut {
    fn start_over(item: &ReplicateItem) -> Self {
        let matched = item.skipped.as_ref().map_or(0, |skipped| skipped.from);
        Self::Reset {
            at: item.from,
            matched: matched.min(item.from),
        }
    }
}

impl Replicas {
    /// Sets the time of the next replication requests, in milliseconds since the Unix epoch.
    pub fn set_received_ms(&mut self, now_ms: i64) {
        self.received_ms = now_ms;
    }

    /// Handles a replication request from a leader. The response is sent only after all records
    /// that it acknowledges are synced to disk.
    pub(super) fn receive(&mut self, id: RequestId, from: BrokerId, request: &ReplicateRequest) {
        let is_current = self.is_current(from, request);

        let mut awaited = Vec::new();
        let mut outcomes = Vec::with_capacity(request.items.len());
        for item in &request.items {
            let outcome = if is_current {
                self.receive_item(from, item)
            } else {
                ReplicateOutcome::Unknown
            };

            // Wait for the log's pending write even if this request added no records. The response
            // may acknowledge records from an earlier request that are not synced yet.
            if matches!(outcome, ReplicateOutcome::Matched { .. })
                && let Some(replica) = self.replicas.get(&item.partition)
                && let Some(write) = replica.log.waits_for()
            {
                awaited.push((item.partition, write));
            }
            outcomes.push(outcome);
        }

        let reply = ReplicateReply {
            broker_epoch: self.registered.unwrap_or(BrokerEpoch(0)),
            outcomes,
        };
        if awaited.is_empty() {
            self.out.rest.push(Action::Answer { id, reply });
        } else {
            self.writes.respond_after(awaited, id, reply);
        }
    }

    /// Returns whether a replication request comes from the sender's current process and is
    /// addressed to this broker's current process.
    ///
    /// If the sender has restarted, its old process no longer leads any partition. If this broker
    /// has restarted, a request to its old process relies on outdated information about its log.
    fn is_current(&self, from: BrokerId, request: &ReplicateRequest) -> bool {
        let Some(image) = self.image.as_ref().filter(|_| self.registered.is_some()) else {
            return false;
        };

        // Also accept a sender whose broker epoch is newer than the epoch in the image, because
        // this broker's image may be out of date.
        let sender = image.brokers.get(&from);
        let is_sender_current =
            sender.is_some_and(|entry| entry.broker_epoch <= request.from_epoch);
        let is_receiver_current = self.registered == Some(request.to_epoch);

        (is_sender_current && is_receiver_current) || self.rules.without(Weakening::NoBrokerEpoch)
    }

    /// Handles one partition's part (an item) of a replication request. Checks that the sender is
    /// the partition's newest leader, and then applies the item to the log.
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

        // Reject a leader with an outdated epoch, so that it cannot commit any more records. The
        // `Fenced` response makes that leader step down.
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

        // A log must not join the ISR before it is known which of its records are lost.
        let entry = self.entry(item.partition);
        if !in_isr && entry.is_some_and(|entry| entry.losses.is_suspected()) {
            return ReplicateOutcome::Unknown;
        }
        self.follow(item, in_isr)
    }

    /// Applies one partition's part (an item) of a replication request from the current leader.
    /// Appends the batches that this log does not have yet.
    fn follow(&mut self, item: &ReplicateItem, in_isr: bool) -> ReplicateOutcome {
        debug_assert!(is_contiguous(item), "only contiguous batches are copied");

        let rules = self.rules;
        if let Some(replica) = self.replicas.get_mut(&item.partition)
            && replica.completeness == Completeness::Unknown
        {
            // This is the current leader's first request since this broker restarted, and the
            // restart may have lost records. The leader starts sending from the log end that it had
            // when it learned of the restart. So any lost records lie below `item.from`, and the
            // log is complete once it matches the leader's log up to there.
            replica.completeness = Completeness::OnceMatched(item.from);
        }

        let Some(replica) = self.replicas.get(&item.partition) else {
            return ReplicateOutcome::Unknown;
        };
        let log = &replica.log;
        if let Some(offset) = replaced_offset(log, item) {
            return self.refuse_other_records(item, offset);
        }

        // The logs disagree at the leader's log start if this log ends before that offset or has
        // different records there. The leader has no older records to compare, so the follower must
        // then discard its log and start over.
        let logs_agree = agrees(log, item, rules);
        let starts_over = !logs_agree && item.from <= item.log_start;
        if !logs_agree && !starts_over {
            // A leader that knows nothing of this log begins with such a request. It may have
            // dropped this replica for a while, in images that this broker has not seen.
            let outcome = diverged(log, item, rules);
            self.set_tracked(item.partition, false);
            return outcome;
        }

        let has_lost_records = !replica.is_complete() && log.high_watermark < item.from;
        if starts_over && in_isr && !has_lost_records {
            // Refuse to discard the log of an in-sync replica. Such a replica holds all committed
            // records, so its log should never end below the leader's log start. Either this
            // broker's image is out of date and the replica is no longer in sync, or there is a
            // serious bug. In both cases it is safer to delete nothing.
            return ReplicateOutcome::Unknown;
        }

        // Skip the batches that the log already holds. The leader sends batches again if a response
        // was lost, and such a retry must not truncate the log.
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
            None | Some(_) if starts_over => Cut::start_over(item),
            None => match self.lost_suffix(log, item).filter(|_| !in_isr) {
                Some(from) if from < log.high_watermark => {
                    return self.refuse_other_records(item, from);
                }
                Some(from) => Cut::Truncate(from),
                None => Cut::Nothing,
            },
            Some(first) => match cut_for(log, first) {
                Ok(cut) => cut,
                Err(offset) => return self.refuse_other_records(item, offset),
            },
        };

        if starts_over || log.is_empty() {
            self.set_tracked(item.partition, true);
        } else if !replica.is_tracked && self.may_lack_deletions(item, &new) {
            self.empty_log(item.partition);
            return ReplicateOutcome::Diverged {
                epoch: LeaderEpoch(0),
                end_offset: 0,
            };
        }

        if in_isr && !new.is_empty() {
            self.published_at = Some(self.now);
        }
        self.append_from_leader(item.partition, cut, &new);
        self.learn_skipped_keys(item);
        self.acknowledge_item(item)
    }

    /// Returns the end of the item, if `log` continues there with records that the partition has lost.
    /// They conflict with nothing until the leader appends. But if the log joined the ISR, readers
    /// could get them again, and would then skip the new records at their offsets (G4).
    fn lost_suffix(&self, log: &Log, item: &ReplicateItem) -> Option<Offset> {
        let end = item.batches.last().map_or(item.from, Batch::end_offset);
        let losses = &self.entry(item.partition)?.losses;
        let is_lost = end < log.end && losses.end_after(log.epoch_before(log.end)) == Some(end);
        is_lost.then_some(end)
    }

    fn set_tracked(&mut self, partition: TopicPartition, is_tracked: bool) {
        if let Some(replica) = self.replicas.get_mut(&partition)
            && replica.is_tracked != is_tracked
        {
            replica.is_tracked = is_tracked;
            self.changed_views.insert(partition);
        }
    }

    /// Returns whether [`Self::may_lack_deletions`] could still make a log start over.
    pub(super) fn may_start_over(&self, partition: TopicPartition, replica: &Replica) -> bool {
        let is_untracked = matches!(replica.duty, Duty::Follower) && !replica.is_tracked;
        if !is_untracked || replica.log.is_empty() || self.rules.without(Weakening::OldLogRead) {
            return false;
        }
        let image = self.image.as_ref();
        let topic = image.and_then(|image| image.topics.get(&partition.topic));
        let Some((topic, entry)) = topic.zip(self.entry(partition)) else {
            return false;
        };

        // Without a leader, this log may be the only one that anybody can still read.
        let me = self.config.me;
        let is_in_sync = entry.isr.contains(&me) && replica.is_complete();
        let may_be_old = Expiry::of(topic).was_ever_compacted() || entry.adding.contains(&me);
        may_be_old && !is_in_sync && entry.leader.is_some()
    }

    /// Returns whether compaction may have removed tombstones or markers from the `new` batches,
    /// which this log lacks. It must then start over, because its records may need them (C1).
    ///
    /// Only committed batches count. No leader relies on a log that lacks one, so emptying it
    /// endangers no acknowledged record (R1).
    fn may_lack_deletions(&self, item: &ReplicateItem, new: &[Batch]) -> bool {
        let is_thinned = |it: &&Batch| it.is_sparse() && it.base_offset() < item.high_watermark;
        let Some(oldest) = new.iter().find(is_thinned) else {
            return false;
        };
        let image = self.image.as_ref();
        let topic = image.and_then(|image| image.topics.get(&item.partition.topic));
        let Some(topic) = topic.filter(|_| !self.rules.without(Weakening::AnyLogContinued)) else {
            return false;
        };

        // Nobody waited for a replica that was removed, whatever the topic's settings were then.
        // The gaps of a mirror without compaction only stand for its source's markers.
        let expiry = Expiry::of(topic);
        let entry = self.entry(item.partition);
        if entry.is_some_and(|entry| entry.adding.contains(&self.config.me)) {
            return expiry.was_ever_compacted() || topic.mirroring.mode != Mode::Mirror;
        }

        // The others have waited for this replica, unless its volume is an old copy, or they ran
        // 0.4.0. Even then, nothing young is removed.
        expiry.was_ever_compacted()
            && oldest.base_timestamp_ms() <= expiry.expired_ms(self.received_ms)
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

    /// Handles one partition's part of a replication request while the disk is full. No records are
    /// appended, but the leader's deletions are applied, because they free disk space.
    fn follow_on_full_disk(
        &mut self,
        item: &ReplicateItem,
        starts_over: bool,
        held: usize,
    ) -> ReplicateOutcome {
        if starts_over {
            self.append_from_leader(item.partition, Cut::start_over(item), &[]);
        }

        let held_part = ReplicateItem {
            batches: item.batches[..held].to_vec(),
            ..item.clone()
        };
        self.acknowledge_item(&held_part);
        ReplicateOutcome::Full
    }

    /// Truncates or resets the log as `cut` specifies, and then appends the `new` batches. Both
    /// changes are added to the pending disk write.
    fn append_from_leader(&mut self, partition: TopicPartition, cut: Cut, new: &[Batch]) {
        // Within one disk write, truncation is applied before appends. If the pending write already
        // appends batches to this partition, issue it now. Otherwise those batches would be written
        // after the truncation that should remove them.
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
        debug_assert!(
            replica.leading().is_none(),
            "R4: a leader does not copy records from another broker"
        );
        let log = &mut replica.log;
        let write = self.writes.stage(partition, log);
        debug_assert!(
            cut == Cut::Nothing || write.batches.is_empty(),
            "within a write, truncation precedes all appends"
        );

        match cut {
            Cut::Nothing => {}
            Cut::Truncate(to) => {
                log.truncate(write_id, to);
                self.receipts.truncate(partition, to);
                write.truncate_to = Some(to);
            }
            Cut::Reset { at, matched } => {
                log.reset(write_id, at);
                self.receipts.truncate(partition, matched);
                write.reset_to = Some(at);
            }
        }

        for batch in new {
            // Store the batch's deduplication receipts, except those for offsets before the batch.
            // Only a gap batch (a placeholder for compacted records) can have such receipts.
            // `missing_part_of_gap` removes the offsets that this log already holds from a gap
            // batch, but keeps all of its receipts.
            for receipts in batch.receipts() {
                if receipts.base_offset >= batch.base_offset()
                    && !self.rules.without(Weakening::ReceiptsNotReplicated)
                {
                    let stored = self.receipts.enter(self.now, partition, receipts.clone());
                    write.receipts.push(stored);
                }
            }
            log.append(write_id, write, &batch.clone().with_receipts(&[]));
        }
    }

    /// Acknowledges the records up to the end of the item's batches, which are now known to match
    /// the leader's log. Also adopts the leader's high watermark and log start.
    fn acknowledge_item(&mut self, item: &ReplicateItem) -> ReplicateOutcome {
        let Some(replica) = self.replicas.get_mut(&item.partition) else {
            return ReplicateOutcome::Unknown;
        };
        let log = &mut replica.log;

        // Acknowledge only up to the end of the leader's batches, not up to the end of this log.
        // Beyond those batches, this log may hold uncommitted records from an older leader.
        let verified_end = item.batches.last().map_or(item.from, Batch::end_offset);
        debug_assert!(
            verified_end <= log.end,
            "R1: a follower acknowledges only offsets that its log has reached"
        );
        debug_assert!(
            item.leader_epoch == log.leader_epoch
                || self.rules.without(Weakening::IgnoreLeaderEpoch),
            "a follower acknowledges only to the leader of its epoch"
        );
        let match_end = if self.rules.without(Weakening::AckOwnLogEnd) {
            log.end
        } else {
            verified_end
        };

        // Do not advance the high watermark beyond the records that are known to match the leader's
        // log. Later records in this log may be uncommitted records from an older leader.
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

        if !replica.is_tracked {
            replica.is_tracked = verified_end >= item.high_watermark;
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

/// Returns an offset below this log's start at which the leader has a different record, from a
/// newer epoch. This log deleted only committed records, so such an offset can exist only after an
/// unclean election.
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

/// Returns whether this log matches the leader's log below `item.from`, where the leader's batches
/// start.
///
/// It is enough to compare the epoch of the record before `item.from`. If two logs have the same
/// epoch at an offset, they have the same records up to and including that offset.
///
/// Records below this log's start or high watermark are committed, so they always match the
/// leader's records. Later records cannot be assumed to match, even if the leader has already
/// deleted its own records at those offsets.
fn agrees(log: &Log, item: &ReplicateItem, rules: Rules) -> bool {
    if item.from > log.end {
        return false;
    }
    if item.from <= log.start || rules.without(Weakening::NoEpochSearch) {
        return true;
    }

    match item.prev_epoch {
        // Epoch 0 means that the leader has deleted the record before `item.from`, and no longer
        // knows its epoch. The logs are then known to match only if that record is committed.
        LeaderEpoch(0) => item.from <= log.high_watermark,
        known => log.epochs.epoch_at(item.from - 1) == Some(known),
    }
}

/// Returns the response for a log that does not match the leader's log. It names the newest leader
/// epoch that both logs may have in common, and the offset at which that epoch ends in this log.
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

/// Returns whether the log already holds the batch. It is enough to compare the leader epochs at
/// the batch's first and last offsets. Only one leader writes in each epoch, so two logs with the
/// same epoch at an offset hold the same batch there.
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

/// If this log ends partway through the offsets of a gap batch, returns the rest of that batch. A
/// gap batch is the placeholder for records that the leader has compacted away. This log may still
/// hold the original records for the first part of the gap.
fn missing_part_of_gap(log: &Log, gap: &Batch) -> Option<Batch> {
    let (epoch, end) = log.epochs.newest_up_to(gap.leader_epoch(), log.end)?;
    let ends_inside = gap.base_offset() < end && end < gap.end_offset();
    if !gap.is_gap() || epoch != gap.leader_epoch() || !ends_inside {
        return None;
    }

    Some(gap.clone().keeping_receipts(|gap| gap.gap_from(end)))
}

/// Returns what must be removed from the log before the batch `first` can be appended. Committed
/// records must never be truncated (R5). If that would be necessary, fails with the batch's first
/// offset.
fn cut_for(log: &Log, first: &Batch) -> Result<Cut, Offset> {
    let base_offset = first.base_offset();
    if base_offset == log.end {
        return Ok(Cut::Nothing);
    }
    if log.is_empty() {
        // The log is empty, so nothing is lost by restarting it at the first offset of the leader's
        // batch.
        return Ok(Cut::Reset {
            at: base_offset,
            matched: base_offset,
        });
    }
    if base_offset < log.high_watermark {
        return Err(base_offset);
    }
    Ok(Cut::Truncate(base_offset))
}
