//! The machines of a small cluster against each other: the scenarios of `tests/README.md` that
//! concern replication, and random interleavings.
#![allow(clippy::unwrap_used)]

mod catch_up;
mod dedup;
mod idle;
mod producers;
mod random;
mod rounds;
mod scenarios;
mod transactions;
mod trims;
mod world;
