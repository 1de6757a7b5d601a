//! Decides which undelivered records are ready: the first one of each key. In an ordered queue, it
//! waits until the key has no open job. Records are ordered by offset within a partition, and by
//! timestamp across partitions.
//!
//! After partitions are added to a topic, records with the same key can be in two partitions. The
//! queue of each partition orders its own records. For each key, [`KeyOrder`] selects the one queue
//! that may deliver next.

use super::Queue;
use super::backlog::{Key, Scanned};
use super::dense::DenseSet;
use super::ready::Kind;
use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet};

/// A partition's priority for delivering the next record of a key. If several partitions have
/// records with the key, the lowest `Claim` wins. `Open` is lowest, and means that the partition
/// has delivered a record with the key that is not finished. Among the others, the oldest timestamp
/// wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Open,
    Next { published_ms: u64 },
}

impl Queue {
    /// Adds a record that the scan found, after all others of its key.
    pub(super) fn offer(&mut self, record: Scanned) {
        debug_assert!(
            !self.is_finished(record.offset),
            "W1: a finished record is not offered"
        );
        if self.backlog.insert(record) {
            self.promote(record.key);
        }
    }

    /// Adds a record that may be older than others of its key.
    pub(super) fn offer_late(&mut self, record: Scanned) {
        self.demote(record.key);
        self.backlog.insert(record);
        self.promote(record.key);
    }

    /// Gives an open job the key that the scan has found.
    pub(super) fn learn_key(&mut self, offset: Offset, key: Key) {
        let Some(open) = self.open.get_mut(&offset).filter(|open| open.key != key) else {
            return;
        };
        let unknown = std::mem::replace(&mut open.key, key);
        let follows = open.follows;
        if open.state.is_out() {
            self.ready.add_in_flight(unknown, -1);
            self.ready.add_in_flight(key, 1);
        } else if let Some(kind) = self.ready.remove(offset) {
            self.ready.insert(kind, offset, key);
        }
        // A replay can have reopened an older record with this key, which must now wait.
        if self.ready.rules().orders(key) {
            self.demote(key);
        }
        self.occupy(key);

        if follows {
            self.follow(offset, key);
            self.advance_run(key);
        }
    }

    /// Counts an open job against its key, if that key is ordered.
    fn occupy(&mut self, key: Key) {
        if self.ready.rules().orders(key) {
            let count = self.open_keys.get(&key).copied().unwrap_or_default();
            self.open_keys.insert(key, count + 1);
            self.touched.push(key);
        }
    }

    /// Moves on to the next record of a key, because the one at `offset` becomes an open job.
    pub(super) fn leave_backlog(&mut self, offset: Offset, key: Key) {
        debug_assert_eq!(
            self.backlog.first(key).map(|record| record.offset),
            Some(offset),
            "W2: only the next record of a key is delivered"
        );
        self.backlog.remove(key, offset..offset + 1);
        self.occupy(key);
        self.promote(key);
    }

