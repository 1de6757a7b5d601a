//! The bodies, headers and error codes of the HTTP API.

pub mod admin;
pub mod client;
pub mod corrupt;
pub mod dedup;
pub mod delayed;
pub mod discovery;
pub mod error;
pub mod formats;
pub mod gap;
pub mod history;
pub mod metrics;
pub mod moment;
pub mod preview;
pub mod purge;
pub mod rebalance;
pub mod redrive;
pub mod selected;
pub mod sqs;
pub mod tenants;
pub mod tokens;
pub mod transactions;
pub mod work;

#[allow(deprecated)]
pub use crate::deprecated::{internal, link, replicate};
