//! The attributes of queues.

use super::account::Account;
use super::fault::{Fault, Kind, Outcome};
use super::{SqsCall, milliseconds};
use crate::service::queue::sqs::Queue;
use crate::service::queue::sqs::admin::{self, Redrive, Settings};
use pubsub_core::limits::WORK_ATTEMPTS_MAX;
use pubsub_core::wire::sqs::{DELAY_SECONDS, MESSAGE_BYTES, WAIT_SECONDS, is_fifo};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(super) const VISIBILITY_SECONDS: RangeInclusive<u32> = 0..=43_200;
const RETENTION_SECONDS: RangeInclusive<u32> = 60..=1_209_600;

const VISIBLE: &str = "ApproximateNumberOfMessages";
const DELAYED: &str = "ApproximateNumberOfMessagesDelayed";
/// The attributes that no queue has here.
const NEVER_SET: [&str; 4] = [
    "Policy",
    "RedriveAllowPolicy",
    "KmsMasterKeyId",
    "KmsDataKeyReusePeriodSeconds",
];

/// The two values of an attribute, for `false` and for `true`.
type Choice = [&'static str; 2];
const BOOLEAN: Choice = ["false", "true"];
const SCOPE: Choice = ["queue", "messageGroup"];
const THROUGHPUT: Choice = ["perQueue", "perMessageGroupId"];

/// An attribute that a client sets.
struct Given<'a> {
    name: &'a str,
    value: &'a str,
}

impl Given<'_> {
    fn invalid(&self, why: &str) -> Fault {
        Kind::InvalidAttributeValue.because(format!("invalid value for {}: {why}", self.name))
    }

    fn number(&self, valid: RangeInclusive<u32>) -> Outcome<u32> {
        let number = self.value.parse().ok().filter(|it| valid.contains(it));
        number.ok_or_else(|| self.invalid(&format!("use {} to {}", valid.start(), valid.end())))
    }

    fn choice(&self, [no, yes]: Choice) -> Outcome<bool> {
        match self.value {
            value if value.eq_ignore_ascii_case(no) => Ok(false),
            value if value.eq_ignore_ascii_case(yes) => Ok(true),
            _ => Err(self.invalid(&format!("use {no} or {yes}"))),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RedrivePolicy {
    dead_letter_target_arn: String,
    /// A number, or a string that holds one.
    max_receive_count: Option<Value>,
}

impl SqsCall<'_> {
    /// Applies attributes to the settings of the queue on `topic`.
    pub(super) fn set_attributes(
        &self,
        topic: &str,
        attributes: &BTreeMap<String, String>,
        settings: &mut Settings,
    ) -> Outcome<()> {
        for (name, value) in attributes {
            self.set_attribute(topic, &Given { name, value }, settings)?;
        }
        Ok(())
    }

    fn set_attribute(
        &self,
        topic: &str,
        given: &Given<'_>,
        settings: &mut Settings,
    ) -> Outcome<()> {
        let sqs = &mut settings.sqs;
        let is_fifo = is_fifo(topic);
        match given.name {
            "VisibilityTimeout" => {
                settings.set_visibility_ms(milliseconds(given.number(VISIBILITY_SECONDS)?));
            }
            "MessageRetentionPeriod" => {
                settings.retention_ms = Some(milliseconds(given.number(RETENTION_SECONDS)?));
            }
            "RedrivePolicy" => {
                settings.redrive = self.redrive(given.value)?;
                settings.sets_redrive = true;
            }
            "DelaySeconds" => sqs.delay_seconds = given.number(DELAY_SECONDS)?,
            "ReceiveMessageWaitTimeSeconds" => {
                sqs.receive_wait_seconds = given.number(WAIT_SECONDS)?
            }
            "MaximumMessageSize" => {
                let bytes = given.number(MESSAGE_BYTES)?;
                sqs.max_message_bytes = Some(bytes).filter(|bytes| bytes != MESSAGE_BYTES.end());
            }

            "FifoQueue" if given.choice(BOOLEAN)? == is_fifo => {}
            "FifoQueue" => {
                return Err(given.invalid("a queue is FIFO exactly if its name ends in .fifo"));
            }
            "ContentBasedDeduplication" if is_fifo => {
                sqs.content_based_deduplication = given.choice(BOOLEAN)?
            }
            "DeduplicationScope" if is_fifo => sqs.deduplication_per_group = given.choice(SCOPE)?,
            "FifoThroughputLimit" if is_fifo => {
                sqs.throughput_per_group = given.choice(THROUGHPUT)?
            }
            "ContentBasedDeduplication" | "DeduplicationScope" | "FifoThroughputLimit" => {
                let message = format!("only a FIFO queue has the attribute {}", given.name);
                return Err(Kind::InvalidAttributeName.because(message));
            }

            // These values remove what no queue has.
            name if NEVER_SET.contains(&name) && given.value.is_empty() => {}
            "SqsManagedSseEnabled" if !given.choice(BOOLEAN)? => {}
            "Policy" | "RedriveAllowPolicy" => {
                return Err(
                    given.invalid("Pubsub has grants instead of policies: use `pubsub grant set`")
                );
            }
            "KmsMasterKeyId" | "KmsDataKeyReusePeriodSeconds" | "SqsManagedSseEnabled" => {
                return Err(
                    given.invalid("Pubsub encrypts all queues or none: set PUBSUB_STORAGE_KEY")
                );
            }
            name => {
                let message = format!("there is no attribute {name} that can be set");
                return Err(Kind::InvalidAttributeName.because(message));
            }
        }
        Ok(())
    }

    fn redrive(&self, policy: &str) -> Outcome<Option<Redrive>> {
        const RECEIVES_DEFAULT: u32 = 10;
        let invalid = |why: String| {
            Kind::InvalidParameterValue.because(format!("invalid value for RedrivePolicy: {why}"))
        };
        if policy.is_empty() || policy == "{}" {
            return Ok(None);
        }

        let policy: RedrivePolicy =
            serde_json::from_str(policy).map_err(|it| invalid(it.to_string()))?;
        let count = match policy.max_receive_count {
            None => Some(RECEIVES_DEFAULT),
            Some(Value::String(text)) => text.parse().ok(),
            Some(other) => serde_json::from_value(other).ok(),
        };
        let max_attempts = count
            .filter(|count| (1..=WORK_ATTEMPTS_MAX).contains(count))
            .ok_or_else(|| {
                invalid(format!(
                    "maxReceiveCount must be from 1 to {WORK_ATTEMPTS_MAX}"
                ))
            })?;
        let topic = self
            .topic_of_arn(&policy.dead_letter_target_arn)
            .ok_or_else(|| invalid("deadLetterTargetArn is not the ARN of a queue".to_owned()))?;
        Ok(Some(Redrive {
            topic,
            max_attempts,
        }))
    }

    /// Returns those of the named attributes that the queue has.
    pub(super) async fn attributes(
        &self,
        account: &Account,
        queue: &Queue,
        names: &[String],
    ) -> Outcome<BTreeMap<&'static str, String>> {
        let wants = |name: &str| names.iter().any(|it| it == name || it == "All");
        let description = admin::describe(self.app, self.cx(), queue).await?;

        let mut all = stored_attributes(account, queue, &description.settings);
        let invisible = description.invisible(queue).to_string();
        all.insert("ApproximateNumberOfMessagesNotVisible", Some(invisible));
        if wants(VISIBLE) {
            all.insert(
                VISIBLE,
                Some(description.visible(self.app, queue).await?.to_string()),
            );
        }
        if wants(DELAYED) {
            all.insert(
                DELAYED,
                Some(description.delayed(self.app, queue).await?.to_string()),
            );
        }

        if let Some(name) = names
            .iter()
            .find(|it| *it != "All" && !all.contains_key(it.as_str()))
        {
            return Err(Kind::InvalidAttributeName.because(format!("there is no attribute {name}")));
        }
        let wanted = all.into_iter().filter(|(name, _)| wants(name));
        Ok(wanted
            .filter_map(|(name, value)| Some((name, value?)))
            .collect())
    }
}

