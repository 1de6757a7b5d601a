//! Mirroring: the modes of a topic, and which writes each mode accepts.
//!
//! A *mirror* is a read-only copy of a topic in another cluster, with the same offsets. A *worker*
//! (`pubsub mirror run`) fills it. Every worker claims a new *generation* of the topic and names it
//! in each write, so that the writes of earlier workers are rejected.

pub mod comparison;
pub mod delayed;
pub mod described;
pub mod unread;
pub mod wire;

use crate::ids::{Offset, TopicId};
use serde::{Deserialize, Serialize};

/// The maximum length of the problem that a worker reports, in bytes. It is stored in the image.
pub const PROBLEM_BYTES_MAX: usize = 400;

/// The age of a mirror's last complete snapshot from which health has a warning, in milliseconds.
const STALE_MS: u64 = 120_000;

/// A mirror whose snapshot is younger than this many milliseconds does not count as behind.
/// Otherwise a very short `delete.retention.ms` would be exceeded between any two snapshots.
pub const BEHIND_MS_MIN: i64 = 30_000;

/// What a mirror reports once it has fallen too far behind a compacted source, or the reverse.
pub const MISSED_TOMBSTONES: &str = "it may keep deleted keys, because it may have fallen behind by \
    more than delete.retention.ms, or its source may keep some from its own time as a mirror";

/// The remedy for [`MISSED_TOMBSTONES`]. It would destroy a promoted topic, so promotions omit it.
const COPY_AGAIN: &str = "If the source's topic has mirror.may_differ, the mirror may be the only \
    correct copy, so compare the keys of both first. To copy the source again, delete the mirror";

/// The generation of a *reserved* topic: an ordinary one that a worker has frozen, to find out whether
/// it is empty and can become a mirror. Other frozen topics were freezing first, so theirs is greater.
pub const RESERVED_GENERATION: u64 = 1;

/// Returns a stamp of a cluster's modes and generations, which changes with every promotion.
pub fn promotion_stamp(topics: impl Iterator<Item = (Mode, u64)>) -> u64 {
    let writable = topics.filter(|(mode, _)| *mode == Mode::Writable);
    writable.fold(0, |sum, (_, generation)| sum.wrapping_add(generation))
}

/// Who may change a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Every authorized client.
    #[default]
    Writable,
    /// Offsets, queues and delayed records cannot change. Records are still accepted, so that the
    /// deliveries and dead letters in flight can finish.
    Freezing,
    /// Nothing changes, except that open transactions end.
    Frozen,
    /// Only the worker with the current generation.
    Mirror,
}

impl Mode {
    /// Returns the name that JSON uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Writable => "writable",
            Self::Freezing => "freezing",
            Self::Frozen => "frozen",
            Self::Mirror => "mirror",
        }
    }
}

/// Identifies a topic in any cluster. The ids are text, because the cluster may be Apache Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub cluster_id: String,
    pub topic_id: String,
}

impl Origin {
    /// Returns the topic's id, unless the cluster is Kafka, whose own id is no UUID.
    pub fn pubsub_topic(&self) -> Option<TopicId> {
        self.cluster_id.parse::<uuid::Uuid>().ok()?;
        self.topic_id.parse().ok().map(TopicId)
    }
}

/// The part of a promoted mirror's logs that its source has too. A reader's position in the source
/// is valid up to there. Later offsets belong to different records in the two topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    pub source: TopicId,
    /// Each partition's end at the promotion, or 0 if it was unavailable.
    pub ends: Vec<Offset>,
}

/// The frozen topic that a planned promotion copied completely. As long as it keeps this
/// generation, its log is a prefix of the promoted topic's, and it can become the mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub origin: Origin,
    pub generation: u64,
}

/// A mirror's source, and what its workers have reported. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Following {
    pub source: Origin,
    /// When the topic became a mirror.
    pub since_ms: i64,
    /// When a worker last claimed the topic or reported.
    pub reported_ms: i64,
    /// When a worker last read the source's log ends.
    pub contact_ms: i64,
    /// When the last complete snapshot was taken.
    pub snapshot_ms: Option<i64>,
    pub lag_records: u64,
    pub expired_records: u64,
    pub problem: Option<String>,
    /// Whether one of the two topics may have removed tombstones before the other copied them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_lack_tombstones: bool,
}

/// The part of a topic's metadata that concerns mirroring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirroring {
    pub mode: Mode,
    /// Grows when a worker claims the topic, and when the mode changes.
    pub generation: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
    /// Each partition's log end at a planned promotion, if the source was Kafka. That cannot be
    /// frozen, so it is no predecessor, and may get records that this topic lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copied_ends: Vec<Offset>,
    /// Set by a promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<Box<Inherited>>,
    /// When a frozen topic was frozen, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frozen_ms: Option<i64>,
    /// Kept after a promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub following: Option<Box<Following>>,
}

impl Mirroring {
    /// Returns whether the topic was never frozen or a mirror.
    pub fn is_unused(&self) -> bool {
        self.generation == 0
    }

    /// See [`RESERVED_GENERATION`].
    pub fn is_reserved(&self) -> bool {
        self.mode == Mode::Frozen && self.generation == RESERVED_GENERATION
    }

    /// Returns whether a writer may append records. `generation` is that of a mirror's worker, or
    /// `None` for every other writer.
    pub fn accepts_records(&self, generation: Option<u64>) -> bool {
        match self.mode {
            Mode::Writable | Mode::Freezing => generation.is_none(),
            Mode::Frozen => false,
            Mode::Mirror => generation == Some(self.generation),
        }
    }

