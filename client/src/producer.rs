//! Publishing: one record, several at once, or a stream of them that is collected into batches.
//!
//! Producers are idempotent unless told otherwise: a record whose answer was lost is sent again and stored once.
//! Every failure says whether the record may have been taken all the same ([`PublishError::Unknown`]) or certainly was
//! not ([`PublishError::No`]).

mod batch;
mod dedup;
mod delayed;
mod lanes;

pub use batch::{BatchProducer, Ticket};
pub use dedup::{Deduplicated, IdempotencyKey, InvalidIdempotencyKey};
pub use delayed::Due;

use crate::record::{Bodies, NewRecord, RecordError};
use crate::spans::Span;
use crate::transport::{Answer, CallError, Effect, Request, Transport, segment};
use lanes::Lanes;
use pubsub_core::limits::{LARGE_RECORD_BYTES_MAX, RECORD_BYTES_MAX};
use pubsub_core::partition::Acks;
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::client::{
    Delayed, PRODUCER_EPOCH_HEADER, PRODUCER_ID_HEADER, PRODUCER_SEQ_HEADER, Placed, Published,
    PublishedMany,
};
use pubsub_core::wire::error::ErrorCode;
use reqwest::Method;
use reqwest::header::HeaderValue;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How much longer than the broker's own limit an answer is waited for: its way, and one hop between brokers.
const ANSWER_SLACK: Duration = Duration::from_secs(2);

/// How records are published.
#[derive(Clone, Debug)]
pub struct ProducerConfig {
    /// What a broker waits for before it answers.
    pub acks: Acks,
    /// The partition; without one the broker chooses by key.
    pub partition: Option<u32>,
    /// How long the leader waits for its followers before it says that the outcome is not known.
    pub commit_timeout: Duration,
    /// Publishes again when the outcome of a try is not known, and has brokers store every record once all the same
    /// (KIP-98). Needs [`Acks::All`]: with others a leader may lose what it acknowledged, and this setting does nothing.
    /// The producer then chooses partitions itself and has one request a partition under way.
    pub idempotent: bool,
    /// The same without the help of brokers, for a producer that is not idempotent: no record is lost, but one may be there
    /// twice.
    pub retry_unknown: bool,
    /// Has a batch producer refuse every later record once a batch failed, so that none overtakes it.
    pub halt_on_failure: bool,
    /// The delay before the records can be read, up to 30 days; less than 1 ms is no delay. A delay needs [`Acks::All`]. An
    /// idempotent producer then generates an idempotency key for each request, if the cluster supports them.
    pub delay: Option<Duration>,
    /// For how long tries may begin, counted from the publish, or from when the oldest record of a batch was accepted: to learn
    /// the topic's number of partitions, and to wait for records before it, is part of it. `None` is the transport's own
    /// deadline.
    pub deadline: Option<Duration>,
    /// How long the first record of a batch waits for company.
    pub linger: Duration,
    /// Most records of one batch.
    pub batch_records_max: usize,
    /// Most bytes of one batch; one record always fits.
    pub batch_bytes_max: usize,
    /// Bytes that were accepted and not yet delivered; past it sending waits.
    pub buffer_bytes_max: u32,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            partition: None,
            commit_timeout: Duration::from_secs(5),
            idempotent: true,
            retry_unknown: false,
            halt_on_failure: false,
            delay: None,
            deadline: None,
            linger: Duration::from_millis(5),
            batch_records_max: 1_000,
            batch_bytes_max: 1 << 20,
            buffer_bytes_max: 8 << 20,
        }
    }
}

/// What became of a record that was published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Where it is. Of a delayed record neither partition nor offset is known yet: both are 0.
    pub placed: Placed,
    /// Of a delayed record: nobody can read it before this time, ms since 1970.
    pub due_ms: Option<i64>,
    /// How many tries failed before.
    pub retries: u32,
    /// Whether one of them may have taken it as well, so that it is there twice. Never of an idempotent producer.
    pub perhaps_twice: bool,
}

impl Delivery {
    /// Returns whether a retry may have stored the record twice: the standard name of [`Delivery::perhaps_twice`].
    pub fn possibly_duplicated(&self) -> bool {
        self.perhaps_twice
    }
}

