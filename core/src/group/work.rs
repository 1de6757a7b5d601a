//! Records that a group's workers take one by one: what they ask for, and how the coordinator finds records.

pub mod backoff;
pub mod dead_letters;
pub mod jobs;
mod settings;

pub use settings::{Begin, DeadLetters, Settings, SettingsChange};

use crate::access::Identity;
use crate::ids::{GroupId, Offset, TopicId, TopicName, TopicPartition};
use dead_letters::DeadLetterMode;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// One handing out of one record. It holds until the record is handed out again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u32, Offset, u64)", into = "(u32, Offset, u64)")]
pub struct Receipt {
    /// The record's partition.
    pub partition: u32,
    /// Its offset.
    pub offset: Offset,
    /// Number of the delivery. A group never gets the same number twice, in any topic.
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

/// A text is no receipt.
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

/// What became of records that a worker took.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdicts {
    /// Finished for good.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<Receipt>,
    /// Failed: to be handed out again later.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retry: Vec<Receipt>,
    /// Hopeless: to be set aside at once.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dead: Vec<Receipt>,
    /// Still worked on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub renew: Vec<Receipt>,
    /// Never reached the worker: as if they had not been handed out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub back: Vec<Receipt>,
    /// Not in the log any more.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<Receipt>,
    /// Why, for `retry` and `dead`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// For `retry`: how long to wait, instead of longer each time, ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

impl Verdicts {
    /// Returns how many records they are about.
    pub fn count(&self) -> usize {
        [
            &self.done,
            &self.retry,
            &self.dead,
            &self.renew,
            &self.back,
            &self.gone,
        ]
        .map(Vec::len)
        .iter()
        .sum()
    }
}

/// What a worker asks a coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkRequest {
    /// For whom.
    pub group: GroupId,
    /// Of which topic.
    pub topic: TopicId,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// What became of records that it took before.
    #[serde(default)]
    pub verdicts: Verdicts,
    /// Whether it wants more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take: Option<Take>,
}

/// How many records a worker wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Take {
    /// At most.
    pub records_max: u32,
    /// How long to wait for the first, ms.
    pub wait_ms: u64,
}

/// What a coordinator answers a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worked {
    /// Records handed out, each with the number of the try.
    pub taken: Vec<(Receipt, u32)>,
    /// Receipts whose records were handed out again, or set aside, since.
    pub refused: Vec<Receipt>,
    /// What there is to wait for, if nothing was handed out.
    pub waiting_for: Option<WaitingFor>,
    /// How long a worker that asked for records may be silent about them, ms.
    pub ack_wait_ms: u64,
    /// Whether nothing was handed out because the group is paused. Released clients could not parse another [`WaitingFor`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// Why no records were delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum WaitingFor {
    /// Nothing is left to be worked on.
    Records,
    /// What is left is with workers.
    Workers,
    /// A partition could not be read to its end in time: it has no leader, or a filter passes over many records.
    Unknown,
    /// Failed records are to be tried again later.
    Retries,
    /// The next records have keys of which an earlier one is not finished.
    Keys,
    /// As many records as a group may have are handed out or wait to be tried again.
    OpenLimit,
}

/// A condition on a record's key or on one of its headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Condition {
    /// The header to test. If omitted, the key is tested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// Matches exactly this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub equals: Option<String>,
    /// Matches text that starts with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

impl Condition {
    /// Returns whether a text, or none, is what is wanted.
    pub fn fits(&self, text: Option<&[u8]>) -> bool {
        let Some(text) = text else { return false };
        self.equals
            .as_ref()
            .is_none_or(|whole| whole.as_bytes() == text)
            && self
                .prefix
                .as_ref()
                .is_none_or(|beginning| text.starts_with(beginning.as_bytes()))
    }
}

/// How far a group is with the single records of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkingOn {
    /// Which topic.
    pub topic: TopicId,
    /// How it works on it.
    pub settings: Settings,
    /// Workers that wait for a record.
    pub waiting_workers: u64,
    /// Where records are open.
    pub partitions: Vec<OpenRecords>,
}

