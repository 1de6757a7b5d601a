//! Tests the chart's mirror with the values and commands of "Run a standby cluster" in
//! `docs/operations/kubernetes.md`.

use super::cleanup::with_cleanup;
use super::documented;
use anyhow::ensure;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kind::checkout;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::Release;
use serde_json::{Value, json};
use std::time::Duration;

const PRIMARY: &str = "pubsub-primary";
const STANDBY: &str = "pubsub-standby";
const WORKER: &str = "deployment/pubsub-mirror";
const WAIT_MAX: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_standby_keeps_the_offsets_and_is_promoted_as_documented() {
    with_cleanup(&[PRIMARY, STANDBY], switch_over()).await;
}

async fn switch_over() {
    let both = "crds.install=false,auth.mode=on,broker.replicaCount=1,broker.minReadySeconds=0";
    let secured = ["--set", both, "--set", "tls.enabled=true"];
    let plain = ["--set", both];
    let (primary, standby) = tokio::join!(
        Release::install(PRIMARY, &secured),
        Release::install(STANDBY, &plain)
    );
    let original = Topic::named(&primary, "orders");
    let copy = Topic::named(&standby, "orders");
    create(&primary, "orders").await;
    original.publish_many(1, (0..5).map(|n| json!(n))).await;
    commit(&primary, 2).await;

    start_worker(&primary, &standby).await;
    let expected = state(&primary).await.unwrap();
    eventually("the standby has the same state", WAIT_MAX, async || {
        let found = state(&standby).await?;
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        Ok(())
    })
    .await;
    assert_read_only(&copy).await;
    let status = "kubectl exec deployment/pubsub-mirror -- /pubsub mirror status";
    documented(&standby.namespace, status).await;

    // The service accounts of a release's own namespace are its administrators.
    store_token(&primary.namespace, &standby.namespace).await;
    original.publish(1, 5).await;
    commit(&primary, 4).await;
    let promotion = "kubectl rollout restart deployment/pubsub-mirror";
    documented(&standby.namespace, promotion).await;
    let promoted = state(&standby).await.unwrap();
    assert_eq!((promoted.0.len(), promoted.1), (6, 4));
    assert_eq!(promoted, state(&primary).await.unwrap());
    assert_read_only(&original).await;

    assert_eq!(copy.publish(1, 6).await, 6);
    commit(&standby, 6).await;
    let expected = state(&standby).await.unwrap();
    wait_idle(&standby.namespace).await;

    // A new worker knows nothing of the promotion but what the clusters have stored.
    create(&primary, "payments.late").await;
    let restart = standby.namespace.call(["rollout", "restart", WORKER]);
    restart.run().await.unwrap();
    wait_idle(&standby.namespace).await;
    assert_eq!(state(&standby).await.unwrap(), expected);
    assert!(!standby.has_topic("payments.late").await.unwrap());
    assert_eq!(copy.publish(1, 7).await, 7);
}

/// Gives the standby a token that can only read the primary, and applies the documented values.
async fn start_worker(primary: &Release, standby: &Release) {
    let (source, target) = (&primary.namespace, &standby.namespace);
    let grant = json!({
        "apiVersion": "pubsub.dev/v1alpha1", "kind": "Grant", "metadata": {"name": "mirror"},
        "spec": {
            "serviceAccounts": [format!("{STANDBY}/default")],
            "topics": ["*"], "groups": ["*"], "allow": ["read"],
        },
    });
    source.apply(&grant).await.unwrap();
    source
        .wait("grant/mirror", "condition=Ready", WAIT_MAX)
        .await;
    store_token(target, target).await;
    let tls = source.get("secret/pubsub-tls").await.unwrap();
    let ca = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "primary-ca"},
        "data": {"ca.crt": tls["data"]["ca.crt"]},
    });
    target.apply(&ca).await.unwrap();

    let page = std::fs::read_to_string(checkout("docs/operations/kubernetes.md")).unwrap();
    let start = page.find("mirror:\n  source:").unwrap();
    let (values, _) = page[start..].split_once("```").unwrap();
    let values = values.replace("primary.example", &format!("{PRIMARY}.svc"));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), values).unwrap();
    let arguments = ["--values", file.path().to_str().unwrap()];
    standby.begin_upgrade(&arguments).await.unwrap();
    target.rolled_out(WORKER, WAIT_MAX).await;
}

/// Puts a token of the default service account of `owner` into the worker's Secret.
async fn store_token(owner: &Namespace, standby: &Namespace) {
    let token = owner.call(["create", "token", "default"]);
    let token = token.run().await.unwrap();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "primary-token"},
        "stringData": {"token": token},
    });
    standby.apply(&secret).await.unwrap();
}

/// Waits until the worker has finished a round after the promotion, and checks that it never exited.
async fn wait_idle(standby: &Namespace) {
    standby.rolled_out(WORKER, WAIT_MAX).await;
    eventually("the worker is idle", WAIT_MAX, async || {
        let log = standby.call(["logs", WORKER]).run().await?;
        ensure!(log.contains("were promoted"), "{log}");
        Ok(())
    })
    .await;

    let selector = "app.kubernetes.io/component=mirror";
    let mut pods = standby.list("pods", selector).await.unwrap();
    pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let container = &pods[0]["status"]["containerStatuses"][0];
    assert!(
        container["ready"] == true && container["restartCount"] == 0,
        "{container}"
    );
}

async fn create(release: &Release, topic: &str) {
    let url = format!("{}/admin/topics?wait=ready", release.url(1));
    let created = Http::new().post_json(&url, &json!({"name": topic})).await;
    let created = created.unwrap();
    assert!(created.status < 300, "{created}");
}

async fn commit(release: &Release, offset: i64) {
    let url = format!("{}/commit", release.url(1));
    let body = json!({"topic": "orders", "partition": 0, "group_id": "readers", "offset": offset});
    let committed = Http::new().post_json(&url, &body).await;
    committed.unwrap().expect(200);
}

/// Returns the records, with their offsets and timestamps, and the group's committed offset.
async fn state(release: &Release) -> anyhow::Result<(Vec<Value>, i64)> {
    let records = get(release, "/topics/orders/records?partition=0&from=0").await?;
    let group = get(release, "/groups/readers").await?;
    Ok((
        serde_json::from_value(records["records"].clone())?,
        serde_json::from_value(group["partitions"][0]["committed"].clone())?,
    ))
}

async fn get(release: &Release, path: &str) -> anyhow::Result<Value> {
    let url = format!("{}{path}", release.url(1));
    let answer = Http::new().get(&url).await?;
    ensure!(answer.status == 200, "{answer}");
    Ok(answer.json())
}

async fn assert_read_only(topic: &Topic) {
    let record = Content::json(r#"{"value": "refused"}"#);
    let answer = topic.post(1, "", record).await.unwrap();
    answer.expect_problem(409, "TOPIC_READ_ONLY");
}
