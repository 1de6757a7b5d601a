//! Members that use Kafka's consumer protocol (KIP-848). A single heartbeat joins all of a member's
//! topics, and reports the partitions that the member still reads.
//!
//! A partition must never have two owners (invariant G1), so it is released in two steps. First,
//! the coordinator omits the partition from the assignment in a response. Then the member omits the
//! partition from a later heartbeat. The second step alone does not prove a release, because a
//! member also omits assigned partitions that it has not started to read yet.

use super::{Joining, KafkaMember, Membership};
use crate::Mono;
use crate::group::kafka::{Assigned, Heartbeat, MemberReply, Partitions, Subscription, UNIFORM};
use crate::group::{GroupError, Held};
use crate::ids::{ConsumerId, TopicId};
use crate::limits::GROUP_RECORD_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The session timeout, in milliseconds. In Kafka's consumer protocol, clients do not choose their
/// session timeout.
pub(in crate::group) const SESSION_MS: u64 = 45_000;
/// The special member epoch that a static member sends to leave the group temporarily and keep its
/// partitions.
const AWAY: i32 = -2;

/// A member that uses the consumer protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::group) struct Subscriber {
    /// The group's epoch when the member joined. `epoch` is the group's epoch when the member's
    /// topics or partitions last changed.
    joined: u64,
    epoch: u64,
    pub(super) subscription: Subscription,
    rebalance_ms: u64,
    /// The partitions in the last assignment that was sent to the member.
    told: BTreeMap<TopicId, Vec<u32>>,
    is_away: bool,
    #[serde(skip)]
    pub(super) expires: Mono,
    /// The deadline for the member to release its revoked partitions.
    #[serde(skip)]
    revoke_by: Option<Mono>,
    /// Deleted topics that the member may still read, and until when their release is awaited. It gets
    /// no new topic meanwhile, because clients keep their position in a topic of the same name.
    #[serde(skip)]
    deleted: BTreeMap<TopicId, Mono>,
}

impl Subscriber {
    pub(super) fn epoch(&self) -> i32 {
        if self.is_away {
            AWAY
        } else {
            i32::try_from(self.epoch).unwrap_or(i32::MAX)
        }
    }

    pub(super) fn renew(&mut self, now: Mono) {
        self.expires = self.revoke_by.unwrap_or(Mono::MAX).min(now + SESSION_MS);
    }

    fn track_deleted(&mut self, now: Mono, heartbeat: &Heartbeat, wanted: &BTreeMap<TopicId, u32>) {
        let is_owned = |topic: TopicId| {
            let owned = heartbeat.owned.as_ref();
            owned.is_none_or(|owned| of_topic(owned, topic).next().is_some())
        };
        self.deleted
            .retain(|topic, until| now < *until && is_owned(*topic) && !wanted.contains_key(topic));

        if self.subscription == heartbeat.subscription {
            let gone = self.told.keys().filter(|it| !wanted.contains_key(it));
            self.deleted
                .extend(gone.map(|topic| (*topic, now + self.rebalance_ms)));
        }
    }
}

fn of_topic(partitions: &Partitions, topic: TopicId) -> impl Iterator<Item = u32> {
    partitions
        .range((topic, 0)..=(topic, u32::MAX))
        .map(|(_, partition)| *partition)
}

impl Membership {
    /// Returns the name and state of the member that has this member id and uses Kafka's consumer
    /// protocol.
    pub(in crate::group) fn subscriber(&self, id: &str) -> Option<(&ConsumerId, &Subscriber)> {
        let (name, member) = self
            .kafka
            .iter()
            .find(|(_, member)| member.profile.id.as_str() == id)?;
        Some((name, member.subscriber.as_ref()?))
    }

    /// Returns whether a member's commit in `topic` may be meant for a deleted topic of that name.
    pub(in crate::group) fn may_mean_deleted(&self, name: &ConsumerId, topic: TopicId) -> bool {
        let has_joined = |topic: &TopicId| {
            let sharing = self.topics.get(topic);
            sharing.is_some_and(|it| it.members.contains_key(name))
        };
        let subscriber = self.kafka.get(name).and_then(|it| it.subscriber.as_ref());
        !has_joined(&topic)
            && subscriber
                .is_some_and(|it| !it.deleted.is_empty() || !it.told.keys().all(has_joined))
    }

