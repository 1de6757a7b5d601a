//! Counts, lists and cancels a topic's delayed records.
//!
//! Delayed records wait in the internal delay topic. A record's destination partition determines
//! which partition of the delay topic holds it. This broker may not know all destination partitions
//! yet, so it queries every partition of the delay topic.

pub(super) mod leader;
pub(crate) mod read;

use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::reserve_read;
use crate::service::read::offsets::ends_of;
use crate::service::router::Operation;
use crate::service::router::attempts::Destination;
use crate::service::router::reply::WithBatches;
use crate::service::topics::Topic;
use futures::future::{join_all, try_join_all};
use leader::{Query, unconfirmed};
use pubsub_core::delay::listing::{
    Cancel, CancelSelected, CountSelected, Cursor, Discard, Found, Plan, Read, Selection, Summary,
    plan,
};
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicId, TopicPartition};
use pubsub_core::limits::{DELAY_TOPIC, POLL_BYTES_MAX};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, Record};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Formats;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

const CANCEL_ALL: &str = "topic.cancel_delayed";
/// How long to keep retrying a query that failed without changing anything. This duration is longer
/// than a leader failover takes.
const RETRY_WAIT: Duration = Duration::from_secs(5);
/// The time limit for a cancellation. Cancelling many records takes several commits, and no new
/// commit is started once this time has passed.
const CANCEL_WAIT: Duration = Duration::from_secs(20);

/// One page of a topic's pending delayed records.
#[derive(Default)]
pub(crate) struct PendingPage {
    /// The total number of pending records in the topic, including those on other pages.
    pub(crate) count: u64,
    pub(crate) publishes: Vec<PendingPublish>,
    pub(crate) next: Option<Cursor>,
    /// The topic's formats.
    pub(crate) formats: Formats,
    pub(crate) lease: Lease,
}

/// The records of one publish for one partition.
pub(crate) struct PendingPublish {
    pub(crate) id: Uuid,
    pub(crate) partition: u32,
    pub(crate) due_ms: i64,
    batch: Batch,
    on_page: Range<u32>,
}

impl PendingPublish {
    /// Iterates over the records of this publish that are on the page.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.batch
            .records()
            .take(self.on_page.end as usize)
            .skip(self.on_page.start as usize)
    }
}

/// Counts a topic's pending delayed records, and returns up to `limit` of them, starting at the
/// position `from`.
///
/// # Errors
/// 401, 403, 404, 429 or 503; `UNSUPPORTED` for an internal topic.
pub(crate) async fn list_delayed(
    service: &Service,
    cx: &Context,
    name: &str,
    from: Cursor,
    limit: u32,
) -> ServiceResult<PendingPage> {
    cx.may_consume(name, None)?;
    let topic = service.user_topic(cx, name).await?;
    let quota_bytes = service
        .quotas
        .admit_read(cx, std::slice::from_ref(&topic), Instant::now())
        .await?;
    let sources = delay_sources(service).await?;
    let summaries = delay_summaries(service, &sources, topic.id, from, limit).await?;
    let count = summaries.iter().map(|summary| summary.count).sum();
    if summaries.iter().all(|summary| summary.listed.is_empty()) {
        return Ok(PendingPage {
            count,
            ..PendingPage::default()
        });
    }
    let wanted = POLL_BYTES_MAX.min(quota_bytes);
    let (lease, bytes_max) = reserve_read(service, cx, &[topic.partition(0)?], wanted).await?;
    let plan = plan(&summaries, from, limit, bytes_max);
    let publishes = read_planned(service, &sources, topic.id, &plan).await?;
    cx.may_consume(name, None)?;
    let records = publishes.iter().flat_map(PendingPublish::records);
    let bytes = records
        .map(|it| it.key.map_or(0, <[u8]>::len) + it.headers.len() + it.value.len())
        .sum();
    service.quotas.charge(cx, name, Rate::Read, bytes);
    Ok(PendingPage {
        count,
        publishes,
        next: plan.next,
        formats: topic.entry.config.formats(),
        lease,
    })
}

