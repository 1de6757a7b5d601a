//! Tests of pending delayed records: their due times, how they are counted, listed and cancelled,
//! and their delivery while brokers are killed.

use super::{WAIT_MAX, all, value, wall_ms};
use anyhow::ensure;
use futures::StreamExt;
use pubsub_client::Client;
use pubsub_client::producer::Due;
use pubsub_client::record::NewRecord;
use pubsub_core::limits::{DELAY_CANCEL_MAX, DELAY_MS_MAX};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

pub(super) static CLUSTER: Shared = Shared::new(Settings::default);

pub(super) const HOUR_MS: i64 = 3_600_000;

/// Publishes a batch of records to be delivered at `due_ms`, and returns the id of the delayed
/// batch.
pub(super) async fn publish_at(topic: &Topic, via: u32, due_ms: i64, content: Content) -> String {
    let response = topic
        .post(via, &format!("?deliver_at_ms={due_ms}"), content)
        .await
        .unwrap()
        .expect(202);
    assert_eq!(response["due_ms"], due_ms);
    response["id"].as_str().unwrap().to_owned()
}

async fn get(topic: &Topic, via: u32, query: &str) -> Answer {
    Http::new()
        .get(&topic.url(via, &format!("delayed{query}")))
        .await
        .unwrap()
}

async fn delete(topic: &Topic, via: u32, rest: &str) -> Answer {
    Http::new()
        .delete(&topic.url(via, &format!("delayed{rest}")))
        .await
        .unwrap()
}

pub(super) async fn list(topic: &Topic, via: u32, limit: u32) -> Vec<Value> {
    let mut records = Vec::new();
    let mut after = String::new();
    loop {
        let page = get(topic, via, &format!("?limit={limit}{after}"))
            .await
            .expect(200);
        let listed = page["records"].as_array().unwrap();
        assert!(listed.len() <= limit as usize, "{page}");
        records.extend(listed.iter().cloned());
        let Some(next) = page["next"].as_str() else {
            assert_eq!(page["count"], records.len());
            return records;
        };
        after = format!("&after={next}");
    }
}

/// Runs the command line, which must succeed. Returns its standard output and its standard error.
pub(super) async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> (String, String) {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(arguments)
        .args(["--brokers", &cluster.url(1)])
        .stdin(std::process::Stdio::null());
    let output = command.output().await.unwrap();

    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    (String::from_utf8(output.stdout).unwrap(), stderr)
}

async fn await_count(topic: &Topic, via: u32, most: u64) {
    eventually(
        &format!("at most {most} records are pending"),
        WAIT_MAX,
        async || {
            let response = Http::new().get(&topic.url(via, "delayed?limit=0")).await?;
            ensure!(
                response.json()["count"]
                    .as_u64()
                    .is_some_and(|count| count <= most),
                "{response}"
            );
            Ok(())
        },
    )
    .await;
}

