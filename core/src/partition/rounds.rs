//! Decides when a leader starts its next commit (group commit).
//!
//! A commit costs every replica about the same for few records as for many, and all partitions
//! share the disk and the links. So the records of all partitions wait while one commit is in
//! flight. They then wait briefly for the publishers that this commit acknowledged to publish
//! again. Otherwise the publishers would split into two halves that take turns.

use crate::Mono;
use crate::limits::GATHER_BYTES_MAX;

/// The maximum time that records wait for a commit of other partitions, whose followers may be
/// slower than their own.
pub(super) const IN_FLIGHT_MS: u64 = 10;
/// The bounds of the wait for publishers that were just acknowledged. The wait is twice the
/// duration of the last commit, because a busy machine slows down both commits and publishers.
pub(super) const RETURN_MS_MIN: u64 = 2;
pub(super) const RETURN_MS_MAX: u64 = 8;
/// The maximum number of consecutive commits after which the leader does not wait for publishers.
const SKIPPED_MAX: u32 = 64;

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Open,
    InFlight {
        until: Mono,
    },
    Returning {
        acknowledged: usize,
        returned: usize,
        until: Mono,
    },
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    phase: Phase,
    /// The bytes that have arrived since the last round started.
    bytes: usize,
    /// Whether some of the waiting records must not be delayed.
    is_urgent: bool,
    /// Whether the shell may have more appends in its inbox.
    is_unflushed: bool,
    /// The number of upcoming commits after which the leader does not wait for publishers, because
    /// too few published again last time.
    skip: u32,
    skipped_last: u32,
    /// When the last commit started.
    started: Mono,
}

impl Rounds {
    pub(super) fn arrived(&mut self, bytes: usize, is_urgent: bool) {
        self.bytes += bytes;
        self.is_urgent |= is_urgent || self.bytes >= GATHER_BYTES_MAX;
        self.is_unflushed = true;
        if let Phase::Returning { returned, .. } = &mut self.phase {
            *returned += 1;
        }
    }

    pub(super) fn flushed(&mut self) {
        self.is_unflushed = false;
    }

    /// Records the start of a commit whose publishers wait for followers.
    pub(super) fn started(&mut self, now: Mono) {
        (self.phase, self.started) = (
            Phase::InFlight {
                until: now + IN_FLIGHT_MS,
            },
            now,
        );
    }

    /// Returns whether waiting records may be appended now. Must be called once in each step, with
    /// the number of publishes that the step acknowledged.
    pub(super) fn is_open(&mut self, now: Mono, acknowledged: usize) -> bool {
        self.await_publishers(now, acknowledged);
        match self.phase {
            _ if self.is_urgent => {}
            Phase::Open => {}
            Phase::InFlight { until } if now < until => return false,
            Phase::InFlight { .. } => {}
            Phase::Returning {
                acknowledged,
                returned,
                until,
            } => {
                if returned < acknowledged && now < until {
                    return false;
                }
                let longer = (2 * self.skipped_last + 1).min(SKIPPED_MAX);
                // Require three quarters. Publishers at a fixed rate send two thirds as many
                // records in this time, and gain nothing from the wait.
                self.skipped_last = if 4 * returned >= 3 * acknowledged {
                    0
                } else {
                    longer
                };
                self.skip = self.skipped_last;
            }
        }
        self.phase = Phase::Open;
        if !self.is_unflushed {
            (self.bytes, self.is_urgent) = (0, false);
        }
        !self.is_unflushed
    }

    fn await_publishers(&mut self, now: Mono, new: usize) {
        match &mut self.phase {
            _ if new == 0 => {}
            Phase::Returning { acknowledged, .. } => *acknowledged += new,
            Phase::Open | Phase::InFlight { .. } if self.skip > 0 => {
                (self.phase, self.skip) = (Phase::Open, self.skip - 1);
            }
            Phase::Open | Phase::InFlight { .. } => {
                let until = now + (2 * (now - self.started)).clamp(RETURN_MS_MIN, RETURN_MS_MAX);
                self.phase = Phase::Returning {
                    acknowledged: new,
                    returned: 0,
                    until,
                };
            }
        }
    }

    /// Returns whether a commit is likely to start within [`RETURN_MS_MAX`].
    pub(super) fn is_imminent(&self) -> bool {
        self.is_unflushed || matches!(self.phase, Phase::Returning { .. })
    }

    /// Returns when the current wait ends, if anything depends on that.
    pub(super) fn deadline(&self, has_records: bool) -> Option<Mono> {
        match self.phase {
            Phase::Open => None,
            Phase::InFlight { until } => has_records.then_some(until),
            Phase::Returning { until, .. } => Some(until),
        }
    }
}