    /// Unblocks the next record of a key. Called when an open job with that key has finished.
    pub(super) fn release(&mut self, key: Key) {
        let Some(count) = self.open_keys.get_mut(&key) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            self.open_keys.remove(&key);
            self.promote(key);
        }
    }

    /// Returns the offset of the newest known record that the open job at `offset` holds back.
    pub(super) fn successor(&self, offset: Offset) -> Option<Offset> {
        let key = self.open.get(&offset)?.key;
        let newest = self.backlog.last(key)?;
        self.ready.rules().orders(key).then_some(newest)
    }

    /// Makes the next record of a key ready, unless an open job holds it back.
    fn promote(&mut self, key: Key) {
        let is_ready = |next: Scanned| self.ready.contains(Kind::New, next.offset);
        if self.open_keys.contains_key(&key) || self.backlog.first(key).is_some_and(is_ready) {
            return;
        }
        if self.ready.rules().orders(key) {
            self.touched.push(key);
        }

        if let Some(next) = self.next_record(key) {
            self.ready.insert(Kind::New, next.offset, key);
        }
    }

    /// Returns the first undelivered record of a key, after dropping the finished ones before it.
    pub(super) fn next_record(&mut self, key: Key) -> Option<Scanned> {
        loop {
            let record = self.backlog.first(key)?;
            let unfinished = self.next_unfinished(record.offset);
            if unfinished == record.offset {
                return Some(record);
            }
            self.backlog.remove(key, record.offset..unfinished);
        }
    }

    /// If the next record of a key is ready, makes it wait again.
    fn demote(&mut self, key: Key) {
        if let Some(next) = self.backlog.first(key) {
            self.ready.remove(next.offset);
        }
    }

    /// Removes the records before `start` from the records that are ready for delivery. The caller
    /// must already have marked all records before `start` as finished.
    pub(super) fn drop_new_before(&mut self, start: Offset) {
        while let Some(job) = self.ready.oldest(Kind::New).filter(|it| it.offset < start) {
            self.ready.remove(job.offset);
            self.promote(job.key);
        }
    }

    /// Forgets undelivered records that the caller has marked as finished.
    pub(super) fn withdraw(&mut self, offsets: &BTreeSet<Offset>) {
        for (offset, key) in self.backlog.find(offsets) {
            self.ready.remove(offset);
            self.backlog.remove(key, offset..offset + 1);
            self.promote(key);
        }
    }

    /// Returns whether a scan has found that the record waits behind another with the same key.
    pub(super) fn is_held(&self, offset: Offset) -> bool {
        let mut found = self.backlog.find(&[offset].into()).into_iter();
        found.any(|(_, key)| self.ready.rules().orders(key))
            && !self.ready.contains(Kind::New, offset)
    }

    /// Returns the number of undelivered records that are ready, or that no key can hold back.
    pub(super) fn available(&self) -> usize {
        // The first record without a key is in both counts.
        self.ready.count(Kind::New) + self.backlog.keyless().saturating_sub(1)
    }

    /// Returns whether any record waits for other jobs with the same key.
    pub(in crate::group) fn holds_back(&self) -> bool {
        self.backlog.len() > self.available() || (self.has_more() && !self.has_new())
    }

    fn claim(&self, key: Key) -> Option<Claim> {
        if self.open_keys.contains_key(&key) {
            return Some(Claim::Open);
        }
        let Scanned { published_ms, .. } = self.backlog.first(key)?;
        Some(Claim::Next { published_ms })
    }
}

/// The `(key hash, partition)` pairs for which the partition has unfinished records with that key.
/// Used to order each key's records across the partitions of a topic.
#[derive(Debug, Default)]
pub(in crate::group) struct KeyOrder(DenseSet<(Key, u32)>);

impl KeyOrder {
    pub(in crate::group) fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Ensures that each key has at most one record ready for delivery, in the partition that holds
    /// the key's oldest record. A key has no ready record while one of its records is delivered but
    /// not finished.
    pub(in crate::group) fn settle(&mut self, queues: &mut BTreeMap<u32, Queue>) {
        if queues.len() < 2 {
            return queues.values_mut().for_each(|queue| queue.touched.clear());
        }
        loop {
            let mut touched = Vec::new();
            for (partition, queue) in queues.iter_mut() {
                for key in std::mem::take(&mut queue.touched) {
                    if queue.claim(key).is_some() {
                        self.0.insert((key, *partition), ());
                    } else {
                        self.0.remove(&(key, *partition));
                    }
                    touched.push(key);
                }
            }
            if touched.is_empty() {
                return;
            }
            touched.into_iter().for_each(|key| self.decide(key, queues));
        }
    }

    fn decide(&self, key: Key, queues: &mut BTreeMap<u32, Queue>) {
        let partitions = || {
            self.0
                .range((key, 0)..=(key, u32::MAX))
                .map(|((_, partition), ())| *partition)
        };
        let claims = partitions()
            .filter_map(|partition| Some((queues.get(&partition)?.claim(key)?, partition)));
        let Some((_, winner)) = claims.min() else {
            return;
        };
        for partition in partitions() {
            match queues.get_mut(&partition) {
                Some(queue) if partition == winner => queue.promote(key),
                Some(queue) => queue.demote(key),
                None => {}
            }
        }
    }
}
