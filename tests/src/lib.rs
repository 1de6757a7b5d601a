//! The harness of the tests that span crates.

#[cfg(feature = "kubernetes")]
pub mod apiserver;
pub mod brokers;
pub mod chaos;
pub mod cluster;
pub mod history;
pub mod http;
pub mod kafka;
pub mod kind;
pub mod proxy;
pub mod quotas;
pub mod s3;
pub mod sim;
pub mod simulation;
pub mod sqs;
pub mod sse;
pub mod workload;
