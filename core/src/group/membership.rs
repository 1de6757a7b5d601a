//! The members of one group: who reads which partition, since which epoch, and who is to read it next.
//!
//! Every change of members or partitions begins a new epoch with a new target. A partition goes to the member that it is
//! meant for only once the one that has it gave it up, or its session ended (G1). Source: KIP-848.

mod describe;
mod spread;
pub(super) mod subscribers;

use super::assignor::assign;
use super::kafka::Profile;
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

/// A group that has members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    /// Grows with each change of members or partitions, and never begins again for a name.
    #[serde(rename = "group_epoch")]
    pub(super) epoch: u64,
    pub(super) topics: BTreeMap<TopicId, Sharing>,
    /// The members that are Kafka clients.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    kafka: BTreeMap<ConsumerId, KafkaMember>,
    /// Whether the record of this group is older than this.
    #[serde(skip)]
    pub(super) changed: bool,
}

/// What a Kafka client has once for all its topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KafkaMember {
    profile: Profile,
    /// With the consumer protocol. Such a member may have no topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscriber: Option<Subscriber>,
}

impl KafkaMember {
    fn stored(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }
}

/// The members that share one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sharing {
    partitions: u32,
    pub(super) members: BTreeMap<ConsumerId, Member>,
    /// Who is to read each partition.
    target: BTreeMap<u32, ConsumerId>,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    /// The group's epoch when it joined: earlier members come first.
    epoch: u64,
    /// What it may read, with the epoch since when.
    pub(super) assigned: BTreeMap<u32, u64>,
    /// Which consumer of that name it is, if it says so; empty for one that began anew and did not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    /// How long it may be silent, if it asked for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session_ms: Option<u64>,
    /// When its session ends.
    #[serde(skip)]
    pub(super) expires: Mono,
    /// It has a Kafka session, and has not sent this coordinator a heartbeat yet. Its commits do not renew that session: a client
    /// that has given up on a hung coordinator still retries them, and its next membership would wait for a second timeout.
    #[serde(skip)]
    awaits_heartbeat: bool,
}

/// Who asks to join, or to stay.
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
}

impl Member {
    fn renew(&mut self, now: Mono) {
        self.expires = now + self.session_ms.unwrap_or(GROUP_SESSION_MS);
        self.awaits_heartbeat = false;
    }
}

