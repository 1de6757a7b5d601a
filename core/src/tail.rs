//! A tail: the newest records of a topic, kept in memory for the streams that follow it.
//!
//! A subscriber has a position, not a queue. For each partition, the tail notes only the offset of
//! the first record that the subscriber may still need. In a partition without such a note, the
//! subscriber is at the end. A record therefore costs nothing for subscribers to other keys, and a
//! subscriber that stops reading holds no records. Once the tail has dropped a record that a
//! subscriber needs, that subscriber is *behind*, and must read from the log.
//!
//! Invariant F1: a subscriber takes every matching record from its start on, once and in order, or
//! learns that it is behind.

mod index;

use crate::Mono;
use crate::filter::{Filter, conditions_hold, header_texts, parse_headers};
use crate::ids::Offset;
use crate::record::Record;
use index::{Index, key_bit, key_mask};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// How long a tail keeps a record, in milliseconds. It covers a failover and the reconnects after it.
pub const KEEP_MS: u64 = 60_000;
/// The memory that an entry needs in addition to its text, in bytes.
const ENTRY_BYTES: usize = 224;
/// Parsed headers need about this many times the memory of their text.
const PARSED_HEADERS_FACTOR: usize = 8;

/// A record that was encoded once for all subscribers.
#[derive(Debug)]
pub struct Entry {
    pub partition: u32,
    pub offset: Offset,
    timestamp_ms: i64,
    /// The record as subscribers receive it.
    pub encoded: Box<[u8]>,
    /// The size that a delivery adds to the reader's quota, in bytes.
    pub charged: usize,
    key: Option<Box<[u8]>>,
    headers: Box<[u8]>,
    parsed_headers: OnceLock<Map<String, Value>>,
}

impl Entry {
    /// Creates the entry for a record and its encoding.
    pub fn new(partition: u32, record: &Record<'_>, encoded: &[u8], charged: usize) -> Self {
        Self {
            partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            encoded: encoded.into(),
            charged,
            key: record.key.map(Into::into),
            headers: record.headers.into(),
            parsed_headers: OnceLock::new(),
        }
    }

    /// Returns the approximate memory that the entry needs, in bytes.
    pub fn bytes(&self) -> usize {
        let key = self.key.as_ref().map_or(0, |key| key.len());
        ENTRY_BYTES + self.encoded.len() + key + self.headers.len() * PARSED_HEADERS_FACTOR
    }

    fn matches(&self, filter: &Filter) -> bool {
        let key = self.key.as_deref();
        let headers = || {
            self.parsed_headers
                .get_or_init(|| header_texts(parse_headers(&self.headers)))
        };
        filter.allows_key(key)
            && (filter.conditions.is_empty() || conditions_hold(&filter.conditions, key, headers()))
    }
}

/// The records that a tail holds of one partition.
struct Window {
    /// Every readable record in this range is in `entries`.
    offsets: Range<Offset>,
    /// The entries in order, each with its [`key_bit`].
    entries: VecDeque<(u64, Arc<Entry>)>,
}

impl Window {
    /// Drops the entries below `offset`, and returns their size in bytes.
    fn drop_below(&mut self, offset: Offset) -> usize {
        let count = self.index_of(offset);
        let dropped = self.entries.drain(..count);
        let bytes = dropped.map(|(_, entry)| entry.bytes()).sum();

        if self.entries.capacity() > 4 * self.entries.len().max(16) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        bytes
    }

    fn index_of(&self, offset: Offset) -> usize {
        // Most subscribers need only the newest entry.
        match self.entries.back() {
            Some((_, newest)) if newest.offset == offset => self.entries.len() - 1,
            _ => self
                .entries
                .partition_point(|(_, entry)| entry.offset < offset),
        }
    }
}

/// The entries of one partition that were added together, and are dropped together.
struct Arrival {
    at: Mono,
    partition: u32,
    end: Offset,
}

struct Subscriber<W> {
    /// `None` if every record matches, which saves a broadcast one memory access per subscriber.
    filter: Option<Arc<Filter>>,
    key_mask: u64,
    waker: W,
    /// The partitions in which the subscriber is not at the end, oldest first.
    pending: VecDeque<Pending>,
}

#[derive(Clone, Copy)]
struct Pending {
    partition: u32,
    next: Offset,
    /// The time of the next matching record, or the minimum until that has been found.
    timestamp_ms: i64,
}

impl<W: Clone> Subscriber<W> {
    fn wants(&self, entry: &Entry) -> bool {
        self.filter
            .as_ref()
            .is_none_or(|filter| entry.matches(filter))
    }

    fn pending_in(&self, partition: u32) -> Option<Offset> {
        let found = self.pending.iter().find(|it| it.partition == partition);
        found.map(|it| it.next)
    }