/// Returns every attribute but the counts, with its value if the queue has one.
fn stored_attributes(
    account: &Account,
    queue: &Queue,
    settings: &Settings,
) -> BTreeMap<&'static str, Option<String>> {
    let sqs = &settings.sqs;
    let seconds = |ms: u64| ms.div_ceil(1_000).to_string();
    let time = |ms: i64| (ms / 1_000).to_string();
    let of_fifo = |choice: Choice, is_set: bool| {
        queue
            .is_fifo()
            .then(|| choice[usize::from(is_set)].to_owned())
    };
    let policy = settings.redrive.as_ref().map(|redrive| {
        let target = account.arn(&redrive.topic);
        json!({"deadLetterTargetArn": target, "maxReceiveCount": redrive.max_attempts}).to_string()
    });
    let message_bytes = sqs.max_message_bytes.unwrap_or(*MESSAGE_BYTES.end());

    let mut all = BTreeMap::from([
        ("QueueArn", Some(account.arn(queue.name()))),
        ("CreatedTimestamp", sqs.created_ms.map(time)),
        (
            "LastModifiedTimestamp",
            sqs.modified_ms.or(sqs.created_ms).map(time),
        ),
        ("VisibilityTimeout", Some(seconds(settings.visibility_ms()))),
        ("MessageRetentionPeriod", settings.retention_ms.map(seconds)),
        ("RedrivePolicy", policy),
        ("DelaySeconds", Some(sqs.delay_seconds.to_string())),
        (
            "ReceiveMessageWaitTimeSeconds",
            Some(sqs.receive_wait_seconds.to_string()),
        ),
        ("MaximumMessageSize", Some(message_bytes.to_string())),
        ("SqsManagedSseEnabled", Some("false".to_owned())),
        ("FifoQueue", of_fifo(BOOLEAN, true)),
        (
            "ContentBasedDeduplication",
            of_fifo(BOOLEAN, sqs.content_based_deduplication),
        ),
        (
            "DeduplicationScope",
            of_fifo(SCOPE, sqs.deduplication_per_group),
        ),
        (
            "FifoThroughputLimit",
            of_fifo(THROUGHPUT, sqs.throughput_per_group),
        ),
    ]);
    all.extend(NEVER_SET.map(|name| (name, None)));
    all
}
