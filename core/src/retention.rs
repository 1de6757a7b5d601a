//! Retention: which records a topic's settings delete, and how far its groups have finished them.

use crate::control::image::StoredConfig;
use crate::group::GroupDescription;
use crate::ids::{GroupId, Offset, TopicId, TopicPartition};
use crate::loss::Losses;
use std::collections::{BTreeMap, BTreeSet};

/// What a topic's settings say about deleting its records.
///
/// A record is deleted if it is beyond `bytes`, or if it is older than `age_ms` and all `groups`
/// have finished it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// `None` means that no record is ever old enough, and 0 that every record is.
    pub age_ms: Option<u64>,
    pub bytes: Option<u64>,
    pub groups: BTreeSet<GroupId>,
    /// Whether a dead letter that its queue no longer needs is old enough at the `age_ms` of that
    /// queue's topic. This topic then has no `age_ms` of its own.
    pub follows_sources: bool,
}

/// For each condition of a [`Rule`], the offset below which a partition's records meet it. Any
/// offset up to the log start means that none does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    /// The records that are older than [`Rule::age_ms`].
    pub old: Offset,
    /// The records that make the partition exceed [`Rule::bytes`].
    pub excess: Offset,
    /// See [`ConfirmedOffsets::deletable_end`].
    pub finished: Offset,
}

impl Rule {
    pub fn of(config: &StoredConfig) -> Self {
        let ignores_age = !config.retention_groups.is_empty() && !config.keep_finished;
        let age_ms = if ignores_age {
            Some(0)
        } else {
            config.retention_ms
        };

        // The records of an SQS queue are jobs, and those of a compacted topic are its keys' values.
        let holds_only_letters = config.sqs.is_none() && !config.compact;
        Self {
            age_ms,
            bytes: config.retention_bytes,
            groups: config.retention_groups.clone(),
            follows_sources: config.follow_source_retention
                && holds_only_letters
                && age_ms.is_none(),
        }
    }

    /// Returns the offset below which a partition's records are deleted by age, groups and size. The
    /// `ends` of conditions that the rule does not have are ignored.
    pub fn deleted_end(&self, ends: Ends) -> Offset {
        let old = match self.age_ms {
            None => 0,
            Some(0) => Offset::MAX,
            Some(_) => ends.old,
        };
        let excess = self.bytes.map_or(0, |_| ends.excess);
        self.held_by_groups(old, ends.finished).max(excess)
    }

    /// Limits the end of the records that are old enough to what the groups have `finished`.
    pub fn held_by_groups(&self, old: Offset, finished: Offset) -> Offset {
        if self.groups.is_empty() {
            old
        } else {
            old.min(finished)
        }
    }

    /// Returns whether a record is old enough, if its age is known to be at least `age_ms`.
    pub fn is_old(&self, age_ms: u64) -> bool {
        self.age_ms.is_some_and(|limit| age_ms >= limit)
    }
}

/// Returns warnings about settings that may not do what someone who names retention groups expects.
pub fn warnings(config: &StoredConfig) -> Vec<String> {
    if config.retention_groups.is_empty() {
        return Vec::new();
    }

    let keeps_forever = config.keep_finished && !Rule::of(config).follows_sources;
    let cases = [
        (
            !config.keep_finished && config.retention_ms.is_some(),
            "retention_ms has no effect, because a record is deleted as soon as the retention groups \
             have finished it: set keep_finished to keep it for that long",
        ),
        (
            keeps_forever && config.retention_ms.is_none(),
            "the retention groups have no effect, because they only keep records beyond \
             retention_ms: set that, or set keep_finished to false to delete what they have finished",
        ),
        (
            config.retention_bytes.is_some(),
            "retention_bytes also deletes records that the retention groups have not finished",
        ),
    ];
    let applicable = cases.into_iter().filter(|(applies, _)| *applies);
    applicable.map(|(_, text)| text.to_owned()).collect()
}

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

    fn config(retention_ms: Option<u64>, keep_finished: Option<bool>) -> StoredConfig {
        let group = keep_finished.map(|_| GroupId::try_from("g").unwrap());
        StoredConfig {
            retention_ms,
            retention_groups: group.into_iter().collect(),
            keep_finished: keep_finished == Some(true),
            ..StoredConfig::with_copies(1, 1)
        }
    }

    #[test]
    fn groups_only_keep_records_longer_unless_finished_ones_are_given_up() {
        let ends = |old, finished| Ends {
            old,
            finished,
            excess: 8,
        };
        for (age, keep_finished, ends, expected) in [
            (None, None, ends(3, 5), 0),
            (Some(9), None, ends(3, 1), 3),
            (None, Some(true), ends(3, 5), 0),
            (Some(9), Some(true), ends(3, 5), 3),
            (Some(9), Some(true), ends(3, 1), 1),
            (None, Some(false), ends(3, 5), 5),
            (Some(9), Some(false), ends(3, 5), 5),
            (Some(9), Some(false), ends(3, 1), 1),
        ] {
            let mut config = config(age, keep_finished);
            assert_eq!(Rule::of(&config).deleted_end(ends), expected, "{config:?}");

            config.retention_bytes = Some(1);
            assert_eq!(Rule::of(&config).deleted_end(ends), 8, "{config:?}");
        }
    }

    #[test]
    fn an_own_age_limit_or_compaction_replaces_the_retention_of_the_sources() {
        let follows = |retention_ms, compact| {
            let config = StoredConfig {
                follow_source_retention: true,
                compact,
                ..config(retention_ms, None)
            };
            Rule::of(&config).follows_sources
        };
        assert!(follows(None, false));
        assert!(!follows(Some(9), false));
        assert!(!follows(None, true));
    }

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
