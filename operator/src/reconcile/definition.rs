//! Detects whether a Topic object is being deleted only because its CRD was deleted. The object
//! itself looks the same as after an ordinary deletion.

use super::Pass;
use crate::crd::Topic;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{Api, CustomResourceExt, Resource};
use std::time::Duration;

/// How far an API server's discovery document may lag behind a CRD. It is updated from a watch,
/// usually within milliseconds.
const DISCOVERY_LAG_MAX: Duration = Duration::from_secs(3);

impl Pass<'_> {
    /// Returns whether the CRD of this object, which is being deleted, was deleted too.
    pub(super) async fn definition_was_deleted(&self) -> Result<bool, kube::Error> {
        let api: Api<CustomResourceDefinition> = Api::all(self.context.kube.clone());
        let deleted = match api.get_metadata(Topic::crd_name()).await {
            Ok(definition) => {
                // If a CRD is removed by force, its objects stay in etcd and reappear when it is
                // installed again.
                let is_reinstalled = definition.metadata.creation_timestamp
                    >= self.topic.metadata.deletion_timestamp;
                Ok(is_reinstalled || definition.metadata.deletion_timestamp.is_some())
            }
            // By default the operator has no cluster-wide permissions.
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

    /// Returns whether the API server's discovery document shows the CRD as terminating or gone.
    /// Every account may read that document, which omits the verb `create` for a terminating CRD.
    async fn is_terminating_in_discovery(&self) -> Result<bool, kube::Error> {
        // Wait for the discovery document to catch up. The wait counts from when the deletion was
        // first seen as a new generation, so objects that are deleted together wait only once.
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
