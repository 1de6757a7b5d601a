//! A share session: the partitions that a consumer fetches from one broker, and the jobs that it
//! holds. Kafka acknowledges offsets, whereas a queue needs receipts, so the session translates.

use super::LOCK_MS_DEFAULT;
use crate::Mono;
use crate::group::redrive::{letter_partition, redriven_partition};
use crate::group::work::{Receipt, Verdicts};
use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::POLL_RECORDS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// The most unacknowledged records of one session.
const HELD_MAX: usize = 10_000;
/// The approximate memory of an empty session, of each partition and of each held record.
const SESSION_BYTES: usize = 1_024;
const PARTITION_BYTES: usize = 64;
const HELD_BYTES: usize = 96;

/// Kafka has no redriven partitions, so their jobs get offsets from here on, which no log reaches.
const FIRST_REDRIVEN_OFFSET: Offset = 1 << 62;
/// How many of those offsets each redriven partition has.
const REDRIVEN_OFFSETS: Offset = 1 << 52;

/// The session epochs that open and close a session.
const OPENING: i32 = 0;
const CLOSING: i32 = -1;

/// Kafka's acknowledgement types.
const GAP: u8 = 0;
const ACCEPT: u8 = 1;
const RELEASE: u8 = 2;
const REJECT: u8 = 3;
const RENEW: u8 = 4;

/// A `ShareFetch` or `ShareAcknowledge` request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub group: String,
    pub member: String,
    pub epoch: i32,
    /// Whether the acknowledgements may renew locks. Such a request acquires no records.
    pub renews: bool,
    /// The listed partitions, with their acknowledgements.
    pub partitions: BTreeMap<TopicPartition, Vec<Acknowledgement>>,
    /// `None` in a `ShareAcknowledge` request.
    pub fetch: Option<Fetch>,
}

/// The fields that only `ShareFetch` has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    pub wait_ms: u64,
    pub bytes_max: usize,
    pub records_max: u32,
    /// The partitions to remove from the session.
    pub forgotten: BTreeSet<TopicPartition>,
}

/// The outcomes of the offsets `first..=last`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    pub first: i64,
    pub last: i64,
    /// One type for all offsets, or one for each.
    pub types: Vec<u8>,
}

/// Why a request, or the acknowledgements of one partition, were rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The connection has no session of this group and member.
    NotFound,
    InvalidEpoch,
    InvalidRequest,
    /// The consumer does not hold a record, for example because its lock has expired.
    NotAcquired,
}

impl Request {
    /// Returns whether the request opens a session.
    ///
    /// # Errors
    /// Only a fetch without acknowledgements can open one.
    pub fn opens_session(&self) -> Result<bool, Refusal> {
        let acknowledges = self.partitions.values().any(|all| !all.is_empty());
        match self.epoch {
            _ if !(1..=255).contains(&self.member.len()) => Err(Refusal::InvalidRequest),
            OPENING if self.fetch.is_none() => Err(Refusal::InvalidEpoch),
            OPENING if acknowledges => Err(Refusal::InvalidRequest),
            epoch => Ok(epoch == OPENING),
        }
    }

    /// Returns whether the session ends after the request's acknowledgements.
    pub fn closes_session(&self) -> bool {
        self.epoch == CLOSING
    }

    /// Returns the partition in which the request acknowledges a job.
    pub fn partition_of(&self, topic: TopicId, job: &Receipt) -> u32 {
        if letter_partition(job.partition).is_none() {
            return job.partition;
        }
        let offset = kafka_offset(job).cast_signed();
        let covers = |one: &Acknowledgement| (one.first..=one.last).contains(&offset);
        let mut listed = self.partitions.iter();
        let found = listed.find(|(at, all)| at.topic == topic && all.iter().any(covers));
        found.map_or(0, |(at, _)| at.partition)
    }

    /// Returns the limits for acquiring records, if the request wants any.
    pub fn wanted(&self) -> Option<&Fetch> {
        let only_acknowledges = self.renews || self.closes_session();
        let fetch = self.fetch.as_ref();
        fetch.filter(|fetch| fetch.records_max > 0 && !only_acknowledges)
    }
}

