//! Request and response bodies for a group's open jobs and its total lag.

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
