//! Reads and appends whole record batches of one partition in their stored format, for programs
//! that copy topics.

use crate::transport::{CallError, Request, Transport, segment};
use pubsub_api::ids::Offset;
use pubsub_api::limits::POLL_RECORDS_MAX;
use pubsub_api::record::Batch;
use pubsub_api::wire::client::{
    BATCH_MEDIA_TYPE, EXPECTED_OFFSET_HEADER, HIGH_WATERMARK_HEADER, LARGE_BATCH_MEDIA_TYPE,
    LOG_END_HEADER, PublishedBatch,
};
use pubsub_api::wire::error::ProblemCode;
use reqwest::Method;
use reqwest::header::HeaderValue;
use std::time::Duration;

/// How long a broker may wait for requested records that it does not have yet, in milliseconds.
const WAIT_MS: u64 = 1_000;
/// The timeout for the acknowledgment of a batch.
const ACK: Duration = Duration::from_secs(30);

/// Committed batches of a partition.
#[derive(Clone, Debug)]
pub struct BatchPage {
    /// The batches, oldest first. The first may start before the requested offset, and the last may
    /// end after `high_watermark`.
    pub batches: Vec<Batch>,
    /// The high watermark. Records below it are committed.
    pub high_watermark: Offset,
    /// The offset of the next record to be appended, according to the responding replica.
    pub log_end: Offset,
}

/// One partition of a topic. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct PartitionLog {
    transport: Transport,
    topic: String,
    partition: u32,
}

impl PartitionLog {
    pub(crate) fn new(transport: Transport, topic: &str, partition: u32) -> Self {
        Self {
            transport,
            topic: topic.to_owned(),
            partition,
        }
    }

    /// Returns about 4 MiB of batches, or one large record, starting at the offset `from`. If
    /// `from` is `None`, starts at the oldest retained record. If one broker's replica is corrupt,
    /// the other brokers are tried.
    ///
    /// # Errors
    /// See [`CallError`].
    ///
    /// # Cancel safety
    /// The future may be dropped at any time.
    pub async fn read(&self, from: Option<Offset>) -> Result<BatchPage, CallError> {
        let request = Request::get(format!("/topics/{}/records", segment(&self.topic)))
            .query("partition", self.partition)
            .query(
                "from",
                from.map_or("earliest".to_owned(), |offset| offset.to_string()),
            )
            .query("max_records", POLL_RECORDS_MAX)
            .query("wait_ms", if from.is_some() { WAIT_MS } else { 0 })
            .formats(self.transport.formats)
            .header("accept", HeaderValue::from_static(LARGE_BATCH_MEDIA_TYPE));
        let mut answer = self.transport.send(request.clone()).await;
        if answer
            .as_ref()
            .is_err_and(|error| error.problem_code() == Some(ProblemCode::CorruptRecord))
        {
            for broker in self.transport.brokers() {
                let Ok(only) = self.transport.only(&broker) else {
                    continue;
                };
                if let Ok(whole) = only.send(request.clone().deadline(Duration::ZERO)).await {
                    answer = Ok(whole);
                    break;
                }
            }
        }
        let answer = answer?;
        let malformed = |reason: String| CallError::Malformed {
            broker: answer.broker.clone(),
            reason,
        };
        let number = |name: &str| {
            let value = answer
                .header(name)
                .and_then(|text| text.parse::<Offset>().ok());
            value.ok_or_else(|| malformed(format!("it has no valid {name} header")))
        };
        let high_watermark = number(HIGH_WATERMARK_HEADER)?;
        let log_end = number(LOG_END_HEADER)?;
        let batches =
            Batch::decode_all(answer.body.clone()).map_err(|error| malformed(error.to_string()))?;
        Ok(BatchPage {
            batches,
            high_watermark,
            log_end,
        })
    }

    /// Appends a batch to the log, provided that the log ends at the offset `expected`. If the
    /// batch has the id of an idempotent producer, the batch is stored only once even if it is
    /// retried.
    ///
    /// # Errors
    /// `UNEXPECTED_END` if the log ends elsewhere; otherwise see [`CallError`].
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a batch that was already sent.
    pub async fn append(
        &self,
        batch: &Batch,
        expected: Offset,
    ) -> Result<PublishedBatch, CallError> {
        let request = Request::new(
            Method::POST,
            format!("/topics/{}/publish", segment(&self.topic)),
        )
        .query("partition", self.partition)
        .query("timeout_ms", ACK.as_millis())
        .header(EXPECTED_OFFSET_HEADER, HeaderValue::from(expected))
        .body(BATCH_MEDIA_TYPE, batch.bytes().clone())
        .patience(ACK + Duration::from_secs(5));
        self.transport.json(request).await
    }
}
