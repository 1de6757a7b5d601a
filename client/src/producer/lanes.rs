//! The state of an idempotent producer: its id, and a lane for each partition that holds the next
//! sequence number.
//!
//! Each partition has at most one request in flight. The request is retried with the same sequence
//! number until its outcome is known. If the outcome stays unknown, the lane restarts with a higher
//! epoch, which also fences any request that is still in flight.

use super::queued::Queued;
use pubsub_api::record::Producer as Sequence;
use pubsub_api::wire::admin::Partitioner;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use uuid::Uuid;

/// How long a topic's partition count is cached. The count must be refreshed because it may grow,
/// and all producers must send a given key to the same partition.
const PARTITIONS_TRUSTED: Duration = Duration::from_secs(60);

/// The producer's sequence state for one partition.
#[derive(Debug)]
pub(super) struct Lane {
    next: Sequence,
    /// Whether the outcome of the last request is unknown, so that its records may or may not have
    /// been stored.
    uncertain: bool,
}

impl Lane {
    fn new(id: Uuid) -> Self {
        Self {
            next: Sequence {
                id,
                epoch: 0,
                first_sequence: 0,
            },
            uncertain: false,
        }
    }

    /// Returns the sequence for the next `count` records, which are about to be sent.
    pub(super) fn begin(&mut self, count: u32) -> Sequence {
        let used_up = self.next.first_sequence.checked_add(count).is_none();
        if self.uncertain || used_up {
            self.next = match self.next.epoch.checked_add(1) {
                Some(epoch) => Sequence {
                    epoch,
                    first_sequence: 0,
                    ..self.next
                },
                None => Sequence {
                    id: Uuid::new_v4(),
                    epoch: 0,
                    first_sequence: 0,
                },
            };
        }
        // `uncertain` stays set until `stored` or `refused` records the outcome. If the caller is
        // cancelled before that, the next call of `begin` finds `uncertain` set and starts a new
        // producer epoch.
        self.uncertain = true;
        self.next
    }

    /// Advances the sequence after the records were stored.
    pub(super) fn stored(&mut self, count: u32) {
        self.next.first_sequence += count;
        self.uncertain = false;
    }

    /// Records that the batch that was sent was definitely not stored. The next batch then reuses
    /// its sequence number.
    pub(super) fn refused(&mut self) {
        self.uncertain = false;
    }
}

/// A topic's cached partition count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) partitions: u32,
    /// Whether the count is stale and should be fetched again.
    pub(super) is_old: bool,
}

/// The sequence state of one idempotent producer, for all partitions of its topic.
#[derive(Debug)]
pub(super) struct Lanes {
    id: Uuid,
    by_partition: Mutex<BTreeMap<u32, Arc<tokio::sync::Mutex<Lane>>>>,
    queued: Mutex<BTreeMap<u32, Queued>>,
    /// The topic's partition count, and when it was cached. `None` until it has been fetched.
    partitions: Mutex<Option<(u32, Instant)>>,
    partitioner: Mutex<Option<Partitioner>>,
    turn: AtomicU32,
}

impl Lanes {
    pub(super) fn new() -> Self {
        Self {
            id: Uuid::new_v4(),
            by_partition: Mutex::default(),
            queued: Mutex::default(),
            partitions: Mutex::default(),
            partitioner: Mutex::default(),
            turn: AtomicU32::new(rand::random()),
        }
    }

