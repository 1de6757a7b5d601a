//! The queues of a topic's partitions. While nobody uses the topic, a queue without jobs *rests* in a
//! form that takes a twentieth of the memory. Resting loses nothing.

use super::Queue;
use super::dense::DenseMap;
use super::history::History;
use super::ready::KeyRules;
use super::replays::Replays;
use crate::Mono;
use crate::group::work::OpenRecords;
use crate::ids::Offset;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// The memory of a queue without its jobs. The nodes of its map are about half full.
const AWAKE_BYTES: usize = 2 * size_of::<Queue>();

/// Dereferences to the queues that are awake, which include all that have jobs. A mutable
/// dereference first wakes the others.
#[derive(Debug, Default)]
pub(in crate::group) struct Queues {
    awake: BTreeMap<u32, Queue>,
    resting: DenseMap<u32, Resting>,
    /// Set while the topic sleeps.
    sleep: Option<Sleep>,
}

/// What a tick needs to know of a topic that sleeps.
#[derive(Clone, Copy, Debug)]
struct Sleep {
    /// The first deadline of a job.
    until: Mono,
    bytes: usize,
}

/// What is left of a queue without jobs.
#[derive(Clone, Debug)]
struct Resting {
    floor: Offset,
    seen: Offset,
    seen_ms: Option<u64>,
    deliveries: u64,
    first_delivery: Option<u64>,
    rules: KeyRules,
    begun: bool,
    logged: bool,
    attached: bool,
    caught_up: bool,
    history: Option<Box<History>>,
    rare: Option<Box<Rare>>,
}

/// The fields that are empty in most queues.
#[derive(Clone, Debug, Default, PartialEq)]
struct Rare {
    counted: OpenRecords,
    reported_expired: u64,
    lost_deliveries: Vec<(Offset, u64)>,
    replays: Replays,
    finished: Vec<(Offset, Offset)>,
}

/// A queue for reading, which is a copy if it rests.
pub(in crate::group) enum QueueRef<'a> {
    Awake(&'a Queue),
    Resting(Box<Queue>),
}

impl Queue {
    fn can_rest(&self) -> bool {
        self.open.is_empty()
            && self.done.is_empty()
            && !self.has_more()
            && self.copies.is_empty()
            && self.touched.is_empty()
            && self.reopened.is_empty()
            && self.changed.is_empty()
            && self.letters.is_none()
            && !self.is_peeking
    }
}

impl From<Queue> for Resting {
    fn from(queue: Queue) -> Self {
        let rare = Rare {
            counted: queue.counted,
            reported_expired: queue.reported_expired,
            lost_deliveries: queue.lost_deliveries,
            replays: queue.replays,
            finished: queue.finished,
        };
        Self {
            floor: queue.floor,
            seen: queue.seen,
            seen_ms: queue.seen_ms,
            deliveries: queue.deliveries,
            first_delivery: queue.first_delivery,
            rules: queue.ready.rules(),
            begun: queue.begun,
            logged: queue.logged,
            attached: queue.attached,
            caught_up: queue.caught_up,
            history: queue.history.map(Box::new),
            rare: (rare != Rare::default()).then(|| Box::new(rare)),
        }
    }
}

impl From<Resting> for Queue {
    fn from(resting: Resting) -> Self {
        let rare = resting.rare.map_or_else(Rare::default, |it| *it);
        let mut queue = Self {
            floor: resting.floor,
            seen: resting.seen,
            seen_ms: resting.seen_ms,
            deliveries: resting.deliveries,
            first_delivery: resting.first_delivery,
            begun: resting.begun,
            logged: resting.logged,
            attached: resting.attached,
            caught_up: resting.caught_up,
            history: resting.history.map(|it| *it),
            counted: rare.counted,
            reported_expired: rare.reported_expired,
            lost_deliveries: rare.lost_deliveries,
            replays: rare.replays,
            finished: rare.finished,
            ..Self::default()
        };
        queue.ready.reset(resting.rules);
        queue
    }
}

impl Resting {
    fn boxed_bytes(&self) -> usize {
        let history = self.history.as_ref().map(|_| size_of::<History>());
        let rare = self.rare.as_ref();
        history.unwrap_or(0) + rare.map_or(0, |it| size_of::<Rare>() + it.replays.bytes())
    }
}

impl Queues {
    /// Lets the queues without jobs rest. No job may be in flight.
    pub(in crate::group) fn sleep(&mut self) {
        for (partition, queue) in self.awake.extract_if(.., |_, queue| queue.can_rest()) {
            self.resting.insert(partition, queue.into());
        }
        if self.awake.is_empty() {
            // An empty map keeps its last node.
            self.awake = BTreeMap::new();
        }

        let deadlines = self.awake.values().filter_map(|it| it.times.first());
        self.sleep = Some(Sleep {
            until: deadlines
                .map(|((until, _), ())| *until)
                .min()
                .unwrap_or(Mono::MAX),
            bytes: self.count_bytes(),
        });
    }

