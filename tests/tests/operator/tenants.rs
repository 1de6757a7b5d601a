//! Namespaces as tenants. A `Tenant` is cluster-scoped, so each test has its own API server.

use anyhow::ensure;
use pubsub_tests::apiserver::{ApiServer, Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use serde_json::{Value, json};

use super::{ask, described};

fn object(kind: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": "pubsub.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

pub(super) async fn apply(space: &Space, kind: &str, name: &str, spec: Value) {
    let arguments = ["-n", &space.name, "apply", "-f", "-"];
    space
        .server
        .kubectl_with(&arguments, &object(kind, name, &spec))
        .await
        .unwrap();
}

pub(super) async fn delete(space: &Space, object: &str) {
    space
        .server
        .kubectl(&["-n", &space.name, "delete", object, "--timeout=45s"])
        .await
        .unwrap();
}

/// Waits until the `Ready` condition of a Kubernetes object has the given reason, and returns the
/// object's status.
pub(super) async fn until(space: &Space, object: &str, reason: &str) -> Value {
    eventually(
        &format!("{object} in {} is {reason}", space.name),
        TOPIC_DEADLINE,
        async || {
            let found = space
                .server
                .kubectl(&["-n", &space.name, "get", object, "-o", "json"])
                .await?;
            let status = serde_json::from_str::<Value>(&found)?["status"].take();
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            ensure!(
                conditions.any(|found| found["type"] == "Ready" && found["reason"] == reason),
                "{status}"
            );
            Ok(status)
        },
    )
    .await
}

pub(super) async fn make_tenant(space: &Space, spec: Value) {
    apply(space, "Tenant", &space.name, spec).await;
    until(space, &format!("tenant/{}", space.name), "InForce").await;
}

/// Starts brokers and an operator with tenancy enabled. Returns the cluster, the operator and two
/// namespaces. If `watches` is set, the operator watches the first namespace even while that
/// namespace is not a tenant.
async fn start(watches: bool) -> (Cluster, Operator, Space, Space) {
    let (server, cluster) =
        tokio::join!(ApiServer::separate(), Cluster::ready(Settings::default()));
    let home = server.namespace("home").await;
    let a = server.namespace("a").await;
    let b = server.namespace("b").await;
    let settings = [
        ("PUBSUB_TENANCY", "true"),
        ("PUBSUB_WATCH", if watches { &a.name } else { "own" }),
        ("PUBSUB_RESYNC_SECONDS", "1"),
        ("PUBSUB_CLUSTER_SECRET", SECRET),
    ];
    let operator = Operator::of(&home, "operator-0", &cluster, &settings);
    (cluster, operator, a, b)
}

async fn records(cluster: &Cluster, topic: &str) -> usize {
    let read = ask(
        cluster,
        "GET",
        &format!("/topics/{topic}/records?from=earliest"),
        &Value::Null,
    )
    .await;
    read["records"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn teams_have_their_own_names_and_quotas_and_share_only_by_grant() {
    let (cluster, _operator, a, b) = start(false).await;
    make_tenant(&a, json!({"prefix": "a.", "quotas": {"partitions": 2}})).await;
    // First, a namespace that is not a tenant declares a Topic for the tenant's topic `a.orders`.
    // That object must neither get the topic nor prevent the tenant from creating it.
    apply(
        &b,
        "Topic",
        "squatter",
        json!({"topicName": "a.orders", "adoptionPolicy": "Adopt"}),
    )
    .await;
    apply(
        &b,
        "Grant",
        "all",
        json!({"serviceAccounts": ["x/*"], "topics": ["*"], "allow": ["read"]}),
    )
    .await;
    let shared = json!({"topic": "orders", "topicNamespace": a.name, "deadLetterTopic": "orders"});
    apply(&b, "Subscription", "audit", shared).await;
    for (object, reason) in [
        ("pst/squatter", "NotATenant"),
        ("psg/all", "Ignored"),
        ("pss/audit", "NotATenant"),
    ] {
        until(&b, object, reason).await;
    }
    apply(&a, "Topic", "orders", json!({"partitions": 2})).await;
    assert_eq!(
        until(&a, "pst/orders", "Ready").await["topicName"],
        "a.orders"
    );
    apply(&a, "Topic", "more", json!({})).await;
    let refused = until(&a, "pst/more", "QuotaExceeded").await;
    assert!(
        refused["conditions"].to_string().contains("partitions"),
        "{refused}"
    );
    eventually("the team sees its usage", TOPIC_DEADLINE, async || {
        let status = until(&a, &format!("tenantusage/{}", a.name), "InForce").await;
        ensure!(
            status["usage"]["partitions"] == 2 && status["quotas"]["partitions"] == 2,
            "{status}"
        );
        Ok(())
    })
    .await;

    make_tenant(&b, json!({"prefix": "b."})).await;
    apply(&b, "Topic", "orders", json!({})).await;
    assert_eq!(
        until(&b, "pst/orders", "Ready").await["topicName"],
        "b.orders"
    );
    assert_eq!(
        until(&b, "pst/squatter", "Ready").await["topicName"],
        "b.a.orders"
    );
    assert_eq!(
        until(&b, "psg/all", "NotAsked").await["topics"],
        json!(["b.*"])
    );
    delete(&b, "pst/squatter").await;
    assert!(described(&cluster, "a.orders").await.is_some());

    until(&b, "pss/audit", "NotGranted").await;
    let grant = |allow| json!({"serviceAccounts": [format!("{}/*", b.name)], "topics": ["orders"], "allow": allow});
    apply(&a, "Grant", "share", grant(json!(["read"]))).await;
    let status = until(&b, "pss/audit", "Ready").await;
    let names = ["group", "topicName", "deadLetterTopicName"].map(|field| status[field].as_str());
    assert_eq!(names, [Some("b.audit"), Some("a.orders"), Some("b.orders")]);
    apply(&a, "Grant", "share", grant(json!(["read", "monitor"]))).await;
    until(&a, "psg/share", "Refused").await;
    assert_eq!(
        until(&b, "pss/audit", "NotGranted").await["unfinished"],
        Value::Null
    );

    ask(
        &cluster,
        "POST",
        "/topics/b.orders/publish",
        &json!({"value": 1}),
    )
    .await;
    delete(&b, &format!("tenant/{}", b.name)).await;
    for (object, reason) in [
        ("pst/orders", "NotATenant"),
        ("psg/all", "Ignored"),
        ("pss/audit", "NotATenant"),
    ] {
        until(&b, object, reason).await;
    }
    eventually(
        "the brokers have neither the tenant nor its grants",
        TOPIC_DEADLINE,
        async || {
            for path in ["/admin/tenants", "/admin/grants"] {
                let listed = ask(&cluster, "GET", path, &Value::Null).await.to_string();
                ensure!(!listed.contains(&b.name), "{listed}");
            }
            Ok(())
        },
    )
    .await;
    delete(&b, "pst/orders").await;
    make_tenant(&b, json!({"prefix": "b."})).await;
    apply(&b, "Topic", "orders", json!({})).await;
    until(&b, "pst/orders", "Ready").await;
    assert_eq!(records(&cluster, "b.orders").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_new_prefix_leads_no_resource_away_from_its_records() {
    let (cluster, _operator, a, b) = start(true).await;
    let retained = || json!({"deletionPolicy": "Retain"});
    for (name, spec) in [
        ("orders", json!({})),
        ("kept", retained()),
        ("b.taken", json!({})),
    ] {
        apply(&a, "Topic", name, spec).await;
        until(&a, &format!("pst/{name}"), "Ready").await;
        ask(
            &cluster,
            "POST",
            &format!("/topics/{name}/publish"),
            &json!({"value": 1}),
        )
        .await;
    }
    apply(&a, "Subscription", "mailers", json!({"topic": "orders"})).await;
    until(&a, "pss/mailers", "Ready").await;
    delete(&a, "pst/kept").await;
    apply(&b, "Tenant", &b.name, json!({"prefix": "b."})).await;
    until(&b, &format!("tenant/{}", b.name), "PrefixInUse").await;

    let tenant = format!("tenant/{}", a.name);
    for (prefix, name) in [("one.", "first"), ("two.", "second")] {
        make_tenant(&a, json!({"prefix": prefix})).await;
        apply(&a, "Topic", name, json!({})).await;
        assert_eq!(
            until(&a, &format!("pst/{name}"), "Ready").await["topicName"],
            format!("{prefix}{name}")
        );
        apply(&a, "Topic", "kept", retained()).await;
        assert_eq!(until(&a, "pst/kept", "Ready").await["topicName"], "kept");
        let changed = object("Tenant", &a.name, &json!({"prefix": "x."}));
        let refused = a
            .server
            .kubectl_with(&["apply", "-f", "-"], &changed)
            .await
            .unwrap_err();
        assert!(
            refused.to_string().contains("prefix cannot be changed"),
            "{refused}"
        );
        if name == "first" {
            delete(&a, &tenant).await;
        }
    }
    apply(
        &a,
        "Subscription",
        "mailers",
        json!({"topic": "orders", "maxAttempts": 2}),
    )
    .await;
    eventually(
        "the Subscription still configures its group",
        TOPIC_DEADLINE,
        async || {
            let group = ask(&cluster, "GET", "/groups/mailers", &Value::Null).await;
            ensure!(group["work"][0]["max_attempts"] == 2, "{group}");
            Ok(())
        },
    )
    .await;
    for (object, topic) in [("pst/orders", "orders"), ("pst/first", "one.first")] {
        assert_eq!(until(&a, object, "Ready").await["topicName"], topic);
    }
    assert_eq!(
        (
            records(&cluster, "orders").await,
            records(&cluster, "kept").await
        ),
        (1, 1)
    );
    assert_eq!(described(&cluster, "two.orders").await, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_tenant_limits_groups_replication_factors_and_its_share_of_pools() {
    let (cluster, _operator, a, _b) = start(false).await;
    let quotas = json!({
        "groups": 1, "replicationFactorMin": 2, "replicationFactorMax": 3, "poolPercent": 80,
    });
    make_tenant(&a, json!({"prefix": "a.", "quotas": quotas})).await;
    let path = format!("/admin/tenants/{}", a.name);
    let enforced = json!({
        "groups": 1, "replication_factor_min": 2, "replication_factor_max": 3, "pool_percent": 80,
    });
    assert_eq!(
        ask(&cluster, "GET", &path, &Value::Null).await["quotas"],
        enforced
    );

    apply(&a, "Topic", "single", json!({"replicationFactor": 1})).await;
    let conditions = until(&a, "pst/single", "QuotaExceeded").await["conditions"].to_string();
    assert!(
        conditions.contains("replication_factor_min"),
        "{conditions}"
    );

    apply(&a, "Topic", "orders", json!({"replicationFactor": 2})).await;
    until(&a, "pst/orders", "Ready").await;
    apply(&a, "Subscription", "mailers", json!({"topic": "orders"})).await;
    until(&a, "pss/mailers", "Ready").await;
    eventually("the team sees its groups", TOPIC_DEADLINE, async || {
        let status = until(&a, &format!("tenantusage/{}", a.name), "InForce").await;
        let conditions = status["conditions"].to_string();
        ensure!(
            status["usage"]["groups"] == 1
                && status["quotas"]["groups"] == 1
                && conditions.contains("these quotas are reached: groups"),
            "{status}"
        );
        Ok(())
    })
    .await;

    for percent in [0, 100] {
        let spec = json!({"prefix": "a.", "quotas": {"poolPercent": percent}});
        let refused = a
            .server
            .kubectl_with(&["apply", "-f", "-"], &object("Tenant", &a.name, &spec))
            .await
            .unwrap_err();
        assert!(refused.to_string().contains("poolPercent"), "{refused}");
    }
}
