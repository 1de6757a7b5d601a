//! Passes each coordinator request to the state machine that handles it, such as memberships, work
//! queues or transactions. Also enforces the rules that involve several of those machines. Most of
//! these rules prevent a group from using one topic both as a consumer group and as a work queue.

use super::members::Assignment;
use super::round::HeldReply;
use super::work::{ConsumerActivity, QueueId};
use super::{Action, Groups};
use crate::Mono;
use crate::compaction::expiry::Expiry;
use crate::control::Ticket;
use crate::group::kafka::{self, CONSUMER, Heartbeat, Partitions};
use crate::group::membership::Joining;
use crate::group::records::{Finished, Position};
use crate::group::redrive::{self, TooManyRanges};
use crate::group::work::jobs::JobOperation;
use crate::group::work::{SettingsChange, WorkRequest};
use crate::group::{
    CommitOffset, GroupDescription, GroupError, GroupReply, GroupRequest, JoinTopic, Joined,
    Listed, Reader,
};
use crate::ids::{GroupId, TopicId};
use crate::limits::{GROUP_SESSION_MS, PARTITIONS_MAX};
use crate::record::transaction::Marker;
use std::collections::BTreeSet;

impl Groups {
    /// Applies a request. The response is held back until the coordinator's next append to its log
    /// is committed. If there is nothing to append, the response is held back until this broker has
    /// confirmed that it is still the coordinator.
    pub(super) fn dispatch(
        &mut self,
        now: Mono,
        ticket: Ticket,
        request: GroupRequest,
        actions: &mut Vec<Action>,
    ) {
        if self.changes_read_only(&request) {
            return self
                .next
                .reply_idempotent(ticket, Err(GroupError::ReadOnly));
        }

        let records_before = self.next.records.len();
        if let Some(group) = request.used_group() {
            self.members.expire(now, group, &mut self.next);
            // A worker that has left must not make the group refuse a reset or a consumer.
            if !request.is_from_worker() {
                self.work.release_idle_selections(group);
            }
        }

        let done = |()| GroupReply::Done;
        let result = match request {
            // The first three kinds of request may have to wait, so their state machines send the
            // response themselves when it is ready.
            GroupRequest::Selector {
                reader,
                selector,
                operation,
            } => {
                let stored = (&reader, &selector);
                return self.selector_request(now, ticket, stored, operation, actions);
            }
            GroupRequest::Work(request) => {
                return self.work_request(now, ticket, request, actions);
            }
            GroupRequest::Transaction { id, operation } => {
                return self
                    .transactions
                    .request(now, ticket, &id, operation, &mut self.next);
            }

            GroupRequest::Join(join) => self
                .join(now, &join)
                .inspect(|_| self.losses.note_join(&join))
                .inspect(|_| self.note_recreated_join(&join))
                .map(GroupReply::Joined),
            GroupRequest::Leave {
                group,
                consumer,
                topic,
                member_epoch,
            } => {
                self.members
                    .leave(&group, &consumer, topic, member_epoch, &mut self.next);
                Ok(GroupReply::Done)
            }
            GroupRequest::Commit(commit) => self
                .commit(now, commit)
                .map(|offset| GroupReply::Committed { offset }),
            GroupRequest::EndOffsets { group, marker } => {
                self.end_offsets(now, &group, marker);
                Ok(GroupReply::Done)
            }
            GroupRequest::ListTransactions => Ok(GroupReply::Transactions {
                all: self.transactions.list(now),
            }),
            GroupRequest::Describe { group, details } => self
                .describe(now, &group, details)
                .map(GroupReply::Described),
            GroupRequest::List => Ok(GroupReply::Listed(self.list(now))),
            GroupRequest::Delete { group } => self.delete(&group).map(done),
            GroupRequest::Reset { group, positions } => {
                self.reset(now, &group, positions).map(done)
            }
            GroupRequest::Configure {
                group,
                topic,
                change,
            } => self.configure(group, topic, change).map(done),
            GroupRequest::Jobs {
                group,
                topic,
                operation,
            } => self.jobs(now, &QueueId { group, topic }, operation),
            GroupRequest::Import { topic, progress } => {
                self.import(now, topic, &progress)
                    .map(|imported| match imported {
                        Ok(()) => GroupReply::Done,
                        Err(TooManyRanges) => GroupReply::Redrive {
                            outcome: redrive::RedriveReply::TooManyRanges,
                        },
                    })
            }
            GroupRequest::Mirror {
                reader,
                topic,
                generation,
                edit,
            } => self
                .mirror(now, &reader, (topic, generation), *edit)
                .map(done),
            GroupRequest::Settle { topics } => self.settle(&topics).map(done),
            GroupRequest::Holds { topic } => Ok(GroupReply::Holds {
                offsets: self.work.holds(topic),
            }),
            GroupRequest::Redrive { ledger, operation } => self
                .redrive(now, ledger, operation, actions)
                .map(|outcome| GroupReply::Redrive { outcome }),
            GroupRequest::Purged { topic, log_starts } => {
                self.work.purged(topic, &log_starts);
                Ok(GroupReply::Done)
            }
            GroupRequest::Kafka { group, operation } => {
                let existed = self.exists(&group);
                let outcome = self.kafka(now, &group, operation);
                self.members.log_changes(&group, &mut self.next);
                if existed && !self.exists(&group) {
                    self.emptied.insert(now, group);
                }
                outcome.map(|outcome| GroupReply::Kafka { outcome })
            }
        };

        let changes = self.next.records.len() > records_before;
        self.next.drop_replaced_membership();
        self.next.replies.push(HeldReply {
            ticket,
            result,
            changes,
        });
    }

