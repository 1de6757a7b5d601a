//! Fills a cluster with every kind of state that is copied.

use super::WAIT_MAX;
use super::kinds::Way;
use super::probes::{Site, get, send, success};
use anyhow::ensure;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::{Content, items};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::request::Request;
use pubsub_tests::kafka::transactions::{Commit, Transactor, Version};
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;

/// Creates the topics and queues with their defaults.
pub(super) async fn declare(site: &Site) {
    let create = "POST /admin/topics?wait=ready";
    let names = "configured single table sqs events ledger later tuning letters jobs failing";
    for name in names.split(' ') {
        call(site, create, json!({"name": name})).await;
    }
    let once = json!({"name": "once", "dedup_window_ms": HOUR_MS});
    call(site, create, once).await;

    for (topic, count) in [("jobs", 10), ("failing", 5)] {
        let records: Vec<Value> = (0..count).map(|n| json!({"value": n})).collect();
        publish(site, topic, json!(records)).await;
    }
    for (group, topic) in [
        ("workers", "jobs"),
        ("menders", "failing"),
        ("tuned", "tuning"),
    ] {
        configure(site, group, json!({"topic": topic})).await;
    }
}

/// Changes everything that the probes observe. They store the idempotency keys themselves.
pub(super) async fn fill(site: &Site, way: Way) {
    topic_settings(site, way).await;
    records_and_offsets(site).await;
    transactions(site).await;
    delayed_records(site).await;
    access(site).await;
    queue_settings(site).await;
    jobs(site).await;
    dead_letters(site).await;
}

async fn topic_settings(site: &Site, way: Way) {
    let alter = async |topic: &str, settings: Value| {
        call(site, &format!("PATCH /admin/topics/{topic}"), settings).await;
    };
    let settings = json!({
        "partitions": 3, "min_isr": 2, "retention_ms": 24 * HOUR_MS, "retention_bytes": 1 << 30,
        "retention_groups": ["readers"], "max_record_bytes": 100_000, "compression": "zstd",
        "partitioner": "crc32c", "dedup_window_ms": HOUR_MS, "index_keys": true,
        "kafka_settings": {"message.timestamp.type": "LogAppendTime"},
        "value_format": "json", "key_format": "bytes", "validation": "report",
        "schema": {"type": "object"}, "follow_source_retention": true,
    });
    alter("configured", settings).await;
    // Mirrors refuse a topic with unclean elections.
    let settings = json!({"replication_factor": 1, "unclean_election": way == Way::Restore});
    alter("single", settings).await;

    // A topic remembers what its earlier, shorter retention of tombstones may have removed.
    alter("table", json!({"compact": true})).await;
    let longer = json!({"kafka_settings": {"delete.retention.ms": "172800000"}});
    alter("table", longer).await;

    let queue = json!({
        "delay_seconds": 5, "receive_wait_seconds": 3, "max_message_bytes": 2_048,
        "tags": {"team": "shop"},
    });
    alter("sqs", json!({"value_format": "text", "sqs": queue})).await;
}

async fn records_and_offsets(site: &Site) {
    let records = json!([
        {"value": "purged"},
        {"key": "k", "value": {"n": 1}, "headers": {"h": 1}},
        {"key": "k", "value": null},
        {"key": "/w==", "key_encoding": "base64", "value": "AP8=", "value_encoding": "base64"},
        {"value": "last"},
    ]);
    publish(site, "events", records).await;
    let purge = json!({"before_offset": 1});
    call(site, "POST /admin/topics/events/purge", purge).await;

    let compressible = |n| json!({"key": format!("key-{n}"), "value": {"text": "a".repeat(200)}});
    publish(site, "configured", (0..9).map(compressible).collect()).await;

    for mut commit in [
        json!({"offset": 1, "group_id": "readers"}),
        json!({"offset": 2, "consumer_id": "alone"}),
        json!({"offset": 3}),
    ] {
        commit["topic"] = json!("events");
        commit["partition"] = json!(0);
        call(site, "POST /commit", commit).await;
    }
    let stores_a_selector = "/poll?topics=ev*&consumer_id=alone&from=latest&timeout_ms=0";
    get(site, stores_a_selector).await.unwrap();
}

