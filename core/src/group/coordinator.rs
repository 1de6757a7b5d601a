//! The state machine that coordinates the groups of one partition of the internal topic.
//!
//! [`Groups`] owns the log. The state belongs to separate machines that share this log:
//!
//! | Machine | State |
//! |---|---|
//! | `members::Memberships` | members, sessions and assignments |
//! | `positions::Positions` | committed offsets |
//! | `pending::PendingOffsets` | offsets that wait for a transaction's marker |
//! | `work::Work` | work queues, their settings and their waiting workers |
//! | `selectors::Selectors` | stored topic names and patterns, with their default settings |
//! | `share_groups::ShareGroups` | the members of Kafka's share groups |
//! | `redrive::Ledgers` | the dead letters that have been redriven or discarded, also by deleted groups |
//! | `transactions::Transactions` | transactional ids |
//! | `expiry::Expiry` | how long groups have been idle |
//! | `stalls::Stalls` | how long groups have made no progress |
//! | `transfers::Transfers` | the parts of mirrored queues that are still arriving |
//! | `losses::FollowedLosses` | how far all of these have followed logs that lost their ends |
//!
//! `dispatch` passes each request to its machine, and has the rules that span machines. `patterns`
//! does the same for requests about a selector.
//!
//! Each decision is applied in memory immediately and appended to the log. One append is in flight
//! at a time, and requests that arrive in the meantime go into the next append. A response is held
//! until the state that it is based on is committed, so that a failover never reverts a response
//! (G2).
//!
//! The response to a read-only request is held until this broker has confirmed that it still leads
//! the partition. The confirmation must start after the request arrived. Without it, a new
//! coordinator might already have advanced the committed offsets.
//!
//! After a failed append, the contents of the log are unknown. The state machine then asks the
//! shell to replace it with a new state machine that replays the log.

mod backup;
mod compaction;
mod dead_letters;
mod dispatch;
mod emptied;
mod expiry;
mod losses;
mod members;
mod modes;
mod patterns;
mod pending;
mod places;
mod recreated;
mod redrive;
mod replay;
mod round;
mod selectors;
mod share_groups;
mod share_requests;
mod stalls;
mod transactions;
mod transfers;
mod usage;
mod work;

use super::positions::Positions;
use super::records::Record;
use super::redrive::Tallies;
use super::transactions::{Durations, Ending, TransactionalId};
use super::work::{DeadLetter, DeadLetterOutcome, Found, Peek};
use super::{GroupError, GroupReply, GroupRequest, Reader};
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::Image;
use crate::ids::{GroupId, Offset, TopicId, TopicPartition};
use crate::limits::{GROUP_PARTITIONS, GROUP_SESSION_MS, INBOX_MAX};
use crate::record::transaction::Marker;
use crate::rules::{Rules, Weakening};
use compaction::LogSize;
use emptied::Emptied;
use expiry::Expiry;
use losses::FollowedLosses;
use members::Memberships;
use pending::PendingOffsets;
pub use places::{Places, Standing};
use redrive::Ledgers;
use round::{HeldReply, Round};
use selectors::Selectors;
use share_groups::ShareGroups;
pub use stalls::Backlogs;
use stalls::Stalls;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use transactions::Transactions;
use transfers::Transfers;
use work::{QueueId, Work};

/// Returns the partition of the internal topic `__groups` that stores the state of `reader`, a
/// group or standalone consumer. That partition's leader is the reader's coordinator.
pub fn partition_of(reader: &Reader) -> u32 {
    let name = match reader {
        Reader::Group(group) => group.as_str(),
        Reader::Consumer(consumer) => consumer.as_str(),
        Reader::Anonymous => "",
    };
    crate::wire::client::partition_of_key(name.as_bytes(), GROUP_PARTITIONS)
}

