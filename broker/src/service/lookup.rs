//! Looks up the newest record of a key in a compacted topic.
//!
//! The key can be in any partition, so the lookup has two steps. First, each leader reports the
//! location of its newest record with that key. Then only the newest of those records is read. No
//! memory needs to be reserved during the first step.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, internal, unavailable, unreadable};
use crate::service::memory::{Lease, no_memory};
use crate::service::topics::Topic;
use crate::store::{IndexError, StoreError};
use bytes::Bytes;
use futures::future::try_join_all;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{BrokerId, Offset, TopicId, TopicPartition};
use pubsub_core::lookup::{Located, check_key};
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::peer::Request;
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, BatchBuilder, FRAME_BYTES, HEADER_BYTES};
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a lookup is retried while a leader changes or a key index catches up.
const RETRY_FOR: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a partition's leader may take, during a lookup, to confirm that it is still the leader
/// and to bring its key indexes up to date.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of a lookup.
pub(crate) struct Found {
    pub(crate) partition: u32,
    /// An uncompressed batch that contains only the record that was found.
    pub(crate) batch: Batch,
    /// The memory for the response.
    pub(crate) lease: Lease,
}

impl Service {
    /// Returns the newest committed record of a key. The result reflects every publish that was
    /// acknowledged before the call.
    ///
    /// # Errors
    /// `KEY_NOT_FOUND` if there is none, or it is a tombstone; `CONFLICT` if the topic is not
    /// compacted; `UNSUPPORTED` during an upgrade; 503 while any partition cannot be searched; 401,
    /// 403, 404, 422 or 429.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub(crate) async fn look_up(
        &self,
        cx: &Context,
        name: &str,
        key: &[u8],
    ) -> ServiceResult<Found> {
        cx.may_consume(name, None)?;
        check_key(key).map_err(|msg| ServiceError::field("value_error", &["path", "key"], msg))?;
        let mut topic = self.compacted_topic(cx, name).await?;
        self.require_level(Feature::KeyLookup, "key lookups")
            .await?;
        self.admit_read(cx, std::slice::from_ref(&topic), Instant::now())
            .await?;
        let key = Arc::<[u8]>::from(key);
        let until = Instant::now() + RETRY_FOR;
        let found = loop {
            match self.newest_record(cx, &topic, &key).await {
                Err(error)
                    if is_transient(&error) && Instant::now() < until && !self.is_stopping() => {}
                result => break result?,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            topic = self.compacted_topic(cx, name).await?;
        };
        cx.may_consume(name, None)?;
        // If the key was not found, charge the read quota for a record without a value, so that
        // unsuccessful lookups are also rate-limited.
        let bytes = found.as_ref().map_or(FRAME_BYTES + key.len(), |found| {
            found.batch.bytes().len() - HEADER_BYTES
        });
        self.charge(cx, name, Rate::Read, bytes);
        found.ok_or_else(|| {
            let detail =
                format!("topic {name} has no record with this key, or the key was deleted");
            ServiceError::new(ProblemCode::KeyNotFound, detail)
        })
    }

    async fn compacted_topic(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        let topic = self.user_topic(cx, name).await?;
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
        &self,
        cx: &Context,
        topic: &Topic,
        key: &Arc<[u8]>,
    ) -> ServiceResult<Option<Found>> {
        let mut led = BTreeMap::<BrokerId, Vec<u32>>::new();
        for (partition, entry) in (0..).zip(&topic.entry.partitions) {
            led.entry(entry.leader.ok_or_else(|| no_leader(partition))?)
                .or_default()
                .push(partition);
        }
        let searches = led
            .into_iter()
            .map(|(leader, partitions)| self.look_up_at(leader, topic, partitions, key));
        let newest = try_join_all(searches).await?.into_iter().flatten().max();
        let Some((located, leader)) = newest.filter(|(located, _)| !located.is_tombstone) else {
            return Ok(None);
        };
        let at = topic.partition(located.partition)?;
        let offset = located.offset;
        let reserved = self.memory.reserve(
            cx.connection.as_ref(),
            self.read_bytes([at]),
            1,
            Instant::now(),
        );
        let (lease, _) = reserved.await.ok_or_else(no_memory)?;
        let batch = if leader == self.id {
            self.read_record_here(at, offset).await?
        } else {
            let request = Request::ReadRecord(at, offset);
            let ((), body) = self
                .ask_peer(leader, &request, Bytes::new(), PEER_TIMEOUT)
                .await?;
            Batch::decode(body)
                .map_err(|error| internal("decode another broker's record", &error))?
        };
        if batch.records().next().and_then(|record| record.key) != Some(&key[..]) {
            return Err(replaced(at));
        }
        Ok(Some(Found {
            partition: at.partition,
            batch,
            lease,
        }))
    }

    async fn look_up_at(
        &self,
        leader: BrokerId,
        topic: &Topic,
        partitions: Vec<u32>,
        key: &Arc<[u8]>,
    ) -> ServiceResult<Option<(Located, BrokerId)>> {
        let partition_count = topic.partitions();
        let found = if leader == self.id {
            self.look_up_here(topic.id, partition_count, &partitions, key)
                .await?
        } else {
            let request = Request::LookUp {
                topic: topic.id,
                partition_count,
                partitions,
            };
            self.ask_peer(leader, &request, Bytes::copy_from_slice(key), PEER_TIMEOUT)
                .await?
                .0
        };
        Ok(found.map(|located| (located, leader)))
    }

    /// Returns the location of a key's newest record in `partitions`, which this broker must lead.
    /// The caller has already authorized the lookup.
    pub(super) async fn look_up_here(
        &self,
        topic: TopicId,
        partition_count: u32,
        partitions: &[u32],
        key: &Arc<[u8]>,
    ) -> ServiceResult<Option<Located>> {
        // Reject the lookup if the topic has more partitions than the requesting broker knows of.
        // That broker would not search the new partitions, and could miss the key's newest record.
        let known = Topic::of(&*self.image().await?, topic);
        if !known.is_some_and(|known| {
            known.entry.config.compact && known.partitions() <= partition_count
        }) {
            return Err(unavailable(
                "a change to the topic has not reached every broker yet; try again",
            ));
        }
        let until = Instant::now() + LEADER_TIMEOUT;
        let searches = partitions.iter().map(|partition| {
            self.look_up_in(
                TopicPartition {
                    topic,
                    partition: *partition,
                },
                key,
                until,
            )
        });
        Ok(try_join_all(searches).await?.into_iter().flatten().max())
    }

    async fn look_up_in(
        &self,
        at: TopicPartition,
        key: &Arc<[u8]>,
        until: Instant,
    ) -> ServiceResult<Option<Located>> {
        let mut views = self
            .broker
            .view(at)
            .ok_or_else(|| no_leader(at.partition))?;
        let (epoch, acked_end) = {
            let view = views.borrow();
            (view.leader_epoch, view.acked_end)
        };
        // Confirm that this broker is still the leader, and wait until the high watermark covers
        // all acknowledged records. The high watermark can be too low on a former leader, and on a
        // leader that has only just taken over.
        let is_complete = |view: &ReplicaView| {
            view.role == Role::Leader
                && view.leader_epoch == epoch
                && view.high_watermark >= acked_end
        };
        let is_current = self
            .broker
            .inner
            .replicas
            .confirm(at, epoch, LEADER_TIMEOUT)
            .await
            && matches!(
                tokio::time::timeout_at(until, views.wait_for(is_complete)).await,
                Ok(Ok(_))
            );
        if !is_current {
            return Err(no_leader(at.partition));
        }
        let store = &self.broker.inner.store;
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
                let broker = self.id;
                unavailable(format!(
                    "the key index of partition {partition} on broker {broker} {error}; {advice}"
                ))
                .partition(partition)
            })
    }

    /// Returns a record that [`Service::look_up_here`] found, as an uncompressed batch. The caller
    /// has already reserved memory for the record.
    pub(super) async fn read_record_here(
        &self,
        at: TopicPartition,
        offset: Offset,
    ) -> ServiceResult<Batch> {
        let view = self.broker.online_view(at);
        if !view.is_some_and(|view| (view.log_start..view.high_watermark).contains(&offset)) {
            return Err(replaced(at));
        }
        let batches =
            self.broker
                .read(at, offset, offset + 1, 1)
                .await
                .map_err(|error| match error {
                    StoreError::UnknownPartition { .. } | StoreError::Closed => replaced(at),
                    other => unreadable(&other),
                })?;
        let batch = batches.first().ok_or_else(|| replaced(at))?;
        let record = batch
            .records()
            .find(|record| record.offset == offset)
            .ok_or_else(|| replaced(at))?;
        self.broker.count_read(1);
        if batch.count() == 1 {
            return Ok(batch.clone());
        }
        let mut alone = BatchBuilder::new();
        alone.push(record.key, record.headers, record.kind, record.value);
        alone
            .build(offset, batch.leader_epoch(), record.timestamp_ms)
            .map_err(|error| internal("copy a record", &error))
    }
}

fn is_transient(error: &ServiceError) -> bool {
    error.0.status == 503 && error.code() != ProblemCode::Overloaded
}

fn no_leader(partition: u32) -> ServiceError {
    let detail = format!(
        "partition {partition} has no leader that can reach its in-sync replicas, and the key may be there; try again"
    );
    unavailable(detail).partition(partition)
}

fn replaced(at: TopicPartition) -> ServiceError {
    unavailable("the key's record was replaced or deleted while it was read; try again")
        .partition(at.partition)
}
