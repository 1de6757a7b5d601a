//! A log that has lost its end costs no later record (G4).

use anyhow::ensure;
use pubsub_client::Client;
use pubsub_client::consumer::{Consumer, ConsumerConfig};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ids_of};
use pubsub_tests::http::{Answer, Content, Http, items};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);
/// The broker that gets all requests, and has no replica of the topic.
const VIA: u32 = 3;
/// Each record's value is its number. The lost records and the new ones begin at the same offset.
const KEPT: Range<u64> = 0..5;
const LOST: Range<u64> = 100..110;
const NEW: Range<u64> = 200..215;

/// With `PUBSUB_TEST_WEAKEN=LossesNotFollowed`, the tests show what happens without the rule.
async fn start_cluster() -> Arc<Cluster> {
    let name = "PUBSUB_TEST_WEAKEN";
    let settings = Settings {
        environment: vec![(name.into(), std::env::var(name).unwrap_or_default())],
        ..Settings::default()
    };
    Arc::new(Cluster::ready(settings).await)
}

/// A cluster with a topic whose replicas are on brokers 1 and 2.
struct Site {
    cluster: Arc<Cluster>,
    topic: Topic,
}

impl Site {
    /// Returns a site in which both replicas have `KEPT`, and only broker 1 has `LOST`.
    async fn start() -> Self {
        Self::start_in(start_cluster().await).await
    }

    async fn start_in(cluster: Arc<Cluster>) -> Self {
        let settings = "rf=2&min_isr=1&owner_id=1&wait=ready";
        let topic = Topic::create(&cluster, VIA, "cut", settings).await;
        let site = Self { cluster, topic };

        let moves = json!({"moves": [{"partition": 0, "replicas": [1, 2]}]});
        site.admin("POST", "/reassign", moves).await.expect(200);
        site.topic.wait_isr(VIA, &[1, 2]).await;
        site.publish(KEPT).await;

        site.cluster.kill9(2);
        site.topic.wait_isr(VIA, &[1]).await;
        site.publish(LOST).await;
        site
    }

    /// Elects broker 2, and then publishes more records than were lost.
    async fn lose_end(&self) {
        self.cluster.kill9(1);
        self.cluster.start_broker(2);
        self.elect().await;
        assert_eq!(self.publish(NEW).await, KEPT.end);
    }

    async fn elect(&self) {
        let elect = "/elect?partition=0&broker_id=2&unclean=true";
        eventually("broker 2 is elected", DEADLINE, async || {
            let answer = self.admin("POST", elect, json!({})).await;
            ensure!(answer.status == 200, "{answer}");
            Ok(())
        })
        .await;
    }

    async fn publish(&self, numbers: Range<u64>) -> u64 {
        self.topic.publish_many(VIA, numbers.map(Value::from)).await
    }

