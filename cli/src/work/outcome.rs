//! The result of running a command, or sending a request, for one record.

use std::time::Duration;

/// How an attempt ended, with the reason for people.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Failed(String),
    FailedPermanently(String),
    /// The worker was told to stop it.
    Stopped,
    /// It would fail in the same way for every record.
    CannotRun(String),
    /// No connection to the endpoint could be opened, so nothing was sent.
    Unreachable(String),
}

/// What an endpoint's response adds to an [`Outcome`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Details {
    /// The start of the response body. It is stored with the reason but not logged, because it may quote the record.
    pub(super) excerpt: String,
    /// The delay before the record's next attempt.
    pub(super) retry_after: Option<Duration>,
    /// The delay before the worker takes another record.
    pub(super) pause: Duration,
}
