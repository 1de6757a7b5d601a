//! Planned and forced promotions.

use super::{
    WAIT_MAX, assert_read_only, await_committed, await_copy, await_field, call, clusters, command,
    commit, create, done, get, one_broker, output, promote, publish, records, request, run_command,
    signal, start_worker, try_call,
};
use anyhow::ensure;
use bytes::Bytes;
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::wire::{Extension, FRAMED_MEDIA_TYPE, Import, frame};
use pubsub_tests::cluster::await_condition::{eventually, fault_lasts};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

pub(super) const PARTITIONS: u32 = 3;

/// The partition, offset and value of a record of the topic `events`.
pub(super) type Acknowledged = (u32, Value, u32);

/// Publishes until the topic is frozen, which must not be before the first acknowledgement.
pub(super) async fn publish_until_frozen(cluster: &Cluster) -> Vec<Acknowledged> {
    let http = Http::new();
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    let mut acknowledged = Vec::new();
    for value in 0..100_000 {
        pace.tick().await;
        let partition = value % PARTITIONS;
        let url = format!(
            "{}/topics/events/publish?partition={partition}",
            cluster.url(value / PARTITIONS % 3 + 1)
        );
        match http.post_json(&url, &json!({"value": value})).await {
            Ok(answer) if answer.status == 200 => {
                acknowledged.push((partition, answer.json()["offset"].clone(), value));
            }
            Ok(answer) if answer.text().contains("TOPIC_READ_ONLY") => break,
            Ok(_) | Err(_) => {}
        }
    }
    assert!(!acknowledged.is_empty());
    acknowledged
}

/// Asserts that both clusters have the same records, and each acknowledged one at its offset.
pub(super) async fn assert_kept(source: &Cluster, target: &Cluster, acknowledged: &[Acknowledged]) {
    for partition in 0..PARTITIONS {
        let copied = await_copy(source, target, "events", partition).await;
        for (_, offset, value) in acknowledged.iter().filter(|it| it.0 == partition) {
            let is_it = |record: &Value| record["offset"] == *offset && record["value"] == *value;
            assert!(copied.iter().any(is_it), "{value} at {partition}/{offset}");
        }
    }
}

pub(super) async fn leader_of(cluster: &Cluster) -> u32 {
    eventually("events has a leader", WAIT_MAX, async || {
        let topic = get(cluster, "/admin/topics/events").await?;
        ensure!(topic["leader"].is_u64(), "{topic}");
        Ok(u32::try_from(topic["leader"].as_u64().unwrap())?)
    })
    .await
}

async fn restart_leader(cluster: &Cluster) {
    cluster.restart(leader_of(cluster).await);
    cluster.wait_ready().await;
}

/// Takes `count` jobs, and returns them sorted by offset.
async fn take(cluster: &Cluster, count: usize) -> Vec<Value> {
    let take =
        json!({"topic": "jobs", "group_id": "workers", "max_records": 100, "timeout_ms": 500});
    let mut jobs = Vec::new();
    eventually("the jobs are delivered", WAIT_MAX, async || {
        let taken = try_call(cluster, "POST /take", take.clone()).await?;
        jobs.extend_from_slice(taken["records"].as_array().unwrap());
        ensure!(jobs.len() >= count, "{jobs:?}");
        Ok(())
    })
    .await;
    jobs.sort_by_key(|job| job["offset"].as_u64());
    jobs
}

fn attempts(jobs: &[Value]) -> Value {
    let pairs = jobs.iter().map(|it| json!([it["offset"], it["attempt"]]));
    pairs.collect()
}

pub(super) async fn acknowledge(cluster: &Cluster, jobs: &[Value]) {
    let receipts: Vec<_> = jobs.iter().map(|job| &job["receipt"]).collect();
    let verdicts = json!({"topic": "jobs", "group_id": "workers", "done": receipts});
    call(cluster, "POST /ack", verdicts).await;
}

