//! Recognizing a queue's dead letters among the records of a topic, and delivering them as jobs.

use super::Candidate;
use crate::control::image::TopicEntry;
use crate::group::work::dead_letters::{
    ATTEMPTS_HEADER, COMPACTED_HEADER, COPY_HEADER, DESTINATION_HEADER, GROUP_HEADER, ID_HEADER,
    OFFSET_HEADER, PARTITION_HEADER, PUBLISHED_HEADER, REASON_HEADER, TOPIC_HEADER,
    TOPIC_ID_HEADER,
};
use crate::group::work::hash_of_key;
use crate::ids::{GroupId, LeaderEpoch, Offset, TopicName};
use crate::limits::{KEY_AND_HEADERS_BYTES_MAX, WORK_REASON_BYTES_MAX};
use crate::record::{
    Batch, BatchBuilder, BatchError, KafkaForm, Record, ValueKind, check_record_size,
};
use serde_json::{Map, Value};

/// The headers that a broker adds to a dead letter or its job. They do not count toward a topic's
/// record size limit.
pub const ADDED_HEADERS: [&str; 11] = [
    GROUP_HEADER,
    TOPIC_HEADER,
    PARTITION_HEADER,
    OFFSET_HEADER,
    ATTEMPTS_HEADER,
    REASON_HEADER,
    PUBLISHED_HEADER,
    DESTINATION_HEADER,
    ID_HEADER,
    TOPIC_ID_HEADER,
    COPY_HEADER,
];

/// A record in a dead-letter topic, holding a copy of a failed job. The job came from the group and
/// topic that were passed to `Letter::of`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Letter {
    /// The reason for the job's last failure.
    pub reason: String,
    /// The number of times that the job was attempted before it was dead-lettered.
    pub attempts: u32,
    /// A batch that holds a copy of only this record. The record is copied so that the larger
    /// buffer from which it was read can be freed.
    batch: Batch,
    job: u64,
    origin: (u32, Offset),
    is_notice: bool,
}

/// Returns the group and topic, the partition and the offset of a dead letter's job.
fn source_of(headers: &Map<String, Value>) -> Option<((&str, &str), u32, Offset)> {
    let text = |name: &str| headers.get(name).and_then(Value::as_str);
    Some((
        (text(GROUP_HEADER)?, text(TOPIC_HEADER)?),
        text(PARTITION_HEADER)?.parse().ok()?,
        text(OFFSET_HEADER)?.parse().ok()?,
    ))
}

/// Returns the group and topic for which [`Letter::of`] accepts a record, if any.
pub fn queue_of(record: &Record<'_>) -> Option<(String, String)> {
    let headers = serde_json::from_slice(record.headers).ok()?;
    let ((group, topic), ..) = source_of(&headers)?;
    Some((group.to_owned(), topic.to_owned()))
}

impl Letter {
    /// Parses a record as a dead letter. Returns `None` unless its headers name this group, this
    /// topic, and a source partition and offset.
    pub fn of(record: &Record<'_>, group: &GroupId, topic: &TopicName) -> Option<Self> {
        let headers: Map<String, Value> = serde_json::from_slice(record.headers).ok()?;
        let text = |name: &str| headers.get(name).and_then(Value::as_str);
        let (queue, source_partition, source_offset) = source_of(&headers)?;
        if queue != (group.as_str(), topic.as_str()) {
            return None;
        }
        let published = text(PUBLISHED_HEADER).unwrap_or_default();
        let id = text(ID_HEADER).unwrap_or_default();
        let reason = text(REASON_HEADER).unwrap_or_default();
        let mut batch = BatchBuilder::new();
        batch.push(record.key, record.headers, record.kind, record.value);
        Some(Self {
            reason: reason[..reason.floor_char_boundary(WORK_REASON_BYTES_MAX)].to_owned(),
            attempts: text(ATTEMPTS_HEADER)
                .and_then(|attempts| attempts.parse().ok())
                .unwrap_or_default(),
            batch: batch
                .build(record.offset, LeaderEpoch::default(), record.timestamp_ms)
                .ok()?,
            job: hash_of_key(
                format!("{source_partition}/{source_offset}/{published}/{id}").as_bytes(),
            ),
            origin: (source_partition, source_offset),
            is_notice: headers.contains_key(COMPACTED_HEADER),
        })
    }

