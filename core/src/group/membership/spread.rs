//! Balances the total number of partitions per member across topics, for members whose assignors
//! request this, and for those that read through a selector.
//!
//! Within one topic, the members' partition counts differ by at most one. This module only chooses
//! which members get the extra partition.

use super::{Membership, Sharing};
use crate::group::kafka::RANGE;
use crate::ids::{ConsumerId, TopicId};
use std::collections::BTreeMap;

impl Membership {
    /// Returns whether the topic takes part in balancing across topics. It does if each of its
    /// members reads through a selector, or is a Kafka client with an assignor other than `range`.
    /// Other members get the same partition numbers in each topic instead.
    pub(super) fn is_spread(&self, sharing: &Sharing) -> bool {
        sharing.members.iter().all(|(name, member)| {
            let kafka = self.kafka.get(name);
            member.spread || kafka.is_some_and(|it| it.profile.assignor != RANGE)
        })
    }

    /// Moves partitions between members in the target assignment, until no move would make the
    /// members' total partition counts more equal.
    pub(super) fn spread(&mut self) {
        let topics = self
            .topics
            .iter()
            .filter(|(_, sharing)| self.is_spread(sharing) && sharing.is_covered());
        let topics: Vec<TopicId> = topics.map(|(topic, _)| *topic).collect();
        if topics.is_empty() {
            return;
        }
        let mut totals = BTreeMap::<ConsumerId, usize>::new();
        for name in self
            .topics
            .values()
            .flat_map(|sharing| sharing.target.values())
        {
            *totals.entry(name.clone()).or_default() += 1;
        }
        // The loop terminates, because each move lowers the sum of the squares of the members'
        // partition counts.
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for topic in &topics {
                while self
                    .topics
                    .get_mut(topic)
                    .and_then(|sharing| sharing.move_one(&mut totals))
                    .is_some()
                {
                    has_moved = true;
                }
            }
        }
    }
}

impl Sharing {
    fn move_one(&mut self, totals: &mut BTreeMap<ConsumerId, usize>) -> Option<()> {
        let least = self.target.len() / self.members.len();
        let mut shares: BTreeMap<&ConsumerId, usize> =
            self.members.keys().map(|name| (name, 0)).collect();
        self.target
            .values()
            .for_each(|name| *shares.entry(name).or_default() += 1);
        let with_totals = |is_larger: bool| {
            let names = shares
                .iter()
                .filter(move |(_, share)| (**share > least) == is_larger);
            names.map(|(name, _)| {
                (
                    totals.get(*name).copied().unwrap_or_default(),
                    (*name).clone(),
                )
            })
        };
        let (most, from) = with_totals(true).max()?;
        let (fewest, to) = with_totals(false).min()?;
        if most <= fewest + 1 {
            return None;
        }
        // Prefer to move a partition that the member `from` has not started to read, because that
        // member then has nothing to release.
        let candidates = self
            .target
            .iter()
            .filter(|(_, name)| **name == from)
            .map(|(partition, _)| *partition);
        let partition = candidates
            .min_by_key(|partition| self.members[&from].assigned.contains_key(partition))?;
        self.target.insert(partition, to.clone());
        totals.extend([(from, most - 1), (to, fewest + 1)]);
        Some(())
    }
}
