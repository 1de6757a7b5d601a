//! Operations that are previewed and then confirmed. Records are published in between, and a broker
//! may restart. The preview must equal the model's effect, and the confirmation must do only that.

mod deletions;
mod settings;

use super::operation::{Meanwhile, Proposed, Protocol};
use super::run::Run;
use super::state::{Job, Position, Topic, is_redriven, number};
use anyhow::{Context, Result, ensure};
use pubsub_tests::http::{Content, items};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

const CONFIRM: &str = "POST /admin/confirm";

impl Topic {
    /// Returns whether the model knows what the queues have done with every record.
    fn is_predictable(&self) -> bool {
        !self.compact && !self.has_lost_end
    }

    /// Returns the range of a count of offsets that `is_counted` selects among a queue's finished or
    /// unfinished ones. The model does not know whether a queue has passed an offset without a job.
    fn count(
        &self,
        queue: usize,
        finished: bool,
        is_counted: impl Fn(Position) -> bool,
    ) -> RangeInclusive<usize> {
        let unfinished = BTreeSet::from_iter(self.unfinished(queue));
        let (mut certain, mut possible) = (0, 0);
        for (partition, log) in self.partitions.iter().enumerate() {
            let positions = (log.start..log.records.len()).map(|offset| (partition, offset));
            for position in positions.filter(|it| is_counted(*it)) {
                let is_finished = self.queues[queue].jobs.get(&position) == Some(&Job::Finished);
                match is_finished || unfinished.contains(&position) {
                    true => certain += usize::from(is_finished == finished),
                    false => possible += 1,
                }
            }
        }
        certain..=certain + possible
    }

    /// Checks the effect of deleting all records. `loses_redriven` says whether the redriven jobs
    /// go too.
    fn check_total_loss(&self, effect: &Value, loses_redriven: bool) -> Result<()> {
        let logs = self.partitions.iter();
        let records: usize = logs.map(|log| log.records.len() - log.start).sum();
        ensure!(
            effect["deleted_records"] == records || !self.is_predictable(),
            "the topic has {records} records: {effect}"
        );
        for queue in 0..2 {
            let redriven = self.unfinished_redriven(queue).count() * usize::from(loses_redriven);
            let (least, most) = self.count(queue, false, |_| true).into_inner();
            self.check_count(effect, queue, "lost", least + redriven..=most + redriven)?;
        }
        Ok(())
    }

    fn check_count(
        &self,
        effect: &Value,
        queue: usize,
        field: &str,
        expected: RangeInclusive<usize>,
    ) -> Result<()> {
        let name = &self.queues[queue].group;
        let group = items(&effect["groups"])
            .iter()
            .find(|it| it["group_id"] == *name);
        let count = group.map_or(Ok(0), |it| number(&it[field]))?;
        ensure!(
            expected.contains(&count) || !self.is_predictable(),
            "{field} of {name} is not in {expected:?}: {effect}"
        );
        Ok(())
    }
}

impl Run {
    pub(super) async fn previewed(
        &mut self,
        topic: usize,
        queue: usize,
        proposed: Proposed,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        match proposed {
            Proposed::Purge { pick } => self.previewed_purge(topic, pick, meanwhile).await,
            Proposed::Reset { to_latest } => {
                self.previewed_reset(topic, queue, to_latest, meanwhile)
                    .await
            }
            Proposed::Replay { pick } => self.replay(topic, queue, pick, meanwhile).await,
            Proposed::Trim => self.previewed_trim(topic, meanwhile).await,
            Proposed::Filter => self.previewed_filter(topic, queue, meanwhile).await,
            Proposed::DeleteTopic => self.previewed_topic_deletion(topic, meanwhile).await,
            Proposed::DeleteGroup => self.previewed_group_deletion(topic, meanwhile).await,
            Proposed::CancelDelayed => self.previewed_cancellation(topic, meanwhile).await,
        }
    }

    async fn preview(&self, proposal: &Value) -> Result<Value> {
        let content = Content::json(proposal.to_string());
        let response = self
            .caller
            .send_idempotent(self.via, "POST /admin/preview", content)
            .await?;
        ensure!(response.status == 200, "{response}");
        Ok(response.json())
    }

    /// Confirms a deletion, whose repetition finds nothing to delete.
    async fn confirm_deletion(&self, preview: &Value) -> Result<()> {
        let failures = self.caller.failures();
        let response = self.caller.send(self.via, CONFIRM, preview).await?;
        let is_repeat = response.status == 404 && self.caller.failures() > failures;
        ensure!(response.status == 200 || is_repeat, "{response}");
        Ok(())
    }

    async fn publish_samples(&mut self, topic: usize, meanwhile: &Meanwhile) -> Result<()> {
        let samples = meanwhile.samples.iter();
        let records = samples.map(|it| self.sample(*it)).collect();
        self.publish(topic, Protocol::Http, records, 0).await
    }

    async fn interfere(&mut self, topic: usize, meanwhile: &Meanwhile) -> Result<()> {
        self.publish_samples(topic, meanwhile).await?;
        if meanwhile.kills {
            self.reach(
                "a broker is killed between a preview and its confirmation",
                true,
            );
            self.restart(true).await?;
        }
        Ok(())
    }