impl WorkingOn {
    /// Whether any worker has a record or waits for one.
    pub fn is_at_work(&self) -> bool {
        self.waiting_workers > 0 || self.partitions.iter().any(|open| open.out > 0)
    }
}

/// Records of one partition that are neither free nor finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRecords {
    /// Which partition.
    pub partition: u32,
    /// With workers.
    pub out: u64,
    /// Waiting to be tried again.
    pub waiting: u64,
    /// To be set aside.
    pub dying: u64,
    /// That the log lost before they were finished; this and all below since this coordinator began.
    pub expired: u64,
    /// Handed out again because they had failed.
    pub failed: u64,
    /// Handed out again because their worker fell silent.
    pub silent: u64,
    /// Set aside.
    pub dead: u64,
    /// Skipped by the group's filter. This count and the next survive a change of coordinator.
    #[serde(default)]
    pub filtered: u64,
    /// Skipped because they are dead letters of other groups.
    #[serde(default)]
    pub skipped_dead_letters: u64,
    /// Offsets that need no more work, in whichever order they were finished. A coordinator of 0.2.0 reports 0.
    #[serde(default)]
    pub finished: u64,
    /// The offset after the highest of them, if a lower one is unfinished; else 0.
    #[serde(default)]
    pub finished_end: Offset,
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
    }
}

/// Returns what tells keys from each other; every release computes the same.
pub fn hash_of_key(key: &[u8]) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, key)
}

/// A look at a partition's next records, answered by its leader with [`Found`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peek {
    /// Where.
    pub place: TopicPartition,
    /// From this offset on.
    pub from: Offset,
    /// How long to wait for a record, ms.
    pub wait_ms: u64,
    /// For which group.
    pub group: GroupId,
    /// Which records it wants.
    pub filter: Vec<Condition>,
    /// Whose dead letters it wants.
    #[serde(default)]
    pub dead_letters: DeadLetterMode,
    /// Topics for which the group has named this one as the dead-letter topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead_letters_of: Vec<TopicName>,
    /// What the coordinator does with the result.
    #[serde(skip)]
    pub purpose: Purpose,
}

/// Why a coordinator reads a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// To find new jobs. The number counts restarts of the scan, so that a late result is recognized.
    Scan(u64),
    /// To check that failed jobs are still in the log.
    #[default]
    Probe,
}

/// What was found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Where the log starts.
    pub log_start: Offset,
    /// Everything before this was looked at.
    pub next: Offset,
    /// Whether there was more.
    pub more: bool,
    /// Offsets of what is wanted, with a hash of the key if the record has one.
    pub records: Vec<(Offset, Option<u64>)>,
    /// When the scanned records were published, wanted or not: an offset, and the time from there on, ms since 1970.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times: Vec<(Offset, u64)>,
    /// Ranges of records that the filter rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filtered: Vec<(Offset, Offset)>,
    /// Ranges of dead letters of other groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_dead_letters: Vec<(Offset, Offset)>,
}

/// A record that is to be set aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Whose.
    pub group: GroupId,
    /// Where it is.
    pub place: TopicPartition,
    /// The last handing out.
    pub delivery: u64,
    /// Which record.
    pub offset: Offset,
    /// How often it was tried.
    pub attempts: u32,
    /// Why it is given up.
    pub reason: String,
    /// Whether a worker said so, and it did not just fail too often.
    pub by_worker: bool,
    /// Where it goes, unless the usual way.
    pub to: Option<TopicName>,
    /// See [`Settings::dead_letter_principal`].
    pub principal: Option<Identity>,
    /// A newer record with the same key, which still has the key if compaction has removed this one.
    pub successor: Option<Offset>,
}

/// How setting a record aside ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterOutcome {
    /// Its copy is committed.
    Done,
    /// It is not in the log any more.
    Gone,
    /// Not now: to be tried again.
    Later,
    /// It is a dead letter already: to be handed out again.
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
