//! Describes a consumer group's members and their assignments for admin tools.

use super::Membership;
use crate::Mono;
use crate::group::GroupMember;
use crate::group::kafka::{CONSUMER, MemberDetails, Partitions, RANGE, State, Summary};
use crate::ids::ConsumerId;
use std::collections::BTreeSet;

impl Membership {
    /// Returns the partitions that a member is currently assigned, and the partitions that it
    /// should own once the rebalance is complete (its target assignment in KIP-848).
    pub(super) fn partitions_of(&self, name: &ConsumerId) -> (Partitions, Partitions) {
        let mut assigned = Partitions::new();
        let mut target = Partitions::new();
        for (topic, sharing) in &self.topics {
            let Some(member) = sharing.members.get(name) else {
                continue;
            };
            assigned.extend(member.assigned.keys().map(|partition| (*topic, *partition)));
            let meant = sharing.target.iter().filter(|(_, member)| *member == name);
            target.extend(meant.map(|(partition, _)| (*topic, *partition)));
        }
        (assigned, target)
    }

    pub(in crate::group) fn summary(&self) -> Summary {
        let is_stable = self.topics.values().all(|sharing| {
            let has = |(partition, name)| {
                sharing
                    .members
                    .get(name)
                    .is_some_and(|it| it.assigned.contains_key(partition))
            };
            sharing.target.iter().all(has)
        });
        let mut assignors = self
            .kafka
            .values()
            .map(|member| member.profile.assignor.as_str());
        let protocol = assignors
            .next()
            .filter(|_| self.topics.values().all(|sharing| self.is_spread(sharing)));
        Summary {
            kind: CONSUMER.to_owned(),
            protocol: protocol.unwrap_or(RANGE).to_owned(),
            state: if is_stable {
                State::Stable
            } else {
                State::Completing
            },
            has_subscribers: self
                .kafka
                .values()
                .any(|member| member.subscriber.is_some()),
            members_assign: false,
        }
    }

    pub(in crate::group) fn describe(&self, now: Mono, details: bool) -> Vec<GroupMember> {
        let in_topics = self
            .topics
            .values()
            .flat_map(|sharing| sharing.members.keys());
        let names: BTreeSet<&ConsumerId> = in_topics.chain(self.kafka.keys()).collect();
        let describe = |name: &ConsumerId| {
            let (assigned, target) = self.partitions_of(name);
            let kafka = self.kafka.get(name);
            let subscriber = kafka.and_then(|kafka| kafka.subscriber.as_ref());
            let joined = || {
                self.topics
                    .iter()
                    .filter_map(|(id, sharing)| Some((*id, sharing.members.get(name)?)))
            };
            let expires = subscriber
                .map(|it| it.expires)
                .or(joined().map(|(_, member)| member.session.expires).max());
            GroupMember {
                consumer: name.clone(),
                assigned: assigned.into_iter().collect(),
                expires_in_ms: expires.unwrap_or_default().saturating_sub(now),
                details: details.then(|| MemberDetails {
                    profile: kafka.map(|kafka| kafka.profile.clone()),
                    opaque: None,
                    subscribed: BTreeSet::new(),
                    topics: joined().map(|(topic, _)| topic).collect(),
                    target,
                    subscriber: subscriber.map(|it| (it.epoch(), it.subscription.clone())),
                }),
            }
        };
        names.into_iter().map(describe).collect()
    }
}
