//! Filters on `/records` and `/poll`.

use super::{CLUSTER, create, each, get, poll, publish};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, NDJSON};
use pubsub_core::wire::selected::NEXT_OFFSET_HEADER;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};

/// Publishes 1,000 records. The record at offset 123 has the key `user-23` and the header `block`
/// with the value `1`.
async fn fill(topic: &Topic) {
    let record = |offset: u32| {
        let key = format!("user-{}", offset % 100);
        json!({"key": key, "value": offset, "headers": {"block": (offset / 100).to_string()}})
    };
    for block in 0..10 {
        let records: Vec<Value> = (block * 100..block * 100 + 100).map(record).collect();
        publish(topic, "", json!({"records": records})).await;
    }
    topic.settle().await;
}

async fn accepting(topic: &Topic, media: &str, query: &str) -> Answer {
    let content = Content::default().with("Accept", media);
    let url = topic.url(2, &format!("records?{query}"));
    Http::new().send("GET", &url, content).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_returns_the_matches_and_where_it_stopped() {
    let cluster = CLUSTER.get().await;
    let name = unique("filtered");
    fill(&create(&cluster, &name, "rf=1").await).await;

    let cases: [(&str, &[u64], u64); 5] = [
        ("key=user-7&max_records=2", &[7, 107], 207),
        (
            "key=user-7&key=user-9&filter=header:block=9",
            &[907, 909],
            1000,
        ),
        ("key_prefix=user-99&filter=header:block=3", &[399], 1000),
        ("key=user-1&max_bytes=1", &[1], 101),
        ("key=nobody", &[], 1000),
    ];
    for (via, (filter, offsets, next_offset)) in (1..=3).cycle().zip(cases) {
        for path in [
            format!("/topics/{name}/records?{filter}"),
            format!("/poll?topic={name}&from_offset=0&timeout_ms=0&{filter}"),
        ] {
            let page = get(&cluster, via, &path).await.expect(200);
            assert_eq!(json!(each(&page, "offset")), json!(offsets), "{path}");
            assert_eq!(page["high_watermark"], 1000, "{path}");

            // A read may stop anywhere between its last record and the next match.
            let stopped = page["next_offset"].as_u64().unwrap();
            let earliest = offsets.last().map_or(next_offset, |last| last + 1);
            assert!(
                (earliest..=next_offset).contains(&stopped),
                "{path}: {page}"
            );
        }
    }

    let query = format!("topics={name}*&key=user-5&filter=header:block=5");
    assert_eq!(each(&poll(&cluster, 1, &query).await, "offset"), [505]);
}

#[tokio::test(flavor = "multi_thread")]
async fn json_lines_report_progress_in_a_header_and_batches_refuse_a_filter() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &unique("lines"), "rf=3").await;
    fill(&topic).await;

    let lines = accepting(&topic, NDJSON, "key=user-3&from=750").await;
    assert_eq!(lines.text().lines().count(), 2, "{lines}");
    let none = accepting(&topic, NDJSON, "key=nobody").await;
    assert_eq!(none.text(), "");
    assert_eq!(none.header(NEXT_OFFSET_HEADER), "1000");

    let batches = accepting(&topic, BATCH_MEDIA_TYPE, "key=user-3").await;
    batches.expect_problem(422, "VALIDATION_FAILED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_read_outlasts_records_that_do_not_match() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &unique("waiting"), "rf=3").await;
    let path = format!("/topics/{}/records?key=wanted&wait_ms=30000", topic.name);

    let (page, ()) = tokio::join!(get(&cluster, 3, &path), async {
        for key in ["a", "b", "c", "wanted"] {
            publish(&topic, "", json!({"key": key, "value": 1})).await;
        }
    });
    assert_eq!(each(&page.expect(200), "offset"), [3]);
}