    /// Notes that `entry` is the next of its partition. Partitions with equal times take turns.
    fn enqueue(&mut self, entry: &Entry) {
        let Entry {
            partition,
            offset: next,
            timestamp_ms,
            ..
        } = *entry;
        let index = self
            .pending
            .partition_point(|it| it.timestamp_ms <= timestamp_ms);
        self.pending.insert(
            index,
            Pending {
                partition,
                next,
                timestamp_ms,
            },
        );
    }

    /// Notes the first of `entries` that matches, unless an earlier record is still pending.
    fn offer(&mut self, partition: u32, entries: &[Arc<Entry>], woken: &mut Vec<W>) {
        if self.pending_in(partition).is_none()
            && let Some(entry) = entries.iter().find(|entry| self.wants(entry))
        {
            if self.pending.is_empty() {
                woken.push(self.waker.clone());
            }
            self.enqueue(entry);
        }
    }
}

/// Identifies a subscriber within its tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberId(usize);

/// The error for a subscriber that needs records which the tail does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind;

/// The newest records of some partitions, and their subscribers. `W` wakes a subscriber.
pub struct Tail<W> {
    windows: BTreeMap<u32, Window>,
    /// The order in which entries are dropped.
    arrivals: VecDeque<Arrival>,
    bytes: usize,
    subscribers: Vec<Option<Subscriber<W>>>,
    free_ids: Vec<SubscriberId>,
    index: Index,
}

impl<W: Clone> Tail<W> {
    /// Creates an empty tail that starts at these offsets of its partitions.
    pub fn new(starts: impl IntoIterator<Item = (u32, Offset)>) -> Self {
        let window = |(partition, start)| {
            let offsets = start..start;
            let entries = VecDeque::new();
            (partition, Window { offsets, entries })
        };

        Self {
            windows: starts.into_iter().map(window).collect(),
            arrivals: VecDeque::new(),
            bytes: 0,
            subscribers: Vec::new(),
            free_ids: Vec::new(),
            index: Index::default(),
        }
    }

    /// Returns the approximate memory that the records need, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of subscribers.
    pub fn subscribers(&self) -> usize {
        self.subscribers.len() - self.free_ids.len()
    }

    /// Returns the wakers of all subscribers.
    pub fn wakers(&self) -> Vec<W> {
        let subscribers = self.subscribers.iter().flatten();
        subscribers.map(|it| it.waker.clone()).collect()
    }

    /// Returns each partition with the offset of the next record to append.
    pub fn ends(&self) -> impl Iterator<Item = (u32, Offset)> {
        let windows = self.windows.iter();
        windows.map(|(partition, window)| (*partition, window.offsets.end))
    }

    /// Returns the ranges that a subscriber at `positions` would need, and that the tail lacks.
    pub fn missing(&self, positions: &[(u32, Offset)]) -> Vec<(u32, Range<Offset>)> {
        let gap = |&(partition, next): &(u32, Offset)| {
            let start = self.windows.get(&partition)?.offsets.start;
            (next < start).then_some((partition, next..start))
        };
        positions.iter().filter_map(gap).collect()
    }

