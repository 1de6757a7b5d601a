//! Applies each kind of request to the groups of one coordinator.

use super::super::membership::Joining;
use super::super::records::{Finished, Position};
use super::super::{GroupDescription, GroupError, GroupReply, GroupRequest, Reader};
use super::Groups;
use crate::Mono;
use crate::ids::{ConsumerId, GroupId, TopicId};
use crate::limits::{GROUP_SESSION_MS, PARTITIONS_MAX};
use crate::rules::Weakening;

/// The client that commits an offset.
#[derive(Clone, Copy)]
struct Committer<'a> {
    consumer: Option<&'a ConsumerId>,
    instance: Option<&'a str>,
    epoch: Option<u64>,
    /// Kafka clients get more specific errors when they are fenced.
    is_kafka: bool,
}

impl Groups {
    pub(super) fn request(
        &mut self,
        now: Mono,
        request: GroupRequest,
    ) -> Result<GroupReply, GroupError> {
        if let Some(group) = request.used_group() {
            self.expire_members(now, group);
        }
        match request {
            GroupRequest::Join {
                reader,
                consumer,
                topic,
                partitions,
                standby,
                held,
                anew,
                instance,
                session_ms,
                profile,
            } => {
                let Reader::Group(group) = reader else {
                    let all = (0..partitions.min(PARTITIONS_MAX)).collect();
                    return Ok(self.joined(0, &reader, (topic, consumer.as_ref()), all));
                };
                let (consumer, held) = (
                    &consumer.ok_or(GroupError::ConsumerRequired)?,
                    held.as_ref(),
                );
                let (instance, profile) = (instance.as_deref(), profile.as_ref());
                let joining = Joining {
                    consumer,
                    topic,
                    partitions,
                    standby,
                    held,
                    anew,
                    instance,
                    session_ms,
                    profile,
                };
                self.join(now, group, &joining)
            }
            other => self.dispatch(now, other),
        }
    }

    fn dispatch(&mut self, now: Mono, request: GroupRequest) -> Result<GroupReply, GroupError> {
        match request {
            GroupRequest::Leave {
                group,
                consumer,
                topic,
                member_epoch,
            } => Ok(self.leave(&group, (&consumer, topic), member_epoch)),
            GroupRequest::Commit {
                reader,
                consumer,
                topic,
                partition,
                offset,
                member_epoch: epoch,
                again,
                instance,
                annotation,
                transaction,
            } => {
                let (instance, is_kafka) = (instance.as_deref(), annotation.is_some());
                let committer = Committer {
                    consumer: consumer.as_ref(),
                    instance,
                    epoch,
                    is_kafka,
                };
                let may_commit = if transaction.is_some() {
                    Self::may_commit_pending
                } else {
                    Self::may_commit
                };
                let member_epoch = may_commit(self, now, &reader, committer, topic, partition)?;
                let (at, annotation) = (
                    Position(reader, topic, partition),
                    annotation.unwrap_or_default(),
                );
                let finished = Finished {
                    offset,
                    member_epoch,
                    by: consumer,
                    annotation,
                };
                match transaction {
                    Some(transaction) => self.commit_pending(at, finished, transaction),
                    None => self.commit(at, finished, again),
                }
            }
            GroupRequest::EndOffsets { group, marker } => Ok(self.end_offsets(now, &group, marker)),
            GroupRequest::ListTransactions => Ok(self.transactions.list(now)),
            GroupRequest::Describe { group, details } => self.describe(now, &group, details),
            GroupRequest::List => Ok(self.list(now)),
            GroupRequest::Delete { group } => self.delete(&group),
            GroupRequest::Reset { group, positions } => self.reset(&group, positions),
            GroupRequest::Configure {
                group,
                topic,
                change,
            } => self.configure(group, topic, change),
            GroupRequest::Jobs {
                group,
                topic,
                operation,
            } => self.jobs(now, &(group, topic), operation),
            GroupRequest::Import { topic, progress } => self.import(now, topic, &progress),
            GroupRequest::Redrive { ledger, operation } => self.redrive(ledger, operation),
            GroupRequest::Purged { topic, log_starts } => Ok(self.purged(topic, &log_starts)),
            GroupRequest::Kafka { group, operation } => self.kafka(now, &group, operation),
            // These requests are handled before this point. `Work` and `Transaction` are handled
            // separately because their responses may have to wait.
            GroupRequest::Join { .. }
            | GroupRequest::Work(_)
            | GroupRequest::Transaction { .. } => Err(GroupError::Unavailable),
        }
    }

    fn leave(
        &mut self,
        group: &GroupId,
        who: (&ConsumerId, Option<TopicId>),
        epoch: Option<u64>,
    ) -> GroupReply {
        if let Some(membership) = self.groups.get_mut(group) {
            membership.leave(who, epoch, &mut self.epochs);
        }
        self.note_change(group);
        GroupReply::Done
    }