    fn join(&mut self, now: Mono, join: &JoinTopic) -> Result<Joined, GroupError> {
        let Reader::Group(group) = &join.reader else {
            // A reader without a group has no membership, and reads every partition.
            let all = Assignment {
                member_epoch: 0,
                partitions: (0..join.partitions.min(PARTITIONS_MAX)).collect(),
                is_waiting: false,
            };
            return Ok(self.with_offsets(join, all));
        };

        let joining = Joining {
            consumer: join.consumer.as_ref().ok_or(GroupError::ConsumerRequired)?,
            topic: join.topic,
            partitions: join.partitions,
            standby: join.standby,
            held: join.held.as_ref(),
            anew: join.anew,
            instance: join.instance.as_deref(),
            session_ms: join.session_ms,
            profile: join.profile.as_ref(),
            spread: join.spread,
        };
        self.share_groups.admit_consumer(group)?;
        self.work.admit_consumer(group, join.topic)?;
        let assignment = self.members.join(now, group, &joining, &mut self.next)?;
        Ok(self.with_offsets(join, assignment))
    }

    /// Builds the response to a join, with the committed offsets of the assigned partitions.
    fn with_offsets(&self, join: &JoinTopic, assignment: Assignment) -> Joined {
        let mut joined = Joined {
            member_epoch: assignment.member_epoch,
            partitions: Vec::with_capacity(assignment.partitions.len()),
            by_others: Vec::new(),
            positioned: Vec::new(),
            begun_ms: Vec::new(),
            session_timeout_ms: GROUP_SESSION_MS,
            is_waiting: assignment.is_waiting,
        };

        let entry = self.work.entry(join.topic);
        let was_compacted = entry.is_some_and(|entry| Expiry::of(entry).was_ever_compacted());
        for partition in assignment.partitions {
            let Some(committed) = self.positions.find(&join.reader, join.topic, partition) else {
                joined.partitions.push((partition, -1));
                continue;
            };
            joined.partitions.push((partition, committed.offset));
            joined.positioned.push(partition);
            if was_compacted && let Some(ms) = committed.begun_ms {
                joined.begun_ms.push((partition, ms));
            }
            if committed.by != join.consumer {
                joined.by_others.push(partition);
            }
        }
        joined
    }

