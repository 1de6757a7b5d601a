//! Listing and redriving dead letters, and purging topics, on real brokers.

mod cost;
mod counts;
mod destructive;
mod discard;
mod faults;
mod jobs;
mod messages;
mod once;
mod previews;
mod purge;
mod records;
mod settled;
mod transactions;

use anyhow::ensure;
use pubsub_client::Client;
use pubsub_client::admin::Admin;
use pubsub_client::redrive::DeadLetterQuery;
use pubsub_client::wire::redrive::{DeadLetter, DeadLetterId, Redriven};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use std::ops::Range;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

static CLUSTER: Shared = Shared::new(|| Settings {
    kafka: true,
    ..Settings::default()
});

const WAIT_MAX: Duration = Duration::from_secs(90);

/// A group's queue on a topic.
struct Queue {
    cluster: Arc<Cluster>,
    topic: Topic,
    group: String,
    admin: Admin,
}

impl Queue {
    /// Creates a topic with these settings, and a group that dead-letters a job after one attempt.
    async fn create(cluster: &Arc<Cluster>, settings: &str) -> Self {
        let topic = Topic::create(cluster, 1, "jobs", &format!("{settings}&wait=ready")).await;
        Self::on(cluster, &topic.name, &unique("group")).await
    }

    async fn on(cluster: &Arc<Cluster>, topic: &str, group: &str) -> Self {
        let admin = Client::new(&cluster.urls()).unwrap().admin();
        let topic = Topic::named(cluster, topic);
        let group = group.to_owned();
        let queue = Self {
            cluster: Arc::clone(cluster),
            topic,
            group,
            admin,
        };
        queue
            .set(json!({"max_attempts": 1, "ack_wait_ms": 600_000}))
            .await;
        queue
    }

    async fn send(&self, via: u32, operation: &str, body: Value) -> reqwest::Result<Answer> {
        let (method, path) = operation.split_once(' ').unwrap();
        let content = if body.is_null() {
            Content::default()
        } else {
            Content::json(body.to_string())
        };
        Http::new()
            .try_send(
                method,
                &format!("{}{path}", self.cluster.url(via)),
                content,
                WAIT_MAX,
            )
            .await
    }

    async fn call(&self, operation: &str, body: Value) -> Value {
        self.send(1, operation, body).await.unwrap().expect(200)
    }

    async fn set(&self, mut settings: Value) {
        settings["topic"] = json!(self.topic.name);
        self.call(&format!("PATCH /groups/{}", self.group), settings)
            .await;
    }

    /// Takes jobs until it has `count` of them.
    async fn take(&self, count: usize) -> Vec<Value> {
        let mut jobs = Vec::new();
        eventually("the jobs are delivered", WAIT_MAX, async || {
            let most = (count - jobs.len()).min(1_000);
            let take = json!({"topic": self.topic.name, "group_id": self.group, "max_records": most, "timeout_ms": 2_000});
            jobs.extend_from_slice(self.call("POST /take", take).await["records"].as_array().unwrap());
            ensure!(jobs.len() == count, "{} of {count}", jobs.len());
            Ok(())
        })
        .await;
        jobs
    }

    /// Acknowledges jobs by putting their receipts into the field `list` of the request, such as
    /// `done` or `dead`.
    async fn report(&self, list: &str, jobs: &[Value]) {
        let receipts: Vec<&Value> = jobs.iter().map(|job| &job["receipt"]).collect();
        let ack = json!({"topic": self.topic.name, "group_id": self.group, list: receipts, "reason": "broken"});
        self.call("POST /ack", ack).await;
    }

    /// Takes and acknowledges `count` jobs, which must be all that the queue has. Returns their
    /// values.
    async fn drain(&self, count: usize) -> Vec<u64> {
        let mut drained = Vec::new();
        while drained.len() < count {
            let jobs = self.take((count - drained.len()).min(1_000)).await;
            self.report("done", &jobs).await;
            drained.extend(values(&jobs));
        }
        assert_eq!(self.lag().await, 0);
        drained
    }

    async fn lag(&self) -> u64 {
        let path = format!("GET /groups/{}/lag?topic={}", self.group, self.topic.name);
        let total = self.call(&path, Value::Null).await;
        assert_eq!(total["lag"], total["backlog"]);
        total["lag"].as_u64().unwrap()
    }

