//! Exports the jobs of queues to a backup, and imports them from one.

use super::{QueueId, Work};
use crate::Mono;
use crate::backup::Progress;
use crate::group::coordinator::round::Round;
use crate::group::queue::{Queue, QueueRef};
use crate::group::records;
use crate::group::work::{Settings, SettingsChange};

impl Work {
    /// Returns a partition's entries in a backup: `progress`, with the jobs of its queue if it has
    /// one.
    pub(in crate::group::coordinator) fn export(
        &self,
        now: Mono,
        id: &QueueId,
        progress: Progress,
    ) -> Vec<Progress> {
        match self.queue(id, progress.partition) {
            Some(queue) => queue.export(now, &progress),
            None => vec![progress],
        }
    }

    /// Returns whether importing `saved` from a backup would change the partition's queue. If the
    /// queue does not exist, `saved` is compared with a new queue that starts after `committed`,
    /// the group's committed offset.
    pub(in crate::group::coordinator) fn lacks(
        &self,
        id: &QueueId,
        committed: Option<i64>,
        saved: &Progress,
    ) -> bool {
        let has_jobs =
            !saved.acknowledged.is_empty() || !saved.retries.is_empty() || saved.has_replay_state();
        match self.queue(id, saved.partition) {
            Some(queue) => queue.lacks(saved),
            None => has_jobs && Queue::behind(committed).lacks(saved),
        }
    }

    pub(in crate::group::coordinator) fn import(
        &mut self,
        now: Mono,
        id: &QueueId,
        committed: Option<i64>,
        saved: &Progress,
    ) {
        let may_grow = self.may_grow(&id.group);
        let topic = self.topics.entry(id.clone()).or_default();
        let queue = topic.queues.take(saved.partition);
        let mut queue = queue.unwrap_or_else(|| Queue::behind(committed));
        queue.may_grow = may_grow;
        queue.import(now, saved);
        topic.queues.put(saved.partition, queue);
        self.changed.insert((id.clone(), saved.partition));
    }

    /// Replaces the settings of a mirror's queue with the defaults and `change`, or removes them.
    pub(in crate::group::coordinator) fn replace_settings(
        &mut self,
        id: &QueueId,
        change: Option<SettingsChange>,
        next: &mut Round,
    ) {
        if let Some(change) = change {
            let settings = Settings {
                topic_name: self.entry(id.topic).map(|entry| entry.name.clone()),
                ..Settings::default().changed(change)
            };
            self.store_settings(id, settings, next);
        } else if self.is_configured(id) {
            next.records
                .push(records::of_settings(&id.group, id.topic, None));
            self.replay_settings(id.clone(), None);
        }
    }

    pub(super) fn queue(&self, id: &QueueId, partition: u32) -> Option<QueueRef<'_>> {
        self.topics.get(id)?.queues.find(partition)
    }
}
