//! Previews of changes that can delete or skip records.

use super::Brokers;
use pubsub_client::transport::CallError;
use pubsub_core::wire::preview::{Preview, Proposal};
use serde::de::DeserializeOwned;

/// The reason of the condition and the Event of a change that is held.
pub(crate) const WOULD_LOSE_JOBS: &str = "WouldLoseJobs";
/// Its message has no counts, because each change of them would cause a status write.
pub(crate) const HELD: &str = "the change is held, because unfinished jobs or pending dead letters would be lost; \
    the object's Events have the numbers. If that is intended, set allowLoss: true";

/// What became of a previewed change.
pub(crate) enum Guarded<T> {
    /// The response, and the effect as text, which is empty if there is none.
    Applied(T, String),
    /// Nothing was changed, because of this effect.
    Held(String),
}

impl Brokers {
    /// Applies a change after its preview, unless it loses jobs. With `allow_loss`, `apply` is used
    /// instead, so that an unavailable partition does not block the change.
    pub(crate) async fn guarded<T: DeserializeOwned>(
        &self,
        proposal: &Proposal,
        owner_uid: Option<&str>,
        allow_loss: bool,
        apply: impl Future<Output = Result<T, CallError>>,
    ) -> Result<Guarded<T>, CallError> {
        if allow_loss {
            let effect = self.effect(proposal, owner_uid).await;
            return Ok(Guarded::Applied(apply.await?, effect));
        }

        let admin = self.client.admin();
        let preview = admin.preview(proposal, owner_uid).await?;
        Ok(match preview.loses_jobs() {
            true => Guarded::Held(text(&preview)),
            false => Guarded::Applied(admin.confirm(&preview, owner_uid).await?, text(&preview)),
        })
    }

    /// Describes the effect of an operation that happens in any case.
    pub(crate) async fn effect(&self, proposal: &Proposal, owner_uid: Option<&str>) -> String {
        let preview = self.client.admin().preview(proposal, owner_uid).await;
        preview
            .as_ref()
            .map_or("The effect is unknown.".to_owned(), text)
    }
}

fn text(preview: &Preview) -> String {
    preview.summary.join(" ")
}
