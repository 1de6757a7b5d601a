//! How the bytes of a record are interpreted. Batches and request fingerprints both depend on it.

use serde::{Deserialize, Serialize};

/// How to interpret a record's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// No value: a tombstone in a compacted topic.
    None,
    /// The text of one JSON value.
    Json,
    /// Any bytes.
    Bytes,
}

/// The properties of a record that are visible to Kafka clients, but are lost when the record is
/// converted to Pubsub's own format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct KafkaForm {
    /// The producer's timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// Whether the Kafka record's value is raw text that the conversion turned into a JSON string.
    /// Converting the record back then removes the quotes and escapes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub text: bool,
    /// Whether the Kafka record's value is the four bytes `null`, rather than a null (missing)
    /// value. Both become JSON `null` when the record is converted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub json_null: bool,
    /// The header names in order, including repetitions. Headers that are not listed here come
    /// last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub header_order: Vec<String>,
}
