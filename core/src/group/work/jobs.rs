//! Requests that list a queue's open jobs, or end their backoff.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};

/// The feature level from which jobs can be listed and retried, and a group can be paused, limited
/// or given a backoff.
pub const JOB_CONTROL_LEVEL: u16 = 8;

/// What an open job is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum JobState {
    /// A worker has it.
    InFlight,
    /// It waits for its next attempt.
    Waiting,
    /// It is being copied to the dead-letter topic.
    DeadLettering,
}

impl JobState {
    /// Every state.
    pub const ALL: [Self; 3] = [Self::InFlight, Self::Waiting, Self::DeadLettering];

    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InFlight => "in_flight",
            Self::Waiting => "waiting",
            Self::DeadLettering => "dead_lettering",
        }
    }
}

/// Identifies a job within its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobId {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
}

impl JobId {
    /// Identifies the job of a record.
    pub fn new(partition: u32, offset: Offset) -> Self {
        Self { partition, offset }
    }

    /// Parses `PARTITION:OFFSET`.
    pub fn parse(text: &str) -> Option<Self> {
        let (partition, offset) = text.split_once(':')?;
        Some(Self::new(partition.parse().ok()?, offset.parse().ok()?))
    }
}

impl std::fmt::Display for JobId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.partition, self.offset)
    }
}

/// An operation on a group's open jobs in one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOperation {
    /// Lists the jobs, ordered by partition and offset.
    List {
        /// If set, lists only jobs in this state.
        state: Option<JobState>,
        /// If set, lists only jobs after this one.
        after: Option<JobId>,
        /// The maximum number of jobs to list.
        limit: usize,
    },
    /// Makes the given waiting jobs due now. `None` selects all waiting jobs.
    Retry(Option<Vec<JobId>>),
}

/// An open job, as its coordinator reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobReport {
    pub id: JobId,
    pub state: JobState,
    /// The number of attempts, including one that is in flight.
    pub attempts: u32,
    /// The reason for the last failure.
    pub last_error: Option<String>,
    /// The time until a waiting job is due, in milliseconds.
    pub wait_ms: Option<u64>,
}
