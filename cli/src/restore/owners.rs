//! Returns restored topics to their Kubernetes namespaces.
//!
//! A topic keeps its name when its namespace gets a tenant's prefix. In a new release, its `Topic`
//! resource therefore creates a topic with another name. The restore marks the original for that
//! resource, and the operator then exchanges the two.

use crate::backup::SavedTopic;
use crate::exit::Failure;
use crate::signals::say;
use pubsub_client::admin::Admin;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// An owner that the operator has stored with a topic.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Owner {
    kind: String,
    namespace: String,
    name: String,
    uid: String,
    prefix: String,
    transfer_to: Option<String>,
    /// The topic's name without the prefix.
    #[serde(skip)]
    declared: String,
}

impl Owner {
    fn read(topic: &str, stored: Option<&Value>) -> Option<Self> {
        let mut owner = Self::deserialize(stored?).ok()?;
        owner.declared = topic
            .strip_prefix(&owner.prefix)
            .unwrap_or(topic)
            .to_owned();
        (owner.is_resource() || owner.kind == "Namespace").then_some(owner)
    }

    fn saved(topic: &SavedTopic) -> Option<Self> {
        Self::read(&topic.name, topic.config.owner.as_ref())
    }

    fn is_resource(&self) -> bool {
        self.kind == "Topic"
    }

    fn declares_the_same(&self, other: &Self) -> bool {
        self.is_resource()
            && other.is_resource()
            && (&self.namespace, &self.declared) == (&other.namespace, &other.declared)
    }
}

/// The namespaces that have topics in the cluster, each with the resources whose topics are not in
/// the backup.
#[derive(Default)]
pub(super) struct Namespaces(BTreeMap<String, Vec<Owner>>);

impl Namespaces {
    /// Fails if a resource would get the records of another one. A topic that `is_copy` has a name
    /// which the user chose, so it is meant for whoever has that name.
    pub(super) async fn read(
        admin: &Admin,
        saved: &[SavedTopic],
        is_copy: bool,
    ) -> Result<Self, Failure> {
        let mut namespaces = Self::default();
        let saved: BTreeMap<_, _> = saved
            .iter()
            .map(|topic| (&topic.name, Owner::saved(topic)))
            .collect();
        if saved.values().all(Option::is_none) {
            return Ok(namespaces);
        }

        let mut existing = Vec::new();
        for topic in admin.topics(false).await?.topics {
            let Some(owner) = Owner::read(&topic.name, topic.config.owner.as_ref()) else {
                continue;
            };
            let resources = namespaces.0.entry(owner.namespace.clone()).or_default();
            if is_copy || !owner.is_resource() {
                continue;
            }
            match saved.get(&topic.name) {
                Some(Some(before)) => existing.push((topic.name, before, owner)),
                Some(None) => {}
                None => resources.push(owner),
            }
        }

        for (topic, before, now) in existing {
            let had_another = !now.declares_the_same(before)
                && saved.values().flatten().any(|it| now.declares_the_same(it));
            let has_moved = now.namespace != before.namespace
                && before.transfer_to.as_ref() != Some(&now.namespace);
            let text = format!(
                "topic {topic} belongs to Topic {}/{}, but in the backup it has another owner, in namespace {}",
                now.namespace, now.name, before.namespace
            );

            // A namespace without topics may just have another name in this cluster.
            if had_another || (has_moved && namespaces.0.contains_key(&before.namespace)) {
                return Err(Failure::local(text).hint(
                    "nothing was restored; if the topic is empty, delete that Topic and the topic, \
                     restore, and then apply the Topic again",
                ));
            }
            if has_moved {
                say(&format!("[WARN] {text}"));
            }
        }
        Ok(namespaces)
    }

    /// Returns the owner for a topic that the restore has created. It gets none unless its namespace
    /// is in use here, because the cluster may have other namespaces, or no operator.
    pub(super) fn owner_of(&self, topic: &SavedTopic) -> Option<Value> {
        let saved = Owner::saved(topic)?;
        let resources = self.0.get(&saved.namespace)?;

        let mut owner = json!({"kind": "Namespace", "namespace": saved.namespace});
        if let Some(other) = &saved.transfer_to {
            owner["transferTo"] = json!(other);
        }
        // A backup of 0.4.0 has no prefixes, so only the resource's name may match.
        let successor = resources.iter().find(|it| it.declares_the_same(&saved));
        if let Some(found) = successor.or_else(|| resources.iter().find(|it| it.name == saved.name))
        {
            owner["restoredFor"] = json!(found.uid);
        }
        Some(owner)
    }
}
