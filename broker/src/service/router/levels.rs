//! Lets a request wait for, or require, the cluster feature level that it needs. A feature becomes
//! available only when every broker supports it.

use crate::service::Service;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::control::image::Image;
use pubsub_core::feature::Feature;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for the cluster to raise its feature level, when the request is the
/// first to need that level.
pub(in crate::service) const LEVEL_WAIT: Duration = Duration::from_secs(2);

impl Service {
    /// Asks the cluster to raise its feature level so that `feature` is enabled, and waits briefly
    /// for that to happen. A newly created cluster raises the level immediately. Returns whether
    /// the feature is enabled.
    pub(crate) async fn await_level(&self, feature: Feature, deadline: Instant) -> bool {
        if !self.reaches(feature) {
            let is_decided =
                |image: &Image| image.has(feature) || older_broker(image, feature).is_some();
            // Box this future. Otherwise it would enlarge the future of every publish, although
            // publishes almost never wait here.
            Box::pin(self.image_where(deadline.min(Instant::now() + LEVEL_WAIT), is_decided)).await;
        }
        self.reaches(feature)
    }

    /// Returns whether to use a feature that only improves what older releases did too. Unchanged
    /// programs must not end the chance of a rollback, so only a cluster that was never upgraded
    /// raises its level for that.
    pub(crate) async fn adopts(&self, feature: Feature) -> bool {
        let is_possible = |image: &Image| image.has(feature) || image.can_reach_at_once(feature);
        self.current_image()
            .is_some_and(|image| is_possible(&image))
            && self.await_level(feature, Instant::now() + LEVEL_WAIT).await
    }

    /// Waits for the feature level of `feature` as [`Service::await_level`] does, but fails if the
    /// level is not reached.
    ///
    /// # Errors
    /// Returns `UNSUPPORTED`, with a message that names the feature.
    pub(crate) async fn require_level(
        &self,
        feature: Feature,
        description: &str,
    ) -> ServiceResult<()> {
        if self.await_level(feature, Instant::now() + LEVEL_WAIT).await {
            return Ok(());
        }
        let level = feature.level();
        let detail = format!(
            "the cluster does not support {description} yet (feature level {level}): all brokers must be running and \
             upgraded, the last one at least ten minutes ago"
        );
        Err(ServiceError::new(ProblemCode::Unsupported, detail))
    }

    /// Returns whether every broker understands the requests of `feature`. This does not raise the
    /// level, so it suits requests that store nothing.
    pub(crate) fn all_support(&self, feature: Feature) -> bool {
        let image = self.current_image();
        image.is_some_and(|image| image.all_support(feature))
    }

    /// Requests the feature level at which coordinators store which records were jobs of a queue.
    /// Without it, a broker restart can make a dead letter's job run twice, so no request waits.
    pub(crate) fn request_queue_history(&self) {
        self.reaches(Feature::ExtendedJobControl);
    }

    /// Checks that the cluster's feature level allows work queues and delayed records. Older
    /// brokers would lose the stored state of these features.
    ///
    /// # Errors
    /// Returns `UNSUPPORTED` if the level is not reached after a short wait, as
    /// [`Service::require_level`] does.
    pub(crate) async fn allow_queues(&self) -> ServiceResult<()> {
        self.require_level(Feature::Queues, "work queues and delays")
            .await
    }
}

/// Returns a running broker that does not support a feature.
fn older_broker(image: &Image, feature: Feature) -> Option<BrokerId> {
    let older = image
        .brokers
        .iter()
        .find(|(id, entry)| image.is_alive(**id) && !entry.supports(feature));
    older.map(|(id, _)| *id)
}
