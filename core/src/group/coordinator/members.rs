//! The members of all groups of one coordinator: their sessions, their assignments, and whether
//! they may commit.

use super::losses::LostEnds;
use super::round::Round;
use crate::Mono;
use crate::control::image::Image;
use crate::group::kafka::{
    Heartbeat, Join, MemberReply, Share, Subscription, Summary, rebalance, split,
};
use crate::group::membership::{Joining, Membership};
use crate::group::records::{self, Record};
use crate::group::{CommitOffset, GroupError, GroupMember};
use crate::ids::{ConsumerId, GroupId, TopicId, TopicPartition};
use crate::rules::{Rules, Weakening};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The groups that have members. A group is in both `groups` and `rebalances` only while the
/// coordinator takes its assignment over.
#[derive(Debug, Default)]
pub(super) struct Memberships {
    /// The highest epoch that any group has had, including deleted groups. A group that is
    /// recreated starts above this value, so that its epochs do not repeat. Generations count too,
    /// so that a commit from before a takeover is fenced after it.
    pub(super) epochs: u64,
    /// Groups whose partitions the coordinator assigns.
    pub(super) groups: BTreeMap<GroupId, Membership>,
    /// Kafka groups whose members assign the partitions themselves.
    rebalances: BTreeMap<GroupId, rebalance::Group>,
    /// Resolves the topic names that the members of `rebalances` subscribe to.
    image: Option<Arc<Image>>,
    rules: Rules,
}

/// The partitions of one topic that a member may read while its member epoch is `member_epoch`.
pub(super) struct Assignment {
    pub(super) member_epoch: u64,
    pub(super) partitions: Vec<u32>,
    /// See [`Membership::is_waiting`].
    pub(super) is_waiting: bool,
}

impl Memberships {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    pub(super) fn replay_epochs(&mut self, epochs: u64) {
        self.epochs = self.epochs.max(epochs);
    }

    pub(super) fn replay_group(&mut self, group: GroupId, membership: Option<Membership>) {
        match membership {
            Some(membership) => {
                self.replay_epochs(membership.epoch);
                self.groups.insert(group, membership)
            }
            None => self.groups.remove(&group),
        };
    }

    /// Replays a log record of a Kafka group whose members assign the partitions themselves.
    pub(super) fn replay_rebalance(
        &mut self,
        name: GroupId,
        replay: impl FnOnce(&mut rebalance::Group),
    ) {
        let group = self.rebalances.entry(name.clone()).or_default();
        replay(group);
        self.epochs = self.epochs.max(group.generation());
        if group.is_forgotten() {
            self.rebalances.remove(&name);
        }
    }

    /// Restarts every member's session timeout when this broker becomes the coordinator. Only the
    /// previous coordinator knew which members were alive.
    pub(super) fn begin(&mut self, now: Mono) {
        for group in self.rebalances.values_mut() {
            group.begin(now);
        }
        if !self.rules.without(Weakening::SessionsOfBefore) {
            for membership in self.groups.values_mut() {
                membership.restart_sessions(now);
            }
        }
    }

    /// Returns log records from which a coordinator can rebuild the current members of all groups.
    pub(super) fn all(&self) -> Vec<Record> {
        let mut all = Vec::new();
        for (group, membership) in &self.groups {
            if !membership.is_empty() {
                all.push(records::of_group(group, Some(membership)));
            }
        }
        for (group, rebalance) in &self.rebalances {
            all.extend(rebalance.snapshot(group));
        }
        all
    }

    /// Returns the names of the groups that have members.
    pub(super) fn names(&self) -> impl Iterator<Item = &GroupId> {
        let assigning = self.rebalances.keys();
        let assigning = assigning.filter(|group| !self.groups.contains_key(group));
        self.groups.keys().chain(assigning)
    }

    pub(super) fn has_members(&self, group: &GroupId) -> bool {
        self.groups.contains_key(group) || self.rebalances.contains_key(group)
    }

    /// Returns whether members may be reading a topic.
    pub(super) fn reads(&self, group: &GroupId, topic: TopicId) -> bool {
        let entry = self.image.as_ref().and_then(|it| it.topics.get(&topic));
        let subscribes =
            |it: &rebalance::Group| entry.is_none_or(|topic| it.may_subscribe_to(&topic.name));
        self.rebalances.get(group).is_some_and(subscribes)
            || self
                .groups
                .get(group)
                .is_some_and(|membership| membership.topics.contains_key(&topic))
    }

