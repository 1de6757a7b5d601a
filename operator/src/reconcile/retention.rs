//! Decides which groups the names in `retention.groups` mean.
//!
//! A group keeps its name when its namespace gets another prefix, so one declared name can stand
//! for several groups. It means the group of the Subscription with that name, and otherwise the one
//! that the topic already waits for. A group that uses the topic is never replaced.

use super::Pass;
use crate::crd::subscription::Subscription;
use crate::tenancy::prefixed;
use pubsub_core::ids::GroupId;
use pubsub_core::selector::Selector;
use pubsub_core::wire::admin::TopicDescription;
use std::collections::{BTreeMap, BTreeSet};

/// What the status of a Subscription says. A refused one has no topics.
#[derive(Debug)]
struct Subscriber {
    group: String,
    topics: Option<Selector>,
}

/// The groups of all Subscriptions, by namespace and declared name.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Subscribers(BTreeMap<(String, String), Vec<Subscriber>>);

impl Subscribers {
    pub(crate) fn of<'a>(objects: impl Iterator<Item = &'a Subscription>) -> Self {
        let mut all = Self::default();
        for object in objects {
            if let Some(namespace) = &object.metadata.namespace
                && let Some(status) = &object.status
                && let Some(group) = status.group.clone()
                && group.ends_with(object.group())
            {
                let topics = status.topic_name.as_ref().and_then(|it| it.parse().ok());
                let key = (namespace.clone(), object.group().to_owned());
                all.0
                    .entry(key)
                    .or_default()
                    .push(Subscriber { group, topics });
            }
        }
        all
    }
}

impl Pass<'_> {
    /// Returns the groups that an existing topic must wait for.
    pub(super) async fn retention_groups(&self, topic: &TopicDescription) -> BTreeSet<GroupId> {
        let existing = topic.config.retention_groups();
        let existing: BTreeSet<&str> = existing.iter().map(GroupId::as_str).collect();

        let mut groups = BTreeSet::new();
        for name in &self.topic.spec.retention.groups {
            let meant = self.groups_named(name, &existing).await;
            // The plan refuses a spec with an invalid name.
            groups.extend(
                meant
                    .into_iter()
                    .filter_map(|it| GroupId::try_from(it).ok()),
            );
        }
        groups
    }

    async fn groups_named(&self, name: &str, existing: &BTreeSet<&str>) -> BTreeSet<String> {
        let tenancy = &self.job.tenancy;
        let current = prefixed(tenancy.prefix(&self.me.namespace), name);
        let all = self.context.subscribers.borrow().clone();
        let key = (self.me.namespace.clone(), name.to_owned());
        let subscribers = all.as_ref().and_then(|all| all.0.get(&key));

        let mut held = BTreeSet::from([name.to_owned(), current.clone()]);
        held.extend(self.job.prefixes.iter().map(|it| prefixed(it, name)));
        let mut meant = BTreeSet::new();
        for Subscriber { group, topics } in subscribers.into_iter().flatten() {
            held.insert(group.clone());
            if topics
                .as_ref()
                .is_some_and(|it| it.rank(&self.name).is_some())
            {
                meant.insert(group.clone());
            }
        }
        held.retain(|group| existing.contains(group.as_str()) && !meant.contains(group));

        let is_subscribed = !meant.is_empty();
        for group in held {
            if !is_subscribed || self.may_use_topic(&group).await {
                meant.insert(group);
            }
        }
        // On a tenant's topic, only a Subscription shows that a group without the prefix is meant.
        let is_tenants = tenancy.is_own_topic(&self.me.namespace, &self.name);
        if meant.is_empty() || (is_tenants && all.is_some() && !is_subscribed) {
            meant.insert(current);
        }

        // Until the Subscriptions are listed, any of these may be the group of one.
        if all.is_none() && tenancy.is_enabled() {
            let similar = existing.iter().filter(|group| group.ends_with(name));
            meant.extend(similar.map(|group| (*group).to_owned()));
        }
        meant
    }

    async fn may_use_topic(&self, group: &str) -> bool {
        match self.context.brokers.group(group).await {
            Ok(Some(found)) => {
                !found.members.is_empty()
                    || found.work.iter().any(|work| work.topic == self.name)
                    || found.partitions.iter().any(|it| it.topic == self.name)
            }
            Ok(None) => false,
            Err(_) => true,
        }
    }
}
