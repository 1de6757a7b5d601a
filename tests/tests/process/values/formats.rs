//! What readers get in each format, and searches by value.

use super::{CLUSTER, OTHER, TIMEOUT, Topic, bytes, values};
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http, items};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use std::time::Duration;

/// Avro in Confluent's framing, which happens to be valid UTF-8.
const AVRO: &[u8] = b"\0\0\0\0\x07\x06Ada";
const KAFKA_VALUES: [&[u8]; 6] = [b"{\"a\":1}\n", b"a", b"\"a\"", b"12", AVRO, b"\xff"];

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_or_the_topic_chooses_the_format() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    assert_eq!(topic.produce(&KAFKA_VALUES, None).await, (0, 0));
    topic.publish(json!({"value": "a"})).await;
    let binary_json = json!({"value": "W3RydWVd", "value_encoding": "base64"});
    topic.publish(binary_json).await;

    let avro = str::from_utf8(AVRO).unwrap();
    let stored = topic.consume().await;
    let exact = stored.iter().flatten().map(|value| bytes(value));
    let (invalid, array) = (bytes(b"\xff"), bytes(b"[true]"));
    for (format, expected) in [
        (
            "json",
            json!([{"a": 1}, "a", "a", 12, avro, invalid, "a", [true]]),
        ),
        (
            "text",
            json!([
                "{\"a\":1}\n",
                "a",
                "\"a\"",
                "12",
                avro,
                invalid,
                "a",
                "[true]"
            ]),
        ),
        ("bytes", exact.collect()),
        (
            "auto",
            json!([{"a": 1}, "a", "\"a\"", "12", avro, invalid, "a", array]),
        ),
        (
            "legacy",
            json!([{"a": 1}, "a", "a", 12, avro, invalid, "a", array]),
        ),
    ] {
        let requested = topic.records(&format!("value_format={format}")).await;
        assert_eq!(json!(values(&requested)), expected, "{format}");

        topic.alter(json!({"value_format": format})).await;
        assert_eq!(topic.records("").await, requested, "{format}");
    }
    assert_eq!(topic.consume().await, stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_that_returns_records_has_the_formats() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"compact": true})).await;
    let record = json!({"key": "k", "value": {"a": 1}});
    topic.publish(record.clone()).await;
    let delayed = topic.send("POST /topics/{}/publish?delay_ms=3600000", record);
    delayed.await.expect(202);

    let formats = "value_format=bytes&key_format=bytes";
    let check = |record: &Value, route: &str| {
        let found = values(std::slice::from_ref(record));
        assert_eq!(found, [bytes(b"{\"a\":1}")], "{route}");
        assert_eq!(record["key"], "aw==", "{route}");
        assert_eq!(record["key_encoding"], "base64", "{route}");
    };

    let jobs = topic.take(json!({"value_format": "bytes", "key_format": "bytes"}));
    let jobs = jobs.await;
    check(&jobs[0], "take");
    topic.dead_letter(&jobs).await;
    check(&topic.await_dead_letters(1, formats).await[0], "letters");

    let check_reads = async |query: &str| {
        for (route, pointer) in [
            ("/topics/{}/records?partition=0&from=0", "/records/0"),
            ("/topics/{}/records?last=1", "/records/0"),
            ("/topics/{}/keys/k?", ""),
            ("/topics/{}/delayed?", "/records/0"),
            ("/poll?topic={}&from_offset=0", "/records/0"),
            ("/poll?topics={}&from=earliest", "/records/0"),
            ("/groups/{}/jobs/0/0?topic={}", "/record"),
        ] {
            let response = topic.get(&format!("{route}&{query}")).await.expect(200);
            check(response.pointer(pointer).expect(route), route);
        }

        for route in ["/topics/{}/stream?", "/stream?topics={}&"] {
            let path = route.replace("{}", &topic.name);
            let url = format!("{}{path}from=earliest&{query}", cluster.url(OTHER));
            let mut stream = EventStream::open(&url, "").await.unwrap();
            let event = stream.next_of("record", TIMEOUT).await.unwrap();
            check(&event.data, route);
        }
    };
    check_reads(formats).await;
    let settings = json!({"value_format": "bytes", "key_format": "bytes"});
    topic.alter(settings).await;
    check_reads("").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_at_the_end_of_a_topic_each_get_their_own_format() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"value_format": "text"})).await;
    let mut streams = Vec::new();
    for (query, expected) in [
        ("", json!("12")),
        ("value_format=bytes", bytes(b"12")),
        ("value_format=json", json!(12)),
    ] {
        let (url, name) = (cluster.url(OTHER), &topic.name);
        let url = format!("{url}/topics/{name}/stream?from=earliest&{query}");
        streams.push((EventStream::open(&url, "").await.unwrap(), expected));
    }

    for _ in 0..3 {
        assert_eq!(topic.produce(&[b"12"], None).await.0, 0);
        for (stream, expected) in &mut streams {
            let event = stream.next_of("record", TIMEOUT).await.unwrap();
            assert_eq!(values(&[event.data])[0], *expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_topic_stores_strings_without_quotes_also_as_dead_letters() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"value_format": "text"})).await;
    topic.publish(json!({"value": "say \"12\""})).await;
    let lines = Content::of("application/x-ndjson", "{\"value\":\"12\"}\n");
    let published = topic.send_content("POST /topics/{}/publish", lines);
    published.await.expect(200);
    assert_eq!(topic.produce(&[b"\"x\""], None).await.0, 0);

    let stored = topic.consume().await;
    let expected = ["say \"12\"", "12", "\"x\""];
    assert_eq!(stored, expected.map(|text| Some(text.into())));

    topic.dead_letter(&topic.take(json!({})).await).await;
    assert_eq!(values(&topic.await_dead_letters(3, "").await), expected);
    let redriven = topic.send("POST /groups/{}/redrive", json!({"topic": topic.name}));
    assert_eq!(redriven.await.expect(200)["redriven"], 3);
    assert_eq!(values(&topic.take(json!({})).await), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_json_null_differs_from_a_tombstone() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"value_format": "json"})).await;
    assert_eq!(topic.produce(&[b"null"], None).await.0, 0);
    topic.publish(json!({"value": null})).await;
    let json_null = json!({"value": null, "json_null": true});
    topic.publish(json_null).await;

    let null = Some(b"null".to_vec());
    assert_eq!(topic.consume().await, [null.clone(), None, null]);
    let records = topic.records("").await;
    let marks: Vec<_> = records.iter().map(|it| it["json_null"] == true).collect();
    assert_eq!(marks, [true, false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_search_values_and_streams_refuse_to() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    let escaped = br#"{"user":{"id":7},"city":"Malm\u00f6"}"#;
    assert_eq!(topic.produce(&[escaped, AVRO], None).await.0, 0);
    let record = json!({"value": {"user": {"id": 70}, "name": "Ada"}});
    topic.publish(record).await;

    for (filter, expected) in [
        ("value*=Ada", vec![1, 2]),
        ("value*=Malm%C3%B6", vec![0]),
        ("value:/user/id=7", vec![0]),
        ("value:/user/id^=7", vec![0, 2]),
        ("value:/user/id^=7&filter=value*=Ada", vec![2]),
    ] {
        for route in [
            "/topics/{}/records?partition=0&from=0",
            "/topics/{}/records?last=10",
            "/poll?topic={}&from_offset=0",
            "/poll?topics={}&from=earliest",
        ] {
            let found = topic.get(&format!("{route}&filter={filter}")).await;
            let found = found.expect(200);
            let offsets = items(&found["records"]).iter().map(|it| &it["offset"]);
            assert_eq!(json!(Vec::from_iter(offsets)), json!(expected), "{route}");
        }
    }

    let refused = topic.get("/topics/{}/stream?filter=value*=Ada").await;
    refused.expect_problem(422, "VALIDATION_FAILED");
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_a_topic_as_soon_as_it_is_created() {
    let cluster = Cluster::ready(Settings::with_sync_faults()).await;
    let http = Http::new();
    let (controller, _) = cluster.controller().await;
    let slow = cluster.others(controller)[0];
    cluster.slow_syncs(slow, Duration::from_millis(100));

    for path in ["/metadata", "/admin/topics", "/ui/topics"] {
        let name = unique("listed");
        let url = format!("{}/admin/topics", cluster.url(controller));
        let body = json!({"name": name, "rf": 1, "owner_id": controller});
        http.post_json(&url, &body).await.unwrap().expect(200);

        let listed = http.get(&(cluster.url(slow) + path)).await.unwrap();
        assert!(listed.text().contains(&name), "{path}: {listed}");
    }
}