    /// Commits an offset, or makes it pending if it belongs to a transaction. Returns the offset.
    fn commit(&mut self, now: Mono, commit: CommitOffset) -> Result<i64, GroupError> {
        if let Some(group) = commit.reader.group() {
            self.share_groups.admit_consumer(group)?;
        }
        let member_epoch = self.members.check_commit(now, &commit)?;
        self.require_join(&commit, member_epoch)?;

        let earlier = self
            .positions
            .find(&commit.reader, commit.topic, commit.partition);
        let continued = earlier.filter(|earlier| earlier.offset <= commit.offset);
        let finished = Finished {
            offset: commit.offset,
            member_epoch,
            by: commit.consumer.clone(),
            annotation: commit.annotation.clone().unwrap_or_default(),
            begun_ms: continued.and_then(|it| it.begun_ms).or(commit.at_ms),
        };
        let finished = self.check_late_commit(&commit, finished)?;
        let offset = finished.offset;
        let CommitOffset {
            reader,
            topic,
            partition,
            ..
        } = commit;

        if let Some(transaction) = commit.transaction {
            let group = reader.group().ok_or(GroupError::NotFound)?;
            self.pending.require_open(group, transaction)?;
            self.work.admit_consumer(group, topic)?;

            let position = Position(reader, topic, partition);
            let record = self.pending.set(position, finished, transaction);
            self.next.records.push(record);
            return Ok(offset);
        }

        if commit.again && self.positions.get(&reader, topic, partition) > offset {
            return Err(GroupError::Overtaken);
        }
        if let Reader::Group(group) = &reader {
            self.work
                .yield_to_consumer(group, topic, partition, &mut self.next)?;
        }
        self.set_offset(Position(reader, topic, partition), finished);
        Ok(offset)
    }

    /// Sets a committed offset outside a transaction.
    fn set_offset(&mut self, position: Position, finished: Finished) {
        let superseded = self.pending.supersede(&position);
        self.next.records.extend(superseded);

        let record = self.positions.set(position, finished);
        self.next.records.push(record);
    }

    /// Commits or discards the offsets that a transaction has left pending in a group, according to
    /// the transaction's marker.
    ///
    /// Each offset is logged as committed before its pending entry is deleted. So if only part of
    /// the change reaches the log, applying the marker again completes it.
    fn end_offsets(&mut self, now: Mono, group: &GroupId, marker: Marker) {
        for ended in self.pending.take_ended(group, marker) {
            let Position(_, topic, partition) = ended.position;

            // The offset is dropped if its topic was deleted in the meantime, or if the group has
            // started to use the topic as a work queue.
            if ended.is_committed
                && !self.deleted.contains(&topic)
                && self
                    .work
                    .yield_to_consumer(group, topic, partition, &mut self.next)
                    .is_ok()
            {
                let record = self.positions.set(ended.position, ended.finished);
                self.next.records.push(record);
            }
            self.next.records.push(ended.tombstone);
        }

        let changes = self.pending.remember_end(now, group, marker);
        self.next.records.extend(changes);
    }

    fn list(&mut self, now: Mono) -> Listed {
        let with_members: Vec<GroupId> = self.members.names().cloned().collect();
        for group in &with_members {
            self.members.expire(now, group, &mut self.next);
        }

        let mut names = self.positions.groups();
        names.extend(self.work.groups().cloned());
        names.extend(self.selectors.groups().cloned());

        let mut active = Vec::new();
        for group in with_members {
            if let Some(summary) = self.members.summary(&group) {
                names.insert(group.clone());
                active.push((group, summary));
            }
        }
        for group in self.share_groups.names() {
            names.insert(group.clone());
            if !self.members.has_members(group) {
                let summary = kafka::Summary::of_share_group(self.share_groups.has_members(group));
                active.push((group.clone(), summary));
            }
        }
        Listed {
            groups: names.into_iter().collect(),
            active,
        }
    }