    fn commit(
        &mut self,
        at: Position,
        finished: Finished,
        again: bool,
    ) -> Result<GroupReply, GroupError> {
        let (Position(reader, topic, partition), offset) = (&at, finished.offset);
        if again && self.positions.get(reader, *topic, *partition) > offset {
            return Err(GroupError::Overtaken);
        }
        if let Reader::Group(group) = reader {
            self.leave_work(group, *topic, *partition)?;
        }
        self.next.records.extend(self.pending.supersede(&at));
        self.next.records.push(self.positions.set(at, finished));
        Ok(GroupReply::Committed { offset })
    }

    fn list(&mut self, now: Mono) -> GroupReply {
        let with_members: Vec<GroupId> = self
            .groups
            .keys()
            .chain(self.rebalances.keys())
            .cloned()
            .collect();
        with_members
            .iter()
            .for_each(|group| self.expire_members(now, group));
        let active = with_members
            .into_iter()
            .filter_map(|group| self.summary(&group).map(|it| (group, it)));
        let (active, mut names): (Vec<_>, _) = (active.collect(), self.positions.groups());
        names.extend(
            active
                .iter()
                .map(|(group, _)| group)
                .chain(self.work.groups())
                .cloned(),
        );
        GroupReply::Listed {
            groups: names.into_iter().collect(),
            active,
        }
    }

    /// Builds the response to a join, with the committed offsets of the partitions that the member
    /// may read.
    fn joined(
        &self,
        member_epoch: u64,
        reader: &Reader,
        (topic, consumer): (TopicId, Option<&ConsumerId>),
        given: Vec<u32>,
    ) -> GroupReply {
        let (mut partitions, mut by_others, mut positioned) =
            (Vec::with_capacity(given.len()), vec![], vec![]);
        for no in given {
            let found = self.positions.find(reader, topic, no);
            partitions.push((no, found.map_or(-1, |finished| finished.offset)));
            positioned.extend(found.map(|_| no));
            by_others.extend(
                found
                    .filter(|finished| finished.by.as_ref() != consumer)
                    .map(|_| no),
            );
        }
        let session_timeout_ms = GROUP_SESSION_MS;
        GroupReply::Joined {
            member_epoch,
            partitions,
            by_others,
            positioned,
            session_timeout_ms,
        }
    }

    fn join(
        &mut self,
        now: Mono,
        group: GroupId,
        joining: &Joining<'_>,
    ) -> Result<GroupReply, GroupError> {
        self.work.admit_consumer(&group, joining.topic)?;
        if self.rebalances.contains_key(&group) {
            return Err(GroupError::ClientAssigned);
        }
        let membership = self.groups.entry(group.clone()).or_default();
        let joined = membership.join(now, joining, &mut self.epochs);
        let member_epoch = membership.epoch;
        self.note_change(&group);
        let of = (joining.topic, Some(joining.consumer));
        Ok(self.joined(member_epoch, &Reader::Group(group), of, joined?))
    }

    /// Like [`Self::may_commit`], but for a commit in a transaction. If the request identifies no
    /// member, the commit is fenced only by the producer epoch.
    fn may_commit_pending(
        &mut self,
        now: Mono,
        reader: &Reader,
        committer: Committer<'_>,
        topic: TopicId,
        partition: u32,
    ) -> Result<u64, GroupError> {
        if committer.consumer.is_none() && committer.epoch.is_none() {
            return Ok(0);
        }
        match self.may_commit(now, reader, committer, topic, partition) {
            // As in Kafka, the correct generation is enough while the group waits for its
            // assignment.
            Err(GroupError::Rebalancing) => Ok(0),
            checked => checked,
        }
    }

