//! The public contract of Pubsub: identifiers, limits, the batch format, HTTP bodies and errors.
//!
//! Clients and servers share these types, and released programs depend on them. The client crate
//! re-exports [`ids`] and [`wire`]. This crate performs no IO and does not depend on the brokers'
//! state machines. The state machines can therefore change without breaking programs that use this
//! crate.

pub mod access;
pub mod backup;
#[doc(hidden)]
pub mod by_broker;
pub mod dedup;
mod deprecated;
#[warn(missing_docs)]
pub mod filter;
#[warn(missing_docs)]
pub mod ids;
#[doc(hidden)]
pub mod image_hash;
pub mod leave;
pub mod limits;
pub mod lookup;
#[warn(missing_docs)]
mod partitioner;
pub mod record;
#[warn(missing_docs)]
pub mod selector;
pub mod topic;
pub mod trace;
mod value;
#[warn(missing_docs)]
pub mod wire;
pub mod work;
