//! Tracks metadata changes of work queue topics: added partitions, deletion, and recreation under
//! the same name.
//!
//! A group's settings are kept when their topic is deleted, and apply to the next topic with that
//! name. Otherwise workers that keep running would receive jobs that their filter excludes.

use super::{QueueId, Work};
use crate::access::DEAD_LETTERS;
use crate::control::image::{Image, TopicEntry};
use crate::group::Reader;
use crate::group::coordinator::round::Round;
use crate::group::positions::Positions;
use crate::group::queue::Queue;
use crate::group::records;
use crate::group::work::Settings;
use crate::ids::{TopicId, TopicName};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of work queues whose settings one coordinator keeps after their topics are
/// deleted. Beyond this limit, the settings of the earliest deleted topic are dropped first.
const ORPHANS_MAX: usize = 1_000;

impl Work {
    pub(in crate::group::coordinator) fn entry(&self, topic: TopicId) -> Option<&TopicEntry> {
        self.image.as_ref()?.topics.get(&topic).map(Arc::as_ref)
    }

    /// Returns 0 for a topic that is not in the image.
    pub(super) fn partition_count(&self, topic: TopicId) -> u32 {
        let count = self.entry(topic).map(|entry| entry.partitions.len());
        count.and_then(|it| it.try_into().ok()).unwrap_or_default()
    }

    /// Returns whether the topic is frozen or a mirror.
    pub(in crate::group::coordinator) fn is_read_only(&self, topic: TopicId) -> bool {
        self.entry(topic)
            .is_some_and(|entry| !entry.mirroring.accepts_state(None))
    }

    /// Returns the names of the topics for which the group `id.group` uses `id.topic` as its
    /// dead-letter topic.
    pub(super) fn dead_letters_of(&self, id: &QueueId) -> Vec<TopicName> {
        let Some(entry) = self.entry(id.topic) else {
            return vec![];
        };
        let settings = self.of_group(&id.group).map(|(_, topic)| &topic.settings);
        let sources =
            settings.filter(|settings| settings.dead_letter_topic.as_ref() == Some(&entry.name));
        sources
            .filter_map(|settings| settings.topic_name.clone())
            .collect()
    }

    /// Returns whether a queue of the group `id.group` has `id.topic` as its dead-letter topic.
    pub(super) fn dead_letters_into(&self, id: &QueueId) -> bool {
        let Some(entry) = self.entry(id.topic) else {
            return false;
        };
        let source = entry.name.as_str().strip_suffix(DEAD_LETTERS);
        self.of_group(&id.group).any(|(topic, queue)| {
            let name = self.entry(topic).map(|entry| &entry.name);
            let name = name.or(queue.settings.topic_name.as_ref());
            match &queue.settings.dead_letter_topic {
                Some(named) => *named == entry.name,
                None => name.is_some_and(|name| Some(name.as_str()) == source),
            }
        })
    }

    /// Creates a queue for each partition that has none. The partition count is the larger of
    /// `partitions`, which comes from a request, and the count in the image, because either can be
    /// out of date.
    pub(in crate::group::coordinator) fn add_queues(
        &mut self,
        id: &QueueId,
        partitions: u32,
        positions: &Positions,
    ) {
        let partitions = partitions.max(self.partition_count(id.topic));

        let reader = Reader::Group(id.group.clone());
        let is_read_only = self.is_read_only(id.topic);
        let topic = self.topics.entry(id.clone()).or_default();
        topic.is_read_only = is_read_only;
        for partition in 0..partitions {
            topic.queues.entry(partition).or_insert_with(|| {
                let committed = positions.find(&reader, id.topic, partition);
                Queue::behind(committed.map(|finished| finished.offset))
            });
        }
    }

    pub(in crate::group::coordinator) fn follow_topics(
        &mut self,
        image: &Arc<Image>,
        positions: &Positions,
        next: &mut Round,
    ) {
        self.announce_topics(image, next);

        let logged_extended_state = self.logs_extended_state();
        self.image = Some(Arc::clone(image));
        if self.logs_extended_state() && !logged_extended_state {
            self.log_extended_state();
        }

        let mut dropped = BTreeSet::new();
        let mut orphans = Vec::new();
        for id in self.topics.keys().cloned().collect::<Vec<_>>() {
            let topic = &self.topics[&id];
            if let Some(entry) = image.topics.get(&id.topic) {
                let has_takers = topic.has_takers();
                if topic.configured && topic.settings.topic_name.is_none() {
                    let named = Settings {
                        topic_name: Some(entry.name.clone()),
                        ..topic.settings.clone()
                    };
                    self.store_settings(&id, named, next);
                }
                if has_takers {
                    self.add_queues(&id, 0, positions);
                }
            } else if let Some(settings) = inheritance(&topic.settings) {
                // The topic is not in the image, so it was deleted. It cannot merely be newer than
                // the image, because `settings.topic_name` was copied from an earlier image.
                let Some((recreated, _)) = settings
                    .topic_name
                    .as_ref()
                    .and_then(|name| image.topic_by_name(name))
                else {
                    orphans.push((image.tombstones.get(&id.topic).copied(), id));
                    continue;
                };

                let heir = QueueId::new(&id.group, recreated);
                if !self.topics.get(&heir).is_some_and(|topic| topic.configured) {
                    self.store_settings(&heir, settings, next);
                }
                dropped.insert(id);
            }
        }

        orphans.sort_unstable();
        orphans.truncate(orphans.len().saturating_sub(ORPHANS_MAX));
        dropped.extend(orphans.into_iter().map(|(_, id)| id));
        if !dropped.is_empty() {
            self.delete_topics(|id| dropped.contains(id), next);
        }
    }

    /// Logs the state that the queues gained before the feature level allowed logging it.
    fn log_extended_state(&mut self) {
        for (id, topic) in &mut self.topics {
            for partition in topic.queues.partitions() {
                topic.queues.update(partition, Queue::log_extended_state);
                self.changed.insert((id.clone(), partition));
            }
        }
    }

    pub(super) fn store_settings(&mut self, id: &QueueId, settings: Settings, next: &mut Round) {
        next.records
            .push(records::of_settings(&id.group, id.topic, Some(&settings)));
        self.topics
            .entry(id.clone())
            .or_default()
            .configure(settings);
    }

    /// Drops the queues of deleted topics, but keeps the settings that a recreated topic would
    /// inherit.
    pub(in crate::group::coordinator) fn drop_topics(
        &mut self,
        deleted: &BTreeSet<TopicId>,
        next: &mut Round,
    ) {
        self.reselect_without(|id| deleted.contains(&id.topic), next);
        self.delete_queues(|id, _| deleted.contains(&id.topic), next);
        self.drop_redriven(|_, letters| deleted.contains(&letters), next);

        let dropped: BTreeSet<QueueId> = self
            .topics
            .iter()
            .filter(|(id, topic)| {
                deleted.contains(&id.topic) && inheritance(&topic.settings).is_none()
            })
            .map(|(id, _)| id.clone())
            .collect();
        self.delete_topics(|id| dropped.contains(id), next);
    }
}

/// Returns the settings that a recreated topic inherits from the deleted topic, or `None` if they
/// equal the defaults. `from_end` is not inherited, because all records of the recreated topic are
/// new and must not be skipped.
fn inheritance(settings: &Settings) -> Option<Settings> {
    let defaults = Settings {
        topic_name: Some(settings.topic_name.clone()?),
        ..Settings::default()
    };
    Some(Settings {
        from_end: false,
        ..settings.clone()
    })
    .filter(|settings| *settings != defaults)
}