/// The aborted transactions leave a gap in the middle of the log, and one at its end.
async fn transactions(site: &Site) {
    let producer = Transactor::init(site.cluster.place(1).kafka, "bookkeeper", Version::Two);
    let mut producer = producer.await.unwrap();
    for (next, commits) in [(1, true), (2, false), (3, true), (4, false)] {
        let text = format!("transaction {next}");
        let records = [Record::of(text.as_str())];
        assert_eq!(producer.produce("ledger", 0, &records).await.unwrap().0, 0);
        let commit = Commit {
            group: "books",
            topic: "events",
            next,
            metadata: &text,
            ..Commit::default()
        };
        assert_eq!(producer.commit_with(commit).await.unwrap(), 0);
        if commits {
            producer.commit().await.unwrap();
        } else {
            producer.abort().await.unwrap();
        }
    }
}

async fn delayed_records(site: &Site) {
    let delay = async |query: &str, record: Value| {
        let operation = format!("POST /topics/later/publish?{query}");
        call(site, &operation, record).await
    };
    delay("delay_ms=1", json!({"value": "delivered"})).await;
    await_length(site, "/topics/later/records?last=9", "records", 1).await;
    await_length(site, "/topics/later/delayed", "records", 0).await;

    let cancelled = delay("delay_ms=3600000", json!({"value": "cancelled"})).await;
    let id = cancelled["id"].as_str().unwrap();
    let cancel = format!("DELETE /topics/later/delayed/{id}");
    call(site, &cancel, Value::Null).await;

    let growth = json!({"partitions": 2});
    call(site, "PATCH /admin/topics/later", growth).await;
    let keyed = json!([{"key": "a", "value": 1, "headers": {"h": 1}}, {"key": "a", "value": 2}]);
    delay("delay_ms=7200000", json!({"records": keyed})).await;
    let tomorrow_ms = jiff::Timestamp::now().as_millisecond() + 86_400_000;
    let query = format!("partition=1&deliver_at_ms={tomorrow_ms}");
    delay(&query, json!({"value": 3})).await;
}

async fn access(site: &Site) {
    let grant = json!({
        "service_accounts": ["shop/app"], "users": ["corp:ada"], "user_groups": ["corp:staff"],
        "tokens": [{"sha256": "ab".repeat(32), "expires_ms": 4_102_444_800_000_u64}],
        "scram_users": [{"name": "till", "password": "correct horse"}],
        "certificates": ["CN=till,O=Example"],
        "topics": ["*"], "groups": ["*"], "allow": ["read", "publish"],
    });
    call(site, "PUT /admin/grants/shop", grant).await;
    let tenant = json!({
        "prefix": "bills-", "members": {"service_accounts": ["billing/*"]},
        "quotas": {"partitions": 50, "stored_bytes": 1 << 30},
    });
    call(site, "PUT /admin/tenants/billing", tenant).await;
}

async fn queue_settings(site: &Site) {
    let mut settings = json!({
        "topic": "tuning", "max_attempts": 7, "ack_wait_ms": 45_000, "dead_letter_topic": "letters",
        "dead_letter_principal": {"service_account": "shop/app"}, "dead_letters": "all",
        "ordered": false, "fair": true, "max_in_flight": 9, "max_in_flight_per_key": 2,
        "filter": [{"prefix": "eu-"}], "from": "latest", "paused": true,
        "backoff_initial_ms": 2_000, "backoff_multiplier": 3, "backoff_max_ms": 50_000,
        "backoff_jitter_percent": 10, "rate_limit": 5, "rate_period_ms": 2_000,
    });
    configure(site, "tuned", settings.clone()).await;
    // A copy that applied `from: latest` anew would skip this job.
    publish(site, "tuning", json!([{"key": "eu-1", "value": 1}])).await;

    // The selectors are not stored in the order of their names.
    let first = json!({"topic": "past.*", "max_attempts": 2});
    configure(site, "patterns", first).await;
    settings["topic"] = json!("future.*");
    configure(site, "patterns", settings).await;

    let share_group = Request {
        group: "sharing".to_owned(),
        configures_group: true,
        ..Request::default()
    };
    let mut kafka = Connection::open(site.cluster.place(1).kafka).await.unwrap();
    let altered = share_group.send(&mut kafka, Api::IncrementalAlterConfigs);
    assert_eq!(altered.await.unwrap().code, 0);
    let start = json!({"topic": "*", "defaults_only": true, "from_duration": "PT1H"});
    configure(site, "sharing", start).await;
}

