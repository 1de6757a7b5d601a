//! The body of a read with `last`.

use super::client::ReadRecord;
use serde::{Deserialize, Serialize};

/// The newest records that match a filter, or those before an earlier page.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct History {
    /// The topic.
    pub topic: String,
    /// The records, oldest first. There can be fewer than requested although older ones exist.
    pub records: Vec<ReadRecord>,
    /// Send this as `before` to get older records. Absent once the start of the topic is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<String>,
    /// In the newest page: the event id with which a stream continues after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_event_id: Option<String>,
}
