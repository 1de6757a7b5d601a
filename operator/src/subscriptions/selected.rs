//! A `Subscription` whose `spec.topic` is a pattern or a list of topics. This module does no IO.

use super::names::{self, Known};
use super::status::{Group, Progress, QueueState};
use crate::controller::objects::Key;
use crate::crd::subscription::Subscription;
use crate::owner::Owner;
use crate::tenancy::prefixed;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::selector::Selector;
use pubsub_core::wire::admin::{GroupPartition, GroupStatus, TopicDescription};
use pubsub_core::wire::work::{WorkSettings, WorkStatus};
use std::collections::BTreeSet;

/// An object's selector, in the names that the brokers use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selected {
    pub(super) selector: Selector,
    /// The matching topics that `Topic` objects own.
    pub(super) topics: BTreeSet<String>,
    /// The namespace's other topics that a pattern matched under an earlier prefix.
    pub(super) matched_before: BTreeSet<String>,
}

impl Selected {
    /// Resolves an object's selector. Returns `None` if the object names one Topic.
    pub(super) fn of(object: &Subscription, known: &Known) -> Result<Option<Self>, QueueState> {
        let text = &object.spec.topic;
        if !Selector::is_meant(text) {
            return Ok(None);
        }
        if names::other_namespace(object).is_some() {
            return Err(not_granted(
                "topicNamespace cannot be combined with a pattern or a list of topics",
            ));
        }

        let items = text.split(',').map(|item| resolve(object, known, item));
        let items: Vec<String> = items.collect::<Result<_, _>>()?;
        let selector = items.join(",").parse::<Selector>();
        let selector = selector
            .map_err(|error| QueueState::Refused("RejectedByBroker", format!("topic: {error}")))?;

        // The operator is an administrator, so the brokers would not stop it.
        let namespace = Key::of(object).namespace;
        let mut topics = BTreeSet::new();
        let mut matched_before = BTreeSet::new();
        for (owner, topic) in &known.owned {
            if selector.rank(&topic.name).is_none() {
                if owner.namespace == namespace && was_matched(text, topic, known) {
                    matched_before.insert(topic.name.clone());
                }
                continue;
            }
            if owner.namespace != namespace {
                return Err(not_granted(
                    "the pattern matches a Topic of another namespace: use a narrower one",
                ));
            }
            topics.insert(topic.name.clone());
        }
        Ok(Some(Self {
            selector,
            topics,
            matched_before,
        }))
    }

    /// Returns whether the group has stored the selector with the `wanted` settings, and has a queue
    /// on each matching Topic. A topic gets its queue at the latest when a worker arrives, but an
    /// autoscaler starts that worker only once it sees the queue's lag.
    pub(super) fn is_met_by(&self, wanted: &WorkSettings, group: Option<&GroupStatus>) -> bool {
        let Some(group) = group else { return false };
        let Some(mut stored) = self.stored(group) else {
            return false;
        };
        stored.dead_letter_principal = None;
        stored.paused = wanted.paused.and(stored.paused);

        // A topic with offsets but no queue is read by consumers, and gets none.
        let queues = group.work.iter().map(|work| &work.topic);
        let mut covered: BTreeSet<&String> = queues.collect();
        covered.extend(group.partitions.iter().map(|place| &place.topic));
        covered.extend(group.work.iter().map(|work| &work.dead_letter_topic));
        covered.extend(&wanted.dead_letter_topic);
        stored == *wanted && self.topics.iter().all(|topic| covered.contains(topic))
    }

    fn stored(&self, group: &GroupStatus) -> Option<WorkSettings> {
        let mut all = group.selectors.iter();
        all.find(|stored| stored.topics == self.selector)?
            .settings()
            .ok()
    }

