//! Dead-lettering. A permanently failed record is copied to its dead-letter topic, with the reason,
//! before it counts as acknowledged.

use crate::cluster::broker::Broker;
use crate::cluster::groups::DeadLetterJob;
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::dead_letters::{authorize, dead_letter_topic};
use crate::service::error::{ServiceResult, unavailable};
use crate::service::fetch::{Cursor, Reading, WAIT_MAX};
use crate::service::topics::Topic;
use crate::tasks::repair::stored_at;
use futures::StreamExt;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::feature::Feature;
use pubsub_core::group::work::dead_letters::{
    ATTEMPTS_HEADER, COMPACTED_HEADER, DESTINATION_HEADER, GROUP_HEADER, ID_HEADER, OFFSET_HEADER,
    PARTITION_HEADER, PUBLISHED_HEADER, REASON_HEADER, TOPIC_HEADER, is_dead_letter_in,
};
use pubsub_core::group::work::{DeadLetter, DeadLetterOutcome};
use pubsub_core::ids::{BrokerId, Offset, TopicName, TopicPartition};
use pubsub_core::record::{Batch, BatchBuilder, KafkaForm, Record, ValueKind};
use serde_json::{Map, Value};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The header that carries the original record's key in a dead letter, if compaction removed the
/// record before it could be copied.
const KEY_HEADER: &str = "dead-letter-key";
/// Maximum number of records that are being copied to dead-letter topics at the same time.
const AT_ONCE: usize = 32;
/// Timeout for writing one record to its dead-letter topic. A write that times out is retried
/// later.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Writes dead letters until cancelled.
///
/// # Errors
/// Never fails. A dead letter that cannot be written is retried later.
pub(crate) async fn run(
    service: Service,
    mut dead_letter_jobs: mpsc::Receiver<DeadLetterJob>,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let dead_letter_jobs =
        futures::stream::poll_fn(move |context| dead_letter_jobs.poll_recv(context));
    let copies = dead_letter_jobs.for_each_concurrent(AT_ONCE, |job| run_job(service.clone(), job));
    cancel.run_until_cancelled(copies).await;
    Ok(())
}

async fn run_job(service: Service, DeadLetterJob { dead_letter, reply }: DeadLetterJob) {
    let outcome = write_dead_letter(&service, &dead_letter).await.unwrap_or_else(|error| {
        let DeadLetter { group, place, offset, .. } = &dead_letter;
        tracing::warn!(%group, %place, offset, %error, "a record could not be dead-lettered yet");
        DeadLetterOutcome::Later
    });

    // Ignore the error if the reply cannot be sent. In that case the group has a new coordinator,
    // which will request this dead letter again.
    let _ = reply.send(outcome);
}

async fn write_dead_letter(
    service: &Service,
    dead_letter: &DeadLetter,
) -> ServiceResult<DeadLetterOutcome> {
    let DeadLetter {
        group,
        place,
        offset,
        attempts,
        ..
    } = dead_letter;
    let image = service.image().await?;
    let Some(topic) = Topic::of(&image, place.topic) else {
        return Ok(DeadLetterOutcome::Gone);
    };

    let _admitted = service.memory.admit_copy(&topic.entry.config).await;
    let reading = Reading {
        newest: false,
        ..Reading::of(service, &topic, &SYSTEM)
    };
    let cursor = Cursor::new(*place, *offset);
    let page = reading.page(cursor, Instant::now() + WAIT_MAX).await?;
    let record = page
        .records()
        .next()
        .filter(|record| record.offset == *offset);

    let copy = match record {
        Some(record) => {
            let form = kafka_form(service.cluster_layer(), page.replica, *place, *offset).await?;
            copy(
                dead_letter,
                &topic.name,
                &record,
                form.as_ref(),
                service.reaches(Feature::LargeRecords),
            )
        }
        // This replica does not have the record yet.
        None if page.from == *offset && page.is_empty() => return Ok(DeadLetterOutcome::Later),
        // The record is missing from a compacted topic, but its offset is not below the log start.
        // It was therefore removed by compaction and not by retention. Write a dead letter that
        // reports the removal.
        None if topic.entry.config.compact && *offset >= page.log_start => {
            let key = key_at(&reading, dead_letter).await;
            notice(dead_letter, &topic.name, key)
        }
        None => return Ok(DeadLetterOutcome::Gone),
    };

    let Some(copy) = copy else {
        // The failed record is already a dead letter in this topic, so it is not copied again.
        // Finishing the job would discard the record. Allow that only if a worker reported the
        // failure as permanent. Otherwise the record keeps being redelivered.
        return Ok(if dead_letter.by_worker {
            DeadLetterOutcome::Done
        } else {
            DeadLetterOutcome::Never
        });
    };

    // Authorize every write to the dead-letter topic, because the grants may have changed since
    // that topic was chosen as the destination.
    let DeadLetter { to, principal, .. } = dead_letter;
    if authorize(service, &topic.name, group, to.as_ref(), principal.as_ref()).is_err() {
        // Not authorized: leave the job unfinished and retry later. Users see the reason when they
        // describe the consumer group.
        return Ok(DeadLetterOutcome::Later);
    }
    let destination = dead_letter_topic(service, &topic, to.as_ref()).await?;
    if service
        .dead_letter_limit(destination.name.as_str())
        .is_some()
    {
        return Ok(DeadLetterOutcome::Later);
    }

    // All dead letters from one source partition go to the same destination partition. The modulo
    // handles a destination with fewer partitions than the source.
    let partition = place.partition % destination.partitions().max(1);
    service
        .append_internal(&destination, partition, copy, TIMEOUT)
        .await?;
    tracing::info!(%group, %place, offset, attempts, to = %destination.name, "a record was dead-lettered");
    Ok(DeadLetterOutcome::Done)
}