    /// Waits for exclusive access to the producer's sequence state for a partition.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn lane(&self, partition: u32) -> OwnedMutexGuard<Lane> {
        let lane = {
            let mut lanes = self
                .by_partition
                .lock()
                .expect("no code panics while it holds the lanes");
            let fresh = || Arc::new(tokio::sync::Mutex::new(Lane::new(self.id)));
            Arc::clone(lanes.entry(partition).or_insert_with(fresh))
        };
        // A task that has used up its budget would otherwise yield before it has a place in line.
        tokio::task::unconstrained(lane.lock_owned()).await
    }

    /// Returns the request of each partition that further calls may be able to join.
    pub(super) fn queued(&self) -> MutexGuard<'_, BTreeMap<u32, Queued>> {
        self.queued
            .lock()
            .expect("no code panics while it holds the requests")
    }

    /// Returns the topic's cached partition count, if any. When the count has expired, only one
    /// caller sees `is_old` set, and that caller must refresh the count. The other callers keep
    /// using the expired count meanwhile. If the refresh fails, all callers keep using the expired
    /// count.
    pub(super) fn partitions(&self) -> Option<Known> {
        let mut known = self
            .partitions
            .lock()
            .expect("no code panics while it holds the number");
        let (partitions, since) = known.as_mut()?;
        let is_old = since.elapsed() >= PARTITIONS_TRUSTED;
        if is_old {
            *since = Instant::now();
        }
        Some(Known {
            partitions: *partitions,
            is_old,
        })
    }

    /// Caches the topic's partition count. `None` clears the cache.
    pub(super) fn learn(&self, partitions: Option<u32>) {
        *self
            .partitions
            .lock()
            .expect("no code panics while it holds the number") =
            partitions.map(|partitions| (partitions, Instant::now()));
    }

    /// Returns the topic's cached partitioner, if its settings have been fetched.
    pub(super) fn partitioner(&self) -> Option<Partitioner> {
        *self
            .partitioner
            .lock()
            .expect("no code panics while it holds the partitioner")
    }

    pub(super) fn learn_partitioner(&self, partitioner: Partitioner) {
        *self
            .partitioner
            .lock()
            .expect("no code panics while it holds the partitioner") = Some(partitioner);
    }

    /// Chooses one of `partitions` by key, or round-robin if there is no key.
    pub(super) fn choose(&self, key: Option<&[u8]>, partitions: u32) -> u32 {
        match key {
            Some(key) => self
                .partitioner()
                .unwrap_or_default()
                .partition(key, partitions),
            None => self.turn.fetch_add(1, Ordering::Relaxed) % partitions.max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_go_on_after_what_was_stored_and_stay_after_what_was_refused() {
        let mut lane = Lane::new(Uuid::from_u128(1));
        assert_eq!(lane.begin(3).first_sequence, 0);
        lane.stored(3);
        assert_eq!(lane.begin(2).first_sequence, 3);
        lane.refused();
        assert_eq!((lane.begin(1).first_sequence, lane.next.epoch), (3, 0));
    }

    #[test]
    fn an_outcome_that_never_came_begins_a_new_epoch() {
        let mut lane = Lane::new(Uuid::from_u128(1));
        lane.begin(3);
        assert_eq!(
            lane.begin(1),
            Sequence {
                id: Uuid::from_u128(1),
                epoch: 1,
                first_sequence: 0
            }
        );
    }

    #[test]
    fn used_up_sequences_begin_a_new_epoch_and_used_up_epochs_a_new_id() {
        let mut lane = Lane::new(Uuid::from_u128(1));
        lane.next.first_sequence = u32::MAX - 1;
        assert_eq!((lane.begin(2).epoch, lane.next.first_sequence), (1, 0));
        lane.next.epoch = u16::MAX;
        let next = lane.begin(1);
        assert_ne!(next.id, Uuid::from_u128(1));
        assert_eq!((next.epoch, next.first_sequence), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_number_of_partitions_is_used_on_by_all_but_the_one_who_asks_again() {
        let lanes = Lanes::new();
        let known = |is_old| {
            Some(Known {
                partitions: 4,
                is_old,
            })
        };
        assert_eq!(lanes.partitions(), None);
        lanes.learn(Some(4));
        assert_eq!(lanes.partitions(), known(false));
        tokio::time::advance(PARTITIONS_TRUSTED).await;
        assert_eq!(
            [lanes.partitions(), lanes.partitions()],
            [known(true), known(false)]
        );
        lanes.learn(None);
        assert_eq!(lanes.partitions(), None);
    }
}
