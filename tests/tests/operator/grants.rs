//! Declarative authorization: Grant objects, and tokens that Kubernetes itself signs.

use super::space;
use anyhow::{Context, ensure};
use pubsub_tests::apiserver::{Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};

async fn apply(space: &Space, name: &str, spec: &Value) {
    let object = json!({
        "apiVersion": "pubsub.dev/v1alpha1", "kind": "Grant",
        "metadata": {"name": name, "namespace": space.name}, "spec": spec,
    });
    space
        .server
        .kubectl_with(&["apply", "-f", "-"], &object.to_string())
        .await
        .unwrap();
}

/// Waits until a Grant's condition has the given reason, and returns its message.
async fn until(space: &Space, name: &str, reason: &str) -> String {
    eventually(&format!("{name} is {reason}"), TOPIC_DEADLINE, async || {
        let found = space
            .server
            .kubectl(&["-n", &space.name, "get", "grant", name, "-o", "json"])
            .await?;
        let found: Value = serde_json::from_str(&found)?;
        let condition = &found["status"]["conditions"][0];
        ensure!(condition["reason"] == reason, "{condition}");
        Ok(condition["message"]
            .as_str()
            .context("a message")?
            .to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_service_account_may_do_what_a_grant_says_for_as_long_as_there_is_one() {
    let space = space("grants").await;
    let audience = format!("pubsub.{}", space.name);
    let environment = [("PUBSUB_AUTH", "on"), ("PUBSUB_AUDIENCE", &audience)];
    let environment = environment
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .to_vec();
    let cluster = Cluster::ready(Settings {
        environment,
        ..Settings::default()
    })
    .await;
    let _operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_CLUSTER_SECRET", SECRET)],
    );
    for name in ["orders", "secrets"] {
        space.apply(name, &json!({})).await.unwrap();
        space.ready(name).await;
    }
    let kubectl = async |arguments: &[&str]| {
        let arguments = [&["-n", space.name.as_str()], arguments].concat();
        space
            .server
            .kubectl(&arguments)
            .await
            .unwrap()
            .trim()
            .to_owned()
    };
    kubectl(&["create", "serviceaccount", "worker"]).await;
    let token = kubectl(&["create", "token", "worker", "--audience", &audience]).await;
    let publish = async |topic: &str, token: &str| -> Answer {
        let content =
            Content::json(r#"{"value":1}"#).with("Authorization", &format!("Bearer {token}"));
        Http::new()
            .send(
                "POST",
                &format!("{}/topics/{topic}/publish", cluster.url(2)),
                content,
            )
            .await
            .unwrap()
    };
    // Retry while the broker responds with 503 because it cannot verify tokens yet. The operator
    // sends Kubernetes' signing keys separately from the topics, so the keys may arrive after the
    // topic exists.
    let first = eventually("the broker can check tokens", TOPIC_DEADLINE, async || {
        let answer = publish("orders", &token).await;
        ensure!(answer.status != 503, "{answer}");
        Ok(answer)
    });
    first.await.expect_problem(403, "FORBIDDEN");

    let spec = json!({"serviceAccounts": [format!("{}/worker", space.name)], "topics": ["orders"], "allow": ["publish"]});
    apply(&space, "workers", &spec).await;
    until(&space, "workers", "InForce").await;
    eventually("it may publish", TOPIC_DEADLINE, async || {
        let answer = publish("orders", &token).await;
        ensure!(answer.status == 200, "{answer}");
        Ok(())
    })
    .await;
    let refused = publish("secrets", &token)
        .await
        .expect_problem(403, "FORBIDDEN");
    assert!(
        refused["detail"]
            .to_string()
            .contains(&format!("{}/worker", space.name)),
        "{refused}"
    );
    let meant_for_others = kubectl(&["create", "token", "worker", "--audience", "vault"]).await;
    publish("orders", &meant_for_others)
        .await
        .expect_problem(401, "UNAUTHENTICATED");

    apply(
        &space,
        "nobody",
        &json!({"topics": ["orders"], "allow": ["publish"]}),
    )
    .await;
    assert!(
        until(&space, "nobody", "Refused")
            .await
            .contains("applies to nobody")
    );

    kubectl(&["delete", "grant", "workers"]).await;
    eventually("it may not any more", TOPIC_DEADLINE, async || {
        let answer = publish("orders", &token).await;
        ensure!(answer.status == 403, "{answer}");
        Ok(())
    })
    .await;
}
