//! Handles requests from Kafka group members in the coordinator.

use super::Groups;
use crate::Mono;
use crate::group::kafka::rebalance::Group;
use crate::group::kafka::{
    CONSUMER, Heartbeat, Join, Operation, Outcome, Partitions, Summary, split,
};
use crate::group::records::{Key, Position};
use crate::group::{GroupError, GroupReply, Reader};
use crate::ids::{ConsumerId, GroupId, TopicId};
use std::collections::BTreeSet;

impl Groups {
    pub(super) fn kafka(
        &mut self,
        now: Mono,
        group: &GroupId,
        operation: Operation,
    ) -> Result<GroupReply, GroupError> {
        let done = |()| Outcome::Done;
        let outcome = match operation {
            Operation::Join(join) => self.join_to_assign(now, group, join),
            Operation::AwaitJoin(id) => self
                .assigning(group, &id)
                .and_then(|it| it.await_join(now, &id)),
            Operation::Sync(id, generation, shares) => self
                .assigning(group, &id)
                .and_then(|it| it.sync(now, (&id, generation), shares)),
            Operation::Heartbeat(id, generation) => self
                .assigning(group, &id)
                .and_then(|it| it.heartbeat(now, (&id, generation)))
                .map(done),
            Operation::Leave(id) => self.remove_member(now, group, &id).map(done),
            Operation::Subscription(id) => {
                let stored = self
                    .groups
                    .get(group)
                    .and_then(|membership| membership.subscription(&id));
                Ok(Outcome::Subscription(stored.unwrap_or_default()))
            }
            Operation::ConsumerHeartbeat(heartbeat) => {
                self.consumer_heartbeat(now, group, heartbeat)
            }
            Operation::DeleteOffsets(partitions) => self.delete_offsets(group, &partitions),
        };
        self.note_change(group);
        outcome.map(|outcome| GroupReply::Kafka { outcome })
    }

    /// Returns a group whose members assign partitions themselves. Fails with [`GroupError::Polls`]
    /// if the coordinator assigns this member's partitions.
    fn assigning(&mut self, group: &GroupId, id: &ConsumerId) -> Result<&mut Group, GroupError> {
        let is_member = self
            .groups
            .get(group)
            .is_some_and(|membership| membership.has(&split(id).0));
        self.rebalances.get_mut(group).ok_or(if is_member {
            GroupError::Polls
        } else {
            GroupError::UnknownMember
        })
    }

    fn join_to_assign(
        &mut self,
        now: Mono,
        group: &GroupId,
        join: Join,
    ) -> Result<Outcome, GroupError> {
        if self.groups.contains_key(group) {
            return Err(GroupError::Polls);
        }
        if self.work.is_in_use(group, None) {
            return Err(GroupError::Works);
        }
        if self.work.is_paused(group) {
            return Err(GroupError::Paused);
        }
        self.rebalances
            .entry(group.clone())
            .or_default()
            .join(now, join)
    }

    fn remove_member(
        &mut self,
        now: Mono,
        group: &GroupId,
        id: &ConsumerId,
    ) -> Result<(), GroupError> {
        let Some(membership) = self.groups.get_mut(group) else {
            return self.assigning(group, id)?.leave(now, id);
        };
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

    fn consumer_heartbeat(
        &mut self,
        now: Mono,
        group: &GroupId,
        mut heartbeat: Heartbeat,
    ) -> Result<Outcome, GroupError> {
        if self.rebalances.contains_key(group) {
            return Err(GroupError::ClientAssigned);
        }
        // The broker that the member is connected to may not know yet that a topic was deleted.
        heartbeat
            .topics
            .retain(|(topic, _)| !self.deleted.contains(topic));
        heartbeat
            .topics
            .iter()
            .try_for_each(|(topic, _)| self.work.admit_consumer(group, *topic))?;
        self.groups
            .entry(group.clone())
            .or_default()
            .heartbeat(now, &heartbeat, &mut self.epochs)
    }

    fn delete_offsets(
        &mut self,
        group: &GroupId,
        partitions: &Partitions,
    ) -> Result<Outcome, GroupError> {
        match self.summary(group) {
            Some(summary) if summary.kind != CONSUMER => return Err(GroupError::NotEmpty),
            None if self.positions.of(group).is_empty() => return Err(GroupError::NotFound),
            _ => {}
        }
        let topics: BTreeSet<TopicId> = partitions.iter().map(|(topic, _)| *topic).collect();
        let is_read = |topic| {
            self.rebalances
                .get(group)
                .map_or_else(|| self.reads(group, topic), |it| it.may_read(topic))
        };
        let is_in_use =
            |topic: &TopicId| is_read(*topic) || self.work.is_in_use(group, Some(*topic));
        let in_use: BTreeSet<TopicId> = topics.into_iter().filter(is_in_use).collect();
        for (topic, partition) in partitions
            .iter()
            .filter(|(topic, _)| !in_use.contains(topic))
        {
            self.next
                .records
                .extend(self.work.forget_one(&(group.clone(), *topic), *partition));
            self.next.records.extend(self.positions.remove(&Position(
                Reader::Group(group.clone()),
                *topic,
                *partition,
            )));
        }
        Ok(Outcome::InUse(in_use))
    }

    /// Returns the summary of a group, if it has members.
    pub(super) fn summary(&self, group: &GroupId) -> Option<Summary> {
        let assigned = || self.groups.get(group).map(super::Membership::summary);
        self.rebalances
            .get(group)
            .map(Group::summary)
            .or_else(assigned)
    }

    /// Returns whether members may be reading a topic. Always true for a group whose members assign
    /// partitions themselves.
    pub(super) fn reads(&self, group: &GroupId, topic: TopicId) -> bool {
        self.rebalances.contains_key(group)
            || self
                .groups
                .get(group)
                .is_some_and(|membership| membership.topics.contains_key(&topic))
    }

    /// Replays a record of a group whose members assign partitions themselves. Returns whether the
    /// record could be parsed.
    pub(super) fn replay_rebalance(&mut self, key: Key, value: Option<&[u8]>) -> bool {
        let (Key::Rebalance(name) | Key::Member(name, _)) = key.clone() else {
            return false;
        };
        let group = self.rebalances.entry(name.clone()).or_default();
        let replayed = match key {
            Key::Member(_, member) => value
                .map(serde_json::from_slice)
                .transpose()
                .map(|value| group.replay_member(member, value)),
            _ => value
                .map(serde_json::from_slice)
                .transpose()
                .map(|value| group.replay_header(value)),
        };
        if group.is_forgotten() {
            self.rebalances.remove(&name);
        }
        replayed.is_ok()
    }
}
