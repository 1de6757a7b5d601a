//! Previewing and confirming operations that can delete, skip or repeat records.

use crate::admin::Admin;
use crate::transport::{CallError, Effect};
use pubsub_api::wire::preview::{Preview, Proposal};
use reqwest::Method;
use serde::de::DeserializeOwned;

impl Admin {
    /// Returns what an operation would delete, skip or repeat, and changes nothing. With `owner_uid`,
    /// it fails if the topic has another owner.
    ///
    /// # Errors
    /// Those of the operation; otherwise see [`CallError`].
    pub async fn preview(
        &self,
        proposal: &Proposal,
        owner_uid: Option<&str>,
    ) -> Result<Preview, CallError> {
        let request = self.change(Method::POST, "/admin/preview").json(proposal);
        let request = request.query_opt("owner_uid", owner_uid).read_only(true);
        self.transport.json(request).await
    }

    /// Applies a previewed operation. `T` is the response of the operation's own method, such as
    /// [`Purged`](pubsub_api::wire::purge::Purged).
    ///
    /// # Errors
    /// `CONFLICT` if the operation would now do more than the preview shows; otherwise as
    /// [`Self::preview`].
    pub async fn confirm<T: DeserializeOwned>(
        &self,
        preview: &Preview,
        owner_uid: Option<&str>,
    ) -> Result<T, CallError> {
        // A repeated deletion would be harmless, but report that the topic or the group does not exist.
        let effect = match preview.proposal {
            Proposal::DeleteTopic { .. }
            | Proposal::DeleteGroup { .. }
            | Proposal::CancelDelayed { id: Some(_), .. } => Effect::Once,
            _ => Effect::Repeatable,
        };
        let request = self.change(Method::POST, "/admin/confirm").json(preview);
        let request = request.query_opt("owner_uid", owner_uid).effect(effect);
        self.transport.json(request).await
    }
}
