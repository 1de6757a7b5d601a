//! The members of one group. For each partition, it tracks the current owner, the epoch in which
//! that owner got the partition, and the target owner.
//!
//! Every change of members or partitions starts a new epoch with a new target assignment. A
//! partition moves to its target owner only after the current owner has released it, or that
//! owner's session has expired (G1). Source: KIP-848.

mod describe;
mod spread;
pub(super) mod subscribers;

use super::assignor::assign;
use super::kafka::Profile;
use super::session::MemberSession;
use super::{GroupError, Held};
use crate::Mono;
use crate::ids::{ConsumerId, TopicId};
use crate::limits::{
    GROUP_RECORD_BYTES_MAX, GROUP_SESSION_MS, GROUP_SESSION_MS_MAX, GROUP_SESSION_MS_MIN,
    PARTITIONS_MAX,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use subscribers::Subscriber;

/// The members of one group and their assignments. It exists only while the group has members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The group's epoch. It increases with each change of members or partitions, and is never
    /// reset, even if the group is recreated.
    #[serde(rename = "group_epoch")]
    pub(super) epoch: u64,
    pub(super) topics: BTreeMap<TopicId, Sharing>,
    /// The members that are Kafka clients.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    kafka: BTreeMap<ConsumerId, KafkaMember>,
    /// Whether the membership has changed since its log record was written.
    #[serde(skip)]
    pub(super) changed: bool,
    /// The last epoch in which a selector's reader did not fit. Such a reader asks again for each
    /// of its topics in every poll, and measuring the group each time would occupy the coordinator.
    #[serde(skip)]
    full_in_epoch: Option<u64>,
    /// Whether members that assigned the partitions themselves may still be reading them. No
    /// partition is assigned meanwhile. This is set before each join.
    #[serde(skip)]
    pub(super) awaits_release: bool,
}

/// The state of a Kafka member that is common to all its topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KafkaMember {
    profile: Profile,
    /// Set if the member uses Kafka's consumer protocol (KIP-848) instead of the classic protocol.
    /// Such a member stays in the group even if it has no topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscriber: Option<Subscriber>,
}

impl KafkaMember {
    fn stored(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }
}

/// The members that read one topic, and the target assignment of that topic's partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sharing {
    partitions: u32,
    pub(super) members: BTreeMap<ConsumerId, Member>,
    /// The target owner of each partition.
    target: BTreeMap<u32, ConsumerId>,
}

/// A member's state in one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    /// The group's epoch when the member joined. Earlier members have priority in assignments.
    epoch: u64,
    /// The partitions that the member may read, each with the epoch in which it was assigned.
    pub(super) assigned: BTreeMap<u32, u64>,
    /// The instance id of the consumer process that currently uses this member name, if the process
    /// sent one. An empty string means that the process started a new membership without an
    /// instance id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    /// The session timeout in milliseconds, if the member requested one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session_ms: Option<u64>,
    /// Whether the member reads through a selector, and so wants its partitions balanced across
    /// topics. Requires `Feature::Selectors`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    spread: bool,
    #[serde(skip)]
    pub(super) session: MemberSession,
}

/// A request to join a group or to renew a membership.
#[derive(Clone, Debug)]
pub(super) struct Joining<'a> {
    pub(super) consumer: &'a ConsumerId,
    pub(super) topic: TopicId,
    pub(super) partitions: u32,
    pub(super) standby: bool,
    pub(super) held: Option<&'a Held>,
    pub(super) anew: bool,
    pub(super) instance: Option<&'a str>,
    pub(super) session_ms: Option<u64>,
    pub(super) profile: Option<&'a Profile>,
    pub(super) spread: bool,
}

impl Member {
    fn timeout_ms(&self) -> u64 {
        self.session_ms.unwrap_or(GROUP_SESSION_MS)
    }
}

impl Membership {
    /// The size up to which members and topics are admitted. It is half of a log record, because the
    /// current assignments can later grow as large as the target assignment.
    pub(super) const ADMITTED_BYTES_MAX: usize = GROUP_RECORD_BYTES_MAX / 2;