/// Returns a topic's summary, without any publishes, from every partition of the internal delay
/// topic.
///
/// # Errors
/// 503 if one of those partitions has no leader that responds.
pub(crate) async fn survey_delayed(
    service: &Service,
    topic: TopicId,
) -> ServiceResult<Vec<Summary>> {
    let sources = delay_sources(service).await?;
    delay_summaries(service, &sources, topic, Cursor::START, 0).await
}

async fn delay_summaries(
    service: &Service,
    sources: &[TopicPartition],
    topic: TopicId,
    from: Cursor,
    limit: u32,
) -> ServiceResult<Vec<Summary>> {
    let queries = sources
        .iter()
        .map(|source| query_delayed(service, *source, topic, from.query(source.partition, limit)));
    try_join_all(queries).await
}

/// Returns the id of a publish to `topic`, if it is pending. It is identified by the offset at which
/// it was stored in `source`, a partition of the internal delay topic.
///
/// # Errors
/// 503 if `source` has no leader that responds.
pub(crate) async fn pending_id(
    service: &Service,
    source: TopicPartition,
    topic: TopicId,
    origin: Offset,
) -> ServiceResult<Option<Uuid>> {
    let WithBatches(found, _) = query_delayed(service, source, topic, Read(vec![origin])).await?;
    Ok(found.first().map(|it| it.id))
}

/// Reads the delayed publishes that `plan` selected for a page, skipping those that are no
/// longer pending.
async fn read_planned(
    service: &Service,
    sources: &[TopicPartition],
    topic: TopicId,
    plan: &Plan,
) -> ServiceResult<Vec<PendingPublish>> {
    let mut origins = BTreeMap::<_, Vec<_>>::new();
    for (at, _) in &plan.parts {
        origins
            .entry(sources[at.source as usize])
            .or_default()
            .push(at.origin);
    }
    let asked: Vec<_> = origins.keys().map(|source| source.partition).collect();
    let reads = origins
        .into_iter()
        .map(|(source, origins)| query_delayed(service, source, topic, Read(origins)));
    let mut read = BTreeMap::new();
    let replies = try_join_all(reads).await?;
    for (source, WithBatches(all, batches)) in asked.into_iter().zip(replies) {
        for (found, batch) in all.into_iter().zip(batches) {
            read.insert((source, found.origin), (found, batch));
        }
    }
    let publishes = plan.parts.iter().filter_map(|(at, on_page)| {
        let (Found { id, partition, .. }, batch) = read.remove(&(at.source, at.origin))?;
        Some(PendingPublish {
            id,
            partition,
            due_ms: at.due_ms,
            batch,
            on_page: on_page.clone(),
        })
    });
    Ok(publishes.collect())
}

/// Cancels the pending delayed records of the publish request `id`, and returns their number.
///
/// # Errors
/// `DELAYED_RECORD_NOT_FOUND` if that request has no pending records. The other errors are the
/// same as for [`cancel_all_delayed`].
///
/// # Cancel safety
/// If the future is dropped, some of the records may be cancelled.
pub(crate) async fn cancel_delayed(
    service: &Service,
    cx: &Context,
    name: &str,
    id: &str,
) -> ServiceResult<u64> {
    let (topic, id) = own_request(service, cx, name, id).await?;
    match cancel_matching(service, topic.id, Some(id), None).await? {
        0 => Err(not_pending(name)),
        cancelled => Ok(cancelled),
    }
}

/// Counts the records that [`cancel_delayed`] would cancel, and has its errors.
pub(super) async fn count_request(
    service: &Service,
    cx: &Context,
    name: &str,
    id: &str,
) -> ServiceResult<(Topic, u64)> {
    let (topic, id) = own_request(service, cx, name, id).await?;
    match count_selected(service, topic.id, Some(id), None).await? {
        0 => Err(not_pending(name)),
        count => Ok((topic, count)),
    }
}

/// Returns the topic and the id of a publish request that the caller may cancel.
async fn own_request(
    service: &Service,
    cx: &Context,
    name: &str,
    id: &str,
) -> ServiceResult<(Topic, Uuid)> {
    cx.may_publish(name)?;
    let topic = service.user_topic(cx, name).await?;
    let id = Uuid::try_parse(id).map_err(|_| not_pending(name))?;
    cx.may_cancel(name, id)?;
    Ok((topic, id))
}

