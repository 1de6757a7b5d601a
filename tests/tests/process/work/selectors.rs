//! Workers that take from several topics, and settings for a pattern.

use super::{CLUSTER, WAIT_MAX, kill_all};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};

/// A group, and topics whose names start with the group's name and a dot.
struct Site<'a> {
    cluster: &'a Cluster,
    group: String,
}

impl<'a> Site<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            group: unique("site"),
        }
    }

    /// Returns the full name of a topic or pattern, or of each item of a list.
    fn full(&self, items: &str) -> String {
        let full = |item| format!("{}.{item}", self.group);
        items.split(',').map(full).collect::<Vec<_>>().join(",")
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Answer {
        let url = format!("{}{path}", self.cluster.url(1));
        let content = if body.is_null() {
            Content::default()
        } else {
            Content::json(body.to_string())
        };
        let http = Http::default();
        let answer = http.try_send(method, &url, content, WAIT_MAX).await;
        answer.unwrap()
    }

    async fn create(&self, topic: &str, values: &[&str]) {
        let body = json!({"name": self.full(topic), "partitions": 1});
        let created = self.send("POST", "/admin/topics?wait=ready", body).await;
        created.expect(200);
        for value in values {
            self.publish(topic, value).await;
        }
    }

    async fn publish(&self, topic: &str, value: &str) {
        let path = format!("/topics/{}/publish", self.full(topic));
        let published = self.send("POST", &path, json!({"value": value})).await;
        published.expect(200);
    }

    async fn set(&self, topics: &str, mut settings: Value) -> Value {
        settings["topic"] = json!(self.full(topics));
        let path = format!("/groups/{}", self.group);
        self.send("PATCH", &path, settings).await.expect(200)
    }

    async fn describe(&self) -> Answer {
        let path = format!("/groups/{}", self.group);
        self.send("GET", &path, Value::Null).await
    }

    async fn take(&self, topics: &str, timeout_ms: u64) -> Value {
        let body = json!({
            "topics": self.full(topics), "priority": true,
            "group_id": self.group, "timeout_ms": timeout_ms,
        });
        self.send("POST", "/take", body).await.expect(200)
    }

    async fn report(&self, taken: &Value, outcome: &str) {
        let record = &taken["records"][0];
        let mut body = json!({"topic": record["topic"], "group_id": self.group});
        body[outcome] = json!([record["receipt"]]);
        self.send("POST", "/ack", body).await.expect(200);
    }

    /// Takes and acknowledges a job, and returns its value.
    async fn process(&self, topics: &str) -> Value {
        let taken = self.take(topics, 20_000).await;
        self.report(&taken, "done").await;
        taken["records"][0]["value"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_of_an_earlier_topic_always_comes_first_unless_that_topic_is_paused() {
    let cluster = CLUSTER.get().await;
    let site = Site::new(&cluster);
    site.create("urgent", &[]).await;
    site.create("bulk.a", &["bulk"; 11]).await;

    for _ in 0..10 {
        site.publish("urgent", "urgent").await;
        assert_eq!(site.process("urgent,bulk.*").await, "urgent", "W5");
        assert_eq!(site.process("urgent,bulk.*").await, "bulk");
    }

    site.set("urg*", json!({"paused": true})).await;
    site.publish("urgent", "urgent").await;
    assert_eq!(site.process("urgent,bulk.*").await, "bulk");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_take_gets_the_first_job_of_a_new_or_recreated_topic_with_the_defaults() {
    let cluster = CLUSTER.get().await;
    let site = Site::new(&cluster);
    site.create("old", &["skipped"]).await;
    site.set("*", json!({"from": "latest", "ack_wait_ms": 77_000}))
        .await;

    for value in ["created", "recreated"] {
        let create = async {
            eventually("the worker waits", WAIT_MAX, async || {
                let group = site.describe().await.json();
                let mut queues = group["work"].as_array().into_iter().flatten();
                ensure!(queues.any(|it| it["waiting_workers"] == 1), "{group}");
                Ok(())
            })
            .await;
            site.create("new", &[value]).await;
        };
        let (taken, ()) = tokio::join!(site.take("*", 50_000), create);
        assert_eq!(taken["records"][0]["value"], value, "W6: {taken}");
        assert_eq!(taken["records"][0]["topic"], site.full("new"));
        assert_eq!(taken["ack_wait_ms"], 77_000);

        site.report(&taken, "done").await;
        let path = format!("/admin/topics/{}", site.full("new"));
        site.send("DELETE", &path, json!({})).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_does_not_return_the_jobs_that_its_group_has_dead_lettered() {
    let cluster = CLUSTER.get().await;
    let site = Site::new(&cluster);
    site.create("failed", &[]).await;
    site.set("*", json!({"dead_letter_topic": site.full("failed")}))
        .await;
    site.create("jobs", &["poison"]).await;

    site.report(&site.take("*", 20_000).await, "dead").await;
    let by_name =
        json!({"topic": site.full("failed"), "group_id": site.group, "timeout_ms": 20_000});
    let letter = site.send("POST", "/take", by_name).await.expect(200);
    assert_eq!(letter["records"][0]["value"], "poison");
    assert_eq!(letter["records"][0].get("topic"), None);

    site.publish("failed", "other").await;
    assert_eq!(site.take("*", 0).await["records"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_take_warns_while_no_topic_matches() {
    let cluster = CLUSTER.get().await;
    let site = Site::new(&cluster);
    let taken = site.take("*", 0).await;
    assert_eq!(taken["warnings"], json!(["no topic matches yet"]));

    site.create("jobs", &[]).await;
    assert_eq!(site.take("*", 0).await.get("warnings"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_consumers_read_is_reported_and_receipts_are_rejected() {
    let cluster = CLUSTER.get().await;
    let site = Site::new(&cluster);
    site.create("read", &["record"]).await;
    let member = json!({"topic": site.full("read"), "group_id": site.group, "consumer_id": "c"});
    site.send("POST", "/subscribe", member).await.expect(200);

    let taken = site.take("*", 0).await;
    assert_eq!(taken["records"], json!([]));
    assert!(taken["warnings"].to_string().contains("consumer group"));

    let named = json!({"topics": site.full("read,other*"), "group_id": site.group});
    let refused = site.send("POST", "/take", named).await;
    refused.expect_problem(409, "CONFLICT");

    let with_receipt = json!({"topics": site.full("*"), "group_id": site.group, "done": ["0:0:1"]});
    let refused = site.send("POST", "/take", with_receipt).await;
    refused.expect_problem(422, "VALIDATION_FAILED");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_defaults_of_a_pattern_survive_the_loss_of_their_coordinator() {
    let cluster = Cluster::ready(Settings::default()).await;
    let site = Site::new(&cluster);
    site.set("*", json!({"from": "latest", "ack_wait_ms": 77_000}))
        .await;
    kill_all(&cluster).await;

    site.create("later", &["first"]).await;
    let group = eventually("the group has a coordinator", WAIT_MAX, async || {
        let answer = site.describe().await;
        ensure!(answer.status == 200, "{answer}");
        Ok(answer.json())
    })
    .await;
    assert_eq!(group["selectors"][0]["topics"], site.full("*"));

    // A worker that names the topic gets the defaults too.
    let body = json!({"topic": site.full("later"), "group_id": site.group, "timeout_ms": 20_000});
    let taken = site.send("POST", "/take", body).await.expect(200);
    assert_eq!(taken["records"][0]["value"], "first");
    assert_eq!(taken["ack_wait_ms"], 77_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_of_a_worker_gets_each_jobs_topic_in_the_order_of_priority() {
    let cluster = CLUSTER.get().await;
    let site = Site::new(&cluster);
    site.create("bulk.a", &["1"]).await;
    site.create("urgent", &["2", "3"]).await;

    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .args(["work", &site.full("urgent,bulk.*"), "--priority"])
        .args(["--group", &site.group, "--until-empty", "--quiet"])
        .args(["--exec", "sh", "-c", "echo $PUBSUB_TOPIC"])
        .env_remove("BROKER_API")
        .env("PUBSUB_BROKERS", cluster.urls().join(","))
        .kill_on_drop(true);
    let output = tokio::time::timeout(WAIT_MAX, command.output()).await;
    let output = output.unwrap().unwrap();

    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    let topics: Vec<&str> = printed.lines().collect();
    assert_eq!(topics.join(","), site.full("urgent,urgent,bulk.a"));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_selector_with_latest_keeps_the_backlog_of_a_later_topic() {
    let cluster = CLUSTER.get().await;
    for edited in ["urgent,bulk.*", "bulk.later"] {
        let site = Site::new(&cluster);
        site.create("urgent", &["skipped"]).await;
        site.set("bulk.*", json!({"from": "latest"})).await;
        site.create("bulk.later", &["first"]).await;

        site.set(edited, json!({"from": "latest"})).await;
        site.publish("bulk.later", "second").await;

        assert_eq!(site.process(edited).await, "first", "W6: {edited}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_for_all_topics_keeps_the_backlog_of_a_later_topic() {
    // The first group's pattern matches no topic at first, like a share group's configuration.
    let cluster = Cluster::ready(Settings::default()).await;
    for edited in ["later", "la*"] {
        let site = Site::new(&cluster);
        let path = format!("/groups/{}", site.group);
        let all = json!({"topic": "*", "from": "latest"});
        site.send("PATCH", &path, all).await.expect(200);
        site.create("later", &["first"]).await;

        site.set(edited, json!({"from": "latest"})).await;
        site.publish("later", "second").await;

        assert_eq!(site.process(edited).await, "first", "W6: {edited}");
    }
}
