//! Previews of operations that delete, skip or repeat records.

use super::{CLUSTER, Queue, WAIT_MAX, publish, values};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::{Topic, unique};
use serde_json::{Value, json};
use std::ops::Range;

async fn publish_keyed(topic: &Topic, values: Range<u64>) {
    let record = |value| json!({"key": format!("k{value}"), "value": value});
    publish(topic, &Vec::from_iter(values.map(record))).await;
}

pub(super) async fn preview(queue: &Queue, proposal: Value) -> Value {
    queue.call("POST /admin/preview", proposal).await
}

async fn confirm(queue: &Queue, preview: &Value) -> u16 {
    let sent = queue.send(2, "POST /admin/confirm", preview.clone()).await;
    sent.unwrap().status
}

/// Runs a command without a terminal, which must refuse it and print all `parts`.
async fn refused(queue: &Queue, line: &str, parts: &[&str]) {
    let (code, output) = queue.cli(line).await;
    let is_shown = parts.iter().all(|part| output.contains(part));
    assert!(
        code == 1 && is_shown && output.contains("--yes"),
        "{output}"
    );
}

/// Returns a queue of ten jobs. Those at offsets 0, 1, 6 and 7 are finished, and the others wait.
pub(super) async fn half_finished() -> Queue {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    queue.set(json!({"max_attempts": 5})).await;
    publish_keyed(&queue.topic, 0..10).await;

    let mut open = queue.take(10).await;
    let is_done = |job: &mut Value| [0, 1, 6, 7].contains(&job["offset"].as_u64().unwrap());
    let done: Vec<_> = open.extract_if(.., is_done).collect();
    queue.report("done", &done).await;
    let receipts: Vec<_> = open.iter().map(|job| &job["receipt"]).collect();
    let retry = json!({"topic": queue.topic.name, "group_id": queue.group, "retry": receipts, "delay_ms": 3_600_000});
    queue.call("POST /ack", retry).await;
    queue
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_names_the_jobs_that_it_drops_and_those_that_run_again() {
    let queue = half_finished().await;
    let reset = format!("group reset {} --to 5", queue.group);

    let shown = ["never gets 3 unfinished", "gets 2 finished or cancelled"];
    refused(&queue, &reset, &shown).await;
    let (code, output) = queue.cli(&format!("{reset} --dry-run")).await;
    assert!(code == 0 && output.contains(shown[0]), "{output}");
    assert_eq!(queue.lag().await, 6);

    assert_eq!(queue.cli(&format!("{reset} --yes")).await.0, 0);
    assert_eq!(queue.drain(5).await, [5, 6, 7, 8, 9]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmation_spares_newer_records_however_often_it_is_sent() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    let (topic, group) = (&queue.topic.name, &queue.group);
    publish_keyed(&queue.topic, 0..7).await;
    let skip = json!({"reset": {"group": group, "offsets": {"to": "latest"}}});
    let skip = preview(&queue, skip).await;
    let purge = preview(&queue, json!({"purge": {"topic": topic}})).await;
    let delete = preview(&queue, json!({"delete_topic": {"topic": topic}})).await;
    for shown in [&skip, &purge, &delete] {
        assert_eq!(shown["topics"][0]["groups"][0]["lost"], 7, "{shown}");
    }

    publish_keyed(&queue.topic, 7..9).await;
    assert_eq!(confirm(&queue, &delete).await, 409);
    for shown in [&skip, &skip, &purge, &purge] {
        assert_eq!(confirm(&queue, shown).await, 200);
    }
    assert_eq!(values(&queue.records(0).await), [7, 8]);
    assert_eq!(queue.drain(2).await, [7, 8]);

    // These jobs would run again.
    assert_eq!(confirm(&queue, &skip).await, 409);
    assert_eq!(queue.lag().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_without_a_topic_covers_all_partitions_and_takes_no_offset_for_two_topics() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2&partitions=2").await;
    let group = unique("readers");
    let commit = async |topic: &str| {
        let commit = json!({"topic": topic, "partition": 0, "group_id": group, "offset": -1});
        queue.call("POST /commit", commit).await
    };
    let reset = format!("POST /groups/{group}/reset");

    commit(&queue.topic.name).await;
    let moved = queue.call(&reset, json!({"to": "latest"})).await;
    assert_eq!(moved["partitions"].as_array().unwrap().len(), 2, "{moved}");

    let other = Topic::create(&cluster, 1, "other", "rf=2&wait=ready").await;
    commit(&other.name).await;
    let ambiguous = queue.send(1, &reset, json!({"to": 0})).await.unwrap();
    ambiguous.expect_problem(422, "VALIDATION_FAILED");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_and_purges_that_would_delete_unfinished_jobs_need_consent() {
    let queue = half_finished().await;
    let name = &queue.topic.name;

    for (options, shown) in [
        ("--retention 1ms", "never gets 6 unfinished"),
        ("--retention-bytes 1", "never gets about 6 unfinished"),
        ("--compact true", "never gets up to 6 unfinished"),
    ] {
        refused(&queue, &format!("topic alter {name} {options}"), &[shown]).await;
    }
    let purge = format!("topic purge {name} --before 0:7");
    refused(
        &queue,
        &purge,
        &["loses 7 record", "never gets 4 unfinished"],
    )
    .await;
    assert_eq!(queue.records(0).await.len(), 10);

    // Nobody needs what these delete.
    for harmless in ["alter {} --retention 1d", "purge {} --before 2"] {
        let (code, output) = queue
            .cli(&format!("topic {}", harmless.replace("{}", name)))
            .await;
        assert_eq!(code, 0, "{output}");
    }

    let compact = format!("topic alter {name} --compact true --yes");
    assert_eq!(queue.cli(&compact).await.0, 0);
    let grow = format!("topic alter {name} --partitions 2");
    refused(&queue, &grow, &["tombstones"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_topic_names_its_queues_delayed_records_and_dead_letters() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    let name = &queue.topic.name;
    publish_keyed(&queue.topic, 0..5).await;
    queue.fail(2).await;
    let later = format!("POST /topics/{name}/publish?delay_ms=3600000");
    let delayed = queue.send(1, &later, json!({"value": 5})).await;
    delayed.unwrap().expect(202);

    let dead = format!("{name}.dead");
    eventually("the dead letters are counted", WAIT_MAX, async || {
        let shown = preview(&queue, json!({"purge": {"topic": dead}})).await;
        ensure!(
            shown["topics"][0]["groups"][0]["dead_letters"] == 2,
            "{shown}"
        );
        Ok(())
    })
    .await;
    let shown = ["never gets 3 unfinished", "1 delayed record", &dead];
    refused(&queue, &format!("topic delete {name}"), &shown).await;
    assert_eq!(queue.records(0).await.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_knows_of_redriven_jobs_and_of_jobs_in_flight() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    publish_keyed(&queue.topic, 0..3).await;
    queue.fail(3).await;
    assert_eq!(queue.redrive().await, (3, 0, 0));

    let delete = format!("topic delete {}.dead", queue.topic.name);
    refused(&queue, &delete, &["never gets 3 unfinished"]).await;

    queue.take(1).await;
    let reset = format!("group reset {} --to earliest --dry-run", queue.group);
    let (code, output) = queue.cli(&reset).await;
    assert!(code == 4 && output.contains("GROUP_NOT_EMPTY"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_keeps_the_backlog_and_leaves_cancelled_jobs_alone() {
    let queue = half_finished().await;
    let (name, group) = (&queue.topic.name, &queue.group);
    let jobs = json!({"topic": name, "jobs": [{"partition": 0, "offset": 8}]});
    queue
        .call(&format!("POST /groups/{group}/cancel"), jobs)
        .await;

    let proposal = json!({"replay": {"group": group, "topic": name, "from": "1"}});
    let shown = preview(&queue, proposal).await;
    let summary = shown["summary"].to_string();
    assert!(
        summary.contains("gets 3 finished job") && summary.contains("1 cancelled job"),
        "{summary}"
    );
    assert_eq!(confirm(&queue, &shown).await, 200);

    let replayed = queue.take(3).await;
    assert_eq!(values(&replayed), [1, 6, 7]);
    let id = shown["at_ms"].to_string();
    assert!(
        replayed
            .iter()
            .all(|job| job["headers"]["replay-id"] == id && job["attempt"] == 1)
    );
    queue.report("done", &replayed).await;
    assert_eq!(confirm(&queue, &shown).await, 200);
    assert_eq!(queue.lag().await, 5);

    let line = format!("group replay {group} --topic {name} --from 1h --to 0:7");
    let (code, output) = queue.cli(&line).await;
    assert!(
        code == 0 && output.contains("3 job(s) run again"),
        "{output}"
    );
    let again = queue.take(3).await;
    assert_eq!(values(&again), [0, 1, 6]);
    assert!(again.iter().all(|job| {
        job["headers"]["replay-id"]
            .as_str()
            .is_some_and(|it| it != id)
    }));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_group_or_narrowing_its_queue_needs_consent() {
    let queue = half_finished().await;
    let (name, group) = (&queue.topic.name, &queue.group);

    refused(
        &queue,
        &format!("group delete {group}"),
        &["never gets 6 unfinished"],
    )
    .await;
    let set = format!("group set {group} --topic {name}");
    refused(
        &queue,
        &format!("{set} --filter key=k2"),
        &["never gets up to 5 unfinished"],
    )
    .await;
    let (code, output) = queue.cli(&format!("{set} --filter key^=k")).await;
    assert_eq!(code, 0, "{output}");
    assert_eq!(queue.lag().await, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shorter_retention_of_dead_letters_names_those_of_other_groups() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    let other = Queue::on(&cluster, &queue.topic.name, &unique("other")).await;
    publish_keyed(&queue.topic, 0..2).await;
    other.fail(2).await;

    let set = format!("group set {} --topic {}", queue.group, queue.topic.name);
    let shown = format!("Queue {} loses up to 2 pending dead letter", other.group);
    refused(
        &queue,
        &format!("{set} --dead-letter-retention 1ms"),
        &[&shown],
    )
    .await;
    let (code, output) = queue.cli(&format!("{set} --dead-letter-retention 7")).await;
    assert_eq!(code, 2, "{output}");

    // The dead letters stay where they are, and stay protected.
    other
        .set(json!({"dead_letter_topic": unique("elsewhere")}))
        .await;
    refused(
        &queue,
        &format!("topic purge {}.dead", queue.topic.name),
        &[&shown],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_all_delayed_records_spares_those_that_were_not_shown() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    let name = &queue.topic.name;
    let delay = async |count| {
        let later = format!("POST /topics/{name}/publish?delay_ms=3600000");
        let records = json!({"records": vec![json!({"value": 1}); count]});
        queue.send(1, &later, records).await.unwrap().expect(202)
    };

    let first = delay(3).await;
    let one = preview(
        &queue,
        json!({"cancel_delayed": {"topic": name, "id": first["id"]}}),
    )
    .await;
    assert_eq!(one["topics"][0]["delayed_records"], 3, "{first}: {one}");
    refused(
        &queue,
        &format!("delayed cancel {name} --all"),
        &["3 delayed record"],
    )
    .await;

    let all = preview(&queue, json!({"cancel_delayed": {"topic": name}})).await;
    delay(2).await;
    assert_eq!(confirm(&queue, &all).await, 200);
    assert_eq!(queue.admin.count_delayed(name).await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_positions_are_refused() {
    let queue = half_finished().await;
    let (name, group) = (&queue.topic.name, &queue.group);
    for (line, advice) in [
        (
            format!("topic purge {name} --before 0:30 --yes"),
            "offset:0:30",
        ),
        (
            format!("topic purge {name} --before 2099-01-01 --yes"),
            "in the future",
        ),
        (
            format!("group reset {group} --to 0:7 --yes"),
            "needs --topic",
        ),
    ] {
        let (code, output) = queue.cli(&line).await;
        assert!(code == 2 && output.contains(advice), "{output}");
    }
    assert_eq!((queue.records(0).await.len(), queue.lag().await), (10, 6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_job_keeps_its_replay_id_through_a_redrive_which_no_filter_stops() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=2").await;
    publish_keyed(&queue.topic, 0..1).await;
    queue.drain(1).await;
    let proposal =
        json!({"replay": {"group": queue.group, "topic": queue.topic.name, "from": "earliest"}});
    let shown = preview(&queue, proposal).await;
    assert_eq!(confirm(&queue, &shown).await, 200);
    queue.fail(1).await;

    queue
        .set(json!({"filter": [{"equals": "another key"}]}))
        .await;
    assert_eq!(queue.redrive().await, (1, 0, 0));
    let job = &queue.take(1).await[0];
    assert_eq!(
        job["headers"]["replay-id"],
        shown["at_ms"].to_string(),
        "{job}"
    );
}
