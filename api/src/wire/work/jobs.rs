//! Request and response bodies for a group's jobs and its total lag.

use crate::wire::client::ReadRecord;
use crate::work::{JobId, JobState};
use serde::{Deserialize, Serialize};

/// Response to `GET /groups/{group}/jobs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobList {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// Open jobs, ordered by partition and offset.
    pub jobs: Vec<OpenJob>,
    /// Pass this as `after` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A job that was delivered at least once and is not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct OpenJob {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// What the job is doing.
    pub state: JobState,
    /// Number of attempts, including one that is in flight.
    pub attempts: u32,
    /// Why the job failed last, if it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// When a waiting job can be delivered again, in ms since 1970. For a job that is already due, this is the current time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt_ms: Option<i64>,
    /// Whether the job was cancelled while in flight. It finishes when its worker reports or times out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

impl OpenJob {
    /// Describes a job that has no recorded error and no scheduled next attempt.
    pub fn new(id: JobId, state: JobState, attempts: u32) -> Self {
        Self {
            partition: id.partition,
            offset: id.offset,
            state,
            attempts,
            last_error: None,
            next_attempt_ms: None,
            cancelled: false,
        }
    }
}

impl JobList {
    /// Returns one page of jobs. `more` is true if further pages follow.
    pub fn page(group: String, topic: String, jobs: Vec<OpenJob>, more: bool) -> Self {
        let last = jobs.last().filter(|_| more);
        let next = last.map(|job| JobId::new(job.partition, job.offset).to_string());
        Self {
            group,
            topic,
            jobs,
            next,
        }
    }
}

/// Response to `GET /groups/{group}/jobs/{partition}/{offset}`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobDetail {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// How far the job has got in this group.
    pub state: JobStage,
    /// Number of attempts, including one that is in flight. Present while the job is delivered but not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Why the job failed last, if it has failed and is not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// When a waiting job can be delivered again, in ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt_ms: Option<i64>,
    /// True if the job is cancelled, and will finish when its worker reports or times out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
    /// The job's record. Absent if it is no longer in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<ReadRecord>,
}

impl JobDetail {
    /// Describes a job without its attempts and its record.
    pub fn new(group: String, topic: String, id: JobId, state: JobStage) -> Self {
        Self {
            group,
            topic,
            partition: id.partition,
            offset: id.offset,
            state,
            attempts: None,
            last_error: None,
            next_attempt_ms: None,
            cancelled: false,
            record: None,
        }
    }
}

/// How far a record has got as a job of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum JobStage {
    /// It has not been delivered yet.
    Pending,
    /// It has not been delivered yet, and waits for an earlier record with the same key.
    Blocked,
    /// A worker has it.
    InFlight,
    /// It has failed or was snoozed, and waits for its next delivery.
    Waiting,
    /// It is being copied to the dead-letter topic.
    DeadLettering,
    /// It was acknowledged, dead-lettered, cancelled or skipped.
    Finished,
    /// Its record is no longer in the log.
    Removed,
}

impl JobStage {
    /// Returns the stage's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Blocked => "blocked",
            Self::InFlight => "in_flight",
            Self::Waiting => "waiting",
            Self::DeadLettering => "dead_lettering",
            Self::Finished => "finished",
            Self::Removed => "removed",
        }
    }
}

impl From<JobState> for JobStage {
    fn from(state: JobState) -> Self {
        match state {
            JobState::InFlight => Self::InFlight,
            JobState::Waiting => Self::Waiting,
            JobState::DeadLettering => Self::DeadLettering,
        }
    }
}

/// Body of `POST /groups/{group}/cancel`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CancelJobsRequest {
    /// The topic.
    pub topic: String,
    /// The jobs to cancel, 1 to 10000.
    pub jobs: Vec<JobId>,
}

impl CancelJobsRequest {
    /// Returns a request to cancel the given jobs.
    pub fn new(topic: impl Into<String>, jobs: Vec<JobId>) -> Self {
        Self {
            topic: topic.into(),
            jobs,
        }
    }
}

/// Response to `POST /groups/{group}/cancel`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobsCancelled {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// Number of the selected jobs that were not finished yet.
    pub cancelled: u64,
    /// How many of the cancelled jobs are with a worker, which is not interrupted.
    pub in_flight: u64,
}

impl JobsCancelled {
    /// Creates the response to a cancellation.
    pub fn new(group: String, topic: String, cancelled: u64, in_flight: u64) -> Self {
        Self {
            group,
            topic,
            cancelled,
            in_flight,
        }
    }
}

/// Body of `POST /groups/{group}/retry`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RetryRequest {
    /// The topic.
    pub topic: String,
    /// The jobs to retry, at most 10000. Default: all waiting jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<Vec<JobId>>,
}

impl RetryRequest {
    /// Returns a request to retry the given jobs, or all waiting jobs if `jobs` is `None`.
    pub fn new(topic: impl Into<String>, jobs: Option<Vec<JobId>>) -> Self {
        Self {
            topic: topic.into(),
            jobs,
        }
    }
}

/// Response to `POST /groups/{group}/retry`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Retried {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// Number of the selected jobs that were waiting, and are due now.
    pub retried: u64,
}

impl Retried {
    /// Creates the response to a retry request.
    pub fn new(group: String, topic: String, retried: u64) -> Self {
        Self {
            group,
            topic,
            retried,
        }
    }
}

/// Response to `GET /groups/{group}/lag`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LagTotal {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// Number of unfinished records in all partitions, including jobs that are in flight or waiting for a retry.
    pub lag: u64,
    /// Whether the group is paused in this topic.
    pub paused: bool,
    /// The value for an autoscaler: `lag`, but 0 while the group is paused.
    pub backlog: u64,
}

impl LagTotal {
    /// Describes a group's lag in a topic.
    pub fn new(group: String, topic: String, lag: u64, paused: bool) -> Self {
        Self {
            group,
            topic,
            lag,
            paused,
            backlog: if paused { 0 } else { lag },
        }
    }
}
