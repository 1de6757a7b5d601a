//! Work queue types: requests from workers, and *peeks*, the requests with which the coordinator
//! scans a partition for jobs.

pub mod dead_letters;
pub mod jobs;
mod lookback;
mod recipient;
mod settings;
pub mod warnings;

pub use lookback::Lookback;
pub use pubsub_api::work::{Condition, REPLAY_HEADER, WaitingFor, backoff};
pub use recipient::Recipient;
pub use settings::{Begin, DeadLetters, RateLimit, Settings, SettingsChange};

use super::redrive::{PendingLetters, redriven_partition};
use crate::access::Identity;
use crate::ids::{GroupId, LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use crate::record::{Batch, BatchError, KafkaForm, Record};
use crate::wire::work::Blocked;
use dead_letters::DeadLetterMode;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Identifies one delivery of one record. It is valid until the record is redelivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u32, Offset, u64)", into = "(u32, Offset, u64)")]
pub struct Receipt {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: Offset,
    /// The number of this delivery. Delivery numbers are unique within a group, across all its
    /// topics.
    pub delivery: u64,
}

impl From<(u32, Offset, u64)> for Receipt {
    fn from((partition, offset, delivery): (u32, Offset, u64)) -> Self {
        Self {
            partition,
            offset,
            delivery,
        }
    }
}

impl From<Receipt> for (u32, Offset, u64) {
    fn from(receipt: Receipt) -> Self {
        (receipt.partition, receipt.offset, receipt.delivery)
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.partition, self.offset, self.delivery)
    }
}

/// The error for a string that is not a valid receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("use the receipt that came with the record, such as 0:41:7")]
pub struct NoReceipt;

impl FromStr for Receipt {
    type Err = NoReceipt;

    fn from_str(text: &str) -> Result<Self, NoReceipt> {
        let mut parts = text.split(':');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (Some(partition), Some(offset), Some(delivery)) = (number(), number(), number()) else {
            return Err(NoReceipt);
        };
        match (u32::try_from(partition), parts.next()) {
            (Ok(partition), None) => Ok(Self {
                partition,
                offset,
                delivery,
            }),
            _ => Err(NoReceipt),
        }
    }
}

/// The outcomes of jobs that a worker took.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdicts {
    /// Acknowledged jobs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<Receipt>,
    /// Like `done`, but also valid after the job was redelivered, or has used up its attempts.
    /// Requires `Feature::SqsQueues`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub delete: Vec<Receipt>,
    /// Failed jobs to redeliver later.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retry: Vec<Receipt>,
    /// Permanently failed jobs to dead-letter immediately.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dead: Vec<Receipt>,
    /// Jobs that are still in progress, whose timeout is renewed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub renew: Vec<Receipt>,
    /// Jobs that never reached the worker. They are released, and the delivery does not count as an
    /// attempt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub back: Vec<Receipt>,
    /// Jobs to redeliver after `snooze_ms`, without counting an attempt. Requires
    /// `Feature::ExtendedJobControl`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub snooze: Vec<Receipt>,
    /// Jobs whose records are no longer in the log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<Receipt>,
    /// The failure reason for `retry` and `dead`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The delay for `retry`, in milliseconds. It replaces the exponential backoff.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Whether the jobs in `retry` failed because their worker left without an outcome.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_have_crashed: bool,
    /// The delay for `snooze`, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snooze_ms: Option<u64>,
    /// The new timeout for `renew`, in milliseconds. Requires `Feature::DeliveryTimeouts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_wait_ms: Option<u64>,
}

impl Verdicts {
    /// Returns the total number of receipts.
    pub fn count(&self) -> usize {
        [
            &self.done,
            &self.delete,
            &self.retry,
            &self.dead,
            &self.renew,
            &self.back,
            &self.snooze,
            &self.gone,
        ]
        .map(Vec::len)
        .iter()
        .sum()
    }
}

