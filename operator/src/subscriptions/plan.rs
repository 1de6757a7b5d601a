//! Builds the broker requests for a `Subscription`, and interprets the responses. This module does
//! no IO.

use super::earlier::Earlier;
use super::names::{self, Known};
use super::selected::{self, Selected};
use super::status::{Group, Progress, QueueState};
use crate::controller::objects::Key;
use crate::crd::subscription::{Subscription, delay_ms};
use crate::tenancy::Tenancy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pubsub_client::transport::CallError;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::wire::admin::{GroupStatus, TopicDescription};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::{WorkSettings, WorkStatus};
use std::collections::BTreeMap;

/// The state that a `Subscription` object's spec requests, converted to the names and settings that
/// the brokers' API uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) group: Group,
    pub(super) earlier: Earlier,
    /// Whether the object's group or topics have other names on the brokers than before, although
    /// its spec is the same.
    pub(super) is_renamed: bool,
    /// All work queue settings of the group for the topic. A setting that the spec omits is reset
    /// to its default. The exception is `paused`, which stays unchanged if the spec omits it.
    pub(super) settings: WorkSettings,
    /// How many partitions the topic has.
    pub(super) partitions: usize,
    /// Set if the spec has a pattern or a list of topics.
    pub(super) selected: Option<Selected>,
}

/// Only `Subscription` objects with equal scopes can conflict. The fields are the object's
/// namespace, the Topic's namespace and the group.
type Scope = (String, Option<String>, String);

/// An object's creation time and name. The lower value has priority.
type Seniority = (Option<Time>, String);

/// Decides which `Subscription` may configure a pair of group and topic.
///
/// If several objects can select the same pair, the oldest wins. Among objects created in the same
/// second, the lowest name wins. Objects in different namespaces never compete. Even if they share
/// a topic, their groups have different prefixes.
#[derive(Debug, Default)]
pub(super) struct Firsts(BTreeMap<Scope, BTreeMap<Seniority, String>>);

fn scope(object: &Subscription, group: &Group) -> Scope {
    let other = names::other_namespace(object).map(str::to_owned);
    (Key::of(object).namespace, other, group.name.clone())
}

fn seniority(object: &Subscription) -> Seniority {
    let created = object.metadata.creation_timestamp.clone();
    (created, Key::of(object).name)
}

impl Firsts {
    /// Collects the `spec.topic` of each of `objects`. The caller must omit objects that are being
    /// deleted.
    pub(super) fn of<'a>(
        objects: impl Iterator<Item = &'a Subscription>,
        tenancy: &Tenancy,
    ) -> Self {
        let mut firsts = Self::default();
        for object in objects {
            if let Ok(group) = names::group(object, tenancy) {
                let topics = firsts.0.entry(scope(object, &group)).or_default();
                topics.insert(seniority(object), object.spec.topic.clone());
            }
        }
        firsts
    }

    /// Returns the name of a `Subscription` that has priority over `object`, has the same group,
    /// and can select one of the same topics. Returns `None` if there is no such object.
    fn before(&self, object: &Subscription, group: &Group, known: &Known) -> Option<&str> {
        // Only Topics of the object's own namespace can be selected by a pattern or a list.
        let is_local = names::other_namespace(object).is_none();
        let conflicts = |topic: &str| {
            topic == object.spec.topic || (is_local && selected::overlaps(object, topic, known))
        };

        let topics = self.0.get(&scope(object, group))?;
        let mut older = topics.range(..seniority(object));
        let ((_, name), _) = older.find(|(_, topic)| conflicts(topic.as_str()))?;
        Some(name.as_str())
    }
}

