//! Publishes a single record, several records at once, or a stream of records that is collected
//! into batches.
//!
//! Producers are idempotent by default: if a response is lost, the record is sent again and stored
//! only once. Every failure reports whether the record may have been stored anyway
//! ([`PublishError::Unknown`]) or definitely was not ([`PublishError::No`]).

mod batch;
mod combined;
mod dedup;
mod delayed;
mod invalid;
mod lanes;
mod queued;

pub use batch::{BatchProducer, Ticket};
pub use dedup::{Deduplicated, IdempotencyKey, InvalidIdempotencyKey};
pub use delayed::Due;

use crate::record::{Bodies, NewRecord, RecordError};
use crate::spans::Span;
use crate::transport::{Answer, CallError, Effect, Request, Transport, segment};
use lanes::{Lane, Lanes};
use pubsub_api::limits::{LARGE_RECORD_BYTES_MAX, RECORD_BYTES_MAX};
use pubsub_api::record::Acks;
use pubsub_api::wire::admin::Partitioner;
use pubsub_api::wire::client::{
    Delayed, PRODUCER_EPOCH_HEADER, PRODUCER_ID_HEADER, PRODUCER_SEQ_HEADER, Placed, Published,
    PublishedMany,
};
use pubsub_api::wire::delayed::Scheduled;
use pubsub_api::wire::error::ProblemCode;
use reqwest::Method;
use reqwest::header::HeaderValue;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

/// How much longer the client waits for a response than the commit timeout that it sends to the
/// broker. The margin allows for network delay and for forwarding the request to another broker.
const ANSWER_SLACK: Duration = Duration::from_secs(2);

/// How records are published.
#[derive(Clone, Debug)]
pub struct ProducerConfig {
    /// The acknowledgment level, which determines when a broker acknowledges a publish.
    pub acks: Acks,
    /// The partition to publish to. If `None`, the partition is chosen by key.
    pub partition: Option<u32>,
    /// How long the leader waits for its followers before it reports an unknown outcome.
    pub commit_timeout: Duration,
    /// Whether the producer is idempotent (KIP-98): it retries attempts whose outcome is unknown,
    /// and brokers ensure that every record is stored only once. An idempotent producer chooses
    /// partitions itself, and has one request in flight per partition.
    ///
    /// Requires [`Acks::All`]. At other levels a leader may lose acknowledged records, and this
    /// setting has no effect.
    pub idempotent: bool,
    /// Whether a producer that is not idempotent retries attempts whose outcome is unknown. No
    /// record is then lost, but a record may be stored twice.
    pub retry_unknown: bool,
    /// Whether a batch producer rejects all later records once a batch has failed, so that no
    /// record overtakes the failed batch.
    pub halt_on_failure: bool,
    /// The delay before the records can be read, up to 30 days. A value of less than 1 ms means no
    /// delay. A delay requires [`Acks::All`].
    ///
    /// An idempotent producer deduplicates delayed publishes with a generated idempotency key per
    /// request, if the cluster supports such keys.
    pub delay: Option<Duration>,
    /// How long a publish may be retried. No new attempt starts after this time. `None` uses the
    /// transport's deadline.
    ///
    /// The time starts at the publish call. For a batch, it starts when the producer accepted the
    /// batch's oldest record. It includes looking up the topic's partition count and waiting for
    /// earlier records.
    pub deadline: Option<Duration>,
    /// How long the first record of a batch waits for more records.
    pub linger: Duration,
    /// The maximum number of records in a batch.
    pub batch_records_max: usize,
    /// The maximum size of a batch, in bytes. A batch can always hold one record.
    pub batch_bytes_max: usize,
    /// The maximum size of the records that a batch producer has accepted but not yet delivered, in
    /// bytes. When this limit is reached, `send` waits for free buffer space.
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

/// The result of publishing a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The record's partition and offset. A delayed record has none yet, and gets
    /// [`Placed::NONE`].
    pub placed: Placed,
    /// For a delayed record, the earliest time at which it can be read, in milliseconds since 1970.
    pub due_ms: Option<i64>,
    /// The number of attempts that failed before this one succeeded.
    pub retries: u32,
    /// Whether a failed attempt may also have stored the record, creating a duplicate. Always false
    /// for an idempotent producer.
    pub perhaps_twice: bool,
}

