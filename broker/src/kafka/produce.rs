//! `Produce`. Records are appended in the order of arrival, even while earlier records wait for
//! their acknowledgement.

mod transactional;

use pubsub_core::control::kafka_settings;
use pubsub_core::feature::Feature;
use super::outside::is_early;
use super::{Begun, Conversation, Kafka, millis, topic_code};
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::publish::Appending;
use crate::service::topics::Topic;
use crate::service::transactions::Confirmed;
use futures::FutureExt;
use futures::future::join_all;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::kafka::answers::{self, Produced};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::transactions::producer_of;
use pubsub_core::kafka::{Code, requests};
use pubsub_core::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, REQUEST_TIMEOUT_MS_MAX};
use pubsub_core::partition::{Acks, AppendError, Appended};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, KafkaBatchError, Producer, check_record_size};
use pubsub_core::wire::error::ProblemCode;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use transactional::{Unverified, Verdict, number_for};

/// The state that a connection keeps between Produce requests.
#[derive(Default)]
pub(super) struct Producing {
    /// For each partition, a producer's first batch (sequence 0) if it was rejected as too large.
    /// The client splits and resends that batch, and the batches that are already in flight must
    /// not overtake it. The log's own check is not enough, because a log that may have forgotten
    /// producers lets an unknown producer start at any sequence number.
    too_large: HashMap<TopicPartition, Producer>,
    unverified: Unverified,
    confirmed: Confirmed,
    failure: Arc<OnceLock<String>>,
}

impl Producing {
    /// Returns why a request with `acks=0` failed. Such a request has no response, so closing the
    /// connection is the only way to make the client refresh its metadata.
    pub(super) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }
}

/// A batch that waits for its acknowledgement.
struct Pending {
    append: Appending,
    uses_append_time: bool,
    log_start: Option<Offset>,
}

/// A batch in flight, or the result with which it was rejected.
type Way = Result<Pending, Produced>;

fn refused(code: Code, why: impl Into<String>) -> Produced {
    Produced {
        code,
        why: Some(why.into()),
        ..Produced::default()
    }
}

fn unknown(name: &str, index: i32) -> Produced {
    refused(
        Code::UnknownTopicOrPartition,
        format!("there is no partition {name}/{index}"),
    )
}

fn failed(error: &ServiceError) -> Produced {
    refused(topic_code(error), error.0.detail.to_string())
}

impl Conversation {
    /// Submits the batches in order, and returns a future that waits for their acknowledgement.
    pub(super) async fn produce(
        &mut self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let asked = requests::Produce::read(request)?;
        let acks = match asked.acks {
            -1 => Some(Acks::All),
            0 => Some(Acks::None),
            1 => Some(Acks::Leader),
            _ => None,
        };
        let timeout = millis(
            asked.timeout_ms,
            Duration::from_millis(REQUEST_TIMEOUT_MS_MAX),
        );
        let verdict = self.verify(&asked, v).await;
        let mut ways = Vec::new();
        for (name, partitions) in asked.topics {
            let mut begun = Vec::with_capacity(partitions.len());
            for (index, records) in partitions {
                let way = match acks {
                    None => Err(refused(
                        Code::InvalidRequiredAcks,
                        "acks must be -1, 0 or 1",
                    )),
                    Some(acks) => {
                        self.hand_over((name, index), records, &verdict, acks, timeout)
                            .await
                    }
                };
                begun.push((index, way));
            }
            ways.push((name.to_owned(), begun));
        }
        let written = ways
            .iter()
            .filter(|(_, begun)| begun.iter().any(|(_, way)| way.is_ok()));
        let exceeded = self.kafka.service.throttle(
            &self.cx,
            written.map(|(name, _)| name.as_str()),
            Rate::Publish,
        );
        let throttle_ms = self.throttle.mute(exceeded);
        let failure = Arc::clone(&self.producing.failure);
        Ok(async move {
            let mut all = Vec::with_capacity(ways.len());
            for (name, begun) in ways {
                let outcomes = begun
                    .into_iter()
                    .map(|(index, way)| outcome(way).map(move |done| (index, done)));
                all.push((name, join_all(outcomes).await));
            }
            if acks == Some(Acks::None) {
                let mut outcomes = all.into_iter().flat_map(|(_, partitions)| partitions);
                if let Some(why) = outcomes.find_map(|(_, produced)| produced.why) {
                    failure.get_or_init(|| why);
                }
                return None;
            }
            answers::produce(&mut to, v, throttle_ms, &all);
            Some(to.finish())
        }
        .boxed())
    }

