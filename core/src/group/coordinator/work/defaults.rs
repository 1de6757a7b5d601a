//! The parts of queues' settings that the default settings of selectors depend on, or change.

use super::{QueueId, Work};
use crate::access::DEAD_LETTERS;
use crate::group::coordinator::round::Round;
use crate::group::work::{Settings, SettingsChange};
use crate::ids::{GroupId, TopicId, TopicName};

impl Work {
    pub(in crate::group::coordinator) fn is_configured(&self, id: &QueueId) -> bool {
        self.topics.get(id).is_some_and(|topic| topic.configured)
    }

    pub(in crate::group::coordinator) fn has_queue(&self, id: &QueueId) -> bool {
        self.topics.contains_key(id)
    }

    pub(in crate::group::coordinator) fn names_dead_letter_topic(&self, id: &QueueId) -> bool {
        let topic = self.topics.get(id);
        topic.is_some_and(|topic| topic.settings.dead_letter_topic.is_some())
    }

    /// Returns the name of the dead-letter topic of each of a group's queues.
    pub(in crate::group::coordinator) fn dead_letter_topics(&self, group: &GroupId) -> Vec<String> {
        self.of_group(group)
            .filter_map(|(id, topic)| self.destination_name(id, &topic.settings))
            .collect()
    }

    /// Returns a queue's dead-letter topic, if that exists.
    pub(in crate::group::coordinator) fn destination(&self, id: &QueueId) -> Option<TopicId> {
        let name = self.destination_name(id.topic, &self.topics.get(id)?.settings)?;
        let name = TopicName::try_from(name).ok()?;
        Some(self.image.as_ref()?.topic_by_name(&name)?.0)
    }

    fn destination_name(&self, topic: TopicId, settings: &Settings) -> Option<String> {
        match &settings.dead_letter_topic {
            Some(name) => Some(name.to_string()),
            None => Some(format!("{}{DEAD_LETTERS}", self.entry(topic)?.name)),
        }
    }

    /// Changes a queue's settings, except for where it starts.
    pub(in crate::group::coordinator) fn change_settings(
        &mut self,
        id: &QueueId,
        change: SettingsChange,
        next: &mut Round,
    ) {
        let old = self.topics.get(id).map(|topic| topic.settings.clone());
        let mut settings: Settings = old.unwrap_or_default().changed(SettingsChange {
            begin: None,
            ..change
        });
        if let Some(entry) = self.entry(id.topic) {
            settings.topic_name = Some(entry.name.clone());
        }
        self.store_settings(id, settings, next);
    }

    /// Changes the settings that a group keeps for deleted topics. Otherwise a recreated topic
    /// would inherit what its selector had at the time of the deletion, such as a pause.
    pub(in crate::group::coordinator) fn configure_deleted(
        &mut self,
        group: &GroupId,
        is_selected: impl Fn(&TopicName) -> bool,
        change: &SettingsChange,
        next: &mut Round,
    ) {
        let deleted: Vec<QueueId> = self
            .of_group(group)
            .filter(|(id, _)| self.entry(*id).is_none())
            .filter(|(_, topic)| topic.settings.topic_name.as_ref().is_some_and(&is_selected))
            .map(|(id, _)| QueueId::new(group, id))
            .collect();
        for id in deleted {
            self.change_settings(&id, change.clone(), next);
        }
    }
}