/// An input to the coordinator's state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A request. It gets exactly one [`Action::Reply`] with the same ticket.
    Request {
        /// Identifies this request. The reply carries the same ticket.
        ticket: Ticket,
        request: GroupRequest,
    },
    /// The in-flight [`Action::Append`] or [`Action::Confirm`] has completed.
    Settled {
        /// `true` if the records are committed or leadership is confirmed. `false` if the outcome
        /// is unknown.
        sure: bool,
        /// The offset of the snapshot's first record. Set only if the append was committed and
        /// included a snapshot of the coordinator's state.
        snapshot_at: Option<Offset>,
    },
    /// An [`Action::Peek`], which scans a partition's next records for a work queue, has completed.
    Peeked {
        /// The scan request that the completed `Action::Peek` contained.
        peek: Peek,
        /// The result of the scan, or `None` if it failed.
        found: Option<Found>,
    },
    /// An [`Action::WriteDeadLetter`] has completed.
    DeadLetterWritten {
        /// The dead letter that the completed `Action::WriteDeadLetter` contained.
        dead_letter: DeadLetter,
        outcome: DeadLetterOutcome,
    },
    /// An [`Action::WriteMarkers`] has completed, and all markers are committed.
    MarkersWritten {
        /// The transactional id that the completed `Action::WriteMarkers` contained.
        id: TransactionalId,
        /// The commit or abort marker that the completed `Action::WriteMarkers` contained.
        marker: Marker,
    },
    /// A timer tick. The broker code around this state machine (the shell) must send it several
    /// times a second while [`Groups::is_timed`] is true.
    Tick,
    /// The cluster metadata has changed. If the new image also deletes topics, the caller must send
    /// this input before the corresponding [`Input::Deleted`].
    Metadata(Arc<Image>),
    /// Topics were deleted, so no group reads them any more.
    Deleted { topics: BTreeSet<TopicId> },
    /// A partition's records below `log_start` are deleted, and a group's work queue may not have
    /// noticed. See [`Standing::is_overstated`].
    Trimmed {
        group: GroupId,
        place: TopicPartition,
        log_start: Offset,
    },
    /// What the broker has read of the [`Groups::dead_letter_topics`].
    Tallies(Arc<Tallies>),
    /// Where work waits for the groups now. The shell samples that every few seconds.
    Backlogs(Backlogs),
}

/// An action that the broker code around this state machine (the shell) must perform. Actions must
/// be performed in the order in which they are returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Append these records to the partition in order, with `acks=all`. Then send
    /// [`Input::Settled`].
    Append {
        /// Keys and values. A record without a value is a tombstone that deletes the key.
        records: Vec<Record>,
        /// A snapshot of the full state, to append after `records` in separate batches. Usually
        /// empty.
        snapshot: Vec<Record>,
    },
    /// Delete the log records below the offset `to`, where a snapshot of the full state begins.
    /// Those records are either repeated in the snapshot or obsolete.
    Trim {
        /// The first offset of the newest committed snapshot.
        to: Offset,
    },
    /// Confirm that every in-sync replica still accepts this broker as the leader. Then send
    /// [`Input::Settled`].
    Confirm,
    /// Query a partition's leader for the records that are available to a work queue. Then send
    /// [`Input::Peeked`].
    Peek(Peek),
    /// Copy a record to the dead-letter topic. Then send [`Input::DeadLetterWritten`].
    WriteDeadLetter(DeadLetter),
    /// Write the commit or abort markers of a transaction whose outcome is decided. Keep retrying
    /// for as long as this state machine exists. Then send [`Input::MarkersWritten`].
    WriteMarkers(Ending),
    /// Write to the audit log that an abandoned group was deleted.
    Expired(GroupId),
    /// Send the response to a request.
    Reply {
        /// The ticket that arrived with the request. It identifies the request that this reply
        /// belongs to.
        ticket: Ticket,
        result: Result<GroupReply, GroupError>,
    },
    /// Drop this state machine and replay the log, because the state in memory may differ from the
    /// log.
    Reload,
}

/// The coordinator's state machine for the groups that are stored in one partition of the internal
/// topic `__groups`.
#[derive(Debug, Default)]
pub struct Groups {
    members: Memberships,
    positions: Positions,
    pending: PendingOffsets,
    work: Work,
    selectors: Selectors,
    share_groups: ShareGroups,
    redrives: Ledgers,
    tallies: Arc<Tallies>,
    transactions: Transactions,
    expiry: Expiry,
    emptied: Emptied,
    stalls: Stalls,
    transfers: Transfers,
    losses: FollowedLosses,
    recreated_joins: recreated::RecreatedJoins,

