//! Tests of how the operator passes Kubernetes' token signing keys to the brokers, so that they can
//! authenticate service accounts.

use super::installed::{Installed, Tool};
use anyhow::ensure;
use pubsub_client::Client;
use pubsub_client::credentials::Credentials;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::transport::TransportConfig;
use pubsub_tests::apiserver::TOPIC_DEADLINE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::json;

async fn cluster() -> Cluster {
    let environment = [("PUBSUB_AUTH", "on"), ("PUBSUB_AUDIENCE", "pubsub")];
    let environment = environment
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .to_vec();
    Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        environment,
        ..Settings::default()
    })
    .await
}

async fn status(cluster: &Cluster, token: &str) -> anyhow::Result<u16> {
    let content = Content::default().with("Authorization", &format!("Bearer {token}"));
    Ok(Http::new()
        .send("GET", &format!("{}/admin/brokers", cluster.url(1)), content)
        .await?
        .status)
}

async fn until(cluster: &Cluster, what: &str, token: &str, expected: u16) {
    eventually(what, TOPIC_DEADLINE, async || {
        let found = status(cluster, token).await?;
        ensure!(found == expected, "{found}");
        Ok(())
    })
    .await;
}

/// Creates a service account, and returns a token that is valid for a year and has the API server's
/// audience.
async fn account(release: &Installed, name: &str) -> String {
    release
        .kubectl(&format!("create serviceaccount {name}"))
        .await
        .unwrap();
    release
        .kubectl(&format!("create token {name} --duration=8760h"))
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn brokers_that_lost_their_volumes_or_have_other_keys_get_the_current_ones() {
    let release = Installed::new("keys", Tool::Kubectl, "auth.mode=on").await;
    let cluster = cluster().await;
    let _operator = release.operator(&cluster, &[]).await;
    let token = account(&release, "worker").await;
    until(&cluster, "the token is accepted", &token, 200).await;
    cluster.kill9(1);
    cluster.wipe(1);
    cluster.start_broker(1);
    until(&cluster, "the keys are sent again", &token, 200).await;

    let credentials = Credentials::Secret(PeerSecret::new(SECRET).unwrap());
    let client = Client::with_config(
        &cluster.urls(),
        TransportConfig {
            credentials,
            ..Default::default()
        },
    );
    let admin = client.unwrap().admin();
    let current = admin.account_keys().await.unwrap().unwrap();
    assert_eq!(
        json!([current.issuers, current.audiences]),
        json!([["https://localhost"], ["https://localhost"]])
    );
    // Simulate a key rotation by giving the brokers a key that Kubernetes does not publish. The
    // operator must replace that key with the current keys.
    admin
        .set_account_keys(&json!({"keys": [{"kty": "EC", "kid": "former"}]}))
        .await
        .unwrap();
    until(&cluster, "the former key is replaced", &token, 200).await;
    assert_eq!(
        admin.account_keys().await.unwrap().unwrap().keys,
        current.keys
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn deleting_an_account_revokes_its_tokens_also_while_the_operator_is_down() {
    let release = Installed::new("revoked", Tool::Kubectl, "auth.mode=on").await;
    let cluster = cluster().await;
    let operator = release.operator(&cluster, &[]).await;
    let first = account(&release, "worker").await;
    let unnoticed = account(&release, "other").await;
    until(&cluster, "the token is accepted", &first, 200).await;
    release
        .kubectl("delete serviceaccount worker")
        .await
        .unwrap();
    let second = account(&release, "worker").await;
    until(
        &cluster,
        "the deleted account's token is refused",
        &first,
        401,
    )
    .await;
    until(&cluster, "its successor's is accepted", &second, 200).await;

    operator.kill();
    release
        .kubectl("delete serviceaccount other")
        .await
        .unwrap();
    assert_eq!(status(&cluster, &unnoticed).await.unwrap(), 200);
    let _operator = release.operator(&cluster, &[]).await;
    until(&cluster, "the next operator revokes it", &unnoticed, 401).await;
    assert_eq!(status(&cluster, &second).await.unwrap(), 200);
}
