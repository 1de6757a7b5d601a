//! Deletes the records that all of a topic's `retention_groups` have finished.

use super::POLL_INTERVAL;
use super::held::Trimmer;
use crate::cluster::broker::Broker;
use crate::service::Service;
use crate::service::groups::retention::confirmed_offsets;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, GroupId, TopicId, TopicPartition};
use pubsub_core::mirror::Mode;
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::retention::ConfirmedOffsets;
use std::collections::BTreeSet;

/// A topic with retention groups, and those of its partitions that this broker leads.
struct LedTopic {
    id: TopicId,
    groups: BTreeSet<GroupId>,
    partitions: Vec<TopicPartition>,
}

/// Trims logs until the future is dropped.
pub(super) async fn run(service: &Service) {
    let broker = service.cluster_layer();
    let mut images = broker.images();
    let mut topics = Vec::new();
    images.mark_changed();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if images.has_changed().unwrap_or(false) {
            let image = images.borrow_and_update().clone();
            topics = image
                .map(|image| led_topics(&image, broker.id()))
                .unwrap_or_default();
        }

        let confirmed = confirmed_offsets(service, groups_to_ask(broker, &topics)).await;
        let mut trimmer = Trimmer::new(service);
        for topic in &topics {
            trim(&mut trimmer, topic, &confirmed).await;
        }
    }
}

fn led_topics(image: &Image, me: BrokerId) -> Vec<LedTopic> {
    let mut topics = Vec::new();
    for (id, topic) in &image.topics {
        let groups = topic.config.retention_groups.clone();
        if groups.is_empty() || topic.mirroring.mode == Mode::Mirror {
            continue;
        }

        let partitions = (0..)
            .zip(&topic.partitions)
            .filter(|(_, entry)| entry.leader == Some(me))
            .map(|(partition, _)| TopicPartition {
                topic: *id,
                partition,
            });
        topics.push(LedTopic {
            id: *id,
            groups,
            partitions: partitions.collect(),
        });
    }
    topics
}

/// Returns the retention groups of the topics that have records on this leader.
fn groups_to_ask(broker: &Broker, topics: &[LedTopic]) -> BTreeSet<GroupId> {
    let has_records = |partition: &TopicPartition| {
        leader_view(broker, *partition).is_some_and(|view| view.log_start < view.high_watermark)
    };
    topics
        .iter()
        .filter(|topic| topic.partitions.iter().any(has_records))
        .flat_map(|topic| topic.groups.iter().cloned())
        .collect()
}

async fn trim(trimmer: &mut Trimmer<'_>, topic: &LedTopic, confirmed: &ConfirmedOffsets) {
    let broker = trimmer.broker();

    // A group may have been added while the coordinators were being asked.
    let Some(image) = broker.image() else {
        return;
    };
    let current = image.topics.get(&topic.id);
    if current.is_none_or(|current| current.config.retention_groups != topic.groups) {
        return;
    }

    for &partition in &topic.partitions {
        let entry = image.partition(partition);
        if !entry.is_some_and(|entry| confirmed.have_followed(&topic.groups, &entry.losses)) {
            continue;
        }

        let Some(view) = leader_view(broker, partition) else {
            continue;
        };
        let end = confirmed.deletable_end(
            &topic.groups,
            partition,
            view.high_watermark,
            view.last_stable(),
        );
        if let Some(end) = end.filter(|end| *end > view.log_start) {
            trimmer.trim(partition, view.leader_epoch, end).await;
        }
    }
}

fn leader_view(broker: &Broker, partition: TopicPartition) -> Option<ReplicaView> {
    let view = broker.view(partition)?.borrow().clone();
    (view.role == Role::Leader).then_some(view)
}