/// Returns the settings to apply for an object, or why none are applied.
pub(super) fn plan(
    object: &Subscription,
    firsts: &Firsts,
    known: &Known,
) -> Result<Wanted, QueueState> {
    let spec = &object.spec;
    let group = names::group(object, &known.tenancy)?;
    if let Some(first) = firsts.before(object, &group, known) {
        let text = format!(
            "the older Subscription {first} already configures {} on a topic that {} selects: delete one of the two, or specify another group",
            group.name, spec.topic
        );
        return Err(QueueState::Refused("GroupConflict", text));
    }
    let selected = Selected::of(object, known)?;
    let (topic, partitions) = match &selected {
        Some(selected) => (selected.selector.to_string(), 0),
        None => {
            let topic = known.source(object)?;
            (topic.name.clone(), topic.partition_count)
        }
    };
    let dead_letters = spec
        .dead_letter_topic
        .as_deref()
        .map(|name| known.own_topic(object, name))
        .transpose()?;
    let mut settings = spec.settings(topic).map_err(rejected)?;
    let dead_letter_topic = dead_letters.map(|topic| topic.name.clone());
    settings.dead_letter_topic = Some(dead_letter_topic.unwrap_or_default());
    settings.dead_letter_retention_ms = dead_letter_retention_ms(object)?;
    // Brokers that know selectors know all settings.
    if selected.is_none() {
        settings = settings.without_new_defaults();
    }
    settings.paused = spec.paused;

    let mut earlier = Earlier::of(object, known, &settings.topic, selected.as_ref());
    earlier
        .groups
        .retain(|it| *it == group || firsts.before(object, it, known).is_none());
    let is_renamed = object.status.as_ref().is_some_and(|status| {
        status.observed_generation == object.metadata.generation
            && status.group_prefix.is_some()
            && !earlier.groups.is_empty()
            && status.topic_name.as_ref() != Some(&settings.topic)
    });
    Ok(Wanted {
        is_renamed,
        group,
        earlier,
        partitions,
        selected,
        settings,
    })
}

/// Returns the retention that an object sets for its dead-letter topic.
fn dead_letter_retention_ms(object: &Subscription) -> Result<Option<u64>, QueueState> {
    let Some(text) = &object.spec.dead_letter_retention else {
        return Ok(None);
    };

    if object.spec.dead_letter_topic.is_some() {
        let text = "with deadLetterTopic, set the retention in that Topic instead of \
            deadLetterRetention";
        return Err(rejected(text.to_owned()));
    }
    // The operator is an administrator, so the brokers would not stop a mere reader.
    if let Some(other) = names::other_namespace(object) {
        let text = format!(
            "deadLetterRetention would change a dead-letter topic of namespace {other}: set \
             deadLetterTopic to a Topic of your own, and set the retention there"
        );
        return Err(QueueState::Refused("NotGranted", text));
    }
    delay_ms("deadLetterRetention", text)
        .map(Some)
        .map_err(rejected)
}

fn rejected(text: String) -> QueueState {
    QueueState::Refused("RejectedByBroker", text)
}

/// Returns whether settings give one of a group's queues fewer jobs, or its dead letters less time.
pub(super) fn narrows(settings: &WorkSettings, group: Option<&GroupStatus>) -> bool {
    let mut queues = group.into_iter().flat_map(|group| &group.work);
    queues.any(|queue| {
        let mut filter = settings.filter.iter().flatten();
        let retention = settings.dead_letter_retention_ms;
        filter.any(|condition| !queue.filter.contains(condition))
            || (settings.dead_letters.is_some_and(|it| it.is_own()) && !queue.dead_letters.is_own())
            || retention.is_some_and(|ms| ms != queue.dead_letter_retention_ms.unwrap_or(0))
    })
}

impl Wanted {
    /// Returns the status of the group's work queue on the topic, if the queue's settings match the
    /// spec.
    pub(super) fn met_by(&self, group: Option<&GroupStatus>) -> Option<WorkStatus> {
        let wanted = &self.settings;
        let found = group?.work.iter().find(|work| work.topic == wanted.topic)?;
        let usual = format!("{}{DEAD_LETTERS}", wanted.topic);
        let dead_letters = wanted
            .dead_letter_topic
            .clone()
            .filter(|name| !name.is_empty())
            .unwrap_or(usual);
        let mut same = WorkSettings::from(found.clone());
        same.dead_letter_topic.clone_from(&wanted.dead_letter_topic);
        // Compare `paused` only if the spec sets it. An administrator may have paused the group by
        // hand in an emergency, and a spec that omits the field must not resume the group.
        same.paused = wanted.paused.map(|_| found.paused);
        same.dead_letter_retention_ms = wanted
            .dead_letter_retention_ms
            .and(found.dead_letter_retention_ms);
        (same == *wanted && found.dead_letter_topic == dead_letters).then(|| found.clone())
    }

