//! The state machine's timers, sorted by deadline. An idle partition has none.

use crate::Mono;
use crate::ids::{BrokerId, TopicPartition};
use std::collections::BTreeSet;

/// A kind of timer. Timers are never cancelled. Instead, the code that sets a timer stores the
/// current deadline, and ignores the timer if it fires for an outdated deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Send a keep-alive request over each idle link to a follower.
    KeepAlive,
    /// A follower has reported a newer leader epoch, so this broker may have been replaced as
    /// leader. Check whether this broker's image has caught up with that epoch.
    Replaced,
    /// Send a partition's records again to a follower that could not accept them.
    Retry(BrokerId, TopicPartition),
    /// Resume sending over the link to this follower. The link was paused by a backoff after a
    /// failed request, or by the throttle on catch-up traffic.
    Link(BrokerId),
    /// Check whether lagging followers must leave the ISR.
    Lag,
    /// Resend a pending ISR change request.
    IsrRequest(TopicPartition),
    /// Check the progress of the log comparisons that restarted replicas run before they lead.
    Compare,
    /// Persist the high watermarks that have moved.
    Persist,
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    entries: BTreeSet<(Mono, Timer)>,
}

impl Timers {
    pub(super) fn set(&mut self, at: Mono, timer: Timer) {
        self.entries.insert((at, timer));
    }

    pub(super) fn first(&self) -> Option<Mono> {
        self.entries.first().map(|(at, _)| *at)
    }

    /// Removes and returns one expired timer, with its deadline.
    pub(super) fn due(&mut self, now: Mono) -> Option<(Mono, Timer)> {
        if self.first()? > now {
            return None;
        }
        self.entries.pop_first()
    }
}
