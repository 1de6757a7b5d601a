//! Tests with replaced volumes, full disks, and brokers that share a node. They check what the
//! health and readiness endpoints report, and what the `pubsub cluster` commands report and allow.

use anyhow::{Context, ensure};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

const DEADLINE: Duration = Duration::from_secs(30);
/// The environment that makes a broker consider its disk full. It sets a free-space threshold that
/// no disk can meet.
const FULL: &[(&str, &str)] = &[("PUBSUB_MIN_FREE_BYTES", "1152921504606846976")];

/// Runs the CLI, and returns whether it succeeded and everything that it printed.
async fn pubsub(cluster: &Cluster, line: &str) -> (bool, String) {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(line.split_whitespace())
        .env_remove("BROKER_API")
        .kill_on_drop(true);
    command.env("PUBSUB_CLUSTER_SECRET", pubsub_tests::cluster::SECRET);
    command.env("PUBSUB_BROKERS", cluster.urls().join(","));
    let output = tokio::time::timeout(3 * DEADLINE, command.output())
        .await
        .expect("it ends")
        .unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

async fn get(cluster: &Cluster, id: u32, path: &str) -> anyhow::Result<Value> {
    let answer = Http::new()
        .get(&format!("{}{path}", cluster.url(id)))
        .await?;
    ensure!(answer.status == 200, "{answer}");
    Ok(answer.json())
}

/// Waits until broker 3 reports a health that satisfies `wanted`, and returns it.
async fn health(cluster: &Cluster, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    eventually(what, DEADLINE, async || {
        let health = get(cluster, 3, "/healthz/cluster").await?;
        ensure!(wanted(&health), "{health}");
        Ok(health)
    })
    .await
}

fn replace_volume(cluster: &Cluster, id: u32) {
    cluster.kill9(id);
    cluster.wipe(id);
    cluster.start_broker(id);
}

/// Starts a cluster with a topic of 100 records, and replaces broker 1's volume with an empty one.
/// Returns the cluster and the topic as soon as broker 1 has replicated the records again.
async fn refilled() -> (Arc<Cluster>, Topic) {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "kept", "rf=3").await;
    topic.publish_many(1, (0..100).map(Value::from)).await;
    replace_volume(&cluster, 1);
    eventually(
        "broker 1 is registered with its new volume",
        DEADLINE,
        async || {
            let first = get(&cluster, 3, "/admin/brokers").await?["brokers"][0].take();
            ensure!(
                first["voter"] == false && first["state"] == "active",
                "{first}"
            );
            Ok(())
        },
    )
    .await;
    health(&cluster, "all replicas are in sync", |health| {
        health["partitions_with_replicas_behind"] == json!([])
    })
    .await;
    (cluster, topic)
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_health_and_stopping_wait_until_a_refilled_broker_votes() {
    let turn = alone().await;
    let (cluster, _) = refilled().await;
    let degraded = get(&cluster, 3, "/healthz/cluster").await.unwrap();
    assert_eq!(
        (&degraded["status"], &degraded["brokers_without_vote"]),
        (&json!("degraded"), &json!([1]))
    );
    let place = cluster.place(2);
    let leave = format!(
        "cluster leave --broker http://{} --peer http://{} --within",
        place.http, place.peer
    );
    let (may_stop, reason) = pubsub(&cluster, &format!("{leave} 4")).await;
    assert!(
        !may_stop && reason.contains("waiting for broker 1 to vote again"),
        "{reason}"
    );
    let unready = get(&cluster, 1, "/readyz").await.unwrap_err().to_string();
    assert!(unready.contains("waiting to vote again"), "{unready}");
    // Let other tests run concurrently from here on. The rest of this test only waits, so it no
    // longer needs the machine to itself.
    drop(turn);

    eventually("broker 1 is ready", 3 * DEADLINE, async || {
        get(&cluster, 1, "/readyz").await
    })
    .await;
    assert_eq!(
        get(&cluster, 1, "/admin/brokers").await.unwrap()["brokers"][0]["voter"],
        true
    );
    health(&cluster, "the cluster is healthy", |health| {
        health["status"] == "ok"
    })
    .await;
    assert!(pubsub(&cluster, &format!("{leave} 20")).await.0);
    cluster.kill9(2);
    cluster.controller().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_replaced_volumes_are_recovered_by_the_printed_command_or_the_route() {
    let _alone = alone().await;
    for by_route in [false, true] {
        let (cluster, topic) = refilled().await;
        replace_volume(&cluster, 2);
        let command = eventually("a recovery command is printed", DEADLINE, async || {
            let (_, plan) = pubsub(&cluster, "cluster found-anew").await;
            let line = plan
                .lines()
                .find_map(|line| line.trim().strip_prefix("pubsub "));
            line.filter(|line| line.contains("--lost 2 --brokers"))
                .map(str::to_owned)
                .context(plan)
        })
        .await;
        // Retry the recovery request. It is rejected for a few seconds, while the brokers' gossip
        // still lists broker 2 with its old volume.
        eventually("the recovery is accepted", DEADLINE, async || {
            if by_route {
                let url = format!("{}/admin/brokers/3/recover", cluster.url(3));
                let answer = Http::new().post_json(&url, &json!({"lost": [2]})).await?;
                ensure!(answer.status == 200, "{answer}");
            } else {
                let (accepted, printed) = pubsub(&cluster, &command).await;
                ensure!(accepted, "{printed}");
            }
            Ok(())
        })
        .await;
        assert!(command.starts_with("cluster recover "), "{command}");
        topic.wait_isr(2, &cluster.ids()).await;
        assert_eq!(topic.equal_log(&cluster.ids()).await.len(), 100);
    }
}

async fn restart_all(cluster: &Cluster, environment: &[(&str, &str)]) {
    for id in cluster.ids() {
        cluster.kill9(id);
        cluster.set_environment(id, environment);
    }
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
    cluster.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_broker_is_named_by_health_and_is_ready_though_it_cannot_catch_up() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "full", "rf=3").await;
    cluster.sigterm(1).await.unwrap();
    topic.wait_isr(2, &[2, 3]).await;
    topic.publish(2, "missed").await;
    cluster.set_environment(1, FULL);
    cluster.start_broker(1);
    cluster.wait_broker_ready(1).await;
    let health = health(&cluster, "the disk is named", |health| {
        health["brokers_with_full_disk"] == json!([1])
    })
    .await;
    assert_eq!(health["status"], "degraded", "{health}");
    assert_eq!(
        health["partitions_with_replicas_behind"],
        json!([format!("{}/0", topic.name)])
    );
    assert!(
        health["warnings"][0]
            .as_str()
            .unwrap()
            .contains("the disk of broker 1 is full"),
        "{health}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_restarts_and_its_groups_keep_working() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "full", "rf=3").await;
    topic.publish_many(1, (0..10).map(Value::from)).await;
    restart_all(&cluster, FULL).await;
    let poll = async || {
        eventually("the group is served", DEADLINE, async || {
            let answer = topic.poll(2, "group_id=readers&consumer_id=one").await?;
            ensure!(
                answer.status == 200 && answer.json()["records"][0].is_object(),
                "{answer}"
            );
            Ok(answer.json()["records"][0]["offset"].take())
        })
        .await
    };
    assert_eq!(poll().await, 0);
    let all_full = |health: &Value| health["brokers_with_full_disk"] == json!([1, 2, 3]);
    let health = health(&cluster, "the disks are named", all_full).await;
    assert_eq!(health["status"], "down", "{health}");
    let without_space = health["partitions_without_disk_space"].as_array().unwrap();
    assert!(
        without_space.contains(&json!(format!("{}/0", topic.name))),
        "{health}"
    );
    topic
        .post(1, "", Content::json(r#"{"value": 1}"#))
        .await
        .unwrap()
        .expect_problem(507, "STORAGE_FULL");

    topic
        .commit(2, "readers", "one", 4)
        .await
        .unwrap()
        .expect(200);
    let post = async |path: &str, body: Value| {
        Http::new()
            .post_json(&format!("{}{path}", cluster.url(1)), &body)
            .await
            .unwrap()
            .expect(200)
    };
    let taken = post(
        "/take",
        json!({"topic": topic.name, "group_id": "workers", "timeout_ms": 10_000}),
    )
    .await;
    let receipt = taken["records"][0]["receipt"]
        .as_str()
        .unwrap_or_else(|| panic!("{taken}"));
    post(
        "/ack",
        json!({"topic": topic.name, "group_id": "workers", "done": [receipt]}),
    )
    .await;
    restart_all(&cluster, FULL).await;
    assert_eq!(poll().await, 5, "the commit was stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_on_one_node_are_reported_without_degrading_health() {
    let _alone = alone().await;
    let environment = vec![("PUBSUB_NODE".to_owned(), "worker-1".to_owned())];
    let cluster = Cluster::ready(Settings {
        environment,
        ..Settings::default()
    })
    .await;
    let warning = "voters 1, 2, 3 share node worker-1";
    let warns = |health: &Value| {
        health["status"] == "ok" && health["warnings"].to_string().contains(warning)
    };
    health(&cluster, "health warns", warns).await;
    let metrics = Http::new()
        .get(&format!("{}/metrics", cluster.url(3)))
        .await
        .unwrap()
        .text();
    assert!(
        metrics.contains("\npubsub_voters_sharing_node 3\n"),
        "{metrics}"
    );
    eventually("the log and the command line warn", DEADLINE, async || {
        let (healthy, status) = pubsub(&cluster, "cluster status").await;
        ensure!(
            healthy && status.contains(warning) && cluster.whole_log(3).contains(warning),
            "{status}"
        );
        Ok(())
    })
    .await;
}