/// The state of one session.
#[derive(Debug)]
pub struct ShareSession {
    group: String,
    member: String,
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    held: BTreeMap<(TopicPartition, Offset), Lock>,
    lock_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Lock {
    delivery: u64,
    duration_ms: u64,
    until: Mono,
}

impl ShareSession {
    /// Creates the session that `request` opens. [`Self::advance`] must follow.
    pub fn new(request: &Request) -> Self {
        Self {
            group: request.group.clone(),
            member: request.member.clone(),
            epoch: OPENING,
            partitions: BTreeSet::new(),
            held: BTreeMap::new(),
            lock_ms: LOCK_MS_DEFAULT,
        }
    }

    /// Accepts the session's next request, and forgets the records whose locks have expired.
    ///
    /// # Errors
    /// The request belongs to another session, or is out of order. Nothing is changed.
    pub fn advance(&mut self, now: Mono, request: &Request) -> Result<(), Refusal> {
        if self.group != request.group || self.member != request.member {
            return Err(Refusal::NotFound);
        }
        if request.epoch != self.epoch && !request.closes_session() {
            return Err(Refusal::InvalidEpoch);
        }

        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.held.retain(|_, lock| now < lock.until);
        if let Some(fetch) = &request.fetch {
            self.partitions.extend(request.partitions.keys());
            self.partitions.retain(|at| !fetch.forgotten.contains(at));
        }
        Ok(())
    }

    /// Returns the partitions to fetch from, by topic.
    pub fn topics(&self) -> BTreeMap<TopicId, BTreeSet<u32>> {
        let mut topics: BTreeMap<TopicId, BTreeSet<u32>> = BTreeMap::new();
        for at in &self.partitions {
            topics.entry(at.topic).or_default().insert(at.partition);
        }
        topics
    }

    /// Returns how many of `wanted` records the session may acquire now.
    pub fn capacity(&self, wanted: u32) -> u32 {
        let free = u32::try_from(HELD_MAX.saturating_sub(self.held.len())).unwrap_or_default();
        wanted.min(POLL_RECORDS_MAX).min(free)
    }

    /// Returns the memory that the session needs to hold `more` further records, in bytes.
    pub fn bytes(&self, more: usize) -> usize {
        SESSION_BYTES
            + self.partitions.len() * PARTITION_BYTES
            + (self.held.len() + more) * HELD_BYTES
    }

    /// Returns the lock duration of the records that were acquired last, in milliseconds.
    pub fn lock_ms(&self) -> u64 {
        self.lock_ms
    }

    /// Notes a job that is sent to the consumer.
    pub fn hold(&mut self, now: Mono, topic: TopicId, receipt: Receipt, duration_ms: u64) {
        let lock = Lock {
            delivery: receipt.delivery,
            duration_ms,
            until: now + duration_ms,
        };
        self.held.insert(key_of(topic, &receipt), lock);
        self.lock_ms = duration_ms;
    }

    /// Adds the acknowledgements of one partition to `verdicts`, all of them or none.
    ///
    /// # Errors
    /// An acknowledgement is malformed, or is for a record that the session does not hold.
    pub fn translate(
        &self,
        at: TopicPartition,
        all: &[Acknowledgement],
        may_renew: bool,
        verdicts: &mut Verdicts,
    ) -> Result<(), Refusal> {
        let mut found = Vec::new();
        let mut next = 0;
        for one in all {
            let (first, last) = one.range(next, may_renew)?;
            next = last + 1;

            let (at, start) = job_at(at, first);
            let mut records = 0;
            for ((_, offset), lock) in self.held.range((at, start)..=(at, start + (last - first))) {
                let kind = one.type_at(offset - start);
                records += u64::from(kind != GAP);
                found.push((Receipt::from((at.partition, *offset, lock.delivery)), kind));
            }
            if records < one.records(next - first) {
                return Err(Refusal::NotAcquired);
            }
        }

        for (receipt, kind) in found {
            match kind {
                ACCEPT => verdicts.done.push(receipt),
                RELEASE => verdicts.retry.push(receipt),
                REJECT => verdicts.dead.push(receipt),
                RENEW => verdicts.renew.push(receipt),
                _ => verdicts.gone.push(receipt),
            }
        }
        Ok(())
    }

    /// Applies verdicts that the coordinator has committed, except for the receipts in `refused`.
    /// Until then the records stay held, so that a failed acknowledgement can be repeated.
    pub fn settle(&mut self, now: Mono, topic: TopicId, verdicts: &Verdicts, refused: &[Receipt]) {
        let ended: [&[Receipt]; 6] = [
            &verdicts.done,
            &verdicts.retry,
            &verdicts.dead,
            &verdicts.back,
            &verdicts.gone,
            refused,
        ];
        for receipt in ended.into_iter().flatten() {
            self.held.remove(&key_of(topic, receipt));
        }
        for receipt in &verdicts.renew {
            if let Some(lock) = self.held.get_mut(&key_of(topic, receipt)) {
                lock.until = now + lock.duration_ms;
            }
        }
    }

