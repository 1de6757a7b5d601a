//! Throttles the catch-up of followers outside the ISR while clients publish.
//!
//! Catch-up competes with publishes for the link, the disks and the CPUs. So after each catch-up
//! transfer, the link pauses in proportion to the transfer's duration. This needs no configured
//! rate, and adapts to the hardware.
//!
//! Bytes that are published to the lagging partitions in the meantime are sent without a pause. So
//! whenever the backlog would shrink without the throttle, it also shrinks with the throttle, and
//! at least a fifth as fast.

use crate::Mono;
use crate::limits::{LOAD_BYTES_MAX, LOADS_MAX};

/// A pause is this many times as long as the transfer before it.
const PAUSE_FACTOR: usize = 4;
/// The maximum pause, in milliseconds. Without this limit, a transfer that was slow because of an
/// outage would cause a very long pause.
const PAUSE_MS_MAX: u64 = 1_000;
/// Clients count as publishing for this long after an append.
const PUBLISHING_MS: u64 = 100;
/// This many bytes of each request cause no pause, because they delay other traffic no more than a
/// publish does.
const FREE_BYTES: usize = 64 << 10;
/// The maximum credit: the bytes that can be published during one transfer and its pause, at a rate
/// that a follower can sustain.
const CREDIT_BYTES_MAX: usize = (PAUSE_FACTOR + 1) * LOADS_MAX * LOAD_BYTES_MAX;

/// The throttle of one link.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// Bytes that were published to lagging partitions, and may be sent without a pause.
    credit: usize,
    /// The start of the transfer time that no pause has accounted for yet.
    busy_since: Mono,
    resume_at: Mono,
}

impl Throttle {
    pub(super) fn is_paused(&self, now: Mono) -> bool {
        now < self.resume_at
    }

    /// Adds credit for bytes that were published to a partition in which the follower is catching
    /// up.
    pub(super) fn earn(&mut self, bytes: usize) {
        self.credit = (self.credit + bytes).min(CREDIT_BYTES_MAX);
    }

    /// Records that a disk read starts while no other is in progress.
    pub(super) fn begin(&mut self, now: Mono) {
        self.busy_since = now;
    }

    /// Records that the follower has acknowledged `bytes` of catch-up data. Returns the end of the
    /// pause, if one is needed.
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
        // The clock counts whole milliseconds, so charge at least one for every transfer.
        let pause = ((now - began).max(1) * percent).div_ceil(100);
        self.resume_at = (self.resume_at.max(now) + pause).min(now + PAUSE_MS_MAX);
        Some(self.resume_at)
    }
}