    async fn hand_over(
        &mut self,
        (name, index): (&str, i32),
        records: &[u8],
        verdict: &Verdict,
        acks: Acks,
        timeout: Duration,
    ) -> Way {
        let service = self.kafka.service.clone();
        let topic =
            service
                .topic_to_publish(&self.cx, name)
                .map_err(|error| match error.code() {
                    ProblemCode::TopicNotFound => unknown(name, index),
                    _ => failed(&error),
                })?;
        service.charge(&self.cx, name, Rate::Publish, records.len());
        let place = u32::try_from(index)
            .ok()
            .and_then(|index| topic.partition(index).ok());
        let place = place.ok_or_else(|| unknown(name, index))?;
        let number = if producer_of(records).is_some() {
            number_for(verdict, place)?
        } else {
            None
        };
        let batch = self.checked(&topic, place, records).await?;
        let batch = number.map(|number| batch.verified(number)).unwrap_or(batch);
        let (producer, to) = (batch.producer(), (&topic, place));
        let forward = self.kafka.outside.is_some();
        let begun = service
            .begin_append(&self.cx, to, batch, acks, timeout, forward)
            .await;
        let append = begun.map_err(|error| failed(&error))?;
        let append = if forward {
            self.append_in_line(place, producer, append)
        } else {
            append
        };
        let uses_append_time = topic.entry.config.uses_append_time();
        Ok(Pending {
            append,
            uses_append_time,
            log_start: service.log_start_here(place),
        })
    }

    async fn checked(
        &mut self,
        topic: &Topic,
        place: TopicPartition,
        records: &[u8],
    ) -> Result<Batch, Produced> {
        let producer = Producer::of_kafka(records);
        if is_early(self.producing.too_large.get(&place).copied(), producer) {
            let why = "this batch was rejected because the producer's first batch was too large: resend the \
                records of the first batch in smaller batches, then send this batch again";
            return Err(refused(Code::OutOfOrderSequenceNumber, why));
        }
        let batch = self.kafka.storable(&self.cx, topic, records).await;
        if let Some(first) = producer.filter(|producer| producer.first_sequence == 0) {
            match &batch {
                Err(refusal) if refusal.code == Code::MessageTooLarge => {
                    self.producing.too_large.insert(place, first)
                }
                _ => self.producing.too_large.remove(&place),
            };
        }
        let batch = batch?;
        check_timestamps(topic, &batch)?;
        Ok(batch)
    }
}

fn check_timestamps(topic: &Topic, batch: &Batch) -> Result<(), Produced> {
    let Some(allowed) = kafka_settings::allowed_timestamps(&topic
        .entry
        .config, crate::clock::trusted_ms)
    else {
        return Ok(());
    };
    let outside = batch
        .timestamp_outside(&allowed)
        .map_err(|error| refused(Code::CorruptMessage, error.to_string()))?;
    let Some(timestamp_ms) = outside else {
        return Ok(());
    };
    let why = format!(
        "a record has the timestamp {timestamp_ms}; topic {} now accepts {} to {} (message.timestamp.before.max.ms and \
         message.timestamp.after.max.ms)",
        topic.name,
        allowed.start(),
        allowed.end()
    );
    Err(refused(Code::InvalidTimestamp, why))
}