    /// Gives up all records whose locks have not expired, and returns their receipts by topic.
    pub fn release(&mut self, now: Mono) -> BTreeMap<TopicId, Vec<Receipt>> {
        let mut receipts: BTreeMap<TopicId, Vec<Receipt>> = BTreeMap::new();
        for ((at, offset), lock) in std::mem::take(&mut self.held) {
            if now < lock.until {
                let receipt = Receipt::from((at.partition, offset, lock.delivery));
                receipts.entry(at.topic).or_default().push(receipt);
            }
        }
        receipts
    }
}

/// Returns the offset under which a share consumer gets a job. A redriven job can come in any
/// partition of the consumer's session.
pub fn kafka_offset(job: &Receipt) -> Offset {
    letter_partition(job.partition).map_or(job.offset, |letters| {
        FIRST_REDRIVEN_OFFSET + Offset::from(letters) * REDRIVEN_OFFSETS + job.offset
    })
}

/// The inverse of [`kafka_offset`], for an offset that a consumer acknowledges in `at`.
fn job_at(at: TopicPartition, offset: Offset) -> (TopicPartition, Offset) {
    let Some(rest) = offset.checked_sub(FIRST_REDRIVEN_OFFSET) else {
        return (at, offset);
    };
    let letters = u32::try_from(rest / REDRIVEN_OFFSETS).unwrap_or(u32::MAX);
    let partition = redriven_partition(letters);
    (TopicPartition { partition, ..at }, rest % REDRIVEN_OFFSETS)
}

fn key_of(topic: TopicId, receipt: &Receipt) -> (TopicPartition, Offset) {
    let partition = receipt.partition;
    (TopicPartition { topic, partition }, receipt.offset)
}

impl Acknowledgement {
    /// Validates the acknowledgement, which must not begin before `from`. Returns its first and
    /// last offset.
    fn range(&self, from: Offset, may_renew: bool) -> Result<(Offset, Offset), Refusal> {
        let (Ok(first), Ok(last)) = (Offset::try_from(self.first), Offset::try_from(self.last))
        else {
            return Err(Refusal::InvalidRequest);
        };

        let type_max = if may_renew { RENEW } else { REJECT };
        let is_valid = (from..=last).contains(&first)
            && [1, last - first + 1].contains(&(self.types.len() as u64))
            && self.types.iter().all(|kind| *kind <= type_max);
        if is_valid {
            Ok((first, last))
        } else {
            Err(Refusal::InvalidRequest)
        }
    }

    fn type_at(&self, index: u64) -> u8 {
        let own = usize::try_from(index)
            .ok()
            .and_then(|at| self.types.get(at));
        own.or(self.types.first()).copied().unwrap_or(GAP)
    }

