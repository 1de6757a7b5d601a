//! Delayed records: the state machine for one partition of `__later`, the internal topic that
//! stores them.
//!
//! The partition's log is the only durable state. A new leader replays the log, and then applies
//! each record as it is committed. Records for one destination partition are delivered in order of
//! their due time (L3). Each *delivery* publishes a set of due records, and only one delivery per
//! destination runs at a time. A delivery has three steps:
//!
//! 1. The leader commits an *intent*, which lists the records and determines the batches that they
//!    form.
//! 2. The leader publishes those batches.
//! 3. The leader logs the records as done.
//!
//! If a new leader finds an unfinished intent, it publishes the same batches as the same idempotent
//! producer. Each record is therefore stored only once (L1). A cancellation logs records as done,
//! unless an intent already lists them (L2).
//!
//! If a topic has gained partitions, its keyed records also wait for those of other destination
//! partitions, as the module `growth` describes.
//!
//! The log is trimmed up to the first pending record. If that record prevents much of the log from
//! being trimmed, the record is moved to the end of the log.

pub mod delivery;
mod dormant;
mod growth;
pub mod listing;
mod log;
mod pending;
pub mod records;

use crate::Mono;
use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::{
    DELAY_CANCEL_MAX, DELAY_DELIVERIES_MAX, DELAY_DELIVERY_BYTES_MAX, DELAY_DELIVERY_REQUESTS_MAX,
    DELAY_LOG_SPARE_BYTES, DELAY_MS_MAX, DELAY_PARTITIONS, PARTITIONS_MAX,
};
use crate::record::{FRAME_BYTES, Record};
use crate::wire::admin::Partitioner;
use growth::Surveys;
use listing::{Selection, Summary};
use log::Log;
pub use pending::Pending;
use pending::{Held, UNKEYED, short_id};
use records::{Claim, Entry, Intent, Move, Wait, count_in};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The initial backoff before a failed delivery is retried, in milliseconds. It doubles with each
/// failure.
const PAUSE_MS: u64 = 100;
/// The maximum backoff between delivery attempts, in milliseconds.
const PAUSE_MS_MAX: u64 = 30_000;
/// The maximum measurement error of the difference between the wall clock and the monotonic clock,
/// in milliseconds. Changes up to this size are ignored, because they would reorder records that
/// are due at the same time.
const CLOCK_NOISE_MS: u64 = 250;

/// Returns the partition of the internal topic that stores the delayed records for the destination
/// partition `to`. All records for one destination use the same partition, so that they keep their
/// order.
pub fn partition_of(to: TopicPartition) -> u32 {
    let mut key = to.topic.0.as_bytes().to_vec();
    key.extend(to.partition.to_le_bytes());
    crate::wire::client::partition_of_key(&key, DELAY_PARTITIONS)
}

/// The metadata of a destination topic that deliveries depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Destination {
    /// The partition count.
    pub partitions: u32,
    /// How keys select partitions.
    pub partitioner: Partitioner,
    /// Whether partitions were added after the topic was created.
    pub has_grown: bool,
    /// Whether the topic is frozen or a mirror, so that no delivery may start.
    pub is_read_only: bool,
}

/// How an [`Action::Deliver`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryEnd {
    /// The records were published, or were dropped because their topic has been deleted. In both
    /// cases they are now logged as done.
    Done,
    /// Some of the records may have been published. The delivery must be repeated.
    Failed,
    /// The destination partition will never accept the delivery's producer id and epoch, because
    /// another writer has used that producer id.
    Fenced,
}

/// An action that the shell (the broker task that runs this state machine) must perform.
///
/// The shell must follow three rules, which also apply to [`Delays::cancel`]:
///
/// - It appends to the log only in the leader epoch in which it leads the partition.
/// - After an append, it passes the appended records to the state machine before it calls any other
///   method.
/// - If the outcome of an append is unknown, it replaces the state machine with a new one that
///   replays the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Publish the delayed records that the `Claim` lists, in the batches that
    /// [`delivery::batches`] builds. Then log those records as done, and call [`Delays::finish`].
    Deliver(Claim),
    /// Append [`records::intents`] to the log, with one `intent` record for each `Claim`. An
    /// `intent` record lists the delayed records that are about to be delivered.
    Claim(Vec<Claim>),
    /// Append [`records::moved`] for these moves to the log. This copies pending records to the end
    /// of the log, so that its start can be trimmed.
    Move(Vec<Move>),
    /// Delete the log below this offset.
    Trim(Offset),
    /// Get this topic's [`Summary`] from the leader of every partition of `__later`, including this
    /// one. Then call [`Delays::finish_survey`].
    Survey(TopicId),
}

