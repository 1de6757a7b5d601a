//! Work queues on real brokers. Each test covers a common complaint about other queue systems.

mod answers;
mod changes;
mod control;
mod fairness;
mod selectors;
mod settings;

use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

static CLUSTER: Shared = Shared::new(Settings::default);

const WAIT_MAX: Duration = Duration::from_secs(60);

/// A client for one group's work queue on a topic. Each request can be sent through any broker.
struct Group<'a> {
    topic: &'a Topic,
    name: String,
    http: Http,
}

impl<'a> Group<'a> {
    fn of(topic: &'a Topic) -> Self {
        Self {
            topic,
            name: unique("group"),
            http: Http::default(),
        }
    }

    async fn send(&self, via: u32, method: &str, path: &str, mut body: Value) -> Answer {
        body["topic"] = json!(self.topic.name);
        if method == "POST" {
            body["group_id"] = json!(self.name);
        }
        let url = format!("{}{path}", self.topic.cluster.url(via));
        let content = Content::json(body.to_string());
        self.http
            .try_send(method, &url, content, Duration::from_secs(20))
            .await
            .unwrap()
    }

    async fn set(&self, settings: Value) -> Value {
        self.send(1, "PATCH", &format!("/groups/{}", self.name), settings)
            .await
            .expect(200)
    }

    async fn take(&self, via: u32, most: u32, timeout_ms: u64) -> Value {
        self.send(
            via,
            "POST",
            "/take",
            json!({"max_records": most, "timeout_ms": timeout_ms}),
        )
        .await
        .expect(200)
    }

    async fn ack(&self, via: u32, what: Value) -> Answer {
        self.send(via, "POST", "/ack", what).await
    }

    async fn described(&self) -> Value {
        let url = format!("{}/groups/{}", self.topic.cluster.url(1), self.name);
        self.http.get(&url).await.unwrap().expect(200)
    }

    async fn finishes(&self, offset: i64) {
        eventually("the records have ended", WAIT_MAX, async || {
            ensure!(
                self.committed().await == offset,
                "{}",
                self.described().await
            );
            Ok(())
        })
        .await;
    }

    async fn committed(&self) -> i64 {
        let described = self.described().await;
        let partitions = described["partitions"].as_array().unwrap();
        let own = partitions
            .iter()
            .find(|one| one["topic"] == self.topic.name);
        own.and_then(|one| one["committed"].as_i64()).unwrap_or(-1)
    }

    async fn dead(&self) -> Vec<Value> {
        let path = format!(
            "/topics/{}.dead/records?partition=0&from=0&max_records=1000",
            self.topic.name
        );
        let url = format!("{}{path}", self.topic.cluster.url(1));
        let answer = self.http.get(&url).await.unwrap();
        if answer.status == 404 {
            vec![]
        } else {
            answer.expect(200)["records"].as_array().unwrap().clone()
        }
    }
}

fn receipts(taken: &Value) -> Vec<Value> {
    taken["records"]
        .as_array()
        .unwrap()
        .iter()
        .map(|record| record["receipt"].clone())
        .collect()
}

fn offsets(taken: &Value) -> Vec<u64> {
    taken["records"]
        .as_array()
        .unwrap()
        .iter()
        .map(|record| record["offset"].as_u64().unwrap())
        .collect()
}

async fn kill_all(cluster: &Cluster) {
    for id in [1, 2, 3] {
        cluster.kill9(id);
    }
    for id in [1, 2, 3] {
        cluster.start_broker(id);
    }
    cluster.wait_ready().await;
}

