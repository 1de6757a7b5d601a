//! Finds the group that a `Subscription` had before its namespace got the current prefix. Only the
//! status records that group, and a restored object has no status. This module does no IO.
//!
//! Anybody with a grant may read a tenant's topics, so a queue on one of them does not make a group
//! the tenant's. The group also needs a queue on a topic from before the prefix.

use super::names::{self, Known};
use super::selected::Selected;
use super::status::Group;
use crate::brokers::has_started;
use crate::controller::objects::Key;
use crate::crd::subscription::Subscription;
use crate::owner::{Assignment, Owner};
use crate::tenancy::{Standing, Tenancy, prefixed};
use pubsub_core::wire::admin::{GroupStatus, TopicDescription};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The topics of a namespace that belong to no tenant, and the prefixes in their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    topics: BTreeSet<String>,
    prefixes: BTreeSet<String>,
}

impl History {
    pub(super) fn by_namespace(
        tenancy: &Tenancy,
        topics: &[TopicDescription],
    ) -> BTreeMap<String, Arc<Self>> {
        let mut all = BTreeMap::<String, Arc<Self>>::new();
        // A tenant can forge the owner of its topics.
        for topic in topics.iter().filter(|it| !tenancy.has_tenant(&it.name)) {
            let stored = topic.config.owner.as_ref();
            let Some(assignment) = stored.and_then(Assignment::read) else {
                continue;
            };

            let history = Arc::make_mut(all.entry(assignment.namespace).or_default());
            let prefix = stored.and_then(Owner::read).map(|owner| owner.prefix);
            history.topics.insert(topic.name.clone());
            history.prefixes.insert(String::new());
            history.prefixes.extend(prefix);
        }
        all
    }
}

/// The groups that an object may have had, and what one of them needs to be continued.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Earlier {
    pub(super) groups: Vec<Group>,
    /// The group that a new object would get. `None` if the object can have no other.
    new_group: Option<String>,
    /// The topics on which the operator gives the group a queue.
    configured: BTreeSet<String>,
    /// The topics that a pattern matched under an earlier prefix.
    matched_before: BTreeSet<String>,
    history: Arc<History>,
}

impl Earlier {
    /// `topic` is the object's topic on the brokers, unless it has `selected` several.
    pub(super) fn of(
        object: &Subscription,
        known: &Known,
        topic: &str,
        selected: Option<&Selected>,
    ) -> Self {
        let namespace = Key::of(object).namespace;
        let tenancy = &known.tenancy;
        if names::other_namespace(object).is_some()
            || tenancy.standing(&namespace) == Standing::Pending
        {
            return Self::default();
        }

        let history = known.histories.get(&namespace).cloned().unwrap_or_default();
        // No prefix comes last, because such a group is the most likely to be somebody else's.
        let prefixes = history.prefixes.iter().rev();
        let groups = prefixes
            .map(|prefix| names::group_with(prefix, object))
            .filter(|group| !tenancy.is_foreign_group(&namespace, &group.name))
            .collect();
        let (configured, matched_before) = match selected {
            Some(selected) => (selected.topics.clone(), selected.matched_before.clone()),
            None => ([topic.to_owned()].into(), BTreeSet::new()),
        };
        Self {
            groups,
            new_group: Some(prefixed(tenancy.prefix(&namespace), object.group())),
            configured,
            matched_before,
            history,
        }
    }

    fn selects(&self, topic: &str) -> bool {
        self.configured.contains(topic) || self.matched_before.contains(topic)
    }

    /// A restore creates each queue after its progress. Until it has created all, the object's
    /// settings could make the group skip restored records.
    fn has_queues(&self, group: &GroupStatus) -> bool {
        let queues: BTreeSet<&String> = group.work.iter().map(|work| &work.topic).collect();
        self.configured.iter().all(|topic| queues.contains(topic))
            && queues.iter().any(|topic| self.selects(topic))
    }

    fn can_continue(&self, group: &GroupStatus) -> bool {
        let mut queues = group.work.iter();
        self.groups.iter().any(|it| it.name == group.group_id)
            && self.has_queues(group)
            && queues.any(|work| self.history.topics.contains(&work.topic))
    }

    fn is_earlier(&self, group: &GroupStatus) -> bool {
        self.new_group
            .as_ref()
            .is_some_and(|new| *new != group.group_id)
    }

    /// Returns whether the group has all of the object's queues, and has started on one.
    pub(super) fn is_at_work(&self, group: &GroupStatus) -> bool {
        self.has_queues(group) && has_started(group, |topic| self.selects(topic))
    }

    /// Returns whether the object leaves `current`, which is not at work, for `other`.
    pub(super) fn prefers(&self, other: &GroupStatus, current: Option<&GroupStatus>) -> bool {
        let has_returned = current.is_some_and(|it| self.is_earlier(it) && self.has_queues(it));
        self.can_continue(other) && (self.is_at_work(other) || !has_returned)
    }

    /// Returns whether a group holds nothing but the settings of the object, which selects `topics`.
    pub(super) fn is_disposable(&self, group: &GroupStatus, topics: &str) -> bool {
        let queues = group.work.iter().map(|work| &work.topic);
        let mut used = queues.chain(group.partitions.iter().map(|place| &place.topic));
        let selectors = group.selectors.iter();
        let mut patterns = selectors
            .flat_map(|stored| stored.topics.items())
            .filter(|item| item.contains('*'));

        !has_started(group, |_| true)
            && used.all(|topic| self.selects(topic))
            && patterns.all(|pattern| topics.split(',').any(|own| own == pattern))
    }

    /// Returns a warning if only the status links the object to its group.
    pub(super) fn warning(&self, group: &GroupStatus) -> Option<String> {
        (self.is_earlier(group) && !self.can_continue(group)).then(|| {
            format!(
                "only this status shows that group {} belongs to this namespace: keep a copy of group and \
                 groupPrefix, so that an administrator can set them again after a restore",
                group.group_id
            )
        })
    }
}
