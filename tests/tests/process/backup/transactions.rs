//! A transaction that commits while a backup runs.

use super::{call, command, done, output, pubsub, records};
use crate::holding::Holding;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::json;

const TOPICS: [&str; 2] = ["debits", "credits"];

async fn transfer(producer: &mut Transactor, value: &str) {
    for topic in TOPICS {
        let produced = producer.produce(topic, 0, &[Record::of(value)]).await;
        assert_eq!(produced.unwrap().0, 0);
    }
    producer.commit().await.unwrap();
}

async fn values(cluster: &Cluster, topic: &str) -> String {
    let all = records(cluster, topic, 0).await;
    let values: Vec<_> = all.iter().flat_map(|it| it["value"].as_str()).collect();
    values.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_restored_whole_or_not_at_all() {
    let settings = || Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        ..Settings::default()
    };
    let (source, target) = tokio::join!(Cluster::ready(settings()), Cluster::ready(settings()));
    for name in TOPICS {
        let topic = json!({"name": name, "partitions": 1});
        call(&source, "POST /admin/topics?wait=ready", topic).await;
    }
    let producer = Transactor::init(source.place(1).kafka, "bank", Version::Two).await;
    let mut producer = producer.unwrap();
    transfer(&mut producer, "before").await;

    let reads = |topic: &str| format!("/topics/{topic}/export?partition=0&from=0");
    let held = reads("credits");
    let proxy = Holding::start(source.url(1), move |target| target == held).await;
    let dir = source.dir().join("backup").display().to_string();
    let mut backup = command(&proxy.url, &["backup", &dir]);
    let (saved, ()) = tokio::join!(output(&mut backup), async {
        proxy.await_held_after(1, &reads("debits")).await;
        transfer(&mut producer, "during").await;
        let plain = json!({"value": "plain"});
        call(&source, "POST /topics/credits/publish", plain).await;
        proxy.release();
    });
    done(&saved);

    done(&pubsub(&target, &["restore", &dir]).await);
    assert_eq!(values(&target, "debits").await, "before");
    assert_eq!(values(&target, "credits").await, "before plain");

    // The next backup reuses the chunk with the records that were left out.
    done(&pubsub(&source, &["backup", &dir]).await);
    done(&pubsub(&target, &["restore", &dir, "--topic=credits", "--as=later"]).await);
    assert_eq!(values(&target, "later").await, "before during plain");
}