    async fn previewed_purge(
        &mut self,
        topic: usize,
        pick: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        let model = &self.topics[topic];
        let partition = pick % model.partitions.len();
        let log = &model.partitions[partition];
        let end = log.visible_end();
        let proposal = json!({"purge": {"topic": model.name, "records": {"partition": partition}}});
        let preview = self.preview(&proposal).await?;

        let effect = &preview["topics"][0];
        let moved = &effect["partitions"][0];
        ensure!(moved["to"] == end, "the end is {end}: {effect}");
        ensure!(
            effect["deleted_records"] == end - log.start || !model.is_predictable(),
            "{effect}"
        );
        for queue in 0..2 {
            let lost = model.count(queue, false, |at| at.0 == partition && at.1 < end);
            model.check_count(effect, queue, "lost", lost)?;
        }

        self.interfere(topic, meanwhile).await?;
        let purged = self.caller.call(self.via, CONFIRM, &preview).await?;
        ensure!(
            purged["partitions"] == json!([{"partition": partition, "log_start": end}]),
            "{purged}"
        );
        self.advance_start(topic, partition, end).await?;
        self.check_purged(topic, partition).await
    }

    async fn previewed_reset(
        &mut self,
        topic: usize,
        queue: usize,
        to_latest: bool,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        self.ack_all(topic, queue).await?;
        let mut preview = self.preview_reset(topic, queue, to_latest).await?;
        let mut skipped = self.topics[topic].skipped_by_reset(queue, to_latest);
        self.interfere(topic, meanwhile).await?;

        // A queue also moves when it passes offsets without jobs, which outdates the preview.
        let response = self.caller.send(self.via, CONFIRM, &preview).await?;
        if response.json()["code"] == "CONFLICT" {
            self.caller.await_health().await?;
            preview = self.preview_reset(topic, queue, to_latest).await?;
            skipped = self.topics[topic].skipped_by_reset(queue, to_latest);
            self.caller.call(self.via, CONFIRM, &preview).await?;
        } else {
            ensure!(response.status == 200, "{response}");
            self.reach("a confirmed reset spares newer jobs", to_latest);
        }
        self.topics[topic].queues[queue].reset(skipped);
        self.check_queue(topic, queue).await
    }

    async fn preview_reset(&self, topic: usize, queue: usize, to_latest: bool) -> Result<Value> {
        let model = &self.topics[topic];
        let offsets =
            json!({"topic": model.name, "to": if to_latest { "latest" } else { "earliest" }});
        let preview = self
            .preview(&json!({"reset": {"group": model.queues[queue].group, "offsets": offsets}}))
            .await?;

        let effect = &preview["topics"][0];
        let mut targets = vec![0; model.partitions.len()];
        for moved in items(&effect["partitions"]) {
            targets[number(&moved["partition"])?] = number(&moved["to"])?;
        }
        let unfinished = model.unfinished(queue).into_iter();
        let redriven = unfinished
            .filter(|it| to_latest && is_redriven(*it))
            .count();
        let lost = model.count(queue, false, |(partition, offset)| {
            offset < targets[partition]
        });
        model.check_count(
            effect,
            queue,
            "lost",
            lost.start() + redriven..=lost.end() + redriven,
        )?;
        let repeated = model.count(queue, true, |(partition, offset)| {
            offset >= targets[partition]
        });
        model.check_count(effect, queue, "repeated", repeated)?;
        Ok(preview)
    }

    /// Replays all partitions, or one from the offset that `pick` selects.
    async fn replay(
        &mut self,
        topic: usize,
        queue: usize,
        pick: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        if !self.topics[topic].is_predictable() {
            return Ok(());
        }
        self.ack_all(topic, queue).await?;
        let model = &self.topics[topic];
        let own = &model.queues[queue];
        let first = model.pick(pick).filter(|_| pick % 2 == 1);
        let from = first.map_or("earliest".to_owned(), |(partition, offset)| {
            format!("offset:{partition}:{offset}")
        });
        let preview = self
            .preview(&json!({"replay": {"group": own.group, "topic": model.name, "from": from}}))
            .await?;

        let effect = &preview["topics"][0];
        let ranges: Vec<(usize, usize, usize)> =
            serde_json::from_value(json!(items(&effect["replayed"])))?;
        let mut replayed = Vec::new();
        for position @ (partition, offset) in model.positions() {
            let is_shown = ranges
                .iter()
                .any(|it| it.0 == partition && (it.1..it.2).contains(&offset));
            let is_due = own.jobs.get(&position) == Some(&Job::Finished)
                && !own.cancelled.contains(&position)
                && first.is_none_or(|first| partition == first.0 && offset >= first.1);
            // The queue has skipped the dead letters of other groups, and will do that again.
            let may_be_foreign =
                model.record(position).failed_in().is_some() && !own.jobs.contains_key(&position);
            ensure!(
                is_shown == is_due || may_be_foreign,
                "job {position:?} in {effect}"
            );
            replayed.extend(is_due.then_some(position));
        }
        self.reach(
            "a replay leaves out a cancelled job",
            effect["cancelled_jobs"] != 0,
        );

        self.interfere(topic, meanwhile).await?;
        let started = self.caller.call(self.via, CONFIRM, &preview).await?;
        let id = started["replay_id"].as_u64().context("no replay_id")?;
        let own = &mut self.topics[topic].queues[queue];
        for position in replayed {
            own.jobs.remove(&position);
            own.replayed.insert(position, id);
        }
        self.check_queue(topic, queue).await
    }
}