    /// Returns the request that applies the settings to `group`.
    ///
    /// Older brokers reject requests that contain settings from newer releases. The request
    /// therefore includes such a setting only if the spec or the group's current state has a
    /// non-default value for it.
    pub(super) fn request(&self, group: Option<&GroupStatus>) -> WorkSettings {
        let mut request = self.settings.clone();
        let mut work = group.into_iter().flat_map(|group| &group.work);
        if let Some(found) = work.find(|work| work.topic == request.topic) {
            request.reset_omitted(found);
            // A spec that omits `paused` must not resume the queue.
            request.paused = self.settings.paused;
        }
        request
    }

    /// Returns whether the end offsets of the topic's partitions must be fetched to count the
    /// group's unfinished records. They are needed if the group lacks a committed offset in any
    /// partition.
    pub(super) fn needs_ends(&self, group: Option<&GroupStatus>) -> bool {
        let known = group.into_iter().flat_map(|group| &group.partitions);
        let known = known
            .filter(|partition| partition.topic == self.settings.topic)
            .count();
        known < self.partitions
    }

    /// Returns the group's progress. `ends` is the topic with its partitions' end offsets, if they
    /// were requested.
    pub(super) fn progress(
        &self,
        group: Option<&GroupStatus>,
        work: WorkStatus,
        ends: Option<&TopicDescription>,
    ) -> QueueState {
        let topic = &self.settings.topic;
        let polled = group
            .into_iter()
            .flat_map(|group| &group.members)
            .flat_map(|member| &member.assigned);
        let is_polled = polled.into_iter().any(|assigned| assigned.topic == *topic);
        let unfinished = |partition: u32| {
            let mut known = group.into_iter().flat_map(|group| &group.partitions);
            if let Some(known) =
                known.find(|known| known.topic == *topic && known.partition == partition)
            {
                return known.lag;
            }
            let end = ends?.partitions.iter().find(|end| end.id == partition)?;
            Some(end.high_watermark?.saturating_sub(end.log_start?))
        };
        let partitions = 0..u32::try_from(self.partitions).unwrap_or(u32::MAX);
        let progress = Progress {
            unfinished: partitions.map(unfinished).sum(),
            group: self.group.clone(),
            topic: work.topic,
            dead_letter_topic: work.dead_letter_topic,
            paused: work.paused,
            blocked: work.blocked,
            warnings: work.warnings,
            out: work.out,
            retries: work.retries,
            waiting_workers: work.waiting_workers,
            filtered: work.filtered,
            skipped_dead_letters: work.skipped_dead_letters,
        };
        if is_polled {
            QueueState::Polled(progress)
        } else {
            QueueState::Taking(progress)
        }
    }
}

/// Converts the error of a failed broker request to the outcome that is reported in the
/// `Subscription` object's status.
pub(super) fn failed(error: &CallError) -> QueueState {
    // The message omits details such as the number of attempts, because every change of the message
    // would cause a status write.
    let away = "the brokers do not respond for this group: check `kubectl get pods`, and if they are running, the operator's log";
    let Some(problem) = error.problem() else {
        return QueueState::Unknown("BrokersUnreachable", away.to_owned());
    };
    match problem.code() {
        ProblemCode::TopicNotFound => {
            let text =
                "the topic no longer exists on the brokers; wait until its Topic is ready again";
            QueueState::Refused("TopicMissing", text.to_owned())
        }
        ProblemCode::TopicReadOnly => {
            let text = "the topic is a mirror or is frozen, and its queue differs from the spec: apply the same spec to the cluster that accepts writes";
            QueueState::Refused("ReadOnly", text.to_owned())
        }
        // An older broker that does not know the request returns `MethodNotAllowed` or
        // `RouteNotFound`. A newer broker returns `Unsupported` while the cluster still has older
        // brokers.
        ProblemCode::MethodNotAllowed | ProblemCode::RouteNotFound | ProblemCode::Unsupported => {
            let text = "a broker of an older release does not support these settings: upgrade all brokers and wait ten minutes";
            QueueState::Refused("OlderBroker", text.to_owned())
        }
        _ => rejected(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
