//! The groups of topics that are frozen or mirrors: what they reject, and how a mirror's worker
//! replaces their state.

use super::Groups;
use super::work::QueueId;
use crate::Mono;
use crate::backup::Progress;
use crate::group::kafka::share;
use crate::group::mirrored::{MirrorEdit, RESTORE_GENERATION};
use crate::group::records::{self, Position};
use crate::group::{GroupError, GroupRequest, Reader, kafka, redrive};
use crate::ids::TopicId;
use crate::rules::Weakening;
use std::collections::BTreeMap;

impl Groups {
    /// Returns whether a client's request would change the progress in a topic that is read-only.
    /// A consumer without a group may still join, because that only reads its offsets.
    pub(super) fn changes_read_only(&self, request: &GroupRequest) -> bool {
        let is_read_only = |topic: TopicId| self.work.is_read_only(topic);
        let names_read_only = |name: &str| self.topic_named(name).is_some_and(is_read_only);
        match request {
            GroupRequest::Join(join) => join.reader.group().is_some() && is_read_only(join.topic),
            GroupRequest::Commit(commit) => is_read_only(commit.topic),
            GroupRequest::Work(request) => is_read_only(request.topic),
            GroupRequest::Configure { topic, .. } | GroupRequest::Import { topic, .. } => {
                is_read_only(*topic)
            }
            GroupRequest::Jobs {
                topic, operation, ..
            } => operation.is_write() && is_read_only(*topic),
            GroupRequest::Reset { positions, .. } => {
                positions.iter().any(|(topic, ..)| is_read_only(*topic))
            }
            GroupRequest::Redrive {
                operation: redrive::Operation::Return(plan),
                ledger,
            } => is_read_only(plan.topic) || is_read_only(ledger.dead_letter_topic),
            GroupRequest::Redrive {
                operation: redrive::Operation::Discard(_) | redrive::Operation::Reinstate(..),
                ledger,
            } => is_read_only(ledger.dead_letter_topic),
            GroupRequest::Kafka {
                operation: kafka::Operation::ConsumerHeartbeat(heartbeat),
                ..
            } => heartbeat.topics.iter().any(|(id, _)| is_read_only(*id)),
            GroupRequest::Kafka {
                operation: kafka::Operation::Join(join),
                ..
            } => join.required_topics().any(names_read_only),
            GroupRequest::Kafka {
                group,
                operation: kafka::Operation::Heartbeat(id, _),
            } => self.members.required_topics(group, id).any(names_read_only),
            GroupRequest::Kafka {
                operation: kafka::Operation::DeleteOffsets(partitions),
                ..
            } => partitions.iter().any(|(id, _)| is_read_only(*id)),
            GroupRequest::Kafka {
                group,
                operation: kafka::Operation::ShareGroup(operation),
            } => match operation {
                share::Operation::DeleteQueues(topics) => topics.iter().any(|id| is_read_only(*id)),
                share::Operation::Configure(_) => {
                    let queues = self.work.describe(group);
                    queues.iter().any(|queue| is_read_only(queue.topic))
                }
                // `Start` leaves out read-only topics, so that they do not block the others.
                share::Operation::Start(_)
                | share::Operation::Heartbeat(..)
                | share::Operation::Leave(_)
                | share::Operation::Describe => false,
            },
            _ => false,
        }
    }

    /// Fails while a transaction may still commit offsets in one of the topics.
    pub(super) fn settle(&self, topics: &[TopicId]) -> Result<(), GroupError> {
        if self.pending.has_any_of(topics) {
            return Err(GroupError::NotEmpty);
        }
        Ok(())
    }

    /// Applies a change of the worker that holds the mirror's generation.
    pub(super) fn mirror(
        &mut self,
        now: Mono,
        reader: &Reader,
        (topic, generation): (TopicId, u64),
        edit: MirrorEdit,
    ) -> Result<(), GroupError> {
        self.check_generation((topic, generation))?;
        match edit {
            MirrorEdit::SetProgress(progress) => {
                if progress.redriven.is_none() && progress.part == 0 {
                    self.remove_progress(reader, topic, &progress);
                }
                // With too many ranges, some dead letters can be redriven again. That is better
                // than a mirror that never completes a snapshot.
                let _ = self.import(now, topic, &progress)?;
            }
            MirrorEdit::Import(progress) => {
                let imported = self.import(now, topic, &progress)?;
                imported.map_err(|redrive::TooManyRanges| GroupError::Full)?;
            }
            MirrorEdit::RemoveProgress(progress) => self.remove_progress(reader, topic, &progress),
            MirrorEdit::SetQueue(change) => {
                let group = reader.group().ok_or(GroupError::NotFound)?;
                let id = QueueId::new(group, topic);
                self.work.replace_settings(&id, change, &mut self.next);
            }
            MirrorEdit::SetSelector(selector, defaults) => {
                let log = &mut self.next.records;
                self.selectors
                    .store(reader, &selector, BTreeMap::new(), Some(defaults), log);
            }
            MirrorEdit::RemoveSelector(selector) => {
                self.selectors
                    .remove_one(reader, &selector, &mut self.next.records);
            }
            MirrorEdit::Stage(part, Some(edit))
                if self.rules.without(Weakening::PartsAppliedAtOnce) =>
            {
                self.mirror(now, reader, (topic, generation), *edit)?;
                self.transfers.stage(now, reader, part, None)?;
            }
            MirrorEdit::Stage(part, edit) => {
                let staged = edit.map(|edit| ((topic, generation), *edit));
                self.transfers.stage(now, reader, part, staged)?;
            }
            MirrorEdit::Commit { transfer, count } => {
                let edits = self.transfers.take(reader, transfer, count);
                let edits = edits.ok_or(GroupError::NotFound)?;
                for (mirror, _) in &edits {
                    self.check_generation(*mirror)?;
                }
                // The records can need several appends, and a failover can come between them.
                self.next.records.push(records::begin_whole());
                let mut edits = edits.into_iter();
                let applied = edits.try_for_each(|(at, edit)| self.mirror(now, reader, at, edit));
                self.next.records.push(records::end_whole());
                applied?;
            }
        }
        Ok(())
    }

    fn check_generation(&self, (topic, generation): (TopicId, u64)) -> Result<(), GroupError> {
        let mirroring = self.work.entry(topic).map(|entry| &entry.mirroring);
        let known = mirroring.filter(|mirroring| mirroring.generation >= generation);
        let mirroring = known.ok_or(GroupError::Unavailable)?;
        let worker = (generation != RESTORE_GENERATION).then_some(generation);
        if !mirroring.accepts_state(worker) {
            return Err(GroupError::ReadOnly);
        }
        Ok(())
    }

    fn remove_progress(&mut self, reader: &Reader, topic: TopicId, progress: &Progress) {
        if let Some(redriven) = &progress.redriven {
            let ledgers = self.redrives.forget(|id| {
                reader.group() == Some(&id.group)
                    && id.topic == redriven.topic
                    && id.dead_letter_topic == topic
            });
            self.next.records.extend(ledgers);

            let queue_topic = self.topic_named(redriven.topic.as_str());
            let is_removed = |id: &QueueId, letters: TopicId| {
                reader.group() == Some(&id.group)
                    && queue_topic == Some(id.topic)
                    && letters == topic
            };
            self.work.drop_redriven(is_removed, &mut self.next);
            return;
        }

        if let Some(group) = reader.group() {
            let id = QueueId::new(group, topic);
            self.work
                .delete_queue(&id, progress.partition, &mut self.next);
        }
        let position = Position(reader.clone(), topic, progress.partition);
        self.next.records.extend(self.positions.remove(&position));
    }
}
