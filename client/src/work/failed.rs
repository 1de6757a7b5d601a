//! The error that a handler returns when it cannot process a record.

use super::Verdicts;
use pubsub_api::limits::{WORK_DELAY_MS_MAX, WORK_REASON_BYTES_MAX};
use std::any::Any;
use std::fmt::Display;
use std::time::Duration;

/// Why a handler failed to process a record, and what should happen to the record.
///
/// Any error converts to this type with `?`. The record is then redelivered after 1 s. The delay is
/// multiplied by four after each further failure, until the group's `max_attempts` is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    reason: String,
    then: Then,
    pause: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Retry { delay: Option<Duration> },
    Snooze { delay: Duration },
    SetAside,
    GiveBack,
}

impl Failed {
    /// Redelivers the record after `delay`, unless this was its last attempt. A delay of more than
    /// a year is shortened to one year, with a warning.
    pub fn retry_after(delay: Duration, reason: impl Display) -> Self {
        let delay = Some(at_most_a_year(delay));
        Self {
            then: Then::Retry { delay },
            ..Self::from(reason)
        }
    }

    /// Redelivers the record after `delay`, without counting the attempt. Later records with the
    /// same key keep waiting. A delay of more than a year is shortened to one year, with a warning.
    ///
    /// While the cluster does not support snoozing, the worker logs a warning and retries the
    /// record after `delay`, which counts the attempt.
    pub fn snooze(delay: Duration) -> Self {
        let delay = at_most_a_year(delay);
        Self {
            then: Then::Snooze { delay },
            ..Self::from("the handler snoozed the record")
        }
    }

    /// A permanent failure: the record is dead-lettered without further attempts.
    pub fn permanent(reason: impl Display) -> Self {
        Self {
            then: Then::SetAside,
            ..Self::from(reason)
        }
    }

    /// Returns a permanent failure: the record is dead-lettered without further attempts. This is
    /// an alias of [`Failed::permanent`].
    pub fn hopeless(reason: impl Display) -> Self {
        Self::permanent(reason)
    }

    /// Releases the record without counting the attempt. It is redelivered immediately, possibly to
    /// another worker.
    pub fn release(reason: impl Display) -> Self {
        Self {
            then: Then::GiveBack,
            ..Self::from(reason)
        }
    }

    /// Releases the record without counting the attempt. This is an alias of [`Failed::release`].
    pub fn not_tried(reason: impl Display) -> Self {
        Self::release(reason)
    }

    /// Adds a pause to this failure. The worker reports the failure, and then waits for `pause`
    /// before it takes the next record. Handlers that are running concurrently are not affected.
    /// Use a pause when the next record would fail too, for example because a database is down.
    ///
    /// A handler call that releases its record and pauses does not count toward
    /// [`super::WorkConfig::calls_max`].
    #[must_use]
    pub fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    pub(super) fn pause(&self) -> Duration {
        self.pause
    }

    pub(super) fn snooze_delay(&self) -> Option<Duration> {
        match self.then {
            Then::Snooze { delay } => Some(delay),
            Then::Retry { .. } | Then::SetAside | Then::GiveBack => None,
        }
    }

    /// Returns the value for the `error.type` attribute of the handler's tracing span. Returns
    /// `None` for a released or snoozed record, which does not count as an error.
    pub(super) fn error_type(&self) -> Option<&'static str> {
        match self.then {
            Then::Retry { .. } => Some("Retry"),
            Then::SetAside => Some("DeadLetter"),
            Then::Snooze { .. } | Then::GiveBack => None,
        }
    }

    /// The failure of a handler that panicked.
    pub(super) fn panicked(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        Self::from(format!("panic: {}", text.unwrap_or("no message")))
    }

    /// Returns the failure reason, truncated to the 256 bytes that are stored with a dead letter.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Converts the failure to the verdict that is sent to the broker: retry, dead-letter or
    /// release. `receipt` identifies the delivery of the record. A snooze becomes a retry, which
    /// is its replacement if a broker rejects it.
    pub(super) fn verdict(self, receipt: String) -> Verdicts {
        let reason = Some(self.reason).filter(|reason| !reason.is_empty());
        match self.then {
            Then::Retry { delay } => Verdicts {
                retry: vec![receipt],
                delay,
                reason,
                ..Verdicts::default()
            },
            Then::Snooze { delay } => Verdicts {
                retry: vec![receipt],
                delay: Some(delay),
                reason,
                ..Verdicts::default()
            },
            Then::SetAside => Verdicts {
                dead: vec![receipt],
                reason,
                ..Verdicts::default()
            },
            Then::GiveBack => Verdicts {
                back: vec![receipt],
                ..Verdicts::default()
            },
        }
    }
}

/// Limits a delay to what brokers accept. They reject a longer one, and that would stop the worker.
fn at_most_a_year(delay: Duration) -> Duration {
    let longest = Duration::from_millis(WORK_DELAY_MS_MAX);
    if delay > longest {
        tracing::warn!(?delay, "a record can be delayed by at most a year");
    }
    delay.min(longest)
}

impl<E: Display> From<E> for Failed {
    fn from(error: E) -> Self {
        // For some error types, the alternate format includes the causes.
        let mut reason = format!("{error:#}");
        reason.truncate(reason.floor_char_boundary(WORK_REASON_BYTES_MAX));
        Self {
            reason,
            then: Then::Retry { delay: None },
            pause: Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let failed = Failed::from("ü".repeat(200));
        assert_eq!(failed.reason(), "ü".repeat(128));
        assert_eq!(
            Failed::from(format!("a{}", "ü".repeat(200))).reason().len(),
            255
        );
    }

    #[test]
    fn a_retry_delay_is_kept_up_to_a_year() {
        let day = Duration::from_secs(86_400);
        for (asked, sent) in [(2 * day, 2 * day), (Duration::MAX, 365 * day)] {
            let verdicts = Failed::retry_after(asked, "closed").verdict("0:1:2".to_owned());
            assert_eq!(verdicts.delay, Some(sent));
        }
    }

    #[test]
    fn a_failure_says_what_becomes_of_the_record() {
        let receipt = || "0:1:2".to_owned();
        let again = Failed::from("smtp 421").verdict(receipt());
        assert_eq!(
            (again.retry, again.reason.as_deref()),
            (vec![receipt()], Some("smtp 421"))
        );
        let later = Failed::retry_after(Duration::from_secs(5), "busy").verdict(receipt());
        assert_eq!(
            (later.retry, later.delay),
            (vec![receipt()], Some(Duration::from_secs(5)))
        );
        let dead = Failed::hopeless("no address").verdict(receipt());
        assert_eq!((dead.dead, dead.retry), (vec![receipt()], vec![]));
        let back = Failed::not_tried("no disk").verdict(receipt());
        assert_eq!((back.back, back.retry), (vec![receipt()], vec![]));
    }
}
