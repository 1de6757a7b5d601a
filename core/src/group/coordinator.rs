//! The state machine that coordinates the groups of one partition of the internal topic.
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

mod compaction;
mod expiry;
mod kafka;
mod pending;
mod places;
mod redrive;
mod replay;
mod requests;
mod transactions;
mod work;

use super::kafka::rebalance;
use super::membership::Membership;
use super::positions::Positions;
use super::records::{self, Record};
use super::transactions::{Ending, TransactionalId, WAIT_MS};
use super::work::{DeadLetter, DeadLetterOutcome, Found, Peek};
use super::{GroupError, GroupReply, GroupRequest, Reader};
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::Image;
use crate::ids::{GroupId, Offset, TopicId};
use crate::limits::{GROUP_PARTITIONS, GROUP_SESSION_MS, INBOX_MAX};
use crate::record::transaction::Marker;
use crate::rules::{Rules, Weakening};
use compaction::LogSize;
pub use places::{Places, Standing};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use work::Work;

/// Returns the partition of the internal topic whose leader coordinates `reader`.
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
        /// Matches the reply to this request.
        ticket: Ticket,
        request: GroupRequest,
    },
    /// The in-flight [`Action::Append`] or [`Action::Confirm`] has completed.
    Settled {
        /// `true` if the records are committed or leadership is confirmed. `false` if the outcome
        /// is unknown.
        sure: bool,
        /// The first offset of the append's snapshot, if it has one and is committed.
        snapshot_at: Option<Offset>,
    },
    /// An [`Action::Peek`] has completed.
    Peeked {
        /// The peek from the action.
        peek: Peek,
        /// The result, or `None` if the peek failed.
        found: Option<Found>,
    },
    /// An [`Action::WriteDeadLetter`] has completed.
    DeadLetterWritten {
        /// The dead letter from the action.
        dead_letter: DeadLetter,
        outcome: DeadLetterOutcome,
    },
    /// An [`Action::WriteMarkers`] has completed, and all markers are committed.
    MarkersWritten {
        /// The transactional id from the action.
        id: TransactionalId,
        /// The marker from the action.
        marker: Marker,
    },
    /// A timer tick. The shell must send it several times a second while [`Groups::is_timed`] is
    /// true.
    Tick,
    /// The cluster metadata has changed. The shell must send this before the [`Input::Deleted`] of
    /// the same image.
    Metadata(Arc<Image>),
    /// Topics were deleted, so no group reads them any more.
    Deleted { topics: BTreeSet<TopicId> },
}

/// What the shell must do, in order.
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
    /// Trim the log. All earlier records are either repeated in the snapshot or obsolete.
    Trim {
        /// The first offset of the newest committed snapshot.
        to: Offset,
    },
    /// Confirm that every in-sync replica still accepts this broker as the leader. Then send
    /// [`Input::Settled`].
    Confirm,
    /// Ask the partition's leader which records are available. Then send [`Input::Peeked`].
    Peek(Peek),
    /// Copy a record to the dead-letter topic. Then send [`Input::DeadLetterWritten`].
    WriteDeadLetter(DeadLetter),
    /// Write a decided transaction's markers, retrying for as long as this state machine exists.
    /// Then send [`Input::MarkersWritten`].
    WriteMarkers(Ending),
    /// Write to the audit log that an abandoned group was deleted.
    Expired(GroupId),
    /// Send the response to a request.
    Reply {
        /// The ticket of the request.
        ticket: Ticket,
        result: Result<GroupReply, GroupError>,
    },
    /// Drop this state machine and replay the log, because the state in memory may differ from the
    /// log.
    Reload,
}

/// A response that is held until its round is committed or leadership is confirmed.
#[derive(Debug)]
struct Waiting {
    ticket: Ticket,
    result: Result<GroupReply, GroupError>,
    /// Whether the request changed any state. If it did, a failed round makes its outcome unknown.
    changes: bool,
}

