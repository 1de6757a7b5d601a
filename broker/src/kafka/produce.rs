//! `Produce`. Records are appended in the order of arrival, even while earlier records wait for
//! their acknowledgement.

mod transactional;

use super::outside::is_early;
use super::topic_keys::lookup_code;
use super::{Begun, Conversation, Kafka, millis, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::publish::validation::{self, Invalid, Values};
use crate::service::publish::{AppendOptions, Appending};
use crate::service::read::offsets::log_start_here;
use crate::service::topics::Topic;
use crate::service::transactions::Confirmed;
use futures::FutureExt;
use futures::future::join_all;
use pubsub_core::control::kafka_settings;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicName, TopicPartition};
use pubsub_core::kafka::answers::{self, Produced};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::transactions::producer_of;
use pubsub_core::kafka::{Code, TopicKey, requests};
use pubsub_core::limits::{
    BATCH_BYTES_MAX, BATCH_RECORDS_MAX, RECORD_BYTES_MAX, REQUEST_TIMEOUT_MS_MAX,
};
use pubsub_core::partition::{Acks, AppendError, ONLY_IF_DUPLICATE};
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
    /// For each partition, identifies a producer's first batch (sequence 0) if that batch was
    /// rejected as too large.
    ///
    /// The client splits the rejected batch and resends it. Later batches that are already in
    /// flight must not be appended first. The log's sequence check does not always prevent that. A
    /// log that may have forgotten producers lets an unknown producer start at any sequence number.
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
    topic: TopicName,
    append: Appending,
    uses_append_time: bool,
    log_start: Option<Offset>,
    invalid: Option<Box<InvalidBatch>>,
}

/// What is needed to reject or report the first invalid record of a batch.
struct InvalidBatch {
    service: Service,
    partition: u32,
    record: Invalid,
}

/// The state of a submitted batch: `Ok` if the batch is in flight, or `Err` with the response for
/// its partition if it was rejected.
type Submitted = Result<Pending, Produced>;

fn refused(code: Code, why: impl Into<String>) -> Produced {
    Produced {
        code,
        why: Some(why.into()),
        ..Produced::default()
    }
}

fn unknown_partition(key: &TopicKey, index: i32) -> Produced {
    refused(
        Code::UnknownTopicOrPartition,
        format!("there is no partition {key}/{index}"),
    )
}

fn failed_lookup(key: &TopicKey, index: i32, error: &ServiceError) -> Produced {
    match key {
        TopicKey::Name(_) if error.code() == ProblemCode::TopicNotFound => {
            unknown_partition(key, index)
        }
        TopicKey::Name(_) => failed(error),
        TopicKey::Id(id) => {
            let cause = error.0.code_name();
            let why = format!("cannot publish to the topic with id {id}: {cause}");
            refused(lookup_code(key, error), why)
        }
    }
}

fn failed(error: &ServiceError) -> Produced {
    refused(topic_code(error), error.0.detail.to_string())
}

fn rejected(invalid: &Invalid) -> Produced {
    let Invalid {
        index, violation, ..
    } = invalid;
    let why = format!("record {index} of the batch was rejected, because {violation}");
    Produced {
        invalid_record: i32::try_from(*index).ok(),
        ..refused(Code::InvalidRecord, why)
    }
}

impl Conversation {
    /// Submits the batches in order, and returns a future that waits for their acknowledgement.
    pub(super) async fn produce(
        &mut self,
        request: &mut Reader<'_>,
        mut response: Writer,
        version: i16,
    ) -> Begun {
        let produce = requests::Produce::read(request, version)?;
        let acks = match produce.acks {
            // Some clients send 1 by default, so their users have not chosen to lose records.
            -1 | 1 => Some(Acks::All),
            0 => Some(Acks::None),
            _ => None,
        };
        let timeout_max = Duration::from_millis(REQUEST_TIMEOUT_MS_MAX);
        let timeout = millis(produce.timeout_ms, timeout_max);
        let forward = self.kafka.outside.is_some();
        let options = acks.map(|acks| AppendOptions {
            acks,
            timeout,
            forward,
            expected_offset: None,
        });
        let verdict = self.verify(&produce, version).await;

        // Submit every batch before this function returns and the connection's next request is
        // read. That keeps the batches of a partition in order.
        let mut topics = Vec::new();
        for (key, partitions) in produce.topics {
            let mut batches = Vec::with_capacity(partitions.len());
            for (index, records) in partitions {
                let submitted = match options {
                    Some(options) => self.submit(&key, index, records, &verdict, options).await,
                    None => Err(refused(
                        Code::InvalidRequiredAcks,
                        "acks must be -1, 0 or 1",
                    )),
                };
                batches.push((index, submitted));
            }
            topics.push((key, batches));
        }

        let written_topics = topics
            .iter()
            .filter_map(|(_, batches)| batches.iter().find_map(|(_, it)| it.as_ref().ok()))
            .map(|pending| pending.topic.as_str());
        let exceeded = self
            .kafka
            .service
            .quotas
            .throttle(&self.cx, written_topics, Rate::Publish);
        let throttle_ms = self.throttle.mute(exceeded);

        let failure = Arc::clone(&self.producing.failure);
        let respond = async move {
            let mut results = Vec::with_capacity(topics.len());
            for (key, batches) in topics {
                let outcomes = batches.into_iter().map(|(index, submitted)| {
                    outcome(submitted).map(move |produced| (index, produced))
                });
                results.push((key, join_all(outcomes).await));
            }

            // With `acks=0` there is no response, so a failure closes the connection instead.
            if acks == Some(Acks::None) {
                let mut outcomes = results.into_iter().flat_map(|(_, partitions)| partitions);
                if let Some(why) = outcomes.find_map(|(_, produced)| produced.why) {
                    failure.get_or_init(|| why);
                }
                return None;
            }

            answers::produce(&mut response, version, throttle_ms, &results);
            Some(response.finish())
        };
        Ok(respond.boxed())
    }

