//! Detects whether a Topic object is being deleted only because its CRD was deleted. The object
//! itself looks the same as after an ordinary deletion.

use super::Pass;
use crate::crd::Topic;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{Api, CustomResourceExt, Resource};
use std::time::Duration;

/// The maximum time until a change to a CRD appears in the API server's discovery document, which
/// lists the available resource types. The API server updates the document from a watch, usually
/// within milliseconds.
const DISCOVERY_LAG_MAX: Duration = Duration::from_secs(3);

impl Pass<'_> {
    /// Returns whether the Topic CRD has been deleted or is being deleted. Called for a Topic
    /// object that is itself being deleted.
    pub(super) async fn definition_was_deleted(&self) -> Result<bool, kube::Error> {
        let api: Api<CustomResourceDefinition> = Api::all(self.context.kube.clone());
        let deleted = match api.get_metadata(Topic::crd_name()).await {
            Ok(definition) => {
                // If the CRD is newer than this object's deletion, then an earlier CRD was deleted
                // and has been reinstalled since. This happens when a CRD is removed by force: its
                // objects stay in etcd, and reappear when the CRD is installed again.
                let is_reinstalled = definition.metadata.creation_timestamp
                    >= self.topic.metadata.deletion_timestamp;
                Ok(is_reinstalled || definition.metadata.deletion_timestamp.is_some())
            }
            // Reading a CRD needs a cluster-wide permission, which the operator lacks by default.
            // Fall back to the API server's discovery document.
            Err(kube::Error::Api(status)) if status.code == 403 => {
                self.is_terminating_in_discovery().await
            }
            Err(error) => Err(error),
        };

        match deleted {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(true),
            other => other,
        }
    }

    /// Returns whether the API server's discovery document shows that the CRD is being deleted or
    /// is gone. While a CRD is being deleted, the document omits the verb `create` for its
    /// resource. Every account may read the document.
    async fn is_terminating_in_discovery(&self) -> Result<bool, kube::Error> {
        // The API server's discovery document lags behind the CRD, so wait for it to catch up. The
        // wait is measured from when the operator first saw this object's deletion. Objects that
        // are deleted together therefore wait at the same time, instead of one after another.
        tokio::time::sleep_until(self.job.generation_since + DISCOVERY_LAG_MAX).await;

        let served = self
            .context
            .kube
            .list_api_group_resources(&Topic::api_version(&()))
            .await?;
        let topics = served
            .resources
            .iter()
            .find(|resource| resource.name == Topic::plural(&()));
        Ok(topics.is_none_or(|topics| topics.verbs.iter().all(|verb| verb != "create")))
    }
}
