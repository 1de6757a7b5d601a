//! The request and response bodies for asking a broker whether it can be stopped without harming
//! the cluster.

use serde::{Deserialize, Serialize};

/// A request that asks a broker whether it can be stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveRequest {
    /// Allow the stop immediately, even if it is unsafe.
    pub now: bool,
}

/// The response to a `LeaveRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// Whether the process should be stopped now.
    pub may_stop: bool,
    /// A human-readable explanation.
    pub reason: String,
}

impl Advice {
    /// Returns the advice that the process may be stopped.
    pub fn go(reason: impl Into<String>) -> Self {
        Self {
            may_stop: true,
            reason: reason.into(),
        }
    }

    /// Returns the advice that the process should keep running.
    pub fn wait(reason: impl Into<String>) -> Self {
        Self {
            may_stop: false,
            reason: reason.into(),
        }
    }
}
