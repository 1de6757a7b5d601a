//! Topics that are also queues of the Amazon SQS API, and the credentials for that API.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

/// The valid delays of a message, in seconds. All limits in this module are those of SQS.
pub const DELAY_SECONDS: RangeInclusive<u32> = 0..=900;
/// The valid waits of a receive, in seconds.
pub const WAIT_SECONDS: RangeInclusive<u32> = 0..=20;
/// The valid limits on a message's size, in bytes. The largest is the default.
pub const MESSAGE_BYTES: RangeInclusive<u32> = 1_024..=1 << 20;
const TAGS_MAX: usize = 50;
const TAG_NAME_CHARS: RangeInclusive<usize> = 1..=128;
const TAG_VALUE_CHARS_MAX: usize = 256;

/// Makes a topic an SQS queue. Its consumers are the workers of the group with the topic's name, which holds the visibility timeout and the redrive policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SqsQueue {
    /// `DelaySeconds`: the delay of the messages that SQS clients send, at most 900.
    #[serde(skip_serializing_if = "is_default")]
    pub delay_seconds: u32,
    /// `ReceiveMessageWaitTimeSeconds`: how long a receive waits by default, at most 20.
    #[serde(skip_serializing_if = "is_default")]
    pub receive_wait_seconds: u32,
    /// `MaximumMessageSize`, 1024 to 1048576 bytes; default 1048576.
    #[serde(skip_serializing_if = "is_default")]
    pub max_message_bytes: Option<u32>,
    /// Whether `VisibilityTimeout` is 0, which the group's `ack_wait_ms` cannot be.
    #[serde(skip_serializing_if = "is_default")]
    pub stays_visible: bool,
    /// `ContentBasedDeduplication` of a FIFO queue.
    #[serde(skip_serializing_if = "is_default")]
    pub content_based_deduplication: bool,
    /// Whether the `DeduplicationScope` of a FIFO queue is `messageGroup`.
    #[serde(skip_serializing_if = "is_default")]
    pub deduplication_per_group: bool,
    /// Whether the `FifoThroughputLimit` is `perMessageGroupId`. Brokers have neither limit.
    #[serde(skip_serializing_if = "is_default")]
    pub throughput_per_group: bool,
    /// At most 50 tags.
    #[serde(skip_serializing_if = "is_default")]
    pub tags: BTreeMap<String, String>,
    /// When `CreateQueue` created the topic, in ms since 1970. Only then do SQS clients purge or delete the topic itself.
    #[serde(skip_serializing_if = "is_default")]
    pub created_ms: Option<i64>,
    /// When an SQS client last changed the attributes of such a queue, in ms since 1970.
    #[serde(skip_serializing_if = "is_default")]
    pub modified_ms: Option<i64>,
    /// Set until `CreateQueue` has finished. SQS clients do not see the queue yet.
    #[serde(skip_serializing_if = "is_default")]
    pub pending: Option<SqsPending>,
    /// Clients keep the fields of later releases, and brokers refuse them.
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(ignore))]
    unknown: Map<String, Value>,
}

/// The settings that a new queue's group has yet to get. Concurrent calls of `CreateQueue` all apply these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SqsPending {
    /// The visibility timeout.
    pub ack_wait_ms: u64,
    /// The `maxReceiveCount` of the redrive policy, or 0.
    pub max_attempts: u32,
    /// The target of the redrive policy, or an empty string.
    pub dead_letter_topic: String,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns whether a queue of this name keeps order and deduplicates.
pub fn is_fifo(name: &str) -> bool {
    name.ends_with(".fifo")
}

impl SqsQueue {
    /// Returns an error message if the queue `name` cannot have this setting.
    pub fn fault(&self, name: &str) -> Option<String> {
        if let Some(field) = self.unknown.keys().next() {
            return Some(format!("sqs has no field {field:?}"));
        }

        let numbers = [
            ("delay_seconds", Some(self.delay_seconds), DELAY_SECONDS),
            (
                "receive_wait_seconds",
                Some(self.receive_wait_seconds),
                WAIT_SECONDS,
            ),
            ("max_message_bytes", self.max_message_bytes, MESSAGE_BYTES),
        ];
        for (field, number, valid) in numbers {
            if number.is_some_and(|number| !valid.contains(&number)) {
                let (least, most) = valid.into_inner();
                return Some(format!("sqs.{field} must be from {least} to {most}"));
            }
        }

        let is_for_fifo = self.content_based_deduplication
            || self.deduplication_per_group
            || self.throughput_per_group;
        if is_for_fifo && !is_fifo(name) {
            return Some("only a queue whose name ends in .fifo deduplicates".to_owned());
        }

        let is_valid = |(name, value): (&String, &String)| {
            TAG_NAME_CHARS.contains(&name.chars().count())
                && value.chars().count() <= TAG_VALUE_CHARS_MAX
        };
        (self.tags.len() > TAGS_MAX || !self.tags.iter().all(is_valid)).then(|| {
            format!(
                "a queue can have {TAGS_MAX} tags, with names of 1 to {} characters and values of at most {TAG_VALUE_CHARS_MAX}",
                TAG_NAME_CHARS.end()
            )
        })
    }

    /// Returns the setting as JSON text.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data")
    }
}

/// Response to `POST /session/sqs`: the credentials with which an AWS SDK acts as the caller's token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SqsCredentials {
    /// The value of `AWS_ACCESS_KEY_ID`.
    pub access_key_id: String,
    /// The value of `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: String,
}

impl SqsCredentials {
    /// Creates the response.
    pub fn new(access_key_id: String, secret_access_key: String) -> Self {
        Self {
            access_key_id,
            secret_access_key,
        }
    }
}

/// Omits the secret, so that it cannot end up in a log.
impl fmt::Debug for SqsCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsCredentials")
            .field("access_key_id", &self.access_key_id)
            .finish_non_exhaustive()
    }
}
