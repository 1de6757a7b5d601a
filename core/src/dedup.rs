//! Deduplication by idempotency key.

pub mod witnesses;

pub use pubsub_api::dedup::*;
