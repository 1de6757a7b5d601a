//! The pending delayed publishes in one partition of `__later`. They are indexed by offset, and
//! within each destination topic by due time, by id and in delivery order.
//!
//! A publish may be moved to the end of the log, so that the log can be trimmed. It is identified
//! by its *origin*, the offset at which it was first stored. A move therefore changes only the
//! index by offset.

use super::listing::{Fronts, Listed, Selection, Summary};
use super::{DeliveryOrder, Due};
use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::{BATCH_RECORDS_MAX, DELAY_DELIVERY_BYTES_MAX, DELAY_DELIVERY_REQUESTS_MAX};
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The value of [`Held::keyed_among`] for a publish whose partition was not chosen by key.
pub(super) const UNKEYED: u32 = 0;

/// A pending delayed publish, or the part of it that goes to one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) due: Due,
    /// The due time that clients see, in milliseconds since the Unix epoch.
    pub(super) due_ms: i64,
    pub(super) origin: Offset,
    /// A 64-bit digest of the publish's id, computed by [`short_id`].
    pub(super) id: u64,
    pub(super) to: TopicPartition,
    /// The topic's partition count when `to` was chosen by key, or [`UNKEYED`].
    pub(super) keyed_among: u32,
    pub(super) bytes: u32,
    pub(super) records: u32,
}

impl Held {
    pub(super) fn place(&self) -> DeliveryOrder {
        (self.due, self.origin)
    }

    fn queue(&self) -> (u32, u32) {
        (self.to.partition, self.keyed_among)
    }
}

/// Returns a 64-bit digest of a publish id. Only the digest is kept in memory, so a cancellation
/// could match the wrong publish. With at most four million pending publishes per topic, the chance
/// is at most one in four trillion.
pub(super) fn short_id(id: Uuid) -> u64 {
    let (high, low) = id.as_u64_pair();
    high ^ low
}

/// The publishes for one topic.
#[derive(Debug, Default)]
struct Index {
    by_due: BTreeSet<(i64, Offset)>,
    by_id: BTreeSet<(u64, Offset)>,
    /// One queue for each destination partition and [`Held::keyed_among`]. None is empty.
    queues: BTreeMap<(u32, u32), BTreeSet<DeliveryOrder>>,
    records: u64,
    bytes: u64,
}

/// The delayed publishes that have not been delivered or cancelled yet, including those whose
/// delivery has started.
#[derive(Debug, Default)]
pub struct Pending {
    held: BTreeMap<Offset, Held>,
    /// For each publish that was moved to the end of the log, maps its original offset to its
    /// current offset.
    moved: BTreeMap<Offset, Offset>,
    topics: BTreeMap<TopicId, Index>,
    bytes: u64,
}

impl Pending {
    /// Returns the number of publishes.
    pub fn publishes(&self) -> usize {
        self.held.len()
    }

    /// Returns the number of publishes for a topic.
    pub fn publishes_for(&self, topic: TopicId) -> usize {
        self.topics
            .get(&topic)
            .map_or(0, |index| index.by_due.len())
    }

    /// Returns the pending bytes of each topic that has pending publishes.
    pub fn bytes_by_topic(&self) -> BTreeMap<TopicId, u64> {
        self.topics
            .iter()
            .map(|(topic, index)| (*topic, index.bytes))
            .collect()
    }

    /// Counts a topic's pending records, and lists up to `limit` of its publishes. The list starts
    /// at `from`, which is a due time and the offset at which a publish was first stored.
    pub fn summary(&self, topic: TopicId, from: (i64, Offset), limit: usize) -> Summary {
        let Some(index) = self.topics.get(&topic) else {
            return Summary {
                fronts: Some(Fronts::new()),
                ..Summary::default()
            };
        };
        let found = index
            .by_due
            .range(from..)
            .take(limit)
            .filter_map(|(_, origin)| self.find(*origin));
        let listed = found.map(
            |(
                _,
                Held {
                    due_ms,
                    origin,
                    records,
                    bytes,
                    ..
                },
            )| Listed {
                due_ms,
                origin,
                records,
                bytes,
            },
        );
        Summary {
            count: index.records,
            listed: listed.collect(),
            fronts: Some(self.fronts(index)),
        }
    }

    /// Only the first publish of each queue counts. If a clock has jumped, another one can have an
    /// earlier due time, but waiting for a publish that is not next could deadlock the schedulers.
    fn fronts(&self, index: &Index) -> Fronts {
        let firsts = index
            .queues
            .values()
            .filter_map(|queue| self.find(queue.first()?.1));

        let mut fronts = Fronts::new();
        for (_, held) in firsts.filter(|(_, held)| held.keyed_among != UNKEYED) {
            let front = fronts.entry(held.keyed_among).or_insert(held.due_ms);
            *front = (*front).min(held.due_ms);
        }
        fronts
    }

