//! What a broker's pod shows about its revision and its health.

use jiff::Timestamp;
use serde_json::Value;
use std::time::Duration;

/// A fault is ignored until the pod has not been ready for this long. A new pod is briefly
/// unschedulable while its volume is provisioned, and a container that crashed once restarts.
pub(super) const FAULT_AFTER: Duration = Duration::from_secs(10);

/// The state of one broker's pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BrokerPod {
    /// The StatefulSet revision of the pod. `None` while it is terminating, because its successor
    /// gets the newest revision anyway.
    pub(super) revision: Option<String>,
    /// How long the pod has not been ready; `None` while it is ready and not terminating.
    pub(super) unready_for: Option<Duration>,
    /// Why Kubernetes cannot run the broker, as a phrase that follows the pod's name.
    pub(super) fault: Option<String>,
    /// Whether the pod has a fault although the broker's own container is ready.
    pub(super) is_only_sidecar_failing: bool,
}

impl BrokerPod {
    pub(super) fn read(pod: &Value, now: Timestamp) -> Self {
        let age = |time: &Value| -> Option<Duration> {
            let time: Timestamp = time.as_str()?.parse().ok()?;
            Duration::try_from(now.duration_since(time)).ok()
        };
        let metadata = &pod["metadata"];
        let is_terminating = !metadata["deletionTimestamp"].is_null();
        let ready = condition(pod, "Ready");

        let unready_for = if ready["status"] == "True" {
            is_terminating.then_some(Duration::ZERO)
        } else {
            let since =
                age(&ready["lastTransitionTime"]).or_else(|| age(&metadata["creationTimestamp"]));
            Some(since.unwrap_or_default())
        };
        let fault = if is_terminating {
            // The timestamp is the end of the grace period.
            age(&metadata["deletionTimestamp"])
                .filter(|overdue| *overdue >= FAULT_AFTER)
                .map(|_| "does not finish terminating; its node may be lost".to_owned())
        } else {
            fault(pod).filter(|_| unready_for >= Some(FAULT_AFTER))
        };
        let revision = text(&metadata["labels"]["controller-revision-hash"]);
        Self {
            revision: (!is_terminating).then(|| revision.to_owned()),
            unready_for,
            is_only_sidecar_failing: fault.is_some() && !is_terminating && is_broker_ready(pod),
            fault,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.unready_for.is_none()
    }
}

/// Returns a condition of a Kubernetes object, or null.
pub(super) fn condition<'a>(object: &'a Value, type_: &str) -> &'a Value {
    let conditions = object["status"]["conditions"].as_array();
    conditions
        .and_then(|all| all.iter().find(|one| one["type"] == type_))
        .unwrap_or(&Value::Null)
}

fn is_broker_ready(pod: &Value) -> bool {
    let containers = pod["status"]["containerStatuses"].as_array();
    containers
        .into_iter()
        .flatten()
        .any(|container| container["name"] == "broker" && container["ready"] == true)
}

fn fault(pod: &Value) -> Option<String> {
    let scheduled = condition(pod, "PodScheduled");
    if scheduled["status"] == "False" {
        return Some(format!(
            "cannot be scheduled: {}",
            text(&scheduled["message"])
        ));
    }

    ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .filter_map(|key| pod["status"][key].as_array())
        .flatten()
        .find_map(container_fault)
}

fn container_fault(container: &Value) -> Option<String> {
    let state = &container["state"];
    if let Some(code) = state["terminated"]["exitCode"].as_i64() {
        let reason = text(&state["terminated"]["reason"]);
        return (code != 0).then(|| format!("exited with code {code} ({reason})"));
    }

    let reason = state["waiting"]["reason"].as_str()?;
    let message = text(&state["waiting"]["message"]);
    (!["ContainerCreating", "PodInitializing"].contains(&reason))
        .then(|| format!("is in {reason}: {message}"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    const EPOCH: &str = "1970-01-01T00:00:00Z";

    fn after(seconds: i64, pod: &Value) -> BrokerPod {
        BrokerPod::read(pod, Timestamp::from_second(seconds).unwrap())
    }

    #[test]
    fn a_fault_counts_only_once_it_has_lasted() {
        let container = |state: Value| json!({"containerStatuses": [{"state": state}]});
        let unschedulable =
            json!({"type": "PodScheduled", "status": "False", "message": "no node"});
        for (status, fault) in [
            (
                json!({"conditions": [unschedulable]}),
                Some("cannot be scheduled: no node"),
            ),
            (
                container(json!({"waiting": {"reason": "ErrImagePull", "message": "no tag"}})),
                Some("is in ErrImagePull: no tag"),
            ),
            (
                container(json!({"terminated": {"reason": "OOMKilled", "exitCode": 137}})),
                Some("exited with code 137 (OOMKilled)"),
            ),
            (
                container(json!({"waiting": {"reason": "ContainerCreating"}})),
                None,
            ),
            (container(json!({"running": {}})), None),
        ] {
            let pod = json!({"metadata": {"creationTimestamp": EPOCH}, "status": status});
            assert_eq!(after(9, &pod).fault, None);
            assert_eq!(after(10, &pod).fault.as_deref(), fault);
        }
    }

    #[test]
    fn a_failing_sidecar_is_distinguished_from_a_failing_broker() {
        let crashing = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        for (ready, failing, expected) in [("broker", "proxy", true), ("proxy", "broker", false)] {
            let containers = json!([
                {"name": ready, "ready": true},
                {"name": failing, "ready": false, "state": crashing},
            ]);
            let status = json!({"containerStatuses": containers});
            let pod = json!({"metadata": {"creationTimestamp": EPOCH}, "status": status});
            assert_eq!(after(10, &pod).is_only_sidecar_failing, expected);
        }
    }

    #[test]
    fn a_terminating_pod_is_not_ready_and_fails_after_its_grace_period() {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let pod = json!({"metadata": {"deletionTimestamp": EPOCH}, "status": status});

        let stopping = after(-30, &pod);
        assert!(!stopping.is_ready());
        assert_eq!((stopping.revision, stopping.fault), (None, None));
        assert!(after(30, &pod).fault.is_some());
    }
}
