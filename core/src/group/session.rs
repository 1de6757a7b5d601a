//! The session of a group member.

use crate::Mono;

/// The session of a group member, which expires unless the member renews it. Sessions are not
/// stored in the coordinator's log, so a coordinator that takes over starts a new session for every
/// member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberSession {
    pub(super) expires: Mono,
    /// Whether the session was inherited from a previous coordinator, and the member has not sent a
    /// heartbeat or join request to this coordinator yet.
    awaits_heartbeat: bool,
    /// The group's epoch at the member's last heartbeat or join, or 0 if that is unknown.
    pub(super) seen_in: u64,
}

impl MemberSession {
    /// Returns the session of a member that has just joined or sent a heartbeat.
    pub(super) fn new(now: Mono, timeout_ms: u64) -> Self {
        Self {
            expires: now + timeout_ms,
            awaits_heartbeat: false,
            seen_in: 0,
        }
    }

    /// Returns a new session for a Kafka member that joined under the previous coordinator.
    pub(super) fn inherited(now: Mono, timeout_ms: u64) -> Self {
        Self {
            expires: now + timeout_ms,
            awaits_heartbeat: true,
            seen_in: 0,
        }
    }

    /// Renews the session because the member committed an offset. A session inherited from a
    /// previous coordinator is not renewed until the member has sent a heartbeat.
    ///
    /// When a coordinator hangs, a Kafka client rejoins as a new member, but keeps retrying its old
    /// commits. The new member must wait until the old session expires. If those commits renewed
    /// the old session, the wait would last a second session timeout.
    pub(super) fn renew_by_commit(&mut self, now: Mono, timeout_ms: u64) {
        if !self.awaits_heartbeat {
            self.expires = now + timeout_ms;
        }
    }
}