    /// Returns the group's progress, summed over its queues on the matching topics.
    pub(super) fn progress(
        &self,
        name: &Group,
        settings: &WorkSettings,
        group: Option<&GroupStatus>,
    ) -> Progress {
        let matches = |topic: &str| {
            self.selector.rank(topic).is_some() || self.matched_before.contains(topic)
        };
        let all = group.into_iter().flat_map(|group| &group.work);
        let queues: Vec<&WorkStatus> = all.filter(|work| matches(&work.topic)).collect();
        let sum =
            |count: fn(&WorkStatus) -> u64| -> u64 { queues.iter().copied().map(count).sum() };

        let worked_on: BTreeSet<&String> = queues.iter().map(|work| &work.topic).collect();
        let places = group.into_iter().flat_map(|group| &group.partitions);
        let (own, polled): (Vec<&GroupPartition>, Vec<&GroupPartition>) = places
            .filter(|place| matches(&place.topic))
            .partition(|place| worked_on.contains(&place.topic));

        let mut warnings: BTreeSet<String> = BTreeSet::new();
        warnings.extend(queues.iter().flat_map(|work| work.warnings.clone()));
        warnings.extend(polled.iter().map(|place| {
            let topic = &place.topic;
            format!("topic {topic} is left out, because the group reads it as a consumer group")
        }));
        let outside = worked_on
            .iter()
            .filter(|topic| self.matched_before.contains(**topic));
        warnings.extend(outside.map(|topic| {
            format!(
                "topic {topic} is older than the tenant's prefix, so no pattern selects it and its settings \
                 stay as they are: add its Topic to the list by name"
            )
        }));

        let named = settings.dead_letter_topic.clone();
        let stored = group.and_then(|group| self.stored(group));
        // A worker counts in every topic that it waits for.
        let waiting = queues.iter().map(|work| work.waiting_workers);
        Progress {
            group: name.clone(),
            topic: self.selector.to_string(),
            dead_letter_topic: named
                .filter(|name| !name.is_empty())
                .unwrap_or_else(|| format!("<topic>{DEAD_LETTERS}")),
            unfinished: own.iter().map(|place| place.lag).sum(),
            paused: stored.is_some_and(|stored| stored.paused == Some(true)),
            blocked: queues.iter().find_map(|work| work.blocked.clone()),
            warnings: warnings.into_iter().collect(),
            out: sum(|work| work.out),
            retries: sum(|work| work.retries),
            waiting_workers: waiting.max().unwrap_or_default(),
            filtered: sum(|work| work.filtered),
            skipped_dead_letters: sum(|work| work.skipped_dead_letters),
        }
    }
}

/// Returns whether a pattern in `spec.topic` matched a topic under the topic's earlier prefix.
fn was_matched(items: &str, topic: &TopicDescription, known: &Known) -> bool {
    let mut patterns = items.split(',').filter(|item| item.contains('*'));
    let rank = |pattern: &str| {
        let owner = Owner::read(topic.config.owner.as_ref()?)?;
        let selector: Selector = prefixed(&owner.prefix, pattern).parse().ok()?;
        selector.rank(&topic.name)
    };
    patterns.any(|pattern| !known.tenancy.has_tenant(&topic.name) && rank(pattern).is_some())
}

/// Returns the brokers' name for a Topic, or a pattern that stays inside the object's tenant.
fn resolve(object: &Subscription, known: &Known, item: &str) -> Result<String, QueueState> {
    if !item.contains('*') {
        return known.own_topic(object, item).map(|it| it.name.clone());
    }

    let namespace = Key::of(object).namespace;
    let prefix = known.tenancy.prefix(&namespace);
    if prefix.is_empty() && known.tenancy.is_enabled() {
        return Err(not_granted(
            "only a tenant can use a pattern, because it could match the topics of tenants",
        ));
    }
    Ok(prefixed(prefix, item))
}

/// Returns whether `topic`, the `spec.topic` of another object in the same namespace, can select a
/// topic that `object` selects too. Items that cannot be resolved select nothing.
pub(super) fn overlaps(object: &Subscription, topic: &str, known: &Known) -> bool {
    let selector = |text: &str| {
        let items = text.split(',');
        let items = items.filter_map(|item| resolve(object, known, item).ok());
        items.collect::<Vec<_>>().join(",").parse::<Selector>().ok()
    };
    let both = selector(&object.spec.topic).zip(selector(topic));
    both.is_some_and(|(own, other)| own.overlaps(&other))
}

fn not_granted(text: &str) -> QueueState {
    QueueState::Refused("NotGranted", text.to_owned())
}