    /// Takes the next `count` jobs, reports them as permanently failed, and waits until their dead
    /// letters are written. Returns all of the queue's dead letters that have not been redriven.
    async fn fail(&self, count: usize) -> Vec<DeadLetter> {
        let before = self.list(false, 1_000).await.len();
        self.report("dead", &self.take(count).await).await;
        eventually("the dead letters are written", WAIT_MAX, async || {
            let letters = self.list(false, 1_000).await;
            ensure!(
                letters.len() == before + count,
                "{} dead letters",
                letters.len()
            );
            Ok(letters)
        })
        .await
    }

    async fn list(&self, include_redriven: bool, limit: u32) -> Vec<DeadLetter> {
        let mut query = DeadLetterQuery::default();
        let mut all = Vec::new();
        query.include_redriven = include_redriven;
        query.limit = Some(limit);
        loop {
            let page = self
                .admin
                .dead_letters(&self.group, &self.topic.name, &query)
                .await
                .unwrap();
            assert!(page.dead_letters.len() <= limit as usize);
            all.extend(page.dead_letters);
            query.after = page.next;
            if query.after.is_none() {
                return all;
            }
        }
    }

    async fn redrive(&self) -> (u64, u64, usize) {
        counts(
            &self
                .admin
                .redrive(&self.group, &self.topic.name)
                .await
                .unwrap(),
        )
    }

    /// Returns the dead letter that a broker would write for the job at `offset`. The job's value
    /// is assumed to equal its offset.
    fn letter(&self, partition: u64, offset: u64) -> Value {
        let headers = json!({
            "dead-letter-group": self.group, "dead-letter-topic": self.topic.name,
            "dead-letter-partition": partition.to_string(), "dead-letter-offset": offset.to_string(),
        });
        json!({"value": offset, "headers": headers})
    }

    /// Creates the dead-letter topic with one partition.
    async fn create_dead_letter_topic(&self) -> Topic {
        let name = format!("{}.dead", self.topic.name);
        self.call(
            "POST /admin/topics?wait=ready",
            json!({"name": name, "rf": 3}),
        )
        .await;
        Topic::named(&self.cluster, &name)
    }

    /// Publishes dead letters for the jobs at `offsets` directly to the dead-letter topic `to`.
    /// This is faster than taking and failing each job.
    async fn write_letters(&self, to: &Topic, offsets: Range<u64>, partitions: u64) {
        let letters: Vec<Value> = offsets
            .map(|offset| self.letter(offset % partitions, offset))
            .collect();
        for some in letters.chunks(2_000) {
            publish(to, some).await;
        }
    }

    /// Returns the records of one partition of the queue's topic.
    async fn records(&self, partition: u32) -> Vec<Value> {
        let mut all: Vec<Value> = Vec::new();
        loop {
            let from = all
                .last()
                .map_or(0, |last| last["offset"].as_u64().unwrap() + 1);
            let path = format!(
                "GET /topics/{}/records?partition={partition}&from={from}&max_records=1000",
                self.topic.name
            );
            let page = self.call(&path, Value::Null).await;
            match page["records"].as_array().unwrap().as_slice() {
                [] => return all,
                records => all.extend_from_slice(records),
            }
        }
    }

    async fn reset(&self, to: Value) {
        let reset = json!({"topic": self.topic.name, "to": to});
        self.call(&format!("POST /groups/{}/reset", self.group), reset)
            .await;
    }

    /// Backs up the topic and its dead-letter topic, deletes both and the group, and restores them.
    async fn back_up_and_restore(&self) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup").display().to_string();
        let (group, topic) = (&self.group, &self.topic.name);
        let (code, output) = self.cli(&format!("backup {path} --topic {topic}")).await;
        assert_eq!(code, 0, "{output}");

