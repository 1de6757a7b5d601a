//! The tasks that own the core's state machines, and the handle through which the service reaches
//! them.

pub mod broker;
pub(crate) mod compaction;
pub(crate) mod contact;
pub(crate) mod control;
pub(crate) mod copies;
pub(crate) mod delayed;
pub(crate) mod discovery;
mod event_log;
pub(crate) mod gate;
pub(crate) mod groups;
pub(crate) mod handover;
pub(crate) mod health;
pub(crate) mod leave;
pub(crate) mod losses;
mod readiness;
pub(crate) mod replicas;
pub(crate) mod time_search;
mod watchdog;
pub(crate) mod watermarks;

/// The error of a task that cannot continue because another task has exited. It is only a
/// consequence: the other task reports the cause.
#[derive(Debug, thiserror::Error)]
#[error("{0} ended")]
pub(crate) struct DependencyEnded(pub(crate) &'static str);