    pub(in crate::group) fn subscription(&self, id: &ConsumerId) -> Option<Subscription> {
        Some(self.subscriber(id.as_str())?.1.subscription.clone())
    }

    /// Handles a heartbeat. Removes the member if another process has taken over its membership in
    /// a topic. Also removes the member if keeping it would make the group's state too large for
    /// one log record.
    pub(in crate::group) fn heartbeat(
        &mut self,
        now: Mono,
        heartbeat: &Heartbeat,
        epochs: &mut u64,
    ) -> Result<MemberReply, GroupError> {
        let (name, mut subscriber) = self.identify(heartbeat)?;
        let mut profile = heartbeat.profile.clone();
        if let Some(known) = self
            .kafka
            .get(&name)
            .filter(|_| profile.assignor.is_empty())
        {
            profile.assignor.clone_from(&known.profile.assignor);
        }
        if profile.assignor.is_empty() {
            profile.assignor = UNIFORM.to_owned();
        }
        let left = MemberReply::Assigned(Assigned {
            epoch: heartbeat.epoch,
            partitions: None,
            is_waiting: false,
        });
        let before = self.kafka.get(&name).cloned();
        let outcome = match heartbeat.epoch {
            AWAY if name != profile.id => {
                subscriber.is_away = true;
                Ok(left)
            }
            ..0 => {
                self.leave((&name, None), None, epochs);
                return Ok(left);
            }
            _ => {
                // Insert the member before joining its topics, for two reasons. The member's
                // assignor is needed to compute the assignment, and the member must stay in the
                // group even if it has no topics.
                let member = KafkaMember {
                    profile: profile.clone(),
                    subscriber: Some(Subscriber::default()),
                };
                self.kafka.insert(name.clone(), member);
                self.reconcile(now, (&name, &mut subscriber), heartbeat, epochs)
            }
        };
        subscriber.renew(now);
        let after = KafkaMember {
            profile,
            subscriber: Some(subscriber),
        };
        let is_changed = before.is_none_or(|before| before.stored() != after.stored());
        self.kafka.insert(name.clone(), after);
        self.changed |= is_changed;
        let fits = !is_changed || self.bytes() <= GROUP_RECORD_BYTES_MAX * 3 / 4;
        let outcome = if fits { outcome } else { Err(GroupError::Full) };
        outcome.inspect_err(|_| self.leave((&name, None), None, epochs))
    }

    /// Returns the name and state of a heartbeat's sender.
    fn identify(&self, heartbeat: &Heartbeat) -> Result<(ConsumerId, Subscriber), GroupError> {
        let id = &heartbeat.profile.id;
        if heartbeat.epoch == 0 {
            let name = heartbeat.instance.as_ref().unwrap_or(id);
            let other = self
                .kafka
                .get(name)
                .filter(|member| member.profile.id != *id);
            if other
                .and_then(|other| other.subscriber.as_ref())
                .is_some_and(|other| !other.is_away)
            {
                return Err(GroupError::InstanceInUse);
            }
            return Ok((name.clone(), Subscriber::default()));
        }
        let Some((name, subscriber)) = self.subscriber(id.as_str()) else {
            let is_replaced = heartbeat
                .instance
                .as_ref()
                .is_some_and(|name| self.kafka.contains_key(name));
            return Err(if is_replaced {
                GroupError::TakenOver
            } else {
                GroupError::UnknownMember
            });
        };
        // Accept any epoch since the member joined, not only the newest. An older epoch only means
        // that the member did not receive a response.
        let is_current =
            |epoch| !subscriber.is_away && (subscriber.joined..=subscriber.epoch).contains(&epoch);
        if u64::try_from(heartbeat.epoch).is_ok_and(|epoch| !is_current(epoch)) {
            return Err(GroupError::Fenced);
        }
        Ok((name.clone(), subscriber.clone()))
    }

