//! Tests that combine features on real clusters, through both the HTTP and Kafka protocols.
//!
//! The authorization matrix tests every operation with different grants.

#![allow(clippy::unwrap_used)]

mod authority;
mod caller;
mod identity;
mod issuer;
mod matrix;
mod scram;
mod tenants;
