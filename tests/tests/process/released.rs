//! Compatibility with the programs and data directories of released versions.
//! `tests/golden/released` holds the fixtures.

mod backup;
mod description;
mod exchanges;
mod rust_client;
mod three_brokers;
mod version;
mod volume;
