//! Reports the state of managed brokers as the conditions `Ready` and `Blocked` of the Deployment
//! `STATEFULSET-rollout`. A ConfigMap has no conditions, and Kubernetes drops those of a
//! StatefulSet whenever it writes the status.

use super::pods::condition;
use super::report::{Finding, Phase};
use crate::reconcile::Context;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

fn deployments(context: &Context) -> Api<Deployment> {
    Api::namespaced(context.kube.clone(), &context.config.place.namespace)
}

fn gate_name(statefulset: &str) -> String {
    format!("{statefulset}-rollout")
}

/// Returns the Deployment, if there is one.
pub(super) async fn read_gate(
    context: &Context,
    statefulset: &str,
) -> Result<Option<Value>, kube::Error> {
    match deployments(context)
        .get_status(&gate_name(statefulset))
        .await
    {
        // The Deployment is applied after the ConfigMap, and older charts have none.
        Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => Ok(None),
        found => Ok(Some(json!(found?))),
    }
}

/// Writes the conditions that differ from what `finding` says about `revision`.
pub(super) async fn write(
    context: &Context,
    statefulset: &str,
    revision: &str,
    finding: &Finding,
) -> Result<(), kube::Error> {
    let Some(deployment) = read_gate(context, statefulset).await? else {
        return Ok(());
    };

    let conditions = changed(&deployment, revision, finding, Timestamp::now());
    if !conditions.is_empty() {
        // A strategic patch merges by type, and so keeps the Deployment's own conditions.
        let patch = Patch::Strategic(json!({"status": {"conditions": conditions}}));
        deployments(context)
            .patch_status(&gate_name(statefulset), &PatchParams::default(), &patch)
            .await?;
    }
    Ok(())
}

fn changed(deployment: &Value, revision: &str, finding: &Finding, now: Timestamp) -> Vec<Value> {
    let now = json!(now.to_string());
    let message = format!("revision {revision}: {}", finding.message);
    let mut conditions = Vec::new();
    for (type_, phase) in [("Ready", Phase::Ready), ("Blocked", Phase::Blocked)] {
        let before = condition(deployment, type_);
        let status = if finding.phase == phase {
            "True"
        } else {
            "False"
        };
        let is_same = before["status"] == status;
        if is_same && before["reason"] == finding.reason && before["message"] == message {
            continue;
        }

        let since = if is_same {
            &before["lastTransitionTime"]
        } else {
            &now
        };
        conditions.push(json!({
            "type": type_, "status": status, "reason": finding.reason, "message": message,
            "lastTransitionTime": since, "lastUpdateTime": now,
        }));
    }
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_written_once_and_keep_their_time_while_their_status_lasts() {
        let updating = Finding::new(Phase::Progressing, "Updating", "1 of 3");
        let blocked = Finding::new(Phase::Blocked, "PodFailing", "no node");
        let first = changed(&Value::Null, "a", &updating, Timestamp::UNIX_EPOCH);
        let deployment = json!({"status": {"conditions": first}});

        assert!(changed(&deployment, "a", &updating, Timestamp::MAX).is_empty());
        let second = changed(&deployment, "a", &blocked, Timestamp::MAX);
        let since = "lastTransitionTime";
        assert_eq!(second[0][since], first[0][since]);
        assert_ne!(second[1][since], first[1][since]);
        assert_eq!(second[1]["status"], "True");
        assert_eq!(second[1]["message"], "revision a: no node");
    }
}