/// The result of one cancellation request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancelled {
    /// The number of cancelled records.
    pub records: u64,
    /// Whether the cancellation stopped at [`DELAY_CANCEL_MAX`] and must be repeated.
    pub more: bool,
}

/// The sort key for delivery: a publish's due time, then its origin (the offset at which it was
/// first stored).
type DeliveryOrder = (Due, Offset);

/// The delivery state of a destination partition that has due records.
#[derive(Debug, Default)]
struct Lane {
    /// The due publishes that are not yet part of a delivery.
    ready: BTreeSet<DeliveryOrder>,
    /// The due publishes that belong to the current delivery, which [`Lane::intent`] describes.
    claimed: BTreeSet<DeliveryOrder>,
    /// The parameters of the newest delivery to this partition, as logged in its intent record.
    /// `None` if a new intent must be logged before the next delivery.
    intent: Option<Intent>,
    /// The number of failed deliveries to this partition since the last successful one.
    failures: u32,
    /// The earliest time of the next delivery, also indexed in [`Delays::turns`]. `None` while a
    /// delivery is in flight.
    turn: Option<Mono>,
}

/// The state machine for one partition of `__later`, the internal topic that stores delayed
/// records.
#[derive(Debug, Default)]
pub struct Delays {
    pending: Pending,
    /// The publishes that are not due yet. A publish that becomes due stays here until the next
    /// call of `step`.
    coming: BTreeSet<DeliveryOrder>,
    lanes: BTreeMap<TopicPartition, Lane>,
    /// The destination partitions that have due records and no delivery in flight, ordered by the
    /// earliest time of their next delivery.
    turns: BTreeSet<(Mono, TopicPartition)>,
    /// Deliveries in flight.
    in_flight: usize,
    surveys: Surveys,
    /// A random value from which the producer ids of deliveries are derived.
    seed: Uuid,
    /// For each destination partition, a counter that numbers its deliveries. The low 16 bits of
    /// the counter are the next delivery's producer epoch, and the remaining bits are part of its
    /// producer id.
    numbers: BTreeMap<TopicPartition, u64>,
    /// The wall clock minus the monotonic clock, in milliseconds.
    wall_offset: Option<i64>,
    log: Log,
}

impl Delays {
    /// Creates an empty state machine. The caller must replay the partition's committed records
    /// next. `seed` must be random.
    pub fn new(seed: Uuid) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Returns the records that are not yet logged as done.
    pub fn pending(&self) -> &Pending {
        &self.pending
    }

    /// Applies the next committed record of the log. `inherited` is true if the record was written
    /// before this state machine was created. In that case, the wall clock is used to determine how
    /// much of the record's delay has already elapsed.
    pub fn learn(&mut self, (now, wall_ms): (Mono, i64), inherited: bool, record: &Record<'_>) {
        let length = record.key.map_or(0, <[u8]>::len) + record.headers.len() + record.value.len();
        let bytes = u32::try_from(FRAME_BYTES + length).expect("records are bounded by limits");
        self.log.add(record.offset, bytes);
        match Entry::of(record) {
            Entry::Wait(wait) => {
                let due_ms = wait.due_ms(record.timestamp_ms);
                let wall_ms = self.steady_wall(now, wall_ms);
                let before = wait.instead_of.and_then(|offset| self.forget(offset));
                let left_ms = due_ms.saturating_sub(wall_ms);
                let held = Held {
                    due: before.map_or_else(|| due(now, left_ms, inherited, &wait), |it| it.due),
                    due_ms,
                    origin: wait.origin.unwrap_or(record.offset),
                    id: short_id(wait.id_of(record)),
                    to: wait.to,
                    // An import can name any count. The limit bounds the size of a survey.
                    keyed_among: wait.keyed_among.unwrap_or(UNKEYED).min(PARTITIONS_MAX),
                    bytes,
                    records: count_in(record),
                };
                self.pending.insert(record.offset, held);
                self.coming.insert(held.place());
                if let Some(intent) = wait.intent {
                    self.claim(record.offset, intent);
                }
            }
            Entry::Intent(claim) => claim
                .offsets
                .iter()
                .for_each(|offset| self.claim(*offset, claim.intent)),
            Entry::Done(offsets) => offsets
                .into_iter()
                .for_each(|offset| _ = self.forget(offset)),
            Entry::Other => {}
        }
    }

