//! One broker's files are corrupted. No record is lost, and the broker recovers without
//! intervention.

mod full_disk;
#[path = "../../../broker/src/store/tests/damage/inflict.rs"]
mod inflict;
mod lost_batches;
mod lost_end;
mod quarantine;
mod recovery;
mod sweep;

use anyhow::{Context, ensure};
use pubsub_core::mirror::wire::{Exported, ItemResult, unframe};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::{Stored, Topic};
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::client::Client;
use serde_json::json;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
const FAST_SCRUBBER: (&str, &str) = ("PUBSUB_SCRUB_PERIOD", "1s");
const SEGMENT_PAGE_BYTES: usize = 16 << 10;

async fn start(brokers: u32, more: &[(&str, &str)]) -> Arc<Cluster> {
    Arc::new(Cluster::ready(settings(brokers, more)).await)
}

/// Starts brokers whose disks can fill up or slow down. Returns `None` outside the simulation.
async fn start_on_volumes(brokers: u32, more: &[(&str, &str)]) -> Option<Arc<Cluster>> {
    if !pubsub_tests::simulation::is_active() {
        eprintln!("skipped outside the simulation");
        return None;
    }
    let settings = Settings {
        volume_mib: Some(64),
        ..settings(brokers, more)
    };
    Some(Arc::new(Cluster::ready(settings).await))
}

pub(crate) fn settings(brokers: u32, more: &[(&str, &str)]) -> Settings {
    let variables = more.iter().copied().chain([SMALL_SEGMENTS]);
    let environment = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    Settings {
        brokers,
        voters: (1..=brokers.min(3)).collect(),
        kafka: true,
        environment,
        ..Settings::default()
    }
}

/// Runs a command, and returns what it printed: as an error, if it failed.
async fn pubsub(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(line.split(' '))
        .env_remove("BROKER_API")
        .env("PUBSUB_BROKERS", cluster.urls().join(","));
    let output = command.kill_on_drop(true).output().await?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{printed}");
    Ok(printed)
}

/// Waits until the response to a request contains `text`.
async fn await_text(cluster: &Cluster, id: u32, path: &str, text: &str) {
    eventually(text, TIMEOUT, async || {
        let response = Http::new()
            .get(&format!("{}{path}", cluster.url(id)))
            .await?;
        ensure!(response.text().contains(text), "{response}");
        Ok(())
    })
    .await;
}

/// Creates a topic that has a `retention_bytes` limit and a replica on every broker. Publishes 300
/// records, which end up in segment files. Returns the topic and its records.
async fn orders(cluster: &Arc<Cluster>) -> (Topic, Vec<Stored>) {
    let query = format!(
        "rf={}&retention_bytes=10000000&wait=ready",
        cluster.ids().len()
    );
    let topic = Topic::create(cluster, 1, "orders", &query).await;
    for first in (0..300).step_by(20) {
        let values = (first..first + 20)
            .map(|number| json!(format!("order-{number:03} {}", "x".repeat(500))));
        topic.publish_many(1, values).await;
    }
    let records = topic.equal_log(&cluster.ids()).await;
    (topic, records)
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_files_among_the_segments_are_no_corruption() {
    let cluster = start(1, &[]).await;
    cluster.kill9(1);
    let segments = cluster.place(1).data.join("segments");
    let mut names = (1..99).map(|id| format!("{id:08}.sqlite"));
    let next = names.find(|name| !segments.join(name).exists()).unwrap();
    for name in [next.as_str(), "00000099.sqlite", "7.sqlite"] {
        std::fs::File::create_new(segments.join(name)).unwrap();
    }

    cluster.start_broker(1);
    cluster.wait_ready().await;
    let (_, records) = orders(&cluster).await;
    assert_eq!(records.len(), 300);
}

/// Restarts a broker that has exited, as Kubernetes or systemd would.
fn supervise(cluster: &Cluster, id: u32) {
    if cluster.check_alive(id).is_err() {
        cluster.restart(id);
    }
}

/// Makes a broker the leader of all partitions of a topic, once it is in sync.
async fn elect(cluster: &Cluster, topic: &str, id: u32) {
    let url = format!(
        "{}/admin/topics/{topic}/elect?broker_id={id}",
        cluster.url(id)
    );
    eventually("the broker leads", TIMEOUT, async || {
        supervise(cluster, id);
        let response = Http::new().post(&url).await?;
        ensure!(response.status == 200, "{response}");
        let replicas = Http::new()
            .get(&format!("{}/replicas/{topic}", cluster.url(id)))
            .await?
            .json();
        let partitions = replicas["partitions"].as_array().context("no partitions")?;
        ensure!(
            partitions.iter().all(|partition| partition["leader"] == id),
            "{replicas}"
        );
        Ok(())
    })
    .await;
}

async fn metric(cluster: &Cluster, id: u32, name: &str) -> anyhow::Result<u64> {
    let text = Http::new()
        .get(&format!("{}/metrics", cluster.url(id)))
        .await?
        .text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("pubsub_{name} ")));
    Ok(value
        .with_context(|| format!("no metric {name}"))?
        .parse()?)
}

