//! The StatefulSet that the chart specifies, and the objects that the operator writes to apply it.
//! Objects are plain JSON, so that fields which this version does not know are preserved.

use super::plan::Wanted;
use super::volumes::bytes;
use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use std::time::Duration;

/// Helm's field manager.
const HELM: &str = "helm";
/// The annotation that `kubectl rollout restart` adds to the pod template. Removing it would
/// restart all brokers.
pub(super) const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
/// The update strategy with which Kubernetes replaces no pod by itself.
const HELD: &str = "OnDelete";

/// The desired StatefulSet and broker counts, which the Helm chart passes to the operator in a
/// ConfigMap.
#[derive(Clone, Debug)]
pub(super) struct Manifest {
    pub(super) wanted: Wanted,
    /// The chart's hash of the StatefulSet. It is empty with charts before 0.4.0.
    pub(super) revision: String,
    /// How long a broker must be down before its stranded volume is replaced; `None` for never.
    pub(super) stranded_after: Option<Duration>,
    /// The field manager under which the manifest is applied: that of the tool that installs the
    /// chart. Under any other name, its server-side apply could not take the StatefulSet back.
    pub(super) installer: String,
    object: Value,
}

impl Manifest {
    /// Parses the Helm chart's ConfigMap. Returns `None` if the ConfigMap states that the operator
    /// does not manage the StatefulSet.
    pub(super) fn read(map: &ConfigMap) -> anyhow::Result<Option<Self>> {
        let text = |key: &str| {
            map.data
                .as_ref()
                .and_then(|data| data.get(key))
                .map_or("", String::as_str)
        };
        if text("managed") != "true" {
            return Ok(None);
        }
        let object: Value =
            serde_json::from_str(text("statefulset.json")).context("read statefulset.json")?;
        let brokers =
            count(&object["spec"]["replicas"]).context("statefulset.json has no replica count")?;
        let is_whole =
            object["metadata"].is_object() && object["spec"]["template"]["metadata"].is_object();
        anyhow::ensure!(
            is_whole,
            "statefulset.json has no metadata or no pod template"
        );
        let founders = text("founders").parse().context("read founders")?;
        let stranded_after = match text("strandedSeconds") {
            "" => None,
            seconds => Some(seconds.parse::<u64>().context("read strandedSeconds")?),
        };
        Ok(Some(Self {
            wanted: Wanted { brokers, founders },
            revision: text("revision").to_owned(),
            stranded_after: stranded_after.map(Duration::from_secs),
            installer: installer(map).to_owned(),
            object,
        }))
    }

    /// Takes the image from the Deployment that stands in for the StatefulSet, because tools such as
    /// Kustomize cannot replace it inside a ConfigMap. Returns false if the images differ and the
    /// Deployment is of another revision, so that it is unknown which one is meant.
    pub(super) fn take_image(&mut self, deployment: &Value) -> bool {
        let gate = container(deployment, "gate");
        let own = container(&self.object, "broker")["image"].clone();
        if gate["image"] == own || gate.is_null() || own.is_null() || self.revision.is_empty() {
            return true;
        }
        let revision = json!(format!("--revision={}", self.revision));
        if !gate["command"]
            .as_array()
            .is_some_and(|it| it.contains(&revision))
        {
            return false;
        }

        for list in ["initContainers", "containers"] {
            let list = self.object["spec"]["template"]["spec"].get_mut(list);
            for container in list.and_then(Value::as_array_mut).into_iter().flatten() {
                if container["image"] == own {
                    container["image"] = gate["image"].clone();
                }
            }
        }
        true
    }

    /// Returns the size of each volume; `None` without persistence.
    pub(super) fn size(&self) -> Option<&str> {
        claim_template(&self.object)["spec"]["resources"]["requests"]["storage"].as_str()
    }

    /// Returns the label selector of the pods.
    pub(super) fn selector(&self) -> String {
        let labels = self.object["spec"]["selector"]["matchLabels"]
            .as_object()
            .into_iter()
            .flatten();
        let terms =
            labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
        terms.collect::<Vec<_>>().join(",")
    }

    /// Returns the JSON for a new StatefulSet, built from the manifest with the given number of
    /// replicas. If `restarted_at` is given, it becomes the pod template's `RESTARTED_AT`
    /// annotation.
    pub(super) fn create(&self, replicas: u32, restarted_at: Option<&str>) -> Value {
        let mut object = self.object.clone();
        object["spec"]["replicas"] = json!(replicas);
        if let Some(time) = restarted_at {
            object["spec"]["template"]["metadata"]["annotations"][RESTARTED_AT] = json!(time);
        }
        object
    }

    /// Returns the object to apply in order to update the `live` StatefulSet. The object keeps the
    /// volume claim template of `live`, because that template is immutable. It also keeps the
    /// resource version of `live`, so that the write fails if the StatefulSet has changed since it
    /// was read. With `hold`, Kubernetes replaces no pod for the new template.
    pub(super) fn update(&self, live: &Value, replicas: u32, hold: bool) -> Value {
        let restarted_at =
            live["spec"]["template"]["metadata"]["annotations"][RESTARTED_AT].as_str();
        let mut object = self.create(replicas, restarted_at);
        object["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        if let Some(templates) = live["spec"].get("volumeClaimTemplates") {
            object["spec"]["volumeClaimTemplates"] = templates.clone();
        }
        if hold {
            object["spec"]["updateStrategy"] = json!({"type": HELD});
        }
        object
    }