    /// Returns the offset in the dead-letter topic.
    pub fn offset(&self) -> Offset {
        self.batch.base_offset()
    }

    /// Returns the partition and the offset at which the headers say that the job was published.
    pub fn origin(&self) -> (u32, Offset) {
        self.origin
    }

    /// Returns whether this dead letter has the key and the value of `original`.
    pub fn is_copy_of(&self, original: &Record<'_>) -> bool {
        let own = self.record();
        own.key == original.key && own.value_bytes() == original.value_bytes()
    }

    /// Returns the size of the record in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.batch.bytes().len()
    }

    /// Returns the dead letter's record.
    pub fn record(&self) -> Record<'_> {
        self.batch
            .records()
            .next()
            .expect("the batch was built from one record")
    }

    /// Returns this dead letter's entry for a plan that redrives it to a queue of `topic`.
    ///
    /// # Errors
    /// Returns a message for the client if the dead letter cannot be redriven.
    pub fn candidate(&self, topic: &TopicEntry) -> Result<Candidate, String> {
        if self.is_notice {
            return Err(
                "compaction removed the job's record, so this dead letter has no key or value"
                    .to_owned(),
            );
        }
        let too_large = || {
            format!(
                "the record is too large for topic {}: raise its max_record_bytes",
                topic.name
            )
        };
        let most = topic.config.record_bytes_max();
        if self.bytes() > most.min(KEY_AND_HEADERS_BYTES_MAX) {
            let (bytes, beside) = self.published_size().map_err(|_| too_large())?;
            // The attributes of an SQS message can exceed the limit on headers.
            let beside = if topic.config.sqs.is_some() {
                0
            } else {
                beside
            };
            check_record_size(&topic.name, most, bytes, beside)?;
        }

        Ok(Candidate {
            offset: self.offset(),
            job: self.job,
        })
    }

    /// Returns two sizes in bytes. The first is the original record's size, counted in the same way
    /// as for a publish. The second is the size of only its key and headers.
    fn published_size(&self) -> Result<(usize, usize), BatchError> {
        let record = self.record();
        let bare = Record {
            kind: ValueKind::None,
            value: &[],
            ..record
        };
        let bare = bare.copy(None, &ADDED_HEADERS.map(|name| (name, None)))?;
        let beside: usize = bare
            .records()
            .map(|it| it.key.map_or(0, <[u8]>::len) + it.headers.len())
            .sum();
        // When a string value is published, its JSON quotes and escapes do not count toward its
        // size.
        let is_text = record.kind == ValueKind::Json;
        let text = is_text
            .then(|| serde_json::from_slice::<String>(record.value).ok())
            .flatten();
        Ok((
            beside + text.map_or(record.value.len(), |text| text.len()),
            beside,
        ))
    }
}

/// Returns a dead letter as its queue delivers it after a redrive, in a batch that starts at
/// `offset`. Pass `form` for a Kafka consumer.
///
/// The job gets a mark that is never valid. Without one, other queues would skip a record that a
/// worker publishes with the job's headers (W4).
///
/// # Errors
/// Fails if the record does not fit into a batch.
pub fn as_job(
    letter: &Record<'_>,
    form: Option<&KafkaForm>,
    offset: Offset,
) -> Result<Batch, BatchError> {
    let job = letter.copy(form, &[(COPY_HEADER, Some("redriven".to_owned()))])?;
    Ok(job.placed(offset, LeaderEpoch::default(), letter.timestamp_ms))
}