    /// The newest cluster metadata that this coordinator has received.
    image: Option<Arc<Image>>,
    deleted: BTreeSet<TopicId>,
    /// When all groups were last checked for expired sessions. This periodic check covers the
    /// groups that no longer receive requests.
    swept: Mono,

    /// Log records that this release does not recognize, kept verbatim. A newer release wrote them,
    /// and a broker of that release needs them if it becomes the coordinator of this partition
    /// again.
    foreign: BTreeMap<Vec<u8>, Vec<u8>>,
    log: LogSize,
    in_flight: Option<Round>,
    next: Round,
    rules: Rules,
}

impl Groups {
    /// Creates an empty state machine. The caller must replay the partition's committed records
    /// next.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a state machine that follows `rules`, some of which a test may have disabled. It
    /// compacts its log when the log's size exceeds twice the size of the live state, plus
    /// `spare_bytes`.
    pub fn with(spare_bytes: usize, rules: Rules) -> Self {
        Self {
            members: Memberships::new(rules),
            work: Work::new(rules),
            transactions: Transactions::new(rules),
            log: LogSize::with(spare_bytes),
            rules,
            ..Self::default()
        }
    }

    /// Makes the numbers in job receipts start above a value derived from the wall clock, unless
    /// the log already has higher numbers. A receipt identifies one delivery of a job to a worker.
    ///
    /// Receipt numbers must not repeat. The log normally ensures that, but it can lack used numbers
    /// in two cases:
    /// - A broker of an older release dropped a work queue, and the queue's numbers with it.
    /// - The cluster was restored from a backup, and the original cluster used the numbers.
    pub fn number_receipts_from(&mut self, wall_ms: u64) {
        self.work.number_after(wall_ms.saturating_mul(1_000));
    }

    /// From now on, deletes consumer groups that have had no members and no commits for `limit_ms`.
    pub fn expire_after(&mut self, now: Mono, limit_ms: u64) {
        self.expiry.enable(now, limit_ms);
    }

    /// Sets the longest transaction timeout, and when unused transactional ids expire.
    pub fn limit_transactions(&mut self, durations: Durations) {
        self.transactions.durations = durations;
    }

    /// Starts coordinating after the log is replayed. Every member gets a fresh session, because
    /// only the previous coordinator knew which members were alive.
    pub fn begin(&mut self, now: Mono) {
        self.swept = now;
        self.transfers.logged = None;
        self.members.begin(now);
        self.share_groups.begin(now);
        self.pending.begin(now);
        self.losses.begin(now);
        self.work.begin(now);
        self.next.endings = self.transactions.begin(now);
        self.log.opened(&self.snapshot(now));
    }

    /// Returns the replies that make all waiting clients retry. Call it when this broker stops
    /// being the coordinator.
    pub fn end(&mut self) -> Vec<Action> {
        let mut waiting = self.work.end();
        waiting.extend(self.transactions.end());

        let unavailable = |ticket| Action::Reply {
            ticket,
            result: Err(GroupError::Unavailable),
        };
        waiting.into_iter().map(unavailable).collect()
    }

    /// Returns whether an [`Input::Tick`] may have any work to do.
    pub fn is_timed(&self) -> bool {
        self.work.is_timed()
            || self.expiry.is_enabled()
            || self.transactions.is_timed()
            || !self.transfers.is_empty()
    }

