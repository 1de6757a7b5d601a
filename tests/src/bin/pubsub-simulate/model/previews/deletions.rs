//! Previews of deleting a topic, a group and delayed records.

use super::CONFIRM;
use crate::model::operation::{Meanwhile, Protocol};
use crate::model::record::{Headers, Key, Payload, Sample};
use crate::model::run::{Run, TOPICS};
use crate::model::state::number;
use anyhow::{Result, ensure};
use pubsub_tests::http::items;
use serde_json::{Value, json};

const DELAYED: Sample = Sample(Key::None, Payload::Json, Headers::None);

impl Run {
    pub(super) async fn previewed_topic_deletion(
        &mut self,
        topic: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        let outdated = self.preview_topic_deletion(topic).await?;
        self.interfere(topic, meanwhile).await?;
        let response = self.caller.send(self.via, CONFIRM, &outdated).await?;
        ensure!(
            response.json()["code"] == "CONFLICT",
            "newer records were deleted: {response}"
        );
        self.reach("newer records outdate a topic's deletion", true);

        // A queue or a replica that is catching up would outdate the second preview too.
        self.caller.await_health().await?;
        let preview = self.preview_topic_deletion(topic).await?;
        let is_remembered = self.remembers_deletions().await?;
        self.confirm_deletion(&preview).await?;
        let path = self.path(topic);
        self.caller
            .everywhere(&path, |found| found.status == 404)
            .await?;

        let shape = (1 + topic, !self.topics[topic].crc32c);
        self.create_again(topic, Protocol::Http, shape, is_remembered)
            .await
    }

    async fn preview_topic_deletion(&self, topic: usize) -> Result<Value> {
        let model = &self.topics[topic];
        let preview = self
            .preview(&json!({"delete_topic": {"topic": model.name}}))
            .await?;

        let effect = &preview["topics"][0];
        model.check_total_loss(effect, true)?;
        let delayed = model.scheduled.len();
        ensure!(
            effect["delayed_records"] == delayed,
            "{delayed} are delayed: {effect}"
        );

        let letters = &self.topics[topic + TOPICS];
        let is_named = items(&effect["kept_topics"]).contains(&json!(letters.name));
        ensure!(
            is_named || letters.partitions.is_empty(),
            "the dead letters stay: {effect}"
        );
        Ok(preview)
    }

    pub(super) async fn previewed_group_deletion(
        &mut self,
        topic: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        if !self.transaction.offsets.is_empty() || self.topics[topic].commits.is_empty() {
            return Ok(());
        }
        let preview = self
            .preview(&json!({"delete_group": {"group": self.group}}))
            .await?;

        for model in self.topics.iter().filter(|it| !it.commits.is_empty()) {
            let mut unread = 0;
            for (partition, log) in model.partitions.iter().enumerate() {
                let next = model.commits.get(&partition).map_or(0, |(next, _)| *next);
                unread += log.records.len().saturating_sub(next.max(log.start));
            }

            let mut effects = items(&preview["topics"]).iter();
            let effect = effects.find(|it| it["topic"] == model.name);
            let lost = effect.map_or(0, |it| number(&it["groups"][0]["lost"]).unwrap_or(0));
            ensure!(
                lost == unread || !model.is_predictable(),
                "{unread} records of {} are unread: {preview}",
                model.name
            );
        }
        self.reach(
            "a previewed deletion of a group loses records",
            preview["loses_work"] == true,
        );

        self.interfere(topic, meanwhile).await?;
        self.confirm_deletion(&preview).await?;
        self.topics.iter_mut().for_each(|it| it.commits.clear());
        self.check_commits(topic).await
    }

    pub(super) async fn previewed_cancellation(
        &mut self,
        topic: usize,
        meanwhile: &Meanwhile,
    ) -> Result<()> {
        self.publish_keyed(topic, DELAYED, true, 0).await?;
        let model = &self.topics[topic];
        let shown = model.scheduled.clone();
        let preview = self
            .preview(&json!({"cancel_delayed": {"topic": model.name}}))
            .await?;
        ensure!(
            preview["topics"][0]["delayed_records"] == shown.len(),
            "{} are delayed: {preview}",
            shown.len()
        );

        self.publish_keyed(topic, DELAYED, true, 0).await?;
        self.interfere(topic, meanwhile).await?;
        self.caller.call(self.via, CONFIRM, &preview).await?;

        self.topics[topic]
            .scheduled
            .retain(|id, _| !shown.contains_key(id));
        self.reach(
            "a confirmed cancellation spares a newer delayed record",
            true,
        );
        self.check_scheduled(topic).await
    }
}