impl Delivery {
    /// Returns whether a retry may have stored the record twice. This is the same as
    /// [`Delivery::perhaps_twice`].
    pub fn possibly_duplicated(&self) -> bool {
        self.perhaps_twice
    }
}

/// Why a publish failed or has an unknown outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PublishError {
    /// The record was definitely not published.
    #[error("not published: {0}")]
    No(#[source] CallError),
    /// The record may or may not have been published.
    #[error("possibly published: {0}")]
    Unknown(#[source] CallError),
    /// The record was not sent, because it is larger than its topic accepts.
    #[error(
        "not published: the record has {bytes} bytes of key, headers and value, the limit is {RECORD_BYTES_MAX} \
         or the topic's max_record_bytes"
    )]
    TooLarge {
        /// The size of the key, headers and value, in bytes.
        bytes: usize,
    },
    /// The batch producer stopped before it sent the record.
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
            Self::TooLarge { .. } => ProblemCode::RecordTooLarge.as_str(),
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
    /// The sequence state per partition. Set only for an idempotent producer.
    lanes: Option<Arc<Lanes>>,
    /// An absolute delivery time for delayed records, in milliseconds since 1970. If set, requests
    /// carry this time instead of the configured delay.
    deliver_at_ms: Option<u128>,
    /// When the cluster last rejected a generated idempotency key as unsupported. For a while after
    /// that, delayed publishes are sent without a key.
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

    /// Publishes one record and waits for the acknowledgment that [`ProducerConfig::acks`]
    /// specifies. Concurrent calls of an idempotent producer and its clones share requests.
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
        if let (Some(lanes), Some(partition)) = (&self.lanes, partition)
            && combined::can_combine(record)
        {
            return self.publish_combined(lanes, partition, record, begun).await;
        }

        let answer = self
            .send(partition, 1, begun, |request| request.json(&record.body()))
            .await?;
        self.only_delivery(&answer)
    }

    /// Converts the response to a publish of a single record.
    fn only_delivery(&self, answer: &Answer) -> Result<Delivery, PublishError> {
        if self.config.delay.is_some() {
            return self.delayed(answer);
        }
        let published: Published = answer.json()?;
        Ok(self.delivery(
            answer,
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
        Ok(Delivery {
            due_ms: Some(delayed.due_ms),
            ..self.delivery(answer, Placed::NONE)
        })
    }

    /// Publishes several records, and returns their deliveries in the same order. The records for
    /// one partition are sent in one request and stored atomically. A request with more than one
    /// record may hold at most 4 MiB of records.
    ///
    /// # Errors
    /// See [`PublishError`]. If the records go to several partitions, only some may have been
    /// published ([`PublishError::Unknown`]).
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
                .await
                .map(|(deliveries, _)| deliveries);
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
            let (delivered, _) = self
                .send_many(Some(partition), begun, share)
                .await
                .map_err(|error| {
                    let index = error.invalid_record().and_then(|it| indices.get(it));
                    error.at_record(index.copied())
                })
                .map_err(|error| match error {
                    // If records were already published to an earlier partition, the call has
                    // partly succeeded. Report an unknown outcome instead of "not published".
                    PublishError::No(error) if done > 0 => PublishError::Unknown(error),
                    other => other,
                })?;
            for (index, delivery) in indices.into_iter().zip(delivered) {
                deliveries[index] = Some(delivery);
            }
        }
        Ok(deliveries.into_iter().flatten().collect())
    }

    /// Rejects a record that is too large, without sending it. If the record exceeds the default
    /// limit, looks up the topic's limit.
    async fn check(&self, record: &NewRecord, begun: Instant) -> Result<(), PublishError> {
        let Err(RecordError::TooLarge { bytes }) = record.check() else {
            return Ok(());
        };
        if bytes > LARGE_RECORD_BYTES_MAX {
            return Err(PublishError::TooLarge { bytes });
        }
        // If the topic's size limit cannot be fetched, send the record anyway. If the publish
        // reaches a broker, the broker checks the size. Otherwise the publish fails for the same
        // reason as the request for the limit.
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

    /// Returns the time that remains until the retry deadline of a publish that started at `begun`.
    fn left(&self, begun: Instant) -> Duration {
        let deadline = self
            .config
            .deadline
            .unwrap_or(self.transport.config().retry.deadline);
        deadline.saturating_sub(begun.elapsed())
    }

    /// Returns the topic's partition count, and fetches it if it is unknown or stale.
    async fn partitions(&self, lanes: &Lanes, begun: Instant) -> Result<u32, PublishError> {
        match lanes.partitions() {
            Some(known) if !known.is_old => Ok(known.partitions),
            Some(known) => Ok(self.learn(lanes, begun).await.unwrap_or(known.partitions)),
            None => self.learn(lanes, begun).await,
        }
    }

    /// Fetches and caches the topic's partition count and partitioner.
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

    /// Sends records in one request. Returns their deliveries, and the id with which they can be
    /// cancelled if they are delayed.
    async fn send_many(
        &self,
        partition: Option<u32>,
        begun: Instant,
        records: impl Iterator<Item = &NewRecord>,
    ) -> Result<(Vec<Delivery>, Option<String>), PublishError> {
        let body = Bodies {
            records: records.map(NewRecord::body).collect(),
        };
        let count = body.records.len();
        if count == 0 {
            return Ok((Vec::new(), None));
        }
        let records = u32::try_from(count).unwrap_or(u32::MAX);
        let answer = self
            .send(partition, records, begun, |request| request.json(&body))
            .await?;

        let mut delay_id = None;
        if self.config.delay.is_some() {
            let scheduled: Scheduled = answer.json()?;
            delay_id = scheduled.id;
        }
        Ok((self.deliveries(&answer, count)?, delay_id))
    }

    /// Converts the response to a publish of `count` records into one `Delivery` for each record.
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

    /// Sends records. An idempotent producer assigns them their partition's next sequence number.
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

        // Later calls must not overtake this one by joining an earlier request.
        lanes.queued().remove(&partition);
        let mut lane = self.await_turn(lanes, partition, begun).await?;
        self.send_in_sequence(lanes, &mut lane, request, count, begun)
            .await
    }

    /// Waits until the earlier publishes to a partition have finished.
    async fn await_turn(
        &self,
        lanes: &Lanes,
        partition: u32,
        begun: Instant,
    ) -> Result<OwnedMutexGuard<Lane>, PublishError> {
        let lane = tokio::time::timeout(self.left(begun), lanes.lane(partition)).await;
        lane.map_err(|_| {
            let last = format!(
                "timed out waiting for earlier publishes to partition {partition} to finish"
            );
            let waited = begun.elapsed();
            PublishError::No(CallError::Unavailable {
                tries: 0,
                waited,
                last,
            })
        })
    }

    /// Sends a request with `count` records, under their partition's next sequence number.
    async fn send_in_sequence(
        &self,
        lanes: &Lanes,
        lane: &mut Lane,
        request: Request,
        count: u32,
        begun: Instant,
    ) -> Result<Answer, PublishError> {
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
                let code = error.problem_code();
                // These errors may mean that the cached partition count or partitioner is stale, so
                // clear the cache. `ValidationFailed` occurs if the topic's partitioner has
                // changed, because the broker then rejects the chosen partition.
                if matches!(
                    code,
                    Some(
                        ProblemCode::PartitionNotFound
                            | ProblemCode::TopicNotFound
                            | ProblemCode::ValidationFailed
                    )
                ) {
                    lanes.learn(None);
                }
                let error = PublishError::from(error);
                // `lane.refused()` lets the next records reuse this sequence number. Otherwise they
                // start a new producer epoch, which two errors require:
                // - `OutOfOrder`: a sequence gap persisted through the retries, and the next
                //   records would hit it too.
                // - `DuplicateSequence`: the log already holds this sequence number, so the next
                //   records could be mistaken for duplicates.
                let is_usable = !matches!(
                    code,
                    Some(ProblemCode::OutOfOrder | ProblemCode::DuplicateSequence)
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
        let partitioner = self.lanes.as_ref().and_then(|lanes| lanes.partitioner());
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
