//! The headers of dead letters, and the topics in which they take effect.
//!
//! Workers often copy a record's headers to the records that they publish, so dead-letter headers
//! also appear in unrelated topics. Brokers therefore honor these headers in only two topics:
//!
//! - The topic in which the job failed, which the headers name. Releases before 0.6.0 redrove a dead
//!   letter by publishing a *copy* there, which other groups' queues skip.
//! - That topic's dead-letter topic.
//!
//! A worker can also publish a follow-up job to the first of these, with the headers of a redriven
//! job. Each copy therefore has a *mark*, which is derived from the producer of the copy's batch.
//! No client publishes as that producer, so the mark is invalid in any other record (W4). A backup
//! omits producers, so it replaces the mark by one that is derived from the copy's partition and
//! offset, which a restore keeps.

pub use pubsub_api::work::DeadLetterMode;

use crate::access::DEAD_LETTERS;
use crate::control::image::TopicEntry;
use crate::ids::{GroupId, Offset, TopicName, TopicPartition};
use crate::record::Producer;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

/// The header that names the group in which the job failed.
pub const GROUP_HEADER: &str = "dead-letter-group";
/// The header that names the topic in which the job failed.
pub const TOPIC_HEADER: &str = "dead-letter-topic";
/// The header with the id of the topic in which the job failed. A recreated or restored topic has
/// another id, and its offsets may hold other records.
pub const TOPIC_ID_HEADER: &str = "dead-letter-topic-id";
/// The header with the mark of a redriven job or copy. Dead letters do not have it.
pub const COPY_HEADER: &str = "dead-letter-copy";
/// The header that names the dead-letter topic. It is omitted if the dead-letter topic is the
/// default, `<topic>.dead`.
pub const DESTINATION_HEADER: &str = "dead-letter-destination";
/// The header with the partition of the job's record.
pub const PARTITION_HEADER: &str = "dead-letter-partition";
/// The header with the offset of the job's record.
pub const OFFSET_HEADER: &str = "dead-letter-offset";
/// The header with the number of attempts.
pub const ATTEMPTS_HEADER: &str = "dead-letter-attempts";
/// The header with the reason for the last failure.
pub const REASON_HEADER: &str = "dead-letter-reason";
/// The header with the time at which the job's record was published.
pub const PUBLISHED_HEADER: &str = "dead-letter-published-ms";
/// The header with the dead letter's id. If a retry writes the same dead letter twice, both records
/// have the same id. If a record fails a second time, for example after an offset reset, the new
/// dead letter has a different id.
pub const ID_HEADER: &str = "dead-letter-id";
/// The header that marks a dead letter whose original record was removed by compaction before it
/// could be copied.
pub const COMPACTED_HEADER: &str = "dead-letter-compacted";

fn text<'a>(headers: &'a Map<String, Value>, name: &str) -> Option<&'a str> {
    headers.get(name)?.as_str()
}

/// Returns whether a record with these headers is a dead letter, and `topic` is the dead-letter
/// topic to which it was written.
pub fn is_dead_letter_in(headers: &Map<String, Value>, topic: &TopicName) -> bool {
    let Some(origin) = text(headers, TOPIC_HEADER) else {
        return false;
    };
    topic.as_str().strip_suffix(DEAD_LETTERS) == Some(origin)
        || text(headers, DESTINATION_HEADER) == Some(topic.as_str())
}

/// Returns the mark of the copies in a batch of this producer.
pub fn copy_mark(producer: Producer) -> String {
    let input = [
        producer.id.as_bytes().as_slice(),
        &producer.epoch.to_le_bytes(),
    ]
    .concat();
    mark_of(&input)
}

/// Returns the mark that a backup gives to the copy at this partition and offset.
pub fn backup_mark(partition: u32, offset: Offset) -> String {
    mark_of(&[partition.to_le_bytes().as_slice(), &offset.to_le_bytes()].concat())
}

fn mark_of(input: &[u8]) -> String {
    let hash = Sha256::digest(input)
        .iter()
        .take(8)
        .fold(0, |all: u64, byte| all << 8 | u64::from(*byte));
    format!("{hash:016x}")
}

