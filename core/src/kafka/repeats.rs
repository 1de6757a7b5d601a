//! Merges duplicate entries in a request, so that a small request cannot cause a huge response. A
//! duplicate adds only a few bytes to the request, but could add megabytes to the response.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Removes entries with duplicate keys, keeping each key at the position of its first entry. For
/// each duplicate, `merge` combines the duplicate's value into the first entry's value.
pub(super) fn merged<K: Ord + Clone, V>(
    entries: impl IntoIterator<Item = (K, V)>,
    mut merge: impl FnMut(&mut V, V),
) -> Vec<(K, V)> {
    let mut all = Vec::<(K, V)>::new();
    let mut positions = BTreeMap::<K, usize>::new();
    for (key, value) in entries {
        match positions.entry(key.clone()) {
            Entry::Occupied(position) => merge(&mut all[*position.get()].1, value),
            Entry::Vacant(position) => {
                position.insert(all.len());
                all.push((key, value));
            }
        }
    }
    all
}

/// Returns each key once, and whether it was repeated.
pub(super) fn flagged<K: Ord + Clone>(keys: Vec<K>) -> Vec<(K, bool)> {
    merged(keys.into_iter().map(|key| (key, false)), |repeated, _| {
        *repeated = true
    })
}

/// Returns each key once.
pub(super) fn unique<K: Ord + Clone>(keys: Vec<K>) -> Vec<K> {
    flagged(keys).into_iter().map(|(key, _)| key).collect()
}

/// Merges duplicates in a request's list of topics, so that each topic appears once, and each
/// partition once within its topic. `merge` combines the values of a duplicate partition.
pub(super) fn partitions<K: Ord + Clone, V>(
    topics: Vec<(K, Vec<(i32, V)>)>,
    mut merge: impl FnMut(&mut V, V),
) -> Vec<(K, Vec<(i32, V)>)> {
    let topics = merged(topics, Extend::extend).into_iter();
    topics
        .map(|(name, partitions)| (name, merged(partitions, &mut merge)))
        .collect()
}

/// Like [`partitions`], but for partition indices without values.
pub(super) fn indices(topics: Vec<(&str, Vec<i32>)>) -> Vec<(&str, Vec<i32>)> {
    merged(topics, Extend::extend)
        .into_iter()
        .map(|(name, indices)| (name, unique(indices)))
        .collect()
}

/// A merge function for duplicate entries that keeps the last value. Kafka behaves the same way,
/// because it collects a request's entries into a map.
pub(super) fn keep_last<V>(earlier: &mut V, later: V) {
    *earlier = later;
}
