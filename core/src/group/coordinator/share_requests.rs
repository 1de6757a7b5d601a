//! Handles requests about a share group, and creates the work queues behind it.

use super::Groups;
use super::work::QueueId;
use crate::Mono;
use crate::group::kafka::share::{
    Operation, ShareReply, all_topics, configuration, queue_settings,
};
use crate::group::work::{Begin, DeadLetters, SettingsChange};
use crate::group::{GroupError, Reader};
use crate::ids::{GroupId, Offset, TopicId};
use std::collections::{BTreeMap, BTreeSet};

impl Groups {
    pub(super) fn share_request(
        &mut self,
        now: Mono,
        group: &GroupId,
        operation: Operation,
    ) -> Result<ShareReply, GroupError> {
        let needs_share_group = !matches!(operation, Operation::Leave(_) | Operation::Describe);
        if needs_share_group && self.belongs_to_consumers(group) {
            return Err(GroupError::ConsumerGroup);
        }

        match operation {
            Operation::Heartbeat(profile, subscription) => self
                .share_groups
                .heartbeat(now, group, profile, subscription, &mut self.next.records)
                .map(ShareReply::Member),
            Operation::Leave(id) => {
                self.share_groups.leave(group, &id, &mut self.next.records);
                Ok(ShareReply::Done)
            }
            Operation::Start(topics) => {
                self.share_groups.create(group, &mut self.next.records);
                let mut unstarted = BTreeSet::new();
                for (topic, ends) in topics {
                    if !self.start_queue(&QueueId::new(group, topic), ends)? {
                        unstarted.insert(topic);
                    }
                }
                let lookback_ms = match configuration(self.selectors.describe(group)).begin {
                    Some(Begin::Lookback(lookback)) => Some(lookback.ms),
                    Some(Begin::Earliest | Begin::Ends(_)) | None => None,
                };
                Ok(ShareReply::Unstarted(unstarted, lookback_ms))
            }
            Operation::Configure(change) => self.configure_share_group(group, &change),
            Operation::DeleteQueues(topics) => self.delete_share_queues(group, &topics),
            Operation::Describe => {
                let described = self.share_groups.describe(group);
                described
                    .map(ShareReply::Described)
                    .ok_or(GroupError::NotFound)
            }
        }
    }

    /// Returns whether the group has consumers, or offsets at which consumers may resume.
    fn belongs_to_consumers(&self, group: &GroupId) -> bool {
        if self.share_groups.has_group(group) {
            return false;
        }

        let mut offsets = self.positions.of_group(group);
        self.members.has_members(group)
            || !self.pending.of(group).is_empty()
            || offsets.any(|(topic, ..)| !self.work.has_queue(&QueueId::new(group, topic)))
    }

    /// Gives a queue its settings and its start, unless it has settings. Returns `false` if that
    /// needs newer metadata or the offsets `ends`, below which the queue skips all records, or if
    /// the topic is read-only.
    fn start_queue(&mut self, id: &QueueId, ends: Option<Vec<Offset>>) -> Result<bool, GroupError> {
        if self.work.is_configured(id) {
            return Ok(true);
        }
        if self.work.is_read_only(id.topic) {
            return Ok(false);
        }
        let Some(name) = self.work.entry(id.topic).map(|entry| entry.name.clone()) else {
            return Ok(false);
        };

        // A queue that workers use, or that has a selector of its own, must not lose its order of
        // keys or skip records because a share consumer joins.
        let selectors = self.selectors.describe(&id.group);
        let all = all_topics();
        let is_for_workers = self.work.has_queue(id)
            || selectors
                .iter()
                .any(|(selector, _)| *selector != all && selector.rank(name.as_str()).is_some());

        let configured = configuration(selectors);
        let change = if is_for_workers {
            SettingsChange::default()
        } else if configured.begin == Some(Begin::Earliest)
            || self.share_groups.awaited(&id.group, name.as_str())
        {
            queue_settings(&configured, Begin::Earliest)
        } else if let Some(ends) = ends {
            queue_settings(&configured, Begin::Ends(ends))
        } else {
            return Ok(false);
        };
        self.configure(id.group.clone(), id.topic, change)?;
        Ok(true)
    }

    fn configure_share_group(
        &mut self,
        group: &GroupId,
        change: &SettingsChange,
    ) -> Result<ShareReply, GroupError> {
        let reader = Reader::Group(group.clone());
        let log = &mut self.next.records;
        let defaults = Some(change.clone());
        self.selectors
            .store(&reader, &all_topics(), BTreeMap::new(), defaults, log)
            .ok_or(GroupError::Full)?;
        self.share_groups.create(group, log);

        for queue in self.work.describe(group) {
            let id = QueueId::new(group, queue.topic);
            self.apply_defaults_to(&id)?;

            // A queue that is its own dead-letter topic would deliver failed records without end.
            let mut change = change.clone();
            let name = self.work.entry(id.topic).map(|entry| entry.name.clone());
            let itself = name.or(queue.settings.topic_name).map(DeadLetters::Named);
            change
                .dead_letter_topic
                .take_if(|to| Some(&*to) == itself.as_ref());
            self.work.change_settings(&id, change, &mut self.next);
        }
        Ok(ShareReply::Done)
    }

    fn delete_share_queues(
        &mut self,
        group: &GroupId,
        topics: &BTreeSet<TopicId>,
    ) -> Result<ShareReply, GroupError> {
        if !self.exists(group) {
            return Err(GroupError::NotFound);
        }
        if topics.iter().any(|topic| self.is_in_use(group, *topic)) {
            return Err(GroupError::NotEmpty);
        }

        let is_deleted = |id: &QueueId| id.group == *group && topics.contains(&id.topic);
        self.leave_letters(is_deleted);
        self.work.delete_topics(is_deleted, &mut self.next);
        let offsets = self
            .positions
            .forget(|reader, topic| reader.group() == Some(group) && topics.contains(&topic));
        self.next.records.extend(offsets);
        Ok(ShareReply::Done)
    }
}
