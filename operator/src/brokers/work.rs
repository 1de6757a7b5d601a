//! The operator's requests to the brokers for `Subscription` resources.

use super::{Brokers, is};
use pubsub_client::transport::{CallError, Request, segment};
use pubsub_core::access::GrantSpecs;
use pubsub_core::wire::admin::{GroupStatus, TopicDescription};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::{WorkSettings, WorkStatus};

impl Brokers {
    /// Returns all topics.
    ///
    /// # Errors
    /// Fails if no broker responds.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing. The same holds for [`Brokers::group`] and
    /// [`Brokers::ends`].
    pub async fn topics(&self) -> Result<Vec<TopicDescription>, CallError> {
        Ok(self.client.admin().topics(false).await?.topics)
    }

    /// Returns all grants.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn grants(&self) -> Result<GrantSpecs, CallError> {
        self.client.admin().grant_specs().await
    }

    /// Returns a group, if there is one of that name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn group(&self, name: &str) -> Result<Option<GroupStatus>, CallError> {
        match self.client.admin().group_status(name).await {
            Ok(group) => Ok(Some(group)),
            Err(error) if is(&error, ProblemCode::GroupNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn delete_group(&self, name: &str) -> Result<(), CallError> {
        self.client.admin().delete_group(name).await.map(drop)
    }

    /// Returns a topic with the end offsets of its partitions. The end offset of a partition is
    /// missing if the partition's leader does not report it.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn ends(&self, topic: &str) -> Result<TopicDescription, CallError> {
        let request = Request::get(format!("/admin/topics/{}", segment(topic))).query("ends", true);
        self.client.transport().json(request).await
    }

    /// Changes a group's work queue settings for a topic, and returns the resulting status.
    ///
    /// # Errors
    /// `UNSUPPORTED` while any broker runs an older release. See also [`CallError`].
    ///
    /// # Cancel safety
    /// Same as [`Brokers::create`].
    pub async fn configure(
        &self,
        group: &str,
        settings: &WorkSettings,
    ) -> Result<WorkStatus, CallError> {
        self.client.admin().configure_group(group, settings).await
    }
}