    /// Returns how many of the acknowledgement's `offsets` are not gaps.
    fn records(&self, offsets: u64) -> u64 {
        match self.types.as_slice() {
            [GAP] => 0,
            [_] => offsets,
            types => types.iter().map(|kind| u64::from(*kind != GAP)).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const AT: TopicPartition = TopicPartition {
        topic: TopicId(uuid::Uuid::nil()),
        partition: 2,
    };

    fn request(epoch: i32) -> Request {
        Request {
            group: "g".to_owned(),
            member: "m".to_owned(),
            epoch,
            partitions: [(AT, vec![])].into(),
            fetch: Some(Fetch::default()),
            ..Request::default()
        }
    }

    fn receipt(offset: Offset) -> Receipt {
        Receipt::from((AT.partition, offset, 100 + offset))
    }

    /// Returns a session that holds `offsets` until the time 1,000.
    fn holding(offsets: &[Offset]) -> ShareSession {
        let mut session = ShareSession::new(&request(0));
        session.advance(0, &request(0)).unwrap();
        for offset in offsets {
            session.hold(0, AT.topic, receipt(*offset), 1_000);
        }
        session
    }

    fn translate(session: &ShareSession, all: &[(i64, i64, Vec<u8>)]) -> Result<Verdicts, Refusal> {
        let parse = |(first, last, types)| Acknowledgement { first, last, types };
        let all: Vec<_> = all.iter().cloned().map(parse).collect();
        let mut verdicts = Verdicts::default();
        let result = session.translate(AT, &all, true, &mut verdicts);
        assert!(result.is_ok() || verdicts.count() == 0);
        result.map(|()| verdicts)
    }

    #[test]
    fn requests_must_arrive_in_the_order_of_their_epochs() {
        let mut session = holding(&[]);
        assert_eq!(session.advance(0, &request(2)), Err(Refusal::InvalidEpoch));

        let mut other = request(1);
        other.member.push('2');
        assert_eq!(session.advance(0, &other), Err(Refusal::NotFound));

        session.epoch = i32::MAX;
        for epoch in [i32::MAX, 1, CLOSING] {
            assert_eq!(session.advance(0, &request(epoch)), Ok(()));
        }
    }

    #[test]
    fn a_forgotten_partition_is_not_fetched_but_can_be_acknowledged() {
        let mut session = holding(&[4]);
        let mut forgets = request(1);
        forgets.fetch.as_mut().unwrap().forgotten.insert(AT);
        session.advance(0, &forgets).unwrap();

        assert!(session.topics().is_empty());
        let verdicts = translate(&session, &[(4, 4, vec![ACCEPT])]).unwrap();
        assert_eq!(verdicts.done, [receipt(4)]);
    }

    #[test]
    fn each_type_becomes_its_verdict_and_gaps_need_no_record() {
        let session = holding(&[0, 1, 3, 4, 5, 6]);
        let all = [
            (0, 4, vec![RELEASE, REJECT, GAP, RENEW, GAP]),
            (5, 6, vec![ACCEPT]),
            (7, i64::MAX, vec![GAP]),
        ];
        let expected = Verdicts {
            retry: vec![receipt(0)],
            dead: vec![receipt(1)],
            renew: vec![receipt(3)],
            gone: vec![receipt(4)],
            done: vec![receipt(5), receipt(6)],
            ..Verdicts::default()
        };
        assert_eq!(translate(&session, &all), Ok(expected));
    }

    #[test]
    fn a_redriven_job_is_told_from_a_record_with_the_same_offset() {
        let mut session = holding(&[4]);
        let redriven = Receipt::from((redriven_partition(999), 4, 7));
        session.hold(0, AT.topic, redriven, 1_000);

        let offset = i64::try_from(kafka_offset(&redriven)).unwrap();
        let all = [(4, 4, vec![ACCEPT]), (offset, offset, vec![REJECT])];
        let verdicts = translate(&session, &all).unwrap();
        assert_eq!(
            (verdicts.done, verdicts.dead),
            (vec![receipt(4)], vec![redriven])
        );
    }

    #[test]
    fn one_bad_acknowledgement_rejects_all_of_its_partition() {
        let session = holding(&[0, 1, 2]);
        for (bad, refusal) in [
            ((1, 3, vec![ACCEPT]), Refusal::NotAcquired),
            ((0, 1, vec![ACCEPT]), Refusal::InvalidRequest),
            ((2, 1, vec![ACCEPT]), Refusal::InvalidRequest),
            ((-1, 1, vec![ACCEPT]), Refusal::InvalidRequest),
            ((1, 2, vec![]), Refusal::InvalidRequest),
            ((1, 1, vec![ACCEPT, ACCEPT]), Refusal::InvalidRequest),
            ((1, 1, vec![5]), Refusal::InvalidRequest),
        ] {
            let all = [(0, 0, vec![ACCEPT]), bad];
            assert_eq!(translate(&session, &all), Err(refusal), "{all:?}");
        }
    }

    #[test]
    fn only_a_renewed_record_outlasts_its_lock() {
        let mut session = holding(&[0, 1]);
        let renewal = translate(&session, &[(1, 1, vec![RENEW])]).unwrap();
        session.settle(600, AT.topic, &renewal, &[]);
        session.advance(1_000, &request(1)).unwrap();

        let late = translate(&session, &[(0, 0, vec![ACCEPT])]);
        assert_eq!(late, Err(Refusal::NotAcquired));
        assert_eq!(session.release(1_500)[&AT.topic], [receipt(1)]);
    }

    #[test]
    fn a_session_holds_a_bounded_number_of_records() {
        let offsets: Vec<Offset> = (3..HELD_MAX as u64).collect();
        assert_eq!(holding(&offsets).capacity(500), 3);
        assert_eq!(holding(&[]).capacity(u32::MAX), POLL_RECORDS_MAX);
    }
}
