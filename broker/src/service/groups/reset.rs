//! Resetting the committed offsets of an inactive group.

use super::behind;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, group as group_error, past_the_end};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::read::offsets::{end_of, find_offset, parse_start};
use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::group::{GroupDescription, GroupError, requests};
use pubsub_core::ids::{GroupId, Offset, TopicId, TopicPartition};
use pubsub_core::peer::Start;
use pubsub_core::wire::admin::{GroupReset, ResetGroupRequest, ResetPartition, ResetTo};
use std::collections::BTreeMap;

/// An authorized reset whose target is resolved to offsets.
pub(crate) struct Plan {
    pub(in crate::service) group: GroupId,
    pub(in crate::service) description: GroupDescription,
    /// Sorted by topic and partition.
    pub(in crate::service) places: Vec<Place>,
    /// No committed offset covers redriven jobs, so only a reset of whole topics to their ends skips them.
    pub(in crate::service) skips_redriven_jobs: bool,
}

/// The move of a group in one partition.
pub(in crate::service) struct Place {
    pub(in crate::service) topic: Topic,
    pub(in crate::service) at: TopicPartition,
    /// The committed offset, or −1.
    pub(in crate::service) before: i64,
    pub(in crate::service) next: Offset,
}

/// Resets an inactive group's offsets.
pub(crate) async fn reset(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: ResetGroupRequest,
) -> ServiceResult<GroupReset> {
    let plan = plan(service, cx, group, &request, &BTreeMap::new()).await?;
    if request.dry_run {
        plan.require_inactive()?;
        return Ok(plan.response(true));
    }
    plan.apply(service, cx).await
}

/// Resolves a reset. The partitions in `fixed` move to these offsets, wherever the target is by now.
pub(in crate::service) async fn plan(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: &ResetGroupRequest,
    fixed: &BTreeMap<TopicPartition, Offset>,
) -> ServiceResult<Plan> {
    let planned = async {
        cx.may_manage_group(group.as_str())?;
        let start = start_of(&request.to)?;
        if let Some(topic) = &request.topic {
            cx.principal.may_reset(topic)?;
        }
        let description = service.describe_group(&group).await?;
        let partitions = partitions(service, request, &description, cx).await?;
        partitions
            .iter()
            .try_for_each(|(topic, _)| cx.principal.may_reset(topic.name.as_str()))?;

        let has_several_topics = partitions.windows(2).any(|it| it[0].0.id != it[1].0.id);
        if has_several_topics && matches!(start, Start::Offset(_)) {
            let msg = "the group reads several topics, whose offsets are unrelated: name one";
            return Err(ServiceError::field("missing", &["body", "topic"], msg));
        }

        let places = partitions.into_iter().map(|(topic, at)| {
            let start = fixed.get(&at).map_or(start, |next| Start::Offset(*next));
            let before = committed(&description, at);
            async move {
                let next = next_offset(service, (&topic, at), start).await?;
                Ok(Place {
                    topic,
                    at,
                    before,
                    next,
                })
            }
        });
        let places: Vec<ServiceResult<Place>> = join_all(places).await;
        Ok(Plan {
            group: group.clone(),
            places: places.into_iter().collect::<ServiceResult<_>>()?,
            description,
            skips_redriven_jobs: matches!(start, Start::Latest) && request.partitions.is_none(),
        })
    };
    cx.audit_if_forbidden("group.reset", group.as_str(), planned.await)
}

impl Plan {
    pub(in crate::service) fn require_inactive(&self) -> ServiceResult<()> {
        let members = self.description.members.iter();
        let mut assigned = members.flat_map(|member| &member.assigned);
        let mut queues = self.description.working_on.iter();
        let has_jobs_in_flight = queues.any(|it| self.resets(it.topic) && it.totals().out > 0);
        match has_jobs_in_flight || assigned.any(|(topic, _)| self.resets(*topic)) {
            true => Err(group_error(&GroupError::NotEmpty)),
            false => Ok(()),
        }
    }

