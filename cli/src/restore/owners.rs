//! Returns restored topics to their Kubernetes namespaces.
//!
//! A topic keeps its name when its namespace gets a tenant's prefix. In a new release, its `Topic`
//! resource therefore creates a topic with another name. The restore marks the original for that
//! resource, and the operator then exchanges the two.

use crate::backup::SavedTopic;
use pubsub_client::admin::Admin;
use pubsub_client::transport::CallError;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The namespaces that have topics in the cluster. Each has the UIDs of the resources whose topics
/// are not in the backup, by resource name.
#[derive(Default)]
pub(super) struct Namespaces(BTreeMap<String, BTreeMap<String, Value>>);

fn namespace_of(owner: &Value) -> Option<&str> {
    let is_operators = owner["kind"] == "Topic" || owner["kind"] == "Namespace";
    owner["namespace"].as_str().filter(|_| is_operators)
}

impl Namespaces {
    pub(super) async fn read(admin: &Admin, saved: &[SavedTopic]) -> Result<Self, CallError> {
        let mut namespaces = Self::default();
        if saved.iter().all(|topic| topic.config.owner.is_none()) {
            return Ok(namespaces);
        }

        let saved: BTreeSet<_> = saved.iter().map(|topic| &topic.name).collect();
        for topic in admin.topics(false).await?.topics {
            let owner = topic.config.owner.unwrap_or_default();
            let Some(namespace) = namespace_of(&owner) else {
                continue;
            };
            let resources = namespaces.0.entry(namespace.to_owned()).or_default();
            if let Some(name) = owner["name"].as_str()
                && !saved.contains(&topic.name)
            {
                resources.insert(name.to_owned(), owner["uid"].clone());
            }
        }
        Ok(namespaces)
    }

    /// Returns the owner for a topic that the restore has created. It gets none unless its namespace
    /// is in use here, because the cluster may have other namespaces, or no operator.
    pub(super) fn owner_of(&self, topic: &SavedTopic) -> Option<Value> {
        let saved = topic.config.owner.as_ref()?;
        let namespace = namespace_of(saved)?;
        let resources = self.0.get(namespace)?;

        let mut owner = json!({"kind": "Namespace", "namespace": namespace});
        if let Some(other) = saved.get("transferTo") {
            owner["transferTo"] = other.clone();
        }
        if let Some(uid) = saved["name"].as_str().and_then(|name| resources.get(name)) {
            owner["restoredFor"] = uid.clone();
        }
        Some(owner)
    }
}
