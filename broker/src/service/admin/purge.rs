//! Deleting the oldest records of partitions on request.

use crate::service::Service;
use crate::service::admin::topic_to_manage;
use crate::service::context::Context;
use crate::service::error::{
    ServiceError, ServiceResult, append, past_the_end, refusal, unavailable,
};
use crate::service::queue::redrive::holds;
use crate::service::read::offsets::find_offset;
use crate::service::router::Operation;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use futures::{StreamExt, TryStreamExt};
use pubsub_core::control::{check_owner, kafka_settings};
use pubsub_core::feature::Feature;
use pubsub_core::group::requests;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::{AppendError, ReplicaView};
use pubsub_core::peer::Start;
use pubsub_core::peer::request::{DropCached, Purge};
use pubsub_core::wire::error::{Detail, ProblemCode};
use pubsub_core::wire::moment::{Unit, time_meant};
use pubsub_core::wire::purge::{PurgeRequest, Purged};
use std::time::Duration;
use tokio::time::Instant;

pub(in crate::service) const ACTION: &str = "topic.purge";
/// The maximum number of partitions of one topic that are purged concurrently.
const PARTITIONS_AT_ONCE: usize = 64;
/// The extra time, after the request's deadline, to wait for a leader's response. This value is
/// also the timeout for asking another broker to drop its cached records.
const PEER_WAIT: Duration = Duration::from_secs(1);

/// Partitions, each with the offset before which its records are deleted, or `None` for all records.
pub(crate) type Bounds = Vec<(u32, Option<Offset>)>;

/// Deletes the oldest records of the given partitions. In each partition, deletes the records
/// below the given offset, or below the high watermark if the offset is `None`.
///
/// Returns each partition's new log start. Before this function returns, the new log start is
/// durable on every live replica and on every replica that could become leader.
///
/// # Errors
/// The whole request fails with 401, 403 or 404, with `CONFLICT` if the topic is compacted and
/// has no retention or the records are unfinished redriven jobs, or with `UNSUPPORTED` during an upgrade.
///
/// A single partition fails with `OFFSET_OUT_OF_RANGE`, with 503 if nothing was deleted, or
/// with 504 if records may have been deleted. Retrying with the same offset is safe.
///
/// # Cancel safety
/// Dropping the future does not stop the deletion.
pub(crate) async fn purge(
    service: &Service,
    cx: &Context,
    name: &str,
    partitions: Bounds,
    deadline: Instant,
) -> ServiceResult<Vec<ServiceResult<Offset>>> {
    let topic = topic_to_manage(service, cx, name, ACTION).await?;
    let allowed = match kafka_settings::is_only_compacted(&topic.entry.config) {
        true => Err(only_compacted(&topic)),
        false => allow_purge(service).await,
    };
    allowed.inspect_err(|error| cx.audit(ACTION, name, Some(error)))?;
    purge_partitions(service, cx, topic, partitions, deadline).await
}

/// Deletes records of a topic or of one partition: either all records, or the records before an
/// offset or a time. This function also accepts compacted topics, which [`purge`]
/// rejects for compatibility with Kafka.
///
/// # Errors
/// Returns the same errors as [`purge`], except that an upgrade in progress results
/// in 503. Returns `TOPIC_OWNED` if the topic has an owner other than `owner_uid`. If only some
/// partitions were purged, the error is marked as ambiguous.
///
/// # Cancel safety
/// Dropping the future does not stop the deletion.
pub(crate) async fn purge_topic(
    service: &Service,
    cx: &Context,
    name: &str,
    request: PurgeRequest,
    owner_uid: Option<&str>,
    deadline: Instant,
) -> ServiceResult<Purged> {
    let topic = topic_to_manage(service, cx, name, ACTION).await?;
    let began_ms = crate::clock::trusted_ms();
    let bounds = plan(service, &topic, request, owner_uid).await;
    let bounds = bounds.inspect_err(|error| cx.audit(ACTION, name, Some(error)))?;

    let is_open = bounds.iter().any(|(_, before)| before.is_none());
    let purged = purge_before(service, cx, topic, bounds, deadline).await;
    purged.map_err(|mut error| {
        if is_open && error.is_ambiguous() {
            error.0.detail = Detail::Text(format!(
                "{}. To keep the records that are published meanwhile, add before_ms {began_ms}",
                error.0.detail
            ));
        }
        error
    })
}

