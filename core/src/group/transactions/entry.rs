//! The state machine of one transactional id.

use super::TransactionError::{Fenced, InvalidState, TooLarge, UnknownProducer};
use super::{
    Description, GROUPS_MAX, Operation, PARTITIONS_MAX, Participants, State, TransactionError,
    TransactionReply,
};
use crate::Mono;
use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
use crate::rules::{Rules, Weakening};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The highest epoch that is given to a producer. One higher epoch is held in reserve, because
/// fencing a producer requires a marker with a higher epoch than the producer's.
const EPOCH_MAX: u16 = i16::MAX as u16 - 1;
const ID_MASK: u64 = u64::MAX >> 1;

/// When the response to an operation can be sent.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::group) enum Progress {
    /// The response can be sent now.
    Done(TransactionReply),
    /// The outcome is final. The response should wait until the transaction's markers are written,
    /// but can be sent earlier if that wait times out.
    Decided(TransactionReply),
    /// The operation cannot proceed until the current transaction's commit or abort markers are
    /// written. It must then be applied again.
    Blocked,
}

/// The stored state of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::group) struct Entry {
    producer: ProducerEpoch,
    /// The producer id and epoch before the last epoch change. Kept while the producer may not have
    /// received its new epoch, so that its retries can be recognized.
    previous: Option<ProducerEpoch>,
    timeout_ms: u64,
    number: TransactionNumber,
    state: State,
    /// The producer id and epoch to put in the transaction's commit or abort markers. `Some` only
    /// while the markers are being written.
    marked: Option<ProducerEpoch>,
    participants: Participants,
    /// The age of the current transaction at `counted_at`, in milliseconds. Between transactions,
    /// this is the time since `state` last changed. An age is stored instead of a timestamp because
    /// each coordinator has its own clock.
    age_ms: u64,
    #[serde(skip)]
    counted_at: Mono,
    /// Whether the entry has changed in a way that must be written to the log before a response is
    /// sent.
    #[serde(skip)]
    pub(in crate::group) is_changed: bool,
}

/// How a transaction ends.
#[derive(Clone, Copy)]
struct Decision {
    commits: bool,
    /// Whether the producer's epoch is incremented. The markers then carry the new epoch, so that
    /// writes with the old epoch are rejected.
    raises_epoch: bool,
}

/// The decision for an abort that the producer did not request. It increments the epoch, so that
/// the producer's further writes are rejected and the producer learns of the abort.
const FORCED_ABORT: Decision = Decision {
    commits: false,
    raises_epoch: true,
};

impl Entry {
    pub(in crate::group) fn new(now: Mono, random_id: u64, timeout_ms: u64) -> Self {
        Self {
            producer: ProducerEpoch {
                id: random_id & ID_MASK,
                epoch: 0,
            },
            previous: None,
            timeout_ms,
            number: TransactionNumber::default(),
            state: State::Empty,
            marked: None,
            participants: Participants::default(),
            age_ms: 0,
            counted_at: now,
            is_changed: false,
        }
    }

    pub(in crate::group) fn producer(&self) -> ProducerEpoch {
        self.producer
    }

    pub(in crate::group) fn is_incomplete(&self) -> bool {
        self.state == State::Ongoing || self.marked.is_some()
    }

    pub(in crate::group) fn is_expired(&self, now: Mono, expiry_ms: u64) -> bool {
        !self.is_incomplete() && self.age_at(now) >= expiry_ms
    }

    /// Returns whether the id has been idle for longer than one of its transactions may take.
    pub(super) fn is_quiet(&self, now: Mono) -> bool {
        self.is_expired(now, self.timeout_ms)
    }

    /// Returns how many transactions have begun with this id.
    pub(super) fn transactions(&self) -> u32 {
        self.number.0
    }

    pub(super) fn age_at(&self, now: Mono) -> u64 {
        self.age_ms
            .saturating_add(now.saturating_sub(self.counted_at))
    }

    /// Resumes counting the entry's age on a new coordinator's clock. `passed_ms` is the time since
    /// the entry was stored, and is added to the age.
    pub(in crate::group) fn resume(&mut self, now: Mono, passed_ms: u64) {
        self.age_ms = self.age_ms.saturating_add(passed_ms);
        self.counted_at = now;
    }

    pub(in crate::group) fn stored(&self, now: Mono) -> Self {
        Self {
            age_ms: self.age_at(now),
            ..self.clone()
        }
    }

