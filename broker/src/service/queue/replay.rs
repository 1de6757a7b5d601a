//! Runs a queue's finished jobs again. A replay is always previewed, which resolves it to offsets.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::coordinator::{audited, coordinator_deadline};
use crate::service::read::offsets::find_offset;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use pubsub_core::backup::Marks;
use pubsub_core::feature::Feature;
use pubsub_core::grammar::{Grammar, Position};
use pubsub_core::group::requests;
use pubsub_core::ids::{GroupId, Offset};
use pubsub_core::limits::{REPLAY_RANGES_MAX, REPLAYS_MAX};
use pubsub_core::peer::Start;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::{OffsetMove, Replayed};
use std::collections::BTreeMap;
use std::ops::Range;

const ACTION: &str = "group.replay";
/// The maximum number of partitions that are searched concurrently.
const PARTITIONS_AT_ONCE: usize = 64;

/// An authorized replay.
pub(crate) struct Plan {
    group: GroupId,
    topic: Topic,
    id: u64,
    offsets: Vec<(u32, Marks)>,
}

/// Returns the topic of a queue that the caller may replay. That needs the permissions of a reset.
pub(in crate::service) async fn queue_topic(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    name: &str,
) -> ServiceResult<Topic> {
    let allowed = cx
        .may_manage_group(group.as_str())
        .and_then(|()| cx.may_skip_records(name));
    cx.audit_if_forbidden(ACTION, group.as_str(), allowed)?;
    let topic = service.user_topic(cx, name).await?;

    let description = service.describe_group(group).await?;
    if description
        .working_on
        .iter()
        .all(|queue| queue.topic != topic.id)
    {
        let detail =
            format!("group {group} does not use topic {name} as a work queue: reset it instead");
        return Err(ServiceError::new(ProblemCode::Conflict, detail));
    }
    Ok(topic)
}

/// Resolves the positions `from` and `to` to the retained offsets between them.
pub(in crate::service) async fn windows(
    service: &Service,
    topic: &Topic,
    [from, to]: [&str; 2],
    now_ms: i64,
) -> ServiceResult<Vec<OffsetMove>> {
    let grammar = Grammar::new(now_ms, None);
    let parse = |field: &str, text: &str| {
        let position = grammar
            .position(text)
            .and_then(|it| grammar.has_passed(it.start).map(|_| it));
        position.map_err(|msg| invalid(field, msg))
    };
    let (from, to) = (parse("from", from)?, parse("to", to)?);

    let searches = partitions(topic, from, to)?.map(|partition| async move {
        let find = |start| find_offset(service, topic, partition, start);
        let log = find(Start::Earliest).await?..find(Start::Latest).await?;
        let first = find(from.start).await?.min(log.end).max(log.start);
        let end = find(to.start).await?.min(log.end).max(first);
        Ok(OffsetMove::new(partition, first, end))
    });
    let windows = concurrently(PARTITIONS_AT_ONCE, searches.collect::<Vec<_>>()).await;
    windows.into_iter().collect()
}

/// Returns the partitions that two positions apply to.
fn partitions(topic: &Topic, from: Position, to: Position) -> ServiceResult<Range<u32>> {
    let is_reversed = match (from.start, to.start) {
        (Start::Offset(first), Start::Offset(end)) => end < first,
        (Start::Timestamp(first), Start::Timestamp(end))
        | (Start::Created(first), Start::Created(end)) => end < first,
        _ => false,
    };
    if is_reversed {
        return Err(invalid(
            "to",
            "the end of the replay is before its start".to_owned(),
        ));
    }

    let has_offset = [from, to]
        .iter()
        .any(|it| matches!(it.start, Start::Offset(_)));
    match (from.partition, to.partition) {
        (Some(one), Some(other)) if one != other => Err(invalid(
            "to",
            "both positions must be in the same partition".to_owned(),
        )),
        (Some(only), _) | (_, Some(only)) => topic.partition(only).map(|_| only..only + 1),
        (None, None) if has_offset && topic.partitions() > 1 => Err(invalid(
            "from",
            "name the offset's partition, as in 2:12503".to_owned(),
        )),
        (None, None) => Ok(0..topic.partitions()),
    }
}

fn invalid(field: &str, msg: String) -> ServiceError {
    ServiceError::field("value_error", &["body", field], msg)
}

impl Plan {
    /// Leaves out the offsets that `logs` no longer have, which would count as expired jobs.
    pub(in crate::service) fn new(
        group: GroupId,
        topic: Topic,
        id: u64,
        ranges: &[(u32, Offset, Offset)],
        logs: &[Range<Offset>],
    ) -> ServiceResult<Self> {
        if ranges.len() > REPLAY_RANGES_MAX {
            let msg = format!(
                "the finished jobs form more than {REPLAY_RANGES_MAX} separate ranges: replay a shorter time, \
                 or let the workers catch up"
            );
            return Err(invalid("from", msg));
        }

        let mut by_partition = BTreeMap::<u32, Vec<(Offset, Offset)>>::new();
        for &(partition, from, end) in ranges {
            let log = &logs[topic.partition(partition)?.partition as usize];
            by_partition
                .entry(partition)
                .or_default()
                .push((from.max(log.start), end.min(log.end)));
        }
        let offsets = by_partition
            .into_iter()
            .map(|(partition, ranges)| (partition, Marks::of(ranges)));
        Ok(Self {
            group,
            topic,
            id,
            offsets: offsets.collect(),
        })
    }

    pub(crate) async fn apply(self, service: &Service, cx: &Context) -> ServiceResult<Replayed> {
        service
            .require_level(Feature::Release0_6, "replays")
            .await?;
        let request =
            requests::replay_jobs(self.group.clone(), self.topic.id, self.id, self.offsets);
        let coordinator = service.clone();
        let change = async move {
            let jobs = coordinator.group(request, coordinator_deadline()).await?;
            jobs.ok_or_else(too_many_replays)
        };

        let jobs = audited(cx, ACTION, &self.group, change).await?;
        Ok(Replayed::new(
            self.group.into(),
            self.topic.name.to_string(),
            self.id,
            jobs,
        ))
    }
}

fn too_many_replays() -> ServiceError {
    let detail = format!(
        "a partition can have {REPLAYS_MAX} unfinished replays, with {REPLAY_RANGES_MAX} ranges of jobs: let \
         the workers finish some"
    );
    ServiceError::new(ProblemCode::Conflict, detail)
}
