//! `pubsub backup` of a cluster that is receiving publishes, and `pubsub restore` into another
//! cluster.

mod access;
mod bucket;
mod errors;
mod exact;
mod flags;
mod in_use;
mod owned;
mod queues;
mod retention;
mod selectors;
mod transactions;

use anyhow::bail;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

fn command(brokers: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(arguments)
        .env_remove("BROKER_API")
        .env("PUBSUB_BROKERS", brokers)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> Output {
    output(&mut command(&cluster.urls().join(","), arguments)).await
}

async fn output(command: &mut Command) -> Output {
    tokio::time::timeout(Duration::from_secs(90), command.output())
        .await
        .expect("the command ends")
        .unwrap()
}

#[track_caller]
fn done(output: &Output) -> Value {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{}\nstdout: {out}\nstderr: {err}",
        output.status
    );
    serde_json::from_str(&out).unwrap_or_default()
}

/// Returns the standard error of a command that must fail with this exit code.
#[track_caller]
fn failed(output: &Output, code: i32) -> String {
    let err = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{err}");
    err
}

/// Sends an operation such as `GET /groups` to a broker, and returns the response.
async fn request(cluster: &Cluster, via: u32, operation: &str, body: &Value) -> Answer {
    let (method, path) = operation.split_once(' ').unwrap();
    let content = if body.is_null() {
        Content::default()
    } else {
        Content::json(body.to_string())
    };
    let url = format!("{}{path}", cluster.url(via));
    Http::new()
        .try_send(method, &url, content, Duration::from_secs(30))
        .await
        .unwrap()
}

/// Like [`request`], for an operation that must succeed.
async fn call(cluster: &Cluster, operation: &str, body: Value) -> Value {
    let answer = request(cluster, 1, operation, &body).await;
    assert!(answer.status < 300, "{answer}");
    answer.json()
}

/// Returns all records of a partition, as the HTTP API returns them.
async fn records(cluster: &Cluster, topic: &str, partition: u32) -> Vec<Value> {
    let mut all = Vec::new();
    let mut from = 0;
    loop {
        let path = format!(
            "GET /topics/{topic}/records?partition={partition}&from={from}&max_records=1000"
        );
        let page = call(cluster, &path, Value::Null).await;
        let page = page["records"].as_array().unwrap();
        let Some(last) = page.last() else { return all };
        from = last["offset"].as_u64().unwrap() + 1;
        all.extend_from_slice(page);
    }
}

async fn read_some(cluster: &Arc<Cluster>, topic: &Topic, group: &str) -> u64 {
    topic.subscribe(1, group, "me").await.unwrap().expect(200);
    let polled = topic
        .poll(
            1,
            &format!("group_id={group}&consumer_id=me&timeout_ms=5000"),
        )
        .await
        .unwrap();
    let url = format!("{}/unsubscribe", cluster.url(1));
    let body = json!({"topic": topic.name, "group_id": group, "consumer_id": "me"});
    Http::new()
        .post_json(&url, &body)
        .await
        .unwrap()
        .expect(200);
    polled.expect(200)["records"][0]["offset"].as_u64().unwrap()
}

async fn commit(topic: &Topic, group: &str, offset: i64) {
    topic.subscribe(1, group, "me").await.unwrap().expect(200);
    topic
        .commit(1, group, "me", offset)
        .await
        .unwrap()
        .expect(200);
}

fn contents(records: &[pubsub_tests::cluster::topic::Stored]) -> Vec<(u64, Value, Value, Value)> {
    records
        .iter()
        .map(|record| {
            (
                record.offset,
                record.key.clone(),
                record.headers.clone(),
                record.value.clone(),
            )
        })
        .collect()
}

struct Source {
    records: Vec<(u64, Value, Value, Value)>,
    trimmed_at: u64,
}

