//! Request and response bodies of the work queue API, in which workers take and acknowledge
//! individual records.

mod blocked;
mod jobs;
mod requests;
mod settings;

#[allow(deprecated)]
pub use crate::deprecated::groups::{AckRequest, GroupSettingsRequest, GroupWork, TakeRequest};
pub use crate::work::backoff::{InvalidMultiplier, Multiplier};
pub use crate::work::{DeadLetterMode, JobId, JobState};
pub use blocked::{Blocked, BlockedBy};
pub use jobs::{
    CancelJobsRequest, JobDetail, JobList, JobStage, JobsCancelled, LagTotal, OpenJob, Retried,
    RetryRequest,
};
pub use requests::{AckBody, TakeBody};
pub use settings::{SelectorStatus, WorkSettings, WorkStatus};

use super::client::{Encoding, ReadRecord, flat_record};
use super::gap::Gap;
use crate::ids::{BrokerId, Offset};
use crate::work::WaitingFor;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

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

flat_record!(TakenRecord {
    receipt: String,
    attempt: u32
});

/// Response to `POST /take`. For a request with `topics`, each record also has a `topic`, and `warnings` lists why matching topics were left out, or says that none matches.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Taken {
    /// The topic of the records. If a request with `topics` gets no records, that selector.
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
    /// Jobs that retention or a purge deleted before they were finished. Only one worker is told.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
    /// The responding broker.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub replica_id: BrokerId,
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
