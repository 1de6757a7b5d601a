//! Tests of planned leader changes under load. No publish may fail while a broker restarts, while
//! leadership moves back to that broker, or during a requested election.

use anyhow::ensure;
use pubsub_core::kafka::Code;
use pubsub_core::wire::admin::{PartitionDescription, TopicDescription};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, encode};
use pubsub_tests::simulation::{self, Command, Link};
use pubsub_tests::workload::Stop;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const PARTITIONS: i32 = 300;
/// The number of records in one publish request. The records are spread over many partitions, so
/// that whenever some partitions change their leader, a publish to one of them is in flight.
const RECORDS_PER_REQUEST: u64 = 30;
const DEADLINE: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_return_after_a_restart_and_no_publish_fails() {
    let _alone = alone().await;
    let cluster = Arc::new(
        Cluster::ready(Settings {
            kafka: true,
            ..Settings::default()
        })
        .await,
    );
    let query = format!("partitions={PARTITIONS}&replication_factor=3");
    let topic = Topic::create(&cluster, 3, "leaders", &query).await;
    await_balance(&cluster, &topic).await;
    // Unlike HTTP, the Kafka port does not wait for a topic that its broker has not heard of yet.
    topic.leader().await;
    let stop = Stop::default();

    let changes = async {
        assert!(cluster.sigterm(1).await.unwrap().success());
        let without = partitions(&cluster, &topic, 3).await.unwrap();
        assert!(
            without
                .iter()
                .all(|partition| partition.leader.is_some_and(|leader| leader.0 != 1))
        );
        cluster.start_broker(1);
        await_balance(&cluster, &topic).await;
        let elect = format!(
            "{}/admin/topics/{}/elect?broker_id=1",
            cluster.url(3),
            topic.name
        );
        Http::new().post(&elect).await.unwrap().expect(200);
        stop.stop();
    };
    let ((), http_2, http_3, kafka_2, kafka_3) = tokio::join!(
        changes,
        publish_http(&topic, 2, &stop),
        publish_http(&topic, 3, &stop),
        publish_kafka(&cluster, &topic, 2, &stop),
        publish_kafka(&cluster, &topic, 3, &stop),
    );

    let acknowledged = [http_2, http_3, kafka_2, kafka_3];
    assert!(
        acknowledged.iter().all(|count| *count > 0),
        "{acknowledged:?}"
    );
    eventually(
        "exactly the acknowledged records are stored",
        DEADLINE,
        async || {
            let found = partitions(&cluster, &topic, 1).await?;
            let stored: u64 = found
                .iter()
                .filter_map(|partition| partition.high_watermark)
                .sum();
            ensure!(
                stored == acknowledged.iter().sum::<u64>(),
                "{stored} of {acknowledged:?}"
            );
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_publish_fails_at_a_broker_that_learns_of_a_stop_late() {
    if !simulation::is_active() {
        return eprintln!("skipped outside the simulation");
    }
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 2, "late", "rf=3&owner_id=1&wait=ready").await;
    topic.publish(2, "opens the link").await;
    for (from, to, ms) in [(3, 2, 60), (2, 1, 20)] {
        let [from, to] = [from, to].map(|id| cluster.place(id).machine());
        let link = Link {
            delay: Duration::from_millis(ms),
            ..Link::default()
        };
        simulation::send(&Command::Link(from, to, link));
    }

    let publish_at = async |ms| {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        topic.publish(2, ms).await
    };
    let publishes = futures::future::join_all((0..500).step_by(5).map(publish_at));
    let (status, mut offsets) = tokio::join!(cluster.sigterm(1), publishes);

    assert!(status.unwrap().success());
    offsets.sort_unstable();
    assert_eq!(offsets, Vec::from_iter(1..=100));
}

async fn partitions(
    cluster: &Cluster,
    topic: &Topic,
    via: u32,
) -> anyhow::Result<Vec<PartitionDescription>> {
    let answer = Http::new()
        .get(&format!("{}/admin/topics/{}", cluster.url(via), topic.name))
        .await?;
    ensure!(answer.status == 200, "{answer}");
    Ok(serde_json::from_value::<TopicDescription>(answer.json())?.partitions)
}

async fn await_balance(cluster: &Cluster, topic: &Topic) {
    eventually("the preferred replicas lead", DEADLINE, async || {
        let found = partitions(cluster, topic, 3).await?;
        let away = found
            .iter()
            .filter(|partition| partition.leader != Some(partition.replicas[0]))
            .count();
        ensure!(away == 0, "{away} partitions have another leader");
        Ok(())
    })
    .await;
}

/// Publishes over HTTP through broker `via` until `stop` is signaled, and returns the number of
/// published records. That broker leads only some of the target partitions. Requests have no
/// producer id and are not retried, so any error fails the test.
async fn publish_http(topic: &Topic, via: u32, stop: &Stop) -> u64 {
    let mut published = 0;
    while !stop.stopped() {
        let keys = published..published + RECORDS_PER_REQUEST;
        let records: Vec<_> = keys
            .map(|key| json!({"key": key.to_string(), "value": key}))
            .collect();
        let body = Content::json(json!({"records": records}).to_string());
        topic.post(via, "", body).await.unwrap().expect(200);
        published += RECORDS_PER_REQUEST;
    }
    published
}

/// Sends Kafka produce requests for all partitions to broker `via`, and returns the number of
/// accepted records. The only permitted error is "not leader". That error means that nothing was
/// stored, and a real Kafka client would resend the records to the leader.
async fn publish_kafka(cluster: &Cluster, topic: &Topic, via: u32, stop: &Stop) -> u64 {
    let mut connection = Connection::open(cluster.place(via).kafka).await.unwrap();
    let batch = encode(&[Record::of("value")], None);
    let mut partitions = (0..PARTITIONS).cycle();
    let mut published = 0;
    while !stop.stopped() {
        for _ in 0..RECORDS_PER_REQUEST {
            connection
                .send_produce(&topic.name, partitions.next().unwrap(), -1, &batch)
                .await
                .unwrap();
        }
        for _ in 0..RECORDS_PER_REQUEST {
            let (code, _) = connection.produced().await.unwrap();
            assert!(
                code == 0 || code == Code::NotLeaderOrFollower as i16,
                "Kafka error {code}"
            );
            published += u64::from(code == 0);
        }
    }
    published
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_change_of_coordinator_reserves_no_job_that_no_worker_receives() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "jobs", "rf=3").await;
    let http = Http::new();
    let stop = Stop::default();
    let url = cluster.url(1);
    let group = "workers";
    topic.publish_many(1, (0..900).map(Into::into)).await;
    let settings =
        Content::json(json!({"topic": topic.name, "ack_wait_ms": 3_600_000}).to_string());
    http.send("PATCH", &format!("{url}/groups/{group}"), settings)
        .await
        .unwrap()
        .expect(200);
    Topic::named(&cluster, "__groups")
        .wait_isr(1, &[1, 2, 3])
        .await;
    let take = async {
        let request = json!({"topic": topic.name, "group_id": group, "max_records": 1});
        let mut received = 0;
        while !stop.stopped() {
            let taken = http
                .post_json(&format!("{url}/take"), &request)
                .await
                .unwrap()
                .expect(200);
            received += taken["records"].as_array().unwrap().len();
        }
        received
    };
    let elect = async {
        let partition = pubsub_core::wire::client::partition_of_key(
            group.as_bytes(),
            pubsub_core::limits::GROUP_PARTITIONS,
        );
        for broker in [1, 2, 3].repeat(5) {
            let elect = format!(
                "{url}/admin/topics/__groups/elect?partition={partition}&broker_id={broker}"
            );
            eventually("the coordinator moves", DEADLINE, async || {
                let response = http.post(&elect).await?;
                ensure!(response.status == 200, "{}", response.text());
                Ok(())
            })
            .await;
            http.get(&format!("{url}/groups/{group}"))
                .await
                .unwrap()
                .expect(200);
        }
        stop.stop();
    };
    let (received, ()) = tokio::join!(take, elect);
    let described = http
        .get(&format!("{url}/groups/{group}"))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(described["work"][0]["out"], received);
}
