//! Detects whether a Topic object is being deleted only because its CRD was deleted. The object
//! itself looks the same as after an ordinary deletion.

use super::Pass;
use crate::crd::Topic;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{Api, CustomResourceExt, Resource};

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
    /// resource. Every account may read the document. It lags behind the CRD, usually by
    /// milliseconds, which the grace period of a deletion covers.
    async fn is_terminating_in_discovery(&self) -> Result<bool, kube::Error> {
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
