//! The tests that start real processes. They are one program, because each program is compiled and linked separately.
#![allow(clippy::unwrap_used)]

mod access;
mod admin;
mod admin_faults;
mod backup;
mod chaos_quick;
mod cli;
mod cli_work;
mod cluster;
mod compaction;
mod compression;
mod conformance;
mod conformance_bad_input;
mod conformance_contract;
mod conformance_seed_bugs;
mod delayed;
mod discovery;
mod faults;
mod groups;
mod housekeeping;
mod lag;
mod leaders;
mod memory;
mod newest;
mod origins;
mod programs;
mod record_batch;
mod records;
mod released;
mod resilience;
mod retention;
mod storage;
mod streams;
mod tls;
mod work;
