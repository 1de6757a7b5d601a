//! Finds writes that reached Kafka after a planned promotion, because Kafka cannot be frozen.
//!
//! The promotion stores the sum of a topic's log ends as the generation of its predecessor, so the
//! check can be repeated at any time. The ends include the records of open transactions.

use super::cluster::Cluster;
use super::source::Source;
use crate::exit::Failure;
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::wire::{ITEMS_MAX, Position};
use std::collections::{BTreeMap, BTreeSet};

/// Fails unless Kafka's logs of the promoted topics still end where their copies did.
pub(super) async fn check(
    source: &Source,
    target: &Cluster,
    promoted: &BTreeSet<TopicName>,
) -> Result<(), Failure> {
    let grown = grown_topics(source, target, promoted).await;
    let grown = grown.map_err(|failure| {
        failure
            .about("the topics are writable, but Kafka was not checked for later writes")
            .hint("run the command again")
    })?;
    if grown.is_empty() {
        return Ok(());
    }

    let text = format!(
        "Kafka accepted writes after the promotion, and they were not copied: {}",
        grown.join(", ")
    );
    Err(Failure::local(text).hint(
        "the topics are writable. Stop the producers that still use Kafka, and publish their last \
         records again",
    ))
}

/// Describes each topic that has grown.
async fn grown_topics(
    source: &Source,
    target: &Cluster,
    promoted: &BTreeSet<TopicName>,
) -> Result<Vec<String>, Failure> {
    let ends = end_sums(source, promoted).await;
    let ends = ends.map_err(Failure::of_source)?;

    let mut grown = Vec::new();
    for topic in target.list(false).await?.topics {
        // A forced promotion leaves no predecessor.
        if let Some(copied) = &topic.mirror.predecessor
            && let Some(sum) = ends.get(&topic.name)
            && *sum > copied.generation
        {
            let count = sum - copied.generation;
            grown.push(format!("{count} offset(s) of topic {}", topic.name));
        }
    }
    Ok(grown)
}

/// Returns the sum of each topic's log ends, including those of partitions that were added.
async fn end_sums(
    source: &Source,
    names: &BTreeSet<TopicName>,
) -> Result<BTreeMap<TopicName, u64>, Failure> {
    let listed = source.topics().await?.topics;
    let mut positions = Vec::new();
    for topic in listed.iter().filter(|it| names.contains(&it.name)) {
        positions.extend((0..topic.settings.partitions).map(|partition| Position {
            topic: topic.name.clone(),
            topic_id: Some(topic.id.clone()),
            partition,
            from: 0,
        }));
    }

    let mut sums = BTreeMap::<TopicName, u64>::new();
    for some in positions.chunks(ITEMS_MAX) {
        for (position, end) in some.iter().zip(source.ends(some.to_vec()).await?) {
            let place = format!("{}/{}", position.topic, position.partition);
            let end = end.map_err(|why| Failure::local(why).about(&place))?;
            let sum = sums.entry(position.topic.clone()).or_default();
            *sum = sum.saturating_add(end.offset);
        }
    }
    Ok(sums)
}