    fn describe(
        &mut self,
        now: Mono,
        group: &GroupId,
        details: bool,
    ) -> Result<GroupDescription, GroupError> {
        self.members.expire(now, group, &mut self.next);

        let members = self.members.describe(now, group, details);
        let committed = self.positions.of(group);
        let working_on = self.describe_queues(group);
        let pending = self.pending.of(group);
        let selectors = self.selectors.describe(group);
        let has_progress = !committed.is_empty() || !working_on.is_empty() || !pending.is_empty();
        let is_share_group = self.share_groups.has_group(group);
        if members.is_empty() && !has_progress && selectors.is_empty() && !is_share_group {
            return Err(GroupError::NotFound);
        }

        let annotations = self
            .positions
            .of_group(group)
            .filter(|(.., finished)| !finished.annotation.is_empty())
            .map(|(topic, partition, finished)| (topic, partition, finished.annotation.clone()))
            .collect();
        Ok(GroupDescription {
            epoch: self.members.epoch(group),
            members,
            committed,
            working_on,
            annotations,
            summary: self.members.summary(group),
            pending,
            selectors,
            followed_loss: self.losses.version(),
            stalls: self.stalls.of(group),
        })
    }

    pub(super) fn delete(&mut self, group: &GroupId) -> Result<(), GroupError> {
        if self.members.has_members(group)
            || self.share_groups.has_members(group)
            || self.work.is_in_use(group, None)
            || !self.pending.of(group).is_empty()
        {
            return Err(GroupError::NotEmpty);
        }

        let records_before = self.next.records.len();
        let is_deleted = |id: &QueueId| id.group == *group;
        self.leave_letters(is_deleted);
        self.work.delete_topics(is_deleted, &mut self.next);
        self.next.records.extend(self.selectors.forget(group));
        self.next.records.extend(self.share_groups.forget(group));
        let offsets = self
            .positions
            .forget(|reader, _| reader.group() == Some(group));
        self.next.records.extend(offsets);

        // If the deletion produced no log records, nothing was stored for this group, so the group
        // does not exist.
        let was_emptied = self.emptied.remove(group);
        if self.next.records.len() == records_before && !was_emptied {
            return Err(GroupError::NotFound);
        }
        Ok(())
    }

    fn reset(
        &mut self,
        now: Mono,
        group: &GroupId,
        offsets: Vec<(TopicId, u32, i64)>,
    ) -> Result<(), GroupError> {
        if offsets
            .iter()
            .any(|(topic, ..)| self.is_in_use(group, *topic))
        {
            return Err(GroupError::NotEmpty);
        }
        if !self.exists(group) {
            return Err(GroupError::NotFound);
        }

        let is_reset = |id: &QueueId, partition: u32| {
            id.group == *group
                && offsets
                    .iter()
                    .any(|(topic, index, _)| *topic == id.topic && *index == partition)
        };
        let kept = offsets.iter().filter_map(|&(topic, partition, offset)| {
            let id = QueueId::new(group, topic);
            let queue = self.work.after_reset(&id, partition, offset)?;
            Some((id, partition, queue))
        });
        let kept = Vec::from_iter(kept);
        self.work.delete_queues(is_reset, &mut self.next);
        for (id, partition, queue) in kept {
            self.work.continue_with(id, partition, queue);
        }
        self.work
            .log_changes(now, &mut self.positions, &mut self.next);

        for (topic, partition, offset) in offsets {
            let position = Position(Reader::Group(group.clone()), topic, partition);
            self.set_offset(position, Finished::at(offset));
        }
        Ok(())
    }

    fn work_request(
        &mut self,
        now: Mono,
        ticket: Ticket,
        request: WorkRequest,
        actions: &mut Vec<Action>,
    ) {
        let id = QueueId::new(&request.group, request.topic);
        let admitted = if self.members.reads(&id.group, id.topic) {
            Err(GroupError::Polls)
        } else if request.take.is_some() {
            self.apply_defaults_to(&id)
        } else {
            Ok(())
        };

        match admitted {
            Ok(()) => self
                .work
                .request(now, ticket, &request, &self.positions, &mut self.next),
            Err(error) => self.next.reply_idempotent(ticket, Err(error)),
        }
        self.work.serve(now, &id, &mut self.next, actions);
    }

