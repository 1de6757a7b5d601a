//! Selects the backups that are deleted because of their age.

use std::collections::BTreeMap;

/// Returns the indices of the backups that started before `cutoff_ms`, except the newest backup of
/// each series. Backups belong to the same series if they cover the same cluster and the same
/// topics.
///
/// Keeping only the newest backup overall would be unsafe. After a cluster is reinstalled, the
/// newest backup is empty, and the last backup that contains the data could then be deleted.
pub fn expired<S: Ord>(backups: &[(i64, S)], cutoff_ms: i64) -> Vec<usize> {
    let mut newest = BTreeMap::new();
    for (index, (started_ms, series)) in backups.iter().enumerate() {
        let best = newest.entry(series).or_insert((*started_ms, index));
        *best = (*best).max((*started_ms, index));
    }
    let is_expired = |index: &usize| {
        let (started_ms, series) = &backups[*index];
        *started_ms < cutoff_ms && newest[series].1 != *index
    };
    (0..backups.len()).filter(is_expired).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn exactly_the_old_backups_that_have_a_successor_expire(
            backups in prop::collection::vec((0..20_i64, 0..4_u8), 0..20),
            cutoff_ms in 0..25_i64,
        ) {
            let expired = expired(&backups, cutoff_ms);
            for (index, (started_ms, series)) in backups.iter().enumerate() {
                let succeeds = |(other, (at, of)): (usize, &(i64, u8))| of == series && (*at, other) > (*started_ms, index);
                let has_successor = backups.iter().enumerate().any(succeeds);
                prop_assert_eq!(expired.contains(&index), *started_ms < cutoff_ms && has_successor);
            }
        }
    }
}
