//! Defines which grants each operation requires. Each check uses the grants that this broker knows
//! at the time of the check. A check fails with 401 or 403 if the caller is not authorized, and
//! with 503 if the broker cannot decide yet.

use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::{Action, Permission, What};
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::group::GroupDescription;
use pubsub_core::group::kafka::CONSUMER;
use pubsub_core::group::transactions::Participants;
use pubsub_core::group::work::SettingsChange;
use pubsub_core::ids::{GroupId, TopicId};

/// The permission that a kind of request requires. It covers only what can be checked from the
/// topic and group names, before the request body is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requires {
    /// The request needs no permission and no token.
    Nothing,
    /// The request needs a valid token. The operation itself checks any further permissions.
    Token,
    Publish,
    /// The request needs permission to read the topic, and to use the group if it names one.
    Consume,
    ManageTopic,
    Import,
    ImportProgress,
    /// Any permission on the topic.
    DescribeTopic,
    DescribeGroup,
    ManageGroup,
    Monitor,
    Administrator,
}

impl Context {
    /// Rejects a request early if the caller lacks the required permission, so that the request
    /// body need not be read. The operation must still perform its own authorization check.
    ///
    /// # Errors
    /// 401, 403 or 503.
    pub(crate) fn screen(
        &self,
        requires: Requires,
        topic: Option<&str>,
        group: Option<&str>,
    ) -> ServiceResult<()> {
        // If the request names no topic, require only a valid token here. The operation itself then
        // rejects the request.
        let on_topic = |may: fn(&Self, &str) -> ServiceResult<()>| {
            topic.map_or_else(|| self.is_authenticated(), |topic| may(self, topic))
        };
        match requires {
            Requires::Nothing => Ok(()),
            Requires::Token => self.is_authenticated(),
            Requires::Publish => on_topic(Self::may_publish),
            Requires::Consume => on_topic(|cx, topic| cx.may_consume(topic, None))
                .and_then(|()| group.map_or(Ok(()), |group| self.may_use_group(group))),
            Requires::ManageTopic => on_topic(Self::may_manage_topic),
            Requires::Import => on_topic(Self::may_import),
            Requires::ImportProgress => on_topic(Self::may_import_progress),
            Requires::DescribeTopic => on_topic(Self::may_describe_topic),
            Requires::DescribeGroup => self.may_describe_group(group.unwrap_or_default()),
            Requires::ManageGroup => self.may_manage_group(group.unwrap_or_default()),
            Requires::Monitor => self.may_monitor(),
            Requires::Administrator => self.may_administer(),
        }
    }

    /// Requires the `read` permission on a topic, and on the group if one is given. A request that
    /// waits for records calls this again before each delivery.
    ///
    /// This is the only check that an end user can pass, and only with the context from
    /// [`Context::for_filtered_read`].
    pub(in crate::service) fn may_consume(
        &self,
        topic: &str,
        group: Option<&GroupId>,
    ) -> ServiceResult<()> {
        if let (Some(user), None) = (self.principal.filtered_end_user(), group) {
            return Ok(user.may_read(topic)?);
        }

        self.require(Action::Read, What::Topic(topic))?;
        group.map_or(Ok(()), |group| {
            self.require(Action::Read, What::Group(group.as_str()))
        })
    }

    /// Requires one permission, according to the grants that this broker currently knows.
    pub(in crate::service) fn require(&self, action: Action, what: What<'_>) -> ServiceResult<()> {
        Ok(self.principal.may(action, what)?)
    }

    /// Requires a valid token.
    pub(crate) fn is_authenticated(&self) -> ServiceResult<()> {
        Ok(self.principal.is_known()?)
    }

    pub(in crate::service) fn may_publish(&self, topic: &str) -> ServiceResult<()> {
        self.require(Action::Publish, What::Topic(topic))
    }

    /// Requires any permission on a topic.
    pub(in crate::service) fn may_describe_topic(&self, topic: &str) -> ServiceResult<()> {
        Ok(self.principal.may_see(topic)?)
    }

