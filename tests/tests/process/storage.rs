//! Segments in running brokers: inspecting them, rotating their key, and reclaiming their disk
//! space.

use anyhow::ensure;
use pubsub_core::record::{BatchBuilder, Compression, ValueKind};
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(40);
const OLD_KEY: &str = "MTExMTExMTExMTExMTExMTExMTExMTExMTExMTExMTE=";
const NEW_KEY: &str = "MjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjI=";

async fn one_broker(more: &[(&str, &str)]) -> Arc<Cluster> {
    let variables = more.iter().copied().chain([SMALL_SEGMENTS]);
    let environment = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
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

/// Publishes 2,000 numbered records in 20 batches, and then one more record. Every second batch is
/// compressed.
async fn fill(topic: &Topic) {
    for round in 0..20 {
        let mut builder = BatchBuilder::new();
        for number in round * 100..round * 100 + 100 {
            let value = json!({"n": number, "padding": "x".repeat(100)}).to_string();
            builder.push(Some(b"key"), b"", ValueKind::Json, value.as_bytes());
        }
        let plain = builder
            .build(0, pubsub_core::ids::LeaderEpoch(0), 0)
            .unwrap();
        let batch = if round % 2 == 0 {
            plain
        } else {
            plain.compressed(Compression::Zstd).unwrap()
        };
        let content = Content::of(BATCH_MEDIA_TYPE, batch.bytes().to_vec());
        topic
            .post(1, "?partition=0", content)
            .await
            .unwrap()
            .expect(200);
    }
    topic.publish(1, "last \u{1b}[2J").await;
}

/// Returns the exit code and the output of `pubsub inspect`.
async fn inspect(data: &Path, key: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(["inspect", "--data"])
        .arg(data)
        .args(arguments)
        .env("PUBSUB_STORAGE_KEY", key);
    let output = command.kill_on_drop(true).output().await.unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_reads_all_files_of_a_running_or_stopped_broker() {
    let _alone = alone().await;
    let cluster = one_broker(&[]).await;
    let topic = Topic::create(&cluster, 1, "orders", "rf=1").await;
    let data = cluster.place(1).data;
    fill(&topic).await;
    assert!(std::fs::read_dir(data.join("segments")).unwrap().count() > 1);
    for is_stopped in [false, true] {
        if is_stopped {
            cluster.kill9(1);
        }
        let (_, listed) = inspect(&data, "", &["--topic", &topic.name, "-o", "json"]).await;
        assert_eq!(
            serde_json::from_str::<Value>(&listed).unwrap()[0]["records"],
            2_001
        );
        let (code, dump) = inspect(&data, "", &["--dump", "--topic", &topic.name]).await;
        let offsets = dump.lines().map(|line| {
            serde_json::from_str::<Value>(line).unwrap()["offset"]
                .as_u64()
                .unwrap()
        });
        assert_eq!(
            (code, offsets.collect::<Vec<_>>()),
            (Some(0), (0..2_001).collect())
        );
        let sum = "SELECT sum(json_extract(value, '$.n')), count(key) FROM v_records WHERE topic LIKE 'orders%'";
        assert_eq!(
            inspect(&data, "", &["--sql", sum]).await,
            (Some(0), "1999000\t2000\n".to_owned())
        );
        let text =
            "SELECT value ->> '$' FROM v_records WHERE topic LIKE 'orders%' AND offset = 2000";
        assert_eq!(
            inspect(&data, "", &["--sql", text]).await.1,
            "last \\u001b[2J\n"
        );
        let (code, verified) = inspect(&data, "", &["--verify"]).await;
        assert!(
            code == Some(0) && verified.contains("problems: 0"),
            "{verified}"
        );
    }
    for (arguments, cause) in [
        (
            &["--sql", "SELECT missing FROM v_records"][..],
            "no such column",
        ),
        (
            &["--sql", "DELETE FROM v_partitions"],
            "only statements that read",
        ),
        (&["--dump", "--topic", "other"], "no replica of topic other"),
    ] {
        let (code, output) = inspect(&data, "", arguments).await;
        assert!(code == Some(1) && output.contains(cause), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_key_can_be_removed_once_the_metric_no_longer_names_it() {
    let _alone = alone().await;
    let cluster = one_broker(&[("PUBSUB_STORAGE_KEY", OLD_KEY)]).await;
    let topic = Topic::create(&cluster, 1, "secret", "rf=1").await;
    let data = cluster.place(1).data;
    fill(&topic).await;
    let commit =
        Content::json(json!({"topic": topic.name, "group_id": "g", "offset": 1_999}).to_string());
    Http::new()
        .send("POST", &format!("{}/commit", cluster.url(1)), commit)
        .await
        .unwrap()
        .expect(200);
    assert_eq!(inspect(&data, "", &["--verify"]).await.0, Some(1));
    let old_id = inspect(&data, "", &["--sql", "SELECT key_id FROM v_keys"])
        .await
        .1;
    for old in [OLD_KEY, ""] {
        cluster.sigterm(1).await.unwrap();
        cluster.set_environment(
            1,
            &[
                ("PUBSUB_STORAGE_KEY", NEW_KEY),
                ("PUBSUB_STORAGE_KEYS_OLD", old),
            ],
        );
        cluster.start_broker(1);
        eventually("only the new key is in use", WAIT_MAX, async || {
            let metrics = Http::new()
                .get(&format!("{}/metrics", cluster.url(1)))
                .await?
                .text()
                .to_string();
            let keys: Vec<_> = metrics
                .lines()
                .filter(|line| line.starts_with("pubsub_store_key_bytes{"))
                .collect();
            ensure!(
                keys.len() == 1 && !keys[0].contains(old_id.trim()),
                "{keys:?}"
            );
            Ok(())
        })
        .await;
    }
    assert_eq!(inspect(&data, NEW_KEY, &["--verify"]).await.0, Some(0));
    eventually("the group continues where it was", WAIT_MAX, async || {
        let polled = topic
            .poll(1, "group_id=g&consumer_id=c&timeout_ms=2000")
            .await?;
        ensure!(
            polled.text().contains(r#""offset":2000"#) && !polled.text().contains(r#""offset":0"#),
            "{polled}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_and_deleting_a_topic_return_disk_space() {
    let _alone = alone().await;
    let cluster = one_broker(&[]).await;
    let segments = cluster.place(1).data.join("segments");
    let files_with_records = || -> std::io::Result<usize> {
        let contents = std::fs::read_dir(&segments)?
            .filter_map(|entry| std::fs::read(entry.ok()?.path()).ok());
        Ok(contents
            .filter(|content| String::from_utf8_lossy(content).contains("padding"))
            .count())
    };
    let retention = Content::json(json!({"retention_ms": 1_000}).to_string());
    for (method, content) in [("DELETE", Content::default()), ("PATCH", retention)] {
        let topic = Topic::create(&cluster, 1, "bulky", "rf=1").await;
        let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
        fill(&topic).await;
        assert!(files_with_records().unwrap() > 0);
        assert!(
            Http::new()
                .send(method, &url, content)
                .await
                .unwrap()
                .status
                < 300
        );
        eventually("the segments are deleted", WAIT_MAX, async || {
            let files = files_with_records()?;
            ensure!(files == 0, "{files} files after {method}");
            Ok(())
        })
        .await;
    }
}
