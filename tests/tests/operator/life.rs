//! Operators and brokers that stop and restart.

use super::{CLUSTER, ask, described, space};
use anyhow::bail;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use pubsub_operator::status::condition;
use pubsub_tests::apiserver::{Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use rustix::process::Signal;
use serde_json::json;
use std::time::{Duration, Instant};

/// Waits until the operator with this name holds the Lease.
async fn held_by(space: &Space, name: &str) {
    eventually(
        &format!("{name} holds the lease"),
        TOPIC_DEADLINE,
        async || {
            let holder = space.holder().await?;
            if holder == name {
                Ok(())
            } else {
                bail!("{holder} holds it")
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn without_brokers_ready_is_unknown_and_comes_back_with_them() {
    let space = space("outage").await;
    let cluster = Cluster::ready(Settings::default()).await;
    let operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_OBSERVATION_SECONDS", "2")],
    );
    let topic = unique("outage");
    space
        .apply("t", &json!({"topicName": topic}))
        .await
        .unwrap();
    space.ready("t").await;
    for id in cluster.ids() {
        cluster.kill9(id);
    }
    let down = space
        .until("t", "Ready", "Unknown", "BrokersUnreachable")
        .await;
    assert!(
        down.status.unwrap().isr.is_some(),
        "what was seen last is still shown"
    );
    space
        .apply("late", &json!({"topicName": unique("late")}))
        .await
        .unwrap();
    space
        .until("late", "Ready", "Unknown", "BrokersUnreachable")
        .await;
    eventually(
        "topics are counted although no broker answers",
        TOPIC_DEADLINE,
        async || {
            let metrics = Http::new()
                .get(&format!("{}/metrics", operator.url))
                .await?
                .text();
            if metrics.contains(r#"pubsub_operator_topics{ready="Unknown"} 2"#) {
                Ok(())
            } else {
                bail!(metrics)
            }
        },
    )
    .await;
    for id in cluster.ids() {
        cluster.start_broker(id);
    }
    space.ready("t").await;
    space.ready("late").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn while_most_brokers_are_down_ready_is_unknown_though_one_answers() {
    let space = space("minority").await;
    let cluster = Cluster::ready(Settings::default()).await;
    let _operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_OBSERVATION_SECONDS", "2")],
    );
    space
        .apply(
            "t",
            &json!({"topicName": unique("minority"), "replicationFactor": 3}),
        )
        .await
        .unwrap();
    space.until("t", "Replicated", "True", "Replicated").await;
    let killed = [1, 2];
    let left = 3;
    for id in killed {
        cluster.kill9(id);
    }
    let blind = space.until("t", "Ready", "Unknown", "NoController").await;
    let answers = Http::new()
        .get(&format!("{}/admin/topics", cluster.url(left)))
        .await
        .unwrap();
    assert_eq!(
        answers.status, 200,
        "the one that is left tells what it heard last"
    );
    let status = blind.status.unwrap();
    for type_ in ["Available", "Replicated"] {
        assert_eq!(condition(&status, type_), Some("Unknown"), "{type_}");
    }
    assert_eq!(
        status.isr.as_deref(),
        Some("3/3"),
        "what was seen last is still shown"
    );
    for id in killed {
        cluster.start_broker(id);
    }
    space.ready("t").await;
    space.until("t", "Replicated", "True", "Replicated").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_replica_that_is_down_shows_in_the_isr_at_once() {
    let space = space("replica").await;
    let cluster = Cluster::ready(Settings::default()).await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    space
        .apply(
            "t",
            &json!({"topicName": unique("replica"), "replicationFactor": 3}),
        )
        .await
        .unwrap();
    space.until("t", "Replicated", "True", "Replicated").await;
    cluster.kill9(3);
    let reduced = space.until("t", "Replicated", "False", "ReplicaDown").await;
    assert_eq!(reduced.status.unwrap().isr.as_deref(), Some("2/3"));
    space.ready("t").await;
    cluster.start_broker(3);
    let whole = space.until("t", "Replicated", "True", "Replicated").await;
    assert_eq!(whole.status.unwrap().isr.as_deref(), Some("3/3"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_topic_is_let_go_once_its_cluster_is_gone_for_good() {
    let space = space("orphan").await;
    let cluster = Cluster::ready(Settings::default()).await;
    let mut operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_DELETION_DEADLINE_SECONDS", "8")],
    );
    for name in ["late", "orphan"] {
        space
            .apply(name, &json!({"topicName": unique(name)}))
            .await
            .unwrap();
        space.ready(name).await;
    }
    for id in cluster.ids() {
        cluster.kill9(id);
    }
    let began = Instant::now();
    space.delete("late").await.unwrap();
    space.gone("late").await;
    assert!(
        began.elapsed() >= Duration::from_secs(7),
        "brokers had time to come back: {:?}",
        began.elapsed()
    );
    assert!(
        space
            .event("late", "DeletionDeadline")
            .await
            .contains("8 s")
    );
    operator.process().signal(Signal::TERM).unwrap();
    operator
        .process()
        .wait_ended(Duration::from_secs(10))
        .await
        .unwrap();
    // Start an operator with the default deletion deadline, which is much longer than this test.
    // The brokers' StatefulSet does not exist, so the operator must remove the deleted Topic's
    // finalizer without waiting for that deadline.
    let _operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_STATEFULSET", "pubsub-broker")],
    );
    space.delete("orphan").await.unwrap();
    space.gone("orphan").await;
    space.event("orphan", "Orphaned").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn what_happens_while_no_operator_runs_is_made_good_afterwards() {
    let space = space("away").await;
    let cluster = CLUSTER.get().await;
    let mut operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let changed = unique("changed");
    let deleted = unique("deleted");
    let drifted = unique("drifted");
    let fresh = unique("fresh");
    for (name, topic) in [
        ("changed", &changed),
        ("deleted", &deleted),
        ("drifted", &drifted),
    ] {
        space
            .apply(name, &json!({"topicName": topic}))
            .await
            .unwrap();
        space.ready(name).await;
    }
    operator.process().signal(Signal::TERM).unwrap();
    let status = operator
        .process()
        .wait_ended(Duration::from_secs(10))
        .await
        .unwrap();
    assert!(status.success(), "{status}");
    assert_eq!(
        space.holder().await.unwrap(),
        "",
        "the lease was given back"
    );
    space
        .apply("changed", &json!({"topicName": changed, "partitions": 3}))
        .await
        .unwrap();
    space
        .apply("fresh", &json!({"topicName": fresh}))
        .await
        .unwrap();
    space.delete("deleted").await.unwrap();
    ask(
        &cluster,
        "PATCH",
        &format!("/admin/topics/{drifted}"),
        &json!({"retention_ms": 9_000}),
    )
    .await;
    let _operator = Operator::of(&space, "operator-1", &cluster, &[]);
    space.gone("deleted").await;
    assert_eq!(described(&cluster, &deleted).await, None);
    assert_eq!(
        space.ready("changed").await.status.unwrap().partition_count,
        Some(3)
    );
    space.ready("fresh").await;
    space.event("drifted", "DriftCorrected").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn of_two_operators_one_acts_and_the_other_takes_over() {
    let space = space("lease").await;
    let cluster = CLUSTER.get().await;
    let settings = [("PUBSUB_LEASE_SECONDS", "5")];
    let first = Operator::of(&space, "operator-a", &cluster, &settings);
    held_by(&space, "operator-a").await;
    let mut second = Operator::of(&space, "operator-b", &cluster, &settings);
    space
        .apply("one", &json!({"topicName": unique("one")}))
        .await
        .unwrap();
    space.ready("one").await;
    eventually("the second one stands by", TOPIC_DEADLINE, async || {
        let http = Http::new();
        let ready = http.get(&format!("{}/readyz", second.url)).await?.status;
        let metrics = http.get(&format!("{}/metrics", second.url)).await?.text();
        if ready == 200 && metrics.contains("pubsub_operator_leading 0") {
            Ok(())
        } else {
            bail!("{ready} {metrics}")
        }
    })
    .await;
    assert!(!second.log().contains("lease taken"));
    first.kill();
    let killed = Instant::now();
    held_by(&space, "operator-b").await;
    let taken = killed.elapsed();
    assert!(
        taken >= Duration::from_secs(3),
        "a holder that may be alive is waited for: {taken:?}"
    );
    space
        .apply("two", &json!({"topicName": unique("two")}))
        .await
        .unwrap();
    space.ready("two").await;
    let third = Operator::of(&space, "operator-c", &cluster, &settings);
    second.process().signal(Signal::TERM).unwrap();
    second
        .process()
        .wait_ended(Duration::from_secs(10))
        .await
        .unwrap();
    held_by(&space, "operator-c").await;
    space
        .apply("three", &json!({"topicName": unique("three")}))
        .await
        .unwrap();
    space.ready("three").await;
    drop(third);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn an_operator_that_is_frozen_for_longer_than_its_lease_does_not_act_on() {
    let space = space("frozen").await;
    let cluster = CLUSTER.get().await;
    let settings = [("PUBSUB_LEASE_SECONDS", "4")];
    let mut first = Operator::of(&space, "operator-a", &cluster, &settings);
    held_by(&space, "operator-a").await;
    first.process().signal(Signal::STOP).unwrap();
    let _second = Operator::of(&space, "operator-b", &cluster, &settings);
    held_by(&space, "operator-b").await;
    first.process().signal(Signal::CONT).unwrap();
    eventually("the first one notices", TOPIC_DEADLINE, async || {
        let log = first.log();
        if log.contains("lease lost") {
            Ok(())
        } else {
            bail!("{log}")
        }
    })
    .await;
    space
        .apply("t", &json!({"topicName": unique("frozen")}))
        .await
        .unwrap();
    space.ready("t").await;
    assert_eq!(space.holder().await.unwrap(), "operator-b");
    eventually(
        "the first one tells nothing of topics any more",
        TOPIC_DEADLINE,
        async || {
            let metrics = Http::new()
                .get(&format!("{}/metrics", first.url))
                .await?
                .text();
            if metrics.contains("pubsub_operator_topics{") {
                bail!(metrics)
            } else {
                Ok(())
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn release_takes_the_finalizers_off_while_an_operator_runs() {
    let space = space("release").await;
    let cluster = CLUSTER.get().await;
    let _operator = Operator::of(&space, "operator-0", &cluster, &[]);
    let topic = unique("release");
    space
        .apply("t", &json!({"topicName": topic}))
        .await
        .unwrap();
    space.ready("t").await;
    Operator::release(&space, "uninstall").await;
    let left = space.get("t").await.unwrap();
    assert_eq!(left.metadata.finalizers, None);
    assert_eq!(
        condition(&left.status.unwrap(), "Ready"),
        Some("Unknown"),
        "nobody looks any more"
    );
    assert_eq!(space.holder().await.unwrap(), "uninstall-release");
    space.delete("t").await.unwrap();
    space.gone("t").await;
    assert!(
        described(&cluster, &topic).await.is_some(),
        "topics and records stay"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn an_operator_that_ends_with_its_namespace_lets_go_of_all_topics() {
    let home = space("ending").await;
    let other = space("elsewhere").await;
    let cluster = CLUSTER.get().await;
    let watched = format!("{},{}", home.name, other.name);
    let mut operator = Operator::of(
        &home,
        "operator-0",
        &cluster,
        &[("PUBSUB_WATCH", watched.as_str())],
    );
    for space in [&home, &other] {
        space
            .apply("t", &json!({"topicName": unique("ending")}))
            .await
            .unwrap();
        space.ready("t").await;
    }
    // Delete the operator's namespace and stop the operator, as Kubernetes does. Kubernetes deletes
    // a namespace's pods first, and its other objects only after the pods are gone. This test's API
    // server never gets to the second step, so the Topic objects remain and can be checked.
    let namespaces: Api<Namespace> = Api::all(home.client.clone());
    namespaces
        .delete(&home.name, &DeleteParams::default())
        .await
        .unwrap();
    operator.process().signal(Signal::TERM).unwrap();
    let status = operator
        .process()
        .wait_ended(Duration::from_secs(20))
        .await
        .unwrap();
    assert!(status.success(), "{status}");
    for space in [&home, &other] {
        let left = space.get("t").await.unwrap();
        assert_eq!(left.metadata.finalizers, None);
        assert_eq!(condition(&left.status.unwrap(), "Ready"), Some("Unknown"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn an_operator_that_is_installed_later_does_not_wait_for_a_release_that_is_over() {
    let space = space("again").await;
    let cluster = CLUSTER.get().await;
    space
        .apply("t", &json!({"topicName": unique("again")}))
        .await
        .unwrap();
    Operator::release(&space, "uninstall").await;
    let api: Api<Lease> = Api::namespaced(space.client.clone(), &space.name);
    let written = api.get("pubsub-operator").await.unwrap().spec.unwrap();
    assert_eq!(written.lease_duration_seconds, Some(120));
    let long_ago = written.renew_time.unwrap().0 - Duration::from_secs(120);
    let patch = json!({"spec": {"renewTime": MicroTime(long_ago)}});
    api.patch(
        "pubsub-operator",
        &PatchParams::default(),
        &Patch::Merge(patch),
    )
    .await
    .unwrap();
    let _operator = Operator::of(&space, "operator-1", &cluster, &[]);
    held_by(&space, "operator-1").await;
    space.ready("t").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_topic_on_full_disks_is_not_available() {
    let space = space("full").await;
    let reserve = (
        "PUBSUB_MIN_FREE_BYTES".to_owned(),
        (1_u64 << 60).to_string(),
    );
    let settings = Settings {
        environment: [reserve].into(),
        ..Settings::default()
    };
    let cluster = Cluster::ready(settings).await;
    let _operator = Operator::of(
        &space,
        "operator-0",
        &cluster,
        &[("PUBSUB_RESYNC_SECONDS", "1")],
    );

    space.apply("t", &json!({})).await.unwrap();

    space.until("t", "Available", "False", "DiskFull").await;
}