    /// Checks that the commit is allowed, and returns the epoch to store with it.
    fn may_commit(
        &mut self,
        now: Mono,
        reader: &Reader,
        Committer {
            consumer,
            instance,
            epoch,
            is_kafka,
        }: Committer<'_>,
        topic: TopicId,
        partition: u32,
    ) -> Result<u64, GroupError> {
        let Reader::Group(group) = reader else {
            return Ok(0);
        };
        if self.without(Weakening::FencedCommits) {
            return Ok(self
                .groups
                .get(group)
                .map_or(0, |membership| membership.epoch));
        }
        let unknown = if is_kafka {
            GroupError::UnknownMember
        } else {
            GroupError::Fenced
        };
        // Reassemble the member id that `kafka::split` took apart.
        let id = || {
            ConsumerId::try_from(
                [consumer?.as_str()]
                    .into_iter()
                    .chain(instance)
                    .collect::<Vec<_>>()
                    .join("-"),
            )
            .ok()
        };
        if let Some(rebalance) = self.rebalances.get_mut(group) {
            if !is_kafka {
                return Err(GroupError::ClientAssigned);
            }
            let generation = epoch
                .and_then(|epoch| i32::try_from(epoch).ok())
                .unwrap_or(-1);
            return rebalance
                .may_commit(now, (&id().ok_or(unknown)?, generation))
                .map(|()| 0);
        }
        let Some(membership) = self.groups.get_mut(group) else {
            // A client that sends an epoch was once a member, and its membership has ended.
            return if epoch.is_some() { Err(unknown) } else { Ok(0) };
        };
        let subscriber = is_kafka
            .then(id)
            .flatten()
            .and_then(|id| Some(membership.subscriber(id.as_str())?.0.clone()));
        let Some(name) = subscriber
            .as_ref()
            .or(consumer)
            .filter(|name| membership.has(name))
        else {
            return Err(unknown);
        };
        if subscriber.is_none() && membership.is_anothers((name, instance), topic) {
            return Err(GroupError::TakenOver);
        }
        if membership.owns(now, (name, epoch), topic, partition) {
            return Ok(membership.epoch);
        }
        Err(if subscriber.is_some() {
            GroupError::StaleEpoch
        } else {
            GroupError::Fenced
        })
    }

    /// Drops a partition's work queue state, because the group now commits offsets as a consumer
    /// group.
    pub(super) fn leave_work(
        &mut self,
        group: &GroupId,
        topic: TopicId,
        partition: u32,
    ) -> Result<(), GroupError> {
        self.work.admit_consumer(group, topic)?;
        self.next
            .records
            .extend(self.work.forget_one(&(group.clone(), topic), partition));
        Ok(())
    }

    fn delete(&mut self, group: &GroupId) -> Result<GroupReply, GroupError> {
        if self.summary(group).is_some()
            || self.work.is_in_use(group, None)
            || !self.pending.of(group).is_empty()
        {
            return Err(GroupError::NotEmpty);
        }
        let before = self.next.records.len();
        self.forget_work(|name, _| name == group);
        self.next
            .records
            .extend(self.redrives.forget(|id| id.group == *group));
        let of = Reader::Group(group.clone());
        let records = self.positions.forget(|reader, _| *reader == of);
        if records.is_empty() && self.next.records.len() == before {
            return Err(GroupError::NotFound);
        }
        self.next.records.extend(records);
        Ok(GroupReply::Done)
    }

    fn reset(
        &mut self,
        group: &GroupId,
        positions: Vec<(TopicId, u32, i64)>,
    ) -> Result<GroupReply, GroupError> {
        if positions.iter().any(|(topic, ..)| {
            self.reads(group, *topic) || self.work.is_in_use(group, Some(*topic))
        }) {
            return Err(GroupError::NotEmpty);
        }
        if self.summary(group).is_none()
            && self.positions.of(group).is_empty()
            && self.work.describe(group).is_empty()
        {
            return Err(GroupError::NotFound);
        }
        let begun = |name: &GroupId, id: TopicId, no: u32| {
            name == group
                && positions
                    .iter()
                    .any(|(topic, partition, _)| (*topic, *partition) == (id, no))
        };
        let forgotten = self.work.forget(begun);
        self.next.records.extend(forgotten);
        for (topic, partition, offset) in positions {
            let position = Position(Reader::Group(group.clone()), topic, partition);
            self.next.records.extend(self.pending.supersede(&position));
            let record = self.positions.set(position, Finished::at(offset));
            self.next.records.push(record);
        }
        Ok(GroupReply::Done)
    }

    fn describe(
        &mut self,
        now: Mono,
        group: &GroupId,
        details: bool,
    ) -> Result<GroupReply, GroupError> {
        self.expire_members(now, group);
        let (epoch, members) = match (self.groups.get(group), self.rebalances.get(group)) {
            (Some(membership), _) => (membership.epoch, membership.describe(now, details)),
            (_, Some(rebalance)) => (rebalance.generation(), rebalance.describe(now, details)),
            (None, None) => (0, Vec::new()),
        };
        let (committed, working_on) = (self.positions.of(group), self.work.describe(group));
        let pending = self.pending.of(group);
        if members.is_empty() && committed.is_empty() && working_on.is_empty() && pending.is_empty()
        {
            return Err(GroupError::NotFound);
        }
        let annotated = self
            .positions
            .of_group(group)
            .filter(|(.., finished)| !finished.annotation.is_empty());
        let annotations = annotated
            .map(|(topic, partition, it)| (topic, partition, it.annotation.clone()))
            .collect();
        let summary = self.summary(group);
        Ok(GroupReply::Described(GroupDescription {
            epoch,
            members,
            committed,
            working_on,
            annotations,
            summary,
            pending,
        }))
    }
}
