//! Keeps what was computed for a selector until the metadata changes, so that a request does not
//! look at every topic.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of topics in all values at which a cache starts over. They take up to about 20 MB.
const TOPICS_MAX: usize = 100_000;
/// An entry without topics needs about as much memory as this many topics.
const TOPICS_PER_ENTRY: usize = 50;

pub(in crate::service) struct Cache<K, V>(Mutex<Entries<K, V>>);

struct Entries<K, V> {
    version: u64,
    topics: usize,
    values: BTreeMap<K, V>,
}

impl<K, V> Entries<K, V> {
    fn new(version: u64) -> Self {
        Self {
            version,
            topics: 0,
            values: BTreeMap::new(),
        }
    }
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self(Mutex::new(Entries::new(0)))
    }
}

impl<K: Ord, V: Clone> Cache<K, V> {
    pub(in crate::service) fn get(&self, version: u64, key: &K) -> Option<V> {
        let entries = self.lock();
        let value = entries.values.get(key);
        value.filter(|_| entries.version == version).cloned()
    }

    /// Stores a value that holds this many `topics` of the metadata `version`.
    pub(in crate::service) fn insert(&self, version: u64, key: K, value: V, topics: usize) {
        let mut entries = self.lock();
        if entries.version != version || entries.topics >= TOPICS_MAX {
            *entries = Entries::new(version);
        }
        entries.topics += TOPICS_PER_ENTRY + topics;
        entries.values.insert(key, value);
    }

    fn lock(&self) -> MutexGuard<'_, Entries<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
