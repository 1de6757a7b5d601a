//! Tests of backups and restores that partly fail or are interrupted, and of backups in the
//! original (oldest) backup format.

use super::{call, command, done, failed, output, pubsub, records, request};
use crate::holding::Holding;
use anyhow::ensure;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::record::{Batch, BatchBuilder, ValueKind};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

static CLUSTER: Shared = Shared::new(Settings::default);

const YEAR_2020_MS: i64 = 1_600_000_000_000;
const WAIT_MAX: Duration = Duration::from_secs(40);

fn batch(offset: u64, kind: ValueKind, value: &[u8]) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(None, b"", kind, value);
    builder
        .build(offset, LeaderEpoch(1), YEAR_2020_MS + offset.cast_signed())
        .unwrap()
}

/// Writes a backup in the original (oldest) backup format. Each topic has one partition, and
/// retains records for a day.
fn write_backup(dir: &Path, topics: &[(&str, Vec<Batch>)]) {
    let topics = topics.iter().map(|(name, batches)| {
        let bytes: Vec<u8> = batches.iter().flat_map(|batch| batch.bytes().to_vec()).collect();
        std::fs::write(dir.join(name), &bytes).unwrap();
        let sha256: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
        let start = batches[0].base_offset();
        let end = batches.last().unwrap().end_offset();
        json!({
            "name": name, "id": "00000000-0000-0000-0000-000000000001", "partitions": 1,
            "config": {"replication_factor": 3, "min_isr": 2, "retention_ms": 86_400_000},
            "logs": [{"partition": 0, "file": name, "at": "", "start": start, "end": end, "bytes": bytes.len(), "sha256": sha256}],
        })
    });
    let topics: Vec<_> = topics.collect();
    let manifest =
        json!({"version": 1, "started": "", "finished": "", "topics": topics, "groups": []});
    std::fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_names_its_topic_and_the_other_topics_are_restored() {
    let cluster = CLUSTER.get().await;
    let [corrupt, foreign, good] = ["a-corrupt", "b-foreign", "c-good"].map(unique);
    let one = |offset| vec![batch(offset, ValueKind::Bytes, &vec![7; 1_048_900])];
    let dir = TempDir::new().unwrap();
    write_backup(
        dir.path(),
        &[
            (&corrupt, one(0)),
            (&foreign, one(5)),
            (&good, one(5_000_000_000)),
        ],
    );
    std::fs::write(dir.path().join(&corrupt), "changed").unwrap();
    call(
        &cluster,
        "POST /admin/topics?wait=ready",
        json!({"name": foreign}),
    )
    .await;
    call(
        &cluster,
        &format!("POST /topics/{foreign}/publish"),
        json!({"value": "mine"}),
    )
    .await;

    let errors = failed(
        &pubsub(&cluster, &["restore", dir.path().to_str().unwrap(), "-q"]).await,
        1,
    );
    assert!(
        errors.contains(&format!("topic {corrupt}: "))
            && errors.contains(&format!("topic {foreign}: ")),
        "{errors}"
    );
    assert_eq!(records(&cluster, &foreign, 0).await[0]["value"], "mine");

    // Wait until the retention task has run at least once since the restore. To detect that,
    // publish a record to a new topic with a short retention time, and wait until the record is
    // deleted.
    let later = Topic::create(&cluster, 1, "later", "rf=3&retention_ms=2000").await;
    later.publish(1, "expires").await;
    eventually("retention has run", WAIT_MAX, async || {
        ensure!(
            records(&cluster, &later.name, 0).await.is_empty(),
            "not yet"
        );
        Ok(())
    })
    .await;
    let restored = records(&cluster, &good, 0).await;
    let restored: Vec<_> = restored
        .iter()
        .map(|record| (record["offset"].as_i64(), record["ts_ms"].as_i64()))
        .collect();
    assert_eq!(
        restored,
        [(Some(5_000_000_000), Some(YEAR_2020_MS + 5_000_000_000))],
        "retention counts from the restore"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_survives_being_killed_and_losing_its_leader_and_stores_nothing_twice() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let batches: Vec<_> = (100..6_100)
        .map(|offset| batch(offset, ValueKind::Bytes, &[offset as u8; 2_000]))
        .collect();
    let dir = TempDir::new().unwrap();
    let copy = TempDir::new().unwrap();
    write_backup(dir.path(), &[("long", batches.clone())]);
    let restore = ["restore", dir.path().to_str().unwrap(), "-q"];
    let passed = async |offset: u64| {
        eventually("the restore makes progress", WAIT_MAX, async || {
            let partition = &request(&cluster, 1, "GET /replicas/long", &Value::Null)
                .await
                .json()["partitions"][0];
            let end = partition["log_end"].as_u64().filter(|end| *end > offset);
            end.ok_or_else(|| anyhow::anyhow!("{partition}"))
        })
        .await
    };
    let mut first = command(&cluster.urls().join(","), &restore)
        .spawn()
        .unwrap();
    let reached = passed(100).await;
    first.kill().await.unwrap();
    let leader = Topic::named(&cluster, "long").leader().await;
    let (resumed, ()) = tokio::join!(pubsub(&cluster, &restore), async {
        passed(reached.min(6_099)).await;
        cluster.kill9(leader);
    });
    done(&resumed);

    let manifest = done(
        &pubsub(
            &cluster,
            &["backup", copy.path().to_str().unwrap(), "-q", "-o", "json"],
        )
        .await,
    );
    let log = &manifest["topics"][0]["logs"][0];
    assert_eq!(
        (&log["start"], &log["end"], &log["records"]),
        (&json!(100), &json!(6_100), &json!(6_000))
    );
    let chunks = log["chunks"].as_array().unwrap().iter();
    let objects = chunks.map(|it| {
        copy.path()
            .join("data")
            .join(it["object"].as_str().unwrap())
    });
    let mut bytes = bytes::Bytes::from_iter(objects.flat_map(|it| std::fs::read(it).unwrap()));
    for saved in &batches {
        let restored = Batch::decode(bytes.split_to(saved.bytes().len())).unwrap();
        assert!(restored.records().eq(saved.records()), "{saved:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_intact_batches_of_a_corrupt_file_from_before_0_6_0_are_restored() {
    let cluster = CLUSTER.get().await;
    let name = unique("salvaged");
    let batches = (0..3).map(|offset| batch(offset, ValueKind::Bytes, &[7; 1_000]));
    let dir = TempDir::new().unwrap();
    write_backup(dir.path(), &[(&name, batches.collect())]);
    let mut content = std::fs::read(dir.path().join(&name)).unwrap();
    content[1_500] ^= 1;
    std::fs::write(dir.path().join(&name), content).unwrap();

    let saved = dir.path().to_str().unwrap();
    let partial = pubsub(&cluster, &["restore", saved, "--allow-partial"]).await;
    assert!(failed(&partial, 1).contains("records at offsets 1 to 1"));
    let restored = records(&cluster, &name, 0).await;
    let offsets: Vec<_> = restored.iter().map(|it| it["offset"].clone()).collect();
    assert_eq!(offsets, [0, 2]);

    let added = pubsub(&cluster, &["backup", saved]).await;
    assert!(failed(&added, 2).contains("holds other files"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_topic_that_is_created_during_a_backup_is_saved() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "jobs", "rf=3").await;
    topic.publish(1, "fails").await;
    let dead = format!("{}.dead", topic.name);
    let dir = TempDir::new().unwrap();
    let proxy = Holding::start(cluster.url(1), |it| it.starts_with("/export/progress")).await;
    let arguments = ["backup", dir.path().to_str().unwrap(), "-o", "json"];
    let mut backup = command(&proxy.url, &arguments);

    let (saved, ()) = tokio::join!(output(backup.args(["--topic", &topic.name])), async {
        proxy.await_held_after(0, "").await;
        let mut queue = json!({"topic": topic.name, "group_id": "workers"});
        let taken = call(&cluster, "POST /take", queue.clone()).await;
        queue["dead"] = json!([taken["records"][0]["receipt"]]);
        call(&cluster, "POST /ack", queue).await;
        let take = json!({"topic": dead, "group_id": "workers", "timeout_ms": 25_000});
        let letter = call(&cluster, "POST /take", take).await;
        assert_eq!(letter["records"][0]["value"], "fails");
        proxy.release();
    });

    let saved = done(&saved)["topics"][1].take();
    assert_eq!(
        (&saved["name"], &saved["logs"][0]["records"]),
        (&json!(dead), &json!(1))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_can_neither_corrupt_responses_nor_delete_records_nor_exhaust_the_offsets() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "kept", "rf=3").await;
    let far = Topic::create(&cluster, 1, "far", "rf=3").await;
    let import = async |topic: &Topic, query: &str, body: &[u8]| {
        let content = Content::of("application/vnd.pubsub.batch", body);
        Http::new()
            .send("POST", &topic.url(2, &format!("import?{query}")), content)
            .await
            .unwrap()
    };
    let forged = batch(0, ValueKind::Json, br#"1},{"offset":1,"value":2"#);
    import(&topic, "from=0", forged.bytes())
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    topic.publish(1, "stays").await;
    import(&topic, "from=0", batch(0, ValueKind::Json, b"1").bytes())
        .await
        .expect_problem(412, "UNEXPECTED_END");
    import(&topic, "from=1&end=9", b"").await.expect(200);
    assert_eq!(records(&cluster, &topic.name, 0).await[0]["value"], "stays");

    import(&far, &format!("end={}", 1_u64 << 40), b"")
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    import(&far, &format!("end={}", (1_u64 << 40) - 2), b"")
        .await
        .expect(200);
    assert_eq!(far.publish(1, "last").await, (1 << 40) - 2);
    far.post(1, "", Content::json(r#"{"value":1}"#))
        .await
        .unwrap()
        .expect_problem(507, "STORAGE_FULL");
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.check_alive(id).unwrap());
}

#[tokio::test]
async fn a_url_is_refused_and_creates_no_directory() {
    let cluster = CLUSTER.get().await;
    let dir = TempDir::new().unwrap();
    for name in ["backup", "restore"] {
        let refused =
            output(command(&cluster.url(1), &[name, "ftp://b/x"]).current_dir(dir.path())).await;
        assert!(failed(&refused, 2).contains("ftp:// URLs are not supported"));
        let mistyped =
            output(command(&cluster.url(1), &[name, "s3:/b/x"]).current_dir(dir.path())).await;
        assert!(failed(&mistyped, 2).contains("invalid bucket name"));
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