fn not_pending(topic: &str) -> ServiceError {
    let detail = format!(
        "topic {topic} has no pending record with this id: it was delivered or cancelled, its delivery has \
         begun, or the id is wrong"
    );
    ServiceError::new(ProblemCode::DelayedRecordNotFound, detail)
}

/// Counts a topic's pending records with an id, or those before the result of [`delay_ends`].
pub(super) async fn count_selected(
    service: &Service,
    topic: TopicId,
    id: Option<Uuid>,
    before: Option<&[Offset]>,
) -> ServiceResult<u64> {
    if !service.all_support(Feature::Release0_6) {
        return Err(unavailable(
            "the effect is unknown until all brokers are upgraded",
        ));
    }
    let counts = delay_sources(service).await?.into_iter().map(|source| {
        let query = CountSelected(selection(source, id, before));
        query_delayed(service, source, topic, query)
    });
    Ok(try_join_all(counts).await?.into_iter().sum())
}

fn selection(source: TopicPartition, id: Option<Uuid>, ends: Option<&[Offset]>) -> Selection {
    let own_end = |ends: &[Offset]| {
        ends.get(source.partition as usize)
            .copied()
            .unwrap_or_default()
    };
    let before = ends.map_or(Offset::MAX, own_end);
    Selection { id, before }
}

/// Returns the end of each partition of the internal delay topic.
pub(super) async fn delay_ends(service: &Service) -> ServiceResult<Vec<Offset>> {
    match delay_sources(service).await?.is_empty() {
        true => Ok(Vec::new()),
        false => ends_of(service, &service.topic(&SYSTEM, DELAY_TOPIC).await?).await,
    }
}

/// Returns a topic whose delayed records the caller may all cancel.
pub(super) async fn topic_to_cancel_in(
    service: &Service,
    cx: &Context,
    name: &str,
) -> ServiceResult<Topic> {
    cx.audit_if_forbidden(CANCEL_ALL, name, cx.may_manage_topic(name))?;
    service.user_topic(cx, name).await
}

/// Cancels all pending records of a topic whose delivery has not begun, and returns their
/// number. With the result of [`delay_ends`] as `before`, later publishes stay.
///
/// # Errors
/// 401, 403 or 404; `UNSUPPORTED` for an internal topic, and during an upgrade; 503 or 507 if
/// nothing was cancelled; 504 if some records may have been.
///
/// # Cancel safety
/// Dropping the future does not stop the cancellation.
pub(crate) async fn cancel_all_delayed(
    service: &Service,
    cx: &Context,
    name: &str,
    before: Option<Vec<Offset>>,
) -> ServiceResult<u64> {
    let Topic { name, id, .. } = topic_to_cancel_in(service, cx, name).await?;
    let service = service.clone();
    let cx = cx.clone();
    // Run the cancellation in a separate task, so that it is written to the audit log even if
    // the client disconnects.
    let task = tokio::spawn(async move {
        let result = cancel_matching(&service, id, None, before.as_deref()).await;
        cx.audit(CANCEL_ALL, name.as_str(), result.as_ref().err());
        result
    });
    task.await.map_err(|_| unconfirmed())?
}

/// Like [`cancel_all_delayed`], but then waits for the deliveries that have begun.
///
/// # Errors
/// Also 503 if such a delivery does not finish soon.
pub(crate) async fn cancel_or_await_delayed(
    service: &Service,
    cx: &Context,
    topic: &Topic,
) -> ServiceResult<()> {
    let sources = delay_sources(service).await?;
    let ends = delay_ends(service).await?;
    cancel_all_delayed(service, cx, topic.name.as_str(), None).await?;

    // A delivery that has begun is due, so it is listed first. Newer publishes do not count.
    let is_older = |(it, end): (&Summary, &Offset)| it.listed.iter().any(|it| it.origin < *end);
    let check = || async {
        let summaries = delay_summaries(service, &sources, topic.id, Cursor::START, 1).await?;
        match summaries.iter().zip(&ends).any(is_older) {
            true => Err(unavailable("delayed records are still being delivered")),
            false => Ok(()),
        }
    };
    let until = Instant::now() + RETRY_WAIT;
    service
        .retry(Destination::Any, until, ServiceError::is_transient, check)
        .await
}

