//! Admin calls that list, look up, retry and cancel a work queue's jobs, and that return a group's
//! total lag.

use crate::admin::Admin;
use crate::transport::{CallError, Request, segment};
use pubsub_api::wire::work::{
    CancelJobsRequest, JobDetail, JobId, JobList, JobState, JobsCancelled, LagTotal, Retried,
    RetryRequest,
};
use reqwest::Method;

impl Admin {
    /// Returns one page of a work queue's open jobs, optionally only those in one state. `limit`
    /// defaults to 100, and its maximum is 1,000. `after` is [`JobList::next`] of the previous
    /// page.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND` or `TOPIC_NOT_FOUND`; otherwise see [`CallError`].
    pub async fn jobs(
        &self,
        group: &str,
        topic: &str,
        state: Option<JobState>,
        limit: Option<u32>,
        after: Option<&str>,
    ) -> Result<JobList, CallError> {
        let request = Request::get(format!("/groups/{}/jobs", segment(group)))
            .query("topic", topic)
            .query_opt("state", state.map(JobState::as_str))
            .query_opt("limit", limit)
            .query_opt("after", after);
        self.transport.json(request).await
    }

    /// Returns one job's state in a group, and its record.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or `OFFSET_OUT_OF_RANGE` if no
    /// record has the offset yet; otherwise see [`CallError`].
    pub async fn job(&self, group: &str, topic: &str, id: JobId) -> Result<JobDetail, CallError> {
        let path = format!(
            "/groups/{}/jobs/{}/{}",
            segment(group),
            id.partition,
            id.offset
        );
        self.transport
            .json(
                Request::get(path)
                    .query("topic", topic)
                    .formats(self.transport.formats),
            )
            .await
    }

    /// Cancels jobs, so that they count as finished for this group and are not dead-lettered. If
    /// the response is lost, the client repeats the request, and the result omits the jobs that the
    /// first request finished.
    ///
    /// # Errors
    /// As for [`Admin::job`], and `CONFLICT` if the group is a consumer group or cannot remember
    /// more cancelled jobs. After these errors, no job was cancelled.
    pub async fn cancel_jobs(
        &self,
        group: &str,
        request: &CancelJobsRequest,
    ) -> Result<JobsCancelled, CallError> {
        let path = format!("/groups/{}/cancel", segment(group));
        self.transport
            .json(Request::new(Method::POST, path).json(request))
            .await
    }

    /// Ends the backoff of waiting jobs, so that they can be retried immediately. If the response
    /// is lost, the client repeats the request. A job that has failed again between the two
    /// requests then skips its next backoff too.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `TOPIC_NOT_FOUND` or `PARTITION_NOT_FOUND`; otherwise see [`CallError`].
    pub async fn retry_jobs(
        &self,
        group: &str,
        request: &RetryRequest,
    ) -> Result<Retried, CallError> {
        let path = format!("/groups/{}/retry", segment(group));
        self.transport
            .json(Request::new(Method::POST, path).json(request))
            .await
    }

    /// Returns a group's lag over all partitions of a topic. The group need not exist.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; otherwise see [`CallError`]. The call fails rather than omit a partition.
    pub async fn group_lag(&self, group: &str, topic: &str) -> Result<LagTotal, CallError> {
        let request = Request::get(format!("/groups/{}/lag", segment(group))).query("topic", topic);
        self.transport.json(request).await
    }
}
