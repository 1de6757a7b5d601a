//! The work queue types that appear in HTTP request and response bodies.

pub mod backoff;

use crate::ids::Offset;
use serde::{Deserialize, Serialize};

/// The header that a job has while it is replayed. Its value is the same in every attempt, and
/// differs between replays.
pub const REPLAY_HEADER: &str = "replay-id";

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
    /// Returns whether `text`, a record's key or header value, matches the condition. `None` never
    /// matches.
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

/// Whose dead letters a group receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum DeadLetterMode {
    /// Only its own. Those of other groups are skipped and counted.
    #[default]
    Own,
    /// Those of every group.
    All,
}

impl DeadLetterMode {
    /// Returns whether this is `Own`, the default mode, in which a group skips the dead letters of
    /// other groups.
    pub fn is_own(&self) -> bool {
        *self == Self::Own
    }
}

/// What an open job is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum JobState {
    /// A worker has it.
    InFlight,
    /// It waits for its next attempt.
    Waiting,
    /// It is being copied to the dead-letter topic.
    DeadLettering,
}

impl JobState {
    /// All job states.
    pub const ALL: [Self; 3] = [Self::InFlight, Self::Waiting, Self::DeadLettering];

    /// Returns the state's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InFlight => "in_flight",
            Self::Waiting => "waiting",
            Self::DeadLettering => "dead_lettering",
        }
    }
}

/// Identifies a job within its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobId {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
}

impl JobId {
    /// Creates the id of the job for the record at this partition and offset.
    pub fn new(partition: u32, offset: Offset) -> Self {
        Self { partition, offset }
    }

    /// Parses `PARTITION:OFFSET`.
    pub fn parse(text: &str) -> Option<Self> {
        let (partition, offset) = text.split_once(':')?;
        Some(Self::new(partition.parse().ok()?, offset.parse().ok()?))
    }
}

impl std::fmt::Display for JobId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.partition, self.offset)
    }
}
