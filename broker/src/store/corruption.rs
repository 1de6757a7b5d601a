//! Tracks the corruption that was found since startup and is not repaired yet.

use super::error::{StoreError, is_corruption};
use pubsub_core::ids::{Offset, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::Notify;

/// The maximum number of corrupt offsets that are tracked per replica. Further corrupt offsets are
/// not recorded. They are detected again after the tracked offsets have been repaired.
const OFFSETS_MAX: usize = 64;

type Offsets = BTreeMap<TopicPartition, BTreeSet<Offset>>;

#[derive(Default)]
pub(crate) struct Corruption {
    offsets: Mutex<Offsets>,
    found: Notify,
    /// A description of the corruption in `pubsub.sqlite`. Nothing is committed once this is set.
    catalog: OnceLock<String>,
}

impl Corruption {
    /// Returns the replicas that have corrupt batches.
    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        self.lock().keys().copied().collect()
    }

    pub(crate) fn affects(&self, partition: TopicPartition) -> bool {
        self.lock().contains_key(&partition)
    }

    pub(crate) fn offsets(&self) -> Vec<(TopicPartition, Offset)> {
        self.lock()
            .iter()
            .flat_map(|(partition, offsets)| offsets.iter().map(|offset| (*partition, *offset)))
            .collect()
    }

    /// Waits until a new corrupt offset is recorded. Returns immediately if one was recorded since
    /// the previous call. Only one task may call this method.
    pub(crate) async fn found(&self) {
        self.found.notified().await;
    }

    /// Records the corruption that an error indicates, if any. A `StoreError::Sqlite` is attributed
    /// to `pubsub.sqlite`, so do not pass one that came from another file.
    pub(super) fn note(&self, error: &StoreError) {
        match error {
            StoreError::Corrupt {
                partition,
                base_offset,
                ..
            } => self.add(*partition, *base_offset),
            StoreError::Sqlite(source) if is_corruption(source) => {
                drop(self.catalog.set(source.to_string()))
            }
            StoreError::CorruptCatalog { detail } => drop(self.catalog.set(detail.clone())),
            _ => {}
        }
    }

    pub(super) fn add(&self, partition: TopicPartition, offset: Offset) {
        let mut all = self.lock();
        let offsets = all.entry(partition).or_default();
        if offsets.len() < OFFSETS_MAX && offsets.insert(offset) {
            self.found.notify_one();
        }
    }

    pub(crate) fn remove(&self, partition: TopicPartition, offset: Offset) {
        let mut all = self.lock();
        if all
            .get_mut(&partition)
            .is_some_and(|offsets| offsets.remove(&offset) && offsets.is_empty())
        {
            all.remove(&partition);
        }
    }

    /// Fails if `pubsub.sqlite` is known to be corrupt.
    pub(super) fn check_catalog(&self) -> Result<(), StoreError> {
        self.catalog.get().map_or(Ok(()), |detail| {
            Err(StoreError::CorruptCatalog {
                detail: detail.clone(),
            })
        })
    }

    fn lock(&self) -> MutexGuard<'_, Offsets> {
        self.offsets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
