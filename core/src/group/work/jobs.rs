//! Requests that list, look up, retry, cancel or replay a work queue's jobs. A job is open from its first
//! delivery until it is finished.

pub use pubsub_api::work::{JobId, JobState};

use crate::backup::Marks;
use crate::ids::Offset;
use crate::wire::work::{JobStage, OpenJob};
use serde::{Deserialize, Serialize};

/// An operation on a group's jobs in one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOperation {
    /// Lists the open jobs, ordered by partition and offset.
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
    /// Returns the state of one job. Requires `Feature::ExtendedJobControl`.
    Find(JobId),
    /// Finishes the given jobs without dead-lettering them. The caller must have checked that
    /// their offsets are committed, or the group would skip records that are published later.
    /// Requires `Feature::ExtendedJobControl`.
    Cancel(Vec<JobId>),
    /// Finishes all jobs before these committed offsets, one for each partition. Requires
    /// `Feature::SqsQueues`.
    SkipBefore(Vec<Offset>),
    /// Runs the finished jobs at these offsets of each partition again, as the replay with this id.
    /// Requires `Feature::Release0_6`.
    Replay(u64, Vec<(u32, Marks)>),
}

impl JobOperation {
    /// Returns whether the operation changes the queue.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Retry(_) | Self::Cancel(_) | Self::SkipBefore(_) | Self::Replay(..) => true,
            Self::List { .. } | Self::Find(_) => false,
        }
    }
}

/// The state of any record as a job, as the group's coordinator knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobStanding {
    /// Not delivered yet.
    Pending,
    /// Not delivered yet, and known to wait for an earlier record with the same key.
    Blocked,
    Open {
        report: JobReport,
    },
    Finished,
}

impl JobStanding {
    /// Returns the job's state as the HTTP API names it. `has_record` is whether the job's record
    /// is still in the log.
    pub fn stage(&self, has_record: bool) -> JobStage {
        match self {
            Self::Open { report } => report.state.into(),
            // A queue also counts expired jobs as finished, so without the record it is unknown
            // whether the job was processed.
            Self::Pending | Self::Blocked | Self::Finished if !has_record => JobStage::Removed,
            Self::Pending => JobStage::Pending,
            Self::Blocked => JobStage::Blocked,
            Self::Finished => JobStage::Finished,
        }
    }
}

/// The result of [`JobOperation::Cancel`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cancellation {
    /// The number of selected jobs that were not finished.
    pub cancelled: u64,
    /// How many of those jobs are with a worker.
    pub in_flight: u64,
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
    /// Whether the job was cancelled while in flight.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
}

impl JobReport {
    /// Returns the job as the HTTP API lists it. `now_ms` is in milliseconds since the Unix epoch.
    pub fn into_open_job(self, now_ms: i64) -> OpenJob {
        let mut job = OpenJob::new(self.id, self.state, self.attempts);
        job.last_error = self.last_error;
        job.cancelled = self.is_cancelled;
        job.next_attempt_ms = self
            .wait_ms
            .map(|wait_ms| now_ms.saturating_add_unsigned(wait_ms));
        job
    }
}
