//! The transactional ids of one coordinator: request handling, timeouts and log records.

use super::{Action, Groups, Waiting};
use crate::Mono;
use crate::control::Ticket;
use crate::group::records::{self, Record};
use crate::group::transactions::entry::{Entry, Progress, check_timeout};
use crate::group::transactions::{
    Ending, IDS_MAX, Operation, Outcome, TENANT_IDS_MAX, TransactionError, TransactionalId,
};
use crate::group::{GroupError, GroupReply};
use crate::record::transaction::Marker;

use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of requests that can wait for the markers of one transaction.
const PARKED_MAX: usize = 64;

/// A request that waits for markers.
#[derive(Debug)]
struct Parked {
    ticket: Ticket,
    until: Mono,
    operation: Operation,
    /// The response to send once the markers are written. `None` if the request must be applied
    /// again at that point.
    outcome: Option<Outcome>,
}

#[derive(Debug, Default)]
pub(super) struct Transactions {
    entries: BTreeMap<TransactionalId, Entry>,
    /// The ids that have an incomplete transaction.
    incomplete: BTreeSet<TransactionalId>,
    /// The ids whose entries must be written in the next round.
    changed: BTreeSet<TransactionalId>,
    /// The ids whose transaction completed since the last tick. Their entries are not written until
    /// the next tick. If a busy producer starts its next transaction before then, one write covers
    /// both changes.
    completed: BTreeSet<TransactionalId>,
    parked: BTreeMap<TransactionalId, Vec<Parked>>,
}

impl Transactions {
    pub(super) fn is_timed(&self) -> bool {
        !self.incomplete.is_empty() || !self.completed.is_empty()
    }

    pub(super) fn replay(&mut self, id: TransactionalId, entry: Option<Entry>, age_ms: u64) {
        match entry {
            Some(mut entry) => {
                entry.resume(0, age_ms);
                self.entries.insert(id, entry)
            }
            None => self.entries.remove(&id),
        };
    }

    /// Takes over after the log is replayed, and returns the transactions whose markers may be
    /// missing.
    pub(super) fn begin(&mut self, now: Mono) -> Vec<Ending> {
        self.entries
            .values_mut()
            .for_each(|entry| entry.resume(now, 0));
        let incomplete = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.is_incomplete());
        self.incomplete = incomplete.map(|(id, _)| id.clone()).collect();
        self.incomplete
            .iter()
            .filter_map(|id| ending(id, &self.entries[id]))
            .collect()
    }

    /// Removes and returns the requests that are still waiting when this broker stops being the
    /// coordinator.
    pub(super) fn end(&mut self) -> impl Iterator<Item = Ticket> {
        std::mem::take(&mut self.parked)
            .into_values()
            .flatten()
            .map(|parked| parked.ticket)
    }

    pub(super) fn all(&self, now: Mono) -> impl Iterator<Item = Record> {
        self.entries
            .iter()
            .map(move |(id, entry)| records::of_transaction(id, Some(&entry.stored(now))))
    }

    pub(super) fn take_changes(&mut self, now: Mono) -> impl Iterator<Item = Record> {
        std::mem::take(&mut self.changed)
            .into_iter()
            .map(move |id| {
                self.completed.remove(&id);
                records::of_transaction(
                    &id,
                    self.entries
                        .get(&id)
                        .map(|entry| entry.stored(now))
                        .as_ref(),
                )
            })
    }

    pub(super) fn expire(&mut self, now: Mono) {
        self.changed.extend(
            self.entries
                .extract_if(.., |_, entry| entry.is_expired(now))
                .map(|(id, _)| id),
        );
    }

    pub(super) fn list(&self, now: Mono) -> GroupReply {
        let all = self
            .entries
            .iter()
            .map(|(id, entry)| (id.clone(), entry.describe(now)));
        GroupReply::Transactions { all: all.collect() }
    }
}

fn ending(id: &TransactionalId, entry: &Entry) -> Option<Ending> {
    let (marker, participants) = entry.marker()?;
    Some(Ending {
        id: id.clone(),
        marker,
        participants: participants.clone(),
    })
}

fn reply(outcome: Result<Outcome, TransactionError>) -> Result<GroupReply, GroupError> {
    outcome
        .map(|outcome| GroupReply::Transaction { outcome })
        .map_err(|cause| GroupError::Transaction { cause })
}

impl Groups {
    /// Handles a transaction request. The response is sent with the next round, unless the request
    /// must wait for markers. In that case it is parked, with `until` as its deadline.
    pub(super) fn transaction(
        &mut self,
        now: Mono,
        (ticket, until): (Ticket, Mono),
        id: &TransactionalId,
        operation: Operation,
    ) {
        if self.is_ahead_of_image(&operation) {
            return self.answer_later(ticket, Err(GroupError::Unavailable));
        }
        let outcome = match self.apply(now, id, &operation) {
            Err(cause) => return self.answer_later(ticket, reply(Err(cause))),
            Ok(Progress::Done(outcome)) => return self.answer_later(ticket, reply(Ok(outcome))),
            Ok(Progress::Decided(outcome)) => Some(outcome),
            Ok(Progress::Blocked) => None,
        };
        let (new, parked) = (
            Parked {
                ticket,
                until,
                operation,
                outcome,
            },
            self.transactions.parked.entry(id.clone()).or_default(),
        );
        if parked.len() < PARKED_MAX {
            parked.push(new)
        } else {
            self.stop_waiting(new)
        }
    }

