//! Requests that list a work queue's open jobs, or that retry failed jobs without waiting for their
//! backoff. A job is open from its first delivery until it is finished.

pub use pubsub_api::work::{JobId, JobState};

use crate::wire::work::OpenJob;
use serde::{Deserialize, Serialize};

/// An operation on a group's open jobs in one topic. A job is open from its first delivery until it
/// is finished.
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
    /// Ends the backoff of the given jobs, so that they are retried immediately. `None` selects all
    /// jobs that are waiting for a retry.
    Retry(Option<Vec<JobId>>),
}

/// An open job, as the group's coordinator reports it. A job is open from its first delivery until
/// it is finished.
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

impl JobReport {
    /// Returns the job as the HTTP API lists it. `now_ms` is in milliseconds since the Unix epoch.
    pub fn into_open_job(self, now_ms: i64) -> OpenJob {
        let mut job = OpenJob::new(self.id, self.state, self.attempts);
        job.last_error = self.last_error;
        job.next_attempt_ms = self
            .wait_ms
            .map(|wait_ms| now_ms.saturating_add_unsigned(wait_ms));
        job
    }
}
