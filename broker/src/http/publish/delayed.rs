//! Records that are to be published later: they are kept in the internal topic until then.

use super::Publish;
use super::body::Body;
use super::json::NewRecord;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::publish::{partly, together};
use crate::service::topics::Topic;
use axum::response::{IntoResponse, Response};
use futures::future::join_all;
use http::StatusCode;
use pubsub_core::ids::{At, TopicPartition};
use pubsub_core::later::partition_of;
use pubsub_core::later::records::{Wait, bytes_max, wait};
use pubsub_core::record::Batch;
use pubsub_core::wire::client::{Delayed, PRODUCER_ID_HEADER};
use pubsub_core::wire::error::ErrorCode;
use tokio::time::Instant;

/// Where records wait that are published with a delay.
struct Place {
    topic: Topic,
    delay_ms: u64,
    /// An image that has the topic that they are for.
    known_at: At,
}

impl Publish<'_> {
    /// Has the records of a request wait.
    pub(super) async fn later(&self, body: Body<'_>, delay_ms: u64) -> ServiceResult<Response> {
        if self.producer.is_some() {
            let msg = "Producer-Id cannot be combined with delay_ms";
            return Err(ServiceError::field("value_error", &["header", PRODUCER_ID_HEADER], msg));
        }
        let place = self.place(delay_ms).await?;
        let (count, timestamp_ms) = match body {
            Body::One(record) => (1, self.put(&place, &[record]).await?),
            Body::Many(records) => (records.len(), self.put(&place, &records).await?),
            Body::Lines(lines) => {
                let (mut done, mut last_ms) = (0, 0);
                for records in lines.into_batches() {
                    let put = self.put(&place, &records).await;
                    last_ms = put.map_err(|error| match done {
                        0 => error,
                        _ => partly(error, &format!("the first {done} lines were stored")),
                    })?;
                    done += records.len();
                }
                (done, last_ms)
            }
            Body::Batch { plain, .. } if plain.is_gap() || plain.producer().is_some() => {
                let msg = "a batch with delay_ms must contain at least one record, and must not have a \
                    producer id";
                return Err(ServiceError::field("value_error", &["body"], msg));
            }
            Body::Batch { plain, .. } => {
                let partition = self.choose(None, self.app.turn());
                (plain.count() as usize, self.put_batch(&place, partition, None, plain).await?)
            }
        };
        let due_ms = timestamp_ms.saturating_add(i64::try_from(delay_ms).unwrap_or(i64::MAX));
        let delayed = Delayed { topic: self.topic.name.to_string(), due_ms, count };
        Ok((StatusCode::ACCEPTED, axum::Json(delayed)).into_response())
    }

    /// Returns the internal topic; the first request has the cluster make it, and waits.
    async fn place(&self, delay_ms: u64) -> ServiceResult<Place> {
        self.app.allow_queues().await?;
        let (topic, known_at) = self.app.delay_topic(self.deadline).await?;
        Ok(Place { topic, delay_ms, known_at })
    }

    /// Puts records where they wait, and returns when the last ones were, ms since 1970.
    async fn put(&self, place: &Place, records: &[NewRecord<'_>]) -> ServiceResult<i64> {
        let among = self.wanted.partition.is_none().then(|| self.topic.partitions());
        let batches = self.batches(records, 0)?.into_iter();
        let puts = batches.map(|(partition, batch, _)| self.put_batch(place, partition, among, batch));
        let (put, failed): (Vec<_>, Vec<_>) = join_all(puts).await.into_iter().partition(Result::is_ok);
        let last_ms = put.into_iter().flatten().max();
        match together(failed.into_iter().filter_map(Result::err).collect(), last_ms.is_some()) {
            None => Ok(last_ms.unwrap_or_default()),
            Some(error) => Err(error),
        }
    }

    async fn put_batch(
        &self,
        place: &Place,
        partition: u32,
        keyed_among: Option<u32>,
        batch: Batch,
    ) -> ServiceResult<i64> {
        let to = TopicPartition { topic: self.topic.id, partition };
        let wait_for = Wait {
            to,
            known_at: place.known_at,
            keyed_among,
            delay_ms: place.delay_ms,
            since_ms: None,
            instead_of: None,
        };
        let most = bytes_max(&batch, self.topic.entry.config.allows_large_records());
        let Some(waiting) = (batch.bytes().len() <= most).then(|| wait(&wait_for, &batch)).flatten() else {
            let detail = format!(
                "the request has {} bytes for one partition; with delay_ms the limit per request is \
                 {most} bytes",
                batch.bytes().len()
            );
            return Err(ServiceError::new(ErrorCode::RecordTooLarge, detail));
        };
        let left = self.deadline.saturating_duration_since(Instant::now());
        let put = self
            .app
            .append_delayed(self.cx, self.topic, (&place.topic, partition_of(to)), waiting, left)
            .await;
        // The partition of the internal topic is nothing to the client.
        put.map(|appended| appended.timestamp_ms).map_err(|error| error.partition(partition))
    }
}