async fn await_metric(cluster: &Cluster, id: u32, name: &str, is_expected: impl Fn(u64) -> bool) {
    eventually(name, TIMEOUT, async || {
        supervise(cluster, id);
        let value = metric(cluster, id, name).await?;
        ensure!(is_expected(value), "it is {value}");
        Ok(())
    })
    .await;
}

async fn verify(data: &Path, key: &str) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(["inspect", "--verify", "--data"])
        .arg(data)
        .env("PUBSUB_STORAGE_KEY", key);
    let output = command.kill_on_drop(true).output().await?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    Ok(())
}

fn flip_size(data: &Path) {
    let flip = "UPDATE part SET bytes = bytes | (1 << 30) WHERE bytes > 100000";
    assert_eq!(
        inflict::connect(&data.join("pubsub.sqlite")).execute(flip, []),
        Ok(1)
    );
}

/// Overwrites `text` in the segments. Returns whether they had it.
pub(crate) fn overwrite(data: &Path, text: &str, new: &str) -> bool {
    overwrite_in(data, "segments", text, new)
}

/// Like [`overwrite`], for the files whose paths start with `prefix`.
pub(crate) fn overwrite_in(data: &Path, prefix: &str, text: &str, new: &str) -> bool {
    let mut is_found = false;
    for path in inflict::files(data)
        .iter()
        .filter(|name| name.starts_with(prefix))
        .map(|name| data.join(name))
    {
        let bytes = std::fs::read(&path).unwrap();
        let file = std::fs::File::options().write(true).open(path).unwrap();
        for (at, window) in (0..).zip(bytes.windows(text.len())) {
            if window == text.as_bytes() {
                file.write_all_at(new.as_bytes(), at).unwrap();
                is_found = true;
            }
        }
    }
    is_found
}

