//! The public contract of Pubsub: identifiers, limits, the batch format, HTTP bodies and errors.
//!
//! Clients and servers share these types, and released programs depend on them. The client crate
//! re-exports [`ids`] and [`wire`]. Nothing here performs IO or knows the state machines of brokers,
//! so those can change without breaking a program.

pub mod access;
pub mod backup;
pub mod dedup;
mod deprecated;
#[warn(missing_docs)]
pub mod ids;
pub mod leave;
pub mod limits;
pub mod lookup;
pub mod record;
pub mod topic;
pub mod trace;
#[warn(missing_docs)]
pub mod wire;
pub mod work;