    pub(in crate::group) fn describe(&self, now: Mono) -> Description {
        Description {
            producer: self.producer,
            state: self.state,
            timeout_ms: self.timeout_ms,
            open_ms: self.is_incomplete().then(|| self.age_at(now)),
            participants: self.participants.clone(),
        }
    }

    /// Returns the marker that must be written, and the participants that must receive it.
    pub(in crate::group) fn marker(&self) -> Option<(Marker, &Participants)> {
        let marker = Marker {
            producer: self.marked?,
            commits: self.state == State::PrepareCommit,
            number: Some(self.number),
        };
        Some((marker, &self.participants))
    }

    pub(in crate::group) fn apply(
        &mut self,
        now: Mono,
        operation: &Operation,
        rules: Rules,
    ) -> Result<Progress, TransactionError> {
        match *operation {
            Operation::Init {
                timeout_ms,
                current,
                ..
            } => self.init(now, timeout_ms, current),
            Operation::Add(producer, ref added) => {
                self.check(producer, rules)?;
                self.add(now, added)
            }
            Operation::Verify(producer, ref participants) => {
                self.check(producer, rules)?;
                if self.state != State::Ongoing || !self.participants.has_all(participants) {
                    return Err(InvalidState);
                }
                Ok(Progress::Done(TransactionReply::Member(self.number)))
            }
            Operation::End {
                producer,
                commits,
                raises_epoch,
            } => {
                let decision = Decision {
                    commits,
                    raises_epoch,
                };
                self.end(now, producer, decision, rules)
            }
            Operation::Abort(producer) if self.state == State::Ongoing => {
                if let Some(producer) = producer {
                    self.check(producer, rules)?;
                }
                self.decide(FORCED_ABORT);
                Ok(Progress::Decided(TransactionReply::Described(
                    self.describe(now),
                )))
            }
            Operation::Abort(_) | Operation::Describe => Ok(Progress::Done(
                TransactionReply::Described(self.describe(now)),
            )),
        }
    }

    /// Aborts a transaction that has been open for too long.
    pub(in crate::group) fn time_out(&mut self, now: Mono) {
        if self.state == State::Ongoing && self.age_at(now) >= self.timeout_ms {
            self.decide(FORCED_ABORT);
        }
    }

    /// Completes the transaction after its markers have been written. This change need not be
    /// logged immediately. If it is lost, the next coordinator writes the markers again, which is
    /// harmless.
    pub(in crate::group) fn complete(&mut self, now: Mono) {
        let state = if self.state == State::PrepareCommit {
            State::CompleteCommit
        } else {
            State::CompleteAbort
        };
        self.enter(now, state);
        self.marked = None;
        self.participants = Participants::default();
    }

    fn enter(&mut self, now: Mono, state: State) {
        self.state = state;
        self.age_ms = 0;
        self.counted_at = now;
    }

    /// Checks that a request comes from the current producer in its current epoch.
    fn check(&self, producer: ProducerEpoch, rules: Rules) -> Result<(), TransactionError> {
        let is_same_id = producer.id == self.producer.id;
        if producer == self.producer
            || (is_same_id && rules.without(Weakening::UnfencedTransactions))
        {
            return Ok(());
        }

        let was_known = is_same_id
            || self
                .previous
                .is_some_and(|previous| previous.id == producer.id);
        Err(if was_known { Fenced } else { UnknownProducer })
    }

    fn init(
        &mut self,
        now: Mono,
        timeout_ms: u64,
        current: Option<ProducerEpoch>,
    ) -> Result<Progress, TransactionError> {
        // If a producer did not receive the response with its new epoch, it retries with its
        // previous epoch.
        let is_retry = current.is_some() && current == self.previous;
        if !is_retry && current.is_some_and(|current| current != self.producer) {
            return Err(Fenced);
        }

        // Abort the open transaction, which increments the epoch. This request is then blocked, and
        // is applied again after the abort markers are written.
        //
        // If the existing producer sent the request, `current` holds its id and epoch. Storing them
        // in `previous` makes the repeated request count as a retry. If a new producer sent the
        // request, `current` is `None`. That clears `previous`, so the old producer stays fenced.
        if self.state == State::Ongoing {
            self.decide(FORCED_ABORT);
            self.previous = current;
        }
        if self.marked.is_some() {
            return Ok(Progress::Blocked);
        }

        if !is_retry {
            self.raise_epoch();
        }
        self.previous = current;
        self.timeout_ms = timeout_ms;
        self.is_changed = true;
        self.enter(now, State::Empty);
        Ok(Progress::Done(TransactionReply::Producer(self.producer)))
    }

