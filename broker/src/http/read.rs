//! Routes that read records: for a group or a consumer, by offset or time, or as a live stream.

pub(crate) mod json;
pub(crate) mod key;
pub(crate) mod poll;
pub(crate) mod records;
pub(crate) mod stream;
