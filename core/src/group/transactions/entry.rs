//! The state machine of one transactional id.

use super::TransactionError::{Fenced, InvalidState, InvalidTimeout, TooLarge, UnknownProducer};
use super::{
    Description, GROUPS_MAX, ID_EXPIRY_MS, Operation, Outcome, PARTITIONS_MAX, Participants, State,
    TIMEOUT_MS_MAX, TransactionError,
};
use crate::Mono;
use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
use crate::rules::{Rules, Weakening};
use serde::{Deserialize, Serialize};

/// The highest epoch that a producer gets. The epoch above it is reserved for the marker that
/// fences that producer.
const EPOCH_MAX: u16 = i16::MAX as u16 - 1;
const ID_MASK: u64 = u64::MAX >> 1;

/// When the response to an operation can be sent.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::group) enum Progress {
    /// The response can be sent now.
    Done(Outcome),
    /// The outcome is final, but the response should preferably wait until the markers are written.
    Decided(Outcome),
    /// The operation must be applied again once the markers are written.
    Blocked,
}

/// The stored state of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::group) struct Entry {
    producer: ProducerEpoch,
    /// The previous epoch, if its producer may not have received the current one.
    previous: Option<ProducerEpoch>,
    timeout_ms: u64,
    number: TransactionNumber,
    state: State,
    /// The producer id and epoch for the markers. Set while they are being written.
    marked: Option<ProducerEpoch>,
    participants: Participants,
    /// The age of the incomplete transaction at `counted_at`, in milliseconds. If there is no
    /// incomplete transaction, this is the age of the current state. An age is stored instead of a
    /// time because each coordinator has its own clock.
    age_ms: u64,
    #[serde(skip)]
    counted_at: Mono,
    /// Whether the entry has a change that a response may depend on, and that is not in the log
    /// yet.
    #[serde(skip)]
    pub(in crate::group) is_changed: bool,
}

