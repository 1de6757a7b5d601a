//! Why a work queue holds back jobs that workers could process.

use serde::{Deserialize, Serialize};

/// Why a work queue holds back jobs. If several causes apply, one of them is reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Blocked {
    /// The cause.
    pub cause: BlockedBy,
    /// The first affected partition. Absent if the cause applies to the whole queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// An explanation for people.
    pub message: String,
}

impl Blocked {
    /// Describes a blocked queue.
    pub fn new(cause: BlockedBy, partition: Option<u32>, message: String) -> Self {
        Self {
            cause,
            partition,
            message,
        }
    }
}

/// What blocks a work queue. Later releases may add values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub enum BlockedBy {
    /// A partition has 10,000 jobs in flight or being dead-lettered, or no memory for more waiting jobs.
    OpenJobs,
    /// A partition has no memory for more records that wait for an earlier record with the same key.
    BlockedRecords,
    /// A partition cannot be read.
    PartitionUnreachable,
    /// The group's coordinator has no memory to look for more jobs.
    CoordinatorMemory,
    /// The queue has reached its setting `max_in_flight`.
    MaxInFlight,
    /// The queue has reached its setting `rate_limit`.
    RateLimit,
    /// A cause that this release does not know.
    #[serde(other)]
    Unknown,
}

impl BlockedBy {
    /// Returns the cause's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::OpenJobs => "open_jobs",
            Self::BlockedRecords => "blocked_records",
            Self::PartitionUnreachable => "partition_unreachable",
            Self::CoordinatorMemory => "coordinator_memory",
            Self::MaxInFlight => "max_in_flight",
            Self::RateLimit => "rate_limit",
            Self::Unknown => "unknown",
        }
    }

    /// Returns whether the cause is a limit that the queue's owner has set, and so is not a fault.
    pub fn is_setting(self) -> bool {
        matches!(self, Self::MaxInFlight | Self::RateLimit)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_cause_from_a_later_release_is_parsed() {
        let text = r#"{"cause": "something_new", "message": "why"}"#;
        let blocked: Blocked = serde_json::from_str(text).unwrap();
        assert_eq!(blocked.cause, BlockedBy::Unknown);
    }
}
