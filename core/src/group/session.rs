//! The session of a group member.

use crate::Mono;

/// A session is not stored in the log. A coordinator that takes over starts a fresh one for every
/// member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) expires: Mono,
    /// Whether the session is inherited, and its member has sent nothing but commits since.
    awaits_heartbeat: bool,
}

impl Session {
    /// Returns the session of a member that has just joined or sent a heartbeat.
    pub(super) fn new(now: Mono, timeout_ms: u64) -> Self {
        Self {
            expires: now + timeout_ms,
            awaits_heartbeat: false,
        }
    }

    /// Returns the session of a Kafka member that the previous coordinator admitted.
    pub(super) fn inherited(now: Mono, timeout_ms: u64) -> Self {
        Self {
            expires: now + timeout_ms,
            awaits_heartbeat: true,
        }
    }

    /// Renews the session for a commit, unless it is inherited.
    ///
    /// A Kafka client that has abandoned its membership because the coordinator hung still retries
    /// its commits. If they renewed the old session, the client's next membership would have to
    /// wait for a second session timeout.
    pub(super) fn renew_by_commit(&mut self, now: Mono, timeout_ms: u64) {
        if !self.awaits_heartbeat {
            self.expires = now + timeout_ms;
        }
    }
}