async fn publish(topic: &Topic, count: usize) {
    let records: Vec<Value> = (0..count)
        .map(|number| json!({"value": number.to_string()}))
        .collect();
    for some in records.chunks(5_000) {
        topic
            .post(1, "", Content::json(json!({"records": some}).to_string()))
            .await
            .unwrap()
            .expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_holds_a_record_and_another_gets_the_next_at_once() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 3).await;
    let first = group.take(1, 1, 10_000).await;
    let second = group.take(2, 1, 10_000).await;
    assert_eq!(
        (offsets(&first), offsets(&second)),
        (vec![0], vec![1]),
        "{first} {second}"
    );
    assert_eq!(first["records"][0]["value"], "0");
    group
        .ack(3, json!({"done": receipts(&second)}))
        .await
        .expect(200);
    assert_eq!(group.committed().await, -1, "the first is not finished");
    // A `/take` request can also acknowledge jobs that the worker received earlier.
    let third = group
        .send(2, "POST", "/take", json!({"done": receipts(&first)}))
        .await
        .expect(200);
    assert_eq!(offsets(&third), [2]);
    assert_eq!(group.committed().await, 1);
    let none = group.take(1, 1, 0).await;
    assert_eq!(
        (offsets(&none), &none["waiting_for"]),
        (vec![], &json!("workers"))
    );
    let expired = group
        .ack(1, json!({"done": ["0:2:99"]}))
        .await
        .expect_problem(409, "RECEIPT_EXPIRED");
    assert_eq!(expired["refused"], json!(["0:2:99"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_waits_gets_a_record_when_it_is_published() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3&partitions=3").await;
    let group = Group::of(&topic);
    let (taken, ()) = tokio::join!(group.take(3, 1, 30_000), async {
        eventually("the worker waits", WAIT_MAX, async || {
            let url = format!("{}/groups/{}", cluster.url(1), group.name);
            let described = group.http.get(&url).await?;
            ensure!(
                described.status == 200 && described.json()["work"][0]["waiting_workers"] == 1,
                "{described}"
            );
            Ok(())
        })
        .await;
        publish(&topic, 1).await;
    });
    assert_eq!(taken["records"].as_array().unwrap().len(), 1, "{taken}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_whose_workers_fall_silent_is_dead_after_the_last_try_and_those_taken_with_it_are_not()
 {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    group
        .set(json!({"max_attempts": 2, "ack_wait_ms": 1_000}))
        .await;
    publish(&topic, 100).await;
    let mut left: BTreeSet<u64> = (0..100).collect();
    let begun = Instant::now();
    while group.committed().await < 99 {
        assert!(begun.elapsed() < WAIT_MAX, "{left:?}");
        let taken = group.take(1, 100, 1_000).await;
        if !offsets(&taken).contains(&41) {
            left.retain(|offset| !offsets(&taken).contains(offset));
            if !receipts(&taken).is_empty() {
                group.ack(1, json!({"done": receipts(&taken)})).await;
            }
        }
    }
    let dead = group.dead().await;
    assert_eq!(dead.len(), 1, "{dead:?}");
    assert_eq!(
        (dead[0]["value"].as_str(), left),
        (Some("41"), BTreeSet::from([41]))
    );
    let headers = &dead[0]["headers"];
    assert_eq!(
        (
            &headers["dead-letter-attempts"],
            &headers["dead-letter-offset"]
        ),
        (&json!("2"), &json!("41"))
    );
    assert!(
        headers["dead-letter-reason"]
            .as_str()
            .unwrap()
            .contains("within 1 s"),
        "{headers}"
    );
    let letters = Topic::named(&cluster, &format!("{}.dead", topic.name));
    let own = Group {
        name: group.name.clone(),
        ..Group::of(&letters)
    };
    let letter = own.take(1, 1, 5_000).await;
    assert_eq!(letter["records"][0]["value"], "41");
    own.ack(1, json!({"dead": receipts(&letter)}))
        .await
        .expect(200);
    own.finishes(0).await;
    assert_eq!(group.dead().await.len(), 1, "there nothing dies again");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_dead_worker_are_out_again_soon() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 1).await;
    let begun = Instant::now();
    group.take(1, 1, 10_000).await;
    let again = eventually("it comes again", Duration::from_secs(45), async || {
        let taken = group.take(2, 1, 10_000).await;
        ensure!(!offsets(&taken).is_empty(), "{taken}");
        Ok(taken)
    })
    .await;
    assert_eq!(again["records"][0]["attempt"], 2);
    let after = begun.elapsed();
    // The job must not be redelivered before its 30-second acknowledgement timeout. Accept 29
    // seconds, because the broker measures time with a rounded clock.
    assert!(
        after >= Duration::from_secs(29),
        "{after:?} is within the visibility timeout"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_went_away_loses_no_record_and_no_time() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    for _ in 0..5 {
        let url = format!("{}/take", cluster.url(2));
        let body =
            json!({"topic": topic.name, "group_id": group.name, "timeout_ms": 20_000}).to_string();
        let gone = group
            .http
            .try_send(
                "POST",
                &url,
                Content::json(body),
                Duration::from_millis(200),
            )
            .await;
        assert!(gone.is_err());
    }
    publish(&topic, 1).await;
    let taken = eventually("the next one gets it", WAIT_MAX, async || {
        let taken = group.take(1, 1, 5_000).await;
        ensure!(!offsets(&taken).is_empty(), "{taken}");
        Ok(taken)
    })
    .await;
    assert_eq!(
        taken["records"][0]["attempt"], 1,
        "had its time run out, that would have been a try"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_polls_is_no_group_that_takes() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 2).await;
    let member = format!("group_id={}&consumer_id=one&timeout_ms=0", group.name);
    topic.poll(1, &member).await.unwrap().expect(200);
    let take = json!({"timeout_ms": 0});
    group
        .send(1, "POST", "/take", take.clone())
        .await
        .expect_problem(409, "CONFLICT");
    let leave = json!({"consumer_id": "one"});
    group
        .send(1, "POST", "/unsubscribe", leave)
        .await
        .expect(200);
    topic
        .commit(2, &group.name, "one", 0)
        .await
        .unwrap()
        .expect(200);
    let taken = group.send(1, "POST", "/take", take).await.expect(200);
    assert_eq!(offsets(&taken), [1], "it goes on behind what was committed");
    topic
        .poll(1, &member)
        .await
        .unwrap()
        .expect_problem(409, "CONFLICT");
    group
        .ack(1, json!({"done": receipts(&taken)}))
        .await
        .expect(200);
    topic.poll(1, &member).await.unwrap().expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_gets_what_its_filter_names() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    let told = group
        .set(json!({"filter": [{"header": "kind", "equals": "order"}, {"prefix": "eu-"}]}))
        .await;
    assert_eq!(told["filter"][1], json!({"prefix": "eu-"}));
    let record = |key: &str, kind: &str| json!({"key": key, "headers": {"kind": kind}, "value": 1});
    let records = [
        record("eu-1", "order"),
        record("us-1", "order"),
        record("eu-2", "refund"),
        record("eu-3", "order"),
    ];
    topic
        .post(
            1,
            "",
            Content::json(json!({"records": records}).to_string()),
        )
        .await
        .unwrap()
        .expect(200);
    let taken = group.take(1, 10, 5_000).await;
    assert_eq!(offsets(&taken), [0, 3]);
    group
        .ack(1, json!({"done": receipts(&taken)}))
        .await
        .expect(200);
    assert_eq!(
        group.committed().await,
        3,
        "what it does not want is finished"
    );
    let wrong = group
        .send(
            1,
            "PATCH",
            &format!("/groups/{}", group.name),
            json!({"filter": [{"header": "kind"}]}),
        )
        .await;
    let wrong = wrong.expect_problem(422, "VALIDATION_FAILED");
    assert!(
        wrong["detail"][0]["msg"]
            .as_str()
            .unwrap()
            .contains("equals or prefix"),
        "{wrong}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_compressed_and_compacted_logs_are_handed_out() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(
        &cluster,
        1,
        &unique("work"),
        "rf=3&compression=zstd&compact=true",
    )
    .await;
    let group = Group::of(&topic);
    let record =
        |number: u32| json!({"key": format!("k{}", number % 40), "value": "x".repeat(200)});
    let records: Vec<Value> = (0..400).map(record).collect();
    topic
        .post(
            1,
            "",
            Content::json(json!({"records": records}).to_string()),
        )
        .await
        .unwrap()
        .expect(200);
    let mut seen = BTreeSet::new();
    eventually("each key was handed out", WAIT_MAX, async || {
        let taken = group.take(2, 100, 2_000).await;
        seen.extend(
            taken["records"]
                .as_array()
                .unwrap()
                .iter()
                .map(|one| one["key"].to_string()),
        );
        if !receipts(&taken).is_empty() {
            group
                .ack(1, json!({"done": receipts(&taken)}))
                .await
                .expect(200);
        }
        ensure!(
            seen.len() == 40 && group.committed().await == 399,
            "{seen:?}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_of_dead_letters_may_come_before_the_first() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let letters = Topic::named(&cluster, &format!("{}.dead", topic.name));
    let group = Group::of(&letters);
    assert!(offsets(&group.take(1, 1, 0).await).is_empty());
    let nowhere = Topic::named(&cluster, "nowhere.dead");
    let lost = Group::of(&nowhere)
        .send(1, "POST", "/take", json!({}))
        .await;
    lost.expect_problem(404, "TOPIC_NOT_FOUND");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_records_every_other_is_acked_and_all_brokers_are_killed_and_none_of_those_comes_back()
 {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let group = Group::of(&topic);
    group.set(json!({"ack_wait_ms": 5_000})).await;
    publish(&topic, 20_000).await;
    let mut acked = BTreeSet::new();
    let mut taken = 0;
    while taken < 18_000 {
        let some = group.take(1, 1_000, 10_000).await;
        taken += offsets(&some).len();
        let odd = some["records"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|one| one["offset"].as_u64().unwrap() % 2 == 1);
        let done: Vec<Value> = odd.clone().map(|one| one["receipt"].clone()).collect();
        acked.extend(odd.map(|one| one["offset"].as_u64().unwrap()));
        group.ack(2, json!({"done": done})).await.expect(200);
    }
    kill_all(&cluster).await;
    let mut seen = BTreeSet::new();
    let begun = Instant::now();
    while seen.len() < 200 {
        assert!(begun.elapsed() < WAIT_MAX, "{} came again", seen.len());
        let some = group.take(3, 100, 5_000).await;
        let again: Vec<u64> = offsets(&some)
            .into_iter()
            .filter(|offset| acked.contains(offset))
            .collect();
        assert!(again.is_empty(), "{again:?} were acked");
        seen.extend(offsets(&some));
        if !receipts(&some).is_empty() {
            group
                .ack(1, json!({"done": receipts(&some)}))
                .await
                .expect(200);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_are_killed_while_records_are_set_aside_and_none_is_missing() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 300).await;
    let taken = group.take(1, 300, 10_000).await;
    assert_eq!(offsets(&taken).len(), 300);
    group
        .ack(1, json!({"dead": receipts(&taken), "reason": "all wrong"}))
        .await
        .expect(200);
    for id in [1, 2, 3] {
        cluster.kill9(id);
        cluster.start_broker(id);
        cluster.wait_ready().await;
    }
    group.finishes(299).await;
    let dead = group.dead().await;
    let values: BTreeSet<&str> = dead
        .iter()
        .map(|record| record["value"].as_str().unwrap())
        .collect();
    assert_eq!(values.len(), 300);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_group_committed_before_it_took_records_stays_finished_when_all_brokers_are_killed()
{
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 10).await;
    topic
        .commit(1, &group.name, "one", 7)
        .await
        .unwrap()
        .expect(200);
    let taken = group.take(1, 1, 10_000).await;
    group
        .ack(1, json!({"done": receipts(&taken)}))
        .await
        .expect(200);
    kill_all(&cluster).await;
    assert_eq!(offsets(&group.take(2, 10, 15_000).await), [9]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_take_that_waited_at_a_killed_broker_holds_no_job() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    let group = Group::of(&topic);
    group.set(json!({"ack_wait_ms": 3_600_000})).await;

    for (killed, field) in [1, 2, 3]
        .into_iter()
        .flat_map(|id| [(id, "topic"), (id, "topics")])
    {
        let (http, url) = (Http::default(), format!("{}/take", cluster.url(killed)));
        let take = json!({field: topic.name, "group_id": group.name, "timeout_ms": 20_000});
        let waiting = tokio::spawn(async move { http.post_json(&url, &take).await });
        eventually("the take waits", WAIT_MAX, async || {
            let described = group.described().await;
            ensure!(described["work"][0]["waiting_workers"] == 1, "{described}");
            Ok(())
        })
        .await;
        cluster.kill9(killed);
        waiting.await.unwrap().unwrap_err();

        let other = killed % 3 + 1;
        let record = Content::json(json!({"value": "job"}).to_string());
        topic.post(other, "", record).await.unwrap().expect(200);
        let taken = group.take(other, 1, 15_000).await;
        assert_eq!(
            taken["records"][0]["attempt"], 1,
            "{killed}, {field}: {taken}"
        );
        let done = json!({"done": receipts(&taken)});
        group.ack(other, done).await.expect(200);

        cluster.start_broker(killed);
        cluster.wait_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_were_restarted_and_never_upgraded_let_the_first_worker_in() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "orders", "rf=3").await;
    publish(&topic, 1).await;
    kill_all(&cluster).await;
    assert_eq!(offsets(&Group::of(&topic).take(1, 1, 15_000).await), [0]);
}
