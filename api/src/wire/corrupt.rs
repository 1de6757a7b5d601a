//! The response to a request that reports or discards corrupt data.

use serde::{Deserialize, Serialize};

/// The corrupt data that a broker had before the request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CorruptData {
    /// The size of its `corrupt-TIME/` directories.
    pub file_bytes: u64,
    /// Why those directories cannot be deleted now, if they cannot.
    pub files_needed: Option<String>,
    /// The ranges of internal topics that no replica can read.
    pub lost: Vec<LostRange>,
}

/// Offsets of which no replica has an intact copy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LostRange {
    /// `__groups` or `__later`.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The first offset.
    pub start: u64,
    /// The offset after the last one.
    pub end: u64,
}
