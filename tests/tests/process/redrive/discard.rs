//! The dead letters that a redrive leaves out: those that were discarded or processed.

use super::{CLUSTER, Queue, WAIT_MAX, values};
use anyhow::ensure;
use pubsub_client::wire::error::ProblemCode;
use pubsub_client::wire::redrive::DeadLetterId;
use pubsub_core::limits::REDRIVE_EXCLUDED_RANGES_MAX;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};

/// Creates a queue whose jobs `0..count` have failed. Each dead letter's offset is its value.
async fn failed(count: u64) -> Queue {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let dead = queue.create_dead_letter_topic().await;
    queue.write_letters(&dead, 0..count, 1).await;
    queue
}

/// Redrives all dead letters, and returns how many were redriven, discarded and processed.
async fn redrive(queue: &Queue) -> [u64; 3] {
    let result = queue.admin.redrive(&queue.group, &queue.topic.name).await;
    let result = result.unwrap();
    [result.redriven, result.discarded, result.processed]
}

async fn redrive_one(queue: &Queue, offset: u64) -> u64 {
    let selected = [DeadLetterId::new(0, offset)];
    let result = queue
        .admin
        .redrive_selected(&queue.group, &queue.topic.name, &selected)
        .await;
    result.unwrap().redriven
}

async fn states(queue: &Queue) -> Vec<&'static str> {
    let letters = queue.list(true, 100).await;
    let states = letters
        .iter()
        .map(|it| match (it.redriven, it.discarded, it.processed) {
            (false, false, false) => "pending",
            (true, false, false) => "redriven",
            (false, true, false) => "discarded",
            (false, false, true) => "processed",
            flags => panic!("{flags:?}"),
        });
    states.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discarded_dead_letter_is_redriven_only_if_selected_also_after_a_restore() {
    let queue = failed(3).await;
    let discard = format!("group discard {} --topic {}", queue.group, queue.topic.name);
    assert_eq!(redrive_one(&queue, 0).await, 1);

    let (code, report) = queue.cli(&format!("{discard} --id 0:1")).await;
    assert!(code == 0 && report.contains(": 1 discarded"), "{report}");
    let (code, report) = queue
        .cli(&format!("{discard} --id 0:0 --id 0:1 --id 0:3 --id 9:0"))
        .await;
    let counts = "0 discarded, 1 already discarded, 1 already redriven, 2 skipped";
    assert!(code == 1 && report.contains(counts), "{report}");

    queue.back_up_and_restore().await;
    assert_eq!(states(&queue).await, ["redriven", "discarded", "pending"]);
    assert_eq!(queue.list(false, 100).await.len(), 1);
    assert_eq!(redrive(&queue).await, [1, 1, 0]);
    assert_eq!(redrive_one(&queue, 1).await, 1);
    assert_eq!(states(&queue).await, ["redriven"; 3]);
    assert_eq!(queue.drain(3).await, [0, 1, 2]);
}

/// Returns the exported marks of the queue's dead letters.
async fn exported_marks(queue: &Queue) -> Value {
    // A page is refused while its coordinator trims the log.
    eventually("the progress is exported", WAIT_MAX, async || {
        let mut cursor = json!(0);
        while !cursor.is_null() {
            let url = format!("{}/export/progress?cursor={cursor}", queue.cluster.url(1));
            let response = Http::new().send("GET", &url, Content::default()).await?;
            ensure!(response.status == 200, "{response}");

            let mut page = response.json();
            let mut entries = page["progress"].as_array().unwrap().iter();
            let own = entries.find(|it| {
                it["group_id"] == queue.group && it["redriven"].is_object() && it["part"].is_null()
            });
            if let Some(entry) = own {
                return Ok(entry["redriven"].clone());
            }
            cursor = page["next"].take();
        }
        anyhow::bail!("the queue has no marks")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_has_the_discarded_dead_letters() {
    let queue = failed(2).await;
    assert_eq!(redrive_one(&queue, 0).await, 1);
    let discard = format!("POST /groups/{}/discard", queue.group);
    let letters = json!([{"partition": 0, "offset": 1}]);
    let second = json!({"topic": queue.topic.name, "dead_letters": letters});
    assert_eq!(queue.call(&discard, second).await["discarded"], 1);

    let marks = exported_marks(&queue).await;
    assert_eq!(marks["discarded"], json!([[1, 2, 1]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_remembers_a_bounded_number_of_discarded_ranges() {
    let ranges = REDRIVE_EXCLUDED_RANGES_MAX as u64 + 1;
    let queue = failed(2 * ranges).await;
    let scattered: Vec<_> = (0..ranges)
        .map(|index| DeadLetterId::new(0, 2 * index))
        .collect();

    let refused = queue
        .admin
        .discard_dead_letters(&queue.group, &queue.topic.name, &scattered)
        .await
        .unwrap_err();
    assert!(
        refused.problem_code() == Some(ProblemCode::Conflict),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_leaves_out_what_the_groups_workers_finished_but_not_what_they_passed_over() {
    let queue = failed(5).await;
    let dead = format!("{}.dead", queue.topic.name);
    let workers = Queue::on(&queue.cluster, &dead, &queue.group).await;
    let only = |offset: &str| json!([{"header": "dead-letter-offset", "equals": offset}]);

    // The workers start at 1, and their filter passes over 2 to 4.
    workers.reset(json!(1)).await;
    workers.set(json!({"filter": only("1")})).await;
    workers.report("done", &workers.take(1).await).await;
    let expected = ["pending", "processed", "pending", "pending", "pending"];
    assert_eq!(states(&queue).await, expected);

    // A dead letter that a worker reports as dead is discarded by that worker.
    workers.set(json!({"filter": only("5")})).await;
    queue.write_letters(&workers.topic, 5..6, 1).await;
    workers.report("dead", &workers.take(1).await).await;
    eventually("the job is finished", WAIT_MAX, async || {
        ensure!(queue.list(false, 100).await.len() == 4);
        Ok(())
    })
    .await;

    assert_eq!(redrive(&queue).await, [4, 0, 2]);
    assert_eq!(redrive_one(&queue, 1).await, 1);
    assert_eq!(queue.drain(5).await, [0, 1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reason_selects_the_dead_letters_to_list_redrive_and_discard() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let dead = queue.create_dead_letter_topic().await;
    for (offset, reason) in (0..).zip(["a timeout", "invalid", "other", "timeout again"]) {
        let mut letter = queue.letter(0, offset);
        letter["headers"]["dead-letter-reason"] = json!(reason);
        queue
            .call(&format!("POST /topics/{}/publish", dead.name), letter)
            .await;
    }

    let (group, topic) = (&queue.group, &queue.topic.name);
    let list = format!("GET /groups/{group}/dead-letters?topic={topic}&reason=timeout");
    let page = queue.call(&list, Value::Null).await;
    assert_eq!(values(page["dead_letters"].as_array().unwrap()), [0, 3]);

    for (action, reason) in [
        ("redrive", "absent"),
        ("redrive", "timeout"),
        ("discard", "valid"),
    ] {
        let command = format!("group {action} {group} --topic {topic} --reason {reason}");
        assert_eq!(queue.cli(&command).await.0, 0);
    }
    assert_eq!(
        states(&queue).await,
        ["redriven", "discarded", "pending", "redriven"]
    );
}
