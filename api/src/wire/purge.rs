//! Bodies of the route that deletes a topic's records.

use crate::ids::Offset;
use serde::{Deserialize, Serialize};

/// The body of `POST /admin/topics/{name}/purge`. Without any field, it empties the topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PurgeRequest {
    /// Purge only this partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Delete only the records below this offset. Requires `partition` if the topic has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_offset: Option<u64>,
    /// Delete only the records that were appended before this time, in ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_ms: Option<i64>,
    /// Let `before_ms` refer to the timestamps that Kafka's clients see, which can be a producer's. The purge ends at the first later one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_created: bool,
}

impl PurgeRequest {
    /// Deletes all records.
    pub fn all() -> Self {
        Self::default()
    }

    /// Deletes the records below an offset.
    pub fn before_offset(offset: Offset) -> Self {
        Self {
            before_offset: Some(offset),
            ..Self::default()
        }
    }

    /// Deletes the records that were appended before a time, in milliseconds since the Unix epoch.
    pub fn before_ms(ms: i64) -> Self {
        Self {
            before_ms: Some(ms),
            ..Self::default()
        }
    }

    /// Limits the purge to one partition.
    #[must_use]
    pub fn in_partition(self, partition: u32) -> Self {
        Self {
            partition: Some(partition),
            ..self
        }
    }
}

/// The response to a purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Purged {
    /// The topic.
    pub topic: String,
    /// The partitions that were purged.
    pub partitions: Vec<PurgedPartition>,
}

impl Purged {
    /// Creates the response from the log start of each purged partition.
    pub fn new(topic: impl Into<String>, log_starts: &[(u32, Offset)]) -> Self {
        let partitions = log_starts
            .iter()
            .map(|&(partition, log_start)| PurgedPartition {
                partition,
                log_start,
            });
        Self {
            topic: topic.into(),
            partitions: partitions.collect(),
        }
    }
}

/// A partition after a purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PurgedPartition {
    /// The partition.
    pub partition: u32,
    /// The first offset that is not deleted.
    pub log_start: u64,
}