    /// Returns the wall-clock time in milliseconds, without jitter. It is the monotonic time `now`
    /// plus the stored difference between the two clocks. The measured difference jitters, because
    /// the clocks are not read at the same instant. The stored difference is therefore updated only
    /// if it is off by more than `CLOCK_NOISE_MS`.
    fn steady_wall(&mut self, now: Mono, wall_ms: i64) -> i64 {
        let measured = wall_ms.saturating_sub_unsigned(now);
        let known = self
            .wall_offset
            .filter(|known| known.abs_diff(measured) <= CLOCK_NOISE_MS);
        self.wall_offset
            .insert(known.unwrap_or(measured))
            .saturating_add_unsigned(now)
    }

    fn lane(&mut self, to: TopicPartition, turn: Mono) -> &mut Lane {
        self.lanes.entry(to).or_insert_with(|| {
            self.turns.insert((turn, to));
            Lane {
                turn: Some(turn),
                ..Lane::default()
            }
        })
    }

    fn claim(&mut self, offset: Offset, intent: Intent) {
        let Some(held) = self.pending.at(offset) else {
            return;
        };
        self.coming.remove(&held.place());
        let lane = self.lane(held.to, 0);
        if lane.intent.replace(intent) != Some(intent) {
            // A new intent replaces the destination's previous intent, and lists all of its records
            // again. Move the previous intent's records back to `ready`.
            lane.ready.extend(std::mem::take(&mut lane.claimed));
        }
        lane.ready.remove(&held.place());
        lane.claimed.insert(held.place());
    }

    fn forget(&mut self, offset: Offset) -> Option<Held> {
        let held = self.pending.remove(offset)?;
        if !self.coming.remove(&held.place())
            && let Some(lane) = self.lanes.get_mut(&held.to)
        {
            lane.ready.remove(&held.place());
            lane.claimed.remove(&held.place());
        }
        Some(held)
    }

    /// Returns the delivery state of the destination partition of `held`, if an `intent` record
    /// lists `held` for delivery.
    fn claimed_in(&self, held: &Held) -> Option<&Lane> {
        self.lanes
            .get(&held.to)
            .filter(|lane| lane.claimed.contains(&held.place()))
    }

    /// Determines which pending records the cancellation requests affect. Returns the offsets to
    /// append as [`records::done`], and the result of each request. The results are valid only once
    /// that append is committed.
    pub fn cancel(&self, requests: &[(TopicId, Selection)]) -> (Vec<Offset>, Vec<Cancelled>) {
        let mut offsets = BTreeSet::new();
        let results = requests.iter().map(|(topic, selection)| {
            let mut result = Cancelled::default();
            let before = offsets.len();
            for (offset, held) in self.pending.matching(*topic, *selection) {
                if offsets.len() - before == DELAY_CANCEL_MAX {
                    result.more = true;
                    break;
                }
                if self.claimed_in(&held).is_none() && offsets.insert(offset) {
                    result.records += u64::from(held.records);
                }
            }
            result
        });
        let results = results.collect();
        (offsets.into_iter().collect(), results)
    }

