//! Which groups receive a redriven job or a copy of release 0.5.0, and in which order.

use super::{CLUSTER, Queue, publish, values};
use pubsub_core::group::work::dead_letters::backup_mark;
use pubsub_tests::cluster::topic::unique;
use serde_json::{Value, json};

/// Creates a queue whose job 1 has failed and has an acknowledged copy at offset 1, as in a topic that
/// was restored from a backup of release 0.5.0. Returns the copy too.
async fn with_copy() -> (Queue, Value) {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    queue.topic.publish(1, 1).await;
    let letter = queue.fail(1).await.remove(0);
    let mut copy = json!({"value": 1, "headers": letter.headers});
    copy["headers"]["dead-letter-copy"] = json!(backup_mark(0, 1));
    publish(&queue.topic, &[copy]).await;

    let mut copies = queue.take(1).await;
    queue.report("done", &copies).await;
    (queue, copies.remove(0))
}

/// Returns the values that a new group receives first.
async fn seen_by_others(queue: &Queue, count: usize) -> Vec<u64> {
    let other = Queue::on(&queue.cluster, &queue.topic.name, &unique("other")).await;
    let jobs = other.take(count).await;
    other.report("done", &jobs).await;
    values(&jobs)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follow_up_with_the_headers_of_a_redriven_job_reaches_every_group() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    queue.topic.publish(1, 1).await;
    queue.fail(1).await;
    assert_eq!(queue.redrive().await, (1, 0, 0));

    let job = queue.take(1).await.remove(0);
    assert_eq!(job["headers"]["dead-letter-reason"], "broken");
    publish(
        &queue.topic,
        &[json!({"value": 2, "headers": job["headers"]})],
    )
    .await;
    assert_eq!(seen_by_others(&queue, 2).await, [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follow_up_with_the_headers_of_a_copy_reaches_every_group_also_after_a_restore() {
    let (queue, copy) = with_copy().await;
    let letter = queue.list(true, 1).await.remove(0);
    let records = [
        json!({"value": 2, "headers": copy["headers"]}),
        json!({"value": 3, "headers": letter.headers}),
        json!({"value": 4}),
    ];
    publish(&queue.topic, &records).await;
    assert_eq!(seen_by_others(&queue, 3).await, [1, 2, 4]);

    // The second backup is that of a restored topic.
    let mut expected = vec![1, 2, 4];
    for value in [5, 6] {
        queue.back_up_and_restore().await;
        let restored = queue.records(0).await.remove(1);
        let follow_up = json!({"value": value, "headers": restored["headers"]});
        publish(&queue.topic, &[follow_up]).await;

        expected.push(value);
        assert_eq!(seen_by_others(&queue, expected.len()).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_replays_a_job_or_its_copy_but_not_both() {
    let (queue, _) = with_copy().await;
    queue.topic.publish(1, 2).await;

    for (to, expected) in [(json!("earliest"), [0, 2]), (json!(1), [1, 2])] {
        queue.reset(to).await;
        let jobs = queue.take(2).await;
        assert_eq!([&jobs[0]["offset"], &jobs[1]["offset"]], expected);
        queue.report("done", &jobs).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_reset_a_copy_runs_if_its_job_is_purged_unfinished() {
    let (queue, _) = with_copy().await;
    queue.topic.publish(1, 2).await;
    queue.reset(json!("earliest")).await;
    let jobs = queue.take(2).await;
    assert_eq!([&jobs[0]["offset"], &jobs[1]["offset"]], [0, 2]);

    let purge = format!("POST /admin/topics/{}/purge", queue.topic.name);
    let original = json!({"partition": 0, "before_offset": 1});
    queue.call(&purge, original).await;

    assert_eq!(queue.take(1).await[0]["offset"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redriven_job_runs_if_another_record_has_taken_its_offset() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let topic = &queue.topic.name;
    queue.topic.publish(1, 1).await;
    queue.fail(1).await;

    let delete = format!("DELETE /admin/topics/{topic}");
    queue.call(&delete, Value::Null).await;
    let create = json!({"name": topic, "rf": 3});
    queue.call("POST /admin/topics?wait=ready", create).await;
    queue.set(json!({})).await;
    queue.topic.publish(1, 2).await;

    assert_eq!(queue.redrive().await, (1, 0, 0));
    let mut delivered = queue.drain(2).await;
    delivered.sort_unstable();
    assert_eq!(delivered, [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redriven_jobs_of_a_key_stay_in_order_after_partitions_are_added() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3&partitions=2").await;
    let keys: Vec<String> = (0..20).map(|index| format!("key-{index}")).collect();
    let fail_each_key = async |value: u64| {
        let record = |key: &String| json!({"key": key, "value": value});
        publish(&queue.topic, &keys.iter().map(record).collect::<Vec<_>>()).await;
        queue.fail(keys.len()).await;
    };

    fail_each_key(1).await;
    let alter = format!("PATCH /admin/topics/{}", queue.topic.name);
    queue.call(&alter, json!({"partitions": 5})).await;
    fail_each_key(2).await;
    assert_eq!(queue.redrive().await, (40, 0, 0));

    for value in [1, 2] {
        let jobs = queue.take(keys.len()).await;
        assert_eq!(values(&jobs), vec![value; keys.len()]);
        queue.report("done", &jobs).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_was_written_twice_is_redriven_once_across_restores() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let dead = queue.create_dead_letter_topic().await;
    queue.write_letters(&dead, 0..2, 1).await;
    assert_eq!(queue.redrive().await, (2, 0, 0));
    queue.write_letters(&dead, 1..3, 1).await;

    queue.back_up_and_restore().await;
    assert_eq!(queue.redrive().await.0, 1);
    assert_eq!(queue.drain(3).await, [0, 1, 2]);

    // Once the earlier dead letters are deleted, no offset shows that their jobs were redriven.
    let purge = format!("POST /admin/topics/{}/purge", dead.name);
    let earlier = json!({"partition": 0, "before_offset": 4});
    queue.call(&purge, earlier).await;
    assert_eq!(queue.redrive().await, (0, 0, 0));
    queue.write_letters(&dead, 0..4, 1).await;

    queue.back_up_and_restore().await;
    assert_eq!(queue.redrive().await.0, 1);
    assert_eq!(queue.drain(1).await, [3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_was_redriven_after_the_backup_is_a_dead_letter_again_unless_it_has_run() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let topic = &queue.topic.name;
    queue.topic.publish(1, 1).await;
    queue.topic.publish(1, 2).await;
    queue.fail(2).await;

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup").display().to_string();
    let backup = format!("backup {path} --topic {topic} --topic {topic}.dead");
    assert_eq!(queue.cli(&backup).await.0, 0);

    assert_eq!(queue.redrive().await, (2, 0, 0));
    queue.report("done", &queue.take(1).await).await;
    let delete = format!("DELETE /admin/topics/{topic}");
    queue.call(&delete, Value::Null).await;
    let (code, output) = queue.cli(&format!("restore {path}")).await;
    assert_eq!(code, 0, "{output}");

    assert_eq!(queue.redrive().await, (1, 1, 0));
    assert_eq!(queue.drain(1).await, [2]);
}
