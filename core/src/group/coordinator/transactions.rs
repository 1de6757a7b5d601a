//! The transactional ids of one coordinator: request handling, timeouts and log records.

use super::Action;
use super::round::Round;
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::Image;
use crate::group::records::{self, Record};
use crate::group::transactions::entry::{Entry, Progress};
use crate::group::transactions::eviction::displaced_by;
use crate::group::transactions::{
    Description, Durations, Ending, Operation, TransactionError, TransactionReply, TransactionalId,
    WAIT_MS,
};
use crate::group::{GroupError, GroupReply};
use crate::record::transaction::Marker;
use crate::rules::Rules;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of requests that can wait for one transaction's commit or abort markers to be
/// written.
const PARKED_MAX: usize = 64;

/// A request that has no response yet.
#[derive(Debug)]
struct Call {
    ticket: Ticket,
    /// The time at which the request stops waiting for the transaction's commit or abort markers to
    /// be written.
    until: Mono,
    operation: Operation,
    /// The response to send once the transaction's markers are written. `None` if the request could
    /// not be applied yet, and must be retried after the markers are written.
    outcome: Option<TransactionReply>,
}

impl Call {
    /// Responds to the request without waiting any longer for the transaction's markers. If
    /// `outcome` is set, it is sent once the log records in `next` are committed. Otherwise the
    /// response is a `Concurrent` error, and the client must retry.
    fn stop_waiting(self, next: &mut Round) {
        let outcome = self.outcome.ok_or(TransactionError::Concurrent);
        next.reply_idempotent(self.ticket, reply(outcome));
    }
}

/// All transactional ids of one coordinator.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    entries: BTreeMap<TransactionalId, Entry>,
    /// The transactional ids whose transaction is still open, or is waiting for its commit or abort
    /// markers to be written.
    incomplete: BTreeSet<TransactionalId>,
    /// The transactional ids whose entries must be written in the coordinator's next batch of log
    /// records.
    changed: BTreeSet<TransactionalId>,
    /// The ids whose transaction completed since the last tick. Their entries are not written until
    /// the next tick. If a busy producer starts its next transaction before then, one write covers
    /// both changes.
    completed: BTreeSet<TransactionalId>,
    /// For each transactional id, the requests that are waiting for its commit or abort markers to
    /// be written.
    parked: BTreeMap<TransactionalId, Vec<Call>>,
    /// The newest metadata.
    image: Option<Arc<Image>>,
    pub(super) durations: Durations,
    rules: Rules,
}

impl Transactions {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    pub(super) fn follow_topics(&mut self, image: &Arc<Image>) {
        self.image = Some(Arc::clone(image));
    }

    /// Handles a request. The response is normally sent once `next`, the coordinator's next batch
    /// of log records, is committed. If the request must wait until the transaction's commit or
    /// abort markers are written, it waits in `parked` for up to [`WAIT_MS`].
    pub(super) fn request(
        &mut self,
        now: Mono,
        ticket: Ticket,
        id: &TransactionalId,
        operation: Operation,
        next: &mut Round,
    ) {
        let call = Call {
            ticket,
            until: now + WAIT_MS,
            operation,
            outcome: None,
        };
        self.attempt(now, id, call, next);
    }

    fn attempt(&mut self, now: Mono, id: &TransactionalId, mut call: Call, next: &mut Round) {
        if self.is_ahead_of_image(&call.operation) {
            return next.reply_idempotent(call.ticket, Err(GroupError::Unavailable));
        }

        call.outcome = match self.apply(now, id, &call.operation, next) {
            Err(cause) => return next.reply_idempotent(call.ticket, reply(Err(cause))),
            Ok(Progress::Done(outcome)) => {
                return next.reply_idempotent(call.ticket, reply(Ok(outcome)));
            }
            Ok(Progress::Decided(outcome)) => Some(outcome),
            Ok(Progress::Blocked) => None,
        };

        let parked = self.parked.entry(id.clone()).or_default();
        if parked.len() < PARKED_MAX {
            parked.push(call);
        } else {
            call.stop_waiting(next);
        }
    }

    /// Returns whether the operation adds a partition that this broker's image does not contain
    /// yet. Such an operation must be rejected, because the partition would be mistaken for a
    /// deleted one when the transaction's markers are written.
    fn is_ahead_of_image(&self, operation: &Operation) -> bool {
        let Operation::Add(_, added) = operation else {
            return false;
        };
        let Some(image) = &self.image else {
            return false;
        };
        added
            .partitions()
            .any(|partition| image.partition(partition).is_none())
    }

    fn apply(
        &mut self,
        now: Mono,
        id: &TransactionalId,
        operation: &Operation,
        next: &mut Round,
    ) -> Result<Progress, TransactionError> {
        if let Operation::Init { timeout_ms, .. } = operation
            && !(1..=self.durations.timeout_ms_max).contains(timeout_ms)
        {
            return Err(TransactionError::InvalidTimeout);
        }

        let rules = self.rules;
        if let Some(progress) = self.update(id, next, |entry| entry.apply(now, operation, rules)) {
            return progress;
        }

        // The transactional id does not exist. Only `Init`, which a producer sends when it starts,
        // may create it.
        let Operation::Init {
            timeout_ms,
            random_id,
            ..
        } = *operation
        else {
            return Err(TransactionError::UnknownId);
        };
        self.make_room(now, id)?;

        let entry = Entry::new(now, random_id, timeout_ms);
        let producer = entry.producer();
        self.entries.insert(id.clone(), entry);
        self.changed.insert(id.clone());
        Ok(Progress::Done(TransactionReply::Producer(producer)))
    }

