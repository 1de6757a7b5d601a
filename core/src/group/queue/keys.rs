//! Per-key ordering: only one record with a given key is delivered at a time. Records are ordered
//! by offset within a partition, and by timestamp across partitions.
//!
//! After partitions are added to a topic, records with the same key can be in two partitions. The
//! queue of each partition orders its own records. For each key, [`KeyOrder`] selects the one queue
//! that may deliver next.

use super::Queue;
use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The ordering data of a record that has a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Keyed {
    /// Hash of the key.
    pub(super) key: u64,
    /// The publish timestamp, adjusted so that it is never less than that of an earlier record in
    /// the partition.
    pub(super) published_ms: u64,
}

/// The unfinished records of one key in one partition.
#[derive(Debug, Default)]
pub(super) struct Key {
    /// The number of records with this key that are delivered but not finished. It can exceed one
    /// only if they were delivered before ordering by key was enabled.
    pub(super) open: u32,
    /// The record that may be delivered next, with its timestamp.
    free: Option<(Offset, u64)>,
    /// The records that must wait until an earlier record with this key is finished, each as offset
    /// and timestamp.
    held: VecDeque<(Offset, u64)>,
}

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
    /// Adds a record that a scan of the log found. A record without a key is ready for delivery
    /// immediately. A record with a key waits for the earlier records with that key.
    pub(super) fn offer(&mut self, offset: Offset, keyed: Option<Keyed>) {
        debug_assert!(
            !self.is_finished(offset),
            "W1: a finished record is not offered"
        );

        let Some(Keyed { key, published_ms }) = keyed else {
            self.free.insert(offset, None);
            return;
        };
        let records = self.keys.entry(key).or_default();
        records.held.push_back((offset, published_ms));
        self.held += 1;
        if records.held.len() == 1 {
            self.promote(key);
        }
    }

    /// Increments a key's count of open records, which are the records that are delivered but not
    /// finished. Called when a record becomes open, and when a scan of the log finds the key of a
    /// record that is already open.
    pub(super) fn occupy(&mut self, key: u64) {
        self.keys.entry(key).or_default().open += 1;
        self.touched.push(key);
    }

    /// Marks a record that was ready for delivery (`free`) as delivered, and increments its key's
    /// count of delivered but unfinished records. Returns the key's hash, or `None` if the record
    /// has no key.
    pub(super) fn take_free(&mut self, offset: Offset) -> Option<u64> {
        let key = self.free.remove(&offset).flatten()?.key;
        debug_assert_eq!(
            self.keys
                .get(&key)
                .and_then(|records| records.free)
                .map(|(at, _)| at),
            Some(offset),
            "W2: only the next record of a key is delivered"
        );
        self.keys.get_mut(&key)?.free = None;
        self.occupy(key);
        Some(key)
    }

    /// Unblocks the next record of a key. Called when a delivered record with that key has
    /// finished.
    pub(super) fn release(&mut self, key: Option<u64>) {
        let Some((key, records)) = key.and_then(|key| Some((key, self.keys.get_mut(&key)?))) else {
            return;
        };
        debug_assert!(records.open > 0, "W2: a key counts each of its open jobs");
        records.open = records.open.saturating_sub(1);
        self.promote(key);
    }

    /// Returns the offset of the newest known record that is blocked by the record at `offset`,
    /// which has the same key. The record at `offset` must be open (delivered but not finished).
    pub(super) fn successor(&self, offset: Offset) -> Option<Offset> {
        let key = self.open.get(&offset)?.key?;
        self.keys.get(&key)?.held.back().map(|(offset, _)| *offset)
    }

    /// Makes the next record of a key ready for delivery (free). Does nothing if another record
    /// with that key is already ready, or has been delivered and is not finished.
    fn promote(&mut self, key: u64) {
        let idle = self
            .keys
            .get(&key)
            .is_some_and(|records| records.open == 0 && records.free.is_none());
        if !idle {
            return;
        }
        self.touched.push(key);
        while let Some((offset, published_ms)) = self
            .keys
            .get_mut(&key)
            .and_then(|records| records.held.pop_front())
        {
            self.held -= 1;
            if !self.is_finished(offset) {
                self.keys.entry(key).or_default().free = Some((offset, published_ms));
                self.free.insert(offset, Some(Keyed { key, published_ms }));
                return;
            }
        }
        self.keys.remove(&key);
    }

    /// If a record with `key` is ready for delivery, makes that record wait again. It moves from
    /// `free` to the front of the key's `held` records.
    fn demote(&mut self, key: u64) {
        let Some(records) = self.keys.get_mut(&key) else {
            return;
        };
        let Some((offset, published_ms)) = records.free.take() else {
            return;
        };
        records.held.push_front((offset, published_ms));
        self.held += 1;
        self.free.remove(&offset);
    }

    /// Removes the records before `start` from the records that are ready for delivery. The caller
    /// must already have marked all records before `start` as finished.
    pub(super) fn drop_free_before(&mut self, start: Offset) {
        while let Some(first) = self.free.first_entry().filter(|first| *first.key() < start) {
            if let Some(Keyed { key, .. }) = first.remove() {
                self.demote(key);
                self.promote(key);
            }
        }
    }

    /// Removes `offsets` from the records that are ready for delivery or wait behind their key.
    pub(super) fn withdraw(&mut self, offsets: &BTreeSet<Offset>) {
        self.free.retain(|offset, _| !offsets.contains(offset));

        let mut affected = Vec::new();
        for (key, records) in &mut self.keys {
            let held_before = records.held.len();
            records.held.retain(|(offset, _)| !offsets.contains(offset));
            self.held -= held_before - records.held.len();

            let was_free = records.free.take_if(|(at, _)| offsets.contains(&*at));
            if was_free.is_some() || records.held.len() < held_before {
                affected.push(*key);
            }
        }
        affected.into_iter().for_each(|key| self.promote(key));
    }

    /// Returns whether a scan has found that the record waits behind another with the same key.
    pub(super) fn is_held(&self, offset: Offset) -> bool {
        self.keys.values().any(|records| {
            let found = records.held.binary_search_by_key(&offset, |(at, _)| *at);
            found.is_ok()
        })
    }

    fn claim(&self, key: u64) -> Option<Claim> {
        let records = self.keys.get(&key)?;
        if records.open > 0 {
            return Some(Claim::Open);
        }
        let (_, published_ms) = records.free.or(records.held.front().copied())?;
        Some(Claim::Next { published_ms })
    }
}

/// The `(key hash, partition)` pairs for which the partition has unfinished records with that key.
/// Used to order each key's records across the partitions of a topic.
#[derive(Debug, Default)]
pub(in crate::group) struct KeyOrder(BTreeSet<(u64, u32)>);

impl KeyOrder {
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
                    if queue.keys.contains_key(&key) {
                        self.0.insert((key, *partition));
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

    fn decide(&self, key: u64, queues: &mut BTreeMap<u32, Queue>) {
        let partitions = || {
            self.0
                .range((key, 0)..=(key, u32::MAX))
                .map(|(_, partition)| *partition)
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
