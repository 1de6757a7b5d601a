//! How transactions interact with compaction, retention, backups and administration commands such
//! as `pubsub inspect`.

use super::kafka::{ALL, COMMITTED, fetch, list};
use super::{CLUSTER, Log, MIXED, WAIT_MAX, offsets, record, settings};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::Transactor;
use rusqlite::{Connection, OpenFlags};
use serde_json::{Value, json};
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;

const EARLIEST: i64 = -2;

fn pubsub(cluster: &Cluster, arguments: &[&str]) -> String {
    exits_with(0, cluster, arguments)
}

fn exits_with(code: i32, cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = Command::new(binary("pubsub"));
    let done = command
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.urls().join(","))
        .output()
        .unwrap();
    assert_eq!(done.status.code(), Some(code), "{arguments:?}: {done:?}");
    String::from_utf8(done.stdout).unwrap()
}

impl Log {
    async fn write_key(&self, producer: &mut Transactor, key: &str, offset: i64) {
        let keyed = Record {
            key: Some(key.into()),
            ..record(offset)
        };
        assert_eq!(
            producer
                .produce(&self.topic.name, 0, &[keyed])
                .await
                .unwrap(),
            (0, offset)
        );
    }

    async fn await_records(&self, expected: &[u64]) {
        for via in self.cluster.ids() {
            eventually("the replica has these records", WAIT_MAX, async || {
                let page = Http::new()
                    .get(&self.topic.url(via, "records?from=0&local=true"))
                    .await?;
                ensure!(
                    page.status == 200 && offsets(&page.json()) == expected,
                    "{page}"
                );
                Ok(())
            })
            .await;
        }
    }

