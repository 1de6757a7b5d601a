//! Request and response bodies of the work queue API, in which workers take and acknowledge
//! individual records.

mod jobs;
mod settings;

#[allow(deprecated)]
pub use crate::deprecated::groups::{GroupSettingsRequest, GroupWork};
pub use crate::work::backoff::{InvalidMultiplier, Multiplier};
pub use crate::work::{DeadLetterMode, JobId, JobState};
pub use jobs::{JobList, LagTotal, OpenJob, Retried, RetryRequest};
pub use settings::{WorkSettings, WorkStatus};

use super::client::{Encoding, ReadRecord};
use crate::ids::{BrokerId, ConsumerId, GroupId, Offset};
use crate::work::WaitingFor;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Body of `POST /take`: requests records from a work queue, and optionally acknowledges records taken earlier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TakeRequest {
    /// The topic.
    pub topic: String,
    /// The group whose workers share the records.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub group_id: GroupId,
    /// The worker's name, which the broker logs at level `debug`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub consumer_id: Option<ConsumerId>,
    /// Maximum number of records, 1 to 1000; default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_records: Option<u32>,
    /// How long to wait for a record, in ms; default 15000, at most 60000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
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
}

/// One record that was taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "FlatRecord")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TakenRecord {
    /// Identifies this delivery. Send it to `POST /ack` to acknowledge the record.
    pub receipt: String,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The record.
    #[serde(flatten)]
    pub record: ReadRecord,
}

/// The form in which a [`TakenRecord`] is deserialized, with all fields at the top level. It is
/// needed because serde cannot preserve raw JSON text inside a flattened field.
#[derive(Deserialize)]
struct FlatRecord {
    receipt: String,
    attempt: u32,
    partition: u32,
    offset: Offset,
    ts_ms: i64,
    key: Option<String>,
    key_encoding: Option<Encoding>,
    value: Box<RawValue>,
    value_encoding: Option<Encoding>,
    headers: Box<RawValue>,
}

impl From<FlatRecord> for TakenRecord {
    fn from(flat: FlatRecord) -> Self {
        let FlatRecord {
            receipt,
            attempt,
            partition,
            offset,
            ts_ms,
            ..
        } = flat;
        let FlatRecord {
            key,
            key_encoding,
            value,
            value_encoding,
            headers,
            ..
        } = flat;
        let record = ReadRecord {
            partition,
            offset,
            ts_ms,
            key,
            key_encoding,
            value,
            value_encoding,
            headers,
        };
        Self {
            receipt,
            attempt,
            record,
        }
    }
}

/// Response to `POST /take`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Taken {
    /// The topic.
    pub topic: String,
    /// The records. Each is reserved for this worker until it is acknowledged or `ack_wait_ms` has passed.
    pub records: Vec<TakenRecord>,
    /// The visibility timeout in ms. To restart it for a record, send the record's receipt in `renew`.
    pub ack_wait_ms: u64,
    /// Receipts from the request that were rejected, because their records had already been redelivered or dead-lettered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    /// If the response has no records, the reason why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<WaitingFor>,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
}

/// Body of `POST /ack`: the outcomes of records that were taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AckRequest {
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
    /// Receipts of records to release for immediate redelivery, without counting an attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub back: Vec<String>,
    /// Why the records in `retry` and `dead` failed. The first 256 bytes are stored as the job's last error, and in its dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Delay in ms before the records in `retry` are redelivered. Default: the group's backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

/// Response to `POST /ack`. Every in-sync replica has stored the outcomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Acked {
    /// The topic.
    pub topic: String,
    /// The group.
    pub group_id: String,
    /// Number of receipts that were accepted.
    pub acked: usize,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
}

/// Where a new group starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum BeginAt {
    /// With the oldest record.
    Earliest,
    /// With the next one.
    Latest,
}
