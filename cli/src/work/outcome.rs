//! The result of running a command, or sending a request, for one record.

use std::time::Duration;

/// How an attempt ended, with a human-readable reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Attempted {
    Done,
    Failed(String),
    FailedPermanently(String),
    /// The record is to be redelivered after this delay, without counting the attempt.
    Snoozed(Duration),
    /// The attempt was interrupted because the worker was asked to stop.
    Stopped,
    /// The attempt failed in a way that would affect every record.
    CannotRun(String),
    /// No connection to the endpoint could be opened, so nothing was sent.
    Unreachable(String),
}

/// Details from the response of a push endpoint, which accompany an [`Attempted`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Details {
    /// The beginning of the response body. It is sent to the broker as part of the failure reason.
    /// It is not logged, because the body may quote the record's content.
    pub(super) excerpt: String,
    /// The delay before the record's next attempt.
    pub(super) retry_after: Option<Duration>,
    /// The delay before the worker takes another record.
    pub(super) pause: Duration,
}
