//! Compacted topics on real brokers: readers, groups, and a replica that is recreated.

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(30);

/// Publishes one record for each number in the range. The records cycle through three keys, so each
/// record supersedes the record that was published three positions earlier.
async fn publish(topic: &Topic, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let key = ["a", "b", "c"][usize::try_from(number % 3).unwrap()];
        let record = json!({"key": key, "value": number});
        topic
            .post(1 + number % 3, "", Content::json(record.to_string()))
            .await
            .unwrap()
            .expect(200);
    }
}

/// Returns the records in a broker's own replica.
async fn left(topic: &Topic, id: u32) -> anyhow::Result<Vec<(u64, Value)>> {
    let answer = Http::default()
        .get(&topic.url(id, "records?partition=0&from=0&max_records=1000"))
        .await?
        .json();
    ensure!(answer["replica_id"] == id, "{answer}");
    let records = answer["records"].as_array().into_iter().flatten();
    Ok(records
        .map(|at| (at["offset"].as_u64().unwrap(), at["value"].clone()))
        .collect())
}

/// Returns whether `left`, the records that remain in a log, show that the log was compacted. The
/// log must contain every record in `newest`, and only a few others. Some superseded records may
/// remain, because compaction runs again only after the log has doubled in size, and never
/// processes the newest batch.
fn is_compacted(left: &[(u64, Value)], newest: &[(u64, Value)]) -> bool {
    newest.iter().all(|record| left.contains(record)) && left.len() <= 2 * newest.len() + 1
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_record_of_each_key_is_left_on_every_replica_also_on_one_that_is_made_anew() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "compacted", "rf=3&compact=true").await;
    let first = json!({"key": "z", "value": "first"}).to_string();
    topic
        .post(1, "", Content::json(first))
        .await
        .unwrap()
        .expect(200);
    publish(&topic, 1..60).await;
    let newest = [
        (0, json!("first")),
        (57, json!(57)),
        (58, json!(58)),
        (59, json!(59)),
    ];
    for id in [1, 2, 3] {
        eventually("the newest are left", WAIT_MAX, async || {
            let left = left(&topic, id).await?;
            ensure!(is_compacted(&left, &newest), "{left:?} on broker {id}");
            Ok(())
        })
        .await;
    }
    // A committed offset stays valid even if compaction has removed its record. The consumer
    // continues with the next record that still exists.
    topic
        .commit(2, "readers", "one", 9)
        .await
        .unwrap()
        .expect(200);
    let polled = topic
        .poll(2, "group_id=readers&consumer_id=one")
        .await
        .unwrap()
        .expect(200);
    assert!(
        polled["records"][0]["offset"].as_u64() > Some(9),
        "{polled}"
    );
    assert_eq!(polled["next_offset"], json!(60), "{polled}");

    cluster.kill9(3);
    cluster.wipe(3);
    publish(&topic, 60..62).await;
    cluster.start_broker(3);
    topic.wait_isr(1, &[1, 2, 3]).await;
    publish(&topic, 62..90).await;
    let newest = [
        (0, json!("first")),
        (87, json!(87)),
        (88, json!(88)),
        (89, json!(89)),
    ];
    for id in [3, 1, 2] {
        eventually(
            "the newest are left, also on the new replica",
            WAIT_MAX,
            async || {
                let left = left(&topic, id).await?;
                ensure!(is_compacted(&left, &newest), "{left:?} on broker {id}");
                Ok(())
            },
        )
        .await;
    }
    pubsub(&cluster, &["check", &topic.name]);

    let dir = TempDir::new().unwrap();
    let saved = dir.path().join("saved");
    pubsub(&cluster, &["backup", saved.to_str().unwrap()]);
    let other = Arc::new(Cluster::ready(Settings::default()).await);
    pubsub(&other, &["restore", saved.to_str().unwrap()]);
    let restored = Topic::named(&other, &topic.name);
    let left = left(&restored, 1).await.unwrap();
    assert!(
        is_compacted(&left, &newest),
        "with the offsets that they had: {left:?}"
    );
    let polled = restored
        .poll(2, "group_id=readers&consumer_id=one")
        .await
        .unwrap()
        .expect(200);
    assert_eq!(polled["records"][0]["offset"], left[1].0, "{polled}");
}

fn pubsub(cluster: &Cluster, arguments: &[&str]) {
    let mut command = Command::new(binary("pubsub"));
    let done = command
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.urls().join(","))
        .output()
        .unwrap();
    assert!(done.status.success(), "{arguments:?}: {done:?}");
}
