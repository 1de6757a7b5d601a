//! Topics that report or reject invalid values.

use super::{CLUSTER, LEADER, OTHER, TIMEOUT, Topic, values};
use anyhow::ensure;
use pubsub_client::Client;
use pubsub_client::record::NewRecord;
use pubsub_core::record::{BatchBuilder, ValueKind};
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::{Answer, Content, Http, items};
use pubsub_tests::kafka::batch::Producer;
use serde_json::{Value, json};

const INVALID_RECORD: i16 = 87;
const VALID: &[u8] = br#"{"total":2}"#;
const INVALID: &[u8] = br#"{"total":"secret"}"#;

pub(super) fn orders(validation: &str) -> Value {
    let schema = json!({"type": "object", "properties": {"total": {"type": "number"}}});
    json!({"value_format": "json", "validation": validation, "schema": schema})
}

#[track_caller]
fn assert_rejected(response: Answer, location: &[&str]) {
    let problem = response.expect_problem(422, "VALIDATION_FAILED");
    let fault = &problem["detail"][0];
    assert_eq!(fault["type"], "invalid_value", "{problem}");
    assert_eq!(fault["loc"], json!(location), "{problem}");

    let message = fault["msg"].as_str().unwrap();
    assert!(message.contains("at /total") && !message.contains("secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_stores_an_invalid_record() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, orders("enforce")).await;
    let good = json!({"value": {"total": 2}});
    let bad = json!({"value": {"total": "secret"}});
    let encoded = json!({"value": super::bytes(INVALID)["base64"], "value_encoding": "base64"});
    let copy = json!({"value": bad["value"], "kafka": {"timestamp_ms": 1}});
    let many = json!({"records": [good, bad]});

    let mut batch = BatchBuilder::new();
    for value in [VALID, INVALID] {
        batch.push(None, b"", ValueKind::Json, value);
    }
    let batch = batch
        .build(0, Default::default(), 0)
        .unwrap()
        .bytes()
        .to_vec();
    let lines = format!("{good}\n").repeat(3_000) + &format!("{bad}\n");

    let of = |body: &Value| Content::json(body.to_string());
    for (content, location) in [
        (of(&bad), &["body", "value"][..]),
        (of(&encoded), &["body", "value"]),
        (of(&copy), &["body", "value"]),
        (of(&many), &["body", "records", "1", "value"]),
        (
            Content::of("application/x-ndjson", lines),
            &["body", "3001", "value"],
        ),
        (
            Content::of(BATCH_MEDIA_TYPE, batch),
            &["body", "1", "value"],
        ),
    ] {
        let response = topic.send_content("POST /topics/{}/publish", content);
        assert_rejected(response.await, location);
    }

    for query in ["acks=none", "acks=leader", "delay_ms=1", "partition=0"] {
        let operation = format!("POST /topics/{{}}/publish?{query}");
        for content in [of(&bad), of(&bad).with("idempotency-key", query)] {
            let response = topic.send_content(&operation, content).await;
            assert_eq!(response.status, 422, "{query}: {response}");
        }
    }

    let batch = [VALID, INVALID];
    assert_eq!(topic.produce(&batch, None).await.0, INVALID_RECORD);
    assert_eq!(topic.produce(&[b"{"], None).await.0, INVALID_RECORD);

    topic.publish(good).await;
    topic.publish(json!({"key": "k", "value": null})).await;
    assert_eq!(topic.consume().await, [Some(VALID.to_vec()), None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_of_a_stored_request_succeeds_after_the_schema_has_changed() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    let bad = Content::json(json!({"value": {"total": "secret"}}).to_string());
    let numbered = |sequence: &str| {
        let id = "00000000-0000-4000-8000-000000000001";
        let content = bad.clone().with("producer-id", id);
        content
            .with("producer-epoch", "0")
            .with("producer-seq", sequence)
    };
    let keyed = |key: &str| bad.clone().with("idempotency-key", key);
    let producer = |sequence| {
        Some(Producer {
            id: 7,
            epoch: 0,
            sequence,
        })
    };
    let now = "POST /topics/{}/publish?partition=0";
    let later = "POST /topics/{}/publish?delay_ms=3600000";

    let send_all = async || {
        let first = topic.send_content(now, numbered("0")).await.expect(200);
        let second = topic.send_content(now, keyed("a")).await.expect(200);
        let delayed = topic.send_content(later, keyed("b")).await.expect(202);
        let produced = topic.produce(&[INVALID], producer(0)).await;
        json!([first["offset"], second["offset"], delayed["id"], produced])
    };
    let stored = send_all().await;
    topic.alter(orders("enforce")).await;
    assert_eq!(send_all().await, stored);

    for (operation, content) in [(now, numbered("1")), (now, keyed("c")), (later, keyed("d"))] {
        let response = topic.send_content(operation, content).await;
        assert_rejected(response, &["body", "value"]);
    }
    let rejected = topic.produce(&[INVALID], producer(1)).await;
    assert_eq!(rejected.0, INVALID_RECORD);
    assert_eq!(topic.produce(&[VALID], producer(1)).await, (0, 3));
    assert_eq!(
        topic.get("/topics/{}/delayed").await.expect(200)["count"],
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_names_the_invalid_record_and_sends_the_others() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, orders("enforce")).await;
    let client = Client::new(&cluster.urls()).unwrap();
    let order = |key: usize| {
        let total = if key == 7 { json!("7") } else { json!(key) };
        let record = NewRecord::json(&json!({"total": total})).unwrap();
        record.key(key.to_string())
    };

    let producer = client.batch_producer(&topic.name, Default::default());
    let mut tickets = Vec::new();
    for key in 0..10 {
        tickets.push(producer.send(order(key)).await.unwrap());
    }
    for (key, ticket) in tickets.into_iter().enumerate() {
        assert_eq!(ticket.await.is_err(), key == 7);
    }
    assert_eq!(topic.consume().await.len(), 9);

    topic.alter(json!({"partitions": 4})).await;
    let producer = client.producer(&topic.name);
    let records: Vec<_> = (0..10).map(order).collect();
    let error = producer.publish_many(&records).await.unwrap_err();
    assert!(error.to_string().contains("records.7.value"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reported_record_is_stored_counted_and_logged_without_its_value() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, orders("report")).await;
    let records = json!([{"value": {}}, {"value": {"total": "secret"}}, {"value": 1}]);
    topic.publish(json!({"records": records})).await;
    assert_eq!(topic.produce(&[INVALID], None).await, (0, 3));

    for (broker, count, offset) in [(OTHER, 2, 1), (LEADER, 1, 3)] {
        let metrics = Http::new().get(&(cluster.url(broker) + "/metrics")).await;
        let labels = format!("topic=\"{}\",validation=\"report\"", topic.name);
        let line = format!("pubsub_invalid_records_total{{{labels}}} {count}\n");
        assert!(metrics.unwrap().text().contains(&line), "{line}");

        let logged = eventually("the record is logged", TIMEOUT, async || {
            let log = cluster.whole_log(broker);
            let mut lines = log.lines().filter(|line| line.contains(&topic.name));
            let line = lines.find(|line| line.contains("an invalid record was stored"));
            line.map(str::to_owned).ok_or(anyhow::anyhow!("not yet"))
        });
        let logged = logged.await.replace("\":", "=");
        assert!(logged.contains(&format!("offset={offset}")), "{logged}");
        assert!(logged.contains("/total") && !logged.contains("secret"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_returns_what_the_topic_once_accepted_but_no_forged_invalid_value() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, orders("enforce")).await;
    assert_eq!(topic.produce(&[VALID], None).await.0, 0);
    topic
        .publish(json!({"key": "k", "value": {"total": 3}}))
        .await;
    topic.dead_letter(&topic.take(json!({})).await).await;
    let written = topic.await_dead_letters(2, "").await;

    let mut stricter = orders("enforce");
    stricter["schema"]["required"] = json!(["currency"]);
    topic.alter(stricter).await;

    // Each forgery differs from the record at offset 1 in one respect. The last one is valid anyway.
    for (key, value, partition, offset) in [
        ("k", json!({"total": 4}), 0, 1),
        ("other", json!({"total": 3}), 0, 1),
        ("k", json!({"total": 3}), 1, 1),
        ("k", json!({"total": 3}), 0, 2),
        ("k", json!({"total": 3}), 0, u64::MAX),
        ("k", json!({"total": 5, "currency": "EUR"}), 0, 9),
    ] {
        let mut headers = written[1]["headers"].clone();
        headers["dead-letter-partition"] = json!(format!("{partition}"));
        headers["dead-letter-offset"] = json!(format!("{offset}"));
        let forged = json!({"key": key, "value": value, "headers": headers});
        let published = topic.send("POST /topics/{}.dead/publish", forged).await;
        published.expect(200);
    }

    let redriven = topic.send("POST /groups/{}/redrive", json!({"topic": topic.name}));
    let redriven = redriven.await.expect(200);
    assert_eq!(redriven["redriven"], 3, "{redriven}");
    let skipped = items(&redriven["skipped"]);
    assert_eq!(skipped.len(), 5, "{redriven}");
    assert!(skipped[0]["reason"].to_string().contains("original record"));

    let mut jobs = Vec::new();
    while jobs.len() < 2 {
        jobs.extend(topic.take(json!({})).await);
    }
    let totals = Vec::from_iter(
        jobs.iter()
            .map(|job| job["value"]["total"].as_u64().unwrap()),
    );
    assert_eq!(totals[..2], [2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_wait_while_their_topic_enforces_validation() {
    let cluster = CLUSTER.get().await;
    let letters = Topic::create(&cluster, orders("report")).await;
    let topic = Topic::create(&cluster, json!({})).await;
    let settings = json!({"topic": topic.name, "dead_letter_topic": letters.name});
    topic.send("PATCH /groups/{}", settings).await.expect(200);
    letters.alter(orders("enforce")).await;

    topic.publish(json!({"value": "failed"})).await;
    topic.dead_letter(&topic.take(json!({})).await).await;
    eventually("the queue names the cause", TIMEOUT, async || {
        let group = topic.get("/groups/{}").await.expect(200);
        let error = group["work"][0]["dead_letter_error"].to_string();
        ensure!(error.contains("enforces validation"), "{group}");
        Ok(())
    })
    .await;
    assert_eq!(letters.consume().await, []);

    letters.alter(orders("report")).await;
    assert_eq!(values(&topic.await_dead_letters(1, "").await), ["failed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_cannot_work_are_refused_with_the_cause() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"value_format": "json"})).await;
    let wrapped = (0..28).fold(
        json!({"properties": {"a": {}}}),
        |inner, _| json!({"allOf": [inner], "unevaluatedProperties": false}),
    );
    for (settings, cause) in [
        (json!({"schema": wrapped}), "subschemas"),
        (json!({"schema": {"pattern": "a[ab]{2000}c"}}), "pattern"),
        (json!({"sqs": {"move_tasks": [{}]}}), "only brokers"),
        (json!({"value_format": "avro"}), "expected one of"),
        (json!({"schema": "{}"}), "must be a JSON object"),
        (json!({"schema": {"type": "text"}}), "at /type"),
        (json!({"schema": {"not": {"$ref": "#"}}}), "recursive"),
        (json!({"schema": {"title": "x".repeat(40_000)}}), "32768"),
        (json!({"schema": {}, "value_format": "bytes"}), "requires"),
        (
            json!({"validation": "report", "value_format": null}),
            "requires",
        ),
    ] {
        let response = topic.send("PATCH /admin/topics/{}", settings).await;
        assert_eq!(response.status, 422, "{response}");
        assert!(response.text().contains(cause), "{response}");
    }

    let unchecked = json!({"schema": {}, "validation": "off"});
    let altered = topic.send("PATCH /admin/topics/{}", unchecked);
    let warnings = altered.await.expect(200)["warnings"].take();
    assert!(items(&warnings)[0].to_string().contains("no effect"));
}