    async fn admin(&self, method: &str, rest: &str, body: Value) -> Answer {
        let path = format!("/admin/topics/{}{rest}", self.topic.name);
        self.send(method, &path, body).await
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Answer {
        let url = format!("{}{path}", self.cluster.url(VIA));
        let content = Content::json(body.to_string());
        let http = Http::new();
        let answer = http.try_send(method, &url, content, DEADLINE).await;
        answer.unwrap()
    }

    /// Like [`Self::send`], and adds the topic to the body.
    async fn ask(&self, method: &str, path: &str, mut body: Value) -> Answer {
        body["topic"] = json!(self.topic.name);
        self.send(method, path, body).await
    }

    async fn take(&self, group: &str) -> Value {
        let take = json!({"group_id": group, "max_records": 100, "timeout_ms": 5_000});
        self.ask("POST", "/take", take).await.expect(200)
    }

    async fn ack(&self, group: &str, taken: &Value) -> Answer {
        let receipts = items(&taken["records"]).iter().map(|it| &it["receipt"]);
        let ack = json!({"group_id": group, "done": Vec::from_iter(receipts)});
        self.ask("POST", "/ack", ack).await
    }

    async fn poll(&self, reader: &str) -> Vec<u64> {
        let query = format!("{reader}&max_records=100&timeout_ms=5000");
        numbers(&self.topic.poll(VIA, &query).await.unwrap().expect(200))
    }

    /// Returns a group's committed offset and lag.
    async fn progress(&self, group: &str) -> (Value, Value) {
        let url = format!("{}/groups/{group}", self.cluster.url(VIA));
        let mut status = Http::new().get(&url).await.unwrap().expect(200);
        let partition = &mut status["partitions"][0];
        (partition["committed"].take(), partition["lag"].take())
    }

    async fn await_log_start(&self, offset: u64) {
        eventually("the log is trimmed", DEADLINE, async || {
            let page = self.topic.poll(VIA, "from_offset=0").await?.json();
            let first = &page["records"][0]["offset"];
            ensure!(*first == offset, "{page}");
            Ok(())
        })
        .await;
    }
}

fn numbers(response: &Value) -> Vec<u64> {
    let records = items(&response["records"]).iter();
    records.map(|it| it["value"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_deliver_every_job_that_follows_the_loss() {
    let _alone = alone().await;
    let site = Site::start().await;
    let finished = site.take("finished").await;
    site.ack("finished", &finished).await.expect(200);
    let held = site.take("held").await;
    let latest = json!({"from": "latest"});
    site.ask("PATCH", "/groups/latest", latest)
        .await
        .expect(200);

    site.lose_end().await;
    // Only the receipts of the records that remain are still valid.
    site.ack("held", &held).await;

    for group in ["finished", "held", "latest"] {
        assert_eq!(site.progress(group).await, (json!(4), json!(15)), "{group}");
        let taken = site.take(group).await;
        assert_eq!(numbers(&taken), Vec::from_iter(NEW), "{group}");
        site.ack(group, &taken).await.expect(200);
    }

    // New coordinators do not follow the same loss again.
    site.cluster.restart(2);
    site.cluster.restart(VIA);
    site.cluster.wait_broker_ready(VIA).await;
    site.topic.leader_among(&[2, VIA]).await;
    for group in ["finished", "held", "latest"] {
        assert_eq!(site.progress(group).await.0, 19, "{group}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_read_every_record_that_follows_the_loss_despite_late_commits() {
    let _alone = alone().await;
    let site = Site::start().await;
    let readers = [
        (Some("early"), "a", Some(14)),
        (Some("late"), "b", Some(4)),
        (None, "c", Some(12)),
        (None, "d", None),
    ];
    let query = |group: Option<&str>, consumer| match group {
        Some(group) => format!("group_id={group}&consumer_id={consumer}"),
        None => format!("consumer_id={consumer}"),
    };
    let commit = async |group: Option<&str>, consumer: &str, offset: u64| {
        let body = json!({"group_id": group, "consumer_id": consumer, "offset": offset});
        site.ask("POST", "/commit", body).await
    };
    for (group, consumer, committed) in readers {
        assert_eq!(site.poll(&query(group, consumer)).await.len(), 15);
        if let Some(offset) = committed {
            commit(group, consumer, offset).await.expect(200);
        }
    }

    site.lose_end().await;

    for (group, consumer, _) in readers {
        let late = commit(group, consumer, 14).await.expect(409);
        assert_eq!(late["code"], "MEMBER_FENCED", "{consumer}");

        let mut read = site.poll(&query(group, consumer)).await;
        read.retain(|number| !KEPT.contains(number));
        assert_eq!(read, Vec::from_iter(NEW), "{consumer}");
        commit(group, consumer, 19).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_consumers_go_back_to_the_loss() {
    let _alone = alone().await;
    let site = Site::start().await;
    let client = Client::new(&[site.cluster.url(VIA)]).unwrap();
    let member = ConsumerConfig::group(&site.topic.name, "g", "c");
    let without_group = ConsumerConfig {
        group: None,
        ..member.clone()
    };
    let read_until = async |consumer: &mut Consumer, first: u64| {
        let reads = async {
            loop {
                let batch = consumer.poll().await.unwrap();
                if batch.records.first().is_some_and(|it| it.offset == first) {
                    return batch.records.len();
                }
            }
        };
        tokio::time::timeout(DEADLINE, reads).await.unwrap()
    };

    // Neither commits, so their committed offsets do not show the loss.
    let mut consumers = Vec::new();
    for config in [member, without_group] {
        let mut consumer = client.consumer(config).await.unwrap();
        assert_eq!(read_until(&mut consumer, 0).await, 15);
        consumers.push(consumer);
    }

    site.lose_end().await;

    for consumer in &mut consumers {
        assert_eq!(read_until(consumer, KEPT.end).await, NEW.count());
        consumer.commit().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_without_a_group_resumes_at_the_first_new_record() {
    let _alone = alone().await;
    let site = Site::start().await;
    let url = site.topic.url(VIA, "stream?from=earliest");
    let mut stream = EventStream::open(&url, "").await.unwrap();
    let mut id = String::new();
    for _ in KEPT.chain(LOST) {
        id = stream.next_of("record", DEADLINE).await.unwrap().id;
    }

    site.lose_end().await;

    let resumed = EventStream::open(&url, &id).await.unwrap();
    for mut stream in [stream, resumed] {
        for number in NEW {
            let event = stream.next_of("record", DEADLINE).await.unwrap();
            assert_eq!(event.data["value"], number);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_id_from_before_the_loss_confirms_no_new_record() {
    let _alone = alone().await;
    let site = Site::start().await;
    let query = "stream?group_id=g&consumer_id=c&from=earliest";
    let url = site.topic.url(VIA, query);
    let mut stream = EventStream::open(&url, "").await.unwrap();
    let mut id = String::new();
    for _ in KEPT.chain(LOST) {
        id = stream.next_of("record", DEADLINE).await.unwrap().id;
    }
    drop(stream);

    site.lose_end().await;

    let mut resumed = EventStream::open(&url, &id).await.unwrap();
    let mut number = 0;
    while KEPT.contains(&number) {
        let event = resumed.next_of("record", DEADLINE).await.unwrap();
        number = event.data["value"].as_u64().unwrap();
    }
    assert_eq!(number, NEW.start);
    assert!(site.progress("g").await.0.as_i64() <= Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_by_groups_keeps_the_records_that_follow_the_loss() {
    let _alone = alone().await;
    let site = Site::start().await;
    let taken = site.take("g").await;
    site.ack("g", &taken).await.expect(200);

    site.lose_end().await;
    let retention = json!({"retention_groups": ["g"], "keep_finished": false});
    site.admin("PATCH", "", retention).await.expect(200);

    site.await_log_start(KEPT.end).await;
    assert_eq!(numbers(&site.take("g").await), Vec::from_iter(NEW));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_dead_letters_count_as_neither_redriven_nor_discarded() {
    let _alone = alone().await;
    let cluster = start_cluster().await;
    let jobs = Topic::create(&cluster, VIA, "jobs", "rf=3&wait=ready").await;
    let site = Site::start_in(cluster).await;
    let call = async |method: &str, path: &str, mut body: Value| {
        body["topic"] = json!(jobs.name);
        site.send(method, path, body).await.expect(200)
    };
    let take = async || {
        let take = json!({"group_id": "g", "max_records": 100, "timeout_ms": 5_000});
        let taken = call("POST", "/take", take).await;
        let receipts = items(&taken["records"]).iter();
        Vec::from_iter(receipts.map(|it| it["receipt"].clone()))
    };
    let fail = async |count: u64| {
        jobs.publish_many(VIA, (0..count).map(Value::from)).await;
        call(
            "POST",
            "/ack",
            json!({"group_id": "g", "dead": take().await}),
        )
        .await;
        eventually("the dead letters are pending", DEADLINE, async || {
            let url = format!("{}/groups/g", site.cluster.url(VIA));
            let status = Http::new().get(&url).await?.json();
            let work = &status["work"][0];
            ensure!(
                work["dying"] == 0 && work["pending_dead_letters"] == count,
                "{work}"
            );
            Ok(())
        })
        .await;
    };

    let settings = json!({"dead_letter_topic": site.topic.name});
    call("PATCH", "/groups/g", settings).await;
    fail(2).await;
    call("POST", "/groups/g/redrive", json!({})).await;
    call(
        "POST",
        "/ack",
        json!({"group_id": "g", "done": take().await}),
    )
    .await;
    fail(3).await;
    let letters = [17, 18, 19].map(|offset| json!({"partition": 0, "offset": offset}));
    let discarded = call(
        "POST",
        "/groups/g/discard",
        json!({"dead_letters": letters}),
    )
    .await;
    assert_eq!(discarded["discarded"], 3);

    site.cluster.kill9(1);
    site.cluster.start_broker(2);
    site.elect().await;
    jobs.wait_isr(VIA, &[2, VIA]).await;

    // They get the offsets of all lost records, of which the last five were dead letters.
    fail(20).await;
    call("POST", "/groups/g/redrive", json!({})).await;
    assert_eq!(take().await.len(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_the_lost_records_stays_out_of_sync() {
    let _alone = alone().await;
    let site = Site::start().await;
    // A graceful stop stores the high watermark, which shows that the records were committed.
    site.cluster.sigterm(1).await.unwrap();
    site.cluster.start_broker(2);
    site.elect().await;

    site.cluster.start_broker(1);
    eventually("broker 1 raises an alarm", DEADLINE, async || {
        ensure!(
            site.cluster
                .log(1)
                .contains("different records at offset 5")
        );
        Ok(())
    })
    .await;

    let replicas = site.topic.replicas(VIA).await.unwrap();
    assert_eq!(ids_of(&replicas["isr"]), [2]);
    let read = site.topic.poll(1, "from_offset=0").await.unwrap();
    assert_eq!(numbers(&read.expect(200)), Vec::from_iter(KEPT));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_cluster_moves_its_queues_back() {
    let _alone = alone().await;
    let site = Site::start().await;
    let taken = site.take("g").await;
    site.ack("g", &taken).await.expect(200);

    // Broker 3 keeps the queue's state, and no replica of the topic remains.
    site.cluster.kill9(1);
    for id in [1, 2] {
        site.cluster.wipe(id);
        site.cluster.start_broker(id);
    }
    eventually("the recovery is accepted", DEADLINE, async || {
        let lost = json!({"lost": [1, 2]});
        let answer = site.send("POST", "/admin/brokers/3/recover", lost).await;
        ensure!(answer.status == 200, "{answer}");
        Ok(())
    })
    .await;
    site.elect().await;

    assert_eq!(site.publish(NEW).await, 0);
    assert_eq!(numbers(&site.take("g").await), Vec::from_iter(NEW));
}