    /// Handles one input and returns the actions to perform, in order.
    pub fn step(&mut self, now: Mono, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        match input {
            Input::Request { ticket, request } => self.request(now, ticket, request, &mut actions),
            Input::Settled { sure, snapshot_at } => match self.in_flight.take() {
                Some(round) if sure => release(round, snapshot_at, &mut actions),
                Some(round) => self.fail_round(now, round, &mut actions),
                None => {}
            },
            Input::Peeked { peek, found } => {
                self.work.peeked(&peek, found.as_ref());
                // Assign jobs to waiting workers only if the scan of the partition succeeded. A
                // failed scan is retried on a later tick.
                if found.is_some() {
                    let id = QueueId::new(&peek.group, peek.queue().topic);
                    self.work.serve(now, &id, &mut self.next, &mut actions);
                }
            }
            Input::DeadLetterWritten {
                dead_letter,
                outcome,
            } => {
                self.work.dead_letter_written(now, &dead_letter, outcome);
                // The dead-lettered job may have been blocking the next job with the same key, so
                // try again to assign jobs to waiting workers.
                let id = QueueId::new(&dead_letter.group, dead_letter.place.topic);
                self.work.serve(now, &id, &mut self.next, &mut actions);
            }
            Input::MarkersWritten { id, marker } => {
                self.transactions
                    .markers_written(now, &id, marker, &mut self.next, &mut actions);
            }
            Input::Tick => {
                self.work.tick(now, &mut self.next, &mut actions);
                self.expire_groups(now);
                self.transfers.expire(now);
                self.transactions.tick(now, &mut self.next);
            }
            Input::Metadata(image) => {
                self.work
                    .follow_topics(&image, &self.positions, &mut self.next);
                self.transactions.follow_topics(&image);
                self.members.follow_topics(now, &image, &mut self.next);
                self.follow_losses(now, &image);
                self.image = Some(image);
            }
            Input::Deleted { topics } => self.drop_topics(topics),
            Input::Backlogs(backlogs) => self.stalls.sample(now, backlogs),
            Input::Trimmed {
                group,
                place,
                log_start,
            } => self.work.trimmed(&group, place, log_start),
            Input::Tallies(tallies) => self.follow_tallies(tallies),
        }

        for action in &mut actions {
            if let Action::Peek(peek) = action {
                self.work.locate(peek);
            }
        }
        self.start_round(now, &mut actions);
        actions
    }

    fn request(
        &mut self,
        now: Mono,
        ticket: Ticket,
        request: GroupRequest,
        actions: &mut Vec<Action>,
    ) {
        // Even a request that is rejected shows that its group is not abandoned.
        if let Some(group) = request.used_group() {
            self.next.records.extend(self.expiry.note_use(group));
        }

        if self.next.replies.len() >= INBOX_MAX {
            actions.push(Action::Reply {
                ticket,
                result: Err(GroupError::Unavailable),
            });
            return;
        }

        self.sweep(now);
        self.dispatch(now, ticket, request, actions);
    }

    /// Starts the next round. A round appends the accumulated log records, or confirms this
    /// broker's leadership if there is nothing to append. The replies to the round's requests are
    /// held back until the round succeeds. Does nothing if the next round is empty or another round
    /// is in flight.
    fn start_round(&mut self, now: Mono, actions: &mut Vec<Action>) {
        if self.in_flight.is_some() {
            return;
        }

        // Work queues and transactions create their log records only now, just before the append.
        // One record then covers all changes to a queue or to a transactional id since the previous
        // append.
        self.work
            .log_changes(now, &mut self.positions, &mut self.next);
        self.transactions.log_changes(now, &mut self.next);
        if self.next.is_empty() {
            return;
        }

        let mut round = std::mem::take(&mut self.next);
        if self.rules.without(Weakening::AnswerBeforeCommit) {
            actions.extend(round.replies.drain(..).map(HeldReply::release));
        }
        if self.rules.without(Weakening::MarkersBeforeDecision) {
            actions.extend(round.endings.drain(..).map(Action::WriteMarkers));
        }

        let records = std::mem::take(&mut round.records);
        let snapshot = if self.log.is_due() {
            self.snapshot(now)
        } else {
            vec![]
        };
        for (key, value) in &records {
            self.log.add(key, value.as_deref());
        }
        if !snapshot.is_empty() {
            self.log.rewritten(&snapshot);
        }

        round.appends = !records.is_empty() || !snapshot.is_empty();
        if round.appends {
            actions.push(Action::Append { records, snapshot });
        } else {
            actions.push(Action::Confirm);
        }
        self.in_flight = Some(round);
    }