    /// Returns whether the operation adds a partition that this broker's image does not have yet.
    /// Such a partition would look deleted when its marker is written.
    fn is_ahead_of_image(&self, operation: &Operation) -> bool {
        let (Operation::Add(_, more), Some(image)) = (operation, self.work.image()) else {
            return false;
        };
        more.partitions().any(|at| image.partition(at).is_none())
    }

    fn apply(
        &mut self,
        now: Mono,
        id: &TransactionalId,
        operation: &Operation,
    ) -> Result<Progress, TransactionError> {
        let rules = self.rules;
        if let Some(progress) = self.change(id, |entry| entry.apply(now, operation, rules)) {
            return progress;
        }
        let Operation::Init {
            timeout_ms,
            random_id,
            ..
        } = *operation
        else {
            return Err(TransactionError::UnknownId);
        };
        check_timeout(timeout_ms)?;
        if self.transactions.entries.len() >= IDS_MAX || self.has_tenant_used_its_share(id) {
            return Err(TransactionError::TooManyIds);
        }
        self.transactions
            .entries
            .insert(id.clone(), Entry::new(now, random_id, timeout_ms));
        let producer = self
            .change(id, |entry| entry.producer())
            .ok_or(TransactionError::UnknownId)?;
        Ok(Progress::Done(Outcome::Producer(producer)))
    }

    fn has_tenant_used_its_share(&self, id: &TransactionalId) -> bool {
        let Some((_, tenant)) = self
            .work
            .image()
            .and_then(|image| image.tenants.of(id.as_str()))
        else {
            return false;
        };
        let Ok(first) = TransactionalId::try_from(tenant.prefix.as_str()) else {
            return false;
        };
        let from = self.transactions.entries.range(first..);
        from.take_while(|(id, _)| id.as_str().starts_with(&tenant.prefix))
            .count()
            >= TENANT_IDS_MAX
    }

    /// Runs `work` on an entry. If the entry changed, the next round writes it to the log. If
    /// `work` decided the transaction, that round also starts writing the transaction's markers.
    fn change<T>(&mut self, id: &TransactionalId, work: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let all = &mut self.transactions;
        let entry = all.entries.get_mut(id)?;
        let was_decided = entry.marker().is_some();
        let result = work(entry);
        if std::mem::take(&mut entry.is_changed) {
            all.changed.insert(id.clone());
            all.incomplete
                .extend(entry.is_incomplete().then(|| id.clone()));
            self.next
                .endings
                .extend(ending(id, entry).filter(|_| !was_decided));
        }
        Some(result)
    }

    fn answer_later(&mut self, ticket: Ticket, result: Result<GroupReply, GroupError>) {
        // Every operation is idempotent, so a failed round need not report an unknown outcome.
        self.next.replies.push(Waiting {
            ticket,
            result,
            changes: false,
        });
    }

    fn stop_waiting(&mut self, parked: Parked) {
        self.answer_later(
            parked.ticket,
            reply(parked.outcome.ok_or(TransactionError::Concurrent)),
        );
    }

    pub(super) fn markers_written(
        &mut self,
        now: Mono,
        (id, marker): (&TransactionalId, Marker),
        actions: &mut Vec<Action>,
    ) {
        let all = &mut self.transactions;
        let is_awaited =
            |entry: &&mut Entry| entry.marker().is_some_and(|(awaited, _)| awaited == marker);
        let Some(entry) = all.entries.get_mut(id).filter(is_awaited) else {
            return;
        };
        entry.complete(now);
        let description = entry.describe(now);
        all.incomplete.remove(id);
        all.completed.insert(id.clone());
        for Parked {
            ticket,
            until,
            operation,
            outcome,
        } in all.parked.remove(id).unwrap_or_default()
        {
            let outcome = match outcome {
                Some(Outcome::Described(_)) => Outcome::Described(description.clone()),
                Some(outcome) => outcome,
                None => {
                    self.transaction(now, (ticket, until), id, operation);
                    continue;
                }
            };
            // Markers are written only after the decision is committed, so this reply needs no
            // further round.
            actions.push(Action::Reply {
                ticket,
                result: reply(Ok(outcome)),
            });
        }
    }

    pub(super) fn tick_transactions(&mut self, now: Mono) {
        let all = &mut self.transactions;
        all.changed.append(&mut all.completed);
        let overdue = all
            .parked
            .values_mut()
            .flat_map(|parked| parked.extract_if(.., |it| it.until <= now));
        let overdue: Vec<_> = overdue.collect();
        for id in all.incomplete.clone() {
            self.change(&id, |entry| entry.time_out(now));
        }
        overdue
            .into_iter()
            .for_each(|parked| self.stop_waiting(parked));
    }
}