impl Waiting {
    fn answer(self, outcome: Result<(), GroupError>) -> Action {
        Action::Reply {
            ticket: self.ticket,
            result: outcome.and(self.result),
        }
    }
}

/// A round: the records of one append, or one leadership confirmation, together with the responses
/// that wait for it to complete.
#[derive(Debug, Default)]
struct Round {
    records: Vec<Record>,
    replies: Vec<Waiting>,
    /// Jobs to copy to the dead-letter topic once their dead-letter mark is committed. The mark
    /// ensures that they are not delivered again.
    dead_letter: Vec<DeadLetter>,
    /// Transactions that this round's records decide.
    endings: Vec<Ending>,
    /// Abandoned groups that this round's records delete.
    expired: Vec<GroupId>,
    /// Whether the round is an append rather than only a leadership confirmation.
    appends: bool,
}

/// The groups of one partition of the internal topic.
#[derive(Debug, Default)]
pub struct Groups {
    /// The highest epoch of any group so far, including deleted groups. A recreated group continues
    /// above it.
    epochs: u64,
    /// Groups that have members.
    groups: BTreeMap<GroupId, Membership>,
    /// Groups whose members assign the work themselves. A group is never in both this map and
    /// `groups`.
    rebalances: BTreeMap<GroupId, rebalance::Group>,
    positions: Positions,
    work: Work,
    redrives: redrive::Ledgers,
    expiry: expiry::Expiry,
    transactions: transactions::Transactions,
    pending: pending::PendingOffsets,
    /// Unrecognized records, kept verbatim. A later release wrote them, and will need them again
    /// when it next coordinates this partition.
    foreign: BTreeMap<Vec<u8>, Vec<u8>>,
    log: LogSize,
    deleted: BTreeSet<TopicId>,
    /// When all groups were last checked for expired sessions. This periodic check covers the
    /// groups that no longer receive requests.
    swept: Mono,
    under_way: Option<Round>,
    next: Round,
    rules: Rules,
}

impl Groups {
    /// Creates an empty state machine. The caller must replay the partition's committed records
    /// next.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a state machine for tests, with some of its rules disabled. It compacts its log when
    /// the log exceeds twice the live state plus `spare_bytes`.
    pub fn with(spare_bytes: usize, rules: Rules) -> Self {
        Self {
            log: LogSize::with(spare_bytes),
            rules,
            ..Self::default()
        }
    }

    fn without(&self, rule: Weakening) -> bool {
        self.rules.without(rule)
    }

    /// Starts receipt numbers at a value derived from the wall clock, unless the log has higher
    /// numbers.
    ///
    /// Normally the log is enough to keep the numbers from repeating. The clock also avoids numbers
    /// that are missing from the log: those used by queues that an older broker dropped, and those
    /// used by the cluster that a backup came from.
    pub fn number_receipts_from(&mut self, wall_ms: u64) {
        self.work.number_after(wall_ms.saturating_mul(1_000));
    }

    /// Starts coordinating after the log is replayed. Every member gets a fresh session, because
    /// only the previous coordinator knew which members were alive.
    pub fn begin(&mut self, now: Mono) {
        self.swept = now;
        self.work.begin(now);
        self.pending.begin(now);
        self.next.endings = self.transactions.begin(now);
        self.rebalances
            .values_mut()
            .for_each(|group| group.begin(now));
        self.log.opened(&self.snapshot(now));
        if !self.without(Weakening::SessionsOfBefore) {
            self.groups
                .values_mut()
                .for_each(|membership| membership.restart_sessions(now));
        }
    }