    /// Returns whether the group has no members.
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.kafka.is_empty()
    }

    /// Returns whether the group has a member with this name.
    pub(super) fn has(&self, name: &ConsumerId) -> bool {
        self.kafka.contains_key(name)
            || self
                .topics
                .values()
                .any(|sharing| sharing.members.contains_key(name))
    }

    /// Returns the size in bytes of the log record that stores this membership.
    pub(super) fn bytes(&self) -> usize {
        serde_json::to_vec(self).expect("plain data").len()
    }

    /// Gives every member a fresh session.
    pub(super) fn restart_sessions(&mut self, now: Mono) {
        for member in self
            .topics
            .values_mut()
            .flat_map(|sharing| sharing.members.values_mut())
        {
            // Only Kafka members choose their session timeout, so `session_ms` is `None` for HTTP
            // consumers.
            member.session = match member.session_ms {
                Some(timeout_ms) => MemberSession::inherited(now, timeout_ms),
                None => MemberSession::new(now, GROUP_SESSION_MS),
            };
        }
        self.kafka
            .values_mut()
            .filter_map(|member| member.subscriber.as_mut())
            .for_each(|it| it.renew(now));
    }

    /// Removes the members whose sessions have expired. `epochs` is the counter from which the
    /// group gets its next epoch. All groups of this coordinator share the counter.
    pub(super) fn expire(&mut self, now: Mono, epochs: &mut u64) {
        let is_over = |_: &ConsumerId, it: &mut KafkaMember| {
            it.subscriber.as_ref().is_some_and(|it| it.expires <= now)
        };
        let ended: BTreeMap<_, _> = self.kafka.extract_if(.., is_over).collect();
        self.changed |= !ended.is_empty();
        self.retain(epochs, |_, name, member| {
            member.session.expires > now && !ended.contains_key(name)
        });
    }

    /// Removes a member from `topic`, or from all topics if `topic` is `None`. If `member_epoch` is
    /// given, a membership that began in a later epoch is kept.
    pub(super) fn leave(
        &mut self,
        (consumer, topic): (&ConsumerId, Option<TopicId>),
        member_epoch: Option<u64>,
        epochs: &mut u64,
    ) {
        if topic.is_none() && member_epoch.is_none() {
            self.changed |= self.kafka.remove(consumer).is_some();
        }
        self.retain(epochs, |of, name, member| {
            let meant = name == consumer && topic.is_none_or(|topic| topic == of);
            !meant || member_epoch.is_some_and(|epoch| epoch < member.epoch)
        });
    }

    /// Removes each owner of a partition that `is_selected` from that partition's topic. A Kafka
    /// member has one session for all its topics, so it is removed from the group.
    pub(super) fn remove_owners(
        &mut self,
        is_selected: impl Fn(TopicId, u32) -> bool,
        epochs: &mut u64,
    ) {
        let mut owners = Vec::new();
        for (topic, sharing) in &self.topics {
            for (name, member) in &sharing.members {
                if member.assigned.keys().any(|no| is_selected(*topic, *no)) {
                    let only = (!self.kafka.contains_key(name)).then_some(*topic);
                    owners.push((name.clone(), only));
                }
            }
        }

        for (name, only) in owners {
            self.leave((&name, only), None, epochs);
        }
    }

    /// Removes all members from a deleted topic.
    pub(super) fn drop_topic(&mut self, topic: TopicId, epochs: &mut u64) {
        self.retain(epochs, |of, _, _| of != topic);
    }

    fn retain(&mut self, epochs: &mut u64, stays: impl Fn(TopicId, &ConsumerId, &Member) -> bool) {
        let mut left = Vec::new();
        for (topic, sharing) in &mut self.topics {
            let before = sharing.members.len();
            sharing
                .members
                .retain(|name, member| stays(*topic, name, member));
            if sharing.members.len() != before {
                left.push(*topic);
            }
        }
        if !left.is_empty() {
            left.into_iter().for_each(|topic| self.aim(topic));
            self.topics.retain(|_, sharing| !sharing.members.is_empty());
            self.forget_profiles();
            self.spread();
            self.begin_epoch(epochs);
        }
    }

    /// Removes the Kafka members that use the classic group protocol and have no topics left.
    fn forget_profiles(&mut self) {
        let has_topic = |name: &ConsumerId| {
            self.topics
                .values()
                .any(|sharing| sharing.members.contains_key(name))
        };
        self.kafka
            .retain(|name, member| member.subscriber.is_some() || has_topic(name));
    }

    /// Stores the joining client's Kafka profile (member id, client id, host and assignor) under
    /// its member name. If the name had a different profile, the state that it had in Kafka's
    /// consumer protocol (KIP-848) is discarded.
    fn note_profile(
        &mut self,
        Joining {
            consumer,
            profile,
            anew,
            ..
        }: &Joining<'_>,
    ) {
        let known = self.kafka.get(*consumer).map(|member| &member.profile);
        if known == *profile || (profile.is_none() && !anew) {
            return;
        }
        self.changed = true;
        self.kafka.remove(*consumer);
        let member = profile.map(|profile| KafkaMember {
            profile: profile.clone(),
            subscriber: None,
        });
        self.kafka
            .extend(member.map(|member| ((*consumer).clone(), member)));
    }

    /// Recomputes a topic's target assignment. Topics with the same members and the same partition
    /// count get the same assignment. Applications that combine the records of two topics by key
    /// (stream joins) depend on this.
    fn aim(&mut self, topic: TopicId) {
        let Some(sharing) = self.topics.get_mut(&topic) else {
            return;
        };
        sharing.aim();
        let partitions = sharing.partitions;
        let members = &self.topics[&topic].members;
        if self.is_spread(&self.topics[&topic]) {
            return;
        }
        let alike = |(id, other): &(&TopicId, &Sharing)| {
            let same = other.partitions == partitions && other.members.keys().eq(members.keys());
            // Copy the other topic's target assignment only if it assigns every partition to a
            // current member (G3). When a member leaves several topics at once, the other topic's
            // target may not have been recomputed yet, and may still include that member.
            **id != topic && same && other.is_covered()
        };
        let target = self
            .topics
            .iter()
            .find(alike)
            .map(|(_, other)| other.target.clone());
        if let (Some(target), Some(sharing)) = (target, self.topics.get_mut(&topic)) {
            sharing.target = target;
        }
    }

    fn begin_epoch(&mut self, epochs: &mut u64) {
        *epochs += 1;
        self.epoch = *epochs;
        self.changed = true;
    }

    /// Admits a new member, or renews the session of an existing member. Then moves the member
    /// towards its target assignment. The member releases partitions that are meant for other
    /// members, and acquires the unowned partitions that are meant for it.
    ///
    /// # Errors
    /// - [`GroupError::Fenced`] if the member's epoch does not belong to a current membership.
    /// - [`GroupError::TakenOver`] if another instance uses the member's name.
    /// - [`GroupError::Busy`] if no partition is left for the member.
    /// - [`GroupError::Full`] if the group's log record would be too large.
    ///
    /// An error changes nothing.
    pub(super) fn join(
        &mut self,
        now: Mono,
        joining: &Joining<'_>,
        epochs: &mut u64,
    ) -> Result<Vec<u32>, GroupError> {
        let Joining {
            consumer,
            topic,
            standby,
            held,
            anew,
            instance,
            session_ms,
            ..
        } = *joining;
        let partitions = joining.partitions.min(PARTITIONS_MAX);
        let known = self
            .topics
            .get(&topic)
            .and_then(|sharing| sharing.members.get(consumer));
        let valid =
            |epoch| known.is_some_and(|member| (member.epoch..=self.epoch).contains(&epoch));
        if (held.is_some() || !anew) && self.is_anothers((consumer, instance), topic) {
            return Err(GroupError::TakenOver);
        }
        if !anew && held.is_some_and(|held| !valid(held.member_epoch)) {
            return Err(GroupError::Fenced);
        }
        let held = held.filter(|_| !anew);
        if known.is_none() {
            let count = self
                .topics
                .get(&topic)
                .map_or(0, |sharing| sharing.members.len());
            if !standby && usize::try_from(partitions).is_ok_and(|partitions| count >= partitions) {
                return Err(GroupError::Busy);
            }
        }
        let is_known = known.is_some();
        self.note_profile(joining);
        if !is_known {
            self.admit(joining, partitions, epochs)
                .inspect_err(|_| self.forget_profiles())?;
        } else if anew {
            self.begin_epoch(epochs);
            self.topics
                .get_mut(&topic)
                .expect("the member is in it")
                .begin_again(consumer, self.epoch);
        }
        let sharing = self.topics.get_mut(&topic).expect("the member is in it");
        let member = sharing.members.get_mut(consumer).expect("it was admitted");
        let starts_spreading = joining.spread && !std::mem::replace(&mut member.spread, true);
        // Recompute the target assignment if the topic has gained partitions, or if the target
        // includes members that have left. Version 0.2.0 stored such invalid targets.
        if starts_spreading || sharing.partitions < partitions || !sharing.is_covered() {
            sharing.partitions = sharing.partitions.max(partitions);
            self.aim(topic);
            self.spread();
            self.begin_epoch(epochs);
        }
        let sharing = self.topics.get_mut(&topic).expect("the member is in it");
        if anew || instance.is_some() {
            sharing.name_instance(consumer, instance);
        }
        if let Some(asked) = session_ms {
            let member = sharing.members.get_mut(consumer).expect("it was admitted");
            let session_ms = Some(asked.clamp(GROUP_SESSION_MS_MIN, GROUP_SESSION_MS_MAX));
            self.changed |= member.session_ms != session_ms;
            member.session_ms = session_ms;
        }
        let (given, moved) = sharing.renew(now, consumer, held, self.epoch, self.awaits_release);
        self.changed |= moved;
        Ok(given)
    }

    fn admit(
        &mut self,
        joining: &Joining<'_>,
        partitions: u32,
        epochs: &mut u64,
    ) -> Result<(), GroupError> {
        let Joining {
            consumer,
            topic,
            spread,
            ..
        } = *joining;
        if spread && self.full_in_epoch == Some(self.epoch) {
            return Err(GroupError::Full);
        }

        let before = self.clone();
        self.begin_epoch(epochs);
        let sharing = self.topics.entry(topic).or_default();
        sharing.partitions = sharing.partitions.max(partitions);
        let member = Member {
            epoch: self.epoch,
            assigned: BTreeMap::new(),
            instance: None,
            session_ms: None,
            spread,
            session: MemberSession::default(),
        };
        sharing.members.insert(consumer.clone(), member);
        self.aim(topic);
        self.spread();
        if self.bytes() > Self::ADMITTED_BYTES_MAX {
            *self = before;
            if spread {
                self.full_in_epoch = Some(self.epoch);
            }
            return Err(GroupError::Full);
        }
        Ok(())
    }

    /// Returns whether another process uses the member name `consumer`, that is, a process with an
    /// instance id other than `instance`. Returns false if either instance id is unknown.
    pub(super) fn is_anothers(
        &self,
        (consumer, instance): (&ConsumerId, Option<&str>),
        topic: TopicId,
    ) -> bool {
        let member = self
            .topics
            .get(&topic)
            .and_then(|sharing| sharing.members.get(consumer));
        let named = member.and_then(|member| member.instance.as_deref());
        instance.is_some() && named.is_some() && named != instance
    }

    /// Returns whether a member's assignment in a topic still depends on another Kafka member.
    ///
    /// That is so if the other member owns a partition that is meant for this one. It is also so if
    /// an owner has sent nothing since this member joined. That owner may be the previous process of
    /// a restarted consumer, which would otherwise start with only a part of its share. A static
    /// member replaces its previous process, so it waits for such owners only if it has no partition.
    pub(super) fn is_waiting(&self, consumer: &ConsumerId, topic: TopicId) -> bool {
        if self.awaits_release {
            return true;
        }
        let Some(sharing) = self.topics.get(&topic) else {
            return false;
        };
        let Some(member) = sharing.members.get(consumer) else {
            return false;
        };

        let is_static = member.instance.as_ref().is_some_and(|id| !id.is_empty());
        let may_gain = !is_static || member.assigned.is_empty();
        let is_meant = |partition: &u32| sharing.target.get(partition) == Some(consumer);
        let is_awaited = |owner: &Member| {
            let may_be_gone = owner.session.seen_in < member.epoch;
            owner.assigned.keys().any(is_meant) || (may_gain && may_be_gone)
        };
        sharing.members.iter().any(|(name, other)| {
            let is_owner = name != consumer && !other.assigned.is_empty();
            is_owner && self.kafka.contains_key(name) && is_awaited(other)
        })
    }

    /// Returns whether a member may commit in a topic that no member subscribes to. No partition of
    /// such a topic has an owner, so it is enough that the member itself is not fenced.
    pub(super) fn may_commit_unowned(
        &self,
        (consumer, instance): (&ConsumerId, Option<&str>),
        member_epoch: Option<u64>,
    ) -> bool {
        let Some(epoch) = member_epoch else {
            return false;
        };
        let kafka = self.kafka.get(consumer);
        if let Some(subscriber) = kafka.and_then(|it| it.subscriber.as_ref()) {
            return u64::try_from(subscriber.epoch()) == Ok(epoch);
        }

        self.topics.iter().all(|(topic, sharing)| {
            sharing.members.get(consumer).is_none_or(|member| {
                (member.epoch..=self.epoch).contains(&epoch)
                    && !self.is_anothers((consumer, instance), *topic)
            })
        })
    }

    /// Returns whether the member owns the partition, and already owned it in `member_epoch`. If
    /// so, also renews the member's session, as [`MemberSession::renew_by_commit`] describes.
    pub(super) fn owns(
        &mut self,
        now: Mono,
        (consumer, member_epoch): (&ConsumerId, Option<u64>),
        topic: TopicId,
        partition: u32,
    ) -> bool {
        let sharing = self.topics.get_mut(&topic);
        let Some(member) = sharing.and_then(|sharing| sharing.members.get_mut(consumer)) else {
            return false;
        };
        let Some(since) = member.assigned.get(&partition) else {
            return false;
        };
        let own = member_epoch.is_none_or(|epoch| (*since..=self.epoch).contains(&epoch));
        if own {
            member.session.renew_by_commit(now, member.timeout_ms());
        }
        own
    }
}

