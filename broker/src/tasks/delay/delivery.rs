//! One delivery of delayed records that are due. The scheduler has already committed an intent,
//! which is a record in the internal topic `__later` that lists the records to deliver. The
//! delivery publishes those records to their target topic, and then marks them as done in
//! `__later`.

use crate::cluster::delayed::Led;
use crate::service::Service;
use crate::service::delayed::read::read;
use crate::service::topics::Topic;
use crate::setbacks::Task;
use pubsub_core::delay::DeliveryEnd;
use pubsub_core::delay::delivery::batches;
use pubsub_core::delay::records::{Claim, OFFSET_SPREAD, Stored, done};
use pubsub_core::rules::Weakening;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Timeout of one attempt to publish.
const PUBLISH: Duration = Duration::from_secs(10);
/// Pause between attempts to mark delivered records as done in the internal topic of delayed
/// records.
const DONE_PAUSE: Duration = Duration::from_millis(500);

/// One delivery of delayed records that are due.
pub(super) struct Delivery {
    pub(super) service: Service,
    /// The partition of the internal topic that holds the records, and its leader epoch.
    pub(super) led: Led,
    /// Cancelled when the scheduler that started this delivery stops, for example because this
    /// broker no longer leads the partition. The delivery does not start publishing after that.
    pub(super) term: CancellationToken,
    pub(super) claim: Claim,
}

impl Delivery {
    pub(super) async fn run(&self) -> DeliveryEnd {
        let rules = self.service.cluster_layer().inner.rules;
        match self.publish().await {
            Ok(stored) => {
                self.log_done(stored).await;
                DeliveryEnd::Done
            }
            Err(_) if rules.without(Weakening::FailedDeliveriesCount) => {
                self.log_done(None).await;
                DeliveryEnd::Done
            }
            Err(outcome) => outcome,
        }
    }

    /// Publishes the delayed records to their target topic, and returns where they were stored.
    /// Returns `None` if they were dropped because the topic has been deleted.
    async fn publish(&self) -> Result<Option<Stored>, DeliveryEnd> {
        let Self {
            service,
            led,
            term,
            claim,
        } = self;
        let broker = service.cluster_layer();
        let _admitted =
            match Topic::of(&*broker.image().ok_or(DeliveryEnd::Failed)?, claim.to.topic) {
                Some(topic) => service.memory.admit_copy(&topic.entry.config).await,
                None => None,
            };
        let waiting = read(broker, led.0, &claim.offsets)
            .await
            .ok_or(DeliveryEnd::Failed)?;
        let records: u64 = waiting
            .iter()
            .map(|waiting| u64::from(waiting.records.count()))
            .sum();
        let image = broker.image().ok_or(DeliveryEnd::Failed)?;
        let Some(topic) = Topic::of(&image, claim.to.topic) else {
            // This broker's image lacks the target topic. The topic was either deleted, or created
            // after this image. The latter is possible only if all the records were accepted under
            // a newer image. In that case, fail so that the delivery is retried.
            if waiting
                .iter()
                .all(|waiting| waiting.wait.known_at > image.at)
            {
                return Err(DeliveryEnd::Failed);
            }
            broker.inner.metrics.delayed_dropped.inc_by(records);
            tracing::info!(topic = %claim.to.topic, records, "delayed records were dropped: their topic is deleted");
            return Ok(None);
        };
        // Publish only while this broker still leads the partition of `__later`. A new leader may
        // already have delivered these records. The target partition detects duplicates by their
        // producer id, but may have forgotten that id if the leader changed long ago.
        if term.is_cancelled() || !broker.leads(led.0, led.1).await {
            return Err(DeliveryEnd::Failed);
        }
        let batches = batches(claim, &waiting);
        let mut offset = OFFSET_SPREAD;
        let stays_together = batches.keys().eq([&claim.to.partition]);
        for (partition, batch) in batches {
            let appended = service.append_for(Task::Deliveries, (&topic, partition), batch, PUBLISH).await.map_err(|error| {
                tracing::debug!(topic = %topic.name, partition, %error, "delayed records could not be published yet");
                let is_fenced = matches!(
                    error.code(),
                    ProblemCode::OutOfOrder | ProblemCode::DuplicateSequence | ProblemCode::ProducerFenced
                );
                if is_fenced { DeliveryEnd::Fenced } else { DeliveryEnd::Failed }
            })?;
            if stays_together {
                offset = appended.base_offset;
            }
        }
        broker.inner.metrics.delayed_published.inc_by(records);
        Ok(Some(Stored {
            topic: topic.id,
            offset,
        }))
    }

    /// Marks the records as done in `__later`, and keeps retrying while this broker leads that
    /// partition. If the leader changes first, the new leader finds this delivery recorded as
    /// unfinished in the log, and completes it.
    async fn log_done(&self, stored: Option<Stored>) {
        let Self {
            service,
            led,
            term,
            claim,
        } = self;
        while !term.is_cancelled() {
            let topic = service
                .cluster_layer()
                .image()
                .and_then(|image| Topic::of(&image, led.0.topic));
            if let Some(topic) = topic
                && service
                    .append_for(
                        Task::Deliveries,
                        (&topic, led.0.partition),
                        done(&claim.offsets, stored),
                        PUBLISH,
                    )
                    .await
                    .is_ok()
            {
                return;
            }
            tokio::time::sleep(DONE_PAUSE).await;
        }
        tracing::debug!(partition = %led.0, "delayed records were not logged as done; the next leader repeats their delivery");
    }
}
