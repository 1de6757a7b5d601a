//! Tests of the key index's file: what it reveals about the keys, when it is rebuilt, and when it
//! shrinks.

use super::{TIMEOUT, alter, compacted, get, publish, value};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use rusqlite::{Connection, OpenFlags};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

const STORAGE_KEY: &str = "MTExMTExMTExMTExMTExMTExMTExMTExMTExMTExMTE=";
const NEXT_STORAGE_KEY: &str = "MjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjI=";
/// The number of keys in these tests. It is more than the key index writes in one SQLite
/// transaction.
const KEYS: usize = 5_000;

async fn one_broker(variables: &[(&str, &str)]) -> Arc<Cluster> {
    let environment = variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    Arc::new(
        Cluster::ready(Settings {
            brokers: 1,
            voters: vec![1],
            environment,
            ..Settings::default()
        })
        .await,
    )
}

fn file(cluster: &Cluster) -> PathBuf {
    cluster.place(1).data.join("key-index.sqlite")
}

/// Waits until the index file of broker 1 has `count` entries, and returns their hashes.
async fn await_entries(cluster: &Cluster, count: usize) -> BTreeSet<Vec<u8>> {
    eventually("the file has the entries", TIMEOUT, async || {
        let mut hashes: Vec<Vec<u8>> = Vec::new();
        if file(cluster).exists() {
            let sql = Connection::open_with_flags(file(cluster), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
            let mut select = sql.prepare("SELECT hash FROM entry")?;
            hashes = select
                .query_map([], |row| row.get(0))?
                .collect::<Result<_, _>>()?;
        }
        ensure!(hashes.len() == count, "it has {}", hashes.len());
        Ok(BTreeSet::from_iter(hashes))
    })
    .await
}

async fn fill(topic: &Topic, value: impl Fn(usize) -> Value) {
    let record = |number| json!({"key": format!("secret-key-{number}"), "value": value(number)});
    publish(
        topic,
        1,
        "",
        json!({"records": (0..KEYS).map(record).collect::<Vec<_>>()}),
    )
    .await;
}

async fn assert_found(topic: &Topic) {
    for number in (0..KEYS).step_by(499) {
        assert_eq!(
            value(topic, 1, &format!("secret-key-{number}")).await,
            number
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_reveals_no_encrypted_key_and_is_rebuilt_if_it_is_missing_corrupt_or_of_another_storage_key()
 {
    let _alone = alone().await;
    let cluster = one_broker(&[
        ("PUBSUB_STORAGE_KEY", STORAGE_KEY),
        ("PUBSUB_LOG", "info,pubsub_broker=debug"),
    ])
    .await;
    let topic = compacted(&cluster, "rf=1").await;
    fill(&topic, Value::from).await;
    let hashes = await_entries(&cluster, KEYS).await;
    assert_found(&topic).await;
    let metrics = Http::new()
        .get(&format!("{}/metrics", cluster.url(1)))
        .await
        .unwrap()
        .text();
    assert!(metrics.contains("pubsub_key_index_bytes") && !metrics.contains("secret-key"));
    publish(
        &topic,
        1,
        "",
        json!({"key": "secret-key-1", "value": "unsaved"}),
    )
    .await;
    cluster.kill9(1);
    for path in std::fs::read_dir(cluster.place(1).data)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        let bytes = std::fs::read(&path).unwrap_or_default();
        assert!(
            !String::from_utf8_lossy(&bytes).contains("secret-key"),
            "{}",
            path.display()
        );
    }

    cluster.start_broker(1);
    assert_found(&topic).await;
    assert_eq!(value(&topic, 1, "secret-key-1").await, "unsaved");
    assert!(!cluster.whole_log(1).contains("is rebuilt"));

    let faults: [&dyn Fn(); 4] = [
        &|| std::fs::remove_file(file(&cluster)).unwrap(),
        // Overwrite all but the first five pages of the index file. The file can still be opened,
        // so the broker detects the corruption only during a lookup.
        &|| {
            Connection::open(file(&cluster))
                .unwrap()
                .execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")
                .unwrap();
            let mut bytes = std::fs::read(file(&cluster)).unwrap();
            bytes[5 * 4_096..].fill(0xa5);
            std::fs::write(file(&cluster), bytes).unwrap();
        },
        &|| {
            let sql = Connection::open(file(&cluster)).unwrap();
            sql.execute("UPDATE entry SET record = record + 2", [])
                .unwrap();
        },
        // Make the index disagree with the log about the last leader epoch. To the broker, it looks
        // as if the indexed records had been truncated and replaced with other records.
        &|| {
            let sql = Connection::open(file(&cluster)).unwrap();
            sql.execute_batch("UPDATE log SET last_epoch = last_epoch + 1; DELETE FROM entry")
                .unwrap();
        },
    ];
    for fault in faults {
        cluster.kill9(1);
        fault();
        cluster.start_broker(1);
        assert_found(&topic).await;
        assert_eq!(await_entries(&cluster, KEYS).await, hashes);
    }

    cluster.kill9(1);
    cluster.set_environment(
        1,
        &[
            ("PUBSUB_STORAGE_KEY", NEXT_STORAGE_KEY),
            ("PUBSUB_STORAGE_KEYS_OLD", STORAGE_KEY),
        ],
    );
    cluster.start_broker(1);
    assert_found(&topic).await;
    assert!(
        await_entries(&cluster, KEYS).await.is_disjoint(&hashes),
        "the hashes depend on the storage key"
    );
    assert!(!cluster.whole_log(1).contains("secret-key"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_follows_compaction_retention_and_the_deletion_of_its_topic() {
    let cluster = one_broker(&[]).await;
    let topic = Topic::create(&cluster, 1, "lookup", "rf=1&wait=ready").await;
    fill(&topic, Value::from).await;
    get(&topic, 1, "secret-key-0")
        .await
        .expect_problem(409, "CONFLICT");
    assert!(!file(&cluster).exists());
    alter(&topic, json!({"compact": true})).await;
    assert_found(&topic).await;
    await_entries(&cluster, KEYS).await;

    alter(
        &topic,
        json!({"kafka_settings": {"delete.retention.ms": "1", "max.compaction.lag.ms": "1"}}),
    )
    .await;
    fill(&topic, |number| {
        if number < 10 {
            json!("left")
        } else {
            Value::Null
        }
    })
    .await;
    assert_eq!(value(&topic, 1, "secret-key-10").await, Value::Null);
    // Publish one more record, because compaction skips the newest batch.
    publish(&topic, 1, "", json!({"key": "last", "value": 1})).await;
    await_entries(&cluster, 11).await;
    assert_eq!(value(&topic, 1, "secret-key-9").await, "left");
    assert_eq!(value(&topic, 1, "secret-key-10").await, Value::Null);

    alter(&topic, json!({"retention_ms": 1})).await;
    await_entries(&cluster, 0).await;
    assert_eq!(value(&topic, 1, "secret-key-9").await, Value::Null);

    Http::new()
        .delete(&format!("{}/admin/topics/{}", cluster.url(1), topic.name))
        .await
        .unwrap()
        .expect(200);
    eventually("the file is deleted", TIMEOUT, async || {
        ensure!(!file(&cluster).exists());
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pubsub_history_is_complete_whatever_has_happened_to_its_index() {
    let _alone = alone().await;
    let cluster = one_broker(&[("PUBSUB_STORAGE_KEY", STORAGE_KEY)]).await;
    let topic = Topic::create(&cluster, 1, "history", "rf=1&index_keys=true&wait=ready").await;
    for round in 0..20 {
        fill(&topic, |_| round.into()).await;
    }

    let path = cluster.place(1).data.join("key-history.sqlite");
    let change = |sql| Connection::open(&path).unwrap().execute_batch(sql).unwrap();
    let next_keys = [
        ("PUBSUB_STORAGE_KEY", NEXT_STORAGE_KEY),
        ("PUBSUB_STORAGE_KEYS_OLD", STORAGE_KEY),
    ];
    let faults: [&dyn Fn(); 5] = [
        &|| (),
        &|| std::fs::remove_file(&path).unwrap(),
        &|| change("UPDATE entry SET postings = zeroblob(length(postings))"),
        &|| change("UPDATE log SET last_epoch = last_epoch + 1; DELETE FROM entry"),
        &|| cluster.set_environment(1, &next_keys),
    ];
    for fault in faults {
        eventually("the index is saved", 2 * TIMEOUT, async || {
            let sql = Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
            let intact = "SELECT 1 FROM entry WHERE postings != zeroblob(length(postings))";
            Ok(sql.query_row(intact, [], |_| Ok(()))?)
        })
        .await;
        cluster.kill9(1);
        fault();
        cluster.start_broker(1);
        cluster.wait_ready().await;

        let mut command = tokio::process::Command::new(binary("pubsub"));
        command.args(["history", &topic.name, "secret-key-7", "--last", "19"]);
        let output = command
            .env("PUBSUB_BROKERS", cluster.url(1))
            .output()
            .await
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            printed.lines().eq((1..20).map(|round| round.to_string())),
            "{output:?}"
        );
    }
}