    /// Joins or renews the subscribed topics. Leaves each topic that is no longer subscribed, once
    /// the member has released its partitions in that topic.
    fn reconcile(
        &mut self,
        now: Mono,
        (name, subscriber): (&ConsumerId, &mut Subscriber),
        heartbeat: &Heartbeat,
        epochs: &mut u64,
    ) -> Result<MemberReply, GroupError> {
        let anew = heartbeat.epoch == 0;
        let profile = self.kafka[name].profile.clone();
        let wanted: BTreeMap<TopicId, u32> = heartbeat.topics.iter().copied().collect();
        subscriber.track_deleted(now, heartbeat, &wanted);
        let joined = self
            .topics
            .iter()
            .filter(|(_, sharing)| sharing.members.contains_key(name));
        let topics: BTreeSet<TopicId> = joined
            .map(|(topic, _)| topic)
            .chain(wanted.keys())
            .copied()
            .collect();
        let mut told = BTreeMap::new();
        let mut has_new_topic = anew;
        // A topic that starts to match must not end a running member.
        let may_omit = !anew && subscriber.subscription == heartbeat.subscription;
        let mut is_full = false;
        if anew {
            self.begin_epoch(epochs);
        }
        for topic in topics {
            let member = self
                .topics
                .get(&topic)
                .and_then(|sharing| sharing.members.get(name))
                .filter(|_| !anew);
            let mut holds: Vec<u32> = member
                .iter()
                .flat_map(|member| member.assigned.keys().copied())
                .collect();
            if let Some(owned) = &heartbeat.owned {
                let was_told = subscriber.told.get(&topic).into_iter().flatten().copied();
                let kept: BTreeSet<u32> = of_topic(owned, topic).chain(was_told).collect();
                holds.retain(|partition| kept.contains(partition));
            }
            let count = wanted.get(&topic).copied();
            if count.is_none() && holds.is_empty() {
                self.leave((name, Some(topic)), None, epochs);
                continue;
            }
            let is_new = member.is_none();
            if is_new && (is_full || !subscriber.deleted.is_empty()) {
                continue;
            }
            // If the member no longer subscribes to this topic, `count` is `None`, and so is
            // `Held::owned`. The join below then only renews the session, and neither assigns nor
            // releases partitions.
            let held = member.map(|_| Held {
                member_epoch: subscriber.epoch,
                owned: count.map(|_| holds),
            });
            let joining = Joining {
                consumer: name,
                topic,
                partitions: count.unwrap_or_default(),
                standby: true,
                held: held.as_ref(),
                anew: held.is_none(),
                instance: None,
                session_ms: Some(SESSION_MS),
                profile: Some(&profile),
                spread: false,
            };
            let given = match self.join(now, &joining, epochs) {
                Err(GroupError::Full) if may_omit => {
                    is_full = true;
                    continue;
                }
                given => given?,
            };
            has_new_topic |= is_new;
            if count.is_some() && !given.is_empty() {
                told.insert(topic, given);
            }
        }
        if has_new_topic || told != subscriber.told {
            subscriber.told = told;
            subscriber.epoch = self.epoch;
        }
        if anew {
            subscriber.joined = self.epoch;
        }
        subscriber.subscription.clone_from(&heartbeat.subscription);
        subscriber.rebalance_ms = heartbeat.rebalance_ms.unwrap_or(subscriber.rebalance_ms);
        Ok(self.assigned(now, name, subscriber))
    }

    /// Returns the response to a heartbeat. Also sets the deadline for the member to release its
    /// revoked partitions, or clears the deadline if none are left.
    ///
    /// Every response includes the full assignment, because the previous response may have been
    /// lost between two brokers.
    fn assigned(&self, now: Mono, name: &ConsumerId, subscriber: &mut Subscriber) -> MemberReply {
        let told = subscriber
            .told
            .iter()
            .flat_map(|(topic, all)| all.iter().map(|partition| (*topic, *partition)));
        let told = told.collect::<Partitions>();
        let (assigned, target) = self.partitions_of(name);
        let deadline = subscriber
            .revoke_by
            .unwrap_or(now + subscriber.rebalance_ms);
        subscriber.revoke_by = (assigned != told).then_some(deadline);

        MemberReply::Assigned(Assigned {
            epoch: subscriber.epoch(),
            is_waiting: !target.is_subset(&assigned) || !subscriber.deleted.is_empty(),
            partitions: Some(told),
        })
    }
}