    /// Fails the requests that were waiting for `round`, because its outcome is unknown. A round is
    /// one log append, or one confirmation of leadership.
    fn fail_round(&mut self, now: Mono, round: Round, actions: &mut Vec<Action>) {
        for reply in round.replies {
            let error = if reply.changes {
                GroupError::Unknown
            } else {
                GroupError::Unavailable
            };
            actions.push(reply.fail(error));
        }

        // Postpone copying these jobs to the dead-letter topic, because the log records that mark
        // them as dead letters may not have been committed. If they were committed, the coordinator
        // finds the jobs again when it replays its log.
        for dead_letter in &round.dead_letters {
            self.work
                .dead_letter_written(now, dead_letter, DeadLetterOutcome::Later);
        }

        // If this round only tried to confirm leadership and appended nothing, the state in memory
        // still matches the log. Pass the round's ending transactions to the next round, so that
        // their markers are written once a round succeeds.
        if !round.appends {
            self.next.endings.extend(round.endings);
            return;
        }

        // The log records of the requests in `self.next` were never appended, so those requests
        // were definitely not applied.
        for reply in std::mem::take(&mut self.next).replies {
            actions.push(reply.fail(GroupError::Unavailable));
        }
        actions.push(Action::Reload);
    }

    /// Periodically expires sessions in all groups, including the groups that receive no requests.
    fn sweep(&mut self, now: Mono) {
        if now < self.swept + GROUP_SESSION_MS {
            return;
        }
        self.swept = now;

        self.emptied.expire(now);
        self.transactions.expire(now);
        self.next.records.extend(self.losses.settle(now));
        self.next.records.extend(self.pending.expire(now));
        self.members.expire_all(now, &mut self.next);
        self.share_groups.expire(now, &mut self.next.records);
    }

    /// Deletes the consumer groups that have been idle for too long.
    fn expire_groups(&mut self, now: Mono) {
        if !self.expiry.is_step_over(now, self.image.as_deref()) {
            return;
        }
        self.sweep(now);

        // Groups that have work queues never expire, because a work queue guarantees that no job is
        // lost. Also, if the queue belonged to a `Subscription` resource, the operator would
        // recreate it. The new queue would then start again from the topic's first record.
        let mut idle = self.positions.groups();
        idle.extend(self.selectors.groups().cloned());
        idle.extend(self.share_groups.names().cloned());
        idle.retain(|group| {
            !self.members.has_members(group)
                && !self.share_groups.has_members(group)
                && !self.work.has_group(group)
                && self.selectors.defaults_of(group).is_empty()
        });
        let expired = self.expiry.count_step(now, idle, &mut self.next);

        let is_expired = |group: &GroupId| expired.contains(group);
        let offsets = self
            .positions
            .forget(|reader, _| reader.group().is_some_and(is_expired));
        self.next.records.extend(offsets);
        for group in &expired {
            self.next.records.extend(self.selectors.forget(group));
            self.next.records.extend(self.share_groups.forget(group));
        }
        self.next.expired.extend(expired);
    }

    fn drop_topics(&mut self, topics: BTreeSet<TopicId>) {
        let new: BTreeSet<TopicId> = topics.difference(&self.deleted).copied().collect();
        self.deleted = topics;
        if new.is_empty() {
            return;
        }

        let offsets = self.positions.forget(|_, topic| new.contains(&topic));
        self.next.records.extend(offsets);
        self.give_back_letters(|id| new.contains(&id.topic));
        self.work.drop_topics(&new, &mut self.next);
        let ledgers = self
            .redrives
            .forget(|id| new.contains(&id.dead_letter_topic));
        self.next.records.extend(ledgers);
        self.members.drop_topics(&new, &mut self.next);
    }
}

/// Emits the replies and other actions that were held back until `round` succeeded. A round is one
/// log append, or one confirmation of leadership.
fn release(round: Round, snapshot_at: Option<Offset>, actions: &mut Vec<Action>) {
    actions.extend(round.replies.into_iter().map(HeldReply::release));
    actions.extend(round.dead_letters.into_iter().map(Action::WriteDeadLetter));
    actions.extend(round.endings.into_iter().map(Action::WriteMarkers));
    actions.extend(round.expired.into_iter().map(Action::Expired));
    actions.extend(snapshot_at.map(|to| Action::Trim { to }));
}

#[cfg(test)]
mod tests;