    /// Handles one input and returns the actions to perform, in order.
    pub fn step(&mut self, now: Mono, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Input::Request { request, .. } = &input {
            self.next.records.extend(
                request
                    .used_group()
                    .and_then(|group| self.expiry.note_use(group)),
            );
        }
        match input {
            Input::Request { ticket, .. } if self.next.replies.len() >= INBOX_MAX => {
                actions.push(Action::Reply {
                    ticket,
                    result: Err(GroupError::Unavailable),
                });
            }
            Input::Request {
                ticket,
                request: GroupRequest::Work(request),
            } => {
                self.sweep(now);
                let of = (request.group.clone(), request.topic);
                self.work(now, ticket, request);
                self.serve(now, &of, &mut actions);
            }
            Input::Request {
                ticket,
                request: GroupRequest::Transaction { id, operation },
            } => {
                self.sweep(now);
                self.transaction(now, (ticket, now + WAIT_MS), &id, operation);
            }
            Input::MarkersWritten { id, marker } => {
                self.markers_written(now, (&id, marker), &mut actions)
            }
            Input::Peeked { peek, found } => {
                self.peeked(&peek, found.as_ref());
                // A failed peek is retried on a later tick.
                if found.is_some() {
                    self.serve(now, &(peek.group, peek.place.topic), &mut actions);
                }
            }
            Input::DeadLetterWritten {
                dead_letter,
                outcome,
            } => {
                self.dead_letter_written(now, &dead_letter, outcome);
                self.serve(
                    now,
                    &(dead_letter.group, dead_letter.place.topic),
                    &mut actions,
                );
            }
            Input::Tick => {
                self.serve_all(now, &mut actions);
                self.expire_groups(now);
                self.tick_transactions(now);
            }
            Input::Request { ticket, request } => {
                self.sweep(now);
                let before = self.next.records.len();
                let result = self.request(now, request);
                let changes = self.next.records.len() > before;
                self.next.replies.push(Waiting {
                    ticket,
                    result,
                    changes,
                });
            }
            Input::Settled { sure, snapshot_at } => {
                self.settled(now, (sure, snapshot_at), &mut actions)
            }
            Input::Metadata(image) => self.follow_topics(image),
            Input::Deleted { topics } => self.drop_topics(topics),
        }
        self.start_round(now, &mut actions);
        actions
    }

    fn start_round(&mut self, now: Mono, actions: &mut Vec<Action>) {
        if self.under_way.is_some() {
            return;
        }
        self.note_queues(now);
        self.next
            .records
            .extend(self.transactions.take_changes(now));
        let Round {
            records,
            replies,
            dead_letter,
            endings,
            ..
        } = &self.next;
        if records.is_empty() && replies.is_empty() && dead_letter.is_empty() && endings.is_empty()
        {
            return;
        }
        let mut round = std::mem::take(&mut self.next);
        let snapshot = if self.log.is_due() {
            self.snapshot(now)
        } else {
            vec![]
        };
        if self.without(Weakening::AnswerBeforeCommit) {
            let replies = std::mem::take(&mut round.replies).into_iter();
            actions.extend(replies.map(|waiting| waiting.answer(Ok(()))));
        }
        if self.without(Weakening::MarkersBeforeDecision) {
            actions.extend(round.endings.drain(..).map(Action::WriteMarkers));
        }
        round.appends = !round.records.is_empty() || !snapshot.is_empty();
        actions.push(if round.appends {
            let records = std::mem::take(&mut round.records);
            records
                .iter()
                .for_each(|(key, value)| self.log.add(key, value.as_deref()));
            if !snapshot.is_empty() {
                self.log.rewritten(&snapshot);
            }
            Action::Append { records, snapshot }
        } else {
            Action::Confirm
        });
        self.under_way = Some(round);
    }