/// A worker's request to a coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkRequest {
    pub group: GroupId,
    pub topic: TopicId,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// The outcomes of jobs that the worker took earlier.
    #[serde(default)]
    pub verdicts: Verdicts,
    /// Set if the worker wants more jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take: Option<Take>,
}

/// A request for jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Take {
    /// The maximum number of jobs to deliver.
    pub records_max: u32,
    /// How long to wait for the first job, in milliseconds.
    pub wait_ms: u64,
    /// The timeout of these deliveries, in milliseconds, instead of the queue's. Requires
    /// `Feature::DeliveryTimeouts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_wait_ms: Option<u64>,
    /// The hash of the worker's name. Coordinators of 0.4.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<u64>,
    /// Set if an SQS client asks. Requires `Feature::Release0_6`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receive: Option<Receive>,
}

/// The part of a take that only SQS clients have. They get jobs that have timed out together with
/// others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receive {
    /// The time of the request, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Whether the response may have several jobs of one key, although the queue is ordered.
    pub takes_runs: bool,
    /// The hash of an id. A request with the same id gets the same deliveries again.
    pub attempt_id: Option<u64>,
}

/// A coordinator's response to a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worked {
    /// The delivered jobs, each with its attempt number.
    pub taken: Vec<(Receipt, u32)>,
    /// Receipts that are no longer valid, for example because their jobs were redelivered.
    pub refused: Vec<Receipt>,
    /// The reason why no job was delivered, if none was.
    pub waiting_for: Option<WaitingFor>,
    /// How long the worker has to acknowledge or renew the delivered jobs, in milliseconds.
    pub ack_wait_ms: u64,
    /// Whether no job was delivered because the group is paused. This is not a variant of
    /// [`WaitingFor`], because clients of earlier releases would fail to parse an unknown variant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// If no job was delivered, what holds back the queue's jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
    /// The partitions in which jobs have expired since the last report to a worker, and how many.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expired: Vec<(u32, u64)>,
    /// The topic that has the records of the jobs in redriven partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letter_topic: Option<TopicId>,
    /// In the response to a [`Receive`], when each job in `taken` was first received, in
    /// milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first_received_ms: Vec<u64>,
    /// The delivery number of each job in `taken` that belongs to a replay, with that replay's id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replays: Vec<(u64, u64)>,
    /// In a fair queue, how many keys take turns with long runs of consecutive records, as after bulk
    /// imports. Reading ahead must divide its cache among them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bulk_keys: Option<u32>,
}

/// The state of a group's work queue in one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkingOn {
    pub topic: TopicId,
    pub settings: Settings,
    /// The number of workers that are waiting for a job.
    pub waiting_workers: u64,
    /// The job counts of each partition. Those of redriven partitions are added to them.
    pub partitions: Vec<OpenRecords>,
    /// What holds back the queue's jobs, if anything does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
    /// `None` until they have been counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<PendingLetters>,
    /// The topic that has the records of the jobs in redriven partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letter_topic: Option<TopicId>,
}

impl WorkingOn {
    /// Returns the job counts of all partitions, added up.
    pub fn totals(&self) -> OpenRecords {
        let mut totals = OpenRecords::default();
        for partition in &self.partitions {
            totals += *partition;
        }
        totals
    }

    /// Returns whether any worker holds a job or is waiting for one.
    pub fn is_at_work(&self) -> bool {
        self.waiting_workers > 0 || self.partitions.iter().any(|open| open.out > 0)
    }
}