    fn add(&mut self, now: Mono, added: &Participants) -> Result<Progress, TransactionError> {
        // An entry holds only one transaction. A new transaction cannot begin until the markers of
        // the previous transaction have been written.
        if self.marked.is_some() {
            return Ok(Progress::Blocked);
        }

        let known = &self.participants;
        let known_partitions: usize = known.topics.values().map(BTreeSet::len).sum();
        let new_partitions = added.partitions().filter(|at| !known.has(*at)).count();
        let groups = known.groups.union(&added.groups).count();
        if known_partitions + new_partitions > PARTITIONS_MAX || groups > GROUPS_MAX {
            return Err(TooLarge);
        }

        // A request that adds nothing new needs no log record.
        self.is_changed |= self.state != State::Ongoing || !known.has_all(added);

        if self.state != State::Ongoing {
            self.enter(now, State::Ongoing);
            self.number = TransactionNumber(self.number.0.wrapping_add(1));
            // This request carries the current epoch, which proves that the producer has received
            // that epoch. Retries with the previous epoch no longer need to be recognized.
            self.previous = None;
        }

        for (topic, partitions) in &added.topics {
            let known = self.participants.topics.entry(*topic).or_default();
            known.extend(partitions);
        }
        self.participants
            .groups
            .extend(added.groups.iter().cloned());
        Ok(Progress::Done(TransactionReply::Member(self.number)))
    }

    fn end(
        &mut self,
        now: Mono,
        producer: ProducerEpoch,
        decision: Decision,
        rules: Rules,
    ) -> Result<Progress, TransactionError> {
        let has_committed = match self.state {
            State::Empty | State::Ongoing => None,
            State::PrepareCommit | State::CompleteCommit => Some(true),
            State::PrepareAbort | State::CompleteAbort => Some(false),
        };
        // Ending a transaction may increment the epoch. In that case, a retry of the request still
        // carries the previous epoch.
        let is_retry = if decision.raises_epoch {
            Some(producer) == self.previous
        } else {
            producer == self.producer
        };

        match has_committed.filter(|_| is_retry) {
            // The retry gets the same response as the first attempt.
            Some(committed) if committed == decision.commits => {}
            // The producer requests a commit, but the coordinator has already aborted the
            // transaction and incremented the epoch.
            Some(false) if decision.raises_epoch => return Err(Fenced),
            Some(_) => return Err(InvalidState),
            None => {
                self.check(producer, rules)?;
                if self.marked.is_some() {
                    return Ok(Progress::Blocked);
                }

                // In version 2 of Kafka's transaction protocol, a producer cannot know whether a
                // failed write began its transaction. So it is allowed to abort even when no
                // transaction is open.
                let is_open = self.state == State::Ongoing;
                if !is_open && (decision.commits || !decision.raises_epoch) {
                    return Err(InvalidState);
                }

                self.decide(decision);
                // Without an open transaction, no participant needs a marker.
                if !is_open {
                    self.complete(now);
                }
            }
        }

        let outcome = TransactionReply::Producer(self.producer);
        match self.marked {
            Some(_) => Ok(Progress::Decided(outcome)),
            None => Ok(Progress::Done(outcome)),
        }
    }

    fn decide(&mut self, decision: Decision) {
        // The markers must carry the producer id that wrote the transaction. Set them up before
        // calling `raise_epoch`, which switches to a new producer id when the epochs are used up.
        self.marked = Some(ProducerEpoch {
            id: self.producer.id,
            epoch: self.producer.epoch + u16::from(decision.raises_epoch),
        });
        self.state = if decision.commits {
            State::PrepareCommit
        } else {
            State::PrepareAbort
        };
        self.is_changed = true;

        if decision.raises_epoch {
            self.previous = Some(self.producer);
            self.raise_epoch();
        }
    }

    fn raise_epoch(&mut self) {
        let ProducerEpoch { id, epoch } = self.producer;
        self.producer = match epoch < EPOCH_MAX {
            true => ProducerEpoch {
                id,
                epoch: epoch + 1,
            },
            // The epochs are used up, so switch to `id + 1`. Producer ids are assigned at random,
            // so a collision is no more likely than with a new random id.
            false => ProducerEpoch {
                id: (id + 1) & ID_MASK,
                epoch: 0,
            },
        };
    }
}
