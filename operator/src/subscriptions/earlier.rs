//! Finds the group that a `Subscription` had before its namespace got the current prefix. Only the
//! status records that group, and a restored object has no status. This module does no IO.
//!
//! Anybody with a grant may read a tenant's topics, so a queue on one of them does not make a group
//! the tenant's. The group also needs a queue on a topic from before the prefix.

use super::history::History;
use super::names::{self, Known};
use super::selected::Selected;
use super::status::Group;
use crate::controller::objects::Key;
use crate::crd::subscription::Subscription;
use crate::tenancy::Standing;
use pubsub_core::wire::admin::{GroupPartition, GroupStatus, TopicDescription};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The groups that an object may have had, and what one of them needs to be continued.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Earlier {
    pub(super) groups: Vec<Group>,
    /// The group that a new object would get. `None` if the object can have no other.
    new_group: Option<Group>,
    /// The topics that the object selects, or selected under an earlier prefix.
    topics: BTreeSet<String>,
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
        let topics = match selected {
            Some(selected) => &selected.topics | &selected.matched_before,
            None => [topic.to_owned()].into(),
        };
        Self {
            groups,
            new_group: Some(names::group_with(tenancy.prefix(&namespace), object)),
            topics,
            history,
        }
    }

    /// Returns the groups other than `own` that the object's declared name can mean.
    pub(super) fn namesakes(&self, own: &Group) -> Vec<Group> {
        let mut seen = BTreeSet::from([&own.name]);
        let all = self.groups.iter().chain(&self.new_group);
        all.filter(|it| seen.insert(&it.name)).cloned().collect()
    }

    fn has_queue(&self, group: &GroupStatus) -> bool {
        group.work.iter().any(|it| self.topics.contains(&it.topic))
    }

    fn can_continue(&self, group: &GroupStatus) -> bool {
        let mut queues = group.work.iter();
        self.groups.iter().any(|it| it.name == group.group_id)
            && self.has_queue(group)
            && queues.any(|work| self.history.topics.contains(&work.topic))
    }

    fn is_earlier(&self, group: &GroupStatus) -> bool {
        self.new_group
            .as_ref()
            .is_some_and(|new| new.name != group.group_id)
    }

    /// Returns whether a group has workers or committed offsets on one of the object's topics.
    pub(super) fn is_at_work(&self, group: &GroupStatus) -> bool {
        let mut places = group
            .partitions
            .iter()
            .filter(|it| self.topics.contains(&it.topic));
        let mut queues = group
            .work
            .iter()
            .filter(|it| self.topics.contains(&it.topic));
        places.any(|place| place.committed >= 0)
            || queues.any(|work| work.waiting_workers + work.out + work.retries > 0)
    }

    /// Returns the object's topics in which workers or retention have reduced a group's lag.
    pub(super) fn topics_with_reduced_lag<'a>(&self, group: &'a GroupStatus) -> BTreeSet<&'a str> {
        let places = group.partitions.iter();
        places
            .filter(|it| self.topics.contains(&it.topic) && it.lag < it.high_watermark)
            .map(|it| it.topic.as_str())
            .collect()
    }

    /// Returns whether the object leaves its `current` group for `other`.
    pub(super) fn prefers(&self, other: &GroupStatus, current: Option<&GroupStatus>) -> bool {
        let stays = |current: &GroupStatus| {
            let has_returned = self.is_earlier(current) && self.has_queue(current);
            self.is_at_work(current) || (has_returned && !self.is_at_work(other))
        };
        self.can_continue(other) && !current.is_some_and(stays)
    }

    /// Returns whether a group that the object leaves holds nothing but the object's settings.
    pub(super) fn is_disposable(&self, group: &GroupStatus, selector: &str) -> bool {
        let queues = group.work.iter().map(|work| &work.topic);
        let mut used = queues.chain(group.partitions.iter().map(|place| &place.topic));
        let selectors = group.selectors.iter();
        let mut patterns = selectors
            .flat_map(|stored| stored.topics.items())
            .filter(|item| item.contains('*'));

        !self.is_earlier(group)
            && group.members.is_empty()
            && used.all(|topic| self.topics.contains(topic))
            && patterns.all(|pattern| selector.split(',').any(|own| own == pattern))
    }

    /// Warns of the jobs that `namesakes` have on the object's topics, and if only the status links
    /// the object to its `own` group.
    pub(super) fn warnings(
        &self,
        own: Option<&GroupStatus>,
        namesakes: &[GroupStatus],
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(own) = own.filter(|it| self.is_earlier(it) && !self.can_continue(it)) {
            warnings.push(format!(
                "only this status shows that group {} belongs to this namespace: keep a copy of group and \
                 groupPrefix, so that an administrator can set them again after a restore",
                own.group_id
            ));
        }

        for other in namesakes {
            if self.can_continue(other) || (!self.is_earlier(other) && self.has_queue(other)) {
                warnings.push(format!(
                    "group {} has a queue here too, whose jobs are not counted, and for which \
                     retention.groups may wait: delete that group only if nobody needs its jobs",
                    other.group_id
                ));
            }
        }
        warnings
    }
}

/// Returns whether a partition of `topic` holds records that a group's lag does not count. The topic
/// must have been read after the group, so that newly deleted records do not look finished.
pub(super) fn lags_by_less_than_all(group: &GroupStatus, topic: &TopicDescription) -> bool {
    let finished = |place: &GroupPartition| {
        let ends = topic
            .partitions
            .iter()
            .find(|it| it.id == place.partition)?;
        let held = place.high_watermark?.checked_sub(ends.log_start?)?;
        held.checked_sub(place.lag?)
    };
    let places = group.partitions.iter().filter(|it| it.topic == topic.name);
    places.filter_map(finished).any(|count| count > 0)
}