    /// Like [`Self::accepts_records`], for committed offsets, queues, delayed records and purges.
    pub fn accepts_state(&self, generation: Option<u64>) -> bool {
        self.mode != Mode::Freezing && self.accepts_records(generation)
    }

    /// Returns an estimate of the size as JSON, in bytes.
    pub fn bytes(&self) -> usize {
        let problem = self.following.as_ref().and_then(|it| it.problem.as_ref());
        let fixed = if self.is_unused() { 0 } else { 500 };
        let inherited = self
            .inherited
            .as_ref()
            .map_or(0, |it| 80 + 12 * it.ends.len());
        fixed + problem.map_or(0, String::len) + 12 * self.copied_ends.len() + inherited
    }

    /// Returns the state as the API shows it at the time `now_ms`.
    pub fn status(&self, now_ms: i64) -> Status {
        let age = |then_ms: i64| u64::try_from(now_ms.saturating_sub(then_ms)).unwrap_or(0);
        let following = self.following.as_deref();

        let progress = following
            .filter(|_| self.mode == Mode::Mirror)
            .map(|it| CopyStatus {
                has_snapshot: it.snapshot_ms.is_some(),
                snapshot_age_ms: age(it.snapshot_ms.unwrap_or(it.since_ms)),
                contact_age_ms: age(it.contact_ms),
                report_age_ms: age(it.reported_ms),
                lag_records: it.lag_records,
                expired_records: it.expired_records,
                problem: it
                    .problem
                    .clone()
                    .or_else(|| it.may_lack_tombstones.then(tombstone_problem)),
                may_lack_tombstones: it.may_lack_tombstones,
            });
        Status {
            mode: self.mode,
            generation: self.generation,
            source: following.map(|it| it.source.clone()),
            predecessor: self.predecessor.clone(),
            copy: progress,
            may_differ: self.mode != Mode::Mirror
                && following.is_some_and(|it| it.may_lack_tombstones),
        }
    }
}

/// A topic's mode, as the API shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub mode: Mode,
    pub generation: u64,
    /// The topic that this one mirrors, or mirrored before its promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Origin>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
    /// Present for a mirror.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyStatus>,
    /// Whether the topic had [`CopyStatus::may_lack_tombstones`] when it was promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_differ: bool,
}

impl Status {
    /// See [`RESERVED_GENERATION`].
    pub fn is_reserved(&self) -> bool {
        self.mode == Mode::Frozen && self.generation == RESERVED_GENERATION
    }
}

/// How current a mirror is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    pub has_snapshot: bool,
    /// The mirror has everything that the source had this long ago. Before the first snapshot, it
    /// is the age of the mirror.
    pub snapshot_age_ms: u64,
    /// The time since a worker last read the source's log ends.
    pub contact_age_ms: u64,
    /// The time since a worker last reported.
    pub report_age_ms: u64,
    /// The offsets that were not copied yet at the last contact.
    pub lag_records: u64,
    /// The offsets that the source deleted before they were copied.
    pub expired_records: u64,
    /// Why copying fails or has stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// See [`Following::may_lack_tombstones`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_lack_tombstones: bool,
}

impl CopyStatus {
    /// Returns the lag, unless the worker's last report had none.
    pub fn known_lag(&self) -> Option<u64> {
        (self.contact_age_ms <= self.report_age_ms).then_some(self.lag_records)
    }
}

impl CopyStatus {
    /// Returns a warning for the cluster's health, if the mirror needs attention.
    pub fn warning(&self, topic: &str) -> Option<String> {
        if self.snapshot_age_ms >= STALE_MS {
            let cause = match &self.problem {
                _ if self.report_age_ms >= STALE_MS => "no worker reports",
                Some(problem) => problem.as_str(),
                None => "it is catching up",
            };
            let seconds = self.snapshot_age_ms / 1_000;
            return Some(format!(
                "mirror {topic} has had no complete snapshot for {seconds} s: {cause}"
            ));
        }

        if self.may_lack_tombstones {
            return Some(format!("mirror {topic}: {}", tombstone_problem()));
        }

        let expired = self.expired_records;
        (expired > 0).then(|| {
            format!("mirror {topic} lacks {expired} record(s) that expired before they were copied")
        })
    }
}

fn tombstone_problem() -> String {
    format!("{MISSED_TOMBSTONES}. {COPY_AGAIN}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(mode: Mode) -> Mirroring {
        Mirroring {
            mode,
            generation: 7,
            ..Mirroring::default()
        }
    }

    #[test]
    fn only_a_mirror_accepts_a_worker_and_only_the_current_one() {
        for mode in [Mode::Writable, Mode::Freezing, Mode::Frozen, Mode::Mirror] {
            assert_eq!(topic(mode).accepts_records(Some(7)), mode == Mode::Mirror);
            assert_eq!(topic(mode).accepts_state(Some(7)), mode == Mode::Mirror);
            assert!(!topic(mode).accepts_records(Some(6)));
        }
    }

    #[test]
    fn freezing_stops_consumers_before_producers() {
        let accepts = |mode| {
            let topic = topic(mode);
            (topic.accepts_records(None), topic.accepts_state(None))
        };

        assert_eq!(accepts(Mode::Writable), (true, true));
        assert_eq!(accepts(Mode::Freezing), (true, false));
        assert_eq!(accepts(Mode::Frozen), (false, false));
        assert_eq!(accepts(Mode::Mirror), (false, false));
    }
}
