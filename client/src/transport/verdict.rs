//! Classifies failed attempts, which determines whether a request is retried.

use pubsub_api::wire::error::{Problem, ProblemCode};
use reqwest::StatusCode;
use std::time::Duration;

/// How to proceed after a failed attempt.
#[derive(Debug)]
pub(super) enum Verdict {
    /// The broker was not reached.
    Unreached,
    /// The request was not applied. Retry it on another broker.
    Again {
        /// The minimum delay that the broker requested.
        at_least: Duration,
    },
    /// The request was not applied. Retry it later on the same broker.
    SlowDown {
        /// The minimum delay that the broker requested.
        at_least: Duration,
    },
    /// The request was not applied. This broker rejects it, but another one may accept it.
    NotHere(Box<Problem>),
    /// The request may have been applied.
    Unknown,
    /// The request was not applied, and no retry can succeed.
    No(Box<Problem>),
}

/// An attempt that failed.
pub(super) struct Failure {
    pub(super) verdict: Verdict,
    pub(super) what: String,
}

/// Classifies an error response.
///
/// The response's `ambiguous` field reports whether the outcome is unknown. A broker of a different
/// version may omit that field. Without the field, a 5xx status means an unknown outcome. The
/// exceptions are 503 and 507, because a broker returns those before it applies anything.
///
/// A 5xx response without an API error code always means an unknown outcome, because it may come
/// from a proxy. A proxy can return 503 even after it has sent the request to the broker.
pub(super) fn judge(status: StatusCode, problem: Problem) -> Verdict {
    let at_least = Duration::from_millis(problem.retry_after_ms.unwrap_or(0));
    match (status.as_u16(), problem.ambiguous) {
        (_, Some(true)) => Verdict::Unknown,
        (500.., None) if problem.code() == ProblemCode::Other => Verdict::Unknown,
        (429, _) => Verdict::SlowDown { at_least },
        // An out-of-order error may not be final, so try another broker. The responding broker may
        // be a former leader that has not yet noticed its replacement. It would then lack the
        // producer's records that the new leader accepted.
        (409, _) if problem.code() == ProblemCode::OutOfOrder => {
            Verdict::NotHere(Box::new(problem))
        }
        (503 | 421 | 425, _) | (502 | 504, Some(false)) => Verdict::Again { at_least },
        (507, _) | (500.., Some(false)) => Verdict::No(Box::new(problem)),
        (500.., None) => Verdict::Unknown,
        _ => Verdict::No(Box::new(problem)),
    }
}