    pub(crate) async fn apply(self, service: &Service, cx: &Context) -> ServiceResult<GroupReset> {
        let position = |it: &Place| (it.at.topic, it.at.partition, last_finished(it.next));
        let positions = self.places.iter().map(position).collect();
        let change = requests::reset(self.group.clone(), positions);
        service
            .change_group(cx, "group.reset", &self.group, change)
            .await?;

        for queue in &self.description.working_on {
            if self.skips_redriven_jobs && self.resets(queue.topic) && queue.totals().redriven > 0 {
                let skip = requests::skip_jobs(self.group.clone(), queue.topic, vec![]);
                service.group(skip, coordinator_deadline()).await?;
            }
        }
        Ok(self.response(false))
    }

    fn resets(&self, topic: TopicId) -> bool {
        self.places.iter().any(|it| it.at.topic == topic)
    }

    fn response(&self, dry_run: bool) -> GroupReset {
        let partitions = self.places.iter().map(|place| ResetPartition {
            topic: place.topic.name.to_string(),
            partition: place.at.partition,
            before: place.before,
            committed: last_finished(place.next),
            next_offset: place.next,
        });
        GroupReset {
            group_id: self.group.to_string(),
            dry_run,
            partitions: partitions.collect(),
        }
    }
}

fn start_of(to: &ResetTo) -> ServiceResult<Start> {
    let fault = |msg: String| ServiceError::field("value_error", &["body", "to"], msg);
    let start = match to {
        ResetTo::Offset(offset) => Start::Offset(*offset),
        ResetTo::Text(text) => parse_start(text).map_err(fault)?,
    };
    match start {
        Start::Offset(offset) if i64::try_from(offset).is_err() => Err(fault(format!(
            "the largest possible offset is {}",
            i64::MAX
        ))),
        _ => Ok(start),
    }
}

/// Returns the partitions that a reset request applies to.
async fn partitions(
    service: &Service,
    request: &ResetGroupRequest,
    description: &GroupDescription,
    cx: &Context,
) -> ServiceResult<Vec<(Topic, TopicPartition)>> {
    if let Some(name) = &request.topic {
        let topic = service.topic(cx, name).await?;
        let mut named = match &request.partitions {
            Some(partitions) => partitions.clone(),
            None => (0..topic.partitions()).collect(),
        };
        named.sort_unstable();
        named.dedup();
        let place = |partition| Ok((topic.clone(), topic.partition(partition)?));
        return named.into_iter().map(place).collect();
    }
    if request.partitions.is_some() {
        return Err(ServiceError::field(
            "missing",
            &["body", "topic"],
            "topic is required when partitions is set",
        ));
    }
    let image = service.image().await?;
    // Skip the offsets of a topic that is being deleted.
    let read = description.places(&image).into_keys();
    let known = read.filter_map(|at| Some((Topic::of(&image, at.topic)?, at)));
    Ok(known.collect())
}

fn committed(description: &GroupDescription, tp: TopicPartition) -> i64 {
    let at = description
        .committed
        .iter()
        .find(|(topic, no, _)| (*topic, *no) == (tp.topic, tp.partition));
    at.map_or(-1, |(_, _, offset)| *offset)
}

fn last_finished(next: Offset) -> i64 {
    i64::try_from(next).map_or(i64::MAX, |next| next - 1)
}

/// Returns the offset that the group should read next in one partition.
async fn next_offset(
    service: &Service,
    (topic, tp): (&Topic, TopicPartition),
    start: Start,
) -> ServiceResult<Offset> {
    let next = find_offset(service, topic, tp.partition, start).await?;
    debug_assert_eq!(behind(last_finished(next)), next);
    if let Start::Offset(offset) = start {
        let end = end_of(service, topic, tp, |end| offset <= end).await?;
        if offset > end {
            let name = &topic.name;
            let detail = format!(
                "offset {offset} is past the end of partition {} of topic {name}, which ends at offset \
                 {end}; nothing was changed",
                tp.partition
            );
            return Err(past_the_end(detail, tp.partition, end));
        }

        // A work queue would count the deleted records before the log start as expired jobs.
        let log_start = find_offset(service, topic, tp.partition, Start::Earliest).await?;
        return Ok(offset.max(log_start));
    }
    Ok(next)
}
