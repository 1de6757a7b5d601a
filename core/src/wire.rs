//! Wire formats: bodies of the client API, messages between brokers, and error codes.

pub mod admin;
pub mod client;
pub mod dedup;
pub mod delayed;
pub mod discovery;
pub mod error;
pub mod internal;
pub mod link;
pub mod metrics;
pub mod moment;
pub mod purge;
pub mod rebalance;
pub mod redrive;
pub mod replicate;
pub mod tenants;
pub mod transactions;
pub mod work;
