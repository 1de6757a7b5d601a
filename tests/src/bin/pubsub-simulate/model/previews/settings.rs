//! Previews of settings. A setting lasts, so it also takes the records that arrive after its preview.

use super::CONFIRM;
use crate::model::caller::until;
use crate::model::lifecycle::short_retention_ms;
use crate::model::operation::Meanwhile;
use crate::model::run::Run;
use crate::model::state::Job;
use anyhow::{Result, ensure};
use pubsub_tests::http::items;
use serde_json::json;
use std::time::Duration;

impl Run {
    pub(super) async fn previewed_trim(
        &mut self,
        topic: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        // The model does not know the ages of records that a wrong clock has stamped.
        if self.caller.faults.largest_clock_jump_ms() > 0 {
            return self.trim(topic).await;
        }
        let retention_ms = short_retention_ms()?;
        tokio::time::sleep(Duration::from_millis(2 * retention_ms)).await;

        let model = &self.topics[topic];
        let change = json!({"topic": model.name, "settings": {"retention_ms": retention_ms}});
        let preview = self.preview(&json!({"alter_topic": change})).await?;
        if self.caller.faults.largest_clock_jump_ms() == 0 {
            model.check_total_loss(&preview["topics"][0], false)?;
        }
        self.reach(
            "a previewed retention loses jobs",
            preview["loses_work"] == true,
        );

        self.interfere(topic, meanwhile).await?;
        self.caller.call(self.via, CONFIRM, &preview).await?;
        self.await_trimmed(topic).await
    }

    pub(super) async fn previewed_filter(
        &mut self,
        topic: usize,
        queue: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        // A filter does not apply to the jobs that a queue has delivered or redriven before.
        self.ack_all(topic, queue).await?;
        let model = &self.topics[topic];
        if model.queues[queue].has_waiting() || model.unfinished_redriven(queue).count() > 0 {
            self.drain(topic, queue).await?;
        }
        self.publish_samples(topic, meanwhile).await?;

        let model = &self.topics[topic];
        let (name, group) = (model.name.clone(), model.queues[queue].group.clone());
        let settings = json!({"topic": name, "filter": [{"equals": "no record has this key"}]});
        let change = json!({"group": group, "settings": settings});
        let preview = self.preview(&json!({"configure_queue": change})).await?;
        let lost = model.count(queue, false, |_| true);
        model.check_count(&preview["topics"][0], queue, "lost", lost)?;
        self.reach(
            "a previewed filter skips jobs",
            preview["loses_work"] == true,
        );

        self.interfere(topic, meanwhile).await?;
        self.caller.call(self.via, CONFIRM, &preview).await?;
        self.await_skipped(topic, queue).await?;

        let operation = format!("PATCH /groups/{group}");
        let unfiltered = json!({"topic": name, "filter": []});
        self.caller.call(self.via, &operation, &unfiltered).await?;
        self.check_queue(topic, queue).await
    }

    /// Waits until a queue has passed all of its jobs, without delivering any.
    async fn await_skipped(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &mut self.topics[topic];
        for position in model.unfinished(queue) {
            model.queues[queue].set(position, Job::Finished);
        }

        let model = &self.topics[topic];
        let take = self.of_queue(topic, queue, json!({"timeout_ms": 100}));
        let path = format!(
            "/groups/{}/lag?topic={}",
            model.queues[queue].group, model.name
        );
        let taken = until("the filter skips every job", async || {
            let taken = self.caller.call(self.via, "POST /take", &take).await?;
            let lag = self.caller.get(self.via, &path).await?;
            ensure!(
                lag["lag"] == 0 || !items(&taken["records"]).is_empty(),
                "{lag}"
            );
            Ok(taken)
        });
        let taken = taken.await?;
        ensure!(
            items(&taken["records"]).is_empty(),
            "the filter let a job pass: {taken}"
        );
        Ok(())
    }
}