/// Returns whether a record's mark is valid, or `None` if it has no mark. `producer` is that of the
/// record's batch.
pub fn has_valid_mark(
    headers: &Map<String, Value>,
    producer: Option<Producer>,
    partition: u32,
    offset: Offset,
) -> Option<bool> {
    let mark = headers.get(COPY_HEADER)?;
    let matches_producer = producer.is_some_and(|producer| *mark == copy_mark(producer));
    Some(matches_producer || *mark == backup_mark(partition, offset))
}

/// Returns the offset of the failed job if a record of `place` is a copy that was redriven for
/// `group`, and that job is in the same partition of the same topic. `valid_mark` is the result of
/// [`has_valid_mark`].
pub fn original_offset(
    headers: &Map<String, Value>,
    valid_mark: Option<bool>,
    place: TopicPartition,
    group: &GroupId,
) -> Option<Offset> {
    let is_here = valid_mark?
        && text(headers, GROUP_HEADER)? == group.as_str()
        && text(headers, TOPIC_ID_HEADER)? == place.topic.0.to_string()
        && text(headers, PARTITION_HEADER)? == place.partition.to_string();
    text(headers, OFFSET_HEADER)
        .filter(|_| is_here)?
        .parse()
        .ok()
}

/// Returns which of `partitions` partitions receives the dead letter of a job from partition
/// `origin` of `topic`.
///
/// That is normally `origin`, wrapped around if there are fewer partitions. But if `topic` has
/// grown, one key has jobs in several partitions, and their copies must meet in one to stay in
/// order. A record does not store whether its key chose its partition, so this assumes that it did
/// if any partition count maps the key to `origin`.
pub fn partition_of_copy(
    topic: &TopicEntry,
    origin: u32,
    key: Option<&[u8]>,
    partitions: u32,
) -> u32 {
    let partitioner = topic.config.partitioner;
    let current = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let chose_origin = |key: &&[u8]| {
        let mut counts = (origin.saturating_add(1)..=current).rev();
        topic.grown && counts.any(|count| partitioner.partition(key, count) == origin)
    };

    let partitions = partitions.max(1);
    match key.filter(chose_origin) {
        Some(key) => partitioner.partition(key, partitions),
        None => origin % partitions,
    }
}

/// Returns whether a record of `topic` is a dead letter that belongs to a group other than `group`.
/// `valid_mark` is the result of [`has_valid_mark`]. A record without a mark counts as a copy: older
/// releases and users who republish a dead letter write such records.
///
/// `dead_letters_of` lists the topics that are known to use `topic` as their dead-letter topic. It
/// is needed for dead letters that older releases wrote, which lack `DESTINATION_HEADER`.
pub fn is_for_another_group(
    headers: &Map<String, Value>,
    valid_mark: Option<bool>,
    topic: &TopicName,
    dead_letters_of: &[TopicName],
    group: &GroupId,
) -> bool {
    let names = |name: &TopicName| text(headers, TOPIC_HEADER) == Some(name.as_str());
    let is_copy = || names(topic) && valid_mark != Some(false);
    text(headers, GROUP_HEADER).is_some_and(|owner| owner != group.as_str())
        && (is_copy() || is_dead_letter_in(headers, topic) || dead_letters_of.iter().any(names))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn the_headers_count_in_the_topic_that_they_name_and_its_dead_letter_topic() {
        let name = |text: &str| TopicName::try_from(text).unwrap();
        let own = GroupId::try_from("mailers").unwrap();
        let other = GroupId::try_from("alerts").unwrap();
        let mut headers = json!({GROUP_HEADER: "mailers", TOPIC_HEADER: "orders"})
            .as_object()
            .unwrap()
            .clone();
        assert!(!is_for_another_group(
            &headers,
            None,
            &name("failed"),
            &[],
            &other
        ));
        assert!(is_for_another_group(
            &headers,
            None,
            &name("failed"),
            &[name("orders")],
            &other
        ));
        headers.insert(DESTINATION_HEADER.to_owned(), json!("failed"));
        for (topic, reserved, dead) in [
            ("orders", true, false),
            ("orders.dead", true, true),
            ("failed", true, true),
            ("invoices", false, false),
            ("invoices.dead", false, false),
        ] {
            assert_eq!(
                is_for_another_group(&headers, None, &name(topic), &[], &other),
                reserved,
                "{topic}"
            );
            assert!(
                !is_for_another_group(&headers, None, &name(topic), &[], &own),
                "{topic}"
            );
            assert_eq!(is_dead_letter_in(&headers, &name(topic)), dead, "{topic}");
        }
    }
}
