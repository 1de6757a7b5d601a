//! Where a message comes from. That determines its id, which it keeps as a dead letter.

use crate::group::work::dead_letters::{
    ATTEMPTS_HEADER, OFFSET_HEADER, PARTITION_HEADER, PUBLISHED_HEADER, TOPIC_HEADER,
    is_dead_letter_in,
};
use crate::ids::{Offset, TopicName};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The header of a dead letter whose job was itself a dead letter, or was redriven. It has the text
/// of that job's [`Origin`], which the other headers do not describe.
pub const ORIGIN_HEADER: &str = "AWS.origin";

/// Where a message was first stored. A redrive makes it a new message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub topic: String,
    pub partition: u32,
    pub offset: Offset,
    pub timestamp_ms: i64,
    /// How often it was received in earlier queues.
    pub receives: u32,
}

impl Origin {
    /// Returns the origin of a job of the queue `topic`, given its record's timestamp and headers.
    pub fn of(
        topic: &TopicName,
        (partition, offset): (u32, Offset),
        timestamp_ms: i64,
        headers: &Map<String, Value>,
    ) -> Self {
        let failed = is_dead_letter_in(headers, topic).then(|| Self::of_dead_letter(headers));
        failed.flatten().unwrap_or_else(|| Self {
            topic: topic.to_string(),
            partition,
            offset,
            timestamp_ms,
            receives: 0,
        })
    }

    fn of_dead_letter(headers: &Map<String, Value>) -> Option<Self> {
        let text = |name: &str| headers.get(name)?.as_str();
        let mut origin = match text(ORIGIN_HEADER) {
            Some(earlier) => serde_json::from_str(earlier).ok()?,
            None => Self {
                topic: text(TOPIC_HEADER)?.to_owned(),
                partition: text(PARTITION_HEADER)?.parse().ok()?,
                offset: text(OFFSET_HEADER)?.parse().ok()?,
                timestamp_ms: text(PUBLISHED_HEADER)?.parse().ok()?,
                receives: 0,
            },
        };
        let attempts: u32 = text(ATTEMPTS_HEADER)?.parse().ok()?;
        origin.receives = origin.receives.saturating_add(attempts);
        Some(origin)
    }
}
