//! The request bodies with which workers take records and report their outcomes.

use crate::ids::{ConsumerId, GroupId};
use crate::selector::Selector;
use crate::wire::formats::{KeyFormat, ValueFormat};
use serde::{Deserialize, Serialize};
use std::mem::take;

/// Body of `POST /take`: requests records from a work queue, and optionally acknowledges records taken earlier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = TakeRequest))]
#[non_exhaustive]
pub struct TakeBody {
    /// The topic. Required unless `topics` is set.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub topic: String,
    /// Instead of `topic`: names and patterns, such as `urgent,orders.*`. All records of one response are from one topic, which the response and each record name in `topic`. Such a request cannot carry outcomes: send them to `POST /ack` with that topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub topics: Option<Selector>,
    /// With `topics`: take from a later item only while no earlier one has a record to deliver. By default, all topics take turns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub priority: bool,
    /// The group whose workers share the records.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub group_id: GroupId,
    /// The worker's name. A named worker holds only one record at a time that has timed out repeatedly, in case that record crashes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub consumer_id: Option<ConsumerId>,
    /// Maximum number of records, 1 to 1000; default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_records: Option<u32>,
    /// How long to wait for a record, in ms; default 15000, at most 60000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The visibility timeout of the delivered records and of those in `renew`, instead of the queue's: 1000 to 43200000 ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_wait_ms: Option<u64>,
    /// The format of the values, instead of the topic's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_format: Option<ValueFormat>,
    /// The format of the keys, instead of the topic's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_format: Option<KeyFormat>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retry: Vec<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead: Vec<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renew: Vec<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub back: Vec<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snooze: Vec<String>,
    /// As in `POST /ack`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snooze_ms: Option<u64>,
}

impl TakeBody {
    /// Returns a request that reports `outcomes` and takes records from the same queue, with the
    /// default count and timeout.
    pub fn new(outcomes: AckBody) -> Self {
        Self {
            topic: outcomes.topic,
            topics: None,
            priority: false,
            group_id: outcomes.group_id,
            consumer_id: None,
            max_records: None,
            timeout_ms: None,
            ack_wait_ms: outcomes.ack_wait_ms,
            value_format: None,
            key_format: None,
            done: outcomes.done,
            retry: outcomes.retry,
            dead: outcomes.dead,
            renew: outcomes.renew,
            back: outcomes.back,
            reason: outcomes.reason,
            delay_ms: outcomes.delay_ms,
            snooze: outcomes.snooze,
            snooze_ms: outcomes.snooze_ms,
        }
    }

    /// Removes the outcomes from this request, and returns them.
    pub fn take_outcomes(&mut self) -> AckBody {
        AckBody {
            topic: self.topic.clone(),
            group_id: self.group_id.clone(),
            done: take(&mut self.done),
            retry: take(&mut self.retry),
            dead: take(&mut self.dead),
            ack_wait_ms: self.ack_wait_ms.filter(|_| !self.renew.is_empty()),
            renew: take(&mut self.renew),
            back: take(&mut self.back),
            reason: self.reason.take(),
            delay_ms: self.delay_ms.take(),
            snooze: take(&mut self.snooze),
            snooze_ms: self.snooze_ms.take(),
        }
    }
}

/// Body of `POST /ack`: the outcomes of records that were taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = AckRequest))]
#[non_exhaustive]
pub struct AckBody {
    /// The topic.
    pub topic: String,
    /// The group.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub group_id: GroupId,
    /// Receipts of records that were processed successfully.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
    /// Receipts of records that failed and should be retried.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retry: Vec<String>,
    /// Receipts of records to dead-letter immediately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead: Vec<String>,
    /// Receipts of records that are still being processed. Their visibility timeout restarts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renew: Vec<String>,
    /// The visibility timeout of the records in `renew` from now on, 1000 to 43200000 ms. Default: their current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_wait_ms: Option<u64>,
    /// Receipts of records to release for immediate redelivery, without counting an attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub back: Vec<String>,
    /// Why the records in `retry` and `dead` failed. The first 256 bytes are stored as the job's last error, and in its dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Delay in ms before the records in `retry` are redelivered. Default: the group's backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Receipts of records to redeliver after `snooze_ms`, without counting an attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snooze: Vec<String>,
    /// Delay in ms before the records in `snooze` are redelivered, at most 365 days. Required with `snooze`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snooze_ms: Option<u64>,
}

impl AckBody {
    /// Returns a request that has no receipts yet.
    pub fn new(topic: impl Into<String>, group_id: GroupId) -> Self {
        Self {
            topic: topic.into(),
            group_id,
            done: Vec::new(),
            retry: Vec::new(),
            dead: Vec::new(),
            renew: Vec::new(),
            ack_wait_ms: None,
            back: Vec::new(),
            reason: None,
            delay_ms: None,
            snooze: Vec::new(),
            snooze_ms: None,
        }
    }
}