    /// Returns whether applying the manifest to the `live` StatefulSet would turn persistent
    /// volumes on or off.
    pub(super) fn changes_persistence(&self, live: &Value) -> bool {
        claim_template(&self.object).is_null() != claim_template(live).is_null()
    }

    /// Returns whether the manifest's volume claim template differs from the template of the `live`
    /// StatefulSet in size, annotations, access modes or storage class.
    pub(super) fn changes_claims(&self, live: &Value) -> bool {
        let essence = |object: &Value| {
            let template = claim_template(object);
            let size = template["spec"]["resources"]["requests"]["storage"]
                .as_str()
                .and_then(bytes);
            let rest = [
                "/metadata/annotations",
                "/spec/accessModes",
                "/spec/storageClassName",
            ];
            (size, rest.map(|path| template.pointer(path).cloned()))
        };
        essence(&self.object) != essence(live)
    }
}

/// Returns the field manager that wrote the manifest into `map`, such as Flux's `helm-controller`.
/// The client-side commands of kubectl do not count, because they ignore field managers.
fn installer(map: &ConfigMap) -> &str {
    let entries = map.metadata.managed_fields.iter().flatten();
    entries
        .filter(|entry| json!(entry.fields_v1)["f:data"]["f:statefulset.json"].is_object())
        .filter_map(|entry| entry.manager.as_deref())
        .rfind(|manager| !manager.starts_with("kubectl-"))
        .unwrap_or(HELM)
}

/// Returns whether the rollout of a StatefulSet is held.
pub(super) fn is_held(statefulset: &Value) -> bool {
    statefulset["spec"]["updateStrategy"]["type"] == HELD
}

/// Returns a container of a workload's pods, or null.
fn container<'a>(workload: &'a Value, name: &str) -> &'a Value {
    let containers = workload["spec"]["template"]["spec"]["containers"].as_array();
    containers
        .and_then(|all| all.iter().find(|it| it["name"] == name))
        .unwrap_or(&Value::Null)
}

fn claim_template(statefulset: &Value) -> &Value {
    &statefulset["spec"]["volumeClaimTemplates"][0]
}

/// Parses a JSON value as a number of pods. Returns `None` unless the value is an integer that fits
/// in a `u32`.
pub(super) fn count(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|count| u32::try_from(count).ok())
}

/// Returns new `managedFields` for the StatefulSet, or `None` if they need no change.
///
/// The result transfers the fields of the original installation tool to the field manager
/// `installer`, as if set by server-side apply. Server-side apply removes only fields that its
/// manager owns. Without the transfer, a setting that is removed from the chart's values would stay
/// in the StatefulSet.
pub(super) fn take_over(live: &Value, installer: &str) -> Option<Vec<Value>> {
    let is_installer = |entry: &Value| {
        let by_name = [installer, HELM, "kubectl-client-side-apply"]
            .iter()
            .any(|name| entry["manager"] == *name);
        entry["subresource"].is_null()
            && (by_name || entry["fieldsV1"]["f:spec"].get("f:selector").is_some())
    };
    let entries = live["metadata"]["managedFields"]
        .as_array()?
        .iter()
        .cloned();
    let (installers, mut others): (Vec<_>, Vec<_>) = entries.partition(is_installer);
    if installers
        .iter()
        .all(|entry| entry["manager"] == installer && entry["operation"] == "Apply")
    {
        return None;
    }
    let mut fields = json!({});
    installers
        .iter()
        .for_each(|entry| unite(&mut fields, &entry["fieldsV1"]));
    others.push(json!({
        "manager": installer, "operation": "Apply", "apiVersion": "apps/v1", "fieldsType": "FieldsV1", "fieldsV1": fields,
    }));
    Some(others)
}

/// Merges `more` into `fields`, recursively. Both are sets of field names in the `fieldsV1` format
/// of Kubernetes' `managedFields`.
fn unite(fields: &mut Value, more: &Value) {
    let (Some(fields), Some(more)) = (fields.as_object_mut(), more.as_object()) else {
        return;
    };
    for (name, inner) in more {
        unite(fields.entry(name).or_insert_with(|| json!({})), inner);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn read(statefulset: &str) -> anyhow::Result<Option<Manifest>> {
        let data = json!({"managed": "true", "founders": "3", "statefulset.json": statefulset});
        Manifest::read(&serde_json::from_value(json!({"data": data})).unwrap())
    }

    fn statefulset(size: &str) -> Value {
        let claim = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        json!({"metadata": {}, "spec": {"replicas": 3, "template": {"metadata": {}}, "volumeClaimTemplates": [claim]}})
    }

    #[test]
    fn a_manifest_without_a_replica_count_is_an_error_and_not_zero_brokers() {
        for wrong in [
            "",
            "{}",
            "[]",
            r#"{"spec": {"replicas": -1}}"#,
            r#"{"spec": {"replicas": 3}}"#,
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        assert!(Manifest::read(&ConfigMap::default()).unwrap().is_none());
    }

    #[test]
    fn the_same_size_in_another_unit_needs_no_new_statefulset() {
        let manifest = read(&statefulset("1.5Gi").to_string()).unwrap().unwrap();
        assert!(!manifest.changes_claims(&statefulset("1536Mi")));
        assert!(manifest.changes_claims(&statefulset("1Gi")));
    }
}
