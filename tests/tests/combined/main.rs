//! Tests that combine features on real clusters, through both the HTTP and Kafka protocols.
//!
//! The model test runs random operations against a cluster and an in-memory model, and compares the
//! results. The authorization matrix tests every operation with different grants.

#![allow(clippy::unwrap_used)]

mod caller;
mod identity;
mod issuer;
mod kafka;
mod matrix;
mod model;
mod scram;
mod tenants;