    /// Returns the number of transactional ids.
    pub(super) fn count(&self) -> usize {
        self.entries.len()
    }

    /// Expires ids early if the new transactional id `id` would exceed a limit.
    fn make_room(&mut self, now: Mono, id: &TransactionalId) -> Result<(), TransactionError> {
        let tenants = self.image.as_ref().map(|image| &*image.tenants);
        let displaced = displaced_by(now, id, &self.entries, tenants);

        for id in displaced.ok_or(TransactionError::TooManyIds)? {
            self.entries.remove(&id);
            self.changed.insert(id);
        }
        Ok(())
    }

    /// Runs `change` on the entry of the transactional id `id`, if the entry exists. A changed
    /// entry is written in the coordinator's next batch of log records.
    fn update<T>(
        &mut self,
        id: &TransactionalId,
        next: &mut Round,
        change: impl FnOnce(&mut Entry) -> T,
    ) -> Option<T> {
        let entry = self.entries.get_mut(id)?;
        let was_decided = entry.marker().is_some();
        let result = change(entry);

        if std::mem::take(&mut entry.is_changed) {
            self.changed.insert(id.clone());
            if entry.is_incomplete() {
                self.incomplete.insert(id.clone());
            }
            // Do not write the commit or abort markers until the decision is committed to the log.
            // Otherwise some markers could be written before a failover, and the new coordinator
            // could then make the opposite decision.
            if !was_decided {
                next.endings.extend(ending(id, entry));
            }
        }
        Some(result)
    }

    /// Completes a transaction after all its commit or abort markers have been written, and resumes
    /// the requests that were waiting for those markers.
    pub(super) fn markers_written(
        &mut self,
        now: Mono,
        id: &TransactionalId,
        marker: Marker,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        // Ignore the report if its marker belongs to an earlier transaction with this id. Such a
        // report must not complete the current transaction.
        if entry.marker().is_none_or(|(awaited, _)| awaited != marker) {
            return;
        }

        entry.complete(now);
        let description = entry.describe(now);
        self.incomplete.remove(id);
        self.completed.insert(id.clone());

        for call in self.parked.remove(id).unwrap_or_default() {
            let outcome = match &call.outcome {
                Some(TransactionReply::Described(_)) => {
                    TransactionReply::Described(description.clone())
                }
                Some(outcome) => outcome.clone(),
                None => {
                    self.attempt(now, id, call, next);
                    continue;
                }
            };
            // Respond immediately, without waiting for another write to the coordinator's log. The
            // decision to commit or abort was durable before any marker was written.
            actions.push(Action::Reply {
                ticket: call.ticket,
                result: reply(Ok(outcome)),
            });
        }
    }

    /// Aborts the transactions that have timed out, and responds to the requests that have waited
    /// for too long.
    pub(super) fn tick(&mut self, now: Mono, next: &mut Round) {
        self.changed.append(&mut self.completed);

        for id in self.incomplete.clone() {
            self.update(&id, next, |entry| entry.time_out(now));
        }

        for parked in self.parked.values_mut() {
            for call in parked.extract_if(.., |call| call.until <= now) {
                call.stop_waiting(next);
            }
        }
    }

    /// Deletes the transactional ids that have not been used for too long.
    pub(super) fn expire(&mut self, now: Mono) {
        let expiry_ms = self.durations.id_expiry_ms;
        let expired = self
            .entries
            .extract_if(.., |_, entry| entry.is_expired(now, expiry_ms));
        self.changed.extend(expired.map(|(id, _)| id));
    }

    /// For each transactional id whose entry has changed, adds a log record to `next`, the
    /// coordinator's next batch of log records.
    pub(super) fn log_changes(&mut self, now: Mono, next: &mut Round) {
        for id in std::mem::take(&mut self.changed) {
            self.completed.remove(&id);
            let stored = self.entries.get(&id).map(|entry| entry.stored(now));
            next.records
                .push(records::of_transaction(&id, stored.as_ref()));
        }
    }

    pub(super) fn list(&self, now: Mono) -> Vec<(TransactionalId, Description)> {
        self.entries
            .iter()
            .map(|(id, entry)| (id.clone(), entry.describe(now)))
            .collect()
    }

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

    /// Resumes the transactions after a new coordinator has replayed the log. Returns the decided
    /// transactions whose commit or abort markers may not have been written yet.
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
            .map(|call| call.ticket)
    }

    pub(super) fn all(&self, now: Mono) -> impl Iterator<Item = Record> {
        self.entries
            .iter()
            .map(move |(id, entry)| records::of_transaction(id, Some(&entry.stored(now))))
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

fn reply(outcome: Result<TransactionReply, TransactionError>) -> Result<GroupReply, GroupError> {
    outcome
        .map(|outcome| GroupReply::Transaction { outcome })
        .map_err(|cause| GroupError::Transaction { cause })
}
