//! Computes the effect of an operation that can delete, skip or repeat records, and checks that a
//! confirmation still matches it. A preview needs the permissions of its operation.

mod groups;
mod settings;

use crate::service::Service;
use crate::service::admin::purge::{self, Bounds};
use crate::service::admin::{changeable, check_change, topic_to_manage};
use crate::service::context::Context;
use crate::service::delayed::survey_delayed;
use crate::service::error::{ServiceError, ServiceResult, past_the_end, unavailable};
use crate::service::groups::{behind, group_id, reset};
use crate::service::topics::Topic;
use groups::Readers;
use pubsub_core::effect::{is_confirmed, length, sentences};
use pubsub_core::ids::{Offset, TopicName, TopicPartition};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::{GroupEffect, OffsetMove, Preview, Proposal, TopicEffect};
use pubsub_core::wire::purge::PurgeRequest;
use std::collections::BTreeMap;
use std::ops::Range;

/// An operation whose inputs are resolved.
pub(crate) enum Plan {
    Purge(Topic, Bounds),
    Reset(Box<reset::Plan>),
    /// The last field is `take_ownership`.
    Alter(TopicName, Box<TopicPatch>, bool),
    Delete(TopicName),
}

/// One computation of an effect.
struct Survey<'a> {
    service: &'a Service,
    cx: &'a Context,
    owner_uid: Option<&'a str>,
    /// The time to which ages refer.
    at_ms: i64,
    /// For a confirmation, the offsets to which its preview has resolved the inputs.
    shown: BTreeMap<TopicPartition, Offset>,
}

/// Returns what an operation would do now.
///
/// # Errors
/// Those of the operation. 503 if a partition or a coordinator does not respond, because a part of
/// the effect would be missing.
pub(crate) async fn preview(
    service: &Service,
    cx: &Context,
    proposal: Proposal,
    owner_uid: Option<&str>,
) -> ServiceResult<Preview> {
    let survey = Survey {
        service,
        cx,
        owner_uid,
        at_ms: crate::clock::trusted_ms(),
        shown: BTreeMap::new(),
    };
    Ok(Box::pin(survey.run(proposal)).await?.0)
}

/// Returns the plan that does what a preview has shown.
///
/// # Errors
/// Those of [`preview`]. 409 `CONFLICT` if the operation would now do more.
pub(crate) async fn confirm(
    service: &Service,
    cx: &Context,
    shown: &Preview,
    owner_uid: Option<&str>,
) -> ServiceResult<Plan> {
    let targets = shown.topics.iter().flat_map(|effect| {
        let topic = effect.topic_id;
        let moves = effect.partitions.iter();
        moves.map(move |it| {
            (
                TopicPartition {
                    topic,
                    partition: it.partition,
                },
                it.to,
            )
        })
    });
    let survey = Survey {
        service,
        cx,
        owner_uid,
        at_ms: shown.at_ms,
        shown: targets.collect(),
    };

    let (now, plan) = Box::pin(survey.run(shown.proposal.clone())).await?;
    if is_confirmed(shown, &now) {
        return Ok(plan);
    }
    let detail = format!(
        "nothing was changed, because the preview is outdated: preview the operation again. {}",
        now.summary.join(" ")
    );
    Err(ServiceError::new(ProblemCode::Conflict, detail.trim_end()))
}

