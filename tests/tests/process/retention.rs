//! Tests of retention with real processes and files. The log start must advance on every replica,
//! and the files must stay small.
//!
//! The environment variable `RETENTION_MIB` (default 1) sets the test topic's retention limit in
//! MiB. The test publishes ten times that much data.

use anyhow::ensure;
use pubsub_core::record::{BatchBuilder, ValueKind};
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(Settings::default);
const MIB: u64 = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A batch of about 100 KiB: 100 records of 1,000 bytes.
fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for _ in 0..100 {
        builder.push(None, b"", ValueKind::Bytes, &[b'x'; 1_000]);
    }
    builder
        .build(0, Default::default(), 0)
        .unwrap()
        .bytes()
        .to_vec()
}

async fn fill(topic: &Topic, via: u32, bytes: u64) {
    let batch = batch();
    for _ in 0..bytes / u64::try_from(batch.len()).unwrap() {
        let content = Content::of(BATCH_MEDIA_TYPE, batch.clone());
        topic.post(via, "", content).await.unwrap().expect(200);
    }
}

/// Returns where the log of partition 0 starts and ends on a broker.
async fn bounds(topic: &Topic, id: u32) -> anyhow::Result<(u64, u64)> {
    let seen = topic.replicas(id).await?;
    let of = |name: &str| seen["partitions"][0][name].as_u64();
    let start = of("log_start");
    let end = of("log_end");
    start
        .zip(end)
        .ok_or_else(|| anyhow::anyhow!("no bounds in {seen}"))
}

