//! Changes to the set of voters and to the feature level. The controller makes these changes once
//! all brokers have been running for a while.

use super::image::{Image, Op};
use crate::ids::BrokerId;
use std::collections::BTreeSet;

/// Returns the next operation that restores the vote of a founder whose volume was lost. Founders
/// are the cluster's initial voters.
///
/// The first operation removes the old volume from the voters. Once that is committed, the second
/// adds the new volume. Two steps are needed so that a majority of the old voters always overlaps a
/// majority of the new ones.
///
/// A volume that was restored from an older copy may have forgotten how the broker voted. It is
/// removed and never added again.
///
/// `ready` holds the brokers that have followed this controller for a while and have the newest
/// image. Returns `None` unless every other voter is in `ready` or is this controller.
pub(crate) fn restore(
    image: &Image,
    me: BrokerId,
    ready: &BTreeSet<BrokerId>,
    founders: &[BrokerId],
) -> Option<Op> {
    let lost = |id: &&BrokerId| {
        let Some(entry) = image.brokers.get(id) else {
            return false;
        };
        let votes = image.voters.get(id) == Some(&entry.storage_id);
        if entry.rolled_back {
            image.voters.contains_key(id)
        } else {
            !votes
        }
    };
    let lost = founders
        .iter()
        .filter(|id| ready.contains(id) && image.is_active(**id))
        .find(lost)?;
    let whole = image
        .voters
        .keys()
        .all(|id| id == lost || *id == me || ready.contains(id));
    if !whole {
        return None;
    }
    let mut voters = image.voters.clone();
    if voters.remove(lost).is_none() {
        voters.insert(*lost, image.brokers.get(lost)?.storage_id);
    }
    Some(Op::SetVoters { voters })
}

/// Returns the operation that raises the cluster's feature level toward `needed`, as far as every
/// broker supports.
///
/// A recently started broker may be part of an upgrade that could still be rolled back. Therefore
/// returns `None` unless every broker is in `ready`, the brokers that have been running for a
/// while. A broker that was never upgraded only has to be in `here`, the brokers that are running
/// now.
///
/// A broker is ignored if it is down, is not a voter and holds no replica. If it later restarts
/// without support for the new level, it is rejected.
pub(crate) fn raise_level(
    image: &Image,
    ready: &BTreeSet<BrokerId>,
    here: &BTreeSet<BrokerId>,
    (newest, needed): (u16, u16),
) -> Option<Op> {
    let holds = |id: &BrokerId| {
        image
            .partitions()
            .any(|(_, _, entry)| entry.replicas.contains(id))
    };
    let counts = image
        .brokers
        .iter()
        .filter(|(id, _)| image.is_alive(**id) || image.voters.contains_key(id) || holds(id));
    let mut level = newest.min(needed);
    for (id, entry) in counts {
        if !(ready.contains(id) || (entry.was_never_upgraded() && here.contains(id))) {
            return None;
        }
        level = level.min(entry.versions.1);
    }
    (level > image.feature_level).then_some(Op::SetFeatureLevel { level })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture;
    use crate::control::fixture::{b, done};
    use crate::ids::StorageId;
    use uuid::Uuid;

    fn ids(list: &[u32]) -> BTreeSet<BrokerId> {
        list.iter().map(|id| BrokerId(*id)).collect()
    }

    #[test]
    fn a_lost_voter_is_dropped_before_its_new_volume_is_added() {
        let mut image = fixture::image(3);
        let new = StorageId(Uuid::from_u128(5));
        image.brokers.get_mut(&b(1)).unwrap().storage_id = new;
        let founders = [b(1), b(2), b(3)];
        assert_eq!(
            restore(&image, b(3), &ids(&[1]), &founders),
            None,
            "2 is not there"
        );
        let image = done(
            &image,
            &[restore(&image, b(3), &ids(&[1, 2]), &founders).unwrap()],
        );
        assert!(!image.voters.contains_key(&b(1)));
        let image = done(
            &image,
            &[restore(&image, b(3), &ids(&[1, 2]), &founders).unwrap()],
        );
        assert_eq!(image.voters[&b(1)], new);
        assert_eq!(restore(&image, b(3), &ids(&[1, 2]), &founders), None);
    }

    #[test]
    fn a_rolled_back_volume_loses_its_vote_for_good() {
        let mut image = fixture::image(3);
        image.brokers.get_mut(&b(1)).unwrap().rolled_back = true;
        assert!(!image.is_voter(b(1), fixture::storage(1)));
        let founders = [b(1), b(2), b(3)];
        let image = done(
            &image,
            &[restore(&image, b(3), &ids(&[1, 2]), &founders).unwrap()],
        );
        assert!(!image.voters.contains_key(&b(1)));
        assert_eq!(restore(&image, b(3), &ids(&[1, 2]), &founders), None);
    }

    #[test]
    fn the_level_rises_once_every_broker_that_matters_reads_the_next() {
        let mut image = fixture::image(3);
        let all = ids(&[1, 2, 3]);
        image.brokers.values_mut().for_each(|entry| entry.boot = 2);
        assert_eq!(raise_level(&image, &all, &all, (2, 2)), None);
        for entry in image.brokers.values_mut() {
            entry.versions = (1, 2);
        }
        assert_eq!(raise_level(&image, &all, &all, (1, 2)), None);
        assert_eq!(
            raise_level(&image, &all, &all, (2, 0)),
            None,
            "nobody needs it"
        );
        assert_eq!(
            raise_level(&image, &ids(&[1, 2]), &all, (2, 2)),
            None,
            "3 came back just now"
        );
        let raised = raise_level(&image, &all, &all, (2, 2));
        assert_eq!(raised, Some(Op::SetFeatureLevel { level: 2 }));
        assert_eq!(
            raise_level(&done(&image, &[raised.unwrap()]), &all, &all, (2, 2)),
            None
        );
        image.brokers.get_mut(&b(3)).unwrap().boot = 1;
        assert!(
            raise_level(&image, &ids(&[1, 2]), &all, (2, 2)).is_some(),
            "3 was never another program"
        );
        assert_eq!(
            raise_level(&image, &ids(&[1, 2]), &ids(&[1, 2]), (2, 2)),
            None,
            "3 is not there"
        );
    }
}
