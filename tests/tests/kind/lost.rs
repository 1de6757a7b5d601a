//! Processes, pods and nodes that fail without warning.

use super::{figure, judge, release, topic};
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kind::release::{ROLL_DEADLINE, Release, at};
use pubsub_tests::kind::topics::TopicObject;
use pubsub_tests::kind::witness::Witness;
use pubsub_tests::kind::{node, process};
use pubsub_tests::workload::load::Load;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum time for which publishers may get no acknowledgement during a failure.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The maximum time for which a Topic's `Ready` condition may stay true after the brokers report
/// the topic as unavailable.
const LAG_MAX: Duration = Duration::from_secs(15);
/// The maximum number of topics created to find one whose leader is on a suitable node.
const TOPICS_TRIED: usize = 8;

/// Publishes continuously while a broker fails and returns. `victim` selects the broker, and `lose`
/// causes its failure.
async fn broker_lost_under_load(
    release: &Arc<Release>,
    fault: &str,
    victim: impl AsyncFnOnce(&Topic) -> u32,
    lose: impl AsyncFnOnce(u32),
) {
    let (name, topic) = topic(release, "lost").await;
    let object = TopicObject::named(&release.namespace, &name);
    let victim = victim(&topic).await;
    let load = Load::start(release, &topic, 4, 1);
    let witness = Witness::of(release, &name);
    load.progress(200).await;
    lose(victim).await;
    load.progress(200).await;
    release
        .namespace
        .wait(
            &format!("pod/{}", release.pod(victim)),
            "condition=Ready",
            ROLL_DEADLINE,
        )
        .await;
    release.wait_ready().await;
    topic.wait_isr(victim, &release.ids()).await;
    load.progress(100).await;
    judge(load, &topic, &release.ids(), fault, PAUSE_MAX).await;
    object.wait_cell("ISR", "3/3").await;
    object.wait_condition("Ready", "True", "").await;
    let seen = witness.testify().await;
    figure(&format!("Ready beside the brokers, {fault}"), seen);
    assert!(seen.lie < LAG_MAX, "Ready did not follow: {seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn nothing_acknowledged_is_lost_when_the_controllers_process_is_killed() {
    let held = release().await;
    let release = &held.release;
    let controller = async |_: &Topic| release.controller().await;
    broker_lost_under_load(release, "the controller killed", controller, async |id| {
        process::signal(&release.namespace, &release.pod(id), "KILL")
            .await
            .unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn nothing_acknowledged_is_lost_when_the_leaders_process_is_killed() {
    let held = release().await;
    let release = &held.release;
    broker_lost_under_load(
        release,
        "the leader killed",
        async |topic| topic.leader().await,
        async |id| {
            process::signal(&release.namespace, &release.pod(id), "KILL")
                .await
                .unwrap();
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn nothing_acknowledged_is_lost_when_the_leaders_pod_is_deleted_by_force() {
    let held = release().await;
    let release = &held.release;
    broker_lost_under_load(
        release,
        "the leader's pod deleted",
        async |topic| topic.leader().await,
        async |id| {
            let pod = release.pod_uid(id).await.unwrap();
            release.kill_pod(id).await;
            release.wait_replaced(id, &pod).await;
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn service_accounts_are_accepted_again_after_all_volumes_are_lost() {
    let held = release().await;
    let release = &held.release;
    let namespace = &held.release.namespace;
    let token = namespace
        .call(["create", "token", "default"])
        .run()
        .await
        .unwrap();
    let is_accepted = async || {
        let content = Content::default().with("authorization", &format!("Bearer {}", token.trim()));
        let answer = Http::new()
            .send("GET", &format!("{}/admin/topics", release.url(1)), content)
            .await?;
        anyhow::ensure!(answer.status == 200, "{answer}");
        Ok(())
    };
    eventually("the token is accepted", ROLL_DEADLINE, &is_accepted).await;
    release
        .begin_upgrade(&["--set", "broker.replicaCount=0"])
        .await
        .unwrap();
    let claims = namespace.call(["delete", "pvc", "-l", "app.kubernetes.io/component=broker"]);
    claims.within(ROLL_DEADLINE).run().await.unwrap();
    release
        .begin_upgrade(&["--set", "broker.replicaCount=3"])
        .await
        .unwrap();
    release.wait_ready().await;
    let ready = Instant::now();
    eventually(
        "the operator sends the keys again",
        ROLL_DEADLINE,
        &is_accepted,
    )
    .await;
    figure(
        "tokens are accepted after empty brokers are ready",
        ready.elapsed(),
    );
    namespace
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;
}

/// Creates a topic whose leader runs on a different Kubernetes node than the operator. When the
/// test stops the leader's node, the operator keeps running and can report the failure.
async fn topic_led_elsewhere(release: &Arc<Release>) -> (String, Topic, u32, String) {
    let operators = release
        .namespace
        .list("pods", "app.kubernetes.io/component=operator")
        .await
        .unwrap();
    let taken: Vec<&str> = operators
        .iter()
        .filter_map(|pod| at(pod, "/spec/nodeName").as_str())
        .collect();
    for _ in 0..TOPICS_TRIED {
        let (name, topic) = topic(release, "node-lost").await;
        let leader = topic.leader().await;
        let node = release.node_of(leader).await;
        if !taken.contains(&node.as_str()) {
            return (name, topic, leader, node);
        }
    }
    panic!("{TOPICS_TRIED} topics are all led from the operator's node")
}

/// Creates a topic with three partitions in the cluster of three brokers. Each partition has
/// `copies` replicas, and accepts records only while all of these replicas are in sync.
async fn spread(release: &Arc<Release>, copies: u32) -> String {
    let name = unique("copies");
    let spec = json!({"partitions": 3, "replicationFactor": copies, "minInSyncReplicas": copies});
    TopicObject::ready(&release.namespace, &name, &spec).await;
    name
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn nothing_acknowledged_is_lost_when_a_node_stops_and_topics_tell_the_truth_meanwhile() {
    let held = release().await;
    let release = &held.release;
    let namespace = &release.namespace;
    let (name, topic, victim, node_name) = topic_led_elsewhere(release).await;
    let names = [name, spread(release, 1).await, spread(release, 2).await];
    let [object, single, double] =
        [0, 1, 2].map(|index: usize| TopicObject::named(namespace, &names[index]));
    object.wait_cell("ISR", "3/3").await;
    let witnesses: Vec<Witness> = names
        .iter()
        .map(|name| Witness::of(release, name))
        .collect();
    let load = Load::start(release, &topic, 4, 1);
    load.progress(200).await;

    let cut = Instant::now();
    node::cut(&node_name).await;
    let others: Vec<u32> = release
        .ids()
        .into_iter()
        .filter(|id| *id != victim)
        .collect();
    let brokers = async {
        topic.wait_isr(others[0], &others).await;
        figure(
            "the brokers' own ISR falls after a node stops",
            cut.elapsed(),
        );
    };
    let column = async {
        object.wait_cell("ISR", "2/3").await;
        figure("the ISR column falls after a node stops", cut.elapsed());
    };
    tokio::join!(brokers, column);
    single.wait_condition("Ready", "False", "NoLeader").await;
    double.wait_condition("Ready", "False", "BelowMinISR").await;
    figure(
        "Ready is False for topics that need that node",
        cut.elapsed(),
    );
    load.progress(200).await;
    object.wait_condition("Replicated", "False", "").await;
    object.wait_condition("Ready", "True", "").await;
    node::wait_lost(&node_name).await;

    node::start(&node_name).await;
    namespace
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;
    release.wait_ready().await;
    let back = Instant::now();
    topic.wait_isr(victim, &release.ids()).await;
    object.wait_cell("ISR", "3/3").await;
    figure(
        "the ISR column returns after the broker is ready",
        back.elapsed(),
    );
    load.progress(100).await;
    judge(load, &topic, &release.ids(), "a node stopped", PAUSE_MAX).await;
    for object in [object, single, double] {
        object.wait_condition("Replicated", "True", "").await;
        object.wait_condition("Ready", "True", "").await;
    }
    for witness in witnesses {
        let seen = witness.testify().await;
        figure("Ready beside the brokers, a node stopped", seen);
        assert!(seen.lie < LAG_MAX, "Ready did not follow: {seen:?}");
    }
}
