//! Tracks metadata changes of work queue topics: added partitions, deletion, and recreation under
//! the same name.
//!
//! A group's settings are kept when their topic is deleted, and apply to the next topic with that
//! name. Otherwise workers that keep running would receive jobs that their filter excludes.

use super::{Of, Work};
use crate::control::image::{Image, TopicEntry};
use crate::group::Reader;
use crate::group::coordinator::Groups;
use crate::group::queue::Queue;
use crate::group::records;
use crate::group::work::Settings;
use crate::ids::{TopicId, TopicName};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of deleted topics whose settings one coordinator keeps. The topics that were
/// deleted first are dropped first.
const ORPHANS_MAX: usize = 1_000;

impl Work {
    pub(super) fn entry(&self, topic: TopicId) -> Option<&TopicEntry> {
        self.image.as_ref()?.topics.get(&topic).map(Arc::as_ref)
    }

    /// Returns the names of the topics whose dead letters the group sends to the given topic.
    pub(super) fn dead_letters_of(&self, (group, id): &Of) -> Vec<TopicName> {
        let Some(entry) = self.entry(*id) else {
            return vec![];
        };
        let settings = self.of_group(group).map(|(_, topic)| &topic.settings);
        let sources =
            settings.filter(|settings| settings.dead_letter_topic.as_ref() == Some(&entry.name));
        sources
            .filter_map(|settings| settings.topic_name.clone())
            .collect()
    }
}

/// Returns the settings that a recreated topic inherits, or `None` if they are only the defaults.
/// All records of that topic are new, so `from_end` is not kept.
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

impl Groups {
    /// Creates a queue for each partition that has none. Either the request or the image may be the
    /// first to show a new partition.
    pub(super) fn add_queues(&mut self, of: &Of, partitions: u32) {
        let known = self
            .work
            .entry(of.1)
            .and_then(|entry| u32::try_from(entry.partitions.len()).ok());
        let reader = Reader::Group(of.0.clone());
        let topic = self.work.topics.entry(of.clone()).or_default();
        for no in 0..partitions.max(known.unwrap_or_default()) {
            let behind =
                || Queue::behind(self.positions.find(&reader, of.1, no).map(|at| at.offset));
            topic.queues.entry(no).or_insert_with(behind);
        }
    }

    pub(in crate::group::coordinator) fn follow_topics(&mut self, image: Arc<Image>) {
        self.work.image = Some(Arc::clone(&image));
        let (mut dropped, mut orphans) = (BTreeSet::new(), Vec::new());
        for of in self.work.topics.keys().cloned().collect::<Vec<Of>>() {
            let topic = &self.work.topics[&of];
            if let Some(entry) = image.topics.get(&of.1) {
                let has_takers = !topic.takers.is_empty();
                if topic.configured && topic.settings.topic_name.is_none() {
                    let named = Settings {
                        topic_name: Some(entry.name.clone()),
                        ..topic.settings.clone()
                    };
                    self.store_settings(&of, named);
                }
                if has_takers {
                    self.add_queues(&of, 0);
                }
            } else if let Some(settings) = inheritance(&topic.settings) {
                // The stored topic name came from an earlier image. So the topic was deleted, and
                // is not merely too new for this broker's image.
                let Some((id, _)) = settings
                    .topic_name
                    .as_ref()
                    .and_then(|name| image.topic_by_name(name))
                else {
                    orphans.push((image.tombstones.get(&of.1).copied(), of));
                    continue;
                };
                let heir = (of.0.clone(), id);
                if !self
                    .work
                    .topics
                    .get(&heir)
                    .is_some_and(|topic| topic.configured)
                {
                    self.store_settings(&heir, settings);
                }
                dropped.insert(of);
            }
        }
        orphans.sort_unstable();
        orphans.truncate(orphans.len().saturating_sub(ORPHANS_MAX));
        dropped.extend(orphans.into_iter().map(|(_, of)| of));
        if !dropped.is_empty() {
            self.forget_work(|group, topic| dropped.contains(&(group.clone(), topic)));
        }
    }

    fn store_settings(&mut self, of: &Of, settings: Settings) {
        self.next
            .records
            .push(records::of_settings((&of.0, of.1), Some(&settings)));
        self.work
            .topics
            .entry(of.clone())
            .or_default()
            .configure(settings);
    }

    /// Drops the queues of deleted topics, but keeps the settings that a recreated topic would
    /// inherit.
    pub(in crate::group::coordinator) fn drop_work(&mut self, deleted: &BTreeSet<TopicId>) {
        self.next
            .records
            .extend(self.work.forget(|_, topic, _| deleted.contains(&topic)));
        let topics = self
            .work
            .topics
            .iter()
            .filter(|((_, id), _)| deleted.contains(id));
        let dropped = topics.filter(|(_, topic)| inheritance(&topic.settings).is_none());
        let dropped: BTreeSet<Of> = dropped.map(|(of, _)| of.clone()).collect();
        self.forget_work(|group, topic| dropped.contains(&(group.clone(), topic)));
    }
}
