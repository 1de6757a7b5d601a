//! Operations that change where a topic's replicas and leaders are. None changes the model.
//!
//! A topic keeps at least two replicas, so that it survives the loss of a volume.

use super::caller::{Caller, NO_BODY, until};
use super::faults::{Congestion, Fault};
use super::operation::{Protocol, Victim};
use super::run::Run;
use super::state::number;
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::ids_of;
use pubsub_tests::http::items;
use pubsub_tests::kafka::request::Request;
use pubsub_tests::simulation;
use pubsub_tests::workload::reader::own_replica;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// For how long the copy to a new replica is watched.
const COPY_TIME_MAX: Duration = Duration::from_secs(5);
/// `INVALID_REPLICA_ASSIGNMENT`, `PREFERRED_LEADER_NOT_AVAILABLE` and `ELECTION_NOT_NEEDED`.
const PLACEMENT_REFUSALS: [i16; 3] = [39, 80, 84];

impl Run {
    pub(super) async fn set_replication_factor(&mut self, topic: usize, count: u32) -> Result<()> {
        let body = json!({"rf": count.max(2).min(self.setup.brokers)});
        self.change_replicas(topic, &format!("PATCH {}", self.path(topic)), &body)
            .await
    }

    async fn change_replicas(&mut self, topic: usize, operation: &str, body: &Value) -> Result<()> {
        let old = ids_of(&self.first_partition(topic).await?["replicas"]);
        let congestion = Congestion::start();
        self.rearrange(operation, body).await?;

        let new = ids_of(&self.first_partition(topic).await?["replicas"]);
        if let Some(added) = new.into_iter().find(|id| !old.contains(id)) {
            self.await_copy_start(topic, added, congestion).await;
        }
        Ok(())
    }

    pub(super) async fn first_partition(&self, topic: usize) -> Result<Value> {
        let path = format!("/replicas/{}", self.topics[topic].name);
        Ok(self.caller.get(self.via, &path).await?["partitions"][0].take())
    }

    /// Returns as soon as a new replica has records, so that the next operations meet the rest of
    /// its copy.
    pub(super) async fn await_copy_start(
        &mut self,
        topic: usize,
        broker: u32,
        congestion: Congestion,
    ) {
        let model = &self.topics[topic];
        let log_end = model.partitions[0].records.len() as u64;
        if log_end == 0 {
            return;
        }

        let path = format!("/replicas/{}", model.name);
        let (started_tx, started_rx) = oneshot::channel();
        self.copies.spawn(watch_copy(
            self.caller.clone(),
            broker,
            path,
            log_end,
            started_tx,
            congestion,
        ));
        self.reach("a new replica copies records", started_rx.await.is_ok());
    }

    pub(super) async fn read_replicas(&self, topic: usize) -> Result<()> {
        let logs = until("every replica serves all records", async || {
            let mut logs = Vec::new();
            for broker in ids_of(&self.first_partition(topic).await?["replicas"]) {
                logs.push((broker, self.read_replica(topic, broker).await?));
            }
            Ok(logs)
        });

        for (broker, records) in logs.await? {
            self.check_records(topic, (0, 0), &records)
                .and_then(|offsets| self.topics[topic].check_deletions(0, &offsets))
                .with_context(|| format!("the replica of broker {broker}"))?;
        }
        Ok(())
    }

    async fn read_replica(&self, topic: usize, broker: u32) -> Result<Vec<Value>> {
        let model = &self.topics[topic];
        let mut records = Vec::new();
        let mut next = model.partitions[0].start;
        while next < model.partitions[0].visible_end() {
            let read = format!(
                "GET /topics/{}/records?partition=0&from={next}&max_records=1000",
                model.name
            );
            let response = self.caller.attempt(broker, &read, own_replica()).await?;
            let page = response.json();
            ensure!(
                number(&page["next_offset"]).is_ok_and(|it| it > next),
                "{response}"
            );

            next = number(&page["next_offset"])?;
            records.extend_from_slice(items(&page["records"]));
        }
        Ok(records)
    }

    pub(super) async fn toggle_replica(&mut self, topic: usize) -> Result<()> {
        self.caller.await_health().await?;
        let described = self.caller.get(self.via, &self.path(topic)).await?;
        let is_spare = items(&described["partitions"]).iter().all(|partition| {
            let replicas = ids_of(&partition["replicas"]);
            replicas.contains(&self.via) && replicas.len() > 2 + items(&partition["removing"]).len()
        });
        let method = if is_spare { "DELETE" } else { "POST" };
        let operation = format!("{method} {}/replicas/{}", self.path(topic), self.via);
        self.change_replicas(topic, &operation, NO_BODY).await
    }

