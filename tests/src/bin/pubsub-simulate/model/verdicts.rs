//! What must hold beyond the result of each operation:
//!
//! - After healing, every replica leads in turn, and serves what the model expects.
//! - Under a lasting fault of one broker, service resumes in the promised time.
//! - Health is not `ok` while clients keep failing.

use super::caller::{NO_BODY, until};
use super::faults::Fault;
use super::run::{Run, TOPICS};
use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use pubsub_tests::cluster::ids_of;
use pubsub_tests::http::items;
use pubsub_tests::simulation;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The promise of `docs/concepts/guarantees.md`.
const RECOVERY_SECONDS: u64 = 15;
/// Clients that fail for this long after that time keep failing.
const FAILING_SECONDS: u64 = 3;
const PROBE_TOPIC: &str = "probes";
/// More than one packet.
const PROBE_BYTES: usize = 2_000;
const SECOND: Duration = Duration::from_secs(1);
/// The topics that hold groups, queues, transactions and delayed records.
const INTERNAL_TOPICS: [&str; 2] = ["__groups", "__later"];

impl Run {
    pub(super) async fn check_every_leader(&mut self) -> Result<()> {
        self.settle_placement().await?;
        for broker in self.caller.cluster.ids() {
            self.begin_step(&format!("broker {broker} leads"));
            self.via = broker;
            self.check_leader()
                .await
                .with_context(|| format!("broker {broker} leads"))?;
        }
        Ok(())
    }

    /// Ends drains and rebalances, and waits for a healthy cluster.
    pub(super) async fn settle_placement(&self) -> Result<()> {
        self.caller.faults.calm().await;
        for broker in self.caller.cluster.ids() {
            self.switch(&format!("/admin/brokers/{broker}/drain"), false)
                .await?;
        }
        self.switch("/admin/rebalance", false).await?;
        self.caller.await_health().await
    }

    async fn check_leader(&mut self) -> Result<()> {
        let names = self.topics.iter().map(|topic| topic.name.as_str());
        for name in names.chain(INTERNAL_TOPICS) {
            until("the replica takes over", async || {
                self.take_over(name).await
            })
            .await?;
        }

        self.read_all().await?;
        for topic in 0..TOPICS {
            self.look_up(topic).await?;
            self.check_lag(topic).await?;
            self.repeat_keyed(topic).await?;
        }
        Ok(())
    }

    /// Fails unless the current broker leads all its replicas of a topic, and asks for the others.
    async fn take_over(&self, topic: &str) -> Result<()> {
        let found = self
            .caller
            .get_at(self.via, &format!("/replicas/{topic}"))
            .await?;
        ensure!([200, 404].contains(&found.status), "{found}");

        let found = found.json();
        let partitions = items(&found["partitions"]);
        let has_replica = |partition: &Value| ids_of(&partition["replicas"]).contains(&self.via);
        let mut queries = Vec::new();
        for (index, partition) in partitions.iter().enumerate() {
            if has_replica(partition) && partition["leader"] != self.via {
                queries.push(format!("broker_id={}&partition={index}", self.via));
            }
        }
        if queries.len() > 1 && partitions.iter().all(has_replica) {
            queries = vec![format!("broker_id={}", self.via)];
        }

        let mut last_response = None;
        for query in queries {
            let elect = format!("POST /admin/topics/{topic}/elect?{query}");
            last_response = Some(self.caller.send(self.via, &elect, NO_BODY).await?);
        }
        last_response.map_or(Ok(()), |response| bail!("{response}"))
    }

    pub(super) async fn endure(&mut self, fault: Fault, uses_all: bool) -> Result<()> {
        if !simulation::is_active() || self.caller.faults.corrupt_broker().is_some() {
            return Ok(());
        }
        self.settle_placement().await?;
        let topic = json!({"name": PROBE_TOPIC, "partitions": self.setup.brokers, "rf": self.caller.replication_factor()});
        self.caller
            .call(self.via, "POST /admin/topics?wait=ready", &topic)
            .await?;

        let replicas = self
            .caller
            .get(self.via, &format!("/replicas/{PROBE_TOPIC}"))
            .await?;
        let mut partitions = Vec::from_iter(0..self.setup.brokers);
        let is_at_victim = |it: &u32| replicas["partitions"][*it as usize]["leader"] == self.via;
        if !uses_all && partitions.iter().any(is_at_victim) {
            partitions.retain(is_at_victim);
        }

        let seconds = RECOVERY_SECONDS + FAILING_SECONDS;
        self.caller
            .faults
            .schedule(self.via, fault, 0..(seconds + 2) * 1_000)
            .await;
        self.reach("a fault lasts", true);

        // Brokers notice some faults only under load.
        let started = Instant::now();
        let mut outcome = Ok(());
        for second in 0..seconds {
            sleep_until(started + Duration::from_secs(second)).await;
            let probes = partitions
                .iter()
                .map(|partition| self.probe(*partition, second));
            outcome = join_all(probes).await.into_iter().collect();
            if second >= RECOVERY_SECONDS && outcome.is_ok() {
                return Ok(());
            }
        }

        let health = timeout(
            SECOND,
            self.caller.get_at(self.witness(0), "/healthz/cluster"),
        )
        .await;
        if matches!(health, Ok(Ok(found)) if found.json()["status"] == "ok") {
            return outcome.context(format!("health is ok while clients fail under {fault:?}"));
        }
        if self.setup.brokers == 1 {
            return Ok(());
        }
        outcome.context(format!("service does not resume under {fault:?}"))
    }

    /// Returns one of the brokers without the fault, if there is any.
    fn witness(&self, pick: u64) -> u32 {
        let others = self.caller.cluster.others(self.via);
        *others
            .get(pick as usize % others.len().max(1))
            .unwrap_or(&self.via)
    }

    /// Publishes a record and commits its offset.
    async fn probe(&self, partition: u32, second: u64) -> Result<()> {
        let call = async |operation: &str, body: Value| {
            let content = self.caller.content(&body);
            let response = self
                .caller
                .attempt(self.witness(second), operation, content)
                .await?;
            ensure!(response.status == 200, "{response}");
            Ok(response.json())
        };
        let probe = async {
            let publish = format!("POST /topics/{PROBE_TOPIC}/publish?partition={partition}");
            let stored = call(&publish, json!({"value": "p".repeat(PROBE_BYTES)})).await?;
            let commit = json!({
                "topic": PROBE_TOPIC,
                "group_id": format!("{PROBE_TOPIC}-{partition}"),
                "partition": partition,
                "offset": stored["offset"],
            });
            call("POST /commit", commit).await.map(drop)
        };
        timeout(SECOND, probe)
            .await
            .context("no response within a second")?
    }
}
