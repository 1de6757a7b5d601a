//! Finds the subscribers that a key may concern, without visiting the others.

use super::SubscriberId;
use crate::filter::Filter;
use crate::wire::client::partition_of_key;
use std::collections::{BTreeMap, BTreeSet};

type ByText = BTreeMap<Box<[u8]>, BTreeSet<SubscriberId>>;

#[derive(Default)]
pub(super) struct Index {
    any_key: BTreeSet<SubscriberId>,
    keys: ByText,
    /// The subscribers to key prefixes, by the length of the prefix.
    prefixes: BTreeMap<usize, ByText>,
}

impl Index {
    pub(super) fn insert(&mut self, id: SubscriberId, filter: &Filter) {
        let insert = |map: &mut ByText, text: &str| {
            map.entry(text.as_bytes().into()).or_default().insert(id);
        };

        if !filter.restricts_keys() {
            self.any_key.insert(id);
        }
        for key in &filter.keys {
            insert(&mut self.keys, key);
        }
        for prefix in &filter.key_prefixes {
            insert(self.prefixes.entry(prefix.len()).or_default(), prefix);
        }
    }

    pub(super) fn remove(&mut self, id: SubscriberId, filter: &Filter) {
        let remove = |map: &mut ByText, text: &str| {
            if let Some(ids) = map.get_mut(text.as_bytes()) {
                ids.remove(&id);
                if ids.is_empty() {
                    map.remove(text.as_bytes());
                }
            }
        };

        self.any_key.remove(&id);
        for key in &filter.keys {
            remove(&mut self.keys, key);
        }
        for prefix in &filter.key_prefixes {
            remove(self.prefixes.entry(prefix.len()).or_default(), prefix);
        }
        self.prefixes.retain(|_, map| !map.is_empty());
    }

    /// Returns the subscribers whose filters have no keys and no key prefixes.
    pub(super) fn of_any_key(&self) -> impl Iterator<Item = SubscriberId> {
        self.any_key.iter().copied()
    }

    /// Returns the subscribers to this key or to one of its prefixes, possibly with repeats.
    pub(super) fn of_key(&self, key: &[u8]) -> impl Iterator<Item = SubscriberId> {
        let lengths = self.prefixes.range(..=key.len());
        let by_prefix = lengths.filter_map(move |(length, map)| map.get(&key[..*length]));

        by_prefix.chain(self.keys.get(key)).flatten().copied()
    }
}

/// Returns one of 64 bits, chosen by the key's hash. With it, a subscriber that catches up passes
/// over most records of other keys without loading them.
pub(super) fn key_bit(key: Option<&[u8]>) -> u64 {
    1 << partition_of_key(key.unwrap_or_default(), u64::BITS)
}

/// Returns the bits of all keys that `filter` may match.
pub(super) fn key_mask(filter: &Filter) -> u64 {
    if filter.keys.is_empty() || !filter.key_prefixes.is_empty() {
        return u64::MAX;
    }

    let bits = filter.keys.iter().map(|key| key_bit(Some(key.as_bytes())));
    bits.fold(0, |mask, bit| mask | bit)
}
