//! A backup during which a delayed record is delivered.

use super::pending::{CLUSTER, HOUR_MS, publish_at, pubsub};
use super::{all, wall_ms};
use crate::holding::Holding;
use pubsub_core::backup::cursor;
use pubsub_core::delay::partition_of;
use pubsub_core::ids::{TopicId, TopicPartition};
use pubsub_core::wire::admin::Partitioner;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Content, Http};
use serde_json::json;
use std::sync::Arc;
use tokio::process::Command;

const PARTITIONS: u32 = 6;

/// A topic with one partition, and a future partition whose delayed records a backup reads before
/// those of partition 0.
struct Layout {
    topic: Topic,
    new_partition: u32,
    /// The cursor at which the export of partition 0's delayed records begins.
    old_cursor: u64,
}

async fn layout(cluster: &Arc<Cluster>) -> Layout {
    // The random topic id decides where delayed records wait. Most ids fit.
    loop {
        let topic = Topic::create(cluster, 1, "moving", "rf=3&partitions=1").await;
        let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
        let mut described = Http::new().get(&url).await.unwrap().expect(200);
        let id: TopicId = serde_json::from_value(described["id"].take()).unwrap();

        let internal = |partition| {
            partition_of(TopicPartition {
                topic: id,
                partition,
            })
        };
        if let Some(new_partition) = (1..PARTITIONS).find(|it| internal(*it) < internal(0)) {
            return Layout {
                topic,
                new_partition,
                old_cursor: cursor(internal(0), 0),
            };
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_a_record_that_is_delivered_to_a_new_partition_while_it_runs() {
    let cluster = CLUSTER.get().await;
    let Layout {
        topic,
        new_partition,
        old_cursor,
    } = layout(&cluster).await;
    let key = (0_u32..)
        .map(|number| format!("k{number}"))
        .find(|key| Partitioner::Murmur2.partition(key.as_bytes(), PARTITIONS) == new_partition)
        .unwrap();
    let record = |value: &str| Content::json(json!({"key": key, "value": value}).to_string());

    // The second record makes the backup choose an end offset for the new partition.
    publish_at(&topic, 1, wall_ms() + 3_000, record("moved")).await;
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let more = Content::json(json!({"partitions": PARTITIONS}).to_string());
    let grown = Http::new().send("PATCH", &url, more).await;
    grown.unwrap().expect(200);
    publish_at(&topic, 1, wall_ms() + HOUR_MS, record("pending")).await;

    // The backup cannot see the first record until it has been delivered.
    let held = format!("/export/delayed?cursor={old_cursor}");
    let proxy = Holding::start(cluster.url(1), move |target| target == held).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup").display().to_string();
    let mut backup = Command::new(binary("pubsub"));
    backup
        .args(["backup", &path, "--topic", &topic.name])
        .args(["--brokers", &proxy.url])
        .kill_on_drop(true);
    let deliver = async {
        proxy.await_held_after(0, "").await;
        all(&topic, 1, PARTITIONS, 1).await;
        proxy.release();
    };
    let (output, ()) = tokio::join!(backup.output(), deliver);
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");

    let copy = Topic::named(&cluster, &unique("restored"));
    let restore = ["restore", &path, "--topic", &topic.name, "--as", &copy.name];
    pubsub(&cluster, &restore).await;
    assert_eq!(all(&copy, 1, PARTITIONS, 1).await[0].1.value, "moved");
}