    pub(super) fn configure(
        &mut self,
        group: GroupId,
        topic: TopicId,
        change: SettingsChange,
    ) -> Result<(), GroupError> {
        let consumers = self.consumer_activity(&group, topic);
        let id = QueueId { group, topic };
        let change = self.keeping_backlog(&id, change);

        // A consumer group cannot be paused, and a rejected request must store no defaults.
        let is_consumer_group = self.work.is_consumer_group(&id, consumers, &self.positions);
        if change.paused.is_none() || !is_consumer_group {
            self.apply_defaults_to(&id)?;
        }
        self.work
            .configure(&id, change, consumers, &mut self.positions, &mut self.next)?;
        self.work.reselect(&id.group, &mut self.next);
        Ok(())
    }

    pub(super) fn consumer_activity(&self, group: &GroupId, topic: TopicId) -> ConsumerActivity {
        ConsumerActivity {
            is_reading: self.members.reads(group, topic),
            has_pending_offsets: self.pending.of(group).iter().any(|(id, _)| *id == topic),
        }
    }

    fn jobs(
        &mut self,
        now: Mono,
        id: &QueueId,
        operation: JobOperation,
    ) -> Result<GroupReply, GroupError> {
        // An SQS queue exists with its topic, even before its group does.
        if operation.is_write() && self.sqs_defaults(id).is_some() {
            self.apply_defaults_to(id)?;
        }
        if !self.exists(&id.group) {
            return Err(GroupError::NotFound);
        }

        match operation {
            JobOperation::List {
                state,
                after,
                limit,
            } => {
                let page = self.work.list_jobs(now, id, state, after, limit);
                Ok(GroupReply::Jobs(page))
            }
            JobOperation::Retry(selected) => {
                let count =
                    self.work
                        .retry_jobs(now, id, selected, &mut self.positions, &mut self.next);
                Ok(GroupReply::Retried { count })
            }
            JobOperation::Find(job) => {
                let standing = self.work.find_job(now, id, job, &self.positions);
                Ok(GroupReply::Job { standing })
            }
            JobOperation::Cancel(jobs) => {
                let consumers = self.consumer_activity(&id.group, id.topic);
                let outcome = self.work.cancel_jobs(
                    now,
                    id,
                    &jobs,
                    consumers,
                    &mut self.positions,
                    &mut self.next,
                )?;
                Ok(GroupReply::Cancelled { outcome })
            }
            JobOperation::SkipBefore(ends) => {
                let consumers = self.consumer_activity(&id.group, id.topic);
                if self.work.is_consumer_group(id, consumers, &self.positions) {
                    return Err(GroupError::Polls);
                }
                self.work
                    .skip_jobs(now, id, &ends, &mut self.positions, &mut self.next);
                Ok(GroupReply::Done)
            }
            JobOperation::Replay(replay, offsets) => {
                let consumers = self.consumer_activity(&id.group, id.topic);
                if self.work.is_consumer_group(id, consumers, &self.positions) {
                    return Err(GroupError::Polls);
                }
                let (positions, next) = (&mut self.positions, &mut self.next);
                let jobs = self
                    .work
                    .replay_jobs(now, id, (replay, offsets), positions, next);
                Ok(GroupReply::Replayed { jobs })
            }
        }
    }

    fn kafka(
        &mut self,
        now: Mono,
        group: &GroupId,
        operation: kafka::Operation,
    ) -> Result<kafka::MemberReply, GroupError> {
        use kafka::{MemberReply, Operation};

        let done = |()| MemberReply::Done;
        match operation {
            Operation::Join(join) => self.join_to_assign(now, group, join),
            Operation::AwaitJoin(id) => self.members.await_join(now, group, &id),
            Operation::Sync(id, generation, shares) => {
                self.members.sync(now, group, &id, generation, shares)
            }
            Operation::Heartbeat(id, generation) => {
                self.members.heartbeat(now, group, &id, generation)
            }
            Operation::Leave(id) => self.members.remove(now, group, &id).map(done),
            Operation::Subscription(id) => Ok(MemberReply::Subscription(
                self.members.subscription(group, &id),
            )),
            Operation::ConsumerHeartbeat(heartbeat) => {
                self.consumer_heartbeat(now, group, heartbeat)
            }
            Operation::DeleteOffsets(partitions) => self
                .delete_offsets(group, &partitions)
                .map(MemberReply::InUse),
            Operation::ShareGroup(operation) => self
                .share_request(now, group, operation)
                .map(MemberReply::ShareGroup),
        }
    }

