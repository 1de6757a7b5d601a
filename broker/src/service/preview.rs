//! Computes the effect of an operation that can delete, skip or repeat records, and checks that a
//! confirmation still matches it. A preview needs the permissions of its operation.

mod groups;
mod queues;
mod readers;
mod records;
mod settings;
mod topics;

use crate::service::Service;
use crate::service::admin::check_alteration;
use crate::service::admin::purge::Bounds;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::lag::leader_ends;
use crate::service::groups::{group_id, reset};
use crate::service::queue::replay;
use crate::service::topics::Topic;
use pubsub_core::effect::{is_confirmed, sentences};
use pubsub_core::ids::{GroupId, Offset, TopicName, TopicPartition};
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::{Preview, Proposal, TopicEffect};
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicUsize;

/// An operation whose inputs are resolved.
pub(crate) enum Plan {
    Purge(Topic, Bounds),
    Reset(Box<reset::Plan>),
    /// The last field is `take_ownership`.
    Alter(TopicName, Box<TopicPatch>, bool),
    Delete(TopicName),
    Replay(Box<replay::Plan>),
    Configure(GroupId, Box<WorkSettings>),
    DeleteGroup(GroupId),
    /// The last field is the id of the publish request.
    CancelRequest(TopicName, String),
    /// The last field has the ends of the partitions of `__later`.
    CancelDelayed(TopicName, Vec<Offset>),
}

type Surveyed = ServiceResult<(Vec<TopicEffect>, Plan)>;

/// One computation of an effect.
struct Survey<'a> {
    service: &'a Service,
    cx: &'a Context,
    owner_uid: Option<&'a str>,
    /// The time to which ages refer.
    at_ms: i64,
    /// The preview that is being confirmed.
    confirmed: Option<&'a Preview>,
    /// The offsets to which that preview has resolved the inputs.
    shown: BTreeMap<TopicPartition, Offset>,
    /// The size of the records that were examined.
    read_bytes: AtomicUsize,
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
    let survey = Survey::new(service, cx, owner_uid, None);
    Ok(Box::pin(survey.run(&proposal)).await?.0)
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
    let survey = Survey::new(service, cx, owner_uid, Some(shown));
    let (now, plan) = Box::pin(survey.run(&shown.proposal)).await?;
    if is_confirmed(shown, &now) {
        return Ok(plan);
    }
    let detail = format!(
        "nothing was changed, because the preview is outdated: preview the operation again. {}",
        now.summary.join(" ")
    );
    Err(ServiceError::new(ProblemCode::Conflict, detail.trim_end()))
}

impl<'a> Survey<'a> {
    fn new(
        service: &'a Service,
        cx: &'a Context,
        owner_uid: Option<&'a str>,
        confirmed: Option<&'a Preview>,
    ) -> Self {
        let mut shown = BTreeMap::new();
        for effect in confirmed.iter().flat_map(|preview| &preview.topics) {
            for moved in &effect.partitions {
                let (topic, partition) = (effect.topic_id, moved.partition);
                shown.insert(TopicPartition { topic, partition }, moved.to);
            }
        }
        Self {
            service,
            cx,
            owner_uid,
            at_ms: confirmed.map_or_else(crate::clock::trusted_ms, |preview| preview.at_ms),
            confirmed,
            shown,
            read_bytes: AtomicUsize::new(0),
        }
    }

    async fn run(&self, proposal: &Proposal) -> ServiceResult<(Preview, Plan)> {
        if let Proposal::AlterTopic { settings, .. } = proposal {
            check_alteration(settings)?;
        }
        let (topics, plan) = match proposal.clone() {
            Proposal::Purge { topic, records } => self.purge(&topic, records).await?,
            Proposal::DeleteTopic { topic } => self.delete_topic(&topic).await?,
            Proposal::CancelDelayed { topic, id } => self.cancel_delayed(&topic, id).await?,
            Proposal::AlterTopic {
                topic,
                settings,
                take_ownership,
            } => self.alter_topic(&topic, settings, take_ownership).await?,
            Proposal::Reset { group, offsets } => self.reset(group_id(group)?, &offsets).await?,
            Proposal::DeleteGroup { group } => self.delete_group(group_id(group)?).await?,
            Proposal::ConfigureQueue { group, settings } => {
                self.configure(group_id(group)?, settings).await?
            }
            Proposal::Replay {
                group,
                topic,
                from,
                to,
            } => {
                let range = [from.as_str(), to.as_deref().unwrap_or("latest")];
                self.replay(group_id(group)?, &topic, range).await?
            }
            _ => {
                let detail = "this broker cannot preview the operation";
                return Err(ServiceError::new(ProblemCode::Unsupported, detail));
            }
        };

        let mut preview = Preview::new(proposal.clone(), self.at_ms, topics);
        preview.summary = preview.topics.iter().flat_map(sentences).collect();
        Ok((preview, plan))
    }

    /// Returns the committed offsets of each partition.
    async fn logs(&self, topic: &Topic) -> ServiceResult<Vec<Range<Offset>>> {
        let ends = leader_ends(self.service, topic, "effect").await?;
        Ok(ends
            .iter()
            .map(|it| it.log_start..it.high_watermark)
            .collect())
    }

    /// Like [`Self::logs`], but without the records that are newer than the confirmed preview.
    async fn shown_logs(&self, topic: &Topic) -> ServiceResult<Vec<Range<Offset>>> {
        let mut logs = self.logs(topic).await?;
        for (partition, log) in (0..).zip(&mut logs) {
            if let Some(shown) = self.shown.get(&topic.partition(partition)?) {
                log.end = log.end.min(*shown);
            }
        }
        Ok(logs)
    }

    /// Returns what the confirmed preview has shown of a topic.
    fn shown_effect(&self, topic: &Topic) -> Option<&'a TopicEffect> {
        let mut effects = self.confirmed?.topics.iter();
        effects.find(|effect| effect.topic_id == topic.id)
    }
}