/// Returns the details of a record that only Kafka clients can see, or `None` if no Kafka client
/// published the record. Reads the record from the broker `replica`, where it must already be
/// committed.
async fn kafka_form(
    broker: &Broker,
    replica: BrokerId,
    place: TopicPartition,
    offset: Offset,
) -> ServiceResult<Option<KafkaForm>> {
    let unread = || unavailable(format!("broker {replica} did not return the stored record"));
    let stored = if replica == broker.id() {
        broker
            .inner
            .store
            .read(place, offset, offset + 1, 1)
            .await
            .ok()
            .and_then(|mut batches| batches.pop())
    } else {
        let peer_base = broker.endpoint(replica).ok_or_else(unread)?.peer_base;
        stored_at(broker.inner.questions.peers(), &peer_base, place, offset).await
    };

    // If the stored batch is a gap (a placeholder for removed records), compaction has just removed
    // the record. Fail this attempt. The retry will find the record missing and handle that case.
    let stored = stored.filter(|batch| !batch.is_gap()).ok_or_else(unread)?;
    if !stored.is_kafka() {
        return Ok(None);
    }

    let found = stored
        .kafka_forms(offset..offset + 1)
        .ok()
        .and_then(|mut forms| forms.pop());
    found.map(|(_, form)| Some(form)).ok_or_else(unread)
}

/// Builds the dead letter for a failed record: a copy of the record, with headers that describe the
/// failure. Returns `None` if `topic` is a dead-letter topic and the record is already one of its
/// dead letters.
fn copy(
    dead_letter: &DeadLetter,
    topic: &TopicName,
    record: &Record<'_>,
    form: Option<&KafkaForm>,
    may_be_large: bool,
) -> Option<Batch> {
    let headers: Map<String, Value> = serde_json::from_slice(record.headers).unwrap_or_default();
    // A record counts as a dead letter only in the dead-letter topic that its headers refer to. In
    // any other topic it is an ordinary job, even with dead-letter headers. Those headers can come
    // from a redrive, or from a publisher that copied them.
    if is_dead_letter_in(&headers, topic) {
        return None;
    }

    let mut added = history(dead_letter, topic);
    added.push((PUBLISHED_HEADER, Some(record.timestamp_ms.to_string())));

    // With the dead-letter headers, the copy may exceed the record size limit, but it must still
    // fit in a batch. If it does not, omit those headers. A copy gets that large only if escaped
    // characters or repeated header names have inflated the record.
    let copy_with = |headers| {
        record
            .copy(form, headers)
            .ok()
            .filter(|copy| may_be_large || !copy.is_large())
    };
    copy_with(&added).or_else(|| {
        let DeadLetter { place, offset, .. } = dead_letter;
        tracing::warn!(%place, offset, "a dead letter was too large for its dead-letter headers to be added");
        copy_with(&[])
    })
}

/// Returns the headers that describe where and why a job failed. A value of `None` means that the
/// copy must not inherit that header from the original record.
fn history(dead_letter: &DeadLetter, topic: &TopicName) -> Vec<(&'static str, Option<String>)> {
    let named = dead_letter
        .to
        .as_ref()
        .filter(|to| to.as_str().strip_suffix(DEAD_LETTERS) != Some(topic.as_str()));
    vec![
        (GROUP_HEADER, Some(dead_letter.group.to_string())),
        (TOPIC_HEADER, Some(topic.to_string())),
        (
            PARTITION_HEADER,
            Some(dead_letter.place.partition.to_string()),
        ),
        (OFFSET_HEADER, Some(dead_letter.offset.to_string())),
        (ATTEMPTS_HEADER, Some(dead_letter.attempts.to_string())),
        (REASON_HEADER, Some(dead_letter.reason.clone())),
        (ID_HEADER, Some(dead_letter.delivery.to_string())),
        (DESTINATION_HEADER, named.map(ToString::to_string)),
        (COMPACTED_HEADER, None),
        (KEY_HEADER, None),
    ]
}

/// Builds the dead letter for a job whose record was removed by compaction. The dead letter has a
/// null value and no key, and carries the original key in a header instead. If it had the original
/// key, republishing it (a redrive) would overwrite that key's newer value with an empty one.
fn notice(dead_letter: &DeadLetter, topic: &TopicName, key: Option<String>) -> Option<Batch> {
    let history = history(dead_letter, topic).into_iter();
    let mut headers: Map<String, Value> = history
        .filter_map(|(name, value)| Some((name.to_owned(), value?.into())))
        .collect();
    headers.insert(COMPACTED_HEADER.to_owned(), "true".into());
    headers.extend(key.map(|key| (KEY_HEADER.to_owned(), key.into())));

    let mut batch = BatchBuilder::new();
    batch.push(
        None,
        Value::Object(headers).to_string().as_bytes(),
        ValueKind::Json,
        b"null",
    );
    batch.build(0, Default::default(), 0).ok()
}

/// Returns the key of a record that compaction has removed, by reading the newer record with the
/// same key. Returns `None` if the newer record is unknown or unreadable, or if the key is not
/// UTF-8.
async fn key_at(reading: &Reading<'_>, dead_letter: &DeadLetter) -> Option<String> {
    let cursor = Cursor::new(dead_letter.place, dead_letter.successor?);
    let page = reading.page(cursor, Instant::now() + WAIT_MAX).await.ok()?;
    let record = page
        .records()
        .next()
        .filter(|record| record.offset == cursor.from)?;
    String::from_utf8(record.key?.to_vec()).ok()
}
