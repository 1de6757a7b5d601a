//! Publishes with a delay. Their records are stored in the internal topic `__later` until they are
//! due.

use super::Publish;
use super::body::Body;
use super::json::NewRecord;
use crate::service::delayed::pending_id;
use crate::service::error::{ServiceError, ServiceResult, partly};
use crate::service::publish::together;
use crate::service::topics::Topic;
use axum::response::{IntoResponse, Response};
use futures::future::join_all;
use http::StatusCode;
use pubsub_core::delay::partition_of;
use pubsub_core::delay::records::{Schedule, Wait, bytes_max, wait};
use pubsub_core::ids::{At, Offset, TopicPartition};
use pubsub_core::record::Batch;
use pubsub_core::wire::client::PRODUCER_ID_HEADER;
use pubsub_core::wire::delayed::Scheduled;
use pubsub_core::wire::error::ProblemCode;
use tokio::time::Instant;
use uuid::Uuid;

const CANCELLED_WARNING: &str = "the records of an earlier request with this idempotency key were \
    cancelled, and were not scheduled again: use a new key to schedule them";
const UNCHECKED_WARNING: &str = "the records of an earlier request with this idempotency key were \
    not scheduled again, and the broker could not check whether they were cancelled: repeat the \
    request to find out";

/// The destination and schedule of a request's delayed records.
struct DelayTarget {
    topic: Topic,
    schedule: Schedule,
    /// The id with which the records of the request can be cancelled.
    id: Uuid,
    /// A version of the cluster metadata in which `topic` is known to exist.
    known_at: At,
}

/// The result of storing some of a request's records.
#[derive(Clone, Copy)]
struct Stored {
    /// When the last of the records are due, in milliseconds since the Unix epoch.
    due_ms: i64,
    /// Whether all of the records had already been stored by an earlier request with the same
    /// idempotency key.
    duplicate: bool,
    /// One of the batches that such an earlier request had stored. One is enough, because the
    /// batches of a request are cancelled together.
    earlier: Option<EarlierBatch>,
}

/// Where an earlier request stored a batch of delayed records.
#[derive(Clone, Copy)]
struct EarlierBatch {
    /// The partition of `__later`.
    source: TopicPartition,
    origin: Offset,
    due_ms: i64,
}

impl Stored {
    const NOTHING: Self = Self {
        due_ms: 0,
        duplicate: true,
        earlier: None,
    };

    fn and(self, other: Self) -> Self {
        Self {
            due_ms: self.due_ms.max(other.due_ms),
            duplicate: self.duplicate && other.duplicate,
            earlier: self.earlier.or(other.earlier),
        }
    }
}