/// Applies a [`plan`] that the caller is authorized for.
///
/// # Errors
/// See [`purge_topic`].
pub(crate) async fn purge_before(
    service: &Service,
    cx: &Context,
    topic: Topic,
    bounds: Bounds,
    deadline: Instant,
) -> ServiceResult<Purged> {
    let name = topic.name.to_string();
    let id = topic.id;
    let partitions = bounds
        .iter()
        .map(|(partition, _)| *partition)
        .collect::<Vec<_>>();
    let mut log_starts = Vec::new();
    let mut errors = Vec::new();
    let results = purge_partitions(service, cx, topic, bounds, deadline).await?;
    for (partition, result) in partitions.into_iter().zip(results) {
        match result {
            Ok(log_start) => log_starts.push((partition, log_start)),
            Err(error) => errors.push(error),
        }
    }
    let purged = Purged::new(name, &log_starts);
    if !log_starts.is_empty() {
        // Notify the group coordinators of the deletion. Errors are ignored, because a
        // coordinator that misses the notification detects the deletion the next time it scans
        // the topic for its work queues.
        let _ = service
            .group(requests::purged(id, log_starts), Instant::now() + PEER_WAIT)
            .await;
    }
    match errors.iter().max_by_key(|error| error.is_ambiguous()) {
        None => Ok(purged),
        Some(error) if purged.partitions.is_empty() => Err(error.clone()),
        Some(error) => Err(partly_purged(purged.partitions.len(), errors.len(), error)),
    }
}

/// Checks that a purge is possible, and returns the partitions that it selects.
pub(in crate::service) async fn plan(
    service: &Service,
    topic: &Topic,
    request: PurgeRequest,
    owner_uid: Option<&str>,
) -> ServiceResult<Bounds> {
    if let Some(uid) = owner_uid {
        let image = service.image().await?;
        check_owner(&image, &topic.name, uid).map_err(|refused| refusal(&refused))?;
    }
    // Report an upgrade in progress as a temporary condition (503), as the other changes under
    // `/admin` do.
    let allowed = allow_purge(service).await;
    allowed.map_err(|error| unavailable(error.0.detail.to_string()))?;

    let fault = |msg: String| ServiceError::field("value_error", &["body", "before_ms"], msg);
    let partitions = match request.partition {
        None if request.before_offset.is_none() => 0..topic.partitions(),
        named => topic
            .partition_or_only(named, "body")
            .map(|at| at.partition..at.partition + 1)?,
    };
    let Some(ms) = request.before_ms else {
        if request.by_created {
            return Err(fault("by_created needs before_ms".to_owned()));
        }
        return Ok(partitions
            .map(|partition| (partition, request.before_offset))
            .collect());
    };
    if request.before_offset.is_some() {
        return Err(fault(
            "before_ms cannot be combined with before_offset".to_owned(),
        ));
    }
    if let Some((unit, meant)) =
        time_meant(ms.into()).filter(|(unit, _)| *unit != Unit::Milliseconds)
    {
        let msg = format!(
            "the time appears to be in {unit:?}, but it must be in milliseconds since 1970: use {meant}"
        );
        return Err(fault(msg.to_lowercase()));
    }
    let start = match request.by_created {
        true => Start::Created(ms),
        false => Start::Timestamp(ms),
    };
    let searches = futures::stream::iter(partitions).map(|partition| async move {
        let found = find_offset(service, topic, partition, start).await;
        found.map(|offset| (partition, Some(offset)))
    });
    searches.buffered(PARTITIONS_AT_ONCE).try_collect().await
}

async fn purge_partitions(
    service: &Service,
    cx: &Context,
    topic: Topic,
    partitions: Bounds,
    deadline: Instant,
) -> ServiceResult<Vec<ServiceResult<Offset>>> {
    let spared = spare_redriven_jobs(service, &topic, &partitions).await;
    spared.inspect_err(|error| cx.audit(ACTION, topic.name.as_str(), Some(error)))?;

    let service = service.clone();
    let cx = cx.clone();
    // Run in a separate task, so that the deletion is audited even if the client disconnects.
    let task = tokio::spawn(async move {
        let service = &service;
        let topic = &topic;
        let purges = partitions
            .into_iter()
            .map(|(partition, before)| async move {
                purge_at_leader(service, topic.partition(partition)?, before, deadline).await
            });
        let results = concurrently(PARTITIONS_AT_ONCE, purges).await;
        // Write one audit line for the partitions that were purged, and one for those that
        // failed.
        if results.iter().any(Result::is_ok) {
            cx.audit(ACTION, topic.name.as_str(), None);
        }
        let errors = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(error) = errors.max_by_key(|error| error.is_ambiguous()) {
            cx.audit(ACTION, topic.name.as_str(), Some(error));
        }
        results
    });
    task.await.map_err(|_| unconfirmed())
}