    /// Returns the current offset of the topic's publish that was first stored at the offset
    /// `origin`. Returns `None` if that publish is no longer pending.
    pub fn offset_of(&self, topic: TopicId, origin: Offset) -> Option<Offset> {
        self.find(origin)
            .filter(|(_, held)| held.to.topic == topic)
            .map(|(offset, _)| offset)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn at(&self, offset: Offset) -> Option<Held> {
        self.held.get(&offset).copied()
    }

    pub(super) fn find(&self, origin: Offset) -> Option<(Offset, Held)> {
        let offset = self.moved.get(&origin).copied().unwrap_or(origin);
        Some((offset, self.at(offset)?))
    }

    pub(super) fn by_offset(&self) -> impl Iterator<Item = (Offset, Held)> {
        self.held.iter().map(|(offset, held)| (*offset, *held))
    }

    /// Counts the selected records of a topic.
    pub fn count(&self, topic: TopicId, selection: Selection) -> u64 {
        let selected = self.matching(topic, selection);
        selected.map(|(_, held)| u64::from(held.records)).sum()
    }

    /// Iterates over the selected publishes of a topic. Without an id, the earliest due time comes
    /// first.
    pub(super) fn matching(
        &self,
        topic: TopicId,
        Selection { id, before }: Selection,
    ) -> impl Iterator<Item = (Offset, Held)> {
        let index = self.topics.get(&topic);
        let with_id = index.zip(id.map(short_id)).into_iter();
        let with_id =
            with_id.flat_map(|(index, id)| index.by_id.range((id, 0)..=(id, Offset::MAX)));
        let all = index
            .filter(|_| id.is_none())
            .into_iter()
            .flat_map(|index| &index.by_due);
        let origins = with_id
            .map(|(_, origin)| *origin)
            .chain(all.map(|(_, origin)| *origin))
            .filter(move |origin| *origin < before);
        origins.filter_map(|origin| self.find(origin))
    }

    /// Returns the publishes at the start of each queue for `to`, up to the first one that `accepts`
    /// rejects. No queue contributes more than fit in one delivery.
    pub(super) fn prefixes(
        &self,
        to: TopicPartition,
        accepts: impl Fn(&Held) -> bool,
    ) -> BTreeSet<DeliveryOrder> {
        let mut places = BTreeSet::new();
        let Some(index) = self.topics.get(&to.topic) else {
            return places;
        };

        let queues = (to.partition, UNKEYED)..=(to.partition, u32::MAX);
        for (_, queue) in index.queues.range(queues) {
            let accepted = queue
                .iter()
                .take(DELAY_DELIVERY_REQUESTS_MAX)
                .filter_map(|(_, origin)| self.find(*origin))
                .take_while(|(_, held)| accepts(held));
            places.extend(accepted.map(|(_, held)| held.place()));
        }
        places
    }

    /// Returns the current offsets in `__later` of the given publishes, in delivery order.
    pub(super) fn offsets(&self, places: &BTreeSet<DeliveryOrder>) -> Vec<Offset> {
        places
            .iter()
            .filter_map(|(_, origin)| Some(self.find(*origin)?.0))
            .collect()
    }

    /// Like [`Pending::offsets`], but returns only as many as fit in one delivery. The first
    /// publish is always included.
    pub(super) fn group(&self, places: &BTreeSet<DeliveryOrder>) -> Vec<Offset> {
        let mut offsets = Vec::new();
        let mut bytes = 0;
        let mut records = 0;
        let found = places.iter().filter_map(|(_, origin)| self.find(*origin));
        for (offset, held) in found.take(DELAY_DELIVERY_REQUESTS_MAX) {
            bytes += u64::from(held.bytes);
            records += held.records as usize;
            if (bytes > DELAY_DELIVERY_BYTES_MAX || records > BATCH_RECORDS_MAX)
                && !offsets.is_empty()
            {
                break;
            }
            offsets.push(offset);
        }
        offsets
    }

    pub(super) fn insert(&mut self, offset: Offset, held: Held) {
        self.held.insert(offset, held);
        if held.origin != offset {
            self.moved.insert(held.origin, offset);
        }
        let index = self.topics.entry(held.to.topic).or_default();
        index.by_due.insert((held.due_ms, held.origin));
        index.by_id.insert((held.id, held.origin));
        let queue = index.queues.entry(held.queue()).or_default();
        queue.insert(held.place());
        index.records += u64::from(held.records);
        index.bytes += u64::from(held.bytes);
        self.bytes += u64::from(held.bytes);
    }

    pub(super) fn remove(&mut self, offset: Offset) -> Option<Held> {
        let held = self.held.remove(&offset)?;
        self.moved.remove(&held.origin);
        self.bytes -= u64::from(held.bytes);
        let index = self.topics.get_mut(&held.to.topic)?;
        index.by_due.remove(&(held.due_ms, held.origin));
        index.by_id.remove(&(held.id, held.origin));
        if let Some(queue) = index.queues.get_mut(&held.queue()) {
            queue.remove(&held.place());
            if queue.is_empty() {
                index.queues.remove(&held.queue());
            }
        }
        index.records -= u64::from(held.records);
        index.bytes -= u64::from(held.bytes);
        if index.bytes == 0 {
            self.topics.remove(&held.to.topic);
        }
        Some(held)
    }
}
