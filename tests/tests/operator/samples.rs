//! Applies all Kubernetes samples as they are written, and uses the tokens that they lead to.

use anyhow::ensure;
use pubsub_client::credentials::TOKEN_FILE;
use pubsub_tests::apiserver::{ApiServer, Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kind::checkout;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;

/// The brokers' address and audience in a release named `pubsub` in the namespace `pubsub`.
const SERVICE: &str = "http://pubsub.pubsub.svc:8080";
const AUDIENCE: &str = "pubsub.pubsub";

/// Returns the objects of all YAML files in `manifests/samples` and in the examples' directories.
fn samples() -> Vec<Value> {
    let entries = |directory: PathBuf| {
        let found = fs::read_dir(directory).unwrap();
        found.map(|entry| entry.unwrap().path())
    };
    let files = entries(checkout("examples").into())
        .filter(|path| path.is_dir())
        .chain([PathBuf::from(checkout("manifests/samples"))])
        .flat_map(entries)
        .filter(|path| path.extension().is_some_and(|end| end == "yaml"));

    let mut objects = Vec::new();
    for file in files {
        let content = fs::read_to_string(file).unwrap();
        for document in serde_yaml::Deserializer::from_str(&content) {
            objects.push(Value::deserialize(document).unwrap());
        }
    }
    objects
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Returns an object's namespace. Samples without one are applied in the brokers' namespace.
fn namespace(object: &Value) -> &str {
    object["metadata"]["namespace"].as_str().unwrap_or("pubsub")
}

/// Runs `kubectl` on one object.
async fn kubectl_on(server: &ApiServer, command: &[&str], object: &Value) {
    let arguments = [command, &["-n", namespace(object), "-f", "-"]].concat();
    let input = object.to_string();
    server.kubectl_with(&arguments, &input).await.unwrap();
}

/// Requests a token for a service account in the namespace of `object`.
async fn token(server: &ApiServer, object: &Value, account: &Value, flags: &[&str]) -> String {
    let create = ["-n", namespace(object), "create", "token", text(account)];
    let printed = server.kubectl(&[&create[..], flags].concat()).await;
    printed.unwrap().trim().to_owned()
}

/// Waits until the brokers allow a request, which is a POST if it has a body.
async fn allowed(cluster: &Cluster, token: &str, path: &str, body: Option<&Value>) {
    eventually(&format!("{path} is allowed"), TOPIC_DEADLINE, async || {
        let (method, content) = match body {
            Some(body) => ("POST", Content::json(body.to_string())),
            None => ("GET", Content::default()),
        };
        let content = content.with("Authorization", &format!("Bearer {token}"));
        let url = format!("{}{path}", cluster.url(1));

        let answer = Http::new().send(method, &url, content).await?;
        ensure!(answer.status == 200, "{answer}");
        Ok(())
    })
    .await;
}

/// Acts as KEDA, which uses Kubernetes' own audience before 2.21, and a configured one since.
async fn check_scaler(server: &ApiServer, cluster: &Cluster, objects: &[Value]) {
    let of_kind = |kind: &str| objects.iter().find(|found| found["kind"] == kind).unwrap();
    let url = text(&of_kind("ScaledObject")["spec"]["triggers"][0]["metadata"]["url"]);
    let authentication = of_kind("TriggerAuthentication");
    let account = &authentication["spec"]["boundServiceAccountToken"][0]["serviceAccountName"];

    let keda = "--as=system:serviceaccount:keda:keda-operator";
    for flags in [&[keda][..], &[keda, "--audience", AUDIENCE]] {
        let token = token(server, authentication, account, flags).await;
        allowed(cluster, &token, url.strip_prefix(SERVICE).unwrap(), None).await;
    }
}

/// Checks that the `pubsub` command in a workload finds a token that the brokers accept.
async fn check_workload(server: &ApiServer, cluster: &Cluster, object: &Value, pod: &Value) {
    let container = pod["containers"].as_array().unwrap().last().unwrap();
    let brokers = json!({"name": "PUBSUB_BROKERS", "value": SERVICE});
    assert!(container["env"].as_array().unwrap().contains(&brokers));
    let account = &pod["serviceAccountName"];

    if let Some(projected) = pod.pointer("/volumes/0/projected/sources/0/serviceAccountToken") {
        let directory = text(&container["volumeMounts"][0]["mountPath"]);
        let file = format!("{directory}/{}", text(&projected["path"]));
        assert_eq!(file, TOKEN_FILE);

        // These samples have no Grant, so use a route that is open to every valid token.
        let flags = ["--audience", text(&projected["audience"])];
        let token = token(server, object, account, &flags).await;
        allowed(cluster, &token, "/admin/brokers", None).await;
    } else {
        // The command is `pubsub work TOPIC --group GROUP`.
        let command = &container["command"];
        let take = json!({"topic": command[2], "group_id": command[4], "timeout_ms": 100});
        let token = token(server, object, account, &[]).await;
        allowed(cluster, &token, "/take", Some(&take)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn every_sample_works_as_it_is_written() {
    let environment = [("PUBSUB_AUTH", "on"), ("PUBSUB_AUDIENCE", AUDIENCE)];
    let settings = Settings {
        environment: environment
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .to_vec(),
        ..Settings::default()
    };
    // The samples have fixed namespaces, and a Tenant belongs to the whole Kubernetes cluster.
    let (server, cluster) = tokio::join!(ApiServer::separate(), Cluster::ready(settings));
    for name in ["pubsub", "shop", "team-a"] {
        let create = ["create", "namespace", name];
        server.kubectl(&create).await.unwrap();
    }
    let space = Space {
        server,
        client: server.client().await,
        name: "pubsub".to_owned(),
    };
    let environment = [
        ("PUBSUB_CLUSTER_SECRET", SECRET),
        ("PUBSUB_TENANCY", "true"),
    ];
    let _operator = Operator::of(&space, "operator-0", &cluster, &environment);

    // KEDA's CRDs are not installed, so `check_scaler` reads its objects instead.
    let objects = samples();
    let in_group = |object: &Value, group: &str| text(&object["apiVersion"]).starts_with(group);
    for object in objects.iter().filter(|found| !in_group(found, "keda.sh/")) {
        kubectl_on(server, &["apply", "--validate=strict"], object).await;
    }
    for object in objects
        .iter()
        .filter(|found| in_group(found, "pubsub.dev/"))
    {
        let wait = ["wait", "--for=condition=Ready", "--timeout=2m"];
        kubectl_on(server, &wait, object).await;
    }

    check_scaler(server, &cluster, &objects).await;
    let mut workloads = 0;
    for object in &objects {
        let workload = object.pointer("/spec/jobTemplate").unwrap_or(object);
        // The schema registry is a Kafka client, and has no `pubsub` command.
        let is_registry = object["metadata"]["name"] == "karapace";
        if !is_registry && let Some(pod) = workload.pointer("/spec/template/spec") {
            check_workload(server, &cluster, object, pod).await;
            workloads += 1;
        }
    }
    assert!(workloads >= 3, "only {workloads} workloads were found");
}
