//! Counting, listing and cancelling delayed records. Brokers before 0.3.0 respond with
//! `ROUTE_NOT_FOUND`.

use crate::admin::Admin;
use crate::transport::{CallError, Effect, Request, segment};
use pubsub_api::wire::delayed::{DelayedCancelled, DelayedList};
use reqwest::Method;
use std::time::Duration;

/// The timeout of one request attempt. A broker may delay its response during a failover or a large
/// cancellation. This timeout is longer than that delay, so that the client does not give up first.
const TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Returns up to `limit` (at most 1,000) pending records of a topic, soonest first. `after` is
    /// [`DelayedList::next`] of the previous page.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; otherwise see [`CallError`].
    pub async fn list_delayed(
        &self,
        topic: &str,
        limit: u32,
        after: Option<&str>,
    ) -> Result<DelayedList, CallError> {
        let request = Request::get(path(topic))
            .query("limit", limit)
            .query_opt("after", after)
            .formats(self.transport.formats);
        self.transport.json(request.patience(TIMEOUT)).await
    }

    /// Returns the number of a topic's delayed records that are still waiting to be delivered.
    ///
    /// # Errors
    /// See [`Admin::list_delayed`].
    pub async fn count_delayed(&self, topic: &str) -> Result<u64, CallError> {
        Ok(self.list_delayed(topic, 0, None).await?.count)
    }

    /// Cancels the pending records of the delayed publish with the given id.
    ///
    /// # Errors
    /// `DELAYED_RECORD_NOT_FOUND` with status 404 if that publish has no pending records; otherwise
    /// see [`CallError`]. If the response is lost, the request is not retried. A 404 on a retry
    /// would be ambiguous: the records could have been either cancelled or delivered.
    pub async fn cancel_delayed(
        &self,
        topic: &str,
        id: &str,
    ) -> Result<DelayedCancelled, CallError> {
        self.transport
            .json(cancel(format!("{}/{}", path(topic), segment(id))))
            .await
    }

    /// Cancels all pending records of a topic.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; otherwise see [`CallError`]. A request whose response is lost is not
    /// retried.
    pub async fn cancel_all_delayed(&self, topic: &str) -> Result<DelayedCancelled, CallError> {
        self.transport.json(cancel(path(topic))).await
    }
}

fn path(topic: &str) -> String {
    format!("/topics/{}/delayed", segment(topic))
}

fn cancel(path: String) -> Request {
    Request::new(Method::DELETE, path)
        .effect(Effect::Once)
        .patience(TIMEOUT)
}