    /// Returns whether nothing has changed since [`Self::sleep`], and nothing is due.
    pub(in crate::group) fn is_asleep(&self, now: Mono) -> bool {
        self.sleep.is_some_and(|sleep| now < sleep.until)
    }

    /// Makes the next tick look at the topic.
    pub(in crate::group) fn end_sleep(&mut self) {
        self.sleep = None;
    }

    pub(in crate::group) fn wake(&mut self) {
        self.end_sleep();
        if !self.resting.is_empty() {
            for (partition, resting) in std::mem::take(&mut self.resting).into_entries() {
                self.awake.insert(partition, resting.into());
            }
        }
    }

    /// Calls `change` with one partition's queue if it has one, without waking the others.
    pub(in crate::group) fn update(&mut self, partition: u32, change: impl FnOnce(&mut Queue)) {
        if let Some(queue) = self.awake.get_mut(&partition) {
            change(queue);
            self.end_sleep();
        } else if let Some(resting) = self.resting.remove(&partition) {
            let mut queue = Queue::from(resting);
            change(&mut queue);
            self.put(partition, queue);
        }
    }

    /// Removes one partition's queue, without waking the others.
    pub(in crate::group) fn take(&mut self, partition: u32) -> Option<Queue> {
        let resting = self.resting.remove(&partition).map(Queue::from);
        let queue = resting.or_else(|| self.awake.remove(&partition))?;
        if self.awake.is_empty() {
            self.awake = BTreeMap::new();
        }
        self.end_sleep();
        Some(queue)
    }

    /// Adds the queue of a partition that has none, without waking the others.
    pub(in crate::group) fn put(&mut self, partition: u32, queue: Queue) {
        if queue.can_rest() {
            self.resting.insert(partition, queue.into());
        } else {
            self.awake.insert(partition, queue);
        }
        self.end_sleep();
    }

    /// Returns the queues that are awake, for a change that concerns only jobs.
    pub(in crate::group) fn with_jobs(&mut self) -> impl Iterator<Item = &mut Queue> {
        self.end_sleep();
        self.awake.values_mut()
    }

    /// Returns the partitions that have a queue.
    pub(in crate::group) fn partitions(&self) -> Vec<u32> {
        let resting = self.resting.iter().map(|(partition, _)| *partition);
        let mut all = Vec::from_iter(resting.chain(self.awake.keys().copied()));
        all.sort_unstable();
        all
    }

    pub(in crate::group) fn find(&self, partition: u32) -> Option<QueueRef<'_>> {
        let copy = |it: &Resting| QueueRef::Resting(Box::new(it.clone().into()));
        let awake = self.awake.get(&partition).map(QueueRef::Awake);
        awake.or_else(|| self.resting.get(&partition).map(copy))
    }

    /// Returns all queues, by partition.
    pub(in crate::group) fn all(&self) -> impl Iterator<Item = (u32, QueueRef<'_>)> {
        let partitions = self.partitions().into_iter();
        partitions.filter_map(|partition| Some((partition, self.find(partition)?)))
    }

    /// Returns the job counts of the queues that rest.
    pub(in crate::group) fn resting_counts(&self) -> impl Iterator<Item = OpenRecords> {
        self.resting.iter().map(|(partition, resting)| OpenRecords {
            partition: *partition,
            finished: resting.floor,
            ..resting
                .rare
                .as_ref()
                .map(|it| it.counted)
                .unwrap_or_default()
        })
    }

    pub(in crate::group) fn has_any(&self) -> bool {
        !self.awake.is_empty() || !self.resting.is_empty()
    }

    /// Returns the approximate size of all queues in memory.
    pub(in crate::group) fn bytes(&self) -> usize {
        self.sleep.map_or_else(|| self.count_bytes(), |it| it.bytes)
    }

    fn count_bytes(&self) -> usize {
        let awake = self.awake.values().map(|it| AWAKE_BYTES + it.bytes());
        let boxed = self.resting.iter().map(|(_, it)| it.boxed_bytes());
        self.resting.bytes() + awake.chain(boxed).sum::<usize>()
    }
}

impl Deref for Queues {
    type Target = BTreeMap<u32, Queue>;

    fn deref(&self) -> &Self::Target {
        &self.awake
    }
}

impl DerefMut for Queues {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.wake();
        &mut self.awake
    }
}

impl Deref for QueueRef<'_> {
    type Target = Queue;

    fn deref(&self) -> &Queue {
        match self {
            Self::Awake(queue) => queue,
            Self::Resting(queue) => queue,
        }
    }
}
