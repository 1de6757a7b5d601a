//! Deleting a topic's records.

use crate::admin::Admin;
use crate::transport::{CallError, Effect, segment};
use pubsub_api::wire::purge::{PurgeRequest, Purged};
use reqwest::Method;

impl Admin {
    /// Deletes all records of a topic, or those before an offset or a time. The topic keeps its
    /// settings and groups.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND` or `OFFSET_OUT_OF_RANGE`; otherwise see
    /// [`CallError`]. A purge of all records is not retried if its outcome is unknown, because the
    /// retry would delete newer records too.
    pub async fn purge_topic(
        &self,
        name: &str,
        request: &PurgeRequest,
    ) -> Result<Purged, CallError> {
        let is_bounded = request.before_offset.is_some() || request.before_ms.is_some();
        let call = self
            .change(
                Method::POST,
                format!("/admin/topics/{}/purge", segment(name)),
            )
            .json(request);
        self.transport
            .json(call.effect(if is_bounded {
                Effect::Repeatable
            } else {
                Effect::Once
            }))
            .await
    }
}
