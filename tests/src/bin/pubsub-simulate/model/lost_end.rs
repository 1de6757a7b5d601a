//! Unclean elections. Offsets and queues must follow the log back, so that no later record is
//! skipped (G4).

use super::caller::{NO_BODY, until};
use super::operation::{Ending, Protocol};
use super::record::{Headers, Key, Payload, Sample};
use super::run::Run;
use super::state::{Job, Topic};
use anyhow::{Result, ensure};
use pubsub_tests::cluster::ids_of;
use serde_json::{Value, json};

/// The partition that loses its end.
const PARTITION: usize = 0;
const LOST_RECORDS: usize = 3;

impl Run {
    /// Lets the groups use records that only one replica has, elects another one, and publishes more
    /// records than were lost before any group returns. `pick` selects how far the groups got.
    pub(super) async fn lose_end(&mut self, topic: usize, queue: usize, pick: usize) -> Result<()> {
        if !self.may_lose_end(topic) {
            return Ok(());
        }
        self.end_transaction(Ending::Commit).await?;
        self.caller.await_health().await?;
        self.caller.faults.note_disturbance();

        let mut next_broker = self.caller.rotation(self.via);
        let [leader, behind, spare] = [(); 3].map(|()| next_broker());
        let mut described = self.caller.get(self.via, &self.path(topic)).await?;
        let min_isr = described["config"]["min_isr"].take();
        self.alter(topic, json!({"min_isr": 1})).await?;
        self.place_on(topic, &[leader, behind]).await?;

        self.caller.cluster.sigterm(behind).await?;
        self.await_isr(topic, &[leader]).await?;
        let end = self.topics[topic].partitions[PARTITION].records.len();
        self.use_doomed_records(topic, queue, pick).await?;

        self.caller.cluster.kill9(leader);
        self.caller.cluster.start_broker(behind);
        self.via = spare;
        self.elect_uncleanly(topic, behind).await?;
        self.topics[topic].cut(end);
        self.publish_keyless(topic, LOST_RECORDS + 1).await?;
        self.reach("an unclean election loses records", true);

        // As in the runbook, the old leader gets an empty volume before it has the partition again.
        self.place_on(topic, &[behind, spare]).await?;
        self.caller.cluster.start_broker(leader);
        self.via = leader;
        self.replace_volume(topic).await?;
        self.caller.await_health().await?;
        self.alter(topic, json!({"min_isr": min_isr})).await?;

        self.ack_expired(topic, queue).await?;
        self.check_lag(topic).await?;
        self.commit_late(topic, end + LOST_RECORDS - 1).await
    }

    /// Other clients and a mirror would have seen the lost records, and compaction could remove older
    /// ones because of them.
    fn may_lose_end(&self, topic: usize) -> bool {
        self.setup.brokers >= 3
            && !self.setup.has_concurrent_clients
            && !self.setup.has_standby
            && !self.topics[topic].compact
            && self.caller.faults.corrupt_broker().is_none()
            && self.caller.drained.lock().unwrap().is_empty()
    }

    async fn place_on(&self, topic: usize, replicas: &[u32]) -> Result<()> {
        let operation = format!("POST {}/reassign", self.path(topic));
        let body = json!({"moves": [{"partition": PARTITION, "replicas": replicas}]});
        until("the partition has moved", async || {
            self.caller.call(self.via, &operation, &body).await?;
            let partition = self.first_partition(topic).await?;
            ensure!(ids_of(&partition["replicas"]).len() == replicas.len());
            Ok(())
        })
        .await?;
        self.await_isr(topic, replicas).await
    }

    async fn await_isr(&self, topic: usize, members: &[u32]) -> Result<()> {
        until(&format!("the ISR is {members:?}"), async || {
            let partition = self.first_partition(topic).await?;
            let isr = ids_of(&partition["isr"]);
            let is_same = isr.len() == members.len() && isr.iter().all(|id| members.contains(id));
            ensure!(is_same && partition["leader"] != Value::Null, "{partition}");
            Ok(())
        })
        .await
    }

    pub(super) async fn publish_keyless(&mut self, topic: usize, count: usize) -> Result<()> {
        let record = self.sample(Sample(Key::None, Payload::Text, Headers::None));
        self.publish(topic, Protocol::Http, vec![record; count], PARTITION)
            .await
    }

    async fn use_doomed_records(&mut self, topic: usize, queue: usize, pick: usize) -> Result<()> {
        self.publish_keyless(topic, LOST_RECORDS).await?;
        // Every coordinator must have moved. A failed take would wait for the stopped broker.
        self.check_lag(topic).await?;

        let last = self.topics[topic].partitions[PARTITION].records.len() - 1;
        let protocol = [Protocol::Http, Protocol::Kafka][pick % 2];
        self.commit_at(topic, protocol, (PARTITION, last)).await?;

        match pick / 2 % 4 {
            0 => self.take(topic, queue, 100).await,
            1 => self.drain(topic, queue).await,
            2 => self.reset(topic, queue, true).await,
            _ => self.start_from(topic, queue, true).await,
        }
    }

    async fn elect_uncleanly(&self, topic: usize, broker: u32) -> Result<()> {
        let path = self.path(topic);
        let operation =
            format!("POST {path}/elect?partition={PARTITION}&broker_id={broker}&unclean=true");
        until("the replica that is behind is elected", async || {
            self.caller.call(self.via, &operation, NO_BODY).await
        })
        .await?;
        self.await_isr(topic, &[broker]).await
    }

    /// Commits a lost record, as a consumer would that has not noticed the loss.
    async fn commit_late(&self, topic: usize, offset: usize) -> Result<()> {
        let body = json!({
            "topic": self.topics[topic].name,
            "topic_id": self.topic_id(topic).await?,
            "group_id": self.group,
            "consumer_id": "late",
            "partition": PARTITION,
            "offset": offset,
        });
        let response = self.caller.send(self.via, "POST /commit", &body).await?;
        ensure!(
            response.json()["code"] == "MEMBER_FENCED",
            "a commit from before the loss was not refused: {response}"
        );
        Ok(())
    }
}

impl Topic {
    /// Drops the records from `end` on, and all that the groups knew of them.
    fn cut(&mut self, end: usize) {
        let log = &mut self.partitions[PARTITION];
        log.records.truncate(end);
        log.inside_batches.retain(|offset| *offset < end);
        self.has_lost_end = true;

        if let Some((next, _)) = self.commits.get_mut(&PARTITION) {
            *next = end.min(*next);
        }
        for queue in &mut self.queues {
            let lost = (PARTITION, end)..(PARTITION + 1, 0);
            for (position, job) in queue.jobs.extract_if(lost, |_, _| true) {
                if let Job::InFlight { receipt, .. } = job {
                    queue.expired.push((position, receipt));
                }
            }
        }
    }
}