    /// Returns the actions to perform now. `describe` returns a topic's metadata, if the topic is
    /// known.
    pub fn step(
        &mut self,
        now: Mono,
        describe: impl Fn(TopicId) -> Option<Destination>,
    ) -> Vec<Action> {
        self.wake(now);
        let mut actions = Vec::new();
        let mut claims = Vec::new();
        let turns = self.turns.iter().take_while(|(turn, _)| *turn <= now);
        let turns: Vec<_> = turns
            .take(DELAY_DELIVERIES_MAX - self.in_flight)
            .copied()
            .collect();
        for (turn, to) in turns {
            let Some(lane) = self.lanes.get_mut(&to) else {
                continue;
            };
            if let Some(intent) = lane.intent.filter(|_| !lane.claimed.is_empty()) {
                let offsets = self.pending.offsets(&lane.claimed);
                actions.push(Action::Deliver(Claim {
                    to,
                    intent,
                    offsets,
                }));
                lane.turn = None;
                self.turns.remove(&(turn, to));
                self.in_flight += 1;
                continue;
            }

            let has_due = !lane.ready.is_empty();
            let is_claimed = !lane.claimed.is_empty();
            let topic = describe(to.topic).unwrap_or_default();
            if topic.is_read_only && has_due && !is_claimed {
                self.reschedule(to, now + dormant::RECHECK_MS);
                continue;
            }

            let offsets = self.next_offsets(to, topic);
            if !offsets.is_empty() {
                claims.push(Claim {
                    to,
                    intent: self.next_intent(to, topic),
                    offsets,
                });
            } else if has_due && topic.has_grown {
                if self.surveys.start(now, to.topic, topic.partitions) {
                    self.surveys.retain(|id| describe(id).is_some());
                    actions.push(Action::Survey(to.topic));
                }
                let retry_at = self.surveys.retry_at(now, to.topic);
                self.reschedule(to, retry_at);
            } else {
                self.turns.remove(&(turn, to));
                self.lanes.remove(&to);
            }
        }

        let first = self
            .pending
            .by_offset()
            .next()
            .map_or(self.log.end, |(offset, _)| offset);
        actions.extend(self.log.cut(first).then_some(Action::Trim(first)));
        let moves = self.moves(&claims);
        actions.extend((!claims.is_empty()).then_some(Action::Claim(claims)));
        actions.extend((!moves.is_empty()).then_some(Action::Move(moves)));
        actions
    }

    /// Returns the offsets of the publishes that the next intent for `to` lists.
    fn next_offsets(&self, to: TopicPartition, topic: Destination) -> Vec<Offset> {
        let Some(lane) = self.lanes.get(&to) else {
            return Vec::new();
        };
        if !lane.claimed.is_empty() {
            return self.pending.offsets(&lane.claimed);
        }
        if !topic.has_grown {
            return self.pending.group(&lane.ready);
        }

        let deliverable = self.pending.prefixes(to, |held| {
            lane.ready.contains(&held.place()) && self.surveys.allow(held, topic.partitions)
        });
        self.pending.group(&deliverable)
    }

    /// Changes the time of the next delivery to `to`, unless a delivery is in flight.
    fn reschedule(&mut self, to: TopicPartition, at: Mono) {
        if let Some(turn) = self.lanes.get_mut(&to).and_then(|lane| lane.turn.as_mut()) {
            self.turns.remove(&(*turn, to));
            self.turns.insert((at, to));
            *turn = at;
        }
    }

    /// Records the result of an [`Action::Survey`]: the summaries from all partitions of `__later`,
    /// or `None` if one of them did not respond.
    pub fn finish_survey(&mut self, now: Mono, topic: TopicId, summaries: Option<&[Summary]>) {
        self.surveys.finish(now, topic, summaries);

        // A partition whose delivery has failed keeps its backoff.
        let waiting: Vec<_> = self
            .lanes
            .iter()
            .filter(|(to, lane)| to.topic == topic && lane.claimed.is_empty())
            .map(|(to, _)| *to)
            .collect();
        for to in waiting {
            self.reschedule(to, now);
        }
    }

    /// Returns when the next step is needed, or `None` if no timer is pending.
    pub fn deadline(&self) -> Option<Mono> {
        let coming = self.coming.first().map(|(due, _)| due.at());
        let turn = self
            .turns
            .first()
            .map(|(turn, _)| *turn)
            .filter(|_| self.in_flight < DELAY_DELIVERIES_MAX);
        coming.into_iter().chain(turn).min()
    }

    /// Records the outcome of the delivery to a partition.
    pub fn finish(&mut self, now: Mono, to: TopicPartition, outcome: DeliveryEnd) {
        let Some(lane) = self.lanes.get_mut(&to).filter(|lane| lane.turn.is_none()) else {
            return;
        };
        let pause = PAUSE_MS.saturating_mul(1_u64.checked_shl(lane.failures).unwrap_or(u64::MAX));
        let (turn, failures) = match outcome {
            DeliveryEnd::Done => (now, 0),
            DeliveryEnd::Failed | DeliveryEnd::Fenced => (
                now + pause.min(PAUSE_MS_MAX),
                lane.failures.saturating_add(1),
            ),
        };
        lane.turn = Some(turn);
        lane.failures = failures;
        self.turns.insert((turn, to));
        self.in_flight -= 1;
        match outcome {
            DeliveryEnd::Done => {
                let done = self.pending.offsets(&lane.claimed);
                done.into_iter().for_each(|offset| _ = self.forget(offset));
            }
            DeliveryEnd::Failed => {}
            DeliveryEnd::Fenced => {
                lane.intent = None;
                let number = self.numbers.entry(to).or_default();
                *number = (*number | u64::from(u16::MAX)) + 1;
            }
        }
    }