impl Sharing {
    /// Returns whether every partition's target owner is a current member (G3).
    fn is_covered(&self) -> bool {
        let count = usize::try_from(self.partitions).expect("partitions are few");
        self.target.len() == count
            && self
                .target
                .values()
                .all(|name| self.members.contains_key(name))
    }

    /// Recomputes the target assignment. Where possible, a partition stays with its current owner.
    /// An unowned partition stays with the member that the previous target assignment chose.
    fn aim(&mut self) {
        let mut members: Vec<(&ConsumerId, &Member)> = self.members.iter().collect();
        members.sort_by_key(|(_, member)| member.epoch);
        let owned: BTreeMap<u32, &ConsumerId> = members
            .iter()
            .flat_map(|(name, member)| member.assigned.keys().map(|partition| (*partition, *name)))
            .collect();
        let names: Vec<&ConsumerId> = members.iter().map(|(name, _)| *name).collect();
        let holder = |partition| {
            owned
                .get(&partition)
                .copied()
                .or_else(|| self.target.get(&partition))
        };
        self.target = assign(self.partitions, &names, holder);
    }

    /// Sets the epoch of a member and of all its assignments to `epoch`. This fences the process
    /// that previously used the member's name, because that process has an older epoch.
    fn begin_again(&mut self, consumer: &ConsumerId, epoch: u64) {
        let member = self.members.get_mut(consumer).expect("it is known");
        member.epoch = epoch;
        member
            .assigned
            .values_mut()
            .for_each(|since| *since = epoch);
    }