    /// Requires the `publish`, `read` or `manage` permission on a topic. This check is used to
    /// authorize changes, so the read-only `monitor` permission is not enough.
    pub(in crate::service) fn may_use_topic(&self, topic: &str) -> ServiceResult<()> {
        self.may_describe_topic(topic)?;
        let holds = |action| self.principal.holds(action, What::Topic(topic));
        if holds(Action::Publish) || holds(Action::Manage) {
            Ok(())
        } else {
            self.may_consume(topic, None)
        }
    }

    /// Requires the `read` or `manage` permission on a topic, as a reset of a group's offsets does.
    pub(in crate::service) fn may_skip_records(&self, topic: &str) -> ServiceResult<()> {
        Ok(self.principal.may_reset(topic)?)
    }

    /// Requires the permission to skip records in every topic that retains them for `group`,
    /// whether or not the group has begun to read it.
    pub(in crate::service) fn may_skip_retained(
        &self,
        group: &GroupId,
        image: &Image,
    ) -> ServiceResult<()> {
        let topics = image.topics.values();
        topics
            .filter(|entry| entry.config.retention_groups.contains(group))
            .try_for_each(|entry| self.may_skip_records(entry.name.as_str()))
            .map_err(|error| {
                // The original message would reveal the topic's name.
                let detail = "this can skip records, so it needs read or manage on each topic \
                    whose retention_groups name the group";
                ServiceError::new(error.code(), detail)
            })
    }

    /// Requires the permission on a topic that a change of its queue's settings needs.
    pub(in crate::service) fn may_configure(
        &self,
        topic: &str,
        change: &SettingsChange,
    ) -> ServiceResult<()> {
        if change.skips_records() {
            self.may_skip_records(topic)
        } else {
            self.may_use_topic(topic)
        }
    }

    /// Requires the permission to look up a topic's offsets.
    pub(in crate::service) fn may_list_offsets(&self, topic: &str) -> ServiceResult<()> {
        Ok(self.principal.may_monitor(What::Topic(topic))?)
    }

    pub(in crate::service) fn may_manage_topic(&self, topic: &str) -> ServiceResult<()> {
        self.require(Action::Manage, What::Topic(topic))
    }

    /// Requires both the `manage` and the `publish` permission on a topic. `publish` alone is not
    /// enough, because imports bypass the limits that apply to ordinary publishes.
    pub(in crate::service) fn may_import(&self, topic: &str) -> ServiceResult<()> {
        self.may_manage_topic(topic)
            .and_then(|()| self.may_publish(topic))
    }

    /// Requires the permissions to import consumers' progress into a topic: `manage` and `publish`
    /// as for any import, and `read` as for committing offsets.
    pub(in crate::service) fn may_import_progress(&self, topic: &str) -> ServiceResult<()> {
        self.may_import(topic)
            .and_then(|()| self.may_consume(topic, None))
    }

    /// Requires the permission to join a group.
    pub(in crate::service) fn may_use_group(&self, group: &str) -> ServiceResult<()> {
        self.require(Action::Read, What::Group(group))
    }

    /// Requires the permission to see a group's members, offsets and lag.
    pub(in crate::service) fn may_describe_group(&self, group: &str) -> ServiceResult<()> {
        Ok(self.principal.may_monitor(What::Group(group))?)
    }

    /// Requires the permission to describe or to manage a group.
    pub(in crate::service) fn may_find_group(&self, group: &str) -> ServiceResult<()> {
        if self.principal.holds(Action::Manage, What::Group(group)) {
            self.is_authenticated()
        } else {
            self.may_describe_group(group)
        }
    }

    pub(in crate::service) fn may_manage_group(&self, group: &str) -> ServiceResult<()> {
        self.require(Action::Manage, What::Group(group))
    }

    /// Requires the permission to write in transactions with a transactional id.
    pub(in crate::service) fn may_transact(&self, id: &str) -> ServiceResult<()> {
        self.require(Action::Publish, What::Transaction(id))
    }

