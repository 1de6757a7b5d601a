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

/// Resets an inactive group's offsets.
pub(crate) async fn reset(
    service: &Service,
    cx: &Context,
    group: GroupId,
    request: ResetGroupRequest,
) -> ServiceResult<GroupReset> {
    let reset = async {
        cx.may_manage_group(group.as_str())?;
        let start = start_of(&request.to)?;
        if let Some(topic) = &request.topic {
            cx.principal.may_reset(topic)?;
        }
        let description = service.describe_group(&group).await?;
        let places = places(service, &request, &description, cx).await?;
        places
            .iter()
            .try_for_each(|(topic, _)| cx.principal.may_reset(topic.name.as_str()))?;
        let placed = join_all(places.iter().map(async |(topic, tp)| {
            let next = next_offset(service, (topic, *tp), start).await?;
            Ok(ResetPartition {
                topic: topic.name.to_string(),
                partition: tp.partition,
                before: committed(&description, *tp),
                committed: last_finished(next),
                next_offset: next,
            })
        }));
        let partitions = placed
            .await
            .into_iter()
            .collect::<ServiceResult<Vec<ResetPartition>>>()?;
        if request.dry_run {
            let is_read = |(topic, _): &(Topic, TopicPartition)| {
                let mut assigned = description
                    .members
                    .iter()
                    .flat_map(|member| &member.assigned);
                assigned.any(|(read, _)| *read == topic.id)
            };
            if places.iter().any(is_read) {
                return Err(group_error(&GroupError::NotEmpty));
            }
        } else {
            let positions = places.iter().zip(&partitions);
            let positions = positions
                .map(|((_, tp), at)| (tp.topic, tp.partition, at.committed))
                .collect();
            let change = requests::reset(group.clone(), positions);
            service
                .change_group(cx, "group.reset", &group, change)
                .await?;
            if matches!(start, Start::Latest) && request.partitions.is_none() {
                skip_redriven_jobs(service, &group, &description, &places).await?;
            }
        }
        Ok(GroupReset {
            group_id: group.to_string(),
            dry_run: request.dry_run,
            partitions,
        })
    };
    cx.audit_if_forbidden("group.reset", group.as_str(), reset.await)
}

/// Finishes the redriven jobs in the topics of `places`, which no committed offset covers.
async fn skip_redriven_jobs(
    service: &Service,
    group: &GroupId,
    description: &GroupDescription,
    places: &[(Topic, TopicPartition)],
) -> ServiceResult<()> {
    for queue in &description.working_on {
        let is_reset = places.iter().any(|(topic, _)| topic.id == queue.topic);
        if is_reset && queue.totals().redriven > 0 {
            let skip = requests::skip_jobs(group.clone(), queue.topic, vec![]);
            service.group(skip, coordinator_deadline()).await?;
        }
    }
    Ok(())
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
        Start::Offset(_) | Start::Earliest | Start::Latest | Start::Timestamp(_) => Ok(start),
    }
}

/// Returns the partitions that a reset request applies to.
async fn places(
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
    let read = description
        .committed
        .iter()
        .map(|(topic, partition, _)| (*topic, *partition));
    let held = description
        .members
        .iter()
        .flat_map(|member| member.assigned.iter().copied());
    let mut all: Vec<(TopicId, u32)> = read.chain(held).collect();
    all.sort_unstable();
    all.dedup();
    // Skip the offsets of a topic that is being deleted.
    let known = all.into_iter().filter_map(|(topic, partition)| {
        Some((
            Topic::of(&image, topic)?,
            TopicPartition { topic, partition },
        ))
    });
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