/// Of the jobs in flight, 5 is cancelled and 6 is not. The jobs from 7 on were never delivered,
/// and 3 is replayed.
async fn jobs(site: &Site) {
    let taken = take(site, "workers", "jobs", 7).await;
    let outcomes = json!({
        "topic": "jobs", "group_id": "workers", "done": [taken[0], taken[2], taken[3]],
        "retry": [taken[1]], "delay_ms": 5 * HOUR_MS, "reason": "the printer is jammed",
        "snooze": [taken[4]], "snooze_ms": 7 * HOUR_MS,
    });
    call(site, "POST /ack", outcomes).await;
    let cancel = json!({"topic": "jobs", "jobs": at(&[5, 8])});
    call(site, "POST /groups/workers/cancel", cancel).await;

    let replay = json!({"replay": {"group": "workers", "topic": "jobs", "from": "3", "to": "4"}});
    let preview = call(site, "POST /admin/preview", replay).await;
    call(site, "POST /admin/confirm", preview).await;
}

/// Of three redriven jobs, one is finished, one has failed again, and one was not delivered. Of the
/// other two dead letters, one is discarded.
async fn dead_letters(site: &Site) {
    let taken = take(site, "menders", "failing", 5).await;
    let outcomes = json!({"topic": "failing", "group_id": "menders", "dead": taken});
    call(site, "POST /ack", outcomes).await;
    await_length(site, "/groups/menders/jobs?topic=failing", "jobs", 0).await;

    for (action, offsets) in [("redrive", &[0, 1, 2][..]), ("discard", &[3][..])] {
        let letters = json!({"topic": "failing", "dead_letters": at(offsets)});
        call(site, &format!("POST /groups/menders/{action}"), letters).await;
    }
    let taken = take(site, "menders", "failing", 2).await;
    let outcomes = json!({
        "topic": "failing", "group_id": "menders", "done": [taken[0]],
        "retry": [taken[1]], "delay_ms": 3 * HOUR_MS, "reason": "still broken",
    });
    call(site, "POST /ack", outcomes).await;
}

fn at(offsets: &[u64]) -> Value {
    let place = |offset| json!({"partition": 0, "offset": offset});
    offsets.iter().map(place).collect()
}

/// Takes the next jobs for an hour, and returns their receipts.
async fn take(site: &Site, group: &str, topic: &str, count: usize) -> Vec<Value> {
    let request = json!({
        "topic": topic, "group_id": group, "max_records": count,
        "timeout_ms": 10_000, "ack_wait_ms": HOUR_MS,
    });
    let taken = call(site, "POST /take", request).await;
    let jobs = items(&taken["records"]);
    assert_eq!(jobs.len(), count, "{taken}");
    jobs.iter().map(|job| job["receipt"].clone()).collect()
}

async fn await_length(site: &Site, path: &str, list: &str, length: usize) {
    let what = format!("{path} has {length} {list}");
    eventually(&what, WAIT_MAX, async || {
        let found = get(site, path).await?;
        ensure!(items(&found[list]).len() == length, "{found}");
        Ok(())
    })
    .await;
}

async fn publish(site: &Site, topic: &str, records: Value) {
    let operation = format!("POST /topics/{topic}/publish");
    call(site, &operation, json!({"records": records})).await;
}

async fn configure(site: &Site, group: &str, settings: Value) {
    call(site, &format!("PATCH /groups/{group}"), settings).await;
}

async fn call(site: &Site, operation: &str, body: Value) -> Value {
    let (method, path) = operation.split_once(' ').unwrap();
    let content = match body {
        Value::Null => Content::default(),
        body => Content::json(body.to_string()),
    };
    success(send(site, method, path, content).await.unwrap()).unwrap()
}
