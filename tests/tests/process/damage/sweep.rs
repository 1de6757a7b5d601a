//! Corrupts one broker's files at random places, which a seed selects. The cluster under test uses
//! every kind of stored state. `make suite SUITE=damage` runs all seeds.

use super::inflict::{self, FileDamage};
use super::{FAST_SCRUBBER, TIMEOUT, await_metric, elect, orders, start, supervise, verify};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

const STORAGE_KEY: &str = "MTExMTExMTExMTExMTExMTExMTExMTExMTExMTExMTE=";
const KEYS: u32 = 4;

/// The state of the brokers when the corruption happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Running,
    Stopped,
    AllKilled,
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_to_one_broker_changes_nothing_that_clients_see() {
    let _alone = alone().await;
    let seeds = std::env::var("PUBSUB_TEST_DAMAGE_SEEDS").unwrap_or_else(|_| "0..2".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..50");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        run(seed).await;
    }
}

async fn run(seed: usize) {
    let mut rng = StdRng::seed_from_u64(seed as u64);
    let moment = [Moment::AllKilled, Moment::Running, Moment::Stopped][seed % 3];
    let victim = rng.random_range(1..=3);
    let key = if rng.random() { STORAGE_KEY } else { "" };
    let cluster = start(3, &[FAST_SCRUBBER, ("PUBSUB_STORAGE_KEY", key)]).await;
    let data = cluster.place(victim).data;
    let older = cluster.dir().join("older");

    let workload = Workload::create(&cluster).await;
    cluster.sigstop(victim);
    inflict::copy_files(&data, &older);
    cluster.sigcont(victim);
    workload.fill().await;
    workload.elect(victim).await;
    let expected = workload.observe(victim).await;
    let records = workload.orders.equal_log(&cluster.ids()).await;

    match moment {
        Moment::Running => {}
        Moment::Stopped => assert!(cluster.sigterm(victim).await.unwrap().success()),
        Moment::AllKilled => cluster.ids().into_iter().for_each(|id| cluster.kill9(id)),
    }
    let damage = damage(&data, &older, &mut rng);
    eprintln!(
        "PUBSUB_TEST_DAMAGE_SEEDS={seed}..{}: broker {victim}, {moment:?}, {damage}",
        seed + 1
    );
    cluster
        .ids()
        .into_iter()
        .for_each(|id| supervise(&cluster, id));

    if moment == Moment::Running {
        await_scrubbed(&cluster, victim).await;
        workload.elect(victim).await;
        assert_eq!(workload.observe(victim).await, expected);
        // Restart the broker, so that it must read its state from disk. Until now, the broker may
        // have served that state from memory without reading the corrupt data.
        cluster.restart(victim);
    }
    workload.elect(victim).await;
    assert_eq!(workload.observe(victim).await, expected);

    await_scrubbed(&cluster, victim).await;
    await_metric(&cluster, victim, "corrupt_replicas", |count| count == 0).await;
    eventually("all files are intact", TIMEOUT, async || {
        verify(&data, key).await
    })
    .await;
    assert_eq!(workload.orders.equal_log(&cluster.ids()).await, records);
    assert_eq!(
        workload.orders.publish(victim, "afterwards").await,
        records.len() as u64
    );
    assert_eq!(workload.take(victim).await.0, [6, 7, 8, 9]);
    for id in cluster.others(victim) {
        cluster.check_alive(id).unwrap();
    }
}

/// Corrupts a file, and returns a description of the corruption.
fn damage(data: &Path, older: &Path, rng: &mut StdRng) -> String {
    let file = inflict::choose_file(data, rng);
    if rng.random_ratio(1, 3) {
        let columns = inflict::columns(data, file.trim_end_matches("-wal"));
        if let Some(column) = columns.choose(rng).filter(|column| column.flip(data, rng)) {
            return format!("{column:?}");
        }
    }
    let how = *FileDamage::ALL.choose(rng).unwrap();
    how.inflict(data, &file, older, rng);
    format!("{file}: {how:?}")
}

/// Waits until a broker's scrubber, the background task that verifies stored data, has completed a
/// full pass that began after this call.
async fn await_scrubbed(cluster: &Cluster, id: u32) {
    let mut lowest = u64::MAX;
    eventually("the scrubber has read everything", TIMEOUT, async || {
        supervise(cluster, id);
        let passes = super::metric(cluster, id, "scrub_passes_total").await?;
        // Wait for the pass counter to rise by two, because the current pass may have begun before
        // this call. Count from the lowest value seen, because a broker restart resets the counter.
        lowest = lowest.min(passes);
        ensure!(passes >= lowest + 2, "{passes} passes");
        Ok(())
    })
    .await;
}

struct Workload {
    cluster: Arc<Cluster>,
    /// A topic with a `retention_bytes` limit. It is used with a consumer group, an idempotent
    /// producer, an idempotency key and a delayed record.
    orders: Topic,
    /// A compacted topic.
    prices: Topic,
    /// A topic with committed, aborted and open transactions.
    payments: Topic,
    jobs: Topic,
}

