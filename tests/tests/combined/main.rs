//! Tests that combine features, on real clusters and through both protocols: the model test and the
//! authorization matrix.

#![allow(clippy::unwrap_used)]

mod caller;
mod identity;
mod issuer;
mod kafka;
mod matrix;
mod model;
mod tenants;
