//! A broker is persistently slow, hung or partly cut off. `make fault-matrix` checks all such
//! faults under load, with deadlines.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings, ids_of};
use pubsub_tests::http::{Content, Http, items};
use pubsub_tests::simulation::{self, DiskCommand, Failure, FileCall};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster and creates a topic with one record. Returns the cluster, the topic, the id of
/// the topic's leader, and the id of the controller. The leader and the controller are different
/// brokers.
async fn start(settings: Settings) -> (Arc<Cluster>, Topic, u32, u32) {
    let cluster = Arc::new(Cluster::ready(settings).await);
    let controller = cluster.controller().await.0;
    let leader = cluster.others(controller)[0];
    let topic = Topic::create(
        &cluster,
        leader,
        "partial",
        &format!("rf=3&owner_id={leader}"),
    )
    .await;
    topic.publish(leader, "before").await;
    (cluster, topic, leader, controller)
}

async fn await_faults(cluster: &Cluster, observer: u32, expected: Value) {
    eventually("health names the fault", TIMEOUT, async || {
        let health = Http::new()
            .get(&format!("{}/healthz/cluster", cluster.url(observer)))
            .await?
            .json();
        ensure!(
            health["faults"] == expected && health["status"] == "degraded",
            "{health}"
        );
        Ok(())
    })
    .await;
}

async fn await_partition(topic: &Topic, via: u32, holds: impl Fn(&Value) -> bool) {
    eventually("the partition has moved", TIMEOUT, async || {
        let replicas = topic.replicas(via).await?;
        ensure!(holds(&replicas["partitions"][0]), "{replicas}");
        Ok(())
    })
    .await;
}