fn file_size(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |file| file.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_bounded_in_bytes_keeps_the_newest_and_files_stay_small() {
    let bound = MIB
        * std::env::var("RETENTION_MIB")
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(1);
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(
        &cluster,
        1,
        "bounded",
        &format!("rf=3&retention_bytes={bound}"),
    )
    .await;
    fill(&topic, 1, 10 * bound + bound / 4).await;
    let size = u64::try_from(batch().len()).unwrap();
    let bytes = |start: u64, end: u64| (end - start) / 100 * size;
    for id in [1, 2, 3] {
        let (start, end) = eventually("the log starts later", WAIT_MAX, async || {
            let (start, end) = bounds(&topic, id).await?;
            ensure!(bytes(start, end) <= bound, "{start}..{end} are kept");
            Ok((start, end))
        })
        .await;
        // Retention must not delete more than necessary: one more batch would exceed the size
        // limit.
        assert!(
            bytes(start, end) + size > bound,
            "{start}..{end} on broker {id}"
        );
    }
    let first = topic
        .poll(2, "from_offset=0&max_records=1&timeout_ms=2000")
        .await
        .unwrap()
        .expect(200);
    let start = first["records"][0]["offset"].as_u64().unwrap();
    assert!(
        start > 0,
        "reading from the beginning begins at the log start: {first}"
    );
    for id in [1, 2, 3] {
        let data = cluster.place(id).data;
        let file = file_size(&data.join("pubsub.sqlite"));
        let wal = file_size(&data.join("pubsub.sqlite-wal"));
        eprintln!(
            "broker {id}: {} MiB published, file {} MiB, write-ahead log {} MiB",
            10 * bound / MIB,
            file / MIB,
            wal / MIB
        );
        assert!(
            file <= 3 * bound.max(8 * MIB),
            "{file} bytes on broker {id}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_go_once_they_are_too_old_and_offsets_go_on() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("aged"), "rf=3&retention_ms=1500").await;
    for value in 0..5 {
        topic.publish(1, value).await;
    }
    for id in [1, 2, 3] {
        eventually("everything is too old", WAIT_MAX, async || {
            let bounds = bounds(&topic, id).await?;
            ensure!(bounds == (5, 5), "{bounds:?} on broker {id}");
            Ok(())
        })
        .await;
    }
    assert_eq!(topic.publish(2, "later").await, 5);
    let url = format!("{}/admin/topics/{}", cluster.url(1), topic.name);
    let kept = Content::json(json!({"retention_ms": null}).to_string());
    Http::new()
        .send("PATCH", &url, kept)
        .await
        .unwrap()
        .expect(200);
    let offset = topic.publish(3, "for ever").await;
    assert_eq!(offset, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_away_for_longer_than_records_are_kept_starts_over() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(
        &cluster,
        1,
        "away",
        &format!("rf=3&min_isr=2&retention_bytes={MIB}"),
    )
    .await;
    fill(&topic, 1, MIB / 2).await;
    let leader = topic.leader().await;
    let away = [1, 2, 3]
        .into_iter()
        .find(|id| *id != leader && *id != 3)
        .unwrap_or(1);
    let others: Vec<u32> = cluster.others(away);
    let (_, before) = bounds(&topic, away).await.unwrap();
    cluster.kill9(away);
    topic.wait_isr(others[0], &others).await;
    fill(&topic, others[0], 4 * MIB).await;
    eventually(
        "all that the replica had is deleted",
        WAIT_MAX,
        async || {
            let (start, _) = bounds(&topic, topic.leader_among(&others).await).await?;
            ensure!(start > before, "the log starts at {start}, it had {before}");
            Ok(())
        },
    )
    .await;
    cluster.start_broker(away);
    topic.wait_isr(others[0], &[1, 2, 3]).await;
    eventually("it has what the others have", WAIT_MAX, async || {
        let theirs = bounds(&topic, others[0]).await?;
        let mine = bounds(&topic, away).await?;
        ensure!(theirs == mine, "{mine:?}, the others {theirs:?}");
        let (records, _) = topic.local(away, mine.0).await?;
        ensure!(
            u64::try_from(records.len())? == mine.1 - mine.0,
            "{} records",
            records.len()
        );
        Ok(())
    })
    .await;
}

/// Sends an operation such as `POST /take` to broker 1, and checks the status of the response.
async fn call(cluster: &Cluster, operation: &str, body: Value, status: u16) -> Value {
    let (method, path) = operation.split_once(' ').unwrap();
    let url = format!("{}{path}", cluster.url(1));
    let content = Content::json(body.to_string());
    let response = Http::new().send(method, &url, content).await.unwrap();
    response.expect(status)
}

/// Waits until every replica's log start has reached `start`, and checks that it went no further.
async fn await_start(topic: &Topic, start: u64) {
    for id in [1, 2, 3] {
        let found = eventually("finished records are deleted", WAIT_MAX, async || {
            let (found, _) = bounds(topic, id).await?;
            ensure!(found >= start, "the log starts at {found} on broker {id}");
            Ok(found)
        })
        .await;
        assert_eq!(found, start, "on broker {id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_records_are_deleted_once_every_retention_group_has_finished_them() {
    let cluster = CLUSTER.get().await;
    let (readers, workers) = (unique("readers"), unique("workers"));
    let settings = format!("rf=3&retention_ms=1&retention_groups={readers},{workers}");
    let topic = Topic::create(&cluster, 1, &unique("finished"), &settings).await;
    let name = &topic.name;
    let records = json!({"records": [{"value": 0}, {"value": 1}, {"value": 2}, {"value": 3}]});
    call(
        &cluster,
        &format!("POST /topics/{name}/publish"),
        records,
        200,
    )
    .await;

    let commit = |offset: u64| json!({"topic": name, "group_id": readers, "offset": offset});
    call(&cluster, "POST /commit", commit(2), 200).await;

    let alter = format!("PATCH /admin/topics/{name}");
    let groups = json!({"retention_groups": [readers, workers]});
    let warnings = call(&cluster, &alter, groups, 200).await["warnings"].to_string();
    let missing = format!("{workers} does not exist");
    assert!(warnings.contains(&missing), "{warnings}");
    assert!(!warnings.contains(&readers), "{warnings}");
    call(&cluster, &alter, json!({"compact": true}), 422).await;

    let take = json!({"topic": name, "group_id": workers, "max_records": 4, "timeout_ms": 15_000});
    let jobs = call(&cluster, "POST /take", take, 200).await["records"].clone();
    let ack = |offsets: &[usize]| {
        let receipts: Vec<_> = offsets.iter().map(|at| &jobs[*at]["receipt"]).collect();
        json!({"topic": name, "group_id": workers, "done": receipts})
    };

    // The queue's first unfinished job is the limit, and then the other group's offset.
    call(&cluster, "POST /ack", ack(&[0, 2, 3]), 200).await;
    await_start(&topic, 1).await;
    call(&cluster, "POST /ack", ack(&[1]), 200).await;
    await_start(&topic, 3).await;

    call(&cluster, &alter, json!({"retention_groups": null}), 200).await;
    await_start(&topic, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retention_group_deletes_nothing_that_the_topic_would_have_kept() {
    const MONTH_MS: u64 = 30 * 86_400_000;
    let cluster = CLUSTER.get().await;
    let group = unique("readers");
    let finished = async |settings: &str, mut change: Value| {
        let topic = Topic::create(&cluster, 1, &unique("kept"), settings).await;
        topic.publish_many(1, (0..3).map(Value::from)).await;
        let commit = json!({"topic": topic.name, "group_id": group, "offset": 2});
        call(&cluster, "POST /commit", commit, 200).await;

        change["retention_groups"] = json!([group]);
        let alter = format!("PATCH /admin/topics/{}", topic.name);
        call(&cluster, &alter, change, 200).await;
        topic
    };

    let month = format!("rf=3&owner_id=1&retention_ms={MONTH_MS}");
    let for_a_month = finished(&month, json!({})).await;
    let forever = finished("rf=3&owner_id=1", json!({})).await;

    // Two later deletions by the same leader show that it has checked the first topics.
    for _ in 0..2 {
        await_start(&finished(&month, json!({"retention_ms": 1})).await, 3).await;
    }
    await_start(&for_a_month, 0).await;
    await_start(&forever, 0).await;

    let alter = format!("PATCH /admin/topics/{}", for_a_month.name);
    call(&cluster, &alter, json!({"keep_finished": false}), 200).await;
    await_start(&for_a_month, 3).await;

    // The groups that a topic already has keep their rule.
    let more = json!({"retention_groups": [group, "another"]});
    let altered = call(&cluster, &alter, more, 200).await;
    let warnings = altered["warnings"].to_string();
    assert!(warnings.contains("retention_ms has no effect"), "{altered}");
}

#[tokio::test(flavor = "multi_thread")]
async fn creating_a_topic_warns_about_a_retention_group_that_does_not_exist() {
    let cluster = CLUSTER.get().await;
    let group = unique("misspelt");

    let with_group = json!({"name": unique("warned"), "retention_groups": [group]});
    let created = call(&cluster, "POST /admin/topics", with_group, 200).await;
    let warning = created["warnings"][0].to_string();
    assert_eq!(created["created"], true);
    assert!(
        warning.contains(&format!("{group} does not exist")),
        "{created}"
    );

    let plain = json!({"name": unique("plain")});
    let created = call(&cluster, "POST /admin/topics", plain, 200).await;
    assert!(created.get("warnings").is_none(), "{created}");
}
