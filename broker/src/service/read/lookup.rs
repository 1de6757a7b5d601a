//! Looks up the newest record of a key in a compacted topic.
//!
//! The key can be in any partition, so the lookup has two steps. First, each leader reports the
//! location of its newest record with that key. Then only the newest of those records is read. No
//! memory needs to be reserved during the first step.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable, unreadable};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::{Reading, reserve_read};
use crate::service::read::formats::marks_all_scalars;
use crate::service::router::Operation;
use crate::service::router::attempts::Destination;
use crate::service::router::reply::WithBatches;
use crate::service::topics::Topic;
use crate::store::{IndexError, StoreError};
use bytes::Bytes;
use futures::TryFutureExt;
use futures::future::try_join_all;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::lookup::{Located, check_key};
use pubsub_core::peer::request::{LookUp, ReadRecord};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, FRAME_BYTES, HEADER_BYTES};
use pubsub_core::search::batch_of;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Formats;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a lookup is retried while a leader changes or a key index catches up.
const RETRY_FOR: Duration = Duration::from_secs(2);
/// How long a partition's leader may take, during a lookup, to confirm that it is still the leader
/// and to bring its key indexes up to date.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of a lookup.
pub(crate) struct Found {
    pub(crate) partition: u32,
    /// An uncompressed batch that contains only the record that was found.
    pub(crate) batch: Batch,
    /// The topic's formats.
    pub(crate) formats: Formats,
    /// The memory for the response.
    pub(crate) lease: Lease,
}

/// Returns the newest committed record of a key. The result reflects every publish that was
/// acknowledged before the call.
///
/// # Errors
/// `KEY_NOT_FOUND` if there is none, or it is a tombstone; `CONFLICT` if the topic is not
/// compacted; `UNSUPPORTED` during an upgrade; 503 while any partition cannot be searched; 401,
/// 403, 404, 422 or 429.
///
/// # Cancel safety
/// This function is cancel safe, because it changes nothing.
pub(crate) async fn look_up(
    service: &Service,
    cx: &Context,
    name: &str,
    key: &[u8],
) -> ServiceResult<Found> {
    let cx = &cx.for_lookup(name, key)?;
    cx.may_consume(name, None)?;
    check_key(key).map_err(|msg| ServiceError::field("value_error", &["path", "key"], msg))?;
    let topic = compacted_topic(service, cx, name).await?;
    service
        .require_level(Feature::KeyLookup, "key lookups")
        .await?;
    Reading::of(service, &topic, cx)
        .admit(Instant::now())
        .await?;

    let until = Instant::now() + RETRY_FOR;
    let is_transient = |error: &ServiceError| {
        error.0.status == 503 && error.code() != ProblemCode::Overloaded && !service.is_stopping()
    };
    let search = || newest_record(service, cx, name, key);
    let found = service
        .retry(Destination::Any, until, is_transient, search)
        .await?;

    cx.may_consume(name, None)?;
    // If the key was not found, charge the read quota for a record without a value, so that
    // unsuccessful lookups are also rate-limited.
    let bytes = found.as_ref().map_or(FRAME_BYTES + key.len(), |found| {
        found.batch.bytes().len() - HEADER_BYTES
    });
    service.quotas.charge(cx, name, Rate::Read, bytes);
    found.ok_or_else(|| {
        let detail = format!("topic {name} has no record with this key, or the key was deleted");
        ServiceError::new(ProblemCode::KeyNotFound, detail)
    })
}

async fn compacted_topic(service: &Service, cx: &Context, name: &str) -> ServiceResult<Topic> {
    let topic = service.user_topic(cx, name).await?;
    if !topic.entry.config.compact {
        let detail = format!(
            "topic {name} is not compacted, so its keys cannot be looked up; its setting `compact` enables \
             lookups, and deletes all but the newest record of each key"
        );
        return Err(ServiceError::new(ProblemCode::Conflict, detail));
    }
    Ok(topic)
}