        for resource in [
            format!("groups/{group}"),
            format!("admin/topics/{topic}"),
            format!("admin/topics/{topic}.dead"),
        ] {
            self.call(&format!("DELETE /{resource}"), Value::Null).await;
        }
        let (code, output) = self.cli(&format!("restore {path}")).await;
        assert_eq!(code, 0, "{output}");
    }

    /// Runs the CLI, and returns its exit code and output.
    async fn cli(&self, line: &str) -> (i32, String) {
        let mut command = Command::new(binary("pubsub"));
        command
            .args(line.split(' '))
            .env("PUBSUB_BROKERS", self.cluster.urls().join(","));
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(WAIT_MAX, output)
            .await
            .expect("the command ends")
            .unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }
}

async fn publish(topic: &Topic, records: &[Value]) {
    topic
        .post(
            1,
            "",
            Content::json(json!({"records": records}).to_string()),
        )
        .await
        .unwrap()
        .expect(200);
}

fn counts(result: &Redriven) -> (u64, u64, usize) {
    (
        result.redriven,
        result.already_redriven,
        result.skipped.len(),
    )
}

fn values(records: &[Value]) -> Vec<u64> {
    records
        .iter()
        .map(|record| record["value"].as_u64().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_return_once_and_only_to_their_group() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let other = Queue::on(&cluster, &queue.topic.name, &unique("other")).await;
    assert_eq!(
        (queue.list(true, 100).await.len(), queue.redrive().await),
        (0, (0, 0, 0))
    );
    queue.topic.publish_many(1, (0..4).map(Value::from)).await;
    let foreign = other.fail(4).await[0].id();
    let letters = queue.fail(4).await;
    assert!(
        letters
            .iter()
            .all(|letter| letter.reason == "broken" && letter.attempts == 1 && !letter.redriven)
    );

    let group = &queue.group;
    let topic = &queue.topic.name;
    let selected = [
        letters[1].id(),
        foreign,
        DeadLetterId::new(0, 99),
        DeadLetterId::new(7, 0),
    ];
    for expected in [(1, 0, 3), (0, 1, 3)] {
        assert_eq!(
            counts(
                &queue
                    .admin
                    .redrive_selected(group, topic, &selected)
                    .await
                    .unwrap()
            ),
            expected
        );
    }
    let nothing = json!({"topic": topic, "dead_letters": []});
    assert_eq!(
        queue
            .call(&format!("POST /groups/{group}/redrive"), nothing)
            .await["redriven"],
        0
    );
    let flags: Vec<bool> = queue
        .list(true, 1)
        .await
        .iter()
        .map(|letter| letter.redriven)
        .collect();
    assert_eq!(
        (flags, queue.list(false, 2).await.len()),
        (vec![false, true, false, false], 3)
    );
    let (code, listed) = queue
        .cli(&format!("group dead-letters {group} --topic {topic}"))
        .await;
    assert_eq!((code, listed.matches("broken").count()), (0, 3), "{listed}");
    let (code, report) = queue
        .cli(&format!("group redrive {group} --topic {topic} --id 0:99"))
        .await;
    assert!(code == 1 && report.contains("no dead letter"), "{report}");
    let (code, report) = queue
        .cli(&format!("group redrive {group} --topic {topic}"))
        .await;
    assert!(
        code == 0 && report.contains("3 redriven, 1 already redriven, 0 skipped"),
        "{report}"
    );
    assert_eq!(
        (queue.redrive().await, queue.list(false, 100).await.len()),
        ((0, 4, 0), 0)
    );

    // If a redriven job fails again, it gets a new dead letter, which can be redriven in turn.
    assert_eq!(queue.fail(1).await[0].value.get(), letters[0].value.get());
    assert_eq!(queue.redrive().await, (1, 4, 0));
    let mut returned = values(&queue.take(4).await);
    returned.sort_unstable();
    assert_eq!(
        (returned, queue.records(0).await.len()),
        (vec![0, 1, 2, 3], 4)
    );
    queue.topic.publish(1, 50).await;
    assert_eq!(
        (
            values(&other.take(1).await),
            other.list(false, 100).await.len()
        ),
        (vec![50], 4)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_was_written_twice_returns_once_but_a_failure_after_a_reset_is_new() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    queue.topic.publish(1, 7).await;
    let first = queue.fail(1).await.remove(0);
    let dead = Topic::named(&cluster, &format!("{}.dead", queue.topic.name));
    let twin = [json!({"value": first.value, "headers": first.headers})];
    publish(&dead, &twin).await;
    assert_eq!(queue.redrive().await, (1, 1, 0));
    publish(&dead, &twin).await;
    assert_eq!(queue.redrive().await, (0, 3, 0));
    assert_eq!(queue.drain(1).await, [7]);

    queue
        .call(
            &format!("POST /groups/{}/reset", queue.group),
            json!({"to": "earliest"}),
        )
        .await;
    assert_eq!(queue.fail(1).await[0].value.get(), "7");
    assert_eq!(
        (queue.redrive().await, queue.drain(1).await),
        ((1, 3, 0), vec![7])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_outlive_the_queues_topic_and_are_restored_from_a_backup() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3&partitions=3").await;
    let dead = queue.create_dead_letter_topic().await;
    let group = &queue.group;
    let topic = &queue.topic.name;
    queue.write_letters(&dead, 0..3, 3).await;
    assert_eq!(queue.redrive().await, (3, 0, 0));
    assert_eq!(queue.drain(3).await.len(), 3);
    queue.write_letters(&dead, 3..6, 3).await;
    queue
        .call(&format!("DELETE /admin/topics/{topic}"), Value::Null)
        .await;
    queue
        .call(
            "POST /admin/topics?wait=ready",
            json!({"name": topic, "rf": 3}),
        )
        .await;
    queue.set(json!({})).await;
    assert_eq!((queue.redrive().await, queue.lag().await), ((3, 3, 0), 3));

    queue.write_letters(&dead, 6..7, 1).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup").display().to_string();
    let (code, output) = queue
        .cli(&format!(
            "backup {path} --topic {topic} --topic {}",
            dead.name
        ))
        .await;
    assert_eq!(code, 0, "{output}");
    queue
        .call(&format!("DELETE /groups/{group}"), Value::Null)
        .await;
    queue.set(json!({})).await;
    assert_eq!(
        queue.list(false, 100).await.len(),
        4,
        "the dead letters of unfinished jobs are pending again"
    );
    for name in [topic, &dead.name] {
        queue
            .call(&format!("DELETE /admin/topics/{name}"), Value::Null)
            .await;
    }
    let (code, output) = queue.cli(&format!("restore {path}")).await;
    assert_eq!(code, 0, "{output}");
    assert_eq!(
        (queue.redrive().await, queue.drain(4).await),
        ((1, 6, 0), vec![3, 4, 5, 6])
    );
}

/// Redrives `count` dead letters, which takes several requests. New dead letters are written
/// between the requests.
async fn redrive_many(count: u64) {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let dead = queue.create_dead_letter_topic().await;
    queue.write_letters(&dead, 0..count, 1).await;
    let route = format!("POST /groups/{}/redrive", queue.group);
    let mut request = json!({"topic": queue.topic.name});
    let mut redriven = 0;
    let mut late = 0;
    loop {
        let response = queue.call(&route, request.clone()).await;
        redriven += response["redriven"].as_u64().unwrap();
        let Some(next) = response.get("next") else {
            break;
        };
        request["after"] = next.clone();
        queue
            .write_letters(&dead, count + late..count + late + 1, 1)
            .await;
        late += 1;
    }
    assert!(
        redriven == count && late > 0,
        "{redriven} redriven, {late} written meanwhile"
    );
    assert_eq!(queue.list(false, 1_000).await.len() as u64, late);
    // One more request must be enough to redrive the dead letters that were written in the
    // meantime. A single request can read only a limited number of records, fewer than `count`. So
    // this works only if the broker skips the already redriven dead letters without reading them.
    let again = queue.call(&route, json!({"topic": queue.topic.name})).await;
    assert_eq!(
        (
            &again["redriven"],
            &again["already_redriven"],
            again.get("next")
        ),
        (&json!(late), &json!(count), None)
    );
    let all = Vec::from_iter(0..count + late);
    assert!(queue.drain(all.len()).await == all);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_ends_where_the_dead_letters_ended_when_it_began_and_is_not_read_again() {
    redrive_many(10_500).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make suite SUITE=redrive"]
async fn a_hundred_thousand_dead_letters_are_redriven_in_order() {
    redrive_many(100_000).await;
}