    /// Moves the publishes that have become due to the delivery queues of their destination
    /// partitions.
    fn wake(&mut self, now: Mono) {
        while let Some((due, origin)) = self
            .coming
            .first()
            .copied()
            .filter(|(due, _)| due.at() <= now)
        {
            self.coming.pop_first();
            if let Some((_, held)) = self.pending.find(origin) {
                self.lane(held.to, due.at()).ready.insert((due, origin));
            }
        }
    }

    /// Creates the intent (the producer id, epoch and partitioning) for the next delivery to `to`.
    ///
    /// One producer id is used for 65,536 deliveries to a partition. A new id for each delivery
    /// would evict client producers from the partition's producer table.
    ///
    /// Each delivery gets a new producer epoch instead of the next sequence number, for two
    /// reasons. First, the destination partition accepts gaps between epochs, but not between
    /// sequence numbers. Second, the destination rejects a late batch from a deposed leader,
    /// because that batch has an older epoch.
    fn next_intent(&mut self, to: TopicPartition, topic: Destination) -> Intent {
        let number = self.numbers.entry(to).or_default();
        let epoch = u16::try_from(*number & u64::from(u16::MAX)).expect("16 bits");
        let producer =
            self.seed.as_u128() ^ (u128::from(*number >> 16) << 32 | u128::from(to.partition));
        *number += 1;
        Intent {
            producer: Uuid::from_u128(producer),
            epoch,
            partitions: topic.partitions,
            partitioner: topic.partitioner,
        }
    }

    /// Returns the oldest pending records, to be moved to the end of the log so that its start can
    /// be trimmed. Returns none unless the log is much larger than the pending data. The list stops
    /// before the first record that is being delivered or is listed in `claims`.
    fn moves(&self, claims: &[Claim]) -> Vec<Move> {
        let mut moves = Vec::new();
        let mut bytes = 0;
        if self.log.bytes <= 2 * self.pending.bytes() + DELAY_LOG_SPARE_BYTES {
            return moves;
        }
        let named: BTreeSet<_> = claims.iter().flat_map(|claim| &claim.offsets).collect();
        for (offset, held) in self.pending.by_offset().take(DELAY_DELIVERY_REQUESTS_MAX) {
            bytes += u64::from(held.bytes);
            let lane = self.claimed_in(&held);
            // A record is *claimed* if an intent lists it, and a claimed record must not be
            // cancelled. Do not move a claimed record while its delivery is in flight. Also do not
            // move it after its producer was fenced, until a new intent exists. A copy without an
            // intent would count as unclaimed, and could be cancelled.
            let is_busy = lane.is_some_and(|lane| lane.turn.is_none() || lane.intent.is_none());
            if is_busy
                || named.contains(&offset)
                || (bytes > DELAY_DELIVERY_BYTES_MAX && !moves.is_empty())
            {
                break;
            }
            moves.push(Move {
                offset,
                origin: held.origin,
                intent: lane.and_then(|lane| lane.intent),
            });
        }
        moves
    }
}

/// A due time on the monotonic clock. It can be negative, which keeps overdue records in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Due(i64);

impl Due {
    fn at(self) -> Mono {
        Mono::try_from(self.0).unwrap_or(0)
    }
}

/// Returns the due time of a delayed record on the monotonic clock. `left_ms` is the remaining wait
/// according to the wall clock. `inherited` is true if the record was written before this state
/// machine was created.
///
/// A record that has a relative delay and is not inherited waits for its full delay. Any other
/// record waits for `left_ms`, capped to limit the effect of a wrong wall clock. One millisecond is
/// added, because the clocks round down.
fn due(now: Mono, left_ms: i64, inherited: bool, wait: &Wait) -> Due {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    let left_ms = match (
        wait.since_ms.is_some() && wait.instead_of.is_none(),
        inherited,
    ) {
        // The records are due at an absolute time.
        (true, _) => left_ms.min(signed(DELAY_MS_MAX)),
        (false, true) => left_ms.min(signed(wait.delay_ms)),
        (false, false) => signed(wait.delay_ms),
    };
    Due(left_ms.saturating_add(1).saturating_add_unsigned(now))
}

#[cfg(test)]
mod tests;