    /// Like [`Self::reads`], but more precise for a group whose members assign partitions
    /// themselves. If such a group is stable (not rebalancing), returns true only if a member is
    /// assigned a partition of the topic.
    pub(super) fn is_assigned_topic(&self, group: &GroupId, topic: TopicId) -> bool {
        let rebalance = self.rebalances.get(group);
        self.reads(group, topic) && rebalance.is_none_or(|it| it.may_read(topic))
    }

    /// See [`Join::required_topics`].
    pub(super) fn required_topics(
        &self,
        group: &GroupId,
        id: &ConsumerId,
    ) -> impl Iterator<Item = &str> {
        let rebalance = self.rebalances.get(group).into_iter();
        rebalance.flat_map(|it| it.required_topics(id))
    }

    /// Returns the summary of a group, if it has members.
    pub(super) fn summary(&self, group: &GroupId) -> Option<Summary> {
        match self.groups.get(group) {
            Some(membership) => Some(membership.summary()),
            None => self.rebalances.get(group).map(rebalance::Group::summary),
        }
    }

    /// Returns a group's epoch or generation, or 0 if it has no members.
    pub(super) fn epoch(&self, group: &GroupId) -> u64 {
        match (self.groups.get(group), self.rebalances.get(group)) {
            (Some(membership), _) => membership.epoch,
            (None, Some(rebalance)) => rebalance.generation(),
            (None, None) => 0,
        }
    }

    pub(super) fn describe(&self, now: Mono, group: &GroupId, details: bool) -> Vec<GroupMember> {
        let assigned = self.groups.get(group).map(|it| it.describe(now, details));
        let assigning = self
            .rebalances
            .get(group)
            .map(|it| it.describe(now, details));
        assigned.into_iter().chain(assigning).flatten().collect()
    }

    /// Returns the partitions that are assigned to any member of a group.
    pub(super) fn assigned(&self, group: &GroupId) -> Vec<(TopicId, u32)> {
        let mut assigned = Vec::new();
        if let Some(membership) = self.groups.get(group) {
            for (topic, sharing) in &membership.topics {
                for member in sharing.members.values() {
                    assigned.extend(member.assigned.keys().map(|partition| (*topic, *partition)));
                }
            }
        }
        if let Some(rebalance) = self.rebalances.get(group) {
            for member in rebalance.describe(0, false) {
                assigned.extend(member.assigned);
            }
        }
        assigned
    }

    /// Creates or renews a membership in one topic.
    pub(super) fn join(
        &mut self,
        now: Mono,
        group: &GroupId,
        joining: &Joining<'_>,
        next: &mut Round,
    ) -> Result<Assignment, GroupError> {
        let assignment = self.assign(now, group, |membership, epochs| {
            let partitions = membership.join(now, joining, epochs)?;
            // Only the joins of Kafka members have a profile, and only those are held.
            let is_waiting =
                joining.profile.is_some() && membership.is_waiting(joining.consumer, joining.topic);
            Ok(Assignment {
                member_epoch: membership.epoch,
                partitions,
                is_waiting,
            })
        });

        // Call `log_changes` even if the join failed. If the group's first member was rejected,
        // this call removes the empty entry that was created for the group above.
        self.log_changes(group, next);
        assignment
    }

    /// Runs the join of a member whose partitions the coordinator assigns. If that admits it to a
    /// group whose members assign, the coordinator takes the assignment over.
    fn assign<T>(
        &mut self,
        now: Mono,
        group: &GroupId,
        join: impl FnOnce(&mut Membership, &mut u64) -> Result<T, GroupError>,
    ) -> Result<T, GroupError> {
        let rebalance = self.rebalances.get_mut(group);
        if rebalance.as_ref().is_some_and(|it| !it.allows_takeover()) {
            return Err(GroupError::ClientAssigned);
        }

        let membership = self.groups.entry(group.clone()).or_default();
        membership.awaits_release =
            rebalance.is_some() && !self.rules.without(Weakening::TakeoverWithoutRelease);
        let joined = join(membership, &mut self.epochs);

        if let Some(rebalance) = rebalance.filter(|_| !membership.is_empty()) {
            rebalance.begin_takeover(now);
        }
        joined
    }

    /// Returns the group in which a member assigns, unless that member has already left it in a
    /// takeover.
    fn assigning(
        &mut self,
        group: &GroupId,
        name: Option<&ConsumerId>,
    ) -> Option<&mut rebalance::Group> {
        let rebalance = self.rebalances.get_mut(group)?;
        let is_member = name.is_some_and(|name| rebalance.has(name));
        (is_member || !self.groups.contains_key(group)).then_some(rebalance)
    }