async fn newest_record(
    service: &Service,
    cx: &Context,
    name: &str,
    key: &[u8],
) -> ServiceResult<Option<Found>> {
    let topic = compacted_topic(service, cx, name).await?;
    let mut led = BTreeMap::<BrokerId, Vec<u32>>::new();
    for partition in 0..topic.partitions() {
        let leader = service.leader_of(topic.partition(partition)?)?;
        led.entry(leader).or_default().push(partition);
    }
    let searches = led.into_iter().map(|(leader, partitions)| {
        let search = LookUp {
            topic: topic.id,
            partition_count: topic.partitions(),
            partitions,
            key: Bytes::copy_from_slice(key),
        };
        service
            .ask(leader, search)
            .map_ok(move |found| found.zip(Some(leader)))
    });
    let newest = try_join_all(searches).await?.into_iter().flatten().max();
    let Some((located, leader)) = newest.filter(|(located, _)| !located.is_tombstone) else {
        return Ok(None);
    };

    let at = topic.partition(located.partition)?;
    let (lease, _) = reserve_read(service, cx, &[at], 1).await?;
    let WithBatches((), mut batches) = service.ask(leader, ReadRecord(at, located.offset)).await?;
    let batch = batches.pop().ok_or_else(|| replaced(at))?;
    if batch.records().next().and_then(|record| record.key) != Some(key) {
        return Err(replaced(at));
    }
    Ok(Some(Found {
        partition: at.partition,
        batch,
        formats: topic.entry.config.formats(),
        lease,
    }))
}

async fn look_up_in(
    service: &Service,
    at: TopicPartition,
    key: &Arc<[u8]>,
    until: Instant,
) -> ServiceResult<Option<Located>> {
    let views = service
        .broker
        .view(at)
        .ok_or_else(|| service.no_leader(at))?;
    service.confirmed_view(at, Offset::MAX, until).await?;

    let store = &service.store;
    store
        .find_key(at, &views, key, until)
        .await
        .map_err(|error| {
            if let IndexError::Log(error) = &error {
                return unreadable(error);
            }
            let advice = if store.storage_full() {
                "free disk space on that broker"
            } else {
                "try again"
            };
            let partition = at.partition;
            let broker = service.id;
            unavailable(format!(
                "the key index of partition {partition} on broker {broker} {error}; {advice}"
            ))
            .partition(partition)
        })
}

fn replaced(at: TopicPartition) -> ServiceError {
    unavailable("the key's record was replaced or deleted while it was read; try again")
        .partition(at.partition)
}

impl Operation for LookUp {
    type Reply = Option<Located>;
    const TIMEOUT: Duration = PEER_TIMEOUT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let topic = self.topic;
        // Reject the lookup if the topic has more partitions than the requesting broker knows of.
        // That broker would not search the new partitions, and could miss the key's newest record.
        let known = Topic::of(&*service.image().await?, topic);
        if !known.is_some_and(|known| {
            known.entry.config.compact && known.partitions() <= self.partition_count
        }) {
            return Err(unavailable(
                "a change to the topic has not reached every broker yet; try again",
            ));
        }

        let key = Arc::from(&self.key[..]);
        let until = Instant::now() + LEADER_TIMEOUT;
        let search =
            |partition| look_up_in(service, TopicPartition { topic, partition }, &key, until);
        let found = try_join_all(self.partitions.into_iter().map(search)).await?;
        Ok(found.into_iter().flatten().max())
    }
}

impl Operation for ReadRecord {
    /// One uncompressed batch, which has only that record.
    type Reply = WithBatches<()>;
    const TIMEOUT: Duration = PEER_TIMEOUT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at, offset) = self;
        let view = service.broker.online_view(at);
        if !view.is_some_and(|view| (view.log_start..view.high_watermark).contains(&offset)) {
            return Err(replaced(at));
        }
        let batches = service
            .broker
            .read(at, offset, offset + 1, 1)
            .await
            .map_err(|error| match error {
                StoreError::UnknownPartition { .. } | StoreError::Closed => replaced(at),
                other => unreadable(&other),
            })?;
        let batch = batches.first().ok_or_else(|| replaced(at))?;
        let mut record = batch
            .records()
            .find(|record| record.offset == offset)
            .ok_or_else(|| replaced(at))?;
        let keeps_mark = marks_all_scalars(service);
        if !keeps_mark {
            record.value = record.value_with_string_marks();
        }
        service.metrics.records_read.inc_by(1);
        if batch.count() == 1 && keeps_mark {
            return Ok(WithBatches((), vec![batch.clone()]));
        }
        Ok(WithBatches(
            (),
            vec![batch_of(&record, batch.leader_epoch())],
        ))
    }
}