    /// Requires any permission on a transactional id, or the permission to monitor.
    pub(in crate::service) fn may_describe_transaction(&self, id: &str) -> ServiceResult<()> {
        if self.lists_transaction(id) {
            self.is_authenticated()
        } else {
            self.may_transact(id)
        }
    }

    pub(in crate::service) fn may_abort_transaction(&self, id: &str) -> ServiceResult<()> {
        self.require(Action::Manage, What::Transaction(id))
    }

    /// Requires the permission to see metrics, health and events. The permission must cover all
    /// topics, because this data reveals the name of every topic.
    pub(in crate::service) fn may_monitor(&self) -> ServiceResult<()> {
        Ok(self.principal.may_monitor(What::AllTopics)?)
    }

    pub(in crate::service) fn may_administer(&self) -> ServiceResult<()> {
        self.require(Action::Manage, What::Cluster)
    }

    /// Returns the topics of an image that the caller may see in list responses.
    pub(crate) fn listed_topics<'a>(
        &self,
        image: &'a Image,
        internal: bool,
    ) -> impl Iterator<Item = (TopicId, &'a TopicEntry)> {
        let all = image.topics.iter().map(|(id, entry)| (*id, &**entry));
        all.filter(move |(_, entry)| {
            (internal || !entry.name.is_internal()) && self.lists_topic(entry.name.as_str())
        })
    }

    /// Returns whether the caller may see a topic in list responses.
    pub(in crate::service) fn lists_topic(&self, topic: &str) -> bool {
        self.principal.sees(topic)
    }

    /// Returns whether the caller may see a group in list responses.
    pub(in crate::service) fn lists_group(&self, group: &str) -> bool {
        self.principal.monitors_group(group)
    }

    /// Returns whether the caller may see a transactional id in list responses.
    pub(in crate::service) fn lists_transaction(&self, id: &str) -> bool {
        let holds =
            |permission: &Permission| self.principal.holds(*permission, What::Transaction(id));
        Permission::ALL.iter().any(holds) || self.principal.monitors()
    }

    fn sees_topic(&self, topic: TopicId, image: &Image) -> bool {
        image
            .topics
            .get(&topic)
            .is_some_and(|entry| self.lists_topic(entry.name.as_str()))
    }

    /// Removes the topics and groups that the caller may not see from a transaction's participants.
    pub(in crate::service) fn hide_unseen_participants(
        &self,
        participants: &mut Participants,
        image: &Image,
    ) {
        participants
            .topics
            .retain(|topic, _| self.sees_topic(*topic, image));
        participants
            .groups
            .retain(|group| self.lists_group(group.as_str()));
    }

    /// Removes the topics that the caller may not see from a group's description.
    pub(in crate::service) fn hide_unseen(&self, group: &mut GroupDescription, image: &Image) {
        let sees = |topic: &TopicId| self.sees_topic(*topic, image);
        let is_consumer = group
            .summary
            .as_ref()
            .is_some_and(|summary| summary.kind == CONSUMER);
        let hides_bytes = is_consumer
            && !group
                .members
                .iter()
                .flat_map(|member| &member.assigned)
                .all(|(topic, _)| sees(topic));
        for details in group
            .members
            .iter_mut()
            .filter_map(|member| member.details.as_mut())
        {
            details.topics.retain(sees);
            details.target.retain(|(topic, _)| sees(topic));
            if hides_bytes || !details.subscribed.iter().all(|name| self.lists_topic(name)) {
                details.opaque = None;
                details.subscribed.clear();
            }
            if let Some((_, subscription)) = &mut details.subscriber {
                subscription.names.retain(|name| self.lists_topic(name));
            }
        }
        group.pending.retain(|(topic, _)| sees(topic));
        group.committed.retain(|(topic, ..)| sees(topic));
        group
            .working_on
            .retain(|working_on| sees(&working_on.topic));
        group
            .members
            .iter_mut()
            .for_each(|member| member.assigned.retain(|(topic, _)| sees(topic)));
    }
}