/// Starts a cluster, and backs it up into `dir` while records are being published to the topic
/// `busy`. Returns the records of `busy`, and the log start of the topic `trimmed`, whose oldest
/// records retention has deleted.
async fn save(dir: &Path) -> Source {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let busy = Topic::create(&cluster, 1, "busy", "rf=3&max_record_bytes=100000").await;
    let several = Topic::create(&cluster, 1, "several", "rf=2&partitions=3").await;
    let trimmed = Topic::create(&cluster, 1, "trimmed", "rf=3&retention_bytes=1").await;
    std::fs::write(
        dir.join("names"),
        [&*busy.name, &several.name, &trimmed.name].join(" "),
    )
    .unwrap();

    let record = json!({"key": "k", "headers": {"h": 1}, "value": {"n": 0}}).to_string();
    busy.post(1, "", Content::json(record))
        .await
        .unwrap()
        .expect(200);
    busy.post(1, "", Content::of("application/octet-stream", [0, 255]))
        .await
        .unwrap()
        .expect(200);
    busy.publish_many(1, (2..500).map(Value::from)).await;
    commit(&busy, "readers", 199).await;
    let filter = json!([{"equals": "key-7"}]);
    let settings =
        json!({"topic": several.name, "from": "latest", "filter": filter, "dead_letters": "all"});
    let url = format!("{}/groups/workers", cluster.url(1));
    let settings = Content::json(settings.to_string());
    Http::new()
        .try_send("PATCH", &url, settings, Duration::from_secs(20))
        .await
        .unwrap()
        .expect(200);
    for n in 0..30 {
        let body = json!({"key": format!("key-{n}"), "value": n}).to_string();
        several
            .post(1, "", Content::json(body))
            .await
            .unwrap()
            .expect(200);
    }
    for n in 0..5 {
        trimmed.publish(1, n).await;
    }
    commit(&trimmed, "readers", 4).await;
    let trimmed_at = eventually(
        "old records are deleted",
        Duration::from_secs(20),
        async || match trimmed.replicas(1).await?["partitions"][0]["log_start"].as_u64() {
            Some(4) => Ok(4),
            start => bail!("the log starts at {start:?}"),
        },
    )
    .await;

    let publishing = {
        let busy = busy.clone();
        tokio::spawn(async move {
            for n in 500..=u32::MAX {
                busy.publish(n % 3 + 1, n).await;
            }
        })
    };
    let target = dir.join("saved");
    let saved = done(
        &pubsub(
            &cluster,
            &["backup", target.to_str().unwrap(), "-q", "-o", "json"],
        )
        .await,
    );
    publishing.abort();
    assert_eq!(saved["topics"].as_array().map(Vec::len), Some(3), "{saved}");
    busy.settle().await;
    let (records, _) = busy.local(1, 0).await.unwrap();
    Source {
        records: contents(&records),
        trimmed_at,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_saved_under_load_goes_on_elsewhere() {
    let dir = TempDir::new().unwrap();
    let source = save(dir.path()).await;
    let names = std::fs::read_to_string(dir.path().join("names")).unwrap();
    let names: Vec<&str> = names.split(' ').collect();
    let saved = dir.path().join("saved");
    let saved = saved.to_str().unwrap();

    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    for _ in 0..2 {
        // The restore runs twice. The second run finds everything already restored, and must
        // succeed too.
        let restored = done(&pubsub(&cluster, &["restore", saved, "-q", "-o", "json"]).await);
        assert_eq!(restored["groups"], 2, "{restored}");
    }
    for name in &names {
        done(&pubsub(&cluster, &["check", name, "-q"]).await);
    }
    let busy = Topic::named(&cluster, names[0]);
    let (records, _) = busy.local(1, 0).await.unwrap();
    assert!(records.len() >= 500, "{} records", records.len());
    assert_eq!(
        contents(&records),
        source.records[..records.len()],
        "from the first one on, without a gap"
    );
    assert_eq!(
        read_some(&cluster, &busy, "readers").await,
        200,
        "the group goes on where it was"
    );
    let take = json!({"topic": names[1], "group_id": "workers"});
    let taken = Http::new()
        .post_json(&format!("{}/take", cluster.url(1)), &take)
        .await
        .unwrap()
        .expect(200);
    assert_eq!(
        taken["records"][0]["key"], "key-7",
        "workers have their filter, and what waited for them"
    );
    let workers = Http::new()
        .get(&format!("{}/groups/workers", cluster.url(1)))
        .await
        .unwrap()
        .expect(200);
    assert_eq!(workers["work"][0]["dead_letters"], "all");

    let described = async |name: &str| {
        Http::new()
            .get(&format!("{}/admin/topics/{name}", cluster.url(1)))
            .await
            .unwrap()
            .expect(200)
    };
    assert_eq!(
        described(names[0]).await["config"]["max_record_bytes"],
        100_000
    );
    assert_eq!(described(names[1]).await["partition_count"], 3);
    let trimmed = Topic::named(&cluster, names[2]);
    assert_eq!(source.trimmed_at, 4);
    assert_eq!(
        contents(&trimmed.local(1, 4).await.unwrap().0),
        [(4, Value::Null, json!({}), json!(4))]
    );
    assert_eq!(trimmed.publish(1, "next").await, 5);
    assert_eq!(read_some(&cluster, &trimmed, "readers").await, 5);
}