    fn admin_url(&self) -> String {
        format!("{}/admin/topics/{}", self.cluster.url(1), self.topic.name)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_committed_records_replace_others_also_on_a_replica_that_copies_the_compacted_log() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let log = Log::create(&cluster, "rf=3&owner_id=1").await;
    let mut producer = log.producer().await;
    let mut open = log.producer().await;
    for (key, offset, commits) in [
        ("a", 0, true),
        ("b", 2, true),
        ("a", 4, true),
        ("b", 6, false),
        ("c", 8, true),
    ] {
        log.write_key(&mut producer, key, offset).await;
        log.finish(&mut producer, commits, offset + 1).await;
    }
    log.write_key(&mut open, "a", 10).await;
    log.await_end(9).await;
    let compact = Content::json(json!({"compact": true}).to_string());
    Http::new()
        .send("PATCH", &log.admin_url(), compact)
        .await
        .unwrap()
        .expect(200);
    log.await_records(&[2, 4, 8]).await;
    let fetched = fetch(&mut log.leader().await, &log.topic.name, ALL)
        .await
        .unwrap();
    assert_eq!(
        (fetched.aborted, fetched.offsets),
        (Some(vec![]), vec![1, 2, 3, 4, 5, 7, 8, 9]),
        "markers stay"
    );

    log.finish(&mut open, false, 11).await;
    assert!(cluster.sigterm(2).await.unwrap().success());
    cluster.start_broker(2);
    cluster.wait_ready().await;
    log.topic.wait_isr(1, &[1, 2, 3]).await;
    cluster.kill9(3);
    cluster.wipe(3);
    log.topic.wait_isr(1, &[1, 2]).await;
    cluster.start_broker(3);
    // Wait only until broker 3 is back in the ISR, not until it is ready. Readiness also requires
    // that the broker has become a voter again, which this test does not need.
    log.topic.wait_isr(1, &[1, 2, 3]).await;
    log.await_records(&[2, 4, 8]).await;
    log.await_end(9).await;
    pubsub(&cluster, &["check", &log.topic.name]);
}

#[tokio::test(flavor = "multi_thread")]
async fn aborts_at_the_end_of_a_compacted_topic_leave_neither_records_nor_rows() {
    let single = Settings {
        brokers: 1,
        voters: vec![1],
        ..settings()
    };
    let cluster = Arc::new(Cluster::ready(single).await);
    let log = Log::create(&cluster, "rf=1").await;
    let mut producer = log.producer().await;
    log.write_key(&mut producer, "a", 0).await;
    log.finish(&mut producer, true, 1).await;

    // This many aborted batches make the broker request the feature level.
    for offset in 2..1_002 {
        log.write_key(&mut producer, "a", offset).await;
    }
    log.finish(&mut producer, false, 1_002).await;
    log.write_key(&mut producer, "a", 1_003).await;
    log.finish(&mut producer, false, 1_004).await;

    let changes = json!({"compact": true, "kafka_settings": {"delete.retention.ms": "1"}});
    let changes = Content::json(changes.to_string());
    let altered = Http::new().send("PATCH", &log.admin_url(), changes).await;
    altered.unwrap().expect(200);
    eventually("only the last marker is left", WAIT_MAX, async || {
        let fetched = fetch(&mut log.leader().await, &log.topic.name, ALL).await?;
        ensure!(fetched.offsets == [0, 1_004], "{fetched:?}");
        Ok(())
    })
    .await;

    let file = cluster.place(1).data.join("pubsub.sqlite");
    let sql = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    let count = "SELECT count(*) FROM transaction_batch";
    let rows: i64 = sql.query_row(count, [], |row| row.get(0)).unwrap();
    drop(sql);
    assert_eq!(rows, 2, "one for what was removed, and one for the marker");

    cluster.kill9(1);
    cluster.start_broker(1);
    cluster.wait_ready().await;
    log.await_end(1).await;
    log.await_records(&[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_deletes_a_log_that_has_only_aborted_records() {
    let log = Log::create(&*CLUSTER.get().await, "rf=3&retention_ms=1000").await;
    log.transact(&mut log.producer().await, 0..3, false).await;
    eventually("the log is empty", WAIT_MAX, async || {
        let start = list(
            &mut log.leader().await,
            &log.topic.name,
            COMMITTED,
            EARLIEST,
        )
        .await?;
        ensure!(start == 4, "it starts at {start}");
        Ok(())
    })
    .await;
    log.await_end(4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_empty_with_aborted_records_but_not_with_open_or_committed_ones() {
    let cluster = CLUSTER.get().await;
    for (commits, status) in [(false, 200), (true, 409)] {
        let log = Log::create(&cluster, "rf=3").await;
        let mut producer = log.producer().await;
        let url = format!("{}?if_empty=true", log.admin_url());
        log.write(&mut producer, 0..2).await;
        Http::new()
            .delete(&url)
            .await
            .unwrap()
            .expect_problem(409, "TOPIC_NOT_EMPTY");
        log.finish(&mut producer, commits, 2).await;
        Http::new().delete(&url).await.unwrap().expect(status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_committed_records_and_offsets_only() {
    let cluster = CLUSTER.get().await;
    let log = Log::mixed(&cluster, "rf=3").await;
    let mut producer = log.producer().await;
    let name = log.topic.name.as_str();
    let finished = unique("finished");
    let behind = unique("behind");
    log.topic
        .commit(1, &finished, "gone", 11)
        .await
        .unwrap()
        .expect(200);
    log.topic
        .commit(1, &behind, "gone", 2)
        .await
        .unwrap()
        .expect(200);
    log.write(&mut producer, 12..13).await;
    assert_eq!(
        producer.commit_offset(&behind, name, 0, 9).await.unwrap(),
        0
    );
    assert_eq!(log.in_batches(1, "export?from=0").await, MIXED);
    pubsub(&cluster, &["check", name]);

    let dir = TempDir::new().unwrap();
    let saved = dir.path().join("saved");
    // The open transaction makes the backup incomplete.
    exits_with(
        1,
        &cluster,
        &[
            "backup",
            saved.to_str().unwrap(),
            "--topic",
            name,
            "--wait-for=5s",
        ],
    );
    log.finish(&mut producer, false, 13).await;
    let other = Arc::new(Cluster::ready(settings()).await);
    let restore = ["restore", saved.to_str().unwrap(), "--allow-partial"];
    exits_with(1, &other, &restore);
    let restored = Log {
        topic: Topic::named(&other, name),
        cluster: other,
    };
    assert_eq!(restored.read(1, 100).await, MIXED);
    let fetched = fetch(&mut restored.leader().await, name, ALL)
        .await
        .unwrap();
    assert_eq!(
        (fetched.aborted, fetched.offsets),
        (Some(vec![]), vec![0, 1, 6, 7, 8])
    );
    for (group, committed) in [(&finished, 8), (&behind, 2)] {
        assert_eq!(
            restored.group(1, group).await["partitions"][0]["committed"],
            committed
        );
    }
    // Append a transaction, so that the log ends with a marker, and repeat the restore. Readers
    // never see markers, so this checks that the restore does not wait for the last offset to
    // become readable.
    restored
        .transact(&mut restored.producer().await, 9..10, true)
        .await;
    exits_with(1, &restored.cluster, &restore);
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_lists_no_markers_and_tells_which_records_are_committed() {
    let cluster = CLUSTER.get().await;
    let log = Log::mixed(&cluster, "rf=1&owner_id=1").await;
    log.write(&mut log.producer().await, 12..13).await;
    assert_eq!(log.topic.publish(1, 13).await, 13);
    let data = cluster.place(1).data;
    eventually("the high watermark is stored", WAIT_MAX, async || {
        let dump = pubsub(
            &cluster,
            &[
                "inspect",
                "--data",
                data.to_str().unwrap(),
                "--dump",
                "--topic",
                &log.topic.name,
            ],
        );
        let rows = dump
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let found: Value = rows
            .map(|row| json!([row["offset"], row["committed"]]))
            .collect();
        let expected = json!([
            [0, 1],
            [1, 1],
            [3, 0],
            [4, 0],
            [6, 1],
            [7, 1],
            [8, 1],
            [10, 0],
            [12, 0],
            [13, 1]
        ]);
        ensure!(found == expected, "{found}");
        Ok(())
    })
    .await;
}