/// Why a record is not known to be published.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PublishError {
    /// It certainly was not published.
    #[error("not published: {0}")]
    No(#[source] CallError),
    /// It may or may not have been published.
    #[error("possibly published: {0}")]
    Unknown(#[source] CallError),
    /// It was not sent: larger than its topic accepts.
    #[error(
        "not published: the record has {bytes} bytes of key, headers and value, the limit is {RECORD_BYTES_MAX} \
         or the topic's max_record_bytes"
    )]
    TooLarge {
        /// Bytes of key, headers and value.
        bytes: usize,
    },
    /// The batch producer ended before it sent the record.
    #[error("not published: the producer was closed")]
    Closed,
}

impl PublishError {
    fn mark(&self, span: &Span) {
        let error_type = match self {
            Self::No(error) => error
                .problem()
                .map_or("Unavailable", |problem| problem.code_name()),
            Self::Unknown(_) => "OutcomeUnknown",
            Self::TooLarge { .. } => ErrorCode::RecordTooLarge.as_str(),
            Self::Closed => "Closed",
        };
        span.fail(error_type, self);
    }
}

impl From<CallError> for PublishError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused { .. } | CallError::Unavailable { .. } => Self::No(error),
            CallError::Unknown { .. } | CallError::Malformed { .. } => Self::Unknown(error),
        }
    }
}

/// Publishes to one topic. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Producer {
    transport: Transport,
    topic: String,
    config: ProducerConfig,
    /// Of an idempotent producer.
    lanes: Option<Arc<Lanes>>,
    /// The due time that is sent instead of the configured delay, ms since 1970.
    deliver_at_ms: Option<u128>,
    /// When the cluster last refused a generated idempotency key.
    key_refused_at: Arc<Mutex<Option<Instant>>>,
}

impl Producer {
    pub(crate) fn new(transport: Transport, topic: &str, mut config: ProducerConfig) -> Self {
        config.delay = config.delay.filter(|delay| delay.as_millis() > 0);
        let idempotent = config.idempotent && config.acks == Acks::All && config.delay.is_none();
        let lanes = idempotent.then(|| Arc::new(Lanes::new()));
        Self {
            transport,
            topic: topic.to_owned(),
            config,
            lanes,
            deliver_at_ms: None,
            key_refused_at: Arc::default(),
        }
    }

    /// Returns the configuration.
    pub fn config(&self) -> &ProducerConfig {
        &self.config
    }

    /// Publishes one record and waits as [`ProducerConfig::acks`] says.
    ///
    /// # Errors
    /// See [`PublishError`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome unknown.
    pub async fn publish(&self, record: &NewRecord) -> Result<Delivery, PublishError> {
        let (span, records) = Span::send(&self.topic, std::slice::from_ref(record));
        self.publish_untraced(&records[0])
            .await
            .inspect_err(|error| error.mark(&span))
    }

    async fn publish_untraced(&self, record: &NewRecord) -> Result<Delivery, PublishError> {
        let begun = Instant::now();
        self.check(record, begun).await?;
        let partition = match (self.config.partition, &self.lanes) {
            (None, Some(lanes)) => {
                let partitions = self.partitions(lanes, begun).await?;
                Some(lanes.choose(record.key_bytes(), partitions))
            }
            (partition, _) => partition,
        };
        let answer = self
            .send(partition, 1, begun, |request| request.json(&record.body()))
            .await?;
        if self.config.delay.is_some() {
            return self.delayed(&answer);
        }
        let published: Published = answer.json()?;
        Ok(self.delivery(
            &answer,
            Placed {
                partition: published.partition,
                offset: published.offset,
            },
        ))
    }

    fn delivery(&self, answer: &Answer, placed: Placed) -> Delivery {
        let perhaps_twice = self.lanes.is_none() && answer.unknown_tries > 0;
        Delivery {
            placed,
            due_ms: None,
            retries: answer.retries,
            perhaps_twice,
        }
    }

    fn delayed(&self, answer: &Answer) -> Result<Delivery, PublishError> {
        let delayed: Delayed = answer.json()?;
        let delivery = self.delivery(
            answer,
            Placed {
                partition: 0,
                offset: 0,
            },
        );
        Ok(Delivery {
            due_ms: Some(delayed.due_ms),
            ..delivery
        })
    }

    /// Publishes records in one request, all or none of those of one partition; the answer has their order. Several records for
    /// one partition may have 4 MiB together.
    ///
    /// # Errors
    /// See [`PublishError`]. Records that go to several partitions may be published in part
    /// ([`PublishError::Unknown`]).
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome unknown.
    pub async fn publish_many(&self, records: &[NewRecord]) -> Result<Vec<Delivery>, PublishError> {
        let (span, records) = Span::send(&self.topic, records);
        self.publish_many_untraced(&records)
            .await
            .inspect_err(|error| error.mark(&span))
    }