impl Publish<'_> {
    /// Stores the records of a request for delayed delivery.
    pub(super) async fn publish_delayed(
        &self,
        body: Body<'_>,
        schedule: Schedule,
    ) -> ServiceResult<Response> {
        if self.producer.is_some() {
            let msg = "Producer-Id cannot be combined with delay_ms or deliver_at_ms";
            return Err(ServiceError::field(
                "value_error",
                &["header", PRODUCER_ID_HEADER],
                msg,
            ));
        }
        let place = self.place(schedule).await?;
        let (count, stored) = match body {
            Body::One(record) => (1, self.put(&place, &[record], 0).await?),
            Body::Many(records) => (records.len(), self.put(&place, &records, 0).await?),
            Body::Lines(lines) => {
                let mut done = 0;
                let mut stored = Stored::NOTHING;
                for records in lines.into_batches() {
                    let put = self.put(&place, &records, done).await;
                    stored = put.map(|put| stored.and(put)).map_err(|error| match done {
                        0 => error,
                        _ => partly(error, &format!("the first {done} lines were stored")),
                    })?;
                    done += records.len();
                }
                (done, stored)
            }
            Body::Batch { plain, .. } if plain.is_gap() || plain.producer().is_some() => {
                let msg = "a delayed batch must contain at least one record, and must not have a \
                    producer id";
                return Err(ServiceError::field("value_error", &["body"], msg));
            }
            Body::Batch { plain, .. } => {
                let partition = self.choose(None, self.app.turn());
                (
                    plain.count() as usize,
                    self.put_batch(&place, partition, None, plain.claimed(self.claim, 0))
                        .await?,
                )
            }
        };
        self.report_invalid(|_| None);
        let mut delayed = Scheduled::new(
            self.topic.name.to_string(),
            stored.due_ms,
            count,
            place.id.to_string(),
        );
        delayed.duplicate = stored.duplicate;
        if let Some(earlier) = stored.earlier {
            match self.find_earlier(earlier).await {
                // A restored or mirrored publish has the id that its first cluster gave it.
                Ok(Some(id)) => delayed.id = Some(id.to_string()),
                Ok(None) => {}
                Err(warning) => delayed.warnings.push(warning.to_owned()),
            }
        }
        Ok((StatusCode::ACCEPTED, axum::Json(delayed)).into_response())
    }

    /// Returns the id of a repeated request's records while they are pending, or a warning if they
    /// were cancelled. Brokers do not remember cancellations, but only a cancellation removes a record
    /// before it is due.
    async fn find_earlier(&self, earlier: EarlierBatch) -> Result<Option<Uuid>, &'static str> {
        let is_due = || earlier.due_ms <= crate::clock::trusted_ms();
        if is_due() {
            return Ok(None);
        }

        let check = pending_id(self.app, earlier.source, self.topic.id, earlier.origin);
        match tokio::time::timeout_at(self.deadline, check).await {
            // The records may have been delivered during the check.
            Ok(Ok(None)) if !is_due() => Err(CANCELLED_WARNING),
            Ok(Ok(id)) => Ok(id),
            Ok(Err(_)) | Err(_) => Err(UNCHECKED_WARNING),
        }
    }

    /// Returns where and when to store the request's delayed records. If `__later` does not exist
    /// yet, requests its creation and waits for it.
    async fn place(&self, schedule: Schedule) -> ServiceResult<DelayTarget> {
        self.app.allow_queues().await?;
        let (topic, known_at) = self.app.delay_topic(self.deadline).await?;
        let id = self
            .claim
            .map_or_else(Uuid::new_v4, |claim| claim.request_id(topic.id));
        Ok(DelayTarget {
            topic,
            schedule,
            id: self.cx.own_publish(id),
            known_at,
        })
    }

    /// Stores some of a request's records in the internal topic for delayed records. `first` is the
    /// index of `records[0]` among all records of the request.
    async fn put(
        &self,
        place: &DelayTarget,
        records: &[NewRecord<'_>],
        first: usize,
    ) -> ServiceResult<Stored> {
        let among = self
            .wanted
            .partition
            .is_none()
            .then(|| self.layout.partitions());
        let batches = self.batches(records, first)?.into_iter();
        let puts = batches.map(|(partition, batch, indices)| {
            // Records without keys need not wait for other partitions after the topic has grown.
            let has_keys = indices.iter().any(|at| records[at - first].key.is_some());
            self.put_batch(place, partition, among.filter(|_| has_keys), batch)
        });
        let (put, failed): (Vec<_>, Vec<_>) =
            join_all(puts).await.into_iter().partition(Result::is_ok);
        let stored = put.into_iter().flatten().reduce(Stored::and);
        match together(
            failed.into_iter().filter_map(Result::err).collect(),
            stored.is_some(),
        ) {
            None => Ok(stored.unwrap_or(Stored::NOTHING)),
            Some(error) => Err(error),
        }
    }

    async fn put_batch(
        &self,
        place: &DelayTarget,
        partition: u32,
        keyed_among: Option<u32>,
        batch: Batch,
    ) -> ServiceResult<Stored> {
        let to = TopicPartition {
            topic: self.topic.id,
            partition,
        };
        let wait_for = Wait::new(
            to,
            place.known_at,
            keyed_among,
            Some(place.id),
            place.schedule,
        );
        let most = bytes_max(&batch, self.topic.entry.config.allows_large_records());
        let Some(waiting) = (batch.bytes().len() <= most)
            .then(|| wait(&wait_for, &batch))
            .flatten()
        else {
            let detail = format!(
                "the request has {} bytes for one partition; with a delay the limit per request is \
                 {most} bytes",
                batch.bytes().len()
            );
            return Err(ServiceError::new(ProblemCode::RecordTooLarge, detail));
        };
        let waiting = waiting.with_receipts(batch.receipts());
        let source = TopicPartition {
            topic: place.topic.id,
            partition: partition_of(to),
        };
        let left = self.deadline.saturating_duration_since(Instant::now());
        let put = self
            .app
            .append_delayed(
                self.cx,
                self.topic,
                (&place.topic, source.partition),
                waiting,
                self.expected_offset(),
                left,
            )
            .await;
        // Report the target partition, because the partition of the internal topic is meaningless
        // to the client.
        let appended = put.map_err(|error| self.cause_of(error).partition(partition))?;
        let due_ms = wait_for.due_ms(appended.timestamp_ms);
        Ok(Stored {
            due_ms,
            duplicate: appended.duplicate,
            earlier: appended.duplicate.then_some(EarlierBatch {
                source,
                origin: appended.base_offset,
                due_ms,
            }),
        })
    }
}