    /// Ends a membership in one topic, or in all topics.
    pub(super) fn leave(
        &mut self,
        group: &GroupId,
        consumer: &ConsumerId,
        topic: Option<TopicId>,
        member_epoch: Option<u64>,
        next: &mut Round,
    ) {
        if let Some(membership) = self.groups.get_mut(group) {
            membership.leave((consumer, topic), member_epoch, &mut self.epochs);
        }
        self.log_changes(group, next);
    }

    /// Checks that an offset commit is allowed, and returns the epoch to store with the offset.
    /// That is the group's epoch if a member commits and the coordinator assigns the group's
    /// partitions. Otherwise it is 0.
    pub(super) fn check_commit(
        &mut self,
        now: Mono,
        commit: &CommitOffset,
    ) -> Result<u64, GroupError> {
        if commit.transaction.is_none() {
            return self.check_committer(now, commit);
        }

        // A transactional commit that identifies no group member skips the membership check. Only
        // its producer epoch protects against a stale commit.
        if commit.consumer.is_none() && commit.member_epoch.is_none() {
            return Ok(0);
        }
        match self.check_committer(now, commit) {
            // As in Kafka, accept a transactional commit with the correct generation even while the
            // group is rebalancing and waiting for its new assignment.
            Err(GroupError::Rebalancing) => Ok(0),
            checked => checked,
        }
    }

    fn check_committer(&mut self, now: Mono, commit: &CommitOffset) -> Result<u64, GroupError> {
        let Some(group) = commit.reader.group() else {
            return Ok(0);
        };
        if self.rules.without(Weakening::FencedCommits) {
            let membership = self.groups.get(group);
            return Ok(membership.map_or(0, |membership| membership.epoch));
        }

        // Only Kafka clients send an annotation (extra data to store with the offset), so it
        // identifies them. If a commit is rejected, they get more specific errors than `Fenced`.
        let is_kafka = commit.annotation.is_some();
        let unknown = if is_kafka {
            GroupError::UnknownMember
        } else {
            GroupError::Fenced
        };

        if let Some(rebalance) = self.assigning(group, commit.consumer.as_ref()) {
            if !is_kafka && !rebalance.allows_takeover() {
                return Err(GroupError::ClientAssigned);
            }
            let id = kafka_member_id(commit)
                .filter(|_| is_kafka)
                .ok_or(unknown)?;
            let generation = commit
                .member_epoch
                .and_then(|epoch| i32::try_from(epoch).ok())
                .unwrap_or(-1);
            rebalance.may_commit(now, (&id, generation))?;
            if rebalance.may_confuse(&id, commit.topic) {
                return Err(GroupError::Fenced);
            }
            return Ok(0);
        }

        let Some(membership) = self.groups.get_mut(group) else {
            // The group has no members. A commit with a member epoch therefore comes from a former
            // member, so reject it. A commit without an epoch is allowed.
            return match commit.member_epoch {
                Some(_) => Err(unknown),
                None => Ok(0),
            };
        };

        let subscriber = is_kafka
            .then(|| kafka_member_id(commit))
            .flatten()
            .and_then(|id| Some(membership.subscriber(id.as_str())?.0.clone()));
        let name = subscriber.as_ref().or(commit.consumer.as_ref());
        let Some(name) = name.filter(|name| membership.has(name)) else {
            return Err(unknown);
        };

        let instance = commit.instance.as_deref();
        if subscriber.is_none() && membership.is_anothers((name, instance), commit.topic) {
            return Err(GroupError::TakenOver);
        }
        // librdkafka would retry `StaleEpoch` forever, and never release the deleted topic.
        if membership.may_mean_deleted(name, commit.topic) {
            return Err(GroupError::UnknownMember);
        }
        if is_kafka
            && !membership.topics.contains_key(&commit.topic)
            && membership.may_commit_unowned((name, instance), commit.member_epoch)
        {
            return Ok(membership.epoch);
        }
        if membership.owns(
            now,
            (name, commit.member_epoch),
            commit.topic,
            commit.partition,
        ) {
            return Ok(membership.epoch);
        }
        match subscriber {
            Some(_) => Err(GroupError::StaleEpoch),
            None => Err(GroupError::Fenced),
        }
    }

