//! Retention by groups: which records of a topic with `retention_groups` may be deleted.

use crate::group::GroupDescription;
use crate::ids::{GroupId, Offset, TopicId, TopicPartition};
use crate::loss::Losses;
use std::collections::{BTreeMap, BTreeSet};

/// The committed offsets that groups' coordinators have confirmed.
///
/// A work queue's committed offset is the last one before its first unfinished job. Offsets in open
/// transactions are not included. Topics are identified by id, so the offsets of a deleted topic
/// never count for a new topic of the same name.
#[derive(Debug, Default)]
pub struct ConfirmedOffsets {
    offsets: BTreeMap<GroupId, BTreeMap<(TopicId, u32), i64>>,
    /// See [`GroupDescription::followed_loss`].
    followed_losses: BTreeMap<GroupId, u64>,
}

impl ConfirmedOffsets {
    /// Records a coordinator's response about a group.
    pub fn insert(&mut self, group: GroupId, description: &GroupDescription) {
        let offsets = description
            .committed
            .iter()
            .map(|(topic, partition, offset)| ((*topic, *partition), *offset));
        self.offsets.insert(group.clone(), offsets.collect());
        self.followed_losses
            .insert(group, description.followed_loss);
    }

    /// Returns whether the offsets of all `groups` have followed a partition's `losses`. Until then
    /// they may cover records that no group has seen (G4).
    pub fn have_followed(&self, groups: &BTreeSet<GroupId>, losses: &Losses) -> bool {
        let has_followed = |group| self.followed_losses.get(group) >= Some(&losses.version());
        !losses.is_suspected() && groups.iter().all(has_followed)
    }

    /// Returns the offset below which all `groups` have finished a partition's records, and which
    /// is not above `last_stable`. Returns `None` if any group's progress is unknown.
    pub fn deletable_end(
        &self,
        groups: &BTreeSet<GroupId>,
        partition: TopicPartition,
        high_watermark: Offset,
        last_stable: Offset,
    ) -> Option<Offset> {
        let next_offset = |group: &GroupId| {
            let committed = self.committed(group, partition.topic, partition.partition)?;
            let next = Offset::try_from(committed.checked_add(1)?).ok()?;

            // Kafka clients can commit any number. An offset past the end does not show that
            // anything was read.
            (next <= high_watermark).then_some(next)
        };

        let next_offsets: Option<Vec<Offset>> = groups.iter().map(next_offset).collect();
        let slowest = next_offsets?.into_iter().min()?;
        Some(slowest.min(last_stable))
    }

    /// Returns a warning if `group` prevents all deletion in some of a topic's `partitions`.
    pub fn warning(&self, group: &GroupId, topic: TopicId, partitions: u32) -> Option<String> {
        if !self.offsets.contains_key(group) {
            return Some(format!(
                "retention group {group} does not exist, or its coordinator did not respond: check \
                 the name. No record counts as finished until that group has consumed it"
            ));
        }

        let missing = (0..partitions)
            .filter(|partition| self.committed(group, topic, *partition).is_none())
            .count();
        (missing > 0).then(|| {
            format!(
                "retention group {group} has no committed offset in {missing} of {partitions} \
                 partition(s), so no record there counts as finished yet"
            )
        })
    }

    fn committed(&self, group: &GroupId, topic: TopicId, partition: u32) -> Option<i64> {
        self.offsets.get(group)?.get(&(topic, partition)).copied()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(1));
    const DELETED_TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(2));

    #[test]
    fn offsets_count_only_once_their_coordinator_has_followed_a_loss() {
        let group = GroupId::try_from("g").unwrap();
        let have_followed = |followed_loss, losses: &Losses| {
            let mut confirmed = ConfirmedOffsets::default();
            let description = GroupDescription {
                followed_loss,
                ..GroupDescription::default()
            };
            confirmed.insert(group.clone(), &description);
            confirmed.have_followed(&[group.clone()].into(), losses)
        };

        let mut losses = Losses::default();
        assert!(have_followed(0, &losses));
        losses.suspect();
        assert!(!have_followed(0, &losses));
        losses.record(crate::loss::Loss {
            end: 5,
            epoch: crate::ids::LeaderEpoch(3),
            version: 20,
        });
        assert!(!have_followed(19, &losses));
        assert!(have_followed(20, &losses));
    }

    #[test]
    fn only_what_every_group_is_known_to_have_finished_is_deletable() {
        let id = |name: &str| GroupId::try_from(name).unwrap();
        let offsets = [
            ("slow", TOPIC, 0, 2),
            ("done", TOPIC, 0, 9),
            ("rewound", TOPIC, 0, -1),
            ("past the end", TOPIC, 0, 10),
            ("other partition", TOPIC, 1, 9),
            ("before recreation", DELETED_TOPIC, 0, 9),
        ];
        let offsets = offsets.map(|(name, topic, partition, offset)| {
            (id(name), BTreeMap::from([((topic, partition), offset)]))
        });
        let confirmed = ConfirmedOffsets {
            offsets: BTreeMap::from(offsets),
            ..ConfirmedOffsets::default()
        };

        let partition = TopicPartition {
            topic: TOPIC,
            partition: 0,
        };
        let end = |names: &[&str], last_stable| {
            let groups = names.iter().map(|name| id(name)).collect();
            confirmed.deletable_end(&groups, partition, 10, last_stable)
        };

        assert_eq!(end(&["done"], 10), Some(10));
        assert_eq!(end(&["done"], 4), Some(4));
        assert_eq!(end(&["done", "slow"], 10), Some(3));
        assert_eq!(end(&["done", "rewound"], 10), Some(0));
        assert_eq!(end(&[], 10), None);
        for unknown in [
            "missing",
            "past the end",
            "other partition",
            "before recreation",
        ] {
            assert_eq!(end(&["done", unknown], 10), None, "{unknown}");
        }
    }
}
