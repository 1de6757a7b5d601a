//! Which records a redrive returns, and that the jobs are exact.

use super::{CLUSTER, Queue, WAIT_MAX, publish};
use anyhow::ensure;
use pubsub_core::limits::RECORD_BYTES_MAX;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Content;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Record, encode};
use pubsub_tests::kafka::share::{ACCEPT, ShareFetch};
use serde_json::{Value, json};

/// Acquires and accepts `count` jobs as a share consumer, and returns them.
async fn accept(queue: &Queue, kafka: &mut Connection, count: usize) -> Vec<Record> {
    let describe = format!("GET /admin/topics/{}", queue.topic.name);
    let topic = queue.call(&describe, Value::Null).await;
    let id = topic["id"].as_str().unwrap().parse().unwrap();

    let (mut records, mut acks) = (Vec::new(), Vec::new());
    for epoch in 0..100 {
        let is_complete = records.len() == count;
        let request = ShareFetch {
            group: &queue.group,
            partition: (id, 0),
            epoch,
            records_max: if is_complete { 0 } else { 10 },
            acks: &acks,
        };
        let fetched = request.send(kafka).await.unwrap();
        assert_eq!(
            [fetched.code, fetched.fetch_code, fetched.acknowledge_code],
            [0; 3]
        );
        if is_complete {
            return records;
        }
        acks = fetched
            .records
            .iter()
            .map(|(offset, _)| (*offset, ACCEPT))
            .collect();
        records.extend(fetched.contents);
    }
    panic!("{} of {count} jobs were acquired", records.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn redriven_jobs_are_exact_in_both_protocols_up_to_the_record_limit() {
    let cluster = CLUSTER.get().await;
    // Use two replicas, so that one of the three brokers has no replica of the topic.
    let queue = Queue::create(&cluster, "rf=2").await;
    let name = &queue.topic.name;
    let mut kafka = Connection::open(cluster.place(queue.topic.leader().await).kafka)
        .await
        .unwrap();
    eventually("the leader serves", WAIT_MAX, async || {
        ensure!(kafka.fetch(name, 0, 0).await?.0 == 0);
        Ok(())
    })
    .await;
    let headers = vec![
        ("z".to_owned(), Some(vec![0xff])),
        ("a".to_owned(), None),
        ("z".to_owned(), Some(vec![])),
    ];
    let small = [
        Some(&b"hello"[..]),
        Some(b"\"hello\""),
        Some(b"\xff\x00"),
        Some(b"null"),
        None,
    ];
    let record = |(index, value): (u8, Option<&[u8]>)| Record {
        key: Some(vec![0x7e + index]),
        value: value.map(<[u8]>::to_vec),
        headers: headers.clone(),
        timestamp_ms: 1_600_000_000_000 - i64::from(index),
    };
    let mut sent: Vec<Record> = (0..).zip(small).map(record).collect();
    sent.push(Record::of(vec![b'"'; RECORD_BYTES_MAX]));
    assert_eq!(
        kafka
            .produce(name, 0, &encode(&sent, None))
            .await
            .unwrap()
            .0,
        0
    );
    let largest = json!({"value": "\n".repeat(RECORD_BYTES_MAX)}).to_string();
    for body in [
        r#"{"value": [1.10, 2], "headers": {"n":12345678901234567890}}"#,
        &largest,
    ] {
        queue
            .topic
            .post(1, "", Content::json(body))
            .await
            .unwrap()
            .expect(200);
    }
    let count = sent.len() + 2;
    queue.fail(count).await;
    assert_eq!(queue.redrive().await, (count as u64, 0, 0));

    let over_http = queue.records(0).await;
    let over_kafka = kafka.records(name, 0, 0).await.unwrap();
    assert_eq!((over_http.len(), over_kafka.len()), (count, count));

    let jobs = queue.take(count).await;
    queue.report("back", &jobs).await;
    let shared = accept(&queue, &mut kafka, count).await;
    assert_eq!(queue.lag().await, 0);
    for (copy, mut record) in jobs.iter().zip(shared) {
        let index: usize = copy["headers"]["dead-letter-offset"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();
        let mut copy = copy.clone();
        copy["headers"]
            .as_object_mut()
            .unwrap()
            .retain(|name, _| !name.starts_with("dead-letter-"));
        for field in ["key", "key_encoding", "value", "value_encoding", "headers"] {
            assert!(
                copy[field] == over_http[index][field],
                "{field} of record {index}"
            );
        }
        record
            .headers
            .retain(|(name, _)| !name.starts_with("dead-letter-"));
        assert!(
            record.value == over_kafka[index].record.value,
            "record {index}"
        );
        assert!(
            sent.get(index).is_none_or(|original| *original == record),
            "record {index}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_dead_letter_topic_gives_each_queue_its_own_and_reports_what_cannot_return() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let name = &queue.topic.name;
    let shared = Topic::create(&cluster, 1, "failed", "rf=1&wait=ready").await;
    let second = Topic::create(&cluster, 1, "second", "rf=3&wait=ready").await;
    let second = Queue::on(&cluster, &second.name, &queue.group).await;
    for one in [&queue, &second] {
        one.set(json!({"dead_letter_topic": shared.name})).await;
    }
    let mut notice = queue.letter(0, 2);
    let mut large = queue.letter(0, 3);
    let mut malformed = queue.letter(0, 4);
    notice["headers"]["dead-letter-compacted"] = json!("true");
    large["value"] = json!("x".repeat(2_000));
    malformed["headers"]["dead-letter-partition"] = json!("none");
    let unrelated = json!({"value": 0});
    publish(
        &shared,
        &[
            unrelated,
            queue.letter(0, 1),
            notice,
            large,
            malformed,
            second.letter(0, 5),
            queue.letter(9, 6),
        ],
    )
    .await;
    queue
        .call(
            &format!("PATCH /admin/topics/{name}"),
            json!({"max_record_bytes": 1_024}),
        )
        .await;

    let route = format!("POST /groups/{}/redrive", queue.group);
    let result = queue.call(&route, json!({"topic": name})).await;
    assert_eq!(
        (&result["redriven"], queue.drain(2).await),
        (&json!(2), vec![1, 6])
    );
    let skipped = result["skipped"].as_array().unwrap();
    assert_eq!(
        skipped.iter().map(|one| &one["offset"]).collect::<Vec<_>>(),
        [2, 3]
    );
    for (one, cause) in skipped.iter().zip(["compaction", "max_record_bytes"]) {
        assert!(one["reason"].as_str().unwrap().contains(cause), "{one}");
    }
    queue
        .call(
            &format!("PATCH /admin/topics/{name}"),
            json!({"max_record_bytes": 4_096}),
        )
        .await;
    let result = queue.call(&route, json!({"topic": name})).await;
    assert_eq!(
        (&result["redriven"], &result["already_redriven"]),
        (&json!(1), &json!(2)),
        "{result}"
    );
    queue.report("done", &queue.take(1).await).await;
    assert_eq!(
        (second.redrive().await, second.drain(1).await),
        ((1, 0, 0), vec![5])
    );

    queue
        .call(
            &format!("POST /admin/topics/{}/purge", shared.name),
            json!({}),
        )
        .await;
    assert_eq!(
        (queue.redrive().await, queue.list(true, 100).await.len()),
        ((0, 0, 0), 0)
    );
    let listing = format!(
        "GET /groups/{}/dead-letters?topic={name}&after=x",
        queue.group
    );
    queue
        .send(2, &listing, Value::Null)
        .await
        .unwrap()
        .expect_problem(422, "VALIDATION_FAILED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_to_a_compacted_topic_leaves_the_newer_value_of_a_key() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    queue
        .call(
            &format!("PATCH /admin/topics/{}", queue.topic.name),
            json!({"compact": true}),
        )
        .await;
    publish(&queue.topic, &[json!({"key": "k", "value": 1})]).await;
    assert_eq!(queue.fail(1).await[0].key.as_deref(), Some("k"));
    publish(&queue.topic, &[json!({"key": "k", "value": 2})]).await;
    assert_eq!(queue.drain(1).await, [2]);

    assert_eq!(queue.redrive().await, (1, 0, 0));
    assert_eq!(queue.drain(1).await, [1]);
    let lookup = format!("GET /topics/{}/keys/k", queue.topic.name);
    assert_eq!(queue.call(&lookup, Value::Null).await["value"], 2);
}