    async fn publish_many_untraced(
        &self,
        records: &[NewRecord],
    ) -> Result<Vec<Delivery>, PublishError> {
        let begun = Instant::now();
        for record in records {
            self.check(record, begun).await?;
        }
        let (None, Some(lanes)) = (self.config.partition, &self.lanes) else {
            return self
                .send_many(self.config.partition, begun, records.iter())
                .await;
        };
        let partitions = self.partitions(lanes, begun).await?;
        let mut shares: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        let keyless = lanes.choose(None, partitions);
        for (index, record) in records.iter().enumerate() {
            let partition = record
                .key_bytes()
                .map_or(keyless, |key| lanes.choose(Some(key), partitions));
            shares.entry(partition).or_default().push(index);
        }
        let mut deliveries = vec![None; records.len()];
        for (done, (partition, indices)) in shares.into_iter().enumerate() {
            let share = indices.iter().map(|index| &records[*index]);
            let delivered = self
                .send_many(Some(partition), begun, share)
                .await
                .map_err(|error| match error {
                    // Of the records as a whole, "not published" is not true.
                    PublishError::No(error) if done > 0 => PublishError::Unknown(error),
                    other => other,
                })?;
            for (index, delivery) in indices.into_iter().zip(delivered) {
                deliveries[index] = Some(delivery);
            }
        }
        Ok(deliveries.into_iter().flatten().collect())
    }

    /// Refuses a record that is too large, without sending it. For one above the default limit, it asks for the topic's limit.
    async fn check(&self, record: &NewRecord, begun: Instant) -> Result<(), PublishError> {
        let Err(RecordError::TooLarge { bytes }) = record.check() else {
            return Ok(());
        };
        if bytes > LARGE_RECORD_BYTES_MAX {
            return Err(PublishError::TooLarge { bytes });
        }
        // Otherwise the broker decides, or the publish fails for the same reason.
        let Ok(topic) = self.describe(begun).await else {
            return Ok(());
        };
        let most = topic.config.max_record_bytes.unwrap_or(RECORD_BYTES_MAX);
        if bytes > most {
            Err(PublishError::TooLarge { bytes })
        } else {
            Ok(())
        }
    }

    /// Returns for how long tries may still begin of a publish that has `begun`.
    fn left(&self, begun: Instant) -> Duration {
        let deadline = self
            .config
            .deadline
            .unwrap_or(self.transport.config().retry.deadline);
        deadline.saturating_sub(begun.elapsed())
    }

    /// Returns how many partitions the topic has, asking if that is not known or old.
    async fn partitions(&self, lanes: &Lanes, begun: Instant) -> Result<u32, PublishError> {
        match lanes.partitions() {
            Some(known) if !known.is_old => Ok(known.partitions),
            Some(known) => Ok(self.learn(lanes, begun).await.unwrap_or(known.partitions)),
            None => self.learn(lanes, begun).await,
        }
    }

    /// Asks how many partitions the topic has.
    async fn learn(&self, lanes: &Lanes, begun: Instant) -> Result<u32, PublishError> {
        let topic = self.describe(begun).await?;
        lanes.learn_partitioner(topic.config.partitioner);
        lanes.learn(Some(topic.partition_count));
        Ok(topic.partition_count)
    }

    async fn describe(&self, begun: Instant) -> Result<Description, PublishError> {
        let request = Request::get(format!("/admin/topics/{}", segment(&self.topic)));
        self.transport
            .json(request.deadline(self.left(begun)))
            .await
            .map_err(PublishError::No)
    }

    async fn send_many(
        &self,
        partition: Option<u32>,
        begun: Instant,
        records: impl Iterator<Item = &NewRecord>,
    ) -> Result<Vec<Delivery>, PublishError> {
        let body = Bodies {
            records: records.map(NewRecord::body).collect(),
        };
        let count = body.records.len();
        if count == 0 {
            return Ok(Vec::new());
        }
        let records = u32::try_from(count).unwrap_or(u32::MAX);
        let answer = self
            .send(partition, records, begun, |request| request.json(&body))
            .await?;
        self.deliveries(&answer, count)
    }

