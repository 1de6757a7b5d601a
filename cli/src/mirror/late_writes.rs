//! Finds writes that reached Kafka after a planned promotion, because Kafka cannot be frozen.
//!
//! The promotion stores the copied end of each partition, so the check can be repeated at any time.
//! Kafka's ends include the records of open transactions.

use super::cluster::Cluster;
use super::content::SourceTopic;
use super::source::Source;
use crate::exit::Failure;
use pubsub_core::ids::{Offset, TopicName};
use pubsub_core::mirror::wire::{ITEMS_MAX, Position};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// How many partitions the error names. It only counts the others.
const PARTITIONS_NAMED_MAX: usize = 20;

/// The offsets of a partition that only the source has.
pub(super) struct Missing {
    topic: TopicName,
    partition: u32,
    /// Never empty.
    offsets: Range<Offset>,
}

impl Missing {
    fn describe(&self) -> String {
        let (first, last) = (self.offsets.start, self.offsets.end - 1);
        let place = format!("topic {}, partition {}", self.topic, self.partition);
        if first == last {
            format!("{place}, offset {first}")
        } else {
            format!("{place}, offsets {first} to {last}")
        }
    }
}

/// Fails unless Kafka's logs of the promoted topics still end where their copies did.
pub(super) async fn check(
    source: &Source,
    target: &Cluster,
    promoted: &BTreeSet<TopicName>,
) -> Result<(), Failure> {
    let missing = find(source, target, promoted).await;
    let missing = missing.map_err(|failure| {
        failure
            .about("the topics are writable, but Kafka was not checked for later writes")
            .hint("run the command again")
    })?;
    if missing.is_empty() {
        return Ok(());
    }

    let text = format!(
        "Kafka accepted writes after the promotion, and they were not copied: {}",
        describe(&missing)
    );
    Err(Failure::local(text).hint(
        "the topics are writable. Stop the producers that still use Kafka, and publish their last \
         records again",
    ))
}

async fn find(
    source: &Source,
    target: &Cluster,
    promoted: &BTreeSet<TopicName>,
) -> Result<Vec<Missing>, Failure> {
    // A forced promotion stores no ends, so its topics cannot be checked.
    let listed = target.list(false).await?.topics.into_iter();
    let copied: BTreeMap<TopicName, Vec<Offset>> = listed
        .filter(|it| promoted.contains(&it.name) && !it.copied_ends.is_empty())
        .map(|it| (it.name, it.copied_ends))
        .collect();

    let sources = source.topics().await.map_err(Failure::of_source)?.topics;
    beyond(source, &sources, &copied).await
}

/// Compares the source's log ends with the copied ones, also in partitions that were added since.
pub(super) async fn beyond(
    source: &Source,
    sources: &[SourceTopic],
    copied: &BTreeMap<TopicName, Vec<Offset>>,
) -> Result<Vec<Missing>, Failure> {
    let positions: Vec<Position> = sources
        .iter()
        .filter(|it| copied.contains_key(&it.name))
        .flat_map(|it| Position::starts(&it.name, Some(it.id.as_str()), 0..it.settings.partitions))
        .collect();

    let mut missing = Vec::new();
    for some in positions.chunks(ITEMS_MAX) {
        let ends = source.ends(some.to_vec()).await;
        for (position, end) in some.iter().zip(ends.map_err(Failure::of_source)?) {
            let place = format!("{}/{}", position.topic, position.partition);
            let end = end.map_err(|why| Failure::local(why).about(&place).of_source())?;
            missing.extend(missing_at(position, &copied[&position.topic], end.offset));
        }
    }
    Ok(missing)
}

/// Returns what the copy lacks of a partition that ends at `end` in Kafka.
fn missing_at(position: &Position, copied_ends: &[Offset], end: Offset) -> Option<Missing> {
    let index = usize::try_from(position.partition).ok()?;
    let start = copied_ends.get(index).copied().unwrap_or(0);
    (start < end).then(|| Missing {
        topic: position.topic.clone(),
        partition: position.partition,
        offsets: start..end,
    })
}

pub(super) fn describe(missing: &[Missing]) -> String {
    let named = missing.iter().take(PARTITIONS_NAMED_MAX);
    let mut parts: Vec<String> = named.map(Missing::describe).collect();

    let rest = missing.len() - parts.len();
    if rest > 0 {
        parts.push(format!("and {rest} more partition(s)"));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(copied_ends: &[Offset], kafka_ends: &[Offset]) -> String {
        let topic: TopicName = "orders".try_into().unwrap();
        let count = u32::try_from(kafka_ends.len()).unwrap();
        let missing: Vec<Missing> = Position::starts(&topic, None, 0..count)
            .iter()
            .zip(kafka_ends)
            .filter_map(|(position, end)| missing_at(position, copied_ends, *end))
            .collect();
        describe(&missing)
    }

    #[test]
    fn a_partition_that_shrank_does_not_hide_one_that_grew() {
        assert_eq!(
            described(&[9, 5, 4], &[2, 5, 7]),
            "topic orders, partition 2, offsets 4 to 6"
        );
    }

    #[test]
    fn every_record_of_an_added_partition_is_missing() {
        assert_eq!(
            described(&[5], &[5, 0, 1]),
            "topic orders, partition 2, offset 0"
        );
    }

    #[test]
    fn a_long_list_ends_with_the_number_of_other_partitions() {
        let text = described(&[0], &[1; PARTITIONS_NAMED_MAX + 3]);

        assert_eq!(text.matches("topic orders").count(), PARTITIONS_NAMED_MAX);
        assert!(text.ends_with("; and 3 more partition(s)"), "{text}");
    }
}
