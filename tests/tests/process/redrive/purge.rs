//! Purging a topic, and what its readers and queues see afterwards.

use super::{CLUSTER, Queue, WAIT_MAX, publish, values};
use anyhow::ensure;
use pubsub_client::wire::purge::PurgeRequest;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::Content;
use serde_json::{Value, json};

async fn purge(queue: &Queue, request: PurgeRequest) -> Vec<(u32, u64)> {
    let purged = queue
        .admin
        .purge_topic(&queue.topic.name, &request)
        .await
        .unwrap();
    purged
        .partitions
        .iter()
        .map(|one| (one.partition, one.log_start))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_trims_to_an_offset_or_a_time_or_empties_the_topic() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2&partitions=2").await;
    let name = &queue.topic.name;
    let append = async |partition: u32, value: u64| {
        let body = Content::json(json!({"value": value}).to_string());
        queue
            .topic
            .post(1, &format!("?partition={partition}"), body)
            .await
            .unwrap()
            .expect(200);
        queue.records(partition).await.pop().unwrap()["ts_ms"]
            .as_i64()
            .unwrap()
    };
    let mut old_ms = 0;
    for (partition, value) in [(0, 1), (0, 2), (0, 3), (1, 4)] {
        old_ms = old_ms.max(append(partition, value).await);
    }
    for (body, cause) in [
        (json!({"before_offset": 1}), "specify one"),
        (
            json!({"before_offset": 4, "partition": 0}),
            "high watermark",
        ),
        (json!({"before_ms": old_ms / 1_000}), "seconds"),
        (
            json!({"before_ms": old_ms, "before_offset": 1, "partition": 0}),
            "combined",
        ),
        (json!({"before": 1}), "before"),
        (Value::Null, "JSON object"),
    ] {
        let refused = queue
            .send(2, &format!("POST /admin/topics/{name}/purge"), body)
            .await
            .unwrap();
        assert!(
            refused.status == 422 && refused.text().contains(cause),
            "{refused}"
        );
    }
    assert_eq!(
        purge(&queue, PurgeRequest::before_offset(2).in_partition(0)).await,
        [(0, 2)]
    );
    assert_eq!(
        (
            values(&queue.records(0).await),
            values(&queue.records(1).await)
        ),
        (vec![3], vec![4])
    );

    while append(1, 5).await <= old_ms {}
    assert_eq!(
        purge(&queue, PurgeRequest::before_ms(old_ms + 1)).await[0],
        (0, 3)
    );
    assert_eq!(
        (
            values(&queue.records(0).await),
            values(&queue.records(1).await)
        ),
        (vec![], vec![5])
    );

    queue
        .call(
            &format!("PATCH /admin/topics/{name}"),
            json!({"compact": true}),
        )
        .await;
    let (code, output) = queue.cli(&format!("topic purge {name} --yes")).await;
    assert!(
        code == 0 && output.contains("deleted all records") && output.contains("dead letters"),
        "{output}"
    );
    assert!(queue.records(1).await.is_empty());
    assert_eq!(
        queue
            .call(&format!("GET /admin/topics/{name}"), Value::Null)
            .await["config"]["compact"],
        true
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_ends_open_jobs_and_frees_their_keys() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    queue.set(json!({"max_attempts": 5})).await;
    let records = [("a", 0), ("b", 1), ("a", 2), ("c", 3)]
        .map(|(key, value)| json!({"key": key, "value": value}));
    publish(&queue.topic, &records).await;
    let jobs = queue.take(2).await;
    let retry = json!({"topic": queue.topic.name, "group_id": queue.group, "retry": [jobs[0]["receipt"]], "delay_ms": 3_600_000});
    queue.call("POST /ack", retry).await;

    // Repeat the purge until the queue has dropped the jobs of the deleted records. No worker is
    // requesting jobs, so the queue learns of the deletion only if the purge notifies the group's
    // coordinator. A purge skips that notification if the coordinator responds slowly.
    let described = eventually("the queue has no open jobs", WAIT_MAX, async || {
        assert_eq!(purge(&queue, PurgeRequest::all()).await, [(0, 4)]);
        let described = queue
            .call(&format!("GET /groups/{}", queue.group), Value::Null)
            .await;
        ensure!(described["partitions"][0]["committed"] == 3, "{described}");
        Ok(described)
    })
    .await;
    assert_eq!(
        (
            &described["partitions"][0]["lag"],
            &described["work"][0]["max_attempts"]
        ),
        (&json!(0), &json!(5))
    );
    queue.report("dead", &jobs[1..]).await;
    publish(
        &queue.topic,
        &[
            json!({"key": "a", "value": 4}),
            json!({"key": "b", "value": 5}),
        ],
    )
    .await;
    assert_eq!(
        (
            values(&queue.take(2).await),
            queue.list(true, 100).await.len()
        ),
        (vec![4, 5], 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_to_a_purged_offset_moves_to_the_log_start() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    publish(&queue.topic, &vec![json!({"value": 1}); 4]).await;
    purge(&queue, PurgeRequest::before_offset(2).in_partition(0)).await;

    let reset = format!("POST /groups/{}/reset", queue.group);
    for (to, dry_run, next) in [(0, true, 2), (0, false, 2), (3, false, 3)] {
        let body = json!({"topic": queue.topic.name, "to": to, "dry_run": dry_run});
        let response = queue.call(&reset, body).await;
        assert_eq!(response["partitions"][0]["next_offset"], next);
        assert_eq!(response["partitions"][0]["committed"], next - 1);
    }
}
