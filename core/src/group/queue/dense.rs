//! An ordered map that needs little more memory than its entries. A `BTreeMap` whose keys arrive in
//! ascending order, as offsets do, needs twice as much.

use std::ops::{Bound, RangeBounds};

/// The most entries in one chunk. An insertion or a removal moves up to this many.
const CHUNK_MAX: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct DenseMap<K, V> {
    /// The entries in ascending order. No chunk is empty.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

pub(super) type DenseSet<K> = DenseMap<K, ()>;

/// The index of a chunk, and an index within it.
type Place = (usize, usize);

impl<K, V> Default for DenseMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }
}

impl<K: Ord, V> DenseMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the size of the entries.
    pub(super) fn bytes(&self) -> usize {
        self.len * size_of::<(K, V)>()
    }

    /// Returns the place of the first entry whose key is not `is_before`.
    fn place(&self, is_before: impl Fn(&K) -> bool) -> Place {
        let is_before = |(key, _): &(K, V)| is_before(key);
        let chunks = &self.chunks;
        let chunk = chunks.partition_point(|entries| entries.last().is_some_and(is_before));
        let index = chunks.get(chunk).map(|it| it.partition_point(is_before));
        (chunk, index.unwrap_or_default())
    }

    /// Returns the place of `key`, or as an error the place of the next higher key.
    fn search(&self, key: &K) -> Result<Place, Place> {
        let (chunk, index) = self.place(|other| other < key);
        match self.chunks.get(chunk) {
            Some(entries) if entries[index].0 == *key => Ok((chunk, index)),
            _ => Err((chunk, index)),
        }
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.search(key).is_ok()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let (chunk, index) = self.search(key).ok()?;
        Some(&self.chunks[chunk][index].1)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, index) = self.search(key).ok()?;
        Some(&mut self.chunks[chunk][index].1)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        let (chunk, index) = match self.search(&key) {
            Ok((chunk, index)) => {
                self.chunks[chunk][index].1 = value;
                return;
            }
            Err((chunk, _)) if chunk == self.chunks.len() => self.end_with_room(),
            Err(place) => place,
        };

        let entries = &mut self.chunks[chunk];
        if entries.len() == entries.capacity() {
            entries.reserve_exact(entries.len().clamp(1, CHUNK_MAX / 8));
        }
        entries.insert(index, (key, value));
        self.len += 1;

        if entries.len() > CHUNK_MAX {
            let upper = entries.split_off(CHUNK_MAX / 2);
            entries.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
        }
    }

    /// Returns the place for a new highest key. A full last chunk stays full.
    fn end_with_room(&mut self) -> Place {
        if self.chunks.last().is_none_or(|it| it.len() == CHUNK_MAX) {
            self.chunks.push(Vec::new());
        }
        let last = self.chunks.len() - 1;
        (last, self.chunks[last].len())
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, index) = self.search(key).ok()?;
        let entries = &mut self.chunks[chunk];
        let (_, value) = entries.remove(index);
        self.len -= 1;

        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if 2 * entries.len() < entries.capacity() {
            entries.shrink_to_fit();
        }
        Some(value)
    }

    pub(super) fn range(
        &self,
        keys: impl RangeBounds<K>,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let (first, from) = match keys.start_bound() {
            Bound::Included(start) => self.place(|key| key < start),
            Bound::Excluded(start) => self.place(|key| key <= start),
            Bound::Unbounded => (0, 0),
        };
        let (last, end) = match keys.end_bound() {
            Bound::Included(end) => self.place(|key| key <= end),
            Bound::Excluded(end) => self.place(|key| key < end),
            Bound::Unbounded => (self.chunks.len(), 0),
        };

        let parts = (first..=last).filter_map(move |chunk| {
            let entries = self.chunks.get(chunk)?;
            let from = if chunk == first { from } else { 0 };
            let end = if chunk == last { end } else { entries.len() };
            entries.get(from..end)
        });
        parts.flatten().map(|(key, value)| (key, value))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let entries = self.chunks.iter().flatten();
        entries.map(|(key, value)| (key, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let entries = self.chunks.iter_mut().flatten();
        entries.map(|(key, value)| (&*key, value))
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = (K, V)> {
        self.chunks.into_iter().flatten()
    }

    pub(super) fn first(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub(super) fn first_in(&self, keys: impl RangeBounds<K>) -> Option<(&K, &V)> {
        self.range(keys).next()
    }

    pub(super) fn last(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(edits in vec((0..3, 0..900_u32, 0..200_u32), 0..30)) {
            let mut dense = DenseMap::default();
            let mut model = BTreeMap::new();
            for (kind, from, count) in edits {
                for key in from..from + count {
                    if kind == 0 {
                        prop_assert_eq!(dense.remove(&key), model.remove(&key));
                    } else {
                        dense.insert(key, count);
                        model.insert(key, count);
                    }
                }

                let end = from + count;
                let after = (Bound::Excluded(from), Bound::Unbounded);
                prop_assert_eq!((dense.len(), dense.get(&end)), (model.len(), model.get(&end)));
                prop_assert!(dense.iter().eq(model.iter()));
                prop_assert!(dense.range(count..end).eq(model.range(count..end)));
                prop_assert!(dense.range(..=from).rev().eq(model.range(..=from).rev()));
                prop_assert!(dense.range(after).eq(model.range(after)));
            }
        }
    }

    #[test]
    fn it_allocates_little_more_than_its_entries() {
        for step in [1, 0x9e37_79b9_7f4a_7c15_u64] {
            let mut dense = DenseSet::default();
            (0..20_000).for_each(|index| dense.insert(step.wrapping_mul(index), ()));
            let allocated: usize = dense.chunks.iter().map(Vec::capacity).sum();
            assert!(allocated < 23_000, "{allocated}");
        }
    }
}
