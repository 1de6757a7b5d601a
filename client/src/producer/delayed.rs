//! Publishing with a delay or a due time that is chosen for each call.

use super::{BatchProducer, Producer, PublishError};
use crate::record::{Bodies, NewRecord};
use crate::spans::Span;
use pubsub_api::wire::delayed::Scheduled;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// When delayed records become readable; at most 30 days from now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Due {
    /// The records become readable this long after they are stored. The minimum is 1 ms.
    After(Duration),
    /// The records become readable at this time, or immediately if the time has passed. Brokers
    /// before 0.3.0 reject this variant.
    At(SystemTime),
}

impl Producer {
    /// Publishes records in one request, to be delivered when they are due. `due` overrides
    /// [`super::ProducerConfig::delay`] for this call. To cancel the delivery, pass the id in the
    /// result to [`crate::admin::Admin::cancel_delayed`].
    ///
    /// # Errors
    /// Fails if the records were not published, or if the outcome is unknown. The error type is the
    /// same as for [`Producer::publish_many`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome unknown.
    pub async fn schedule(
        &self,
        records: &[NewRecord],
        due: Due,
    ) -> Result<Scheduled, PublishError> {
        let (span, records) = Span::send(&self.topic, records);
        self.schedule_untraced(&records, due)
            .await
            .inspect_err(|error| error.mark(&span))
    }

    async fn schedule_untraced(
        &self,
        records: &[NewRecord],
        due: Due,
    ) -> Result<Scheduled, PublishError> {
        let producer = self.with_due(due);
        let begun = Instant::now();
        for record in records {
            producer.check(record, begun).await?;
        }
        let body = Bodies {
            records: records.iter().map(NewRecord::body).collect(),
        };
        let count = u32::try_from(records.len()).unwrap_or(u32::MAX);
        let answer = producer
            .send(self.config.partition, count, begun, |request| {
                request.json(&body)
            })
            .await?;
        Ok(answer.json()?)
    }

    /// Returns a producer that shares this producer's connections and applies `due` to all its
    /// records.
    #[must_use]
    pub fn with_due(&self, due: Due) -> Self {
        let (delay, deliver_at_ms) = match due {
            Due::After(delay) => (delay, None),
            Due::At(time) => {
                let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
                let left = time.duration_since(SystemTime::now()).unwrap_or_default();
                (left, Some(since_1970.as_nanos().div_ceil(1_000_000)))
            }
        };
        let mut producer = Self {
            deliver_at_ms,
            lanes: None,
            ..self.clone()
        };
        producer.config.delay = Some(delay.max(Duration::from_millis(1)));
        producer
    }

    /// Converts this producer into one that collects records into batches. Must be called within a
    /// Tokio runtime.
    pub fn into_batch_producer(self) -> BatchProducer {
        BatchProducer::start(self)
    }
}