    /// Checks one partition's batch, and queues it behind the partition's earlier batches.
    async fn submit(
        &mut self,
        key: &TopicKey,
        index: i32,
        records: &[u8],
        verdict: &Verdict,
        mut options: AppendOptions,
    ) -> Submitted {
        let service = self.kafka.service.clone();
        let topic = self.topic_by_key(key, Service::topic_to_publish);
        let topic = topic.map_err(|error| failed_lookup(key, index, &error))?;
        service
            .quotas
            .charge(&self.cx, topic.name.as_str(), Rate::Publish, records.len());

        let partition = u32::try_from(index).ok();
        let at = partition.and_then(|partition| topic.partition(partition).ok());
        let at = at.ok_or_else(|| unknown_partition(key, index))?;

        // The coordinator assigns a number to each transaction. The leader appends the first batch
        // of a transaction only if the batch carries that number.
        let is_transactional = producer_of(records).is_some();
        let transaction_number = if is_transactional {
            number_for(verdict, at)?
        } else {
            None
        };
        let (mut batch, uncompressed_bytes) = self.check_batch(&topic, at, records).await?;

        let mut invalid = None;
        if validation::is_validated(&topic) {
            let values = Values::Batch(batch.clone(), uncompressed_bytes);
            let found = Box::pin(validation::first_invalid(
                &service, &self.cx, &topic, values,
            ));
            invalid = found.await.map_err(|error| failed(&error))?;
        }
        if let Some(record) = invalid.as_ref().filter(|it| it.is_rejected) {
            if batch.producer().is_none() {
                return Err(rejected(record));
            }
            // The batch may have been stored before the topic's schema changed.
            options.expected_offset = Some(ONLY_IF_DUPLICATE);
        }

        if let Some(number) = transaction_number {
            batch = batch.verified(number);
        }

        let producer = batch.producer();
        let begun = service
            .begin_append(&self.cx, &topic, at, batch, options)
            .await;
        let mut append = begun.map_err(|error| failed(&error))?;
        if options.forward {
            // An append that will be forwarded has not entered the leader's queue yet. This
            // connection must therefore keep the partition's appends in order itself.
            append = self.append_in_line(at, producer, append);
        }

        Ok(Pending {
            topic: topic.name.clone(),
            append,
            uses_append_time: topic.entry.config.uses_append_time(),
            log_start: log_start_here(&service, at),
            invalid: invalid.map(|record| {
                Box::new(InvalidBatch {
                    service,
                    partition: at.partition,
                    record,
                })
            }),
        })
    }

    /// Validates a batch. If the producer's first batch was rejected as too large, also rejects its
    /// later batches until the first has been resent. That keeps the records in order.
    async fn check_batch(
        &mut self,
        topic: &Topic,
        at: TopicPartition,
        records: &[u8],
    ) -> Result<(Batch, usize), Produced> {
        let producer = Producer::of_kafka(records);
        let rejected_first = self.producing.too_large.get(&at).copied();
        if is_early(rejected_first, producer) {
            let why = "this batch was rejected because the producer's first batch was too large: resend the \
                records of the first batch in smaller batches, then send this batch again";
            return Err(refused(Code::OutOfOrderSequenceNumber, why));
        }

        let batch = self.kafka.storable(&self.cx, topic, records).await;
        if let Some(first) = producer.filter(|producer| producer.first_sequence == 0) {
            let is_too_large = batch
                .as_ref()
                .is_err_and(|refusal| refusal.code == Code::MessageTooLarge);
            if is_too_large {
                self.producing.too_large.insert(at, first);
            } else {
                self.producing.too_large.remove(&at);
            }
        }

        let (batch, uncompressed_bytes) = batch?;
        check_timestamps(topic, &batch)?;
        Ok((batch, uncompressed_bytes))
    }
}

