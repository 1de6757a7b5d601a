//! Extends timeouts on slow disks and busy machines, so that an election can still finish there and
//! the cluster keeps serving (V2). The extra time is called the allowance.

use super::machine::Control;
use super::state::Role;
use super::timing::Timing;
use crate::Mono;
use crate::health::assessment::Assessment;
use crate::health::{ALLOWANCE_MS_MAX, ALLOWANCE_STEP_MS};
use crate::rules::Weakening;

/// Timeouts grow with the longest recent delay. Failed election attempts raise that delay to at
/// most this many milliseconds. The limit is low because an attempt may fail for reasons other than
/// slowness.
const BACKOFF_MS_MAX: Mono = 400;
/// How long timeouts stay extended after this broker has observed a delay, in milliseconds.
const REMEMBERED_MS: Mono = 15_000;

impl Control {
    pub(super) fn assessed(&mut self, now: Mono, health: Assessment) {
        self.health = health;
        self.allow_for(now, 0);
        if let Role::Leading(leading) = &mut self.election.role {
            leading.scanned = None;
            leading.review = true;
        }
    }

    /// Extends the timeouts according to how long the last write of the durable state took. That
    /// duration depends on the size of the image, so the other voters are expected to need about as
    /// long for their own writes.
    pub(super) fn persisted(&mut self, now: Mono, took_ms: Mono) {
        if took_ms < ALLOWANCE_STEP_MS || self.config.rules.without(Weakening::FixedTimeouts) {
            return;
        }
        self.allow_for(now, took_ms);

        // Restart the election timers. They should measure only the wait for responses, and this
        // broker could not send its requests until the write had completed.
        let wait = self.election_wait();
        match &mut self.election.role {
            Role::Follower => (self.election.timer, self.election.wait) = (now, wait),
            Role::Claiming(claim) => {
                claim.resend = now + self.timing.claim / 2;
                claim.until = now + self.timing.claim;
            }
            Role::Probing(_) | Role::Yielding { .. } | Role::Leading(_) => {}
        }
    }

    /// Extends the timeouts after a failed election attempt, so that the next attempt has more
    /// time.
    pub(super) fn back_off(&mut self, now: Mono) {
        self.allow_for(
            now,
            (self.slowest.0 * 2).clamp(ALLOWANCE_STEP_MS, BACKOFF_MS_MAX),
        );
    }

    /// Records a delay of `delay_ms` milliseconds that this broker has observed. Then recomputes
    /// the timeouts, so that they allow for the longest recent delay.
    pub(super) fn allow_for(&mut self, now: Mono, delay_ms: Mono) {
        let (slowest_ms, at) = self.slowest;
        if delay_ms >= slowest_ms {
            self.slowest = (delay_ms.min(ALLOWANCE_MS_MAX), now);
        } else if now >= at + REMEMBERED_MS {
            self.slowest = (delay_ms.max(slowest_ms / 2), now);
        }
        if !self.config.rules.without(Weakening::FixedTimeouts) {
            let allowance_ms = self.slowest.0.max(self.health.allowance_ms);
            self.timing = Timing::scaled(self.config.timeout_scale).allowing(allowance_ms);
        }
    }

    /// Returns whether this broker is healthy enough to be the controller.
    pub(super) fn is_fit(&self) -> bool {
        self.healthy
            && !self.health.impaired.contains(&self.me)
            && !self.health.has_most_links_down(self.me)
    }
}