/// Returns the sorted values of all records, once there are at least `count`.
async fn numbers(topic: &Topic, partitions: u32, count: usize) -> Vec<u64> {
    let found = all(topic, 1, partitions, count).await;
    let mut numbers: Vec<_> = found
        .iter()
        .map(|(_, record)| record.value.as_u64().unwrap())
        .collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_1500_of_1500_records_arrive_while_every_broker_is_killed() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = &Topic::create(&cluster, 1, "once", "rf=3&partitions=16&wait=ready").await;
    let kept = publish_at(
        topic,
        1,
        wall_ms() + HOUR_MS,
        value("cancelled after the kills"),
    )
    .await;
    // The records are due in three waves, so that deliveries are in flight each time a broker is
    // killed.
    let start_ms = wall_ms() + 2_500;
    let publishes = futures::stream::iter(0..1_500_u32).map(|number| {
        let due_ms = start_ms + i64::from(number / 500 * 3_000 + number % 500 * 2);
        publish_at(topic, 1 + number % 3, due_ms, value(number))
    });
    publishes.buffer_unordered(32).count().await;
    for id in 1..=3_u32 {
        await_count(topic, id, (1_900 - 500 * id).into()).await;
        cluster.kill9(id);
        cluster.start_broker(id);
        cluster.wait_broker_ready(id).await;
    }
    await_count(topic, 1, 1).await;
    // Count the delivered records by adding up the leaders' high watermarks. Reading the records
    // from a single replica could miss a duplicate that was committed a moment ago.
    let ends = eventually("the partitions' ends are known", WAIT_MAX, async || {
        let url = format!("{}/admin/topics/{}?ends=true", cluster.url(1), topic.name);
        let described = Http::new().get(&url).await?.json();
        let partitions = described["partitions"].as_array().into_iter().flatten();
        let ends: Option<u64> = partitions
            .map(|partition| partition["high_watermark"].as_u64())
            .sum();
        ensure!(ends >= Some(1_500), "{described}");
        Ok(ends)
    })
    .await;
    assert_eq!(ends, Some(1_500));
    assert_eq!(
        numbers(topic, 16, 1_500).await,
        (0..1_500).collect::<Vec<_>>()
    );
    eventually("the id has survived", WAIT_MAX, async || {
        let page = get(topic, 2, "").await.json();
        ensure!(page["records"][0]["id"] == kept.as_str(), "{page}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_records_are_listed_soonest_first_and_cancelled_by_id_in_their_own_topic() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "pending", "rf=3&partitions=8&wait=ready").await;
    let other = Topic::create(&cluster, 1, "other", "rf=3").await;
    assert_eq!(
        get(&topic, 2, "").await.expect(200),
        json!({"topic": topic.name, "count": 0, "records": []})
    );
    let due_ms = wall_ms() + HOUR_MS;
    let records: Vec<_> = (0..20)
        .map(|number| json!({"key": format!("k{number}"), "value": number}))
        .collect();
    let many = publish_at(
        &topic,
        1,
        due_ms + 1,
        Content::json(json!({"records": records}).to_string()),
    )
    .await;
    let bytes = Content::of("application/octet-stream", [0xff_u8]).with("Pubsub-Header-a", "b");
    let first = publish_at(&topic, 2, due_ms, bytes).await;
    let last = topic
        .post(3, "?delay_ms=7200000&partition=5", value("last"))
        .await
        .unwrap()
        .expect(202);
    publish_at(&other, 1, due_ms, value("other")).await;

    let listed = list(&topic, 3, 1_000).await;
    assert_eq!(list(&topic, 1, 3).await, listed);
    let ids: Vec<_> = listed
        .iter()
        .map(|record| record["id"].as_str().unwrap())
        .collect();
    assert_eq!(
        ids,
        [
            vec![first.as_str()],
            vec![many.as_str(); 20],
            vec![last["id"].as_str().unwrap()]
        ]
        .concat()
    );
    let shown = (
        &listed[0]["value"],
        &listed[0]["value_encoding"],
        &listed[0]["headers"],
    );
    assert_eq!(
        shown,
        (&json!("/w=="), &json!("base64"), &json!({"a": "b"}))
    );
    let expected = json!({"id": last["id"], "partition": 5, "due_ms": last["due_ms"], "key": null, "value": "last", "headers": {}});
    assert_eq!(listed[21], expected);
    let counted = get(&topic, 2, "?limit=0").await.expect(200);
    assert_eq!(
        counted,
        json!({"topic": topic.name, "count": 22, "records": []})
    );
    for query in ["?after=nonsense", "?limit=1001"] {
        get(&topic, 1, query)
            .await
            .expect_problem(422, "VALIDATION_FAILED");
    }

    let by_id = format!("/{many}");
    delete(&other, 1, &by_id)
        .await
        .expect_problem(404, "DELAYED_RECORD_NOT_FOUND");
    delete(&topic, 1, "/")
        .await
        .expect_problem(404, "ROUTE_NOT_FOUND");
    assert_eq!(
        delete(&topic, 2, &by_id).await.expect(200),
        json!({"topic": topic.name, "cancelled": 20})
    );
    delete(&topic, 3, &by_id)
        .await
        .expect_problem(404, "DELAYED_RECORD_NOT_FOUND");
    assert_eq!(delete(&topic, 1, "").await.expect(200)["cancelled"], 2);
    assert_eq!(delete(&topic, 2, "").await.expect(200)["cancelled"], 0);
    assert_eq!(
        (
            list(&topic, 3, 5).await.len(),
            list(&other, 3, 5).await.len()
        ),
        (0, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_either_delivered_or_counted_as_cancelled() {
    let cluster = CLUSTER.get().await;
    let topic = &Topic::create(&cluster, 1, "race", "rf=3&partitions=4&wait=ready").await;
    let races = futures::stream::iter(0..120_u32).map(|number| async move {
        let due_ms = if number == 0 {
            wall_ms() + HOUR_MS
        } else {
            wall_ms() + i64::from(number)
        };
        let id = publish_at(topic, 1 + number % 3, due_ms, value(number)).await;
        let response = delete(topic, 1 + number / 3 % 3, &format!("/{id}")).await;
        assert!([200, 404].contains(&response.status), "{response}");
        (response.status == 404).then_some(u64::from(number))
    });
    let results: Vec<_> = races.buffered(8).collect().await;
    let delivered: Vec<_> = results.into_iter().flatten().collect();
    await_count(topic, 1, 0).await;
    assert!(!delivered.contains(&0));
    assert_eq!(numbers(topic, 4, delivered.len()).await, delivered);
}

#[tokio::test(flavor = "multi_thread")]
async fn more_records_are_cancelled_than_one_commit_takes() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "many", "rf=3").await;
    publish_at(&topic, 1, wall_ms() + HOUR_MS, value(1)).await;
    let mut entry = Value::Null;
    let mut cursor = json!(0);
    while entry.is_null() {
        let page = Http::new()
            .get(&format!(
                "{}/export/delayed?cursor={cursor}",
                cluster.url(1)
            ))
            .await
            .unwrap()
            .expect(200);
        let mut added = page["added"].as_array().unwrap().iter();
        entry = added
            .find(|it| it["topic"] == topic.name.as_str())
            .cloned()
            .unwrap_or_default();
        cursor = page["next"].clone();
    }
    for sequence in (0..DELAY_CANCEL_MAX).step_by(1_000) {
        let import = json!({"backup": "b", "sequence": sequence, "delayed": vec![&entry; 1_000]});
        Http::new()
            .post_json(&topic.url(2, "import/delayed"), &import)
            .await
            .unwrap()
            .expect(200);
    }
    let id = entry["publish_id"].as_str().unwrap();
    assert_eq!(
        delete(&topic, 3, &format!("/{id}")).await.expect(200)["cancelled"],
        DELAY_CANCEL_MAX + 1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_for_one_time_arrive_in_order_and_a_past_time_is_due_at_once() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "timed", "rf=3").await;
    publish_at(&topic, 1, 0, value(0)).await;
    let due_ms = wall_ms() + 700;
    for number in 1..20_u32 {
        publish_at(&topic, 1 + number % 3, due_ms, value(number)).await;
    }
    let found = all(&topic, 1, 1, 20).await;
    let values: Vec<_> = found
        .iter()
        .map(|(_, record)| record.value.as_u64().unwrap())
        .collect();
    assert_eq!(values, (0..20).collect::<Vec<_>>());
    assert!(
        found[1..].iter().all(|(_, record)| record.ts_ms >= due_ms),
        "due at {due_ms}: {found:?}"
    );
    for (query, names) in [
        (format!("{}", due_ms / 1_000), "milliseconds"),
        (
            format!("{}", due_ms + HOUR_MS + DELAY_MS_MAX.cast_signed()),
            "30 days",
        ),
        (format!("{due_ms}&delay_ms=0"), "not both"),
        (format!("{due_ms}&acks=leader"), "acks"),
    ] {
        let refused = topic
            .post(1, &format!("?deliver_at_ms={query}"), value(1))
            .await
            .unwrap();
        let refused = refused.expect_problem(422, "VALIDATION_FAILED");
        assert!(refused.to_string().contains(names), "{query}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_and_the_command_line_schedule_list_and_cancel() {
    let cluster = CLUSTER.get().await;
    let name = &Topic::create(&cluster, 1, "tools", "rf=3").await.name;
    let pubsub = async |arguments: &[&str]| pubsub(&cluster, arguments).await.0;
    let client = Client::new(&cluster.urls()).unwrap();
    let producer = client.producer(name);
    let records = [NewRecord::json(&1).unwrap(), NewRecord::json(&2).unwrap()];
    let due_ms = wall_ms() + HOUR_MS;
    let at = Due::At(UNIX_EPOCH + Duration::from_millis(due_ms.cast_unsigned()));
    let timed = producer.schedule(&records, at).await.unwrap();
    assert_eq!((timed.due_ms, timed.count), (due_ms, 2));
    let delayed = producer
        .schedule(&records[..1], Due::After(Duration::from_secs(7_200)))
        .await
        .unwrap();
    pubsub(&[
        "publish",
        name,
        "soonest",
        "--at",
        &format!("timestamp:{}", due_ms - 1),
    ])
    .await;

    assert_eq!(pubsub(&["delayed", "count", name]).await, "4\n");
    let table = pubsub(&["delayed", "list", name, "--limit", "1"]).await;
    assert!(
        table.contains("\"soonest\"") && table.contains("1 of 4") && table.contains("--after="),
        "{table}"
    );
    let page: Value =
        serde_json::from_str(&pubsub(&["delayed", "list", name, "-o", "json"]).await).unwrap();
    assert_eq!(
        (&page["records"][0]["due_ms"], &page["records"][3]["id"]),
        (&json!(due_ms - 1), &json!(delayed.id))
    );
    assert_eq!(
        client
            .admin()
            .cancel_delayed(name, &timed.id.unwrap())
            .await
            .unwrap()
            .cancelled,
        2
    );
    assert!(
        pubsub(&["delayed", "cancel", name, &delayed.id.unwrap()])
            .await
            .starts_with("cancelled 1 ")
    );
    assert!(
        pubsub(&["delayed", "cancel", name, "--all", "--yes"])
            .await
            .starts_with("cancelled 1 ")
    );
    assert_eq!(client.admin().count_delayed(name).await.unwrap(), 0);
    let keyed = pubsub(&[
        "publish",
        name,
        "one",
        "two",
        "--delay",
        "1h",
        "--idempotency-key",
        "a",
    ])
    .await;
    assert!(
        pubsub(&["delayed", "cancel", name, keyed.trim()])
            .await
            .starts_with("cancelled 2 ")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_prints_the_id_of_each_delayed_request_once_on_standard_error() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "ids", "rf=3").await;

    let arguments = ["publish", &topic.name, "a", "b", "c", "--delay", "1h"];
    let (stdout, stderr) = pubsub(&cluster, &arguments).await;
    assert_eq!(stdout, "");

    let mut cancelled = 0;
    for line in stderr.lines() {
        if let Some(id) = line.strip_prefix("scheduled with id ") {
            let response = delete(&topic, 2, &format!("/{id}")).await.expect(200);
            cancelled += response["cancelled"].as_u64().unwrap();
        }
    }
    assert_eq!(cancelled, 3, "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_warns_when_its_idempotency_key_belongs_to_cancelled_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "warned", "rf=3").await;
    let arguments = [
        "publish",
        &topic.name,
        "a",
        "--delay=1h",
        "--idempotency-key=a",
        "--quiet",
    ];

    let (id, _) = pubsub(&cluster, &arguments).await;
    let (_, stderr) = pubsub(&cluster, &arguments).await;
    assert!(!stderr.contains("warning"), "{stderr}");

    let by_id = format!("/{}", id.trim());
    delete(&topic, 2, &by_id).await.expect(200);
    let (stdout, stderr) = pubsub(&cluster, &arguments).await;
    assert_eq!(stdout, id);
    assert!(
        stderr.contains("warning: ") && stderr.contains("use a new key"),
        "{stderr}"
    );
    assert_eq!(get(&topic, 3, "").await.expect(200)["count"], 0);
}