async fn is_left_out_until_it_recovers(cause: &str, inject: impl Fn(&Cluster, u32)) {
    let _alone = alone().await;
    let (cluster, topic, leader, controller) = start(Settings::with_sync_faults()).await;

    inject(&cluster, leader);
    await_faults(
        &cluster,
        controller,
        json!([{"broker": leader, "cause": cause}]),
    )
    .await;
    await_partition(&topic, controller, |partition| {
        ids_of(&partition["isr"]).len() == 2
    })
    .await;
    topic.wait_isr(controller, &cluster.others(leader)).await;
    assert_eq!(topic.publish(controller, "during").await, 1);

    let metrics = Http::new()
        .get(&format!("{}/metrics", cluster.url(controller)))
        .await
        .unwrap()
        .text();
    assert!(
        metrics.contains(&format!(
            r#"pubsub_broker_fault{{broker="{leader}",cause="{cause}""#
        )),
        "{metrics}"
    );

    cluster.restore_syncs(leader);
    await_partition(&topic, controller, |partition| {
        ids_of(&partition["isr"]).len() == 3
    })
    .await;
    assert_eq!(topic.equal_log(&[1, 2, 3]).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_syncs_hang_is_left_out_until_it_recovers() {
    is_left_out_until_it_recovers("disk_stalled", Cluster::hang_syncs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_slow_disk_is_left_out_until_it_recovers() {
    is_left_out_until_it_recovers("disk_slow", |cluster, id| {
        cluster.slow_syncs(id, Duration::from_millis(500))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_whose_syncs_hang_stops_claiming_the_role_and_sends_administrators_away() {
    let _alone = alone().await;
    let (cluster, _, leader, hung) = start(Settings::with_sync_faults()).await;
    let http = Http::new();
    let url = cluster.url(hung);

    cluster.hang_syncs(hung);
    // Request a metadata change from the controller, whose disk syncs now hang. The controller must
    // sync the change, so its control plane blocks.
    let create = format!("{url}/admin/topics?name=late&rf=2&timeout_ms=1000");
    assert_ne!(http.post(&create).await.unwrap().status / 100, 2);
    await_faults(
        &cluster,
        leader,
        json!([{"broker": hung, "cause": "disk_stalled"}]),
    )
    .await;
    eventually("it reports that it is no controller", TIMEOUT, async || {
        ensure!(
            http.get(&format!("{url}/metrics"))
                .await?
                .text()
                .contains("pubsub_is_controller 0")
        );
        Ok(())
    })
    .await;

    assert_eq!(
        http.post(&create)
            .await
            .unwrap()
            .expect_problem(503, "UNAVAILABLE")["ambiguous"],
        false
    );
    let mut status = tokio::process::Command::new(binary("pubsub"));
    let output = status
        .args(["cluster", "status", "-o", "json", "--broker", &url])
        .output()
        .await
        .unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    let shown = status["brokers"]
        .as_array()
        .unwrap()
        .iter()
        .find(|broker| broker["controller"] == true);
    assert_ne!(shown.unwrap()["broker_id"], hung);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_whose_syncs_hang_exits_without_the_shutdown_watchdog() {
    let _alone = alone().await;
    let (cluster, topic, hung, controller) = start(Settings::with_sync_faults()).await;

    cluster.hang_syncs(hung);
    // Wait until the broker with the hung disk has been removed from the ISR. That broker must sync
    // this metadata change to its own disk, so its control plane is then blocked too.
    topic.wait_isr(controller, &cluster.others(hung)).await;
    let status = cluster.sigterm_within(hung, TIMEOUT).await.unwrap();

    assert!(status.success(), "{}", cluster.log(hung));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_succeed_while_the_first_listed_broker_is_frozen() {
    let _alone = alone().await;
    let (cluster, topic, frozen, controller) = start(Settings::default()).await;
    let brokers = [frozen, controller].map(|id| cluster.url(id)).join(",");

    cluster.sigstop(frozen);
    topic.wait_isr(controller, &cluster.others(frozen)).await;

    for (arguments, expected) in [
        (&["topic", "create", "created", "--rf", "2"][..], "created"),
        (&["topic", "list"], "created"),
        (
            &["subscribe", &topic.name, "--from", "earliest", "--max", "1"],
            "before",
        ),
    ] {
        let mut command = tokio::process::Command::new(binary("pubsub"));
        let output = command
            .args(arguments)
            .args(["--brokers", &brokers])
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_away_from_both_ends_of_a_cut_link() {
    let _alone = alone().await;
    let (cluster, topic, leader, controller) = start(Settings::with_proxies()).await;
    let follower = cluster.others(controller)[1];

    cluster
        .proxies()
        .cut([(leader, follower), (follower, leader)]);
    await_faults(
        &cluster,
        controller,
        json!([{"broker": leader, "cause": "link_down", "peer": follower}]),
    )
    .await;
    await_partition(&topic, follower, |partition| {
        partition["leader"] == controller
    })
    .await;
    assert_eq!(topic.publish(follower, "during").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_is_elected_while_every_sync_is_slow() {
    let _alone = alone().await;
    let (cluster, topic, leader, controller) = start(Settings::with_sync_faults()).await;

    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.slow_syncs(id, Duration::from_millis(300)));
    cluster.kill9(controller);
    await_partition(&topic, leader, |partition| {
        ids_of(&partition["isr"]).len() == 2
    })
    .await;
    assert_eq!(topic.publish(leader, "during").await, 1);
    await_faults(
        &cluster,
        leader,
        json!([{"broker": controller, "cause": "unreachable"}]),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_create_files_hands_over_and_health_names_it() {
    if !simulation::is_active() {
        return;
    }
    let settings = Settings {
        environment: vec![(SMALL_SEGMENTS.0.to_owned(), "32768".to_owned())],
        ..Settings::default()
    };
    let (cluster, topic, leader, witness) = start(settings).await;
    let machine = cluster.place(leader).machine();
    simulation::disk(machine, DiskCommand::Mount(cluster.place(leader).data));
    let failure = Failure {
        call: FileCall::Create,
        skip: 0,
        count: u32::MAX,
    };
    simulation::disk(machine, DiskCommand::Fail(Some(failure)));

    let record = Content::json(json!({"value": "x".repeat(2_000)}).to_string());
    let health = format!("{}/healthz/cluster", cluster.url(witness));
    let is_named = |it: &Value| it["broker"] == leader && it["cause"] == "disk_failing";
    eventually("another broker accepts records", TIMEOUT, async || {
        let response = topic.post(witness, "", record.clone()).await?;
        let found = Http::new().get(&health).await?.json();
        ensure!(items(&found["faults"]).iter().any(is_named), "{found}");
        ensure!(response.status == 200, "{response}");
        Ok(())
    })
    .await;
    topic.leader_among(&cluster.others(leader)).await;

    simulation::disk(machine, DiskCommand::Fail(None));
    topic.wait_isr(witness, &[1, 2, 3]).await;
}