/// Returns the id of the publish.
async fn delay(cluster: &Cluster, value: u64, delay_ms: u64) -> String {
    let operation = format!("POST /topics/timed/publish?delay_ms={delay_ms}");
    let accepted = call(cluster, &operation, json!({"value": value})).await;
    accepted["id"].as_str().unwrap().to_owned()
}

async fn await_pending(cluster: &Cluster, count: u64) {
    await_field(cluster, "/topics/timed/delayed", "/count", json!(count)).await;
}

async fn values(cluster: &Cluster, topic: &str) -> anyhow::Result<Vec<u64>> {
    let records = records(cluster, topic, 0).await?;
    let mut values: Vec<_> = records.iter().flat_map(|it| it["value"].as_u64()).collect();
    values.sort_unstable();
    Ok(values)
}

async fn await_values(cluster: &Cluster, topic: &str, expected: std::ops::Range<u64>) {
    eventually("each value is there once", WAIT_MAX, async || {
        let values = values(cluster, topic).await?;
        ensure!(values.iter().copied().eq(expected.clone()), "{values:?}");
        Ok(())
    })
    .await;
}

/// Publishes ten jobs from the offset `first` on. Leaves number 0 of them in flight, number 4 failed
/// once, and the group `readers` at number 5.
pub(super) async fn consume_some(source: &Cluster, first: u32) {
    publish(source, "jobs", u64::from(first)..u64::from(first + 10)).await;
    commit(source, "jobs", "readers", i64::from(first + 5)).await;

    let settings = json!({"topic": "jobs", "ack_wait_ms": 600_000});
    call(source, "PATCH /groups/workers", settings).await;
    let jobs = take(source, 10).await;
    acknowledge(source, &[&jobs[1..4], &jobs[5..]].concat()).await;
    let failed = [&jobs[4]["receipt"]];
    let retry = json!({"topic": "jobs", "group_id": "workers", "retry": failed, "delay_ms": 0});
    call(source, "POST /ack", retry).await;
}

