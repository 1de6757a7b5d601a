//! The rules of Pubsub: its state machines, and the messages that brokers exchange.
//!
//! Nothing here performs IO, reads a clock or is asynchronous. Every state machine is a step
//! function `(state, now, input) -> actions`. Time enters as milliseconds, randomness as a seed at
//! construction, and storage as actions whose completion comes back as an input. The broker, the
//! simulator and the tests run the same state machines.

pub mod access;
pub mod active_producers;
pub mod amount;
pub mod backup;
pub mod compaction;
pub mod contact;
pub mod control;
pub mod dedup;
pub mod delay;
pub mod describe;
pub mod effect;
pub mod feature;
pub mod grammar;
pub mod group;
pub mod health;
pub mod invariants;
pub mod isolation;
pub mod kafka;
pub mod locality;
pub mod lookup;
pub mod loss;
pub mod memory;
pub mod mirror;
pub mod partition;
pub mod peer;
pub mod pool;
pub mod position;
pub mod quota;
pub mod recovery;
pub mod repair;
pub mod retention;
pub mod rules;
pub mod search;
pub mod sqs;
pub mod tail;
pub mod tenancy;
pub mod validation;

pub use pubsub_api::{filter, ids, limits, record, selector, trace, wire};

/// Milliseconds of a local monotonic clock, counted from an arbitrary start. Never wall-clock time.
pub type Mono = u64;