    /// Adds a member to a Kafka group whose members assign the partitions themselves.
    ///
    /// The caller must call [`Self::log_changes`] afterwards, even if this method fails. The same
    /// applies to the methods below that handle other Kafka requests.
    pub(super) fn join_to_assign(
        &mut self,
        now: Mono,
        group: &GroupId,
        join: Join,
    ) -> Result<MemberReply, GroupError> {
        let name = split(&join.profile.id).0;
        let membership = self.groups.get(group);
        let rebalance = self.rebalances.get(group);
        if (membership.is_some() || rebalance.is_some_and(|it| it.is_taken_over()))
            && !rebalance.is_some_and(|it| it.has(&name))
        {
            // A removed member must first drop its partitions, which others may have read since.
            let is_member = membership.is_some_and(|it| it.has(&name));
            return Err(if join.owns_partitions() && !join.is_new && !is_member {
                GroupError::UnknownMember
            } else {
                GroupError::Polls
            });
        }

        let rebalance = self.rebalances.entry(group.clone()).or_default();
        rebalance.join(now, join)
    }

    pub(super) fn await_join(
        &mut self,
        now: Mono,
        group: &GroupId,
        id: &ConsumerId,
    ) -> Result<MemberReply, GroupError> {
        self.rebalance_of(group, id)?.await_join(now, id)
    }

    pub(super) fn sync(
        &mut self,
        now: Mono,
        group: &GroupId,
        id: &ConsumerId,
        generation: i32,
        shares: Vec<(ConsumerId, Share)>,
    ) -> Result<MemberReply, GroupError> {
        self.rebalance_of(group, id)?
            .sync(now, (id, generation), shares)
    }

    pub(super) fn heartbeat(
        &mut self,
        now: Mono,
        group: &GroupId,
        id: &ConsumerId,
        generation: i32,
    ) -> Result<MemberReply, GroupError> {
        let rebalance = self.rebalance_of(group, id)?;
        rebalance.heartbeat(now, (id, generation))?;

        // Older brokers know only `Done`, and their members have no required topics.
        let required: Vec<_> = rebalance.required_topics(id).map(str::to_owned).collect();
        Ok(if required.is_empty() {
            MemberReply::Done
        } else {
            MemberReply::Requires(required)
        })
    }

    /// Removes a Kafka client from a group, regardless of whether the coordinator or the members
    /// assign the group's partitions.
    pub(super) fn remove(
        &mut self,
        now: Mono,
        group: &GroupId,
        id: &ConsumerId,
    ) -> Result<(), GroupError> {
        if let Some(rebalance) = self.assigning(group, Some(&split(id).0)) {
            return rebalance.leave(now, id);
        }
        let membership = self
            .groups
            .get_mut(group)
            .ok_or(GroupError::UnknownMember)?;

        let (name, process) = match membership.subscriber(id.as_str()) {
            Some((name, _)) => (name.clone(), None),
            None => split(id),
        };
        if !membership.has(&name) {
            return Err(GroupError::UnknownMember);
        }
        if membership
            .topics
            .keys()
            .any(|topic| membership.is_anothers((&name, process.as_deref()), *topic))
        {
            return Err(GroupError::TakenOver);
        }

        membership.leave((&name, None), None, &mut self.epochs);
        Ok(())
    }

    /// Returns the stored subscription of a member of the consumer protocol.
    pub(super) fn subscription(&self, group: &GroupId, id: &ConsumerId) -> Subscription {
        self.groups
            .get(group)
            .and_then(|membership| membership.subscription(id))
            .unwrap_or_default()
    }

    pub(super) fn consumer_heartbeat(
        &mut self,
        now: Mono,
        group: &GroupId,
        heartbeat: &Heartbeat,
    ) -> Result<MemberReply, GroupError> {
        let reply = self.assign(now, group, |membership, epochs| {
            membership.heartbeat(now, heartbeat, epochs)
        })?;

        // A static member has restarted with this protocol. Its old process will release nothing.
        if let Some(instance) = &heartbeat.instance
            && let Some(rebalance) = self.rebalances.get_mut(group)
            && rebalance.has(instance)
        {
            rebalance.leave(now, instance)?;
        }
        Ok(reply)
    }

    /// Returns the state of a Kafka group whose members assign partitions themselves. Fails with
    /// [`GroupError::Polls`] if the coordinator assigns this group's partitions and `id` is one of
    /// its members.
    fn rebalance_of(
        &mut self,
        group: &GroupId,
        id: &ConsumerId,
    ) -> Result<&mut rebalance::Group, GroupError> {
        let name = split(id).0;
        let is_member = self.groups.get(group).is_some_and(|it| it.has(&name));
        self.assigning(group, Some(&name)).ok_or(if is_member {
            GroupError::Polls
        } else {
            GroupError::UnknownMember
        })
    }