    /// Stores the instance id of the process that now uses the member name `consumer`.
    fn name_instance(&mut self, consumer: &ConsumerId, instance: Option<&str>) {
        let member = self.members.get_mut(consumer).expect("it was admitted");
        if member.instance.as_deref() != Some(instance.unwrap_or_default()) {
            member.instance = Some(instance.unwrap_or_default().to_owned());
        }
    }

    /// Renews a member's session and updates its assignment. Returns the partitions that it may
    /// read, and whether a change must be written to the log.
    fn renew(
        &mut self,
        now: Mono,
        consumer: &ConsumerId,
        held: Option<&Held>,
        epoch: u64,
        awaits_release: bool,
    ) -> (Vec<u32>, bool) {
        let meant = |partition: u32| self.target.get(&partition) == Some(consumer);
        // A request that has an epoch but no list of owned partitions is only a heartbeat. The
        // member does not learn its assignment from a heartbeat, so no partitions may be assigned
        // or released.
        let heartbeat = held.is_some_and(|held| held.owned.is_none());
        let owned: Vec<u32> = self
            .members
            .values()
            .flat_map(|member| member.assigned.keys().copied())
            .collect();
        let free = (0..self.partitions).filter(|no| meant(*no) && !owned.contains(no));
        let free: Vec<u32> = if heartbeat || awaits_release {
            vec![]
        } else {
            free.collect()
        };
        let member = self.members.get_mut(consumer).expect("it was admitted");
        member.session = MemberSession::new(now, member.timeout_ms());
        member.session.seen_in = epoch;
        let before = member.assigned.len();
        if !heartbeat {
            // A member that sends no member epoch does not list its partitions either. Assume that
            // it is not using any partition between requests. Partitions that are meant for another
            // member are then released immediately.
            let holds = |no: &u32| {
                held.and_then(|held| held.owned.as_ref())
                    .is_some_and(|all| all.contains(no))
            };
            member.assigned.retain(|no, _| meant(*no) || holds(no));
        }
        let moved = member.assigned.len() != before || !free.is_empty();
        member
            .assigned
            .extend(free.into_iter().map(|no| (no, epoch)));
        let given = member
            .assigned
            .keys()
            .copied()
            .filter(|no| heartbeat || meant(*no));
        (given.collect(), moved)
    }
}

#[cfg(test)]
mod tests;
