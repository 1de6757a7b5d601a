//! Tests that run the state machines of a small cluster together: the replication scenarios of
//! `tests/README.md`, and random interleavings.
#![allow(clippy::unwrap_used)]

mod catch_up;
mod compacted;
mod dedup;
mod idle;
mod pipeline;
mod producers;
mod random;
mod rounds;
mod scenarios;
mod transactions;
mod trims;
mod world;
