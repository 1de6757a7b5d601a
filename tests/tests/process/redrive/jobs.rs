//! Redriven jobs belong to their queue alone, and keep their dead letters until they are finished.

use super::{CLUSTER, Queue, WAIT_MAX, values};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use serde_json::{Value, json};

/// The partition of the jobs whose dead letters are in partition 0.
const REDRIVEN: u64 = 1_000_000;

/// Creates a queue whose jobs `0..count` have failed, and are redriven.
async fn redriven(count: u64) -> Queue {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    queue
        .topic
        .publish_many(1, (0..count).map(Value::from))
        .await;
    queue.fail(count.try_into().unwrap()).await;
    assert_eq!(queue.redrive().await, (count, 0, 0));
    queue
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_reader_gets_a_redriven_job_or_counts_it_as_lag() {
    let queue = redriven(5).await;
    let other = Queue::on(&queue.cluster, &queue.topic.name, &unique("other")).await;
    other.set(json!({"dead_letters": "all"})).await;

    assert_eq!(values(&queue.records(0).await), [0, 1, 2, 3, 4]);
    assert_eq!(other.drain(5).await, [0, 1, 2, 3, 4]);
    assert_eq!(queue.lag().await, 5);
    assert_eq!(queue.drain(5).await, [0, 1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_a_selector_gets_redriven_jobs_as_those_of_the_queues_topic() {
    let queue = redriven(1).await;
    let take = json!({"topics": format!("{}*", queue.topic.name), "group_id": queue.group});
    let taken = eventually("the job is delivered", WAIT_MAX, async || {
        let taken = queue.call("POST /take", take.clone()).await;
        ensure!(taken["records"][0].is_object(), "{taken}");
        Ok(taken)
    })
    .await;

    assert_eq!(taken["topic"], queue.topic.name);
    queue
        .report("done", taken["records"].as_array().unwrap())
        .await;
    assert_eq!(queue.lag().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redriven_job_is_looked_up_and_cancelled_by_the_id_that_its_worker_gets() {
    let queue = redriven(3).await;
    let (group, topic) = (&queue.group, &queue.topic.name);
    let find = async |offset: u64| {
        let path = format!("GET /groups/{group}/jobs/{REDRIVEN}/{offset}?topic={topic}");
        let found = queue.call(&path, Value::Null).await;
        json!([found["state"], found["record"]["value"]])
    };

    let job = queue.take(1).await.remove(0);
    assert_eq!(
        json!([job["partition"], job["offset"]]),
        json!([REDRIVEN, 0])
    );
    assert_eq!(find(0).await, json!(["in_flight", 0]));
    assert_eq!(find(1).await, json!(["pending", 1]));

    let cancel = json!({"topic": topic, "jobs": [{"partition": REDRIVEN, "offset": 1}]});
    let route = format!("POST /groups/{group}/cancel");
    assert_eq!(queue.call(&route, cancel).await["cancelled"], 1);
    assert_eq!(find(1).await, json!(["finished", null]));

    queue.report("done", &[job]).await;
    assert_eq!(queue.drain(1).await, [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_fails_again_gets_a_new_dead_letter_that_names_the_original() {
    let queue = redriven(2).await;
    queue.report("done", &queue.take(1).await).await;

    let letter = queue.fail(1).await.remove(0);
    let headers: Value = serde_json::from_str(letter.headers.get()).unwrap();
    let origin = json!([
        headers["dead-letter-partition"],
        headers["dead-letter-offset"]
    ]);
    assert_eq!((letter.offset, origin), (2, json!(["0", "1"])));

    assert_eq!(queue.redrive().await, (1, 2, 0));
    assert_eq!(queue.drain(1).await, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_reset_to_the_latest_offset_skips_redriven_jobs() {
    let queue = redriven(2).await;
    queue.reset(json!(2)).await;
    assert_eq!(queue.lag().await, 2);
    queue.reset(json!("latest")).await;
    assert_eq!(queue.lag().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_and_purges_spare_the_dead_letters_of_unfinished_jobs() {
    let queue = redriven(3).await;
    let dead = Queue::on(
        &queue.cluster,
        &format!("{}.dead", queue.topic.name),
        "unused",
    )
    .await;
    let await_records = async |expected: &[u64]| {
        eventually("retention deletes the others", WAIT_MAX, async || {
            let found = values(&dead.records(0).await);
            ensure!(found == expected, "{found:?}");
            Ok(())
        })
        .await;
    };
    queue.report("done", &queue.take(1).await).await;

    let path = format!("/admin/topics/{}", dead.topic.name);
    let purge = queue
        .send(1, &format!("POST {path}/purge"), json!({}))
        .await;
    purge.unwrap().expect_problem(409, "CONFLICT");

    let expire = json!({"retention_ms": 1_000});
    queue.call(&format!("PATCH {path}"), expire).await;
    await_records(&[1, 2]).await;
    assert_eq!(queue.drain(2).await, [1, 2]);
    await_records(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_from_a_new_dead_letter_topic_waits_for_the_jobs_from_the_old_one() {
    let queue = redriven(1).await;
    let next = Topic::create(&queue.cluster, 1, "failed", "rf=3&wait=ready").await;
    queue.set(json!({"dead_letter_topic": next.name})).await;
    queue.write_letters(&next, 5..6, 1).await;

    let route = format!("POST /groups/{}/redrive", queue.group);
    let early = queue.send(1, &route, json!({"topic": queue.topic.name}));
    early.await.unwrap().expect_problem(409, "CONFLICT");

    assert_eq!(queue.drain(1).await, [0]);
    assert_eq!(queue.redrive().await, (1, 0, 0));
    assert_eq!(queue.drain(1).await, [5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_unfinished_jobs_with_their_ids_and_attempts() {
    let queue = redriven(3).await;
    queue
        .set(json!({"max_attempts": 5, "backoff_initial_ms": 1}))
        .await;
    let jobs = queue.take(2).await;
    queue.report("done", &jobs[..1]).await;
    queue.report("retry", &jobs[1..]).await;

    queue.back_up_and_restore().await;
    let mut jobs = queue.take(2).await;
    jobs.sort_by_key(|job| job["offset"].as_u64());
    let shown = |job: &Value| json!([job["partition"], job["offset"], job["attempt"]]);
    assert_eq!(
        jobs.iter().map(shown).collect::<Vec<_>>(),
        [json!([REDRIVEN, 1, 2]), json!([REDRIVEN, 2, 1])]
    );
    assert_eq!(queue.lag().await, 2);

    let purge = format!("POST /admin/topics/{}.dead/purge", queue.topic.name);
    let refused = queue.send(1, &purge, json!({})).await;
    refused.unwrap().expect_problem(409, "CONFLICT");
}