    fn settled(
        &mut self,
        now: Mono,
        (sure, snapshot_at): (bool, Option<Offset>),
        actions: &mut Vec<Action>,
    ) {
        let Some(round) = self.under_way.take() else {
            return;
        };
        if sure {
            actions.extend(
                round
                    .replies
                    .into_iter()
                    .map(|waiting| waiting.answer(Ok(()))),
            );
            actions.extend(round.dead_letter.into_iter().map(Action::WriteDeadLetter));
            actions.extend(round.endings.into_iter().map(Action::WriteMarkers));
            actions.extend(round.expired.into_iter().map(Action::Expired));
            actions.extend(snapshot_at.map(|to| Action::Trim { to }));
            return;
        }
        actions.extend(round.replies.into_iter().map(|waiting| {
            let error = if waiting.changes {
                GroupError::Unknown
            } else {
                GroupError::Unavailable
            };
            waiting.answer(Err(error))
        }));
        // It is unknown whether the dead-letter marks were committed. If they were, replaying the
        // log finds them.
        let unmarked = round
            .dead_letter
            .into_iter()
            .map(|dead_letter| (dead_letter, DeadLetterOutcome::Later));
        unmarked.for_each(|(dead_letter, outcome)| {
            self.dead_letter_written(now, &dead_letter, outcome)
        });
        if round.appends {
            // The next round was never passed to the shell, so its requests were definitely not
            // applied.
            let next = std::mem::take(&mut self.next).replies.into_iter();
            actions.extend(next.map(|waiting| waiting.answer(Err(GroupError::Unavailable))));
            actions.push(Action::Reload);
        } else {
            self.next.endings.extend(round.endings);
        }
    }

    /// Periodically expires sessions in all groups, including the groups that receive no requests.
    fn sweep(&mut self, now: Mono) {
        if now >= self.swept + GROUP_SESSION_MS {
            self.swept = now;
            self.groups
                .values_mut()
                .for_each(|membership| membership.expire(now, &mut self.epochs));
            self.rebalances
                .values_mut()
                .for_each(|group| group.expire(now));
            self.transactions.expire(now);
            self.next.records.extend(self.pending.expire(now));
            self.note_changes();
        }
    }

    /// Removes the expired sessions of one group. Afterwards the group is in `groups` or
    /// `rebalances` only if it has members.
    fn expire_members(&mut self, now: Mono, group: &GroupId) {
        if let Some(membership) = self.groups.get_mut(group) {
            membership.expire(now, &mut self.epochs);
        }
        if let Some(rebalance) = self.rebalances.get_mut(group) {
            rebalance.expire(now);
        }
        self.note_change(group);
    }

    /// Adds log records for every group that changed, and removes the groups without members.
    fn note_changes(&mut self) {
        let next = &mut self.next;
        self.rebalances.retain(|group, rebalance| {
            next.records.extend(rebalance.take_changes(group));
            !rebalance.is_empty()
        });
        self.groups.retain(|group, membership| {
            if std::mem::take(&mut membership.changed) {
                next.records.push(records::of_group(
                    group,
                    Some(&*membership).filter(|some| !some.is_empty()),
                ));
            }
            !membership.is_empty()
        });
    }

    /// Like [`Self::note_changes`], but for one group.
    fn note_change(&mut self, group: &GroupId) {
        if let Some(rebalance) = self.rebalances.get_mut(group) {
            self.next.records.extend(rebalance.take_changes(group));
            if rebalance.is_empty() {
                self.rebalances.remove(group);
            }
        }
        let Some(membership) = self.groups.get_mut(group) else {
            return;
        };
        let live = !membership.is_empty();
        if std::mem::take(&mut membership.changed) {
            self.next.records.push(records::of_group(
                group,
                Some(&*membership).filter(|_| live),
            ));
        }
        if !live {
            self.groups.remove(group);
        }
    }

    fn drop_topics(&mut self, topics: BTreeSet<TopicId>) {
        let new: BTreeSet<TopicId> = topics.difference(&self.deleted).copied().collect();
        if !new.is_empty() {
            self.next
                .records
                .extend(self.positions.forget(|_, topic| new.contains(&topic)));
            self.drop_work(&new);
            self.next.records.extend(self.redrives.drop_topics(&new));
            for membership in self.groups.values_mut() {
                new.iter()
                    .for_each(|topic| membership.drop_topic(*topic, &mut self.epochs));
            }
            self.note_changes();
        }
        self.deleted = topics;
    }
}

#[cfg(test)]
mod tests;