    /// Adds a subscriber whose next offsets are `positions`.
    ///
    /// A position may be past the tail's end. That subscriber also takes the records before its
    /// position, and must skip them.
    ///
    /// # Errors
    /// Fails if the tail lacks records that the subscriber needs, or has other partitions.
    pub fn subscribe(
        &mut self,
        positions: &[(u32, Offset)],
        filter: Arc<Filter>,
        waker: W,
    ) -> Result<SubscriberId, Behind> {
        let partitions = positions.iter().map(|(partition, _)| partition);
        if !partitions.eq(self.windows.keys()) || !self.missing(positions).is_empty() {
            return Err(Behind);
        }

        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.subscribers.push(None);
            SubscriberId(self.subscribers.len() - 1)
        });
        let is_pending =
            |(partition, next): &(u32, Offset)| *next < self.windows[partition].offsets.end;
        let pending = positions.iter().copied().filter(is_pending);
        let pending = pending.map(|(partition, next)| Pending {
            partition,
            next,
            timestamp_ms: i64::MIN,
        });

        self.index.insert(id, &filter);
        self.subscribers[id.0] = Some(Subscriber {
            key_mask: key_mask(&filter),
            filter: Some(filter).filter(|filter| !filter.is_empty()),
            waker,
            pending: pending.collect(),
        });
        Ok(id)
    }

    /// Removes a subscriber.
    pub fn unsubscribe(&mut self, id: SubscriberId) {
        if let Some(subscriber) = self.subscribers[id.0].take() {
            self.index
                .remove(id, &subscriber.filter.unwrap_or_default());
            self.free_ids.push(id);
        }
    }

    /// Adds all records of a partition from the tail's end up to `end`. Returns the wakers of the
    /// subscribers that had nothing to take before, and now do.
    pub fn append(
        &mut self,
        now: Mono,
        partition: u32,
        entries: &[Arc<Entry>],
        end: Offset,
    ) -> Vec<W> {
        let mut woken = Vec::new();
        let Some(window) = self.windows.get_mut(&partition) else {
            return woken;
        };
        window.offsets.end = window.offsets.end.max(end);
        if entries.is_empty() {
            return woken;
        }

        for entry in entries {
            self.bytes += entry.bytes();
            let bit = key_bit(entry.key.as_deref());
            window.entries.push_back((bit, Arc::clone(entry)));
        }
        self.arrivals.push_back(Arrival {
            at: now,
            partition,
            end,
        });

        let mut offer = |id: SubscriberId, entries: &[Arc<Entry>]| {
            if let Some(subscriber) = &mut self.subscribers[id.0] {
                subscriber.offer(partition, entries, &mut woken);
            }
        };
        self.index.of_any_key().for_each(|id| offer(id, entries));
        for entry in entries {
            let Some(key) = &entry.key else { continue };
            let ids = self.index.of_key(key);
            ids.for_each(|id| offer(id, std::slice::from_ref(entry)));
        }
        woken
    }

    /// Adds all records in `offsets`, if that range ends where the tail starts.
    pub fn prepend(
        &mut self,
        now: Mono,
        partition: u32,
        entries: &[Arc<Entry>],
        offsets: Range<Offset>,
    ) {
        let window = self.windows.get_mut(&partition);
        let Some(window) = window.filter(|window| window.offsets.start == offsets.end) else {
            return;
        };

        window.offsets.start = offsets.start;
        for entry in entries.iter().rev() {
            self.bytes += entry.bytes();
            let bit = key_bit(entry.key.as_deref());
            window.entries.push_front((bit, Arc::clone(entry)));
        }
        self.arrivals.push_front(Arrival {
            at: now,
            partition,
            end: offsets.end,
        });
    }

    /// Drops the oldest records until none is older than [`KEEP_MS`] and they fit into `bytes_max`.
    pub fn evict(&mut self, now: Mono, bytes_max: usize) {
        while let Some(oldest) = self.arrivals.front()
            && (self.bytes > bytes_max || oldest.at + KEEP_MS <= now)
        {
            if let Some(window) = self.windows.get_mut(&oldest.partition) {
                self.bytes -= window.drop_below(oldest.end);
                window.offsets.start = window.offsets.start.max(oldest.end);
            }
            self.arrivals.pop_front();
        }
    }

    /// Drops the records that retention or a purge has deleted from the log. A subscriber that still
    /// needs them falls behind, and so learns of the deletion.
    pub fn delete_below(&mut self, partition: u32, log_start: Offset) {
        if let Some(window) = self.windows.get_mut(&partition) {
            self.bytes -= window.drop_below(log_start);
            window.offsets.start = window.offsets.start.max(log_start.min(window.offsets.end));
        }
    }

    /// Drops a partition's records because its log may have changed, and continues at `end` if that
    /// is lower than the tail's end. Subscribers must skip the records that they take a second time.
    pub fn restart(&mut self, partition: u32, end: Offset) {
        if let Some(window) = self.windows.get_mut(&partition) {
            self.bytes -= window.drop_below(Offset::MAX);
            let end = end.min(window.offsets.end);
            window.offsets = end..end;
            self.arrivals.retain(|it| it.partition != partition);
        }
    }

    /// Appends a subscriber's next records to `taken` while `fits` accepts them. Returns whether
    /// more records are pending. Partitions are merged by time.
    ///
    /// # Errors
    /// Fails if the subscriber is behind. The records in `taken` are still valid.
    pub fn take(
        &mut self,
        id: SubscriberId,
        taken: &mut Vec<Arc<Entry>>,
        mut fits: impl FnMut(&Entry) -> bool,
    ) -> Result<bool, Behind> {
        let subscriber = self.subscribers[id.0].as_mut().ok_or(Behind)?;

        while let Some(&Pending {
            partition, next, ..
        }) = subscriber.pending.front()
        {
            let window = &self.windows[&partition];
            if next < window.offsets.start {
                return Err(Behind);
            }

            subscriber.pending.pop_front();
            let entries = window.entries.range(window.index_of(next)..);
            let candidates = entries.filter(|(bit, _)| bit & subscriber.key_mask != 0);
            for (_, entry) in candidates.filter(|(_, entry)| subscriber.wants(entry)) {
                let other = subscriber.pending.front();
                if other.is_some_and(|other| other.timestamp_ms < entry.timestamp_ms) {
                    subscriber.enqueue(entry);
                    break;
                }
                if !fits(entry) {
                    subscriber.enqueue(entry);
                    return Ok(true);
                }
                taken.push(Arc::clone(entry));
            }
        }
        Ok(false)
    }

    /// Returns, for each partition, the offset below which a subscriber has taken all its records,
    /// and the tail's end.
    pub fn progress(&self, id: SubscriberId) -> impl Iterator<Item = (u32, Range<Offset>)> {
        let subscriber = self.subscribers[id.0].as_ref();

        self.ends().filter_map(move |(partition, end)| {
            let next = subscriber?.pending_in(partition).unwrap_or(end);
            Some((partition, next..end))
        })
    }
}

#[cfg(test)]
mod tests;
