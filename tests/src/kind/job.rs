//! Runs the `pubsub` program inside the cluster, where the DNS names of Services and pods resolve.

use super::objects::Namespace;
use super::version;
use crate::cluster::await_condition::eventually;
use crate::cluster::topic::unique;
use anyhow::bail;
use serde_json::{Value, json};
use std::time::Duration;

/// How long a pod may take to start and terminate.
const DEADLINE: Duration = Duration::from_secs(90);

/// Returns the name and tag of the container image under test.
pub fn image() -> String {
    format!("pubsub:{}", version())
}

/// The security context of test containers, which grants no privileges.
fn restricted() -> Value {
    json!({"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}})
}

/// Returns the manifest of a pod that runs `command` once. `command` is a program in Pubsub's
/// container image.
pub fn pod(name: &str, command: &str, arguments: &[&str], environment: &[(&str, &str)]) -> Value {
    let environment: Vec<Value> = environment
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "restartPolicy": "Never",
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "program", "image": image(), "imagePullPolicy": "Never",
                "command": [command], "args": arguments, "env": environment,
                "securityContext": restricted(),
            }],
        },
    })
}

/// Runs the `pubsub` program inside the cluster against the brokers at `urls` and returns what it
/// printed.
///
/// # Panics
/// When it fails.
pub async fn pubsub(namespace: &Namespace, urls: &str, arguments: &[&str]) -> String {
    run(namespace, "/pubsub", arguments, &[("PUBSUB_BROKERS", urls)]).await
}

/// Runs `command`, a program in Pubsub's container image, in a pod and returns its output.
///
/// # Panics
/// If the program fails.
pub async fn run(
    namespace: &Namespace,
    command: &str,
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> String {
    let ended = outcome(
        namespace,
        pod(&unique("run"), command, arguments, environment),
    )
    .await;
    ended.unwrap_or_else(|printed| {
        panic!("{command} {arguments:?} with {environment:?} failed: {printed}")
    })
}

/// Runs a Python program inside the cluster, in a pod without environment variables, and returns
/// its output.
///
/// # Errors
/// When the program fails. The error is its output.
pub async fn python(namespace: &Namespace, program: &str) -> Result<String, String> {
    let mut pod = pod(&unique("python"), "", &["-c", program], &[]);
    let container = &mut pod["spec"]["containers"][0];
    container["image"] = "pubsub-python:test".into();
    // Remove the container's `command`, so that it runs the container image's entrypoint, which is
    // the Python interpreter.
    container
        .as_object_mut()
        .expect("a container")
        .remove("command");
    pod["spec"]["securityContext"]["runAsUser"] = 1_000.into();
    outcome(namespace, pod).await
}

async fn outcome(namespace: &Namespace, pod: Value) -> Result<String, String> {
    namespace.apply(&pod).await.expect("the pod is accepted");
    let object = format!("pod/{}", pod["metadata"]["name"].as_str().expect("a name"));
    let phase = eventually(&format!("{object} ends"), DEADLINE, async || {
        let phase = namespace.get(&object).await?["status"]["phase"].clone();
        if phase == "Succeeded" || phase == "Failed" {
            Ok(phase)
        } else {
            bail!("it is {phase}")
        }
    })
    .await;
    let printed = namespace
        .call(["logs", &object])
        .run()
        .await
        .expect("the pod has a log");
    namespace.remove(&object).await;
    if phase == "Succeeded" {
        Ok(printed)
    } else {
        Err(printed)
    }
}
