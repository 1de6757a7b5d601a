//! A broker that is reachable by its clients, but not by its peers.

use anyhow::ensure;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ids_of};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::client::{Client, Target};
use pubsub_tests::kafka::{Connection, skip_to_first_partition};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(40);
const NOT_LEADER: i16 = 6;

/// Starts a cluster and creates a topic with one record. Returns the cluster, the topic, and the id
/// of the topic's leader. The leader is not the controller.
async fn start(discovery: bool) -> (Arc<Cluster>, Topic, u32) {
    let cluster = Arc::new(
        Cluster::ready(Settings {
            kafka: true,
            discovery,
            ..Settings::with_proxies()
        })
        .await,
    );
    let leader = cluster.others(cluster.controller().await.0)[0];

    let topic = Topic::create(&cluster, leader, "cut", &format!("rf=3&owner_id={leader}")).await;
    topic.publish(leader, "before").await;
    topic.settle().await;
    (cluster, topic, leader)
}

async fn get(url: String) -> Answer {
    Http::new().get(&url).await.unwrap()
}

async fn await_status(url: String, status: u16) {
    eventually(&format!("{url} returns {status}"), DEADLINE, async || {
        let response = get(url.clone()).await;
        ensure!(response.status == status, "{response}");
        Ok(())
    })
    .await;
}

#[track_caller]
fn assert_turned_away(response: Answer) {
    assert_eq!(response.header("connection"), "close", "{response}");
    response.expect_problem(503, "UNAVAILABLE");
}

async fn assert_kafka_clients_are_turned_away(cluster: &Cluster, topic: &str, id: u32) {
    let address = cluster.place(id).kafka;
    let mut kafka = Connection::open(address).await.unwrap();

    let latest = kafka.call(Api::ListOffsets, 1, |to| {
        to.i32(-1).i32(1).string(topic).i32(1).i32(0).i64(-1)
    });
    let latest = latest.await.unwrap();
    let mut from = Reader::new(&latest, false);
    skip_to_first_partition(&mut from).unwrap();
    assert_eq!(from.i16().unwrap(), NOT_LEADER);

    assert_eq!(kafka.fetch(topic, 0, 1).await.unwrap().0, NOT_LEADER);
    assert!(kafka.is_closed_within(DEADLINE).await);

    let leader = Client::new(address, None)
        .find(Target::Leader(topic, 0))
        .await;
    assert_eq!(leader.unwrap_err().to_string(), "there is no leader");
    Client::new(address, None)
        .find(Target::Group("g"))
        .await
        .unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_leader_returns_its_records_but_tells_no_reader_that_there_are_no_more() {
    let _alone = alone().await;
    let (cluster, topic, id) = start(false).await;
    let http = Http::new();
    let url = cluster.url(id);
    let name = &topic.name;
    let mut stream = EventStream::open(&topic.url(id, "stream?from=earliest"), "")
        .await
        .unwrap();
    stream.next_of("record", DEADLINE).await.unwrap();

    cluster.proxies().isolate(id, cluster.ids());

    assert_turned_away(get(topic.url(id, "records?from=1&wait_ms=40000")).await);
    assert_eq!(
        stream.next_of("error", DEADLINE).await.unwrap().data["code"],
        "UNAVAILABLE"
    );
    assert_eq!(stream.next(DEADLINE).await.unwrap(), None);

    assert_turned_away(get(topic.url(id, "records?from=latest")).await);
    for reader in ["from_offset=1", "consumer_id=c", "group_id=g&consumer_id=c"] {
        assert_turned_away(topic.poll(id, reader).await.unwrap());
    }
    let take = json!({"topic": name, "group_id": "workers"});
    assert_turned_away(http.post_json(&format!("{url}/take"), &take).await.unwrap());
    assert_turned_away(get(format!("{url}/groups/g/lag?topic={name}")).await);
    assert_kafka_clients_are_turned_away(&cluster, name, id).await;
    assert_eq!(
        get(format!("{url}/admin/topics/{name}")).await.expect(200)["leader"],
        Value::Null
    );
    assert_eq!(topic.replicas(id).await.unwrap()["owner"], Value::Null);

    // The cut-off broker keeps serving the records that it has, and stays ready. It would reject
    // clients only if it had evidence that other brokers are running, and it has none.
    assert_eq!(
        get(topic.url(id, "records?from=0")).await.expect(200)["records"][0]["value"],
        "before"
    );
    get(topic.url(id, "records?from=1&local=true"))
        .await
        .expect(200);
    get(format!("{url}/readyz")).await.expect(200);

    cluster.proxies().heal();
    await_status(topic.url(id, "records?from=1"), 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_broker_is_unready_only_while_discovery_shows_that_the_others_serve() {
    let turn = alone().await;
    let (cluster, topic, id) = start(true).await;
    let others = cluster.others(id);
    let readyz = format!("{}/readyz", cluster.url(id));

    let mut subscribe = Command::new(binary("pubsub"));
    subscribe
        .args(["subscribe", &topic.name])
        .env_clear()
        .env("PUBSUB_BROKERS", cluster.url(id));
    let mut subscribe = subscribe
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(subscribe.stdout.take().unwrap()).lines();
    let mut next_line = async || {
        timeout(DEADLINE, lines.next_line())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
    };
    assert_eq!(next_line().await, "before");

    cluster.proxies().isolate(id, cluster.ids());
    topic
        .publish(topic.leader_among(&others).await, "after")
        .await;

    assert_eq!(next_line().await, "after");
    await_status(readyz.clone(), 503).await;
    assert_turned_away(get(topic.url(id, "records?from=0")).await);
    assert_turned_away(
        topic
            .post(id, "", Content::json(r#"{"value": 1}"#))
            .await
            .unwrap(),
    );

    others.into_iter().for_each(|other| cluster.kill9(other));
    drop(turn);
    await_status(readyz, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_reaches_only_a_peer_learns_from_it_that_it_was_replaced() {
    let _alone = alone().await;
    let (cluster, topic, id) = start(false).await;

    cluster
        .proxies()
        .isolate(id, [cluster.controller().await.0]);

    await_status(format!("{}/readyz", cluster.url(id)), 503).await;
    await_status(topic.url(id, "records?from=1"), 503).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_controller_a_partition_whose_replicas_reach_each_other_keeps_working() {
    let _alone = alone().await;
    let settings = Settings {
        brokers: 4,
        voters: vec![1, 2, 3, 4],
        kafka: true,
        ..Settings::with_proxies()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let wide = Topic::create(&cluster, 1, "wide", "rf=4").await;
    let pair = Topic::create(&cluster, 1, "pair", "rf=2&min_isr=2").await;
    pair.publish(1, "before").await;
    let leader = pair.leader().await;
    let replicas = ids_of(&pair.replicas(leader).await.unwrap()["isr"]);

    for id in cluster
        .ids()
        .into_iter()
        .filter(|id| !replicas.contains(id))
    {
        cluster.proxies().isolate(id, cluster.ids());
    }

    for id in replicas {
        await_status(wide.url(id, "records"), 503).await;

        let end = pair.publish(id, "without a controller").await + 1;
        assert_eq!(
            get(pair.url(id, &format!("records?from={end}")))
                .await
                .expect(200)["records"],
            json!([])
        );
        get(format!("{}/readyz", cluster.url(id))).await.expect(200);
    }

    let mut kafka = Client::new(cluster.place(leader).kafka, None);
    assert_eq!(kafka.read_committed(&pair.name, 0, 0).await.unwrap().1, 3);
}