pub(in crate::group) fn check_timeout(timeout_ms: u64) -> Result<(), TransactionError> {
    if (1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        Ok(())
    } else {
        Err(InvalidTimeout)
    }
}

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
            is_changed: true,
        }
    }

    pub(in crate::group) fn producer(&self) -> ProducerEpoch {
        self.producer
    }

    pub(in crate::group) fn is_incomplete(&self) -> bool {
        self.state == State::Ongoing || self.marked.is_some()
    }

    pub(in crate::group) fn is_expired(&self, now: Mono) -> bool {
        !self.is_incomplete() && self.age_at(now) >= ID_EXPIRY_MS
    }

    fn age_at(&self, now: Mono) -> u64 {
        self.age_ms
            .saturating_add(now.saturating_sub(self.counted_at))
    }

    /// Continues counting the age from `now` on a different clock. `passed_ms` is time that elapsed
    /// between the two clocks, and is added to the age.
    pub(in crate::group) fn resume(&mut self, now: Mono, passed_ms: u64) {
        (self.age_ms, self.counted_at) = (self.age_ms.saturating_add(passed_ms), now);
    }

    pub(in crate::group) fn stored(&self, now: Mono) -> Self {
        Self {
            age_ms: self.age_at(now),
            ..self.clone()
        }
    }

    pub(in crate::group) fn describe(&self, now: Mono) -> Description {
        let Self {
            producer,
            state,
            timeout_ms,
            ..
        } = *self;
        let open_ms = self.is_incomplete().then(|| self.age_at(now));
        Description {
            producer,
            state,
            timeout_ms,
            open_ms,
            participants: self.participants.clone(),
        }
    }

    /// Returns the marker that must be written, and the participants that must receive it.
    pub(in crate::group) fn marker(&self) -> Option<(Marker, &Participants)> {
        let commits = self.state == State::PrepareCommit;
        Some((
            Marker {
                producer: self.marked?,
                commits,
                number: Some(self.number),
            },
            &self.participants,
        ))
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
            Operation::Add(producer, ref more) => self
                .check(producer, rules)
                .and_then(|()| self.add(now, more)),
            Operation::Verify(producer, ref asked) => {
                self.check(producer, rules)?;
                let belongs = self.state == State::Ongoing && self.participants.has_all(asked);
                if belongs {
                    Ok(Progress::Done(Outcome::Member(self.number)))
                } else {
                    Err(InvalidState)
                }
            }
            Operation::End {
                producer,
                commits,
                raises_epoch,
            } => self.end(now, producer, (commits, raises_epoch), rules),
            Operation::Abort(producer) if self.state == State::Ongoing => {
                producer.map_or(Ok(()), |producer| self.check(producer, rules))?;
                self.decide(false, true);
                Ok(Progress::Decided(Outcome::Described(self.describe(now))))
            }
            Operation::Abort(_) | Operation::Describe => {
                Ok(Progress::Done(Outcome::Described(self.describe(now))))
            }
        }
    }

    /// Aborts a transaction that has been open for too long.
    pub(in crate::group) fn time_out(&mut self, now: Mono) {
        if self.state == State::Ongoing && self.age_at(now) >= self.timeout_ms {
            self.decide(false, true);
        }
    }

    /// Completes the decided transaction. This need not be logged immediately, because writing the
    /// markers again is harmless.
    pub(in crate::group) fn complete(&mut self, now: Mono) {
        let commits = self.state == State::PrepareCommit;
        self.enter(
            now,
            if commits {
                State::CompleteCommit
            } else {
                State::CompleteAbort
            },
        );
        (self.marked, self.participants) = Default::default();
    }

    fn enter(&mut self, now: Mono, state: State) {
        (self.state, self.age_ms, self.counted_at) = (state, 0, now);
    }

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
        check_timeout(timeout_ms)?;
        let is_repeat = current.is_some() && current == self.previous;
        if !is_repeat && current.is_some_and(|current| current != self.producer) {
            return Err(Fenced);
        }
        if self.state == State::Ongoing {
            self.decide(false, true);
            self.previous = current;
        }
        if self.marked.is_some() {
            return Ok(Progress::Blocked);
        }
        if !is_repeat {
            self.raise_epoch();
        }
        (self.previous, self.timeout_ms, self.is_changed) = (current, timeout_ms, true);
        self.enter(now, State::Empty);
        Ok(Progress::Done(Outcome::Producer(self.producer)))
    }

    fn add(&mut self, now: Mono, more: &Participants) -> Result<Progress, TransactionError> {
        if self.marked.is_some() {
            return Ok(Progress::Blocked);
        }
        let known = &self.participants;
        let partitions = known
            .topics
            .values()
            .map(std::collections::BTreeSet::len)
            .sum::<usize>()
            + more.partitions().filter(|at| !known.has(*at)).count();
        if partitions > PARTITIONS_MAX || known.groups.union(&more.groups).count() > GROUPS_MAX {
            return Err(TooLarge);
        }
        self.is_changed |= self.state != State::Ongoing || !known.has_all(more);
        if self.state != State::Ongoing {
            self.enter(now, State::Ongoing);
            (self.number, self.previous) = (TransactionNumber(self.number.0.wrapping_add(1)), None);
        }
        for (topic, partitions) in &more.topics {
            self.participants
                .topics
                .entry(*topic)
                .or_default()
                .extend(partitions);
        }
        self.participants.groups.extend(more.groups.iter().cloned());
        Ok(Progress::Done(Outcome::Member(self.number)))
    }

    fn end(
        &mut self,
        now: Mono,
        producer: ProducerEpoch,
        (commits, raises_epoch): (bool, bool),
        rules: Rules,
    ) -> Result<Progress, TransactionError> {
        let committed = match self.state {
            State::Empty | State::Ongoing => None,
            State::PrepareCommit | State::CompleteCommit => Some(true),
            State::PrepareAbort | State::CompleteAbort => Some(false),
        };
        let is_repeat = if raises_epoch {
            Some(producer) == self.previous
        } else {
            producer == self.producer
        };
        match committed.filter(|_| is_repeat) {
            Some(committed) if committed == commits => {}
            // The coordinator has aborted the transaction.
            Some(false) if raises_epoch => return Err(Fenced),
            Some(_) => return Err(InvalidState),
            None => {
                self.check(producer, rules)?;
                if self.marked.is_some() {
                    return Ok(Progress::Blocked);
                }
                let is_open = self.state == State::Ongoing;
                // In version 2 of Kafka's transaction protocol, a producer cannot know whether a
                // failed write began its transaction. So it is allowed to abort even when no
                // transaction is open.
                if !is_open && (commits || !raises_epoch) {
                    return Err(InvalidState);
                }
                self.decide(commits, raises_epoch);
                if !is_open {
                    self.complete(now);
                }
            }
        }
        let outcome = Outcome::Producer(self.producer);
        Ok(if self.marked.is_some() {
            Progress::Decided(outcome)
        } else {
            Progress::Done(outcome)
        })
    }

    fn decide(&mut self, commits: bool, raises_epoch: bool) {
        let ProducerEpoch { id, epoch } = self.producer;
        self.marked = Some(ProducerEpoch {
            id,
            epoch: epoch + u16::from(raises_epoch),
        });
        self.state = if commits {
            State::PrepareCommit
        } else {
            State::PrepareAbort
        };
        self.is_changed = true;
        if raises_epoch {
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
            // The epochs are used up, so switch to the next producer id. Ids are random, so the
            // next id is as unlikely to be in use as any other.
            false => ProducerEpoch {
                id: (id + 1) & ID_MASK,
                epoch: 0,
            },
        };
    }
}
