//! Publishes copies of Kafka records. A record with a `kafka` field is stored in a Kafka batch, so
//! that HTTP and Kafka readers get the same contents as from the original record.

use super::Publish;
use super::body::Body;
use super::json::NewRecord;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use pubsub_core::feature::Feature;
use pubsub_core::record::{Batch, BatchError};
use pubsub_core::wire::error::ProblemCode;

impl Publish<'_> {
    /// Checks that any records with a `kafka` field can be stored in Kafka batches.
    ///
    /// # Errors
    /// 422 if the publish specifies a delay, and 503 while some brokers cannot store Kafka batches.
    /// In both cases nothing is published.
    pub(super) async fn allow_kafka_form(&self, body: &Body<'_>) -> ServiceResult<()> {
        let has_any = match body {
            Body::One(record) => record.kafka.is_some(),
            Body::Many(records) => records.iter().any(|record| record.kafka.is_some()),
            Body::Lines(lines) => lines.has_kafka_form,
            Body::Batch { .. } => false,
        };
        if !has_any {
            return Ok(());
        }
        if self.wanted.schedule.is_some() {
            let msg =
                "a delayed record cannot have a kafka field: remove the kafka field, or the delay";
            return Err(ServiceError::field("value_error", &["body", "kafka"], msg));
        }
        if Box::pin(self.app.await_level(Feature::KafkaBatches, self.deadline)).await {
            return Ok(());
        }
        Err(unavailable(format!(
            "records with a kafka field are not accepted until the cluster enables newer features (feature \
             level {}): retry about ten minutes after all brokers have been upgraded",
            Feature::KafkaBatches.level()
        )))
    }
}

/// Converts `plain` into a Kafka batch if its `records` have a `kafka` field, and otherwise returns
/// it unchanged.
///
/// # Errors
/// 422 if only some of the records have that field, and 413 if the Kafka batch is too large.
pub(super) fn in_form<'a>(
    plain: Batch,
    records: impl IntoIterator<Item = &'a NewRecord<'a>>,
    bytes_max: usize,
) -> ServiceResult<Batch> {
    let forms: Vec<_> = records
        .into_iter()
        .filter_map(|record| record.kafka.as_deref())
        .collect();
    if forms.is_empty() {
        return Ok(plain);
    }
    if forms.len() < plain.count() as usize {
        let msg = "records with and without a kafka field cannot share a batch: send them in separate requests, or as NDJSON";
        return Err(ServiceError::field(
            "value_error",
            &["body", "records"],
            msg,
        ));
    }
    let within = |batch: Batch| match batch.bytes().len() {
        length if length > bytes_max => Err(BatchError::Limits {
            count: batch.count(),
            length,
        }),
        _ => Ok(batch),
    };
    plain
        .in_kafka_form(&forms)
        .and_then(within)
        .map_err(|error| ServiceError::new(ProblemCode::RecordTooLarge, error.to_string()))
}
