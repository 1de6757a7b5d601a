//! Listing, redriving and discarding a group's dead letters.

use crate::admin::Admin;
use crate::transport::{CallError, Request, segment};
use pubsub_api::limits::REDRIVE_STEP_LETTERS;
use pubsub_api::wire::redrive::{
    DeadLetterId, DeadLetterPage, DiscardRequest, Discarded, RedriveRequest, Redriven,
};
use reqwest::Method;

/// Selects a page of a queue's dead letters. The default is the first 100 that have not been
/// redriven, discarded or processed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterQuery {
    /// Whether to include dead letters that have been redriven, discarded or processed.
    pub include_redriven: bool,
    /// If set, only dead letters whose reason contains this text, in the same case.
    pub reason: Option<String>,
    /// The maximum number of dead letters to return, up to 1000.
    pub limit: Option<u32>,
    /// The [`DeadLetterPage::next`] of the previous page.
    pub after: Option<String>,
}

impl Admin {
    /// Returns one page of the dead letters of a group's queue on `topic`. A page can be empty
    /// although more follow.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND` or `TOPIC_NOT_FOUND`; otherwise see [`CallError`].
    pub async fn dead_letters(
        &self,
        group: &str,
        topic: &str,
        query: &DeadLetterQuery,
    ) -> Result<DeadLetterPage, CallError> {
        let request = Request::get(format!("/groups/{}/dead-letters", segment(group)))
            .query("topic", topic)
            .query_opt("include_redriven", query.include_redriven.then_some(true))
            .query_opt("reason", query.reason.as_deref())
            .query_opt("limit", query.limit)
            .query_opt("after", query.after.as_deref())
            .formats(self.transport.formats);
        self.transport.json(request).await
    }

    /// Redrives all dead letters of a group's queue on `topic`, so that the group processes them
    /// again. Jobs that are dead-lettered again while this call is running are not redriven a
    /// second time. Dead letters that were discarded or processed are left out.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `TOPIC_NOT_FOUND`, or `CONFLICT` for a compacted topic; otherwise see
    /// [`CallError`]. After an error, or if the future is dropped, some jobs may already have been
    /// redriven. Another call redrives only the remaining jobs.
    pub async fn redrive(&self, group: &str, topic: &str) -> Result<Redriven, CallError> {
        self.redrive_to_end(group, RedriveRequest::new(topic, None))
            .await
    }

    /// Like [`Admin::redrive`], but redrives only the dead letters in `selected`, even if they were
    /// discarded or processed. There is no limit on their number.
    ///
    /// # Errors
    /// See [`Admin::redrive`].
    pub async fn redrive_selected(
        &self,
        group: &str,
        topic: &str,
        selected: &[DeadLetterId],
    ) -> Result<Redriven, CallError> {
        let mut selected = selected.to_vec();
        selected.sort_unstable();
        selected.dedup();
        let mut total = Redriven::new(group, topic);
        for some in selected.chunks(REDRIVE_STEP_LETTERS) {
            total.merge(
                self.redrive_to_end(group, RedriveRequest::new(topic, Some(some.to_vec())))
                    .await?,
            );
        }
        Ok(total)
    }

    /// Discards dead letters of a group's queue on `topic`, so that [`Admin::redrive`] leaves them
    /// out. There is no limit on their number.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `TOPIC_NOT_FOUND`, `CONFLICT` if the queue cannot remember that many, or
    /// `UNSUPPORTED` below feature level 9; otherwise see [`CallError`]. After an error, some may
    /// already be discarded. The call can be repeated.
    pub async fn discard_dead_letters(
        &self,
        group: &str,
        topic: &str,
        selected: &[DeadLetterId],
    ) -> Result<Discarded, CallError> {
        let mut selected = selected.to_vec();
        selected.sort_unstable();
        selected.dedup();

        let path = format!("/groups/{}/discard", segment(group));
        let mut total = Discarded::new(group, topic);
        for some in selected.chunks(REDRIVE_STEP_LETTERS) {
            let body = DiscardRequest::new(topic, some.to_vec());
            let request = Request::new(Method::POST, &path).json(&body);
            total.merge(self.transport.json(request).await?);
        }
        Ok(total)
    }

    async fn redrive_to_end(
        &self,
        group: &str,
        mut request: RedriveRequest,
    ) -> Result<Redriven, CallError> {
        let path = format!("/groups/{}/redrive", segment(group));
        let mut total = Redriven::new(group, &request.topic);
        loop {
            total.merge(
                self.transport
                    .json(Request::new(Method::POST, &path).json(&request))
                    .await?,
            );
            request.after = total.next.take();
            if request.after.is_none() {
                return Ok(total);
            }
        }
    }
}
