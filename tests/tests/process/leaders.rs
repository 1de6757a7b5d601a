//! Planned changes of leaders under load: a restart, the return of leadership, and an election fail no publish.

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
use pubsub_tests::workload::Stop;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const PARTITIONS: i32 = 300;
/// Each request spans many partitions, so that every group of leader changes meets publishes in flight.
const RECORDS_PER_REQUEST: u64 = 30;
const DEADLINE: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_return_after_a_restart_and_no_publish_fails() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings { kafka: true, ..Settings::default() }).await);
    let query = format!("partitions={PARTITIONS}&replication_factor=3");
    let topic = Topic::create(&cluster, 3, "leaders", &query).await;
    await_balance(&cluster, &topic).await;
    let stop = Stop::default();

    let changes = async {
        assert!(cluster.sigterm(1).await.unwrap().success());
        let without = partitions(&cluster, &topic, 3).await.unwrap();
        assert!(without.iter().all(|partition| partition.leader.is_some_and(|leader| leader.0 != 1)));
        cluster.start_broker(1);
        await_balance(&cluster, &topic).await;
        let elect = format!("{}/admin/topics/{}/elect?broker_id=1", cluster.url(3), topic.name);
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
    assert!(acknowledged.iter().all(|count| *count > 0), "{acknowledged:?}");
    eventually("exactly the acknowledged records are stored", DEADLINE, async || {
        let found = partitions(&cluster, &topic, 1).await?;
        let stored: u64 = found.iter().filter_map(|partition| partition.high_watermark).sum();
        ensure!(stored == acknowledged.iter().sum::<u64>(), "{stored} of {acknowledged:?}");
        Ok(())
    })
    .await;
}

async fn partitions(cluster: &Cluster, topic: &Topic, via: u32) -> anyhow::Result<Vec<PartitionDescription>> {
    let answer = Http::new().get(&format!("{}/admin/topics/{}", cluster.url(via), topic.name)).await?;
    ensure!(answer.status == 200, "{answer}");
    Ok(serde_json::from_value::<TopicDescription>(answer.json())?.partitions)
}

async fn await_balance(cluster: &Cluster, topic: &Topic) {
    eventually("the preferred replicas lead", DEADLINE, async || {
        let found = partitions(cluster, topic, 3).await?;
        let away = found.iter().filter(|partition| partition.leader != Some(partition.replicas[0])).count();
        ensure!(away == 0, "{away} partitions have another leader");
        Ok(())
    })
    .await;
}

/// Publishes to local and remote leaders, without a producer id or retries. Returns the number of records.
async fn publish_http(topic: &Topic, via: u32, stop: &Stop) -> u64 {
    let mut published = 0;
    while !stop.stopped() {
        let keys = published..published + RECORDS_PER_REQUEST;
        let records: Vec<_> = keys.map(|key| json!({"key": key.to_string(), "value": key})).collect();
        let body = Content::json(json!({"records": records}).to_string());
        topic.post(via, "", body).await.unwrap().expect(200);
        published += RECORDS_PER_REQUEST;
    }
    published
}

/// Publishes to all partitions at one broker, and returns the number of accepted records. The only permitted error is the one
/// that stores nothing and sends a Kafka client to the leader.
async fn publish_kafka(cluster: &Cluster, topic: &Topic, via: u32, stop: &Stop) -> u64 {
    let mut connection = Connection::open(cluster.place(via).kafka).await.unwrap();
    let batch = encode(&[Record::of("value")], None);
    let (mut partitions, mut published) = ((0..PARTITIONS).cycle(), 0);
    while !stop.stopped() {
        for _ in 0..RECORDS_PER_REQUEST {
            connection.send_produce(&topic.name, partitions.next().unwrap(), -1, &batch).await.unwrap();
        }
        for _ in 0..RECORDS_PER_REQUEST {
            let (code, _) = connection.produced().await.unwrap();
            assert!(code == 0 || code == Code::NotLeaderOrFollower as i16, "Kafka error {code}");
            published += u64::from(code == 0);
        }
    }
    published
}
