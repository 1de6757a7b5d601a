//! Subscription objects: the declared work queue settings of a group, and its reported progress.

use super::{CLUSTER, ask, space};
use anyhow::ensure;
use pubsub_tests::apiserver::{Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use serde_json::{Value, json};

async fn apply(space: &Space, name: &str, spec: &Value) -> anyhow::Result<()> {
    let object = json!({
        "apiVersion": "pubsub.dev/v1alpha1", "kind": "Subscription",
        "metadata": {"name": name, "namespace": space.name}, "spec": spec,
    });
    space
        .server
        .kubectl_with(&["apply", "-f", "-"], &object.to_string())
        .await
        .map(drop)
}

async fn get(space: &Space, name: &str) -> anyhow::Result<Value> {
    let found = space
        .server
        .kubectl(&["-n", &space.name, "get", "pss", name, "-o", "json"])
        .await?;
    Ok(serde_json::from_str(&found)?)
}

/// Waits until the `Ready` condition of a Subscription has the given reason for the current spec,
/// and `fits` returns true for its status. Returns the object.
async fn until(space: &Space, name: &str, reason: &str, fits: impl Fn(&Value) -> bool) -> Value {
    eventually(
        &format!("{name} is {reason}"),
        2 * TOPIC_DEADLINE,
        async || {
            let found = get(space, name).await?;
            let (status, condition) = (&found["status"], &found["status"]["conditions"][0]);
            let is_new = condition["observedGeneration"] == found["metadata"]["generation"];
            ensure!(
                is_new && condition["reason"] == reason && fits(status),
                "{status}"
            );
            Ok(found)
        },
    )
    .await
}

/// Returns the brokers' description of a group's work queue on a topic.
async fn work(cluster: &Cluster, group: &str, topic: &str) -> Value {
    let group = ask(cluster, "GET", &format!("/groups/{group}"), &Value::Null).await;
    let work = group["work"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|work| work["topic"] == topic);
    work.cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_subscription_brings_its_settings_and_shows_how_far_workers_are() {
    let space = space("subscription").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_RESYNC_SECONDS", "1")],
    );
    let topic = unique("orders");
    let group = unique("mailers");
    apply(
        &space,
        "mailers",
        &json!({"topic": "orders", "group": group, "maxAttempts": 3}),
    )
    .await
    .unwrap();
    let waits = until(&space, "mailers", "TopicMissing", |_| true).await;
    let message = waits["status"]["conditions"][0]["message"].to_string();
    assert!(
        message.contains("Topic resource named orders in this namespace"),
        "{message}"
    );

    space
        .apply("orders", &json!({"topicName": topic}))
        .await
        .unwrap();
    let ready = until(&space, "mailers", "Ready", |status| {
        status["unfinished"] == 0
    })
    .await;
    assert_eq!(ready["status"]["topicName"], topic);
    assert_eq!(ready["metadata"]["finalizers"], Value::Null);
    for mode in ["all", "own"] {
        let spec =
            json!({"topic": "orders", "group": group, "maxAttempts": 3, "deadLetters": mode});
        apply(&space, "mailers", &spec).await.unwrap();
        until(&space, "mailers", "Ready", |_| true).await;
        assert_eq!(work(&cluster, &group, &topic).await["dead_letters"], mode);
    }
    let spec = json!({
        "topic": "orders", "group": group, "maxAttempts": 3, "rateLimit": 1000, "backoffInitial": "1h",
    });
    apply(&space, "mailers", &spec).await.unwrap();
    until(&space, "mailers", "Ready", |status| {
        status["warnings"].to_string().contains("maximum backoff")
    })
    .await;
    let settings = work(&cluster, &group, &topic).await;
    assert_eq!(settings["rate_limit"], 1_000);
    assert_eq!(
        (&settings["max_attempts"], &settings["ack_wait_ms"]),
        (&json!(3), &json!(30_000))
    );

    for value in 0..3 {
        ask(
            &cluster,
            "POST",
            &format!("/topics/{topic}/publish"),
            &json!({"value": value}),
        )
        .await;
    }
    until(&space, "mailers", "Ready", |status| {
        status["unfinished"] == 3
    })
    .await;
    let take = json!({"topic": topic, "group_id": group, "max_records": 2});
    let taken = ask(&cluster, "POST", "/take", &take).await;
    let receipt = |index: usize| taken["records"][index]["receipt"].clone();
    let ack = json!({"topic": topic, "group_id": group, "done": [receipt(0)], "retry": [receipt(1)], "delay_ms": 3_600_000});
    ask(&cluster, "POST", "/ack", &ack).await;
    ask(
        &cluster,
        "POST",
        "/take",
        &json!({"topic": topic, "group_id": group}),
    )
    .await;
    let counts =
        |status: &Value| ["unfinished", "out", "retries"].map(|name| status[name].as_i64());
    until(&space, "mailers", "Ready", |status| {
        counts(status) == [Some(2), Some(1), Some(1)]
    })
    .await;
    let shown = space
        .server
        .kubectl(&["-n", &space.name, "get", "subscriptions"])
        .await
        .unwrap();
    for word in [
        "TOPIC",
        "UNFINISHED",
        "OUT",
        "RETRIES",
        "READY",
        "orders",
        "True",
    ] {
        assert!(shown.contains(word), "{word}: {shown}");
    }

    ask(
        &cluster,
        "PATCH",
        &format!("/groups/{group}"),
        &json!({"topic": topic, "max_attempts": 9}),
    )
    .await;
    eventually(
        "what others changed is put back",
        TOPIC_DEADLINE,
        async || {
            let settings = work(&cluster, &group, &topic).await;
            ensure!(settings["max_attempts"] == 3, "{settings}");
            Ok(())
        },
    )
    .await;
    space
        .server
        .kubectl(&["-n", &space.name, "delete", "pss", "mailers"])
        .await
        .unwrap();
    let left = work(&cluster, &group, &topic).await;
    assert_eq!(
        (&left["out"], &left["max_attempts"]),
        (&json!(1), &json!(3)),
        "the group goes on"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn of_two_subscriptions_the_older_one_counts_until_it_is_deleted() {
    let space = space("rivals").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let topic = unique("orders");
    let group = unique("mailers");
    space
        .apply("orders", &json!({"topicName": topic}))
        .await
        .unwrap();
    let spec = |attempts: u32| json!({"topic": "orders", "group": group, "maxAttempts": attempts});
    // Two Subscriptions configure the same group, and the older one, `first`, must take effect.
    // Creation times have a resolution of one second, but `first` also wins a tie, because ties are
    // broken by name.
    apply(&space, "first", &spec(3)).await.unwrap();
    apply(&space, "second", &spec(4)).await.unwrap();
    until(&space, "first", "Ready", |_| true).await;
    let other = until(&space, "second", "GroupConflict", |_| true).await;
    assert!(
        other["status"]["conditions"][0]["message"]
            .to_string()
            .contains("Subscription first")
    );
    assert_eq!(work(&cluster, &group, &topic).await["max_attempts"], 3);
    space
        .server
        .kubectl(&["-n", &space.name, "delete", "pss", "first"])
        .await
        .unwrap();
    until(&space, "second", "Ready", |_| true).await;
    assert_eq!(work(&cluster, &group, &topic).await["max_attempts"], 4);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn without_brokers_a_subscription_is_unknown_and_so_it_is_without_an_operator() {
    let space = space("unknown").await;
    let cluster = Cluster::ready(Settings::default()).await;
    let operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_OBSERVATION_SECONDS", "2")],
    );
    space.apply("orders", &json!({})).await.unwrap();
    apply(&space, "mailers", &json!({"topic": "orders"}))
        .await
        .unwrap();
    until(&space, "mailers", "Ready", |_| true).await;
    for id in cluster.ids() {
        cluster.kill9(id);
    }
    let blind = until(&space, "mailers", "BrokersUnreachable", |_| true).await;
    assert_eq!(blind["status"]["conditions"][0]["status"], "Unknown");
    assert_eq!(
        blind["status"]["unfinished"], 0,
        "what was seen last is still shown"
    );
    for id in cluster.ids() {
        cluster.start_broker(id);
    }
    until(&space, "mailers", "Ready", |_| true).await;
    operator.kill();
    Operator::release(&space, "by-hand").await;
    until(&space, "mailers", "NoOperator", |_| true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn slips_are_refused_when_a_subscription_is_applied() {
    let space = space("slips").await;
    let cases = [
        (json!({}), "spec.topic"),
        (json!({"topic": ""}), "spec.topic"),
        (json!({"topic": "orders", "maxAttempts": -1}), "maxAttempts"),
        (
            json!({"topic": "orders", "maxAttempts": 1001}),
            "maxAttempts",
        ),
        (
            json!({"topic": "orders", "ratePeriod": "0s"}),
            "use 1ms to 24h",
        ),
        (json!({"topic": "orders", "ackWait": "soon"}), "ackWait"),
        (
            json!({"topic": "orders", "ackWait": "999ms"}),
            "use 1s to 12h",
        ),
        (
            json!({"topic": "orders", "ackWait": "12h1s"}),
            "use 1s to 12h",
        ),
        (
            json!({"topic": "orders", "deadLetterTopic": "orders"}),
            "must be another Topic",
        ),
        (json!({"topic": "orders", "group": "a\nb"}), "group"),
        (
            json!({"topic": "orders", "group": "ü".repeat(128)}),
            "255 bytes",
        ),
        (json!({"topic": "orders", "from": "now"}), "from"),
        (
            json!({"topic": "orders", "filter": [{"header": "kind"}]}),
            "either equals or prefix",
        ),
        (
            json!({"topic": "orders", "filter": [{"equals": "a", "prefix": "a"}]}),
            "either equals or prefix",
        ),
        (
            json!({"topic": "orders", "filter": vec![json!({"equals": "a"}); 17]}),
            "filter",
        ),
        (json!({"topic": "orders", "maxAttempt": 3}), "maxAttempt"),
    ];
    for (spec, expected) in cases {
        let refused = format!(
            "{:#}",
            apply(&space, "bad", &spec).await.expect_err(expected)
        );
        assert!(refused.contains(expected), "{spec}: {refused}");
    }
    let good = json!({
        "topic": "orders", "group": "Post room", "ackWait": "1h30m", "from": "latest",
        "filter": [{"header": "kind", "equals": "mail"}, {"prefix": ""}],
    });
    apply(&space, "good", &good).await.unwrap();
    apply(&space, "plain", &json!({"topic": "orders"}))
        .await
        .unwrap();
    let filled = json!({
        "topic": "orders", "maxAttempts": 10, "ackWait": "30s", "ordered": true, "filter": [], "from": "earliest",
        "maxInFlight": 0, "backoffInitial": "1s", "backoffMultiplier": 4, "backoffMax": "10m",
        "maxInFlightPerKey": 0, "fair": false,
        "deadLetters": "own", "backoffJitterPercent": 0, "rateLimit": 0, "ratePeriod": "1s",
    });
    assert_eq!(get(&space, "plain").await.unwrap()["spec"], filled);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_subscription_with_a_pattern_configures_a_topic_that_is_created_later() {
    let space = space("pattern").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_RESYNC_SECONDS", "1")],
    );
    let group = unique("mailers");
    let pattern = format!("{group}.*");
    let mut spec = json!({"topic": pattern, "group": group, "maxAttempts": 3});
    apply(&space, "mailers", &spec).await.unwrap();
    until(&space, "mailers", "Ready", |status| {
        status["topicName"] == pattern
    })
    .await;

    let topic = format!("{group}.eu");
    let declared = json!({"topicName": topic});
    space.apply("orders", &declared).await.unwrap();
    eventually("the topic has a queue", 2 * TOPIC_DEADLINE, async || {
        let queue = work(&cluster, &group, &topic).await;
        ensure!(queue["max_attempts"] == 3, "{queue}");
        Ok(())
    })
    .await;

    spec["topicNamespace"] = json!("other");
    let refused = apply(&space, "mailers", &spec).await.unwrap_err();
    assert!(format!("{refused:#}").contains("cannot be combined"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_filter_that_would_skip_unfinished_jobs_is_held_until_the_spec_allows_that() {
    let space = space("narrowed").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let (topic, group) = (unique("orders"), unique("mailers"));
    space
        .apply("t", &json!({"topicName": topic}))
        .await
        .unwrap();
    let mut spec = json!({"topic": "t", "group": group});
    apply(&space, "s", &spec).await.unwrap();
    until(&space, "s", "Ready", |_| true).await;
    ask(
        &cluster,
        "POST",
        &format!("/topics/{topic}/publish"),
        &json!({"key": "us-1", "value": 1}),
    )
    .await;

    spec["filter"] = json!([{"prefix": "eu-"}]);
    apply(&space, "s", &spec).await.unwrap();
    until(&space, "s", "WouldLoseJobs", |_| true).await;
    assert_ne!(
        work(&cluster, &group, &topic).await["filter"],
        spec["filter"]
    );

    spec["allowLoss"] = true.into();
    apply(&space, "s", &spec).await.unwrap();
    until(&space, "s", "Ready", |_| true).await;
    assert_eq!(
        work(&cluster, &group, &topic).await["filter"],
        spec["filter"]
    );
}