fn check_timestamps(topic: &Topic, batch: &Batch) -> Result<(), Produced> {
    let config = &topic.entry.config;
    let Some(allowed) = kafka_settings::allowed_timestamps(config, crate::clock::trusted_ms) else {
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
    /// Checks a batch, and returns it in a form that every broker of the cluster can read, with
    /// its uncompressed size.
    async fn storable(
        &self,
        cx: &Context,
        topic: &Topic,
        records: &[u8],
    ) -> Result<(Batch, usize), Produced> {
        let config = &topic.entry.config;
        let is_transactional = producer_of(records).is_some();
        let parsed = Batch::of_kafka_within(records, is_transactional, config.batch_bytes_max());
        let (sent, sizes) = parsed.map_err(|error| {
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
            .quotas
            .charge(cx, topic.name.as_str(), Rate::Publish, saved);

        check_record_size(
            &topic.name,
            config.kafka_record_bytes_max(records.len(), sizes.uncompressed_bytes),
            sizes.record_bytes_max,
            sizes.key_and_headers_bytes_max,
        )
        .map_err(|why| refused(Code::MessageTooLarge, why))?;

        if sizes.record_bytes_max > config.record_bytes_max() {
            sent.check_kafka_conversion(config.batch_bytes_max())
                .map_err(|why| refused(Code::MessageTooLarge, why))?;
        }

        // Brokers below that level cannot read a record above the default limit either.
        if (sizes.is_large || sizes.record_bytes_max > RECORD_BYTES_MAX)
            && !self
                .service
                .await_level(
                    Feature::LargeKafkaBatches,
                    Instant::now() + Duration::from_secs(2),
                )
                .await
        {
            let why = format!(
                "the batch is too large: lower batch.size. A batch can have at most {BATCH_RECORDS_MAX} \
                 records and {BATCH_BYTES_MAX} bytes, and a record {RECORD_BYTES_MAX} bytes, until the cluster \
                 enables newer features (feature level {}), about ten minutes after all brokers are upgraded",
                Feature::LargeKafkaBatches.level()
            );
            return Err(refused(Code::MessageTooLarge, why));
        }

        if self.service.reaches(Feature::KafkaBatches) {
            return Ok((sent, sizes.uncompressed_bytes));
        }

        // Some brokers of the cluster may not be able to read Kafka's batch format yet, so convert
        // the batch to Pubsub's own format.
        sent.plain_of_kafka(true)
            .map(|plain| (plain, sizes.uncompressed_bytes))
            .map_err(|error| refused(Code::CorruptMessage, error.to_string()))
    }
}

/// Waits for the acknowledgement of a batch, unless it was rejected.
async fn outcome(submitted: Submitted) -> Produced {
    let pending = match submitted {
        Ok(pending) => pending,
        Err(refusal) => return refusal,
    };

    let appended = pending.append.await;
    match (pending.invalid.as_deref(), &appended) {
        (Some(invalid), Err(AppendError::UnexpectedEnd { .. })) => {
            return rejected(&invalid.record);
        }
        (
            Some(InvalidBatch {
                service,
                partition,
                record,
            }),
            Ok(stored),
        ) if !stored.duplicate => {
            let place = (*partition, stored.base_offset + record.index as Offset);
            validation::report(service, &pending.topic, &record.violation, Some(place));
        }
        _ => {}
    }

    match appended {
        Ok(appended) => Produced {
            base_offset: Some(appended.base_offset),
            append_time_ms: pending.uses_append_time.then_some(appended.timestamp_ms),
            log_start: pending.log_start,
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
        // Clients do not retry after `PolicyViolation`, and they display the error message.
        AppendError::ReadOnly => Code::PolicyViolation,
        // These two errors concern idempotency keys. They cannot occur here, because only HTTP
        // publishes have such keys.
        AppendError::KeyReused | AppendError::Repartitioned => Code::InvalidRequest,
        AppendError::StorageFull => Code::KafkaStorageError,
        // Report these temporary failures as `RequestTimedOut`, because clients retry after that
        // error code.
        AppendError::Overloaded
        | AppendError::TooManyDelayed
        | AppendError::TimedOut
        | AppendError::Unknown => Code::RequestTimedOut,
    }
}
