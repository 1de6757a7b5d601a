//! What a reader is told when it may have missed records.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Records that a reader may have missed: the data of a stream's `gap` event, or an element of `gaps`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Gap {
    /// The topic. It is null if a selector has lost a topic whose name is no longer known.
    pub topic: Option<String>,
    /// The partition, if the gap is in one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The cause.
    pub reason: GapReason,
    /// How many offsets were missed, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
}

/// Why a reader may have missed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum GapReason {
    /// Retention or a purge has deleted offsets that the reader had not reached.
    Deleted,
    /// Tombstones that the reader had not reached may have expired.
    Compacted,
    /// The log may have lost records that the reader had passed.
    Truncated,
    /// The topic was recreated or restored, or a selector has lost it.
    Replaced,
    /// The end of a partition was found only after the stream had started there.
    LateStart,
    /// A reason of a later release.
    #[serde(other)]
    Other,
}

impl Gap {
    /// Returns a gap of unknown size.
    pub fn new(topic: Option<String>, reason: GapReason) -> Self {
        Self {
            topic,
            partition: None,
            reason,
            missed: None,
        }
    }

    /// Returns the gap of a reader that retention or a purge has passed by `missed` offsets.
    pub fn deleted(topic: impl Into<String>, partition: u32, missed: u64) -> Self {
        Self {
            partition: Some(partition),
            missed: Some(missed),
            ..Self::new(Some(topic.into()), GapReason::Deleted)
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.missed {
            Some(missed) => write!(f, "missed {missed} offset(s)")?,
            None => f.write_str("may have missed records")?,
        }
        if let Some(topic) = &self.topic {
            write!(f, " of {topic}")?;
        }
        if let Some(partition) = self.partition {
            write!(f, "/{partition}")?;
        }
        f.write_str(match self.reason {
            GapReason::Deleted => ": retention or a purge deleted them first",
            GapReason::Compacted => ": tombstones may have expired",
            GapReason::Truncated => ": the log was restored, or lost its end",
            GapReason::Replaced => ": a topic was deleted, recreated or restored",
            GapReason::LateStart => ": a partition was unavailable at the start",
            GapReason::Other => "",
        })
    }
}
