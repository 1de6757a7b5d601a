//! The headers of dead letters, and the topics in which they take effect.
//!
//! Workers often copy a record's headers to the records that they publish, so dead-letter headers
//! also appear in unrelated topics. Brokers therefore honor these headers in only two topics:
//!
//! - The topic in which the job failed, which the headers name. A redrive publishes the dead letter
//!   to that topic again.
//! - That topic's dead-letter topic.

pub use pubsub_api::work::DeadLetterMode;

use crate::access::DEAD_LETTERS;
use crate::ids::{GroupId, TopicName};
use serde_json::{Map, Value};

/// The header that names the group in which the job failed.
pub const GROUP_HEADER: &str = "dead-letter-group";
/// The header that names the topic in which the job failed.
pub const TOPIC_HEADER: &str = "dead-letter-topic";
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

/// Returns whether a record of `topic` is a dead letter that belongs to a group other than `group`.
///
/// `dead_letters_of` lists the topics that are known to use `topic` as their dead-letter topic. It
/// is needed for dead letters that older releases wrote, which lack `DESTINATION_HEADER`.
pub fn is_for_another_group(
    headers: &Map<String, Value>,
    topic: &TopicName,
    dead_letters_of: &[TopicName],
    group: &GroupId,
) -> bool {
    let names = |name: &TopicName| text(headers, TOPIC_HEADER) == Some(name.as_str());
    text(headers, GROUP_HEADER).is_some_and(|owner| owner != group.as_str())
        && (names(topic) || is_dead_letter_in(headers, topic) || dead_letters_of.iter().any(names))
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
            &name("failed"),
            &[],
            &other
        ));
        assert!(is_for_another_group(
            &headers,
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
                is_for_another_group(&headers, &name(topic), &[], &other),
                reserved,
                "{topic}"
            );
            assert!(
                !is_for_another_group(&headers, &name(topic), &[], &own),
                "{topic}"
            );
            assert_eq!(is_dead_letter_in(&headers, &name(topic)), dead, "{topic}");
        }
    }
}
