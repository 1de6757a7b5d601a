//! Routes that read records: for a group or a consumer, by offset or time, or as a live stream.

mod history;
pub(crate) mod json;
pub(crate) mod key;
mod page;
pub(crate) mod poll;
pub(crate) mod records;
mod selected;
pub(crate) mod stream;