/// Overwrites with zeros the segment page that contains `text`.
fn zero_page(data: &Path, text: &str) {
    for name in inflict::files(data)
        .iter()
        .filter(|name| name.starts_with("segments"))
    {
        let bytes = std::fs::read(data.join(name)).unwrap();
        if let Some(at) = bytes
            .windows(text.len())
            .position(|window| window == text.as_bytes())
        {
            let file = std::fs::File::options()
                .write(true)
                .open(data.join(name))
                .unwrap();
            return file
                .write_all_at(
                    &[0; SEGMENT_PAGE_BYTES],
                    (at - at % SEGMENT_PAGE_BYTES) as u64,
                )
                .unwrap();
        }
    }
    panic!("no segment has {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_a_size_deletes_no_record_and_the_broker_rejoins() {
    let _alone = alone().await;
    let cluster = start(4, &[]).await;
    let (topic, records) = orders(&cluster).await;

    // Corrupt broker 4 while it is stopped, and then broker 1 while it is running. Broker 4 is not
    // a voter, so unlike broker 1 it stores no cluster metadata on its volume.
    for (victim, is_stopped) in [(4, true), (1, false)] {
        let data = cluster.place(victim).data;
        elect(&cluster, &topic.name, if is_stopped { 2 } else { victim }).await;
        if is_stopped {
            cluster.kill9(victim);
            flip_size(&data);
            assert!(
                verify(&data, "")
                    .await
                    .unwrap_err()
                    .to_string()
                    .contains("table part")
            );
        } else {
            flip_size(&data);
            // Change the retention limit, which makes retention read the corrupted row.
            let url = format!("{}/admin/topics/{}", cluster.url(2), topic.name);
            let limit = pubsub_tests::http::Content::json(
                json!({"retention_bytes": 9_000_000}).to_string(),
            );
            Http::new()
                .send("PATCH", &url, limit)
                .await
                .unwrap()
                .expect(200);
        }

        await_metric(&cluster, victim, "quarantined_volumes", |count| count == 1).await;
        elect(&cluster, &topic.name, victim).await;
        assert_eq!(topic.equal_log(&cluster.ids()).await, records);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zeroed_page_of_the_leader_stops_neither_a_kafka_consumer_nor_a_new_replica() {
    let _alone = alone().await;
    let cluster = start(3, &[]).await;
    let (topic, records) = orders(&cluster).await;
    let damage_leader = async |text| {
        cluster.sigterm(1).await.unwrap();
        zero_page(&cluster.place(1).data, text);
        elect(&cluster, &topic.name, 1).await;
    };

    damage_leader("order-050").await;
    let (fetched, _) = Client::new(cluster.place(1).kafka, None)
        .read_committed(&topic.name, 0, 0)
        .await
        .unwrap();
    assert_eq!(fetched.len(), 300);
    await_metric(&cluster, 1, "batches_repaired_total", |count| count > 0).await;

    damage_leader("order-150").await;
    cluster.kill9(2);
    cluster.wipe(2);
    cluster.start_broker(2);
    await_metric(&cluster, 1, "batches_repaired_total", |count| count > 0).await;
    assert_eq!(topic.equal_log(&cluster.ids()).await, records);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_gets_a_followers_copy_of_a_batch_that_is_corrupt_at_the_leader() {
    let cluster = start(3, &[]).await;
    let (topic, _) = orders(&cluster).await;
    let url = format!("{}/mirror/export", cluster.url(1));
    let export = async |bytes_max: usize| {
        let position = json!({"topic": topic.name, "partition": 0, "from": 45});
        let body = json!({"positions": [position], "bytes_max": bytes_max, "wait_ms": 0});
        let response = Http::new()
            .send("POST", &url, Content::json(body.to_string()))
            .await?;
        let mut pages = unframe::<ItemResult<Exported>>(response.body).context("no export")?;
        let (head, batches) = pages.remove(0);
        anyhow::Ok((head.map_err(anyhow::Error::msg)?.next, batches))
    };
    let intact = eventually("the export works", TIMEOUT, async || export(1).await).await;
    assert_eq!(intact.0, 60);

    cluster.sigterm(1).await.unwrap();
    assert!(overwrite(&cluster.place(1).data, "order-050", "?"));
    elect(&cluster, &topic.name, 1).await;
    eventually("the leader is ready", TIMEOUT, async || export(0).await).await;

    assert_eq!(export(1).await.unwrap(), intact);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_replicas_find_their_corrupt_pages_without_a_reader_and_repair_each_other() {
    let _alone = alone().await;
    let cluster = start(2, &[FAST_SCRUBBER]).await;
    let (topic, records) = orders(&cluster).await;

    zero_page(&cluster.place(1).data, "order-050");
    zero_page(&cluster.place(2).data, "order-150");

    for id in cluster.ids() {
        await_metric(&cluster, id, "batches_repaired_total", |count| count > 0).await;
        await_metric(&cluster, id, "corrupt_replicas", |count| count == 0).await;
        verify(&cluster.place(id).data, "").await.unwrap();
    }
    assert_eq!(topic.equal_log(&cluster.ids()).await, records);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_names_its_corruption() {
    let _alone = alone().await;
    let cluster = start(1, &[FAST_SCRUBBER]).await;
    let (topic, _) = orders(&cluster).await;
    let data = cluster.place(1).data;

    zero_page(&data, "order-150");
    await_metric(&cluster, 1, "corrupt_replicas", |count| count == 1).await;
    Http::new()
        .get(&topic.url(1, "records?from=150"))
        .await
        .unwrap()
        .expect_problem(500, "CORRUPT_RECORD");
    assert_eq!(topic.local(1, 200).await.unwrap().0.len(), 100);

    let mut dump = tokio::process::Command::new(binary("pubsub"));
    let dump = dump
        .args(["inspect", "--dump", "--topic", &topic.name, "--data"])
        .arg(&data)
        .output()
        .await
        .unwrap();
    let [saved, errors] = [&dump.stdout, &dump.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert_eq!(
        ["order-000", "order-150", "order-299"].map(|value| saved.contains(value)),
        [true, false, true]
    );
    assert!(
        !dump.status.success() && errors.contains(&format!("{}/0, offsets", topic.name)),
        "{errors}"
    );

    flip_size(&data);
    assert!(!cluster.wait_ended(1).await.unwrap().success());
    assert!(cluster.log(1).contains("pubsub.sqlite is corrupt"));
    cluster.start_broker(1);
    assert!(!cluster.wait_ended(1).await.unwrap().success());
    assert!(
        cluster
            .log(1)
            .contains("was kept because this broker is the only voter")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn purging_a_batch_without_an_intact_copy_ends_the_fault() {
    let _alone = alone().await;
    let cluster = start(1, &[FAST_SCRUBBER]).await;
    let (topic, _) = orders(&cluster).await;
    zero_page(&cluster.place(1).data, "order-150");
    await_metric(&cluster, 1, "corrupt_replicas", |count| count == 1).await;

    let mut purge = tokio::process::Command::new(binary("pubsub"));
    purge.args([
        "topic",
        "purge",
        &topic.name,
        "--before",
        "200",
        "--yes",
        "--broker",
        &cluster.url(1),
    ]);
    assert!(purge.output().await.unwrap().status.success());

    await_metric(&cluster, 1, "corrupt_replicas", |count| count == 0).await;
    assert_eq!(topic.local(1, 200).await.unwrap().0.len(), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_volume_with_the_only_replica_of_a_partition_is_kept() {
    let _alone = alone().await;
    let cluster = start(3, &[]).await;
    orders(&cluster).await;
    let single = Topic::create(&cluster, 1, "single", "rf=1&wait=ready").await;
    single.publish(1, "only here").await;
    let victim = single.leader().await;
    let data = cluster.place(victim).data;
    cluster.sigterm(victim).await.unwrap();
    flip_size(&data);
    let files = inflict::files(&data);

    cluster.start_broker(victim);

    assert!(!cluster.wait_ended(victim).await.unwrap().success());
    assert!(
        cluster
            .log(victim)
            .contains(&format!("intact in-sync replica of {}/0", single.name))
    );
    assert_eq!(inflict::files(&data), files);
}
