//! Tests authentication and authorization in a Helm release that is installed with the chart's
//! default values.

use super::{OTHER_NAMESPACE, release, topic};
use pubsub_tests::brokers::Brokers;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kind::job;
use pubsub_tests::kind::objects::Namespace;
use serde_json::json;
use std::time::Duration;

fn publishes(namespace: &str, topic: &str) -> String {
    format!(
        "from pubsub_client import Client\n\
         with Client('http://pubsub.{namespace}.svc:8080') as client:\n    \
         print(client.producer('{topic}').publish({{'n': 1}}))"
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_program_publishes_without_any_setting_and_one_of_another_namespace_once_it_is_granted() {
    let held = release().await;
    let (name, _) = topic(&held.release, "granted").await;
    let home = &held.release.namespace;
    let program = publishes(&home.name, &name);
    job::python(home, &program).await.unwrap();
    let elsewhere = Namespace::fresh(OTHER_NAMESPACE).await;
    let refused = job::python(&elsewhere, &program).await.unwrap_err();
    let account = format!("{OTHER_NAMESPACE}/default");
    let help = format!(
        "this requires a Grant with serviceAccounts [{account}], topics [{name}] and allow [the action you need: publish"
    );
    assert!(refused.contains(&help), "{refused}");
    let grant = json!({
        "apiVersion": "pubsub.dev/v1alpha1", "kind": "Grant", "metadata": {"name": "guest"},
        "spec": {"serviceAccounts": [account], "topics": [name], "allow": ["publish"]},
    });
    home.apply(&grant).await.unwrap();
    home.call([
        "wait",
        "--for=condition=Ready",
        "grant/guest",
        "--timeout=30s",
    ])
    .run()
    .await
    .unwrap();
    job::python(&elsewhere, &program).await.unwrap();
    home.remove("grant/guest").await;
    elsewhere.delete(Duration::from_secs(120)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn metrics_are_scraped_without_a_token_and_nothing_else_is_told() {
    let held = release().await;
    let namespace = &held.release.namespace;
    let scrape = format!(
        "from urllib.request import urlopen\n\
         print(urlopen('http://pubsub-broker-0.pubsub-broker.{}.svc:8090/metrics').read().decode())",
        namespace.name
    );
    let metrics = job::python(namespace, &scrape).await.unwrap();
    assert!(metrics.contains("pubsub_"), "{metrics}");
    let nobody = Content::default().with("authorization", "");
    let url = format!("{}/admin/topics", held.release.url(1));
    Http::new()
        .send("GET", &url, nobody)
        .await
        .unwrap()
        .expect_problem(401, "UNAUTHENTICATED");
}