    /// Reads the response to a request with `count` records.
    fn deliveries(&self, answer: &Answer, count: usize) -> Result<Vec<Delivery>, PublishError> {
        if self.config.delay.is_some() {
            return Ok(vec![self.delayed(answer)?; count]);
        }
        let published: PublishedMany = answer.json()?;
        if published.results.len() != count {
            let reason = format!(
                "{count} records were sent, but the response has results for {} records",
                published.results.len()
            );
            return Err(PublishError::Unknown(CallError::Malformed {
                broker: answer.broker.clone(),
                reason,
            }));
        }
        Ok(published
            .results
            .into_iter()
            .map(|placed| self.delivery(answer, placed))
            .collect())
    }

    /// Sends records, those of an idempotent producer under the next sequence of their partition.
    async fn send(
        &self,
        partition: Option<u32>,
        count: u32,
        begun: Instant,
        fill: impl FnOnce(Request) -> Request,
    ) -> Result<Answer, PublishError> {
        let request = fill(self.request(partition));
        if let Some(answer) = self.send_with_generated_key(&request, begun).await? {
            return Ok(answer);
        }
        let (Some(lanes), Some(partition)) = (&self.lanes, partition) else {
            return Ok(self
                .transport
                .send(request.deadline(self.left(begun)))
                .await?);
        };
        let Ok(mut lane) = tokio::time::timeout(self.left(begun), lanes.lane(partition)).await
        else {
            let last = format!(
                "timed out waiting for earlier publishes to partition {partition} to finish"
            );
            let waited = begun.elapsed();
            return Err(PublishError::No(CallError::Unavailable {
                tries: 0,
                waited,
                last,
            }));
        };
        let sequence = lane.begin(count);
        let request = request
            .deadline(self.left(begun))
            .header(
                PRODUCER_ID_HEADER,
                HeaderValue::try_from(sequence.id.to_string()).expect("a UUID is ASCII"),
            )
            .header(PRODUCER_EPOCH_HEADER, sequence.epoch.into())
            .header(PRODUCER_SEQ_HEADER, sequence.first_sequence.into());
        match self.transport.send(request).await {
            Ok(answer) => {
                lane.stored(count);
                Ok(answer)
            }
            Err(error) => {
                let code = error.code();
                // A topic whose partitioner was changed reports an invalid partition.
                if matches!(
                    code,
                    Some(
                        ErrorCode::PartitionNotFound
                            | ErrorCode::TopicNotFound
                            | ErrorCode::ValidationFailed
                    )
                ) {
                    lanes.learn(None);
                }
                let error = PublishError::from(error);
                // A gap that no broker was talked out of would be there for the next records too: they begin anew.
                // So they do after a sequence that the log holds, under which they could be taken for duplicates.
                let is_usable = !matches!(
                    code,
                    Some(ErrorCode::OutOfOrder | ErrorCode::DuplicateSequence)
                );
                if matches!(error, PublishError::No(_)) && is_usable {
                    lane.refused();
                }
                Err(error)
            }
        }
    }

    fn request(&self, partition: Option<u32>) -> Request {
        let again = self.config.retry_unknown || self.lanes.is_some();
        let effect = if again {
            Effect::Repeatable
        } else {
            Effect::Once
        };
        let partitioner = self
            .lanes
            .as_ref()
            .map(|lanes| lanes.partitioner())
            .filter(|known| !known.is_default());
        let delay = self.config.delay.filter(|_| self.deliver_at_ms.is_none());
        Request::new(
            Method::POST,
            format!("/topics/{}/publish", segment(&self.topic)),
        )
        .query("acks", acks_text(self.config.acks))
        .query("timeout_ms", self.config.commit_timeout.as_millis())
        .query_opt("partition", partition)
        .query_opt("partitioner", partitioner.map(Partitioner::name))
        .query_opt("delay_ms", delay.map(|delay| delay.as_millis()))
        .query_opt("deliver_at_ms", self.deliver_at_ms)
        .effect(effect)
        .patience(self.config.commit_timeout + ANSWER_SLACK)
    }
}

/// The part of a topic's description that a producer needs.
#[derive(serde::Deserialize)]
struct Description {
    partition_count: u32,
    #[serde(default)]
    config: Settings,
}

#[derive(Default, serde::Deserialize)]
struct Settings {
    #[serde(default)]
    partitioner: Partitioner,
    max_record_bytes: Option<usize>,
}

fn acks_text(acks: Acks) -> &'static str {
    match acks {
        Acks::All => "all",
        Acks::Leader => "leader",
        Acks::None => "none",
    }
}