/// The job counts of one partition. `out`, `waiting` and `dying` count the open (delivered but
/// unfinished) jobs by state. The other fields count past events and track the queue's progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRecords {
    pub partition: u32,
    /// Jobs in flight.
    pub out: u64,
    /// Jobs waiting for a retry.
    pub waiting: u64,
    /// Jobs waiting to be dead-lettered.
    pub dying: u64,
    /// Jobs whose records were deleted from the log before the jobs finished. `expired`, `failed`,
    /// `silent` and `dead` restart at 0 when another broker becomes the coordinator.
    pub expired: u64,
    /// Jobs that were redelivered after a failure.
    pub failed: u64,
    /// Jobs that were redelivered after a worker timed out.
    pub silent: u64,
    /// Jobs that were dead-lettered.
    pub dead: u64,
    /// Records that the group's filter skipped. `filtered` and `skipped_dead_letters` are kept when
    /// another broker becomes the coordinator.
    #[serde(default)]
    pub filtered: u64,
    /// Records that were skipped because they are dead letters of other groups.
    #[serde(default)]
    pub skipped_dead_letters: u64,
    /// The number of finished offsets, including those finished out of order.
    #[serde(default)]
    pub finished: u64,
    /// If jobs were finished out of order, the offset after the highest finished job. Otherwise 0.
    #[serde(default)]
    pub finished_end: Offset,
    /// Redriven jobs that are not finished. They have no offsets in this partition.
    #[serde(default)]
    pub redriven: u64,
}

impl std::ops::AddAssign for OpenRecords {
    fn add_assign(&mut self, other: Self) {
        self.out += other.out;
        self.waiting += other.waiting;
        self.dying += other.dying;
        self.expired += other.expired;
        self.failed += other.failed;
        self.silent += other.silent;
        self.dead += other.dead;
        self.filtered += other.filtered;
        self.skipped_dead_letters += other.skipped_dead_letters;
        self.finished += other.finished;
        self.redriven += other.redriven;
    }
}

/// Returns a batch with a record as a job of `replay`, if there is one. Pass `form` for a Kafka
/// consumer.
///
/// # Errors
/// Fails if the record does not fit into a batch.
pub fn as_replayed(
    record: &Record<'_>,
    form: Option<&KafkaForm>,
    replay: Option<u64>,
) -> Result<Batch, BatchError> {
    let header = replay.map(|id| (REPLAY_HEADER, Some(id.to_string())));
    let job = record.copy(form, header.as_slice())?;
    Ok(job.placed(record.offset, LeaderEpoch::default(), record.timestamp_ms))
}

/// Returns the hash that identifies a record key. Every release must compute the same value.
pub fn hash_of_key(key: &[u8]) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, key)
}

/// A request to scan a partition's next records. The partition's leader responds with [`Found`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peek {
    /// The partition to scan.
    pub place: TopicPartition,
    /// The first offset to scan.
    pub from: Offset,
    /// The offset at which the scan may stop. Leaders of 0.4.0 read on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Offset>,
    /// How long to wait for a record, in milliseconds.
    pub wait_ms: u64,
    pub group: GroupId,
    /// The conditions that a record must match.
    pub filter: Vec<Condition>,
    /// Whether the group receives only its own dead letters, or also those of other groups.
    #[serde(default)]
    pub dead_letters: DeadLetterMode,
    /// The group's other topics whose dead letters go to the scanned topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead_letters_of: Vec<TopicName>,
    /// Whether no queue of the group dead-letters into the scanned topic. The group can only have
    /// come for other groups' dead letters then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_observer: bool,
    /// What the coordinator does with the result.
    #[serde(skip)]
    pub purpose: Purpose,
    /// The queue's topic, if `place` is in its dead-letter topic.
    #[serde(skip)]
    pub redriven_to: Option<TopicId>,
}

impl Peek {
    /// Returns the topic and the partition of the queue that has asked.
    pub fn queue(&self) -> TopicPartition {
        self.redriven_to.map_or(self.place, |topic| TopicPartition {
            topic,
            partition: redriven_partition(self.place.partition),
        })
    }
}

/// Why a coordinator reads a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// To find new jobs. The number identifies the scan and changes whenever the scan restarts, so
    /// that the coordinator can ignore results of an earlier scan.
    Scan(u64),
    /// To find where the partition ends, before a worker gets the jobs of a later topic. Checks are
    /// numbered in the order in which they begin.
    Check(u64),
    /// To check that the records of failed jobs are still in the partition's log.
    #[default]
    Probe,
    /// To check that the first unfinished offset has a record, while no worker causes a scan.
    Gap,
}

