//! Topics that are also queues of the Amazon SQS API, and the credentials for that API.

use crate::access::Identity;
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
/// The valid values of `KmsDataKeyReusePeriodSeconds`.
pub const KEY_REUSE_SECONDS: RangeInclusive<u32> = 60..=86_400;
/// The most source queues that a `RedriveAllowPolicy` can name.
pub const REDRIVE_SOURCES_MAX: usize = 10;
/// The number of move tasks that a queue remembers.
pub const MOVE_TASKS_MAX: usize = 10;
/// The longest ARN. This limit is Pubsub's, because every broker keeps the ARNs in memory.
pub const ARN_BYTES_MAX: usize = 512;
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
    /// The `deadLetterTargetArn` of the `RedrivePolicy`, if it was set with another region or account than the queue's own.
    #[serde(skip_serializing_if = "is_default")]
    pub dead_letter_arn: Option<String>,
    /// `RedriveAllowPolicy`: which queues SQS clients may give this one as their dead-letter queue.
    #[serde(skip_serializing_if = "is_default")]
    pub redrive_allow_policy: Option<SqsRedriveAllowPolicy>,
    /// Whether `SqsManagedSseEnabled` was set to `false` while the brokers encrypt. They still encrypt this queue.
    #[serde(skip_serializing_if = "is_default")]
    pub reports_unencrypted: bool,
    /// `KmsDataKeyReusePeriodSeconds`, which has no effect.
    #[serde(skip_serializing_if = "is_default")]
    pub key_reuse_seconds: Option<u32>,
    /// The latest move tasks, newest first. Only brokers see them: descriptions and backups leave them out.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(ignore))]
    #[doc(hidden)]
    pub move_tasks: Vec<MoveTask>,
    /// Set while a deleted queue still stores messages that were moved back to their sources: the ends of its partitions at the deletion. Only brokers see this too.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(ignore))]
    #[doc(hidden)]
    pub deleted_before: Option<Vec<u64>>,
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

/// Which queues may have a queue as their dead-letter queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SqsRedriveAllowPolicy {
    /// At most 10 queues. If omitted, all queues may.
    #[serde(skip_serializing_if = "is_default")]
    pub sources: Option<Vec<SqsSource>>,
}

/// A queue that a `RedriveAllowPolicy` names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SqsSource {
    /// The ARN, as it was set.
    pub arn: String,
    /// The queue's topic.
    pub topic: String,
}

/// A task that moves the messages out of a dead-letter queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[doc(hidden)]
#[non_exhaustive]
pub struct MoveTask {
    pub id: uuid::Uuid,
    /// Whose grants and quotas apply. Without one, the cluster needed no tokens.
    #[serde(skip_serializing_if = "is_default")]
    pub principal: Option<Identity>,
    /// How often a broker has begun to run the task. Only the last of them goes on.
    pub runs: u32,
    /// Only the messages before these offsets are moved. Otherwise one that fails again at once would be moved forever.
    #[serde(skip_serializing_if = "is_default")]
    pub ends: Vec<u64>,
    /// The topic of `destination_arn`.
    #[serde(skip_serializing_if = "is_default")]
    pub destination: Option<String>,
    pub status: MoveStatus,
    pub started_ms: i64,
    /// The ARN as it was given. Without one, each message returns to the queue in which it failed.
    #[serde(skip_serializing_if = "is_default")]
    pub destination_arn: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub messages_per_second: Option<u32>,
    pub to_move: u64,
    pub moved: u64,
    /// The code of the error that made it fail.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: Option<String>,
}

/// The state of a [`MoveTask`], by its name in SQS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
#[doc(hidden)]
pub enum MoveStatus {
    #[default]
    Running,
    Cancelling,
    Cancelled,
    Completed,
    Failed,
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
            (
                "key_reuse_seconds",
                self.key_reuse_seconds,
                KEY_REUSE_SECONDS,
            ),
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

        if !self.is_bounded() {
            return Some(format!(
                "a queue can allow {REDRIVE_SOURCES_MAX} source queues, and an ARN can have {ARN_BYTES_MAX} bytes"
            ));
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

    fn is_bounded(&self) -> bool {
        let policy = self.redrive_allow_policy.as_ref();
        let sources = policy
            .and_then(|it| it.sources.as_deref())
            .unwrap_or_default();
        let of_sources = sources.iter().flat_map(|it| [&it.arn, &it.topic]);
        let of_tasks = self
            .move_tasks
            .iter()
            .flat_map(|it| [&it.destination_arn, &it.failure]);
        let mut texts = of_tasks
            .flatten()
            .chain(of_sources)
            .chain(&self.dead_letter_arn);

        sources.len() <= REDRIVE_SOURCES_MAX
            && self.move_tasks.len() <= MOVE_TASKS_MAX
            && texts.all(|text| text.len() <= ARN_BYTES_MAX)
    }

    /// Returns whether the setting has a field that brokers before 0.6.0 refuse.
    #[doc(hidden)]
    pub fn is_extended(&self) -> bool {
        self.dead_letter_arn.is_some()
            || self.redrive_allow_policy.is_some()
            || self.reports_unencrypted
            || self.key_reuse_seconds.is_some()
            || self.has_private_state()
    }

    /// Returns whether the setting has a field that only brokers may set.
    #[doc(hidden)]
    pub fn has_private_state(&self) -> bool {
        !self.move_tasks.is_empty() || self.deleted_before.is_some()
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
