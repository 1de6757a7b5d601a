//! The replication requests that are in flight on one link.
//!
//! A leader does not wait for a response before it sends the next request. The network, the leader
//! and the follower therefore work at the same time, and a record never waits for the round trip
//! of an earlier request. The window bounds the memory that these requests take on both brokers.

use super::PushId;
use super::leader::Bounds;
use super::writes::LARGE_BYTES;
use crate::ids::{BrokerEpoch, LeaderEpoch, Offset, TopicPartition};
use crate::limits::{WINDOW_BYTES, WINDOW_REQUESTS_MAX};
use std::collections::{BTreeMap, VecDeque};

/// The requests in flight on one link, oldest first.
#[derive(Debug, Default)]
pub(super) struct Window {
    requests: VecDeque<Outstanding>,
}

/// A replication request that has no outcome yet.
#[derive(Debug)]
pub(super) struct Outstanding {
    pub(super) id: PushId,
    pub(super) to_epoch: BrokerEpoch,
    /// When the request was sent, on the `steady` clock.
    pub(super) sent_at: u64,
    pub(super) items: Vec<Sent>,
    /// For each partition in this request, the size of its batches in bytes.
    pub(super) sizes: BTreeMap<TopicPartition, usize>,
    /// The sum of `sizes`.
    pub(super) bytes: usize,
    /// The bytes of this request that count against the catch-up throttle. The throttle limits how
    /// fast a lagging follower receives batches from the leader's disk.
    pub(super) catch_up_bytes: usize,
}

/// What the leader remembers about one partition in a replication request, in order to interpret
/// the follower's response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    pub(super) partition: TopicPartition,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) from: Offset,
    /// The highest offset that the follower's response can acknowledge in this partition.
    pub(super) end: Offset,
    /// The leader's log end when the request was sent. A follower that acknowledges this offset was
    /// not lagging at that time.
    pub(super) log_end: Offset,
    pub(super) bounds: Bounds,
    /// Whether an earlier request for this partition was still in flight when this one was sent.
    pub(super) is_pipelined: bool,
}

impl Window {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns whether further requests must wait for an outcome.
    pub(super) fn is_full(&self) -> bool {
        // Keep two places free, because small and large items are sent in separate requests.
        let has_places = self.requests.len() + 2 <= WINDOW_REQUESTS_MAX;
        let bytes: usize = self.requests.iter().map(|request| request.bytes).sum();
        !has_places || bytes >= WINDOW_BYTES
    }

    /// Returns whether a request for the partition is in flight, with or without batches.
    pub(super) fn contains(&self, partition: TopicPartition) -> bool {
        self.sizes(partition).next().is_some()
    }

    /// Returns when the oldest request in flight with batches of the partition was sent.
    pub(super) fn batches_sent_at(&self, partition: TopicPartition) -> Option<u64> {
        let has_batches = |request: &&Outstanding| request.sizes.get(&partition) > Some(&0);
        Some(self.requests.iter().find(has_batches)?.sent_at)
    }

    pub(super) fn has_batches(&self, partition: TopicPartition) -> bool {
        self.batches_sent_at(partition).is_some()
    }

    pub(super) fn has_large_item(&self, partition: TopicPartition) -> bool {
        self.sizes(partition).any(|bytes| bytes >= LARGE_BYTES)
    }

    fn sizes(&self, partition: TopicPartition) -> impl Iterator<Item = usize> {
        let requests = self.requests.iter();
        requests.filter_map(move |request| request.sizes.get(&partition).copied())
    }

    pub(super) fn insert(&mut self, request: Outstanding) {
        self.requests.push_back(request);
    }

    pub(super) fn remove(&mut self, id: PushId) -> Option<Outstanding> {
        let index = self.requests.iter().position(|request| request.id == id)?;
        self.requests.remove(index)
    }
}
