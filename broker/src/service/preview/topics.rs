//! The effect of deleting a topic's records, its delayed records, or the topic itself.

use super::readers::Readers;
use super::{Plan, Survey, Surveyed};
use crate::service::admin::purge::{self, Bounds};
use crate::service::admin::{changeable, check_change, topic_to_manage};
use crate::service::delayed::{self, survey_delayed};
use crate::service::error::{ServiceResult, past_the_end};
use crate::service::topics::Topic;
use pubsub_core::effect::length;
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::preview::{OffsetMove, TopicEffect};
use pubsub_core::wire::purge::PurgeRequest;

impl Survey<'_> {
    pub(super) async fn purge(&self, name: &str, request: PurgeRequest) -> Surveyed {
        let topic = self.managed(name, purge::ACTION).await?;
        let bounds = purge::plan(self.service, &topic, request, self.owner_uid).await?;
        let logs = self.logs(&topic).await?;

        let mut moves = Vec::new();
        for (partition, before) in bounds {
            let log = &logs[partition as usize];
            let shown = self.shown.get(&topic.partition(partition)?).copied();
            let to = shown.or(before).unwrap_or(log.end);
            if to > log.end {
                let detail = format!("offset {to} is above the high watermark {}", log.end);
                return Err(past_the_end(detail, partition, log.end));
            }
            moves.push(OffsetMove::new(partition, log.start, to.max(log.start)));
        }

        let bounds = Bounds::from_iter(moves.iter().map(|it| (it.partition, Some(it.to))));
        purge::spare_redriven_jobs(self.service, &topic, &bounds).await?;
        let readers = Readers::of(self.service, &topic).await?;
        let effect = self.deletion(&topic, moves, &readers).await?;
        Ok((vec![effect], Plan::Purge(topic, bounds)))
    }

    pub(super) async fn delete_topic(&self, name: &str) -> Surveyed {
        let topic = self.managed(name, "topic.delete").await?;
        let change = self.change(&topic, TopicChange::Delete { if_empty: false });
        check_change(self.service, self.cx, &change).await?;

        // A delayed record that becomes due meanwhile is then counted twice, rather than not at all.
        let delayed = survey_delayed(self.service, topic.id).await?;
        let mut readers = Readers::of(self.service, &topic).await?;
        readers.loses_redriven_jobs = true;
        readers.loses_held_jobs = true;
        let logs = (0..).zip(self.logs(&topic).await?);
        let moves = logs.map(|(partition, log)| OffsetMove::new(partition, log.start, log.end));

        let mut effect = self.deletion(&topic, moves.collect(), &readers).await?;
        effect.delayed_records = delayed.iter().map(|it| it.count).sum();
        effect.kept_topics = readers.dead_letter_topics(&topic, &*self.service.image().await?);
        effect.kept_topics.retain(|name| self.cx.lists_topic(name));
        Ok((vec![effect], Plan::Delete(topic.name)))
    }

    pub(super) async fn cancel_delayed(&self, name: &str, id: Option<String>) -> Surveyed {
        let (service, cx) = (self.service, self.cx);
        let effect_on =
            |topic: &Topic| TopicEffect::new(topic.name.to_string(), topic.id, Vec::new());
        if let Some(id) = id {
            let (topic, count) = delayed::count_request(service, cx, name, &id).await?;
            let mut effect = effect_on(&topic);
            effect.delayed_records = count;
            return Ok((vec![effect], Plan::CancelRequest(topic.name, id)));
        }

        let topic = delayed::topic_to_cancel_in(service, cx, name).await?;
        let before = match self.shown_effect(&topic) {
            Some(shown) => shown.delayed_before.clone(),
            None => delayed::delay_ends(service).await?,
        };
        let mut effect = effect_on(&topic);
        effect.delayed_records =
            delayed::count_selected(service, topic.id, None, Some(&before)).await?;
        effect.delayed_before.clone_from(&before);
        Ok((vec![effect], Plan::CancelDelayed(topic.name, before)))
    }

    /// Returns the effect of moving a topic's log starts.
    pub(super) async fn deletion(
        &self,
        topic: &Topic,
        moves: Vec<OffsetMove>,
        readers: &Readers,
    ) -> ServiceResult<TopicEffect> {
        let dead_letters = self.pending_letters(topic, &moves, readers).await?;
        let mut effect = TopicEffect::new(topic.name.to_string(), topic.id, moves);
        let deleted = effect.partitions.iter().map(|it| length(&(it.from..it.to)));
        effect.deleted_records = deleted.sum();
        effect.groups = readers.losses(self.cx, &effect, &dead_letters);
        Ok(effect)
    }

    pub(super) async fn managed(&self, name: &str, action: &str) -> ServiceResult<Topic> {
        let name = changeable(name.to_owned(), "body")?;
        topic_to_manage(self.service, self.cx, name.as_str(), action).await
    }

    pub(super) fn change(&self, topic: &Topic, change: TopicChange) -> Change {
        let owner_uid = self.owner_uid.map(str::to_owned);
        Change::topic(topic.name.clone(), owner_uid, change)
    }
}