impl Kafka {
    /// Checks a batch, and returns it in a form that every broker of the cluster can read.
    async fn storable(
        &self,
        cx: &Context,
        topic: &Topic,
        records: &[u8],
    ) -> Result<Batch, Produced> {
        let config = &topic.entry.config;
        let (sent, sizes) = Batch::of_kafka_within(
            records,
            producer_of(records).is_some(),
            config.batch_bytes_max(),
        )
        .map_err(|error| {
            let code = match error {
                KafkaBatchError::Damaged => Code::CorruptMessage,
                KafkaBatchError::OldFormat(_) => Code::UnsupportedForMessageFormat,
                KafkaBatchError::Transactional => Code::InvalidRecord,
                KafkaBatchError::TooManyHeaders => Code::InvalidRecord,
                KafkaBatchError::TooLarge => Code::MessageTooLarge,
            };
            refused(code, error.to_string())
        })?;
        // The quota counts the uncompressed size of records, so also charge the bytes that
        // compression saved.
        let saved = sizes.uncompressed_bytes.saturating_sub(records.len());
        self.service
            .charge(cx, topic.name.as_str(), Rate::Publish, saved);
        let (bytes, beside) = (sizes.record_bytes_max, sizes.key_and_headers_bytes_max);
        check_record_size(&topic.name, config.record_bytes_max(), bytes, beside)
            .map_err(|why| refused(Code::MessageTooLarge, why))?;
        if sizes.is_large
            && !self
                .service
                .await_level(Feature::LargeKafkaBatches, Instant::now() + Duration::from_secs(2))
                .await
        {
            let why = format!(
                "the batch is too large: lower batch.size. A batch can have at most {BATCH_RECORDS_MAX} \
                 records and {BATCH_BYTES_MAX} bytes until the cluster enables newer features (feature \
                 level {}), about ten minutes after all brokers are upgraded",
Feature::LargeKafkaBatches.level()
            );
            return Err(refused(Code::MessageTooLarge, why));
        }
        if self.service.reaches(Feature::KafkaBatches) {
            return Ok(sent);
        }
        // Some brokers cannot read Kafka's batch format yet, so convert the batch to Pubsub's.
        sent.plain_of_kafka(true)
            .map_err(|error| refused(Code::CorruptMessage, error.to_string()))
    }
}

async fn outcome(way: Way) -> Produced {
    let Pending {
        append,
        uses_append_time,
        log_start,
    } = match way {
        Err(produced) => return produced,
        Ok(pending) => pending,
    };
    match append.await {
        Ok(Appended {
            base_offset,
            timestamp_ms,
            ..
        }) => Produced {
            base_offset: Some(base_offset),
            append_time_ms: uses_append_time.then_some(timestamp_ms),
            log_start,
            ..Produced::default()
        },
        Err(error) => refused(code_of(&error), error.to_string()),
    }
}

fn code_of(error: &AppendError) -> Code {
    match error {
        AppendError::NotLeader { .. } | AppendError::UnexpectedEnd { .. } => {
            Code::NotLeaderOrFollower
        }
        AppendError::NotEnoughReplicas { .. } => Code::NotEnoughReplicas,
        // Do not return DUPLICATE_SEQUENCE_NUMBER, which clients treat as success. A batch that
        // looks like a duplicate may instead have been overtaken by a later batch, and never
        // stored.
        AppendError::OutOfOrder { .. } | AppendError::Duplicate => Code::OutOfOrderSequenceNumber,
        AppendError::ProducerFenced { .. } => Code::InvalidProducerEpoch,
        AppendError::NotInTransaction => Code::InvalidTxnState,
        // Only HTTP publishes have idempotency keys.
        AppendError::KeyReused | AppendError::Repartitioned => Code::InvalidRequest,
        AppendError::StorageFull => Code::KafkaStorageError,
        // Clients retry this code.
        AppendError::Overloaded
        | AppendError::TooManyDelayed
        | AppendError::TimedOut
        | AppendError::Unknown => Code::RequestTimedOut,
    }
}
