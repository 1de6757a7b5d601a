//! Builds dead letters, and combines them into batches.

use crate::cluster::groups::DeadLetterJob;
use crate::cooldown::Cooldown;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::control::image::TopicEntry;
use pubsub_core::group::work::DeadLetter;
use pubsub_core::group::work::REPLAY_HEADER;
use pubsub_core::group::work::dead_letters::{
    ATTEMPTS_HEADER, COMPACTED_HEADER, COPY_HEADER, DESTINATION_HEADER, GROUP_HEADER, ID_HEADER,
    OFFSET_HEADER, PARTITION_HEADER, PUBLISHED_HEADER, REASON_HEADER, TOPIC_HEADER,
    TOPIC_ID_HEADER, is_dead_letter_in, partition_of_copy,
};
use pubsub_core::ids::{LeaderEpoch, Offset, TopicName};
use pubsub_core::limits::REDRIVE_BATCH_BYTES;
use pubsub_core::record::{Batch, BatchBuilder, BatchError, KafkaForm, Record, ValueKind};
use pubsub_core::sqs::{self, ORIGIN_HEADER, Origin};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The header that carries the original record's key in a dead letter, if compaction removed the
/// record before it could be copied.
const KEY_HEADER: &str = "dead-letter-key";
/// The headers that describe the original record. A redriven job that fails again keeps them.
const ORIGIN_HEADERS: [&str; 4] = [
    TOPIC_ID_HEADER,
    PARTITION_HEADER,
    OFFSET_HEADER,
    PUBLISHED_HEADER,
];
/// Maximum size of a batch of several dead letters, in bytes. Each step of a redrive also reads the
/// batch that no longer fits into it, so a batch must be much smaller than a step.
const BATCH_BYTES: usize = REDRIVE_BATCH_BYTES / 4;

/// The dead letters of one append, with their jobs.
#[derive(Default)]
pub(super) struct Letters {
    jobs: Vec<DeadLetterJob>,
    /// One batch of one record for each job.
    letters: Vec<Batch>,
    bytes: usize,
}

impl Letters {
    pub(super) fn is_empty(&self) -> bool {
        self.letters.is_empty()
    }

    /// Returns whether `letter` may join the others. The first one may have any size. A batch
    /// cannot mix the records of Kafka clients with other records.
    pub(super) fn accepts(&self, letter: &Batch) -> bool {
        self.letters.first().is_none_or(|first| {
            first.is_kafka() == letter.is_kafka()
                && self.bytes + letter.bytes().len() <= BATCH_BYTES
        })
    }

    pub(super) fn push(&mut self, job: DeadLetterJob, letter: Batch) {
        self.bytes += letter.bytes().len();
        self.jobs.push(job);
        self.letters.push(letter);
    }

    /// Splits the dead letters of jobs from `topic` among the `partitions` partitions of their
    /// dead-letter topic.
    pub(super) fn by_partition(
        self,
        topic: &TopicEntry,
        partitions: u32,
    ) -> Result<BTreeMap<u32, Self>, BatchError> {
        let mut all: BTreeMap<u32, Self> = BTreeMap::new();
        for (job, letter) in self.jobs.into_iter().zip(self.letters) {
            // Keys matter only in a topic that has grown, so convert no other dead letters.
            let plain = if topic.grown { letter.dense()? } else { vec![] };
            let key = plain.iter().flat_map(Batch::records).find_map(|it| it.key);

            let failed = &job.dead_letter;
            let origin = failed.redriven_from.unwrap_or(failed.place).partition;
            let partition = partition_of_copy(topic, origin, key, partitions);
            all.entry(partition).or_default().push(job, letter);
        }
        Ok(all)
    }

    /// Returns the jobs, and one batch with their dead letters in the same order.
    pub(super) fn into_batch(self) -> Result<(Vec<DeadLetterJob>, Batch), BatchError> {
        if let [only] = self.letters.as_slice() {
            return Ok((self.jobs, only.clone()));
        }

        let mut builder = BatchBuilder::new();
        let mut forms: Vec<(Offset, KafkaForm)> = Vec::new();
        for letter in &self.letters {
            builder.append(&letter.plain()?);
            forms.extend(letter.kafka_forms(0..1)?);
        }

        let mut batch = builder.build(0, LeaderEpoch::default(), 0)?;
        if !forms.is_empty() {
            let forms: Vec<&KafkaForm> = forms.iter().map(|(_, form)| form).collect();
            batch = batch.in_kafka_form(&forms)?;
        }
        Ok((self.jobs, batch))
    }
}

/// Builds the dead letter for a failed record: a copy of the record, with headers that describe the
/// failure. Returns `None` if `entry` is a dead-letter topic and the record is already one of its
/// dead letters, unless that is an SQS queue with a dead-letter queue of its own.
pub(super) fn copy(
    dead_letter: &DeadLetter,
    entry: &TopicEntry,
    record: &Record<'_>,
    form: Option<&KafkaForm>,
    may_be_large: bool,
    warnings: &Cooldown,
) -> Option<Batch> {
    let topic = &entry.name;
    let headers: Map<String, Value> = serde_json::from_slice(record.headers).unwrap_or_default();

    // A record counts as a dead letter only in the dead-letter topic that its headers refer to. In
    // any other topic it is an ordinary job, even with dead-letter headers. A redriven job has them,
    // and a publisher may have copied them.
    let is_redriven = dead_letter.redriven_from.is_some();
    let is_letter = !is_redriven && is_dead_letter_in(&headers, topic);
    let is_message = sqs::group_of(entry).as_ref() == Some(&dead_letter.group);
    if is_letter && !(is_message && dead_letter.to.is_some()) {
        return None;
    }

    let mut added = history(dead_letter, topic);
    added.push((PUBLISHED_HEADER, Some(record.timestamp_ms.to_string())));
    // After a redrive, the handler must still tell this job from its first run.
    added.extend(
        dead_letter
            .replay
            .map(|id| (REPLAY_HEADER, Some(id.to_string()))),
    );
    if is_redriven {
        added.retain(|(name, _)| !ORIGIN_HEADERS.contains(name));
    }

    let origin = (is_message && (is_letter || is_redriven)).then(|| {
        let place = (dead_letter.place.partition, dead_letter.offset);
        let origin = Origin::of(topic, place, record.timestamp_ms, &headers);
        serde_json::to_string(&origin).expect("plain data")
    });
    added.push((ORIGIN_HEADER, origin));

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
        if warnings.start(&format!("too large {place}")) {
            tracing::warn!(%place, offset, "a dead letter was too large for its dead-letter headers to be added");
        }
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
        (TOPIC_ID_HEADER, Some(dead_letter.place.topic.0.to_string())),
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
        (COPY_HEADER, None),
    ]
}

/// Builds the dead letter for a job whose record was removed by compaction. The dead letter has a
/// null value and no key, and carries the original key in a header instead. If it had the original
/// key, republishing it would overwrite that key's newer value with an empty one.
pub(super) fn notice(
    dead_letter: &DeadLetter,
    topic: &TopicName,
    key: Option<String>,
) -> Option<Batch> {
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