    pub(super) async fn move_partition(
        &self,
        topic: usize,
        protocol: Protocol,
        pick: usize,
    ) -> Result<()> {
        let partition = pick % self.topics[topic].partitions.len();
        let brokers = std::iter::repeat_with(self.caller.rotation(self.via));
        let replicas = brokers
            .take(self.caller.replication_factor())
            .map(u32::cast_signed)
            .collect();
        let request = Request {
            replicas,
            ..self.request(topic, partition)
        };

        if protocol == Protocol::Kafka {
            return self
                .rearrange_with_kafka(Api::AlterPartitionReassignments, &request)
                .await;
        }
        let body = json!({"moves": [{"partition": partition, "replicas": request.replicas}]});
        self.rearrange(&format!("POST {}/reassign", self.path(topic)), &body)
            .await
    }

    pub(super) async fn cancel_moves(&self, topic: usize) -> Result<()> {
        self.switch(&format!("{}/reassign", self.path(topic)), false)
            .await?;
        self.switch(&format!("{}/pins", self.path(topic)), false)
            .await
    }

    pub(super) async fn elect(&mut self, topic: usize, protocol: Protocol) -> Result<()> {
        if protocol == Protocol::Kafka {
            return self
                .rearrange_with_kafka(Api::ElectLeaders, &self.request(topic, 0))
                .await;
        }

        let partition = self.first_partition(topic).await?;
        let mut followers = ids_of(&partition["isr"]);
        followers.retain(|id| partition["leader"] != *id);
        let Some(broker) = followers.get(self.via as usize % followers.len().max(1)) else {
            return Ok(());
        };
        let path = format!("{}/elect?partition=0&broker_id={broker}", self.path(topic));
        self.switch(&path, true).await
    }

    /// Starts something with `POST`, or ends it with `DELETE`.
    pub(super) async fn switch(&self, path: &str, is_on: bool) -> Result<()> {
        let method = if is_on { "POST" } else { "DELETE" };
        self.rearrange(&format!("{method} {path}"), NO_BODY).await
    }

    /// The model does not know where replicas are, so the controller may refuse the change.
    async fn rearrange(&self, operation: &str, body: &Value) -> Result<()> {
        self.caller.faults.note_disturbance();
        let response = self.caller.send(self.via, operation, body).await?;
        ensure!(
            [200, 202, 400, 409, 422].contains(&response.status),
            "{response}"
        );
        if response.status >= 400 {
            eprintln!("          {response}");
        }
        Ok(())
    }

    async fn rearrange_with_kafka(&self, api: Api, request: &Request) -> Result<()> {
        self.caller.faults.note_disturbance();
        let code = self.kafka(api, request).await?.code;
        ensure!(
            code == 0 || PLACEMENT_REFUSALS.contains(&code),
            "{api:?} returned error code {code}"
        );
        Ok(())
    }

    /// Schedules a fault. Real processes get none.
    pub(super) async fn disturb(
        &mut self,
        topic: usize,
        fault: Fault,
        victim: Victim,
        period: Range<u64>,
    ) -> Result<()> {
        if !simulation::is_active() {
            return Ok(());
        }

        let mut broker = self.via;
        let path = format!("/replicas/{}", self.topics[topic].name);
        if victim == Victim::Leader
            && let Ok(found) = self.caller.get_at(self.via, &path).await
        {
            broker = number(&found.json()["owner"]).map_or(broker, |id| id as u32);
        }

        let standby = self.standby.as_ref().filter(|_| victim == Victim::Standby);
        let faults = &standby.unwrap_or(&self.caller).faults;
        faults.schedule(broker, fault, period).await;
        self.reach(
            "a fault is scheduled during a transaction",
            self.transaction.is_open(),
        );
        self.reach(
            "a fault is scheduled before a delayed delivery",
            self.delayed.is_some(),
        );
        Ok(())
    }
}

/// Follows a new replica of a topic's first partition until it reaches `log_end`. Returns whether
/// the leader changed after its first records.
async fn watch_copy(
    caller: Caller,
    broker: u32,
    path: String,
    log_end: u64,
    started: oneshot::Sender<()>,
    _congestion: Congestion,
) -> bool {
    let began = Instant::now();
    let mut started = Some(started);
    let mut first_leader = None;
    while began.elapsed() < COPY_TIME_MAX {
        let found = caller
            .get_at(broker, &path)
            .await
            .map_or(Value::Null, |found| found.json());
        let copied = found["partitions"][0]["log_end"].as_u64().unwrap_or(0);
        if copied > 0 {
            // The receiver is gone only if the run has ended.
            let _ = started.take().map(|started| started.send(()));
            let has_changed = *first_leader.get_or_insert(found["owner"].clone()) != found["owner"];
            if has_changed || copied >= log_end {
                return has_changed;
            }
        }
        tokio::time::sleep(began.elapsed() / if started.is_some() { 500 } else { 20 }).await;
    }
    false
}
