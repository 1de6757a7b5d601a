//! The machine that coordinates the groups of one partition of the internal topic.
//!
//! What it decides it applies at once and writes down: one append is under way at a time, and what is asked meanwhile goes
//! into the next one. Answers leave only when the append that holds what they saw is committed, so that no failover takes
//! back what was said (G2). Answers that change nothing wait for a proof, begun after the question, that this broker still
//! leads the partition: a successor may have moved positions on. An append that fails leaves nobody knowing what the log
//! holds; the machine then asks to be replaced by one that reads the log again.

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
pub use expiry::EXPIRY_LEVEL;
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

/// What happens to the groups of one partition.
#[derive(Clone, Debug)]
pub enum Input {
    /// A request; answered by one [`Action::Reply`] with the same ticket.
    Request {
        /// For the reply.
        ticket: Ticket,
        /// What is asked.
        request: GroupRequest,
    },
    /// The [`Action::Append`] or [`Action::Confirm`] under way ended.
    Settled {
        /// The records are committed, or the proof is there; `false`: nobody knows.
        sure: bool,
        /// Where the snapshot of the append begins, if it has one and is committed.
        snapshot_at: Option<Offset>,
    },
    /// An [`Action::Peek`] ended; without anything found if nobody could tell.
    Peeked {
        /// As given.
        peek: Peek,
        /// What there is.
        found: Option<Found>,
    },
    /// An [`Action::WriteDeadLetter`] ended.
    DeadLetterWritten {
        /// As given.
        dead_letter: DeadLetter,
        /// How.
        outcome: DeadLetterOutcome,
    },
    /// An [`Action::WriteMarkers`] ended: all markers are committed.
    MarkersWritten {
        /// As given.
        id: TransactionalId,
        /// As given.
        marker: Marker,
    },
    /// Time passes. To be given several times a second while [`Groups::is_timed`].
    Tick,
    /// The cluster's metadata has changed. To be given before the [`Input::Deleted`] of the same image.
    Metadata(Arc<Image>),
    /// Topics are deleted; nobody reads them any more.
    Deleted {
        /// Which.
        topics: BTreeSet<TopicId>,
    },
}

/// What the shell must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Append these records to the partition, with `acks=all`, in order; then give [`Input::Settled`].
    Append {
        /// Key and value; no value takes the key back.
        records: Vec<Record>,
        /// To be appended behind `records`, in batches of their own: everything that is known. Mostly empty.
        snapshot: Vec<Record>,
    },
    /// Have the log start here: whatever is before is written again, or no longer true.
    Trim {
        /// Where the newest committed snapshot begins.
        to: Offset,
    },
    /// Prove that every in-sync replica still takes this broker for the leader; then give [`Input::Settled`].
    Confirm,
    /// Ask the partition's leader what there is; then give [`Input::Peeked`].
    Peek(Peek),
    /// Copy a record to the topic of those that were given up; then give [`Input::DeadLetterWritten`].
    WriteDeadLetter(DeadLetter),
    /// Write a decided transaction's markers, retrying for as long as this machine lives; then give [`Input::MarkersWritten`].
    WriteMarkers(Ending),
    /// An abandoned group was deleted; for the audit log.
    Expired(GroupId),
    /// The answer to a request.
    Reply {
        /// As given.
        ticket: Ticket,
        /// The answer.
        result: Result<GroupReply, GroupError>,
    },
    /// Drop this machine and read the log again: what is in memory may not be what is in the log.
    Reload,
}

/// An answer that waits to be certain.
#[derive(Debug)]
struct Waiting {
    ticket: Ticket,
    result: Result<GroupReply, GroupError>,
    /// Whether the request changed anything, so that a failure means "perhaps".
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

/// What is settled together.
#[derive(Debug, Default)]
struct Round {
    records: Vec<Record>,
    replies: Vec<Waiting>,
    /// Records to be set aside, once it is certain that they are marked so: nobody gets them again.
    dead_letter: Vec<DeadLetter>,
    /// Transactions that its records decide.
    endings: Vec<Ending>,
    /// Abandoned groups that its records delete.
    expired: Vec<GroupId>,
    /// Whether it is an append, and no mere proof.
    appends: bool,
}

/// The groups of one partition of the internal topic.
#[derive(Debug, Default)]
pub struct Groups {
    /// Highest epoch of any group so far, also of those that are gone: a name that comes back goes on above.
    epochs: u64,
    /// Groups that have members.
    groups: BTreeMap<GroupId, Membership>,
    /// Groups whose members assign the work themselves. No group is in both maps.
    rebalances: BTreeMap<GroupId, rebalance::Group>,
    positions: Positions,
    work: Work,
    redrives: redrive::Ledgers,
    expiry: expiry::Expiry,
    transactions: transactions::Transactions,
    pending: pending::PendingOffsets,
    /// Records that are not understood, as they are: a later version wrote them, and will want them back.
    foreign: BTreeMap<Vec<u8>, Vec<u8>>,
    log: LogSize,
    deleted: BTreeSet<TopicId>,
    /// When sessions were last looked through for groups that nobody reads for any more.
    swept: Mono,
    under_way: Option<Round>,
    next: Round,
    rules: Rules,
}

impl Groups {
    /// Makes the machine of a partition whose committed records are to be replayed next.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes one that cuts its log with `spare_bytes` besides twice what is true, and does without some of its rules:
    /// for tests.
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

    /// Numbers receipts from the wall clock on, unless the log has higher numbers.
    ///
    /// The log alone keeps them from repeating. The clock covers what it does not know: receipts of queues that an older broker
    /// dropped, and those of the cluster that a backup came from.
    pub fn number_receipts_from(&mut self, wall_ms: u64) {
        self.work.number_after(wall_ms.saturating_mul(1_000));
    }

    /// Begins to coordinate, once everything is replayed: every member gets a fresh session, for the coordinator before knew
    /// who was alive and this one does not.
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

    /// Takes one input and returns what must be done, in order.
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
                // Who could not tell is asked again when time has passed.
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
        // Whether they are marked is not known; if they are, the log says so.
        let unmarked = round
            .dead_letter
            .into_iter()
            .map(|dead_letter| (dead_letter, DeadLetterOutcome::Later));
        unmarked.for_each(|(dead_letter, outcome)| {
            self.dead_letter_written(now, &dead_letter, outcome)
        });
        if round.appends {
            // What was asked meanwhile was never handed out: it is not done, for certain.
            let next = std::mem::take(&mut self.next).replies.into_iter();
            actions.extend(next.map(|waiting| waiting.answer(Err(GroupError::Unavailable))));
            actions.push(Action::Reload);
        } else {
            self.next.endings.extend(round.endings);
        }
    }

    /// Ends the sessions of groups that nobody asks for now and then.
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

    /// Ends the sessions of one group that are over. Afterwards the group is in a map only if it has members.
    fn expire_members(&mut self, now: Mono, group: &GroupId) {
        if let Some(membership) = self.groups.get_mut(group) {
            membership.expire(now, &mut self.epochs);
        }
        if let Some(rebalance) = self.rebalances.get_mut(group) {
            rebalance.expire(now);
        }
        self.note_change(group);
    }

    /// Writes down every group that changed, and forgets those without members.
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

    /// As [`Self::note_changes`], of one group.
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
