//! The topics of a group whose members assign. Members know them only by name.

use super::{Group, Member};
use crate::Mono;
use crate::control::image::Image;
use crate::group::kafka::{State, split};
use crate::ids::{ConsumerId, TopicId, TopicName};
use std::collections::BTreeSet;

impl Member {
    fn required_topics(&self) -> impl Iterator<Item = &str> {
        let topics = self.topics.as_ref().filter(|_| self.is_standard());
        topics.into_iter().flatten().map(String::as_str)
    }
}

impl Group {
    /// See [`super::Join::required_topics`].
    pub(in crate::group) fn required_topics(&self, id: &ConsumerId) -> impl Iterator<Item = &str> {
        let member = self.members.get(&split(id).0);
        member.into_iter().flat_map(Member::required_topics)
    }

    /// Returns whether a member subscribes to the topic, or has not reported its topics.
    pub(in crate::group) fn may_subscribe_to(&self, topic: &TopicName) -> bool {
        self.members.values().any(|member| {
            let topics = member.topics.as_ref();
            topics.is_none_or(|topics| topics.contains(topic.as_str()))
        })
    }

    /// Returns whether any member may be reading the topic. That is the case if a member is
    /// assigned one of the topic's partitions, or if a rebalance is in progress.
    pub(in crate::group) fn may_read(&self, topic: TopicId) -> bool {
        let mut partitions = self
            .members
            .values()
            .flat_map(|member| &member.share.partitions);
        self.header.state != State::Stable || partitions.any(|(of, _)| *of == topic)
    }

    /// Starts a rebalance if a required topic was created or deleted, or has grown. The leader
    /// may take minutes to notice that.
    pub(in crate::group) fn follow_topics(&mut self, now: Mono, before: &Image, after: &Image) {
        let shape = |image: &Image, name: &TopicName| {
            let (id, topic) = image.topic_by_name(name)?;
            Some((id, topic.partitions.len()))
        };
        let names: BTreeSet<_> = self
            .members
            .values()
            .flat_map(Member::required_topics)
            .collect();
        let has_changed = names
            .into_iter()
            .filter_map(|name| TopicName::try_from(name).ok())
            .any(|name| shape(before, &name) != shape(after, &name));

        if has_changed {
            self.prepare(now);
        }
    }

    /// Starts a rebalance in which the owners of a deleted topic release their partitions. They
    /// would keep their positions in a new topic of that name, and skip its first records.
    pub(in crate::group) fn revoke_deleted(&mut self, now: Mono, image: &Image) {
        let mut has_owners = false;
        for member in self.members.values_mut().filter(|it| it.is_standard()) {
            let mut share = member.share.partitions.iter();
            if share.any(|(topic, _)| !image.topics.contains_key(topic)) {
                member.owns_deleted = true;
                member.has_joined = false;
                has_owners = true;
            }
        }

        if has_owners {
            self.prepare(now);
        }
    }

    /// Removes the members that own a partition that `is_selected`.
    pub(in crate::group) fn remove_owners(
        &mut self,
        now: Mono,
        is_selected: impl Fn(TopicId, u32) -> bool,
    ) {
        self.remove(now, |_, member| {
            let mut share = member.share.partitions.iter();
            share.any(|(topic, partition)| is_selected(*topic, *partition))
        });
    }

    pub(super) fn owns_deleted(&self, id: &ConsumerId) -> bool {
        self.members
            .get(&split(id).0)
            .is_some_and(|it| it.owns_deleted)
    }

    /// Returns whether a member's position in `topic` may be from a deleted topic of that name.
    pub(in crate::group) fn may_confuse(&self, id: &ConsumerId, topic: TopicId) -> bool {
        self.members.get(&split(id).0).is_some_and(|member| {
            member.owns_deleted && member.share.partitions.iter().all(|(of, _)| *of != topic)
        })
    }
}