/// The result of scanning a partition's records for a work queue. This is the response to a `Peek`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The first offset of the log.
    pub log_start: Offset,
    /// All records before this offset were scanned.
    pub next: Offset,
    /// Whether the partition has more records to scan, starting at `next`.
    pub more: bool,
    /// The offsets of the matching records, each with a hash of its key if it has one.
    pub records: Vec<(Offset, Option<u64>)>,
    /// The publish times of all scanned records, including those that the filter rejected. Each
    /// entry is an offset and a timestamp in milliseconds since the Unix epoch. The timestamp
    /// applies to all records from that offset up to the next entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times: Vec<(Offset, u64)>,
    /// Ranges of records that the filter rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filtered: Vec<(Offset, Offset)>,
    /// The offset ranges of records that the scan skipped because they are dead letters of other
    /// groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_dead_letters: Vec<(Offset, Offset)>,
    /// The end of the partition's visible records, or 0 if it is not reported.
    #[serde(default)]
    pub end: Offset,
    /// The matching records that were redriven for the group from this same partition: the offset
    /// of each copy, and that of the job that failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<(Offset, Offset)>,
}

/// A job that must be copied to the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The group in which the job failed.
    pub group: GroupId,
    /// The queue's topic, and the job's partition.
    pub place: TopicPartition,
    /// The partition that has the job's record, if the job was redriven.
    pub redriven_from: Option<TopicPartition>,
    /// The number of the job's last delivery.
    pub delivery: u64,
    /// The offset of the job's record.
    pub offset: Offset,
    /// The number of times that the job was attempted.
    pub attempts: u32,
    /// The reason for the failure.
    pub reason: String,
    /// `true` if a worker reported a permanent failure, `false` if the coordinator gave up on the
    /// job.
    pub by_worker: bool,
    /// The dead-letter topic, or `None` for the default.
    pub to: Option<TopicName>,
    /// The principal whose grants authorize the write to the dead-letter topic. See
    /// [`Settings::dead_letter_principal`].
    pub principal: Option<Identity>,
    /// The offset of a newer record with the same key as the job's record. If compaction has
    /// removed the job's record, the key for the dead letter is read from this newer record.
    pub successor: Option<Offset>,
    /// The replay to which the job belongs.
    pub replay: Option<u64>,
}

/// The outcome of a dead-letter write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterOutcome {
    /// The dead letter is committed.
    Done,
    /// The job's record is no longer in the log.
    Gone,
    /// The write is not possible now, and must be retried.
    Later,
    /// No dead letter is written, because the job's record is itself a dead letter. The job is
    /// instead redelivered after the maximum backoff.
    Never,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_receipt_is_read_back(partition: u32, offset: u64, delivery: u64) {
            let receipt = Receipt { partition, offset, delivery };
            prop_assert_eq!(receipt.to_string().parse(), Ok(receipt));
            prop_assert_eq!(serde_json::from_str::<Receipt>(&serde_json::to_string(&receipt).unwrap()).unwrap(), receipt);
        }

        #[test]
        fn any_other_text_is_refused(text in "[0-9:-]{0,9}") {
            let parts: Vec<_> = text.split(':').collect();
            let fits = parts.len() == 3 && parts.iter().all(|part| part.parse::<u64>().is_ok());
            prop_assert_eq!(text.parse::<Receipt>().is_ok(), fits);
        }
    }

    #[test]
    fn a_condition_means_the_whole_text_or_its_beginning() {
        let condition = |equals: Option<&str>, prefix: Option<&str>| Condition {
            header: None,
            equals: equals.map(str::to_owned),
            prefix: prefix.map(str::to_owned),
        };
        for (condition, text, fits) in [
            (condition(Some("ab"), None), Some("ab"), true),
            (condition(Some("ab"), None), Some("abc"), false),
            (condition(None, Some("ab")), Some("abc"), true),
            (condition(None, Some("ab")), Some("a"), false),
            (condition(None, Some("")), None, false),
        ] {
            assert_eq!(
                condition.fits(text.map(str::as_bytes)),
                fits,
                "{condition:?} {text:?}"
            );
        }
    }
}
