//! What running Kafka clients may remember of a deleted topic.
//!
//! A producer that has written to it continues its sequence in a new topic of the same name, whereas
//! any other must start at 0 (P1). To distinguish them, a producer id begins with the number of
//! topics that had been deleted when it was issued.

use super::PartitionEntry;
use crate::ids::{LeaderEpoch, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// How many deletions are remembered.
const NAMES_MAX: usize = 1_000;
/// The lower bits of a producer id, which make it unique.
const RANDOM_BITS: u32 = 48;
/// The count wraps around in the remaining bits of an id, which is not negative.
const COUNT_MODULUS: u64 = 1 << (63 - RANDOM_BITS);
/// By how many deletions the broker that issued an id may be ahead of this image.
const AHEAD_MAX: u64 = 256;

/// The latest deletions of topics. Used from [`crate::feature::Feature::DeletedNames`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletions {
    count: u64,
    /// The hashes of the topics' names, newest first.
    names: VecDeque<u64>,
    /// The highest leader epoch of each topic, in the order of `names`.
    #[serde(default)]
    leader_epochs: VecDeque<LeaderEpoch>,
}

impl Deletions {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn add(&mut self, name: &TopicName, partitions: &[PartitionEntry]) {
        let highest = partitions.iter().map(|it| it.leader_epoch).max();
        self.count += 1;
        self.names.push_front(hash(name));
        self.names.truncate(NAMES_MAX);
        self.leader_epochs.push_front(highest.unwrap_or_default());
        self.leader_epochs.truncate(NAMES_MAX);
    }

    /// Starts the new partitions of a recreated topic at the old topic's highest leader epoch.
    ///
    /// librdkafka takes a lower epoch for outdated metadata, and never finds the leaders. A higher
    /// one would needlessly fence the clients that still have the old topic's metadata.
    pub(in crate::control) fn continue_epochs(&self, name: &TopicName, new: &mut [PartitionEntry]) {
        let name = hash(name);
        let mut deleted = self.names.iter().zip(&self.leader_epochs);
        if let Some((_, highest)) = deleted.find(|(it, _)| **it == name) {
            for partition in new {
                partition.leader_epoch = partition.leader_epoch.max(*highest);
            }
        }
    }

    /// Returns whether a topic of this name was deleted.
    pub(super) fn contains(&self, name: &TopicName) -> bool {
        self.names.contains(&hash(name))
    }

    /// Returns the id for a new producer.
    pub fn producer_id(&self, random: u64) -> u64 {
        ((self.count % COUNT_MODULUS) << RANDOM_BITS) | (random % (1 << RANDOM_BITS))
    }

    /// Returns whether a topic of this name was deleted after the producer got its id. The ids of
    /// older releases are random, so nearly all of them count as older than every deletion.
    pub fn has_since(&self, producer_id: u64, name: &TopicName) -> bool {
        let since = self.count.wrapping_sub(producer_id >> RANDOM_BITS) % COUNT_MODULUS;
        let is_ahead = since >= COUNT_MODULUS - AHEAD_MAX;
        let name = hash(name);
        !is_ahead && self.names.iter().zip(0..since).any(|(it, _)| *it == name)
    }
}

fn hash(name: &TopicName) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, name.as_str().as_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_later_deletion_of_the_same_name_counts() {
        let [orders, other] = ["orders", "other"].map(|name| TopicName::try_from(name).unwrap());
        for count in [0, COUNT_MODULUS - 2, COUNT_MODULUS - 1] {
            let mut deletions = Deletions {
                count,
                ..Deletions::default()
            };
            let before = deletions.producer_id(u64::MAX);
            deletions.add(&orders, &[]);
            let after = deletions.producer_id(u64::MAX);
            let lagging = deletions.clone();
            deletions.add(&other, &[]);

            assert!(i64::try_from(before).is_ok());
            assert!(deletions.has_since(before, &orders));
            assert!(!deletions.has_since(after, &orders));
            assert!(!lagging.has_since(before, &other));
            assert!(!lagging.has_since(deletions.producer_id(0), &orders));

            (0..NAMES_MAX).for_each(|_| deletions.add(&other, &[]));
            assert!(!deletions.has_since(before, &orders));
        }
    }
}