/// Takes the jobs that [`consume_some`] has left unfinished, and asserts that there are no others.
pub(super) async fn take_unfinished(target: &Cluster, first: u32) -> Vec<Value> {
    let jobs = take(target, 2).await;
    assert_eq!(attempts(&jobs), json!([[first, 1], [first + 4, 2]]));
    jobs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_promotion_and_the_switch_back_lose_nothing_despite_kills() {
    let (old, new) = clusters(Settings::default).await;
    create(&old, json!({"name": "events", "partitions": PARTITIONS})).await;
    create(&old, json!({"name": "jobs"})).await;
    create(&old, json!({"name": "timed"})).await;
    consume_some(&old, 0).await;
    let in_an_hour = delay(&old, 1_000, 3_600_000).await;

    let switch = async {
        let mut worker = start_worker(&old, &new, "*");
        await_committed(&new, "readers", 5).await;
        tokio::join!(restart_leader(&old), restart_leader(&new));
        worker.kill().await.unwrap();
        let worker = start_worker(&old, &new, "*");

        // Some are delivered before the promotion, some become due during it, and some after.
        await_pending(&old, 1).await;
        await_committed(&old, "readers", 5).await;
        for value in 0..40 {
            delay(&old, value, 1 + value * 100).await;
        }
        assert_eq!(promote(&old, &new).await["forced"], false);
        worker
    };
    let (acknowledged, _worker) = tokio::join!(publish_until_frozen(&old), switch);

    assert_kept(&old, &new, &acknowledged).await;
    await_pending(&new, 1).await;
    await_values(&new, "timed", 0..40).await;
    await_committed(&new, "readers", 5).await;
    let jobs = take_unfinished(&new, 0).await;

    let late = json!({"topic": "jobs", "group_id": "readers", "offset": 6});
    assert_read_only(&old, "POST /commit", late).await;
    assert_eq!(promote(&old, &new).await["topics"], json!([]));

    // The old cluster still has a job in flight and a delayed record that the new one finishes.
    acknowledge(&new, &jobs).await;
    consume_some(&new, 10).await;
    commit(&new, "jobs", "readers", 2).await;
    let cancel = format!("DELETE /topics/timed/delayed/{in_an_hour}");
    call(&new, &cancel, Value::Null).await;

    let switch_back = async {
        let mut worker = start_worker(&new, &old, "*");
        await_committed(&old, "readers", 2).await;
        tokio::join!(restart_leader(&new), restart_leader(&old));
        worker.kill().await.unwrap();

        await_pending(&new, 0).await;
        await_committed(&new, "readers", 2).await;
        delay(&new, 40, 300).await;
        promote(&new, &old).await;
    };
    let (acknowledged, ()) = tokio::join!(publish_until_frozen(&new), switch_back);

    assert_kept(&new, &old, &acknowledged).await;
    await_pending(&old, 0).await;
    await_values(&old, "timed", 0..41).await;
    await_committed(&old, "readers", 2).await;
    take_unfinished(&old, 10).await;
    publish(&old, "jobs", 20..21).await;
    await_values(&old, "jobs", 0..21).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_promotion_waits_for_an_open_transaction() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..1).await;
    let _worker = start_worker(&source, &target, "t");
    await_copy(&source, &target, "t", 0).await;

    // An interrupted promotion has frozen the topic while a transaction was open.
    let kafka = source.place(1).kafka;
    let mut transactor = Transactor::init(kafka, "id", Version::One).await.unwrap();
    let records = [Record::of("open")];
    assert_eq!(transactor.produce("t", 0, &records).await.unwrap().0, 0);
    for action in ["stop_consumers", "freeze"] {
        let changes = json!({"changes": [{"topic": "t", "action": action}]});
        call(&source, "POST /admin/mirrors", changes).await;
    }

    let impatient = ["promote", "--timeout", "1s"];
    let timed_out = output(&mut command(&source, &target, &impatient)).await;
    assert_eq!(timed_out.status.code(), Some(1), "{timed_out:?}");

    transactor.commit().await.unwrap();
    let promoted = promote(&source, &target).await;
    assert_eq!(promoted["topics"][0]["ends"], json!([3]));
    assert_eq!(await_copy(&source, &target, "t", 0).await.len(), 2);

    // The commit marker became a gap. Readers stop before it.
    let end = "/topics/t/records?partition=0&from=2";
    await_field(&target, end, "/high_watermark", json!(2)).await;
    target.restart(1);
    target.wait_ready().await;
    await_field(&target, end, "/high_watermark", json!(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_promotion_can_be_undone() {
    let source = Cluster::ready(one_broker()).await;
    create(&source, json!({"name": "timed"})).await;
    delay(&source, 0, 3_600_000).await;
    for action in ["stop_consumers", "freeze"] {
        let changes = json!({"changes": [{"topic": "timed", "action": action}]});
        call(&source, "POST /admin/mirrors", changes).await;
    }
    assert_read_only(&source, "POST /topics/timed/publish", json!({"value": 1})).await;
    assert_read_only(&source, "DELETE /topics/timed/delayed", Value::Null).await;

    let unfreeze = ["unfreeze", "--topic", "timed"];
    done(&mut command(&source, &source, &unfreeze)).await;

    publish(&source, "timed", 0..1).await;
    await_pending(&source, 1).await;
}

/// Sends what a worker of the topic `t` might have had in flight.
async fn assert_fenced(target: &Cluster, generation: u64, end: u64) {
    let extension = Extension {
        generation,
        from: end,
        next: end + 5,
        log_start: end,
    };
    let part = Import {
        topic: TopicName::try_from("t").unwrap(),
        partition: 0,
        extension,
    };
    let body = Content::of(FRAMED_MEDIA_TYPE, frame(&[(part, Bytes::new())]));
    let url = format!("{}/mirror/import", target.url(1));
    let imported = Http::new().send("POST", &url, body).await.unwrap();
    assert!(imported.text().contains("read-only"), "{imported}");

    let progress = json!({"partition": 0, "group_id": "readers", "committed": 0});
    for edit in [
        json!({"set_progress": progress}),
        json!({"set_queue": ["readers", null]}),
        json!({"remove_delayed": [0]}),
    ] {
        let change = json!({"topic": "t", "generation": generation, "edit": edit});
        assert_read_only(target, "POST /mirror/state", json!({"changes": [change]})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_reports_its_ends_and_a_worker_that_wakes_changes_nothing() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    create(&source, json!({"name": "timed"})).await;
    publish(&source, "t", 0..5).await;
    commit(&source, "t", "readers", 2).await;
    delay(&source, 0, 3_600_000).await;

    let mut worker = run_command(&source, &target, "*");
    let mut worker = worker.stderr(Stdio::piped()).spawn().unwrap();
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/t", has_snapshot, json!(true)).await;
    signal(&worker, Signal::STOP);
    let described = get(&target, "/admin/topics/t").await.unwrap();
    let generation = described["mirror"]["generation"].as_u64().unwrap();

    publish(&source, "t", 100..110).await;
    commit(&source, "t", "readers", 12).await;
    call(&source, "DELETE /topics/timed/delayed", Value::Null).await;
    call(&source, "PATCH /admin/topics/t", json!({"partitions": 2})).await;
    create(&source, json!({"name": "t.dead"})).await;

    let force = ["promote", "--force", "-o", "json"];
    let promoted = done(&mut command(&source, &target, &force)).await;
    assert_eq!(promoted["topics"][0]["ends"], json!([5]), "{promoted}");
    assert!(promoted["topics"][0]["copy"]["contact_age_ms"].is_u64());

    signal(&worker, Signal::CONT);
    let mut lines = BufReader::new(worker.stderr.take().unwrap()).lines();
    let noticed = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.contains("2 were promoted") {
                return;
            }
        }
        panic!("the worker has exited");
    };
    tokio::time::timeout(WAIT_MAX, noticed).await.unwrap();
    assert_fenced(&target, generation, 5).await;

    publish(&target, "t", 5..6).await;
    assert_eq!(values(&target, "t").await.unwrap(), [0, 1, 2, 3, 4, 5]);
    await_committed(&target, "readers", 2).await;
    await_pending(&target, 1).await;
    let described = get(&target, "/admin/topics/t").await.unwrap();
    assert_eq!(described["partition_count"], 1);
    let dead_letters = request(&target, "GET /admin/topics/t.dead", Value::Null).await;
    assert_eq!(dead_letters.unwrap().status, 404);

    // The old source has records that the promoted topic lacks, so it cannot become the mirror.
    let back = ["promote", "--topic", "t"];
    let refused = output(&mut command(&target, &source, &back)).await;
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    let advice = String::from_utf8_lossy(&refused.stderr);
    assert!(advice.contains("save the records"), "{advice}");

    let again = output(&mut command(&source, &target, &["promote"])).await;
    assert!(again.status.success(), "{again:?}");
    for said in [refused.stderr, again.stderr] {
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("both clusters accept writes"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_says_what_may_be_missing() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..5).await;
    let mut worker = start_worker(&source, &target, "t");
    await_copy(&source, &target, "t", 0).await;
    worker.kill().await.unwrap();
    source.kill9(1);

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;
    assert!(forced.status.success(), "{forced:?}");
    let printed = String::from_utf8_lossy(&forced.stdout);
    let is_end = |line: &str| line.split_whitespace().take(3).eq(["t", "0", "5"]);
    assert!(printed.lines().any(is_end), "{printed}");
    assert!(
        printed.contains("at or after these ends are missing"),
        "{printed}"
    );

    let status = output(&mut command(&source, &target, &["status"])).await;
    for said in [forced.stderr, status.stdout] {
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("does not freeze the source"), "{said}");
    }
    publish(&target, "t", 5..6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_due_record_stays_dormant_until_the_promotion() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "timed"})).await;
    let mut worker = start_worker(&source, &target, "timed");
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/timed", has_snapshot, json!(true)).await;
    worker.kill().await.unwrap();

    // Store an overdue record as a worker would.
    delay(&source, 0, 3_600_000).await;
    let mut entries = Vec::new();
    let mut next = Some(0);
    while let Some(cursor) = next {
        let page = get(&source, &format!("/export/delayed?cursor={cursor}")).await;
        let page = page.unwrap();
        entries.extend_from_slice(page["added"].as_array().unwrap());
        next = page["next"].as_u64();
    }
    entries[0]["due_ms"] = json!(1);
    let described = get(&target, "/admin/topics/timed").await.unwrap();
    let generation = &described["mirror"]["generation"];
    let edit = json!({"add_delayed": entries});
    let change = json!({"topic": "timed", "generation": generation, "edit": edit});
    call(&target, "POST /mirror/state", json!({"changes": [change]})).await;

    // This succeeds only if no delivery has begun.
    await_pending(&target, 1).await;
    call(&target, "POST /mirror/settle", json!({"topics": ["timed"]})).await;

    done(&mut command(&source, &target, &["promote", "--force"])).await;
    await_pending(&target, 0).await;
    await_values(&target, "timed", 0..1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_has_not_seen_a_freeze_exports_no_state() {
    let source = Cluster::ready(one_broker()).await;
    let listing = get(&source, "/admin/mirrors").await.unwrap();
    let known = listing["at"]["version"].as_u64().unwrap();

    for path in ["/export/progress", "/export/delayed"] {
        for (version, status) in [(known, 200), (known + 1_000, 503)] {
            let header = Content::default().with("X-Pubsub-Metadata-Version", &version.to_string());
            let url = format!("{}{path}", source.url(1));
            let answer = Http::new().send("GET", &url, header).await.unwrap();
            assert_eq!(answer.status, status, "{answer}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_promotion_repeats_the_last_purge_and_names_what_it_leaves() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..5).await;
    let mut worker = start_worker(&source, &target, "*");
    await_copy(&source, &target, "t", 0).await;
    worker.kill().await.unwrap();

    let purge = json!({"before_offset": 3});
    call(&source, "POST /admin/topics/t/purge", purge).await;
    create(&source, json!({"name": "newer"})).await;
    let promoted = output(&mut command(&source, &target, &["promote"])).await;
    assert!(promoted.status.success(), "{promoted:?}");
    let warnings = String::from_utf8_lossy(&promoted.stderr);
    assert!(warnings.contains("in the source: newer"), "{warnings}");
    let status = output(&mut command(&source, &target, &["status"])).await;
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("writable (promoted)"), "{text}");

    let start = "/partitions/0/log_start";
    await_field(&target, "/admin/topics/t", start, json!(3)).await;

    let typo = ["promote", "--topic", "never"];
    let refused = output(&mut command(&source, &target, &typo)).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_names_the_topics_that_were_never_copied() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    let mut worker = start_worker(&source, &target, "*");
    await_copy(&source, &target, "t", 0).await;
    worker.kill().await.unwrap();
    create(&source, json!({"name": "late"})).await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(forced.status.success(), "{said}");
    assert!(said.contains("were never copied: late\n"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_names_the_selectors_that_match_no_mirror() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    let _worker = start_worker(&source, &target, "*");
    await_copy(&source, &target, "t", 0).await;

    let force = ["promote", "--force", "--topic", "t,typo"];
    let forced = output(&mut command(&source, &target, &force)).await;

    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(forced.status.success(), "{said}");
    assert!(said.contains("values of --topic: typo\n"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_spares_the_mirrors_of_another_source() {
    let (lost, target) = clusters(one_broker).await;
    let healthy = Cluster::ready(one_broker()).await;
    let mut workers = Vec::new();
    for (source, name) in [(&lost, "of-lost"), (&healthy, "of-healthy")] {
        create(source, json!({"name": name})).await;
        publish(source, name, 0..3).await;
        workers.push(start_worker(source, &target, name));
        await_copy(source, &target, name, 0).await;
    }
    lost.kill9(1);
    let await_modes = async |modes: [&str; 2]| {
        for (name, mode) in ["of-lost", "of-healthy"].into_iter().zip(modes) {
            let path = format!("/admin/topics/{name}");
            await_field(&target, &path, "/mirror/mode", json!(mode)).await;
        }
    };

    let refused = output(&mut command(&lost, &target, &["promote", "--force"])).await;
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && said.contains(": of-lost\n"),
        "{said}"
    );
    await_modes(["mirror", "mirror"]).await;

    done(&mut command(&healthy, &target, &["promote", "--force"])).await;
    await_modes(["mirror", "writable"]).await;
    let named = ["promote", "--force", "--topic", "of-lost"];
    done(&mut command(&lost, &target, &named)).await;
    await_modes(["writable", "writable"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_of_an_earlier_topic_does_not_hide_one_that_was_never_copied() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    let mut worker = start_worker(&source, &target, "*");
    await_copy(&source, &target, "t", 0).await;
    worker.kill().await.unwrap();
    call(&source, "DELETE /admin/topics/t", Value::Null).await;
    create(&source, json!({"name": "t"})).await;

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    let said = String::from_utf8_lossy(&forced.stderr);
    assert!(forced.status.success(), "{said}");
    assert!(said.contains("were never copied: t\n"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_ends_at_its_timeout() {
    let target = Cluster::ready(one_broker()).await;
    let mut force = command(&target, &target, &["promote", "--force", "--timeout", "1s"]);
    target.kill9(1);

    let failed = output(&mut force).await;

    let said = String::from_utf8_lossy(&failed.stderr);
    assert!(said.contains("the promotion timed out"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_does_not_vouch_for_a_topic_with_short_lived_tombstones() {
    let (source, target) = clusters(one_broker).await;
    for (kept_ms, may_differ) in [("2000", json!(true)), ("3600000", Value::Null)] {
        let name = format!("kept-{kept_ms}");
        let settings = json!({"delete.retention.ms": kept_ms});
        create(
            &source,
            json!({"name": name, "compact": true, "kafka_settings": settings}),
        )
        .await;

        let arguments = ["promote", "--topic", &name, "-o", "json"];
        let promoted = done(&mut command(&source, &target, &arguments)).await;
        assert_eq!(promoted["may_differ"], may_differ, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_settings_do_not_hide_that_a_mirror_has_missed_tombstones() {
    let (source, target) = clusters(one_broker).await;
    let kept = |ms: &str| json!({"delete.retention.ms": ms});
    create(
        &source,
        json!({"name": "t", "compact": true, "kafka_settings": kept("30000")}),
    )
    .await;
    let mut worker = start_worker(&source, &target, "t");
    await_field(
        &target,
        "/admin/topics/t",
        "/mirror/copy/has_snapshot",
        json!(true),
    )
    .await;
    worker.kill().await.unwrap();
    fault_lasts(Duration::from_secs(31)).await;

    let raised = json!({"kafka_settings": kept("3600000")});
    call(&source, "PATCH /admin/topics/t", raised).await;
    assert_eq!(promote(&source, &target).await["may_differ"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_does_not_vouch_for_a_corrupt_target() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    call(
        &source,
        "POST /topics/t/publish",
        json!({"value": "doomed"}),
    )
    .await;
    let mut worker = start_worker(&source, &target, "t");
    await_copy(&source, &target, "t", 0).await;
    publish(&source, "t", 0..3).await;
    await_copy(&source, &target, "t", 0).await;
    worker.kill().await.unwrap();

    target.sigterm(1).await.unwrap();
    assert!(crate::damage::overwrite_in(
        &target.place(1).data,
        "",
        "doomed",
        "?"
    ));
    target.start_broker(1);
    target.wait_ready().await;
    assert!(records(&target, "t", 0).await.is_err());
    await_field(
        &target,
        "/healthz/cluster",
        "/faults/0/cause",
        json!("corrupt_data"),
    )
    .await;

    assert_eq!(promote(&source, &target).await["may_differ"], true);
}