/// Fails if a purge would delete a dead letter that was redriven, and whose job is not finished.
pub(in crate::service) async fn spare_redriven_jobs(
    service: &Service,
    topic: &Topic,
    partitions: &[(u32, Option<Offset>)],
) -> ServiceResult<()> {
    let holds = holds::of(service, topic.id).await?;
    for (partition, before) in partitions {
        if let Some(held) = holds.get(partition)
            && before.is_none_or(|before| before > *held)
        {
            let detail = format!(
                "offset {held} of partition {}/{partition} was redriven, and its job is not finished: let \
                 the workers finish it, cancel it, or purge only the records before it",
                topic.name
            );
            return Err(ServiceError::new(ProblemCode::Conflict, detail));
        }
    }
    Ok(())
}

async fn allow_purge(service: &Service) -> ServiceResult<()> {
    service
        .require_level(Feature::Purge, "deleting records on request")
        .await
}

async fn purge_at_leader(
    service: &Service,
    partition: TopicPartition,
    before: Option<Offset>,
    deadline: Instant,
) -> ServiceResult<Offset> {
    let leader = service.leader_of(partition)?;
    let timeout = deadline.saturating_duration_since(Instant::now());
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let purge = Purge {
        partition,
        before,
        timeout_ms,
    };
    service.ask_within(leader, purge, timeout + PEER_WAIT).await
}

/// Instructs the brokers without a replica of the partition to drop its records from their
/// caches. These brokers do not learn the new log start, and would otherwise deliver deleted
/// records as jobs.
async fn drop_cached(service: &Service, partition: TopicPartition) {
    let Some(image) = service.broker.image() else {
        return;
    };
    let Some(entry) = image.partition(partition) else {
        return;
    };
    let others = image
        .live_brokers()
        .filter(|id| !entry.replicas.contains(id));
    // Errors are ignored. If a broker does not respond, its cached records soon expire anyway.
    service
        .survey(others.collect(), DropCached(partition))
        .await;
}

fn only_compacted(topic: &Topic) -> ServiceError {
    let detail = format!(
        "topic {} is compacted and has no retention, so its records cannot be deleted by offset",
        topic.name
    );
    ServiceError::new(ProblemCode::Conflict, detail)
}

fn partly_purged(purged: usize, failed: usize, error: &ServiceError) -> ServiceError {
    let partition = error
        .0
        .partition
        .map(|partition| format!(" of partition {partition}"))
        .unwrap_or_default();
    let detail = format!(
        "{purged} of {} partitions were purged; repeat the request for the others. The error{partition}: {}",
        purged + failed,
        error.0.detail
    );
    ServiceError::new(ProblemCode::OutcomeUnknown, detail)
}

fn unconfirmed() -> ServiceError {
    let detail = "not all replicas confirmed the deletion in time, and it may or may not last; repeat the request";
    ServiceError::new(ProblemCode::OutcomeUnknown, detail)
}

impl Operation for Purge {
    /// The first retained offset.
    type Reply = Offset;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let at = self.partition;
        let deadline = Instant::now() + Duration::from_millis(self.timeout_ms);

        // A freeze raises the leader epoch, so the mode holds for as long as this epoch does.
        let epoch = service.led_view(at)?.leader_epoch;
        let topic = Topic::of(&*service.image().await?, at.topic);
        if topic.is_some_and(|topic| !topic.entry.mirroring.accepts_state(None)) {
            return Err(append(&AppendError::ReadOnly, at.partition));
        }

        let end = self.before.unwrap_or(Offset::MAX);
        let view = service.confirmed_view(at, end, deadline).await?;
        let high_watermark = view.high_watermark;
        let start = self.before.unwrap_or(high_watermark).max(view.log_start);
        if start > high_watermark {
            let detail = format!(
                "offset {start} is above the high watermark {high_watermark}; nothing was deleted"
            );
            return Err(past_the_end(detail, at.partition, view.log_end));
        }

        service.broker.trim(at, epoch, start).await;
        let is_deleted = |view: &ReplicaView| view.low_watermark >= start;
        let view = service
            .await_as_leader(at, epoch, deadline, is_deleted)
            .await;
        let view = view.ok_or_else(|| unconfirmed().partition(at.partition))?;
        drop_cached(service, at).await;
        Ok(view.low_watermark)
    }
}

impl Operation for DropCached {
    type Reply = ();
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        service.pages.drop_partition(self.0);
        service.tails.drop_partition(self.0);
        Ok(())
    }
}