    fn join_to_assign(
        &mut self,
        now: Mono,
        group: &GroupId,
        join: kafka::Join,
    ) -> Result<kafka::MemberReply, GroupError> {
        self.share_groups.admit_consumer(group)?;
        let subscribed = join.topics.iter().flatten();
        for topic in subscribed.filter_map(|(name, _)| self.topic_named(name)) {
            self.work.admit_consumer(group, topic)?;
        }

        // A member that does not report its topics may assign any, so the group must have no work
        // queue. If the coordinator assigns, it checks the topics in a later request.
        if join.topics.is_none() && !self.members.groups.contains_key(group) {
            if self.work.is_in_use(group, None) {
                return Err(GroupError::Works);
            }
            if self.work.is_paused(group) {
                return Err(GroupError::Paused);
            }
        }
        self.members.join_to_assign(now, group, join)
    }

    pub(super) fn topic_named(&self, name: &str) -> Option<TopicId> {
        let (id, _) = self.image.as_ref()?.topic_by_name(&name.try_into().ok()?)?;
        Some(id)
    }

    fn consumer_heartbeat(
        &mut self,
        now: Mono,
        group: &GroupId,
        mut heartbeat: Heartbeat,
    ) -> Result<kafka::MemberReply, GroupError> {
        self.share_groups.admit_consumer(group)?;

        // Remove deleted topics from the subscription. The broker that forwarded this heartbeat may
        // not know yet that they were deleted.
        heartbeat
            .topics
            .retain(|(topic, _)| !self.deleted.contains(topic));
        for (topic, _) in &heartbeat.topics {
            self.work.admit_consumer(group, *topic)?;
        }
        self.members.consumer_heartbeat(now, group, &heartbeat)
    }

    /// Deletes committed offsets, and returns the topics that were skipped because they are in use.
    fn delete_offsets(
        &mut self,
        group: &GroupId,
        partitions: &Partitions,
    ) -> Result<BTreeSet<TopicId>, GroupError> {
        match self.members.summary(group) {
            Some(summary) if summary.kind != CONSUMER => return Err(GroupError::NotEmpty),
            None if !self.positions.has_group(group) => return Err(GroupError::NotFound),
            Some(_) | None => {}
        }

        let mut in_use: BTreeSet<TopicId> = partitions.iter().map(|(topic, _)| *topic).collect();
        in_use.retain(|topic| {
            self.members.is_assigned_topic(group, *topic)
                || self.work.is_in_use(group, Some(*topic))
        });

        for &(topic, partition) in partitions {
            if in_use.contains(&topic) {
                continue;
            }
            self.work
                .delete_queue(&QueueId::new(group, topic), partition, &mut self.next);
            let position = Position(Reader::Group(group.clone()), topic, partition);
            self.next.records.extend(self.positions.remove(&position));
        }
        Ok(in_use)
    }

    /// Returns whether a group has members, committed offsets, work queues or selectors.
    pub(super) fn exists(&self, group: &GroupId) -> bool {
        self.members.has_members(group)
            || self.positions.has_group(group)
            || self.work.has_group(group)
            || self.selectors.has_group(group)
            || self.share_groups.has_group(group)
    }

    /// Returns whether a consumer or a worker of the group may be processing a topic's records.
    pub(super) fn is_in_use(&self, group: &GroupId, topic: TopicId) -> bool {
        self.members.reads(group, topic)
            || self.work.is_in_use(group, Some(topic))
            || self.share_groups.has_members(group)
    }
}
