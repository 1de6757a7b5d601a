//! Throttles the catch-up of followers outside the ISR while clients are publishing.
//!
//! Catch-up competes with publishes for the link, the disks and the CPUs. So after each catch-up
//! transfer, the link pauses in proportion to the transfer's duration. This needs no configured
//! rate, and adapts to the hardware.
//!
//! The throttle applies only to the backlog. Bytes that are published to the lagging partitions
//! during the catch-up are sent without a pause. A follower that could catch up without the
//! throttle therefore also catches up with it, and takes at most five times as long.

use crate::Mono;
use crate::limits::{LOAD_BYTES_MAX, LOADS_MAX};

/// After each catch-up transfer, the link pauses for up to this many times the duration of that
/// transfer.
const PAUSE_FACTOR: usize = 4;
/// The maximum pause, in milliseconds. Without this limit, a transfer that was slow because of an
/// outage would cause a very long pause.
const PAUSE_MS_MAX: u64 = 1_000;
/// Catch-up is throttled only while clients are publishing. Clients count as publishing for this
/// many milliseconds after an append.
const PUBLISHING_MS: u64 = 100;
/// The number of catch-up bytes in each request that are exempt from the throttle. This much data
/// delays other traffic no more than an ordinary publish does.
const FREE_BYTES: usize = 64 << 10;
/// The maximum credit (see `Throttle::credit`), in bytes. It covers what clients can publish during
/// one catch-up transfer and its pause, at the highest rate that a follower can sustain.
const CREDIT_BYTES_MAX: usize = (PAUSE_FACTOR + 1) * LOADS_MAX * LOAD_BYTES_MAX;

/// The throttle of one link.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The number of bytes that may be sent without a pause. Only the backlog is throttled, so each
    /// publish to a partition that is catching up adds its size to this credit.
    credit: usize,
    /// When the current catch-up transfer started. The next pause is computed from the time since
    /// then.
    busy_since: Mono,
    resume_at: Mono,
}

impl Throttle {
    pub(super) fn is_paused(&self, now: Mono) -> bool {
        now < self.resume_at
    }

    /// Records that `bytes` were published to a partition in which the follower is catching up. The
    /// follower may then receive that many bytes without a pause.
    pub(super) fn earn(&mut self, bytes: usize) {
        self.credit = (self.credit + bytes).min(CREDIT_BYTES_MAX);
    }

    /// Records the start of a catch-up transfer. Called when a disk read starts for a link that has
    /// no other read in progress.
    pub(super) fn begin(&mut self, now: Mono) {
        self.busy_since = now;
    }

    /// Records that the follower has acknowledged `bytes` of catch-up data. If the catch-up must
    /// now pause, returns the time at which it may resume.
    pub(super) fn charge(
        &mut self,
        bytes: usize,
        now: Mono,
        published_at: Option<Mono>,
    ) -> Option<Mono> {
        let began = std::mem::replace(&mut self.busy_since, now);
        let covered = bytes.min(self.credit);
        self.credit -= covered;

        let excess = (bytes - covered).saturating_sub(FREE_BYTES);
        if excess == 0 || published_at.is_none_or(|at| at + PUBLISHING_MS < began) {
            return None;
        }

        let percent = u64::try_from(100 * PAUSE_FACTOR * excess / bytes).expect("at most 400");
        // Count every transfer as at least one millisecond long. The clock has only millisecond
        // resolution, so a fast transfer would otherwise cause no pause.
        let pause = ((now - began).max(1) * percent).div_ceil(100);
        self.resume_at = (self.resume_at.max(now) + pause).min(now + PAUSE_MS_MAX);
        Some(self.resume_at)
    }
}
