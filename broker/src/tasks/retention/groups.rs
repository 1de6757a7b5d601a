//! Deletes the records that are old enough, once all of their topic's `retention_groups` have
//! finished them.

use super::held::Trimmer;
use super::{Bounded, Limits, POLL_INTERVAL, age_limit, leader_view};
use crate::cluster::broker::Broker;
use crate::service::Service;
use crate::service::groups::retention::confirmed_offsets;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, GroupId, Offset, TopicId, TopicPartition};
use pubsub_core::mirror::Mode;
use pubsub_core::partition::ReplicaView;
use pubsub_core::retention::{ConfirmedOffsets, Rule};
use std::collections::{BTreeMap, BTreeSet};

/// A topic with retention groups and an age limit, and those of its partitions that this broker leads.
struct LedTopic {
    rule: Rule,
    logs: BTreeMap<TopicPartition, Bounded>,
}

type LedTopics = BTreeMap<TopicId, LedTopic>;

/// Trims logs until the future is dropped.
pub(super) async fn run(service: &Service) {
    let broker = service.cluster_layer();
    let mut images = broker.images();
    let mut topics = LedTopics::new();
    images.mark_changed();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if images.has_changed().unwrap_or(false) {
            let image = images.borrow_and_update().clone();
            topics = image
                .map(|image| led_topics(&image, broker.id(), topics))
                .unwrap_or_default();
        }

        let confirmed = confirmed_offsets(service, groups_to_ask(broker, &topics)).await;
        let mut trimmer = Trimmer::new(service);
        for topic in topics.values_mut() {
            trim(&mut trimmer, topic, &confirmed).await;
        }
    }
}

/// Returns the topics that this loop serves, carrying over the state of their logs from `known`.
fn led_topics(image: &Image, me: BrokerId, mut known: LedTopics) -> LedTopics {
    let mut topics = LedTopics::new();
    for (id, topic) in &image.topics {
        let rule = Rule::of(&topic.config);
        if rule.groups.is_empty() || rule.age_ms.is_none() || topic.mirroring.mode == Mode::Mirror {
            continue;
        }

        let limits = Limits {
            age_ms: age_limit(&rule),
            bytes: None,
        };
        let before = known.remove(id).filter(|before| before.rule == rule);
        let mut before = before.map(|before| before.logs).unwrap_or_default();

        let led = (0..)
            .zip(&topic.partitions)
            .filter(|(_, entry)| entry.leader == Some(me));
        let logs = led.map(|(partition, _)| {
            let at = TopicPartition {
                topic: *id,
                partition,
            };
            let log = before.remove(&at);
            (at, log.unwrap_or_else(|| Bounded::new(limits)))
        });
        let logs = logs.collect();
        topics.insert(*id, LedTopic { rule, logs });
    }
    topics
}

/// Returns the retention groups of the topics that have records on this leader.
fn groups_to_ask(broker: &Broker, topics: &LedTopics) -> BTreeSet<GroupId> {
    let has_records = |partition: &TopicPartition| {
        leader_view(broker, *partition).is_some_and(|view| view.log_start < view.high_watermark)
    };
    topics
        .values()
        .filter(|topic| topic.logs.keys().any(has_records))
        .flat_map(|topic| topic.rule.groups.iter().cloned())
        .collect()
}

async fn trim(trimmer: &mut Trimmer<'_>, topic: &mut LedTopic, confirmed: &ConfirmedOffsets) {
    let broker = trimmer.broker();
    for (&partition, log) in &mut topic.logs {
        let Some(view) = leader_view(broker, partition) else {
            continue;
        };
        let finished = finished_end(broker, &topic.rule, partition, &view, confirmed);
        let Some(finished) = finished.filter(|end| *end > view.log_start) else {
            continue;
        };

        if topic.rule.age_ms == Some(0) {
            trimmer.trim(partition, view.leader_epoch, finished).await;
        } else {
            let now_ms = crate::clock::deletion_ms();
            log.enforce(trimmer, partition, Some(finished), now_ms)
                .await;
        }
    }
}

/// Returns the offset below which the groups of `rule` have finished a partition. Returns `None` if
/// that is unknown, or if the topic's rule has changed while the coordinators were being asked.
pub(super) fn finished_end(
    broker: &Broker,
    rule: &Rule,
    partition: TopicPartition,
    view: &ReplicaView,
    confirmed: &ConfirmedOffsets,
) -> Option<Offset> {
    let image = broker.image()?;
    let is_current = Rule::of(&image.topics.get(&partition.topic)?.config) == *rule;
    if !is_current || !confirmed.have_followed(&rule.groups, &image.partition(partition)?.losses) {
        return None;
    }
    confirmed.deletable_end(
        &rule.groups,
        partition,
        view.high_watermark,
        view.last_stable(),
    )
}