impl Survey<'_> {
    async fn run(&self, proposal: Proposal) -> ServiceResult<(Preview, Plan)> {
        let (topics, plan) = match &proposal {
            Proposal::Purge { topic, records } => self.purge(topic, *records).await?,
            Proposal::Reset { group, offsets } => {
                let group = group_id(group.clone())?;
                let plan = reset::plan(self.service, self.cx, group, offsets, &self.shown).await?;
                plan.require_inactive()?;
                (self.reset(&plan).await?, Plan::Reset(Box::new(plan)))
            }
            Proposal::AlterTopic {
                topic,
                settings,
                take_ownership,
            } => {
                let change = TopicChange::Alter {
                    settings: (**settings).clone(),
                    take_ownership: *take_ownership,
                };
                let topic = self.managed(topic, "topic.alter").await?;
                let plan = Plan::Alter(topic.name.clone(), settings.clone(), *take_ownership);
                (vec![self.alter(topic, change).await?], plan)
            }
            Proposal::DeleteTopic { topic } => {
                let topic = self.managed(topic, "topic.delete").await?;
                (vec![self.delete(&topic).await?], Plan::Delete(topic.name))
            }
            _ => {
                let detail = "this broker cannot preview the operation";
                return Err(ServiceError::new(ProblemCode::Unsupported, detail));
            }
        };

        let mut preview = Preview::new(proposal, self.at_ms, topics);
        preview.summary = preview.topics.iter().flat_map(sentences).collect();
        Ok((preview, plan))
    }

    async fn purge(
        &self,
        name: &str,
        request: PurgeRequest,
    ) -> ServiceResult<(Vec<TopicEffect>, Plan)> {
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
        let effect = self.deletion(&topic, moves, &readers);
        Ok((vec![effect], Plan::Purge(topic, bounds)))
    }

    async fn delete(&self, topic: &Topic) -> ServiceResult<TopicEffect> {
        let change = self.change(topic, TopicChange::Delete { if_empty: false });
        check_change(self.service, self.cx, &change).await?;

        // A delayed record that becomes due meanwhile is then counted twice, rather than not at all.
        let delayed = survey_delayed(self.service, topic.id).await?;
        let mut readers = Readers::of(self.service, topic).await?;
        readers.loses_redriven_jobs = true;
        readers.loses_held_jobs = true;
        let logs = (0..).zip(self.logs(topic).await?);
        let moves = logs.map(|(partition, log)| OffsetMove::new(partition, log.start, log.end));

        let mut effect = self.deletion(topic, moves.collect(), &readers);
        effect.delayed_records = delayed.iter().map(|it| it.count).sum();
        effect.kept_topics = readers.dead_letter_topics(topic, &*self.service.image().await?);
        effect.kept_topics.retain(|name| self.cx.lists_topic(name));
        Ok(effect)
    }

    async fn reset(&self, plan: &reset::Plan) -> ServiceResult<Vec<TopicEffect>> {
        let mut effects = Vec::new();
        for places in plan
            .places
            .chunk_by(|one, next| one.topic.id == next.topic.id)
        {
            let topic = &places[0].topic;
            let described = vec![(plan.group.clone(), plan.description.clone())];
            let readers = Readers::described(self.service, topic, described).await?;
            let reader = &readers.all[0];

            let mut group = GroupEffect::default();
            group.group_id = plan.group.to_string();
            group.is_queue = reader.is_queue;
            if plan.skips_redriven_jobs {
                group.lost = reader.redriven_jobs;
            }

            let logs = self.logs(topic).await?;
            let mut moves = Vec::new();
            for place in places {
                let partition = place.at.partition;
                let finished = &reader.finished[partition as usize];
                let log_start = logs[partition as usize].start;
                group.lost += finished.lacking(&(log_start..place.next));
                group.repeated += finished.count(&(place.next.max(log_start)..Offset::MAX));

                let mut moved = OffsetMove::new(partition, behind(place.before), place.next);
                moved.finished_ahead = finished.count(&(moved.from..Offset::MAX));
                moves.push(moved);
            }

            let mut effect = TopicEffect::new(topic.name.to_string(), topic.id, moves);
            effect
                .groups
                .extend((group.lost + group.repeated > 0).then_some(group));
            effects.push(effect);
        }
        Ok(effects)
    }

    /// Returns the effect of moving a topic's log starts.
    fn deletion(&self, topic: &Topic, moves: Vec<OffsetMove>, readers: &Readers) -> TopicEffect {
        let mut effect = TopicEffect::new(topic.name.to_string(), topic.id, moves);
        let deleted = effect.partitions.iter().map(|it| length(&(it.from..it.to)));
        effect.deleted_records = deleted.sum();
        effect.groups = readers.losses(self.cx, &effect);
        effect
    }

    async fn managed(&self, name: &str, action: &str) -> ServiceResult<Topic> {
        let name = changeable(name.to_owned(), "body")?;
        topic_to_manage(self.service, self.cx, name.as_str(), action).await
    }

    fn change(&self, topic: &Topic, change: TopicChange) -> Change {
        let owner_uid = self.owner_uid.map(str::to_owned);
        Change::topic(topic.name.clone(), owner_uid, change)
    }

    /// Returns the committed offsets of each partition.
    async fn logs(&self, topic: &Topic) -> ServiceResult<Vec<Range<Offset>>> {
        let at = |partition| TopicPartition {
            topic: topic.id,
            partition,
        };
        let partitions = (0..topic.partitions()).map(at).collect();
        let ends = self.service.broker.ends().of_leaders(partitions).await;

        let log = |partition| match ends.get(&at(partition)) {
            Some(ends) => Ok(ends.log_start..ends.high_watermark),
            None => Err(unavailable(format!(
                "the effect is unknown, because partition {partition} of topic {} has no leader that responds",
                topic.name
            ))),
        };
        (0..topic.partitions()).map(log).collect()
    }
}