    /// Removes a group's members whose sessions have expired. If no member is left, the group's
    /// membership entry is removed too.
    pub(super) fn expire(&mut self, now: Mono, group: &GroupId, next: &mut Round) {
        if let Some(membership) = self.groups.get_mut(group) {
            membership.expire(now, &mut self.epochs);
        }
        if let Some(rebalance) = self.rebalances.get_mut(group) {
            rebalance.expire(now);
        }
        self.log_changes(group, next);
    }

    /// Like [`Self::expire`], but for all groups.
    pub(super) fn expire_all(&mut self, now: Mono, next: &mut Round) {
        for membership in self.groups.values_mut() {
            membership.expire(now, &mut self.epochs);
        }
        for rebalance in self.rebalances.values_mut() {
            rebalance.expire(now);
        }
        self.log_all_changes(next);
    }

    /// Starts a rebalance in each group whose members assign, if one of its topics has changed.
    pub(super) fn follow_topics(&mut self, now: Mono, image: &Arc<Image>, next: &mut Round) {
        let before = self.image.replace(Arc::clone(image));
        for (group, rebalance) in &mut self.rebalances {
            rebalance.follow_topics(now, before.as_ref().unwrap_or(image), image);
            rebalance.revoke_deleted(now, image);
            next.records.extend(rebalance.take_changes(group));
        }
    }

    /// Removes the owners of partitions that have lost their ends, as if their sessions had expired.
    /// That fences their commits, and makes them look up the committed offsets again.
    pub(super) fn remove_owners(&mut self, now: Mono, ends: &LostEnds, next: &mut Round) {
        let is_lost = |topic, partition| ends.contains_key(&TopicPartition { topic, partition });
        for membership in self.groups.values_mut() {
            membership.remove_owners(is_lost, &mut self.epochs);
        }
        for rebalance in self.rebalances.values_mut() {
            rebalance.remove_owners(now, is_lost);
        }
        self.log_all_changes(next);
    }

    /// Ends all memberships in the topics that were deleted.
    pub(super) fn drop_topics(&mut self, deleted: &BTreeSet<TopicId>, next: &mut Round) {
        for membership in self.groups.values_mut() {
            for topic in deleted {
                membership.drop_topic(*topic, &mut self.epochs);
            }
        }
        self.log_all_changes(next);
    }

    /// Adds the log records for a group's changes, and removes the group if it has no members.
    pub(super) fn log_changes(&mut self, group: &GroupId, next: &mut Round) {
        if let Some(rebalance) = self.rebalances.get_mut(group) {
            self.epochs = self.epochs.max(rebalance.generation());
            next.records.extend(rebalance.take_changes(group));
            if rebalance.is_empty() {
                self.rebalances.remove(group);
            }
        }
        if let Some(membership) = self.groups.get_mut(group) {
            next.records.extend(take_change(group, membership));
            if membership.is_empty() {
                self.groups.remove(group);
            }
        }
    }

    fn log_all_changes(&mut self, next: &mut Round) {
        self.rebalances.retain(|group, rebalance| {
            next.records.extend(rebalance.take_changes(group));
            !rebalance.is_empty()
        });
        self.groups.retain(|group, membership| {
            next.records.extend(take_change(group, membership));
            !membership.is_empty()
        });
    }
}

/// Returns a log record that stores the group's membership, or `None` if the membership has not
/// changed since the previous call.
fn take_change(group: &GroupId, membership: &mut Membership) -> Option<Record> {
    if !std::mem::take(&mut membership.changed) {
        return None;
    }
    let stored = Some(&*membership).filter(|membership| !membership.is_empty());
    Some(records::of_group(group, stored))
}

/// Rebuilds a Kafka member id from two fields of an offset commit. `consumer` is the member's name.
/// `instance` is an optional suffix that distinguishes the processes of a static member. This is
/// the inverse of [`split`].
fn kafka_member_id(commit: &CommitOffset) -> Option<ConsumerId> {
    let name = commit.consumer.as_ref()?;
    match &commit.instance {
        Some(process) => ConsumerId::try_from(format!("{}-{process}", name.as_str())).ok(),
        None => Some(name.clone()),
    }
}