impl Membership {
    /// Whether nobody is left.
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.kafka.is_empty()
    }

    /// Returns whether a member has this name.
    pub(super) fn has(&self, name: &ConsumerId) -> bool {
        self.kafka.contains_key(name)
            || self
                .topics
                .values()
                .any(|sharing| sharing.members.contains_key(name))
    }

    /// Returns the size of its record.
    fn bytes(&self) -> usize {
        serde_json::to_vec(self).expect("plain data").len()
    }

    /// Gives every member a fresh session.
    pub(super) fn restart_sessions(&mut self, now: Mono) {
        for member in self
            .topics
            .values_mut()
            .flat_map(|sharing| sharing.members.values_mut())
        {
            member.renew(now);
            member.awaits_heartbeat = member.session_ms.is_some();
        }
        self.kafka
            .values_mut()
            .filter_map(|member| member.subscriber.as_mut())
            .for_each(|it| it.renew(now));
    }

    /// Ends sessions that are over. `epochs` is the highest epoch of all groups of the coordinator.
    pub(super) fn expire(&mut self, now: Mono, epochs: &mut u64) {
        let is_over = |_: &ConsumerId, it: &mut KafkaMember| {
            it.subscriber.as_ref().is_some_and(|it| it.expires <= now)
        };
        let ended: BTreeMap<_, _> = self.kafka.extract_if(.., is_over).collect();
        self.changed |= !ended.is_empty();
        self.retain(epochs, |_, name, member| {
            member.expires > now && !ended.contains_key(name)
        });
    }

    /// Takes a member off a topic, or off all; one that joined again after `member_epoch` stays.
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

    /// Takes everybody off a topic that is deleted.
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

    /// Forgets the classic Kafka members that have no topic left.
    fn forget_profiles(&mut self) {
        let has_topic = |name: &ConsumerId| {
            self.topics
                .values()
                .any(|sharing| sharing.members.contains_key(name))
        };
        self.kafka
            .retain(|name, member| member.subscriber.is_some() || has_topic(name));
    }

    /// Notes who has a name now. Whoever had it before is no longer a subscriber.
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

    /// Sets a topic's target anew. Who reads two topics alike gets equal partitions of both: joins of their records by key count on it.
    fn aim(&mut self, topic: TopicId) {
        let Some(sharing) = self.topics.get_mut(&topic) else {
            return;
        };
        sharing.aim();
        let (partitions, members) = (sharing.partitions, &self.topics[&topic].members);
        if self.is_spread(&self.topics[&topic]) {
            return;
        }
        let alike = |(id, other): &(&TopicId, &Sharing)| {
            let same = other.partitions == partitions && other.members.keys().eq(members.keys());
            // A member leaves several topics at once, and the other one's target may still name it (G3).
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

    /// Lets a member join, or renews its session and moves it towards its target: it gives up what is meant for others and
    /// takes what is meant for it and free.
    ///
    /// # Errors
    /// [`GroupError::Fenced`] for a member that is not, or not any more, what it holds itself for, [`GroupError::TakenOver`] if
    /// another instance has its name; [`GroupError::Busy`] when no partition is left; [`GroupError::Full`]. Nothing changed.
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
            self.admit(consumer, topic, partitions, epochs)
                .inspect_err(|_| self.forget_profiles())?;
        } else if anew {
            self.begin_epoch(epochs);
            self.topics
                .get_mut(&topic)
                .expect("the member is in it")
                .begin_again(consumer, self.epoch);
        }
        let sharing = self.topics.get_mut(&topic).expect("the member is in it");
        // Version 0.2.0 stored targets that name members who have left.
        if sharing.partitions < partitions || !sharing.is_covered() {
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
        let (given, moved) = sharing.renew(now, consumer, held, self.epoch);
        self.changed |= moved;
        Ok(given)
    }

    fn admit(
        &mut self,
        consumer: &ConsumerId,
        topic: TopicId,
        partitions: u32,
        epochs: &mut u64,
    ) -> Result<(), GroupError> {
        let before = self.clone();
        self.begin_epoch(epochs);
        let sharing = self.topics.entry(topic).or_default();
        sharing.partitions = sharing.partitions.max(partitions);
        let member = Member {
            epoch: self.epoch,
            assigned: BTreeMap::new(),
            instance: None,
            session_ms: None,
            expires: 0,
            awaits_heartbeat: false,
        };
        sharing.members.insert(consumer.clone(), member);
        self.aim(topic);
        self.spread();
        // What it will be assigned takes as much again as the target at most.
        if self.bytes() > GROUP_RECORD_BYTES_MAX / 2 {
            *self = before;
            return Err(GroupError::Full);
        }
        Ok(())
    }

    /// Returns whether a name is in use by another instance than the one that asks.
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

    /// Returns whether a commit to a partition is its owner's, made since the partition became its own, and renews the
    /// session.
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
        if own && !member.awaits_heartbeat {
            member.renew(now);
        }
        own
    }
}

impl Sharing {
    /// Returns whether every partition is meant for a current member (G3).
    fn is_covered(&self) -> bool {
        let count = usize::try_from(self.partitions).expect("partitions are few");
        self.target.len() == count
            && self
                .target
                .values()
                .all(|name| self.members.contains_key(name))
    }

    /// Sets the target anew. What has an owner is meant for it, else for whom it was meant before.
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

    /// Dates a member and all that it is assigned to `epoch`, so that who had its name before is refused.
    fn begin_again(&mut self, consumer: &ConsumerId, epoch: u64) {
        let member = self.members.get_mut(consumer).expect("it is known");
        member.epoch = epoch;
        member
            .assigned
            .values_mut()
            .for_each(|since| *since = epoch);
    }

    /// Notes which consumer of its name a member is.
    fn name_instance(&mut self, consumer: &ConsumerId, instance: Option<&str>) {
        let member = self.members.get_mut(consumer).expect("it was admitted");
        if member.instance.as_deref() != Some(instance.unwrap_or_default()) {
            member.instance = Some(instance.unwrap_or_default().to_owned());
        }
    }

    /// Returns what a member may read, and whether that changed anything that must be kept.
    fn renew(
        &mut self,
        now: Mono,
        consumer: &ConsumerId,
        held: Option<&Held>,
        epoch: u64,
    ) -> (Vec<u32>, bool) {
        let meant = |partition: u32| self.target.get(&partition) == Some(consumer);
        // A heartbeat tells the member nothing, so that it can neither be given anything nor have taken note.
        let heartbeat = held.is_some_and(|held| held.owned.is_none());
        let owned: Vec<u32> = self
            .members
            .values()
            .flat_map(|member| member.assigned.keys().copied())
            .collect();
        let free = (0..self.partitions).filter(|no| meant(*no) && !owned.contains(no));
        let free: Vec<u32> = if heartbeat { vec![] } else { free.collect() };
        let member = self.members.get_mut(consumer).expect("it was admitted");
        member.renew(now);
        let before = member.assigned.len();
        if !heartbeat {
            // Who does not say what it holds, holds nothing between its requests.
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