async fn cancel_matching(
    service: &Service,
    topic: TopicId,
    id: Option<Uuid>,
    before: Option<&[Offset]>,
) -> ServiceResult<u64> {
    service
        .require_level(Feature::DelayCancellation, "cancelling delayed records")
        .await?;
    let deadline = Instant::now() + CANCEL_WAIT;
    let sources = delay_sources(service).await?.into_iter();
    let results = join_all(sources.map(|source| {
        cancel_in(
            service,
            source,
            topic,
            selection(source, id, before),
            deadline,
        )
    }))
    .await;
    let cancelled = results.iter().map(|(records, _)| records).sum();
    let errors = results.into_iter().filter_map(|(_, error)| error);
    match errors.max_by_key(ServiceError::is_ambiguous) {
        None => Ok(cancelled),
        Some(error) if cancelled == 0 => Err(error),
        Some(error) => Err(ServiceError::new(
            ProblemCode::OutcomeUnknown,
            format!(
                "{cancelled} record(s) were cancelled, but others may still be pending: {}",
                error.0.detail
            ),
        )),
    }
}

/// Cancels delayed records in one partition of the internal delay topic. Returns the number of
/// cancelled records. Also returns an error if some matching records may still be pending.
async fn cancel_in(
    service: &Service,
    source: TopicPartition,
    topic: TopicId,
    selection: Selection,
    deadline: Instant,
) -> (u64, Option<ServiceError>) {
    let mut cancelled = 0;
    while Instant::now() < deadline {
        let step = match selection.before {
            Offset::MAX => query_delayed(service, source, topic, Cancel(selection.id)).await,
            _ => query_delayed(service, source, topic, CancelSelected(selection)).await,
        };
        match step {
            Ok(step) if step.more => cancelled += step.records,
            Ok(step) => return (cancelled + step.records, None),
            Err(error) => return (cancelled, Some(error)),
        }
    }
    (
        cancelled,
        Some(unavailable("the request timed out; repeat it")),
    )
}

/// Removes a mirror's publishes at these offsets of a partition of `__later`, for the worker with
/// the given generation.
pub(super) async fn discard_delayed(
    service: &Service,
    source: TopicPartition,
    (topic, generation): (TopicId, u64),
    offsets: Vec<Offset>,
) -> ServiceResult<()> {
    let query = Discard(generation, offsets);
    query_delayed(service, source, topic, query).await
}

/// Returns the partitions of the internal delay topic, in order. Returns an empty list if the
/// controller confirms that the delay topic does not exist.
async fn delay_sources(service: &Service) -> ServiceResult<Vec<TopicPartition>> {
    match service.topic(&SYSTEM, DELAY_TOPIC).await {
        Ok(topic) => (0..topic.partitions())
            .map(|partition| topic.partition(partition))
            .collect(),
        Err(error) if error.code() == ProblemCode::TopicNotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Sends a query about the delayed records of `topic` to the leader of `source`, which is a
/// partition of the internal delay topic. Retries for up to `RETRY_WAIT` after transient errors
/// that changed nothing.
async fn query_delayed<Q: Clone, R>(
    service: &Service,
    source: TopicPartition,
    topic: TopicId,
    query: Q,
) -> ServiceResult<R>
where
    Query<Q>: Operation<Reply = R>,
{
    let until = Instant::now() + RETRY_WAIT;
    let is_transient =
        |it: &ServiceError| it.is_transient() && it.code() != ProblemCode::Overloaded;
    let ask = || service.ask_leader(source, Query(source, topic, query.clone()));
    let result = service
        .retry(Destination::Any, until, is_transient, ask)
        .await;

    result.map_err(|error| {
        let mut error = service.without_redirect(source, error);
        // The client would mistake the internal topic's partition for one of its own topic.
        error.0.partition = None;
        error
    })
}
