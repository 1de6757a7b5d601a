//! The attributes of queues.

use super::account::Account;
use super::fault::{Fault, Kind, Outcome};
use super::policies::allow_policy_text;
use super::{SqsCall, milliseconds};
use crate::service::queue::sqs::admin::{self, Settings};
use crate::service::queue::sqs::{Queue, is_encrypted};
use pubsub_core::wire::sqs::{
    DELAY_SECONDS, KEY_REUSE_SECONDS, MESSAGE_BYTES, WAIT_SECONDS, is_fifo,
};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(super) const VISIBILITY_SECONDS: RangeInclusive<u32> = 0..=43_200;
const RETENTION_SECONDS: RangeInclusive<u32> = 60..=1_209_600;

const VISIBLE: &str = "ApproximateNumberOfMessages";
const DELAYED: &str = "ApproximateNumberOfMessagesDelayed";
/// The attributes that no queue has here.
const NEVER_SET: [&str; 2] = ["Policy", "KmsMasterKeyId"];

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
            "RedrivePolicy" => self.set_redrive_policy(given.value, settings)?,
            "RedriveAllowPolicy" => {
                sqs.redrive_allow_policy = self.parse_allow_policy(given.value)?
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

            "SqsManagedSseEnabled" if is_encrypted(self.app) => {
                sqs.reports_unencrypted = !given.choice(BOOLEAN)?;
            }
            "SqsManagedSseEnabled" if given.choice(BOOLEAN)? => {
                return Err(given.invalid(
                    "the brokers do not encrypt what they store: give each a PUBSUB_STORAGE_KEY",
                ));
            }
            "SqsManagedSseEnabled" => {}
            "KmsDataKeyReusePeriodSeconds" if given.value.is_empty() => {
                sqs.key_reuse_seconds = None
            }
            "KmsDataKeyReusePeriodSeconds" => {
                sqs.key_reuse_seconds = Some(given.number(KEY_REUSE_SECONDS)?);
            }

            // This value removes what no queue has.
            name if NEVER_SET.contains(&name) && given.value.is_empty() => {}
            "Policy" => {
                return Err(
                    given.invalid("Pubsub has grants instead of policies: use `pubsub grant set`")
                );
            }
            "KmsMasterKeyId" => {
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

    /// Returns those of the named attributes that the queue has.
    pub(super) async fn attributes(
        &self,
        account: &Account,
        queue: &Queue,
        names: &[String],
    ) -> Outcome<BTreeMap<&'static str, String>> {
        let wants = |name: &str| names.iter().any(|it| it == name || it == "All");
        let description = admin::describe(self.app, self.cx(), queue).await?;
        let settings = &description.settings;

        let mut all = stored_attributes(account, queue, settings);
        all.insert("RedrivePolicy", self.redrive_policy(account, settings));
        let is_encrypted = is_encrypted(self.app) && !settings.sqs.reports_unencrypted;
        all.insert("SqsManagedSseEnabled", Some(is_encrypted.to_string()));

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

/// Returns the attributes that depend only on the settings, with their values if the queue has them.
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
        (
            "RedriveAllowPolicy",
            sqs.redrive_allow_policy.as_ref().map(allow_policy_text),
        ),
        ("DelaySeconds", Some(sqs.delay_seconds.to_string())),
        (
            "ReceiveMessageWaitTimeSeconds",
            Some(sqs.receive_wait_seconds.to_string()),
        ),
        ("MaximumMessageSize", Some(message_bytes.to_string())),
        (
            "KmsDataKeyReusePeriodSeconds",
            sqs.key_reuse_seconds.map(|it| it.to_string()),
        ),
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