impl Workload {
    async fn create(cluster: &Arc<Cluster>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            orders: orders(cluster).await.0,
            prices: Topic::create(cluster, 1, "prices", "rf=3&compact=true&wait=ready").await,
            payments: Topic::create(cluster, 1, "payments", "rf=3&wait=ready").await,
            jobs: Topic::create(cluster, 1, "jobs", "rf=3&wait=ready").await,
        }
    }

    async fn fill(&self) {
        for round in 0..3 * KEYS {
            let value = (round != 2 * KEYS).then(|| format!("{round} {}", "x".repeat(9_000)));
            let record = json!({"key": format!("k{}", round % KEYS), "value": value});
            self.prices
                .post(1, "", Content::json(record.to_string()))
                .await
                .unwrap()
                .expect(200);
        }

        let mut producer = Transactor::new(
            Client::new(self.cluster.place(1).kafka, None),
            "payer",
            Version::One,
        );
        assert_eq!(producer.start(600_000).await.unwrap(), 0);
        for (value, commits) in [
            ("first", Some(true)),
            ("aborted", Some(false)),
            ("second", Some(true)),
            ("open", None),
        ] {
            assert_eq!(
                producer
                    .produce(&self.payments.name, 0, &[Record::of(value)])
                    .await
                    .unwrap()
                    .0,
                0
            );
            if let Some(commits) = commits {
                assert_eq!(producer.end(commits).await.unwrap(), 0);
            }
        }

        self.jobs.publish_many(1, (0..10).map(Value::from)).await;
        let (offsets, receipts) = self.take(1).await;
        assert_eq!(offsets, [0, 1, 2, 3, 4, 5]);
        self.post(
            1,
            "/ack",
            json!({"topic": self.jobs.name, "group_id": "workers", "done": receipts}),
        )
        .await;
        self.post(
            1,
            "/commit",
            json!({"topic": self.orders.name, "group_id": "readers", "offset": 123}),
        )
        .await;
        let delayed = self
            .orders
            .post(
                1,
                "?delay_ms=3600000",
                Content::json(r#"{"value": "later"}"#),
            )
            .await;
        success(delayed).unwrap();
    }

    async fn post(&self, via: u32, path: &str, body: Value) -> Value {
        Http::new()
            .post_json(&format!("{}{path}", self.cluster.url(via)), &body)
            .await
            .unwrap()
            .expect(200)
    }

    /// Takes up to six jobs, and returns their offsets and receipts.
    async fn take(&self, via: u32) -> (Vec<Value>, Vec<Value>) {
        let request = json!({"topic": self.jobs.name, "group_id": "workers", "max_records": 6, "timeout_ms": 5_000});
        let taken = self.post(via, "/take", request).await;
        taken["records"]
            .as_array()
            .unwrap()
            .iter()
            .map(|job| (job["offset"].clone(), job["receipt"].clone()))
            .unzip()
    }

    async fn elect(&self, id: u32) {
        let names = [&self.orders, &self.prices, &self.payments, &self.jobs]
            .map(|topic| topic.name.as_str());
        for name in names.into_iter().chain(["__groups", "__later"]) {
            elect(&self.cluster, name, id).await;
        }
    }

    /// Returns the state that clients see through broker `via`. Only failed requests are retried,
    /// so a retry cannot hide a successful response with wrong data.
    async fn observe(&self, via: u32) -> Vec<Value> {
        eventually("the broker serves", TIMEOUT, async || {
            supervise(&self.cluster, via);
            self.try_observe(via).await
        })
        .await
    }

    async fn try_observe(&self, via: u32) -> anyhow::Result<Vec<Value>> {
        let http = Http::new();
        let mut seen = Vec::new();

        // Publish one record as an idempotent producer and one with an idempotency key. The first
        // call of this function stores the two records. Later calls must be deduplicated, and
        // return the same offsets.
        let once = || Content::json(r#"{"value": "once"}"#);
        let numbered = once()
            .with("Producer-Id", "00000000-0000-4000-8000-000000000007")
            .with("Producer-Epoch", "0")
            .with("Producer-Seq", "0");
        for (query, content) in [
            ("?partition=0", numbered),
            ("?dedup=true", once().with("Idempotency-Key", "k")),
        ] {
            seen.push(success(self.orders.post(via, query, content).await)?["offset"].take());
        }

        for key in 0..KEYS {
            let response = http
                .get(&self.prices.url(via, &format!("keys/k{key}")))
                .await?;
            let field = if response.status == 404 {
                "code"
            } else {
                "offset"
            };
            ensure!([200, 404].contains(&response.status), "{response}");
            seen.push(response.json()[field].take());
        }
        for group in ["readers", "workers"] {
            let mut group = success(
                http.get(&format!("{}/groups/{group}", self.cluster.url(via)))
                    .await,
            )?;
            seen.push(group["partitions"][0]["committed"].take());
        }
        seen.push(
            success(http.get(&self.orders.url(via, "delayed")).await)?["records"][0]["id"].take(),
        );

        let mut kafka = Client::new(self.cluster.place(via).kafka, None);
        for topic in [&self.orders, &self.payments] {
            let (records, last_stable) = kafka.read_committed(&topic.name, 0, 0).await?;
            seen.push(json!([
                records
                    .iter()
                    .map(|record| record.offset)
                    .collect::<Vec<_>>(),
                last_stable
            ]));
        }
        assert!(!seen.contains(&Value::Null), "{seen:?}");
        Ok(seen)
    }
}

fn success(response: anyhow::Result<Answer>) -> anyhow::Result<Value> {
    let response = response?;
    ensure!(response.status < 300, "{response}");
    Ok(response.json())
}
