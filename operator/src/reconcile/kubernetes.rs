//! The requests that a reconciliation pass sends to the Kubernetes API server.

use super::Context;
use super::Pass;
use crate::crd::{FINALIZER, Topic, TopicStatus};
use crate::owner::Owner;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::events::{Event, EventType};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use tracing::debug;

/// The operator's field manager name.
pub(crate) const MANAGER: &str = "pubsub-operator";
/// The maximum length of an Event's note. The API server rejects longer notes.
const NOTE_BYTES_MAX: usize = 1_000;

impl Pass<'_> {
    pub(super) fn api(&self) -> Api<Topic> {
        Api::namespaced(self.context.kube.clone(), &self.me.namespace)
    }

    /// Returns whether the object that owns a topic still exists with the same UID. Also returns
    /// true if the operator may not read the object's namespace.
    pub(super) async fn exists(&self, owner: &Owner) -> Result<bool, kube::Error> {
        self.is_there(owner, |_| true).await
    }

    /// Like [`Pass::exists`], but also requires that the object is not being deleted. This queries
    /// the API server, because the watch cache can lag briefly. When all objects of a namespace are
    /// deleted at once, the cache could still show an object as not being deleted.
    pub(super) async fn stays(&self, owner: &Owner) -> Result<bool, kube::Error> {
        self.is_there(owner, |found| found.deletion_timestamp.is_none())
            .await
    }

    async fn is_there(
        &self,
        owner: &Owner,
        counts: impl Fn(&ObjectMeta) -> bool,
    ) -> Result<bool, kube::Error> {
        let api: Api<Topic> = Api::namespaced(self.context.kube.clone(), &owner.namespace);
        let found = match api.get_metadata_opt(&owner.name).await {
            Err(kube::Error::Api(status)) if status.code == 403 => return Ok(true),
            found => found?.map(|found| found.metadata),
        };
        Ok(found.is_some_and(|found| {
            found.uid.as_deref() == Some(owner.uid.as_str()) && counts(&found)
        }))
    }

    /// Adds or removes the finalizer if necessary.
    pub(super) async fn set_finalizer(&mut self, wanted: bool) -> Result<(), kube::Error> {
        if self.has_finalizer() == wanted {
            return Ok(());
        }

        let mut finalizers = self.topic.metadata.finalizers.clone().unwrap_or_default();
        finalizers.retain(|finalizer| finalizer != FINALIZER);
        if wanted {
            finalizers.push(FINALIZER.to_owned());
        }

        // Include the resource version, so that the patch fails instead of overwriting finalizers
        // that another client has added in the meantime.
        let patch = json!({"metadata": {
            "resourceVersion": self.topic.metadata.resource_version,
            "uid": self.topic.metadata.uid,
            "finalizers": finalizers,
        }});
        let params = PatchParams {
            field_manager: Some(MANAGER.to_owned()),
            ..PatchParams::default()
        };

        self.topic = self
            .api()
            .patch(&self.me.name, &params, &Patch::Merge(patch))
            .await?;
        self.wrote = true;
        Ok(())
    }

    pub(super) async fn write_status(&mut self, status: &TopicStatus) -> Result<(), kube::Error> {
        self.topic = apply_status(&self.api(), &self.topic.metadata, status).await?;
        self.wrote = true;
        self.context.metrics.status_writes.inc();
        Ok(())
    }

    /// Returns whether the brokers' StatefulSet is known to be gone.
    pub(super) async fn cluster_is_gone(&self) -> bool {
        let Some(name) = &self.context.config.statefulset else {
            return false;
        };
        let api: Api<StatefulSet> = Api::namespaced(
            self.context.kube.clone(),
            &self.context.config.place.namespace,
        );
        match api.get_metadata_opt(name).await {
            Ok(found) => found.is_none(),
            Err(error) => {
                debug!(%error, statefulset = %name, "cannot determine whether the cluster exists");
                false
            }
        }
    }

    pub(super) async fn note(&self, reason: &str, note: &str) {
        self.publish(EventType::Normal, reason, note).await;
    }

    pub(super) async fn warn(&self, reason: &str, note: &str) {
        self.publish(EventType::Warning, reason, note).await;
    }

    async fn publish(&self, type_: EventType, reason: &str, note: &str) {
        publish(
            self.context,
            &self.topic.object_ref(&()),
            type_,
            reason,
            note,
        )
        .await;
    }
}

/// Publishes an Event. A failure is only logged, because the Event merely reports something that
/// has already happened.
pub(crate) async fn publish(
    context: &Context,
    object: &ObjectReference,
    type_: EventType,
    reason: &str,
    note: &str,
) {
    if let Err(error) = context
        .recorder
        .publish(&event(type_, reason, note), object)
        .await
    {
        debug!(object = object.name, reason, %error, "event was not published");
    }
}

/// Writes the status of an object, and returns the updated object.
pub(crate) async fn apply_status<K>(
    api: &Api<K>,
    object: &ObjectMeta,
    status: &impl Serialize,
) -> Result<K, kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let identity = ObjectMeta {
        name: object.name.clone(),
        uid: object.uid.clone(),
        ..ObjectMeta::default()
    };
    apply_status_if_unchanged(api, &identity, status).await
}

/// As [`apply_status`], but fails with a conflict if the object was written since it was read,
/// perhaps by another operator.
pub(crate) async fn apply_status_if_unchanged<K>(
    api: &Api<K>,
    object: &ObjectMeta,
    status: &impl Serialize,
) -> Result<K, kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let ObjectMeta {
        name,
        uid,
        resource_version,
        ..
    } = object.clone();

    let patch = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        // The UID ensures that the write does not apply to a recreated object with the same name.
        "metadata": ObjectMeta { name, uid, resource_version, ..ObjectMeta::default() },
        "status": status,
    });

    let params = PatchParams::apply(MANAGER).force();
    let name = object.name.as_deref().unwrap_or_default();
    api.patch_status(name, &params, &Patch::Apply(patch)).await
}

/// Returns whether a request was refused because its namespace is being deleted.
pub(crate) fn names_ending(refusal: &kube::core::Status) -> bool {
    let mut causes = refusal.details.iter().flat_map(|details| &details.causes);
    refusal.code == 403 && causes.any(|cause| cause.reason == "NamespaceTerminating")
}

fn event(type_: EventType, reason: &str, note: &str) -> Event {
    let note = &note[..note.floor_char_boundary(NOTE_BYTES_MAX)];
    // Put a hash of the note into the action, so that Events with different notes are not merged.
    // The recorder detects repeated Events by comparing fields such as the action, but it ignores
    // the note.
    let mut hasher = DefaultHasher::new();
    note.hash(&mut hasher);
    Event {
        type_,
        reason: reason.to_owned(),
        note: Some(note.to_owned()),
        action: format!("Reconcile-{:016x}", hasher.finish()),
        secondary: None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::{agreeing_api_server, object};
    use kube::runtime::events::Recorder;

    #[tokio::test]
    async fn only_an_event_that_says_the_same_is_a_repetition() {
        let (kube, mut requests) = agreeing_api_server().await;
        let recorder = Recorder::new(kube, "tests".into());
        for (note, method) in [("one", "POST"), ("other", "POST"), ("one", "PATCH")] {
            let event = event(EventType::Normal, "Updated", note);
            recorder
                .publish(&event, &object("t", 1).object_ref(&()))
                .await
                .unwrap();
            let (sent_by, sent) = requests.try_recv().unwrap();
            assert_eq!(sent_by, method, "{sent}");
            assert!(sent.contains(&format!("\"note\":\"{note}\"")), "{sent}");
        }
    }
}
