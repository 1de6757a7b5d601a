//! Decides when a leader starts its next commit (group commit).
//!
//! A commit costs every replica about the same for few records as for many, and all partitions
//! share the disk and the links. So while one commit is in flight, new records of all partitions
//! wait for the next commit.
//!
//! When a commit completes, the leader waits briefly for the publishers that it just acknowledged
//! to publish again. Without that wait, those publishers would just miss the next commit. The
//! publishers would then form two groups that alternate, and each commit would carry only half of
//! them.
//!
//! These waits save CPU time, and cost little while commits are fast. On network disks and across
//! zones, however, even the fastest commit takes milliseconds. There the waits double the latency
//! of publishers that send at their own pace. If the leader finds that its publishers are of that
//! kind, it skips the waits for a while, and commits *overlap*.

use crate::Mono;
use crate::limits::{GATHER_BYTES_MAX, WINDOW_REQUESTS_MAX};

/// The maximum time that records wait for an in-flight commit of other partitions, in milliseconds.
/// The wait is limited because those partitions may have slower followers.
pub(super) const IN_FLIGHT_MS: u64 = 10;
/// The minimum and maximum time, in milliseconds, that the leader waits after a commit for the
/// acknowledged publishers to publish again. Within these bounds, the wait is twice the duration of
/// the last commit. The wait scales with the commit because a busy machine slows down both commits
/// and publishers.
pub(super) const RETURN_MS_MIN: u64 = 2;
pub(super) const RETURN_MS_MAX: u64 = 8;
/// The maximum number of consecutive commits after which the leader does not wait for publishers to
/// publish again. The leader skips this wait when too few publishers made use of the previous one.
const SKIPPED_MAX: u32 = 64;
/// Commits are slow if the fastest recent one took at least this many milliseconds. The fastest
/// commit shows the latency of the disks and the network, without the effect of load.
///
/// This is also the least time between the starts of overlapping commits. More frequent ones would
/// only wait for each other's sync.
pub(super) const SLOW_MS: u64 = 3;
/// Slow commits begin to overlap after this many consecutive waits that were not worthwhile. Fewer are
/// not enough, because even publishers that wait for acknowledgements need some commits to fall
/// into step.
const MISSES_MAX: u32 = 5;
/// The waits are always worthwhile if a commit of a few milliseconds has this many publishes. At
/// such rates, overlapping commits would cost more in CPU time than they save in waiting.
const BUSY_PUBLISHES: usize = 32;
/// The minimum and maximum number of overlapping commits after which the leader tries the waits
/// again. The number grows while those attempts fail.
const OVERLAPPED_MIN: u32 = 32;
const OVERLAPPED_MAX: u32 = 4_096;
/// A commit counts as recent for one to two periods of this many milliseconds.
pub(super) const RECENT_MS: u64 = 5_000;
/// Overlapping commits are spaced so that about this many are in flight at most. More would fill
/// the window of a link, and then records would wait for a response.
const OVERLAPPING_MAX: u64 = WINDOW_REQUESTS_MAX as u64 / 2;

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    /// No wait is in progress. Records may be appended as soon as the `Flush` input shows that no
    /// more appends are queued.
    #[default]
    Open,
    /// A commit is in flight, and new records wait for it.
    InFlight { until: Mono },
    /// A commit has completed, and the leader waits for its publishers to publish again.
    Returning {
        acknowledged: usize,
        returned: usize,
        until: Mono,
    },
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    phase: Phase,
    /// The size in bytes of the records that have arrived since the last commit started.
    bytes: usize,
    /// Whether some of the waiting records must not be delayed.
    is_urgent: bool,
    /// Whether an append has arrived since the last `Flush` input. The broker sends `Flush` after
    /// the last of its queued appends, so more appends may follow while this is true.
    is_unflushed: bool,
    /// How many more commits the leader completes without then waiting for their publishers to
    /// publish again. Set when too few publishers made use of the last wait.
    skip: u32,
    /// The value that `skip` was last set to. It grows while the waits are not worthwhile.
    skipped_last: u32,
    /// When the last group commit (one joint append of the waiting records of all partitions)
    /// started.
    started: Mono,
    /// How many appends arrived after the last commit started, and before it completed.
    early: usize,
    /// The number of consecutive waits after slow commits that were not worthwhile.
    misses: u32,
    fastest: Fastest,
}

/// The shortest commit of the current and of the previous period, in milliseconds.
#[derive(Debug, Default)]
struct Fastest {
    current: Option<u64>,
    previous: Option<u64>,
    period_end: Mono,
}

impl Fastest {
    fn record(&mut self, now: Mono, commit_ms: u64) {
        if now >= self.period_end {
            self.previous = self.current.take();
            self.period_end = now + RECENT_MS;
        }
        self.current = Some(self.current.map_or(commit_ms, |least| least.min(commit_ms)));
    }

    fn ms(&self) -> u64 {
        self.current
            .into_iter()
            .chain(self.previous)
            .min()
            .unwrap_or(0)
    }

    /// Returns the least time between the starts of two overlapping commits.
    fn spacing_ms(&self) -> u64 {
        self.ms().div_ceil(OVERLAPPING_MAX).max(SLOW_MS)
    }
}

impl Rounds {
    /// Records that the followers have stored records `commit_ms` after they were appended.
    pub(super) fn committed(&mut self, now: Mono, commit_ms: u64) {
        self.fastest.record(now, commit_ms);

        // Fast commits make it cheap to try the waits again.
        if !self.is_slow() {
            self.skip = self.skip.min(SKIPPED_MAX);
        }
    }

    /// Returns whether a commit may start while earlier ones are in flight.
    pub(super) fn overlaps(&self) -> bool {
        self.is_slow() && self.skip > 0
    }

    fn is_slow(&self) -> bool {
        self.fastest.ms() >= SLOW_MS
    }

    pub(super) fn arrived(&mut self, bytes: usize, is_urgent: bool) {
        self.bytes += bytes;
        self.is_urgent |= is_urgent || self.bytes >= GATHER_BYTES_MAX;
        self.is_unflushed = true;
        match &mut self.phase {
            Phase::Returning { returned, .. } => *returned += 1,
            Phase::Open | Phase::InFlight { .. } => self.early += 1,
        }
    }

    pub(super) fn flushed(&mut self) {
        self.is_unflushed = false;
    }

    /// Records the start of a group commit whose publishes are acknowledged only after followers
    /// have stored the records. New records wait for this commit, but only briefly if commits
    /// overlap.
    pub(super) fn started(&mut self, now: Mono) {
        let wait_ms = if self.overlaps() {
            self.fastest.spacing_ms()
        } else {
            IN_FLIGHT_MS
        };
        self.phase = Phase::InFlight {
            until: now + wait_ms,
        };
        self.started = now;
        self.early = 0;
    }

    /// Returns whether waiting records may be appended now. Must be called once in each step of the
    /// replica state machine, with the number of publishes that the step acknowledged.
    pub(super) fn is_open(&mut self, now: Mono, acknowledged: usize) -> bool {
        self.await_publishers(now, acknowledged);

        match self.phase {
            Phase::InFlight { until } if now < until && !self.is_urgent => return false,
            Phase::Open | Phase::InFlight { .. } => {}
            Phase::Returning {
                acknowledged,
                returned,
                until,
            } => {
                if returned < acknowledged && now < until && !self.is_urgent {
                    return false;
                }
                if self.is_slow() {
                    self.update_overlapping(acknowledged, returned);
                } else if !self.is_urgent {
                    self.update_skipping(acknowledged, returned);
                }
            }
        }
        self.phase = Phase::Open;

        // The broker may have more queued appends to deliver to this state machine. Wait for the
        // `Flush` input that follows them, so that they become part of the same commit.
        if self.is_unflushed {
            return false;
        }
        self.bytes = 0;
        self.is_urgent = false;
        true
    }

    /// Sets `skip` after a wait for publishers has ended. Of the `acknowledged` publishers,
    /// `returned` published again during the wait.
    fn update_skipping(&mut self, acknowledged: usize, returned: usize) {
        // The wait was worthwhile if at least three quarters of the acknowledged publishers
        // published again during it. Publishers that send at a fixed rate gain nothing from the
        // wait. They reach only two thirds, and so stay below this threshold.
        let was_worthwhile = 4 * returned >= 3 * acknowledged;
        self.skipped_last = if was_worthwhile {
            0
        } else {
            (2 * self.skipped_last + 1).min(SKIPPED_MAX)
        };
        self.skip = self.skipped_last;
    }

    /// Like `update_skipping`, for slow commits.
    fn update_overlapping(&mut self, acknowledged: usize, returned: usize) {
        // A long wait also collects enough records from publishers that send at a fixed rate. But
        // unlike publishers that wait for their acknowledgement, they also send during the commit.
        let are_in_step = 4 * returned >= 3 * acknowledged && 4 * self.early <= acknowledged;
        let is_busy = acknowledged >= BUSY_PUBLISHES && self.fastest.ms() <= IN_FLIGHT_MS;
        if are_in_step || is_busy {
            self.misses = 0;
            self.skipped_last /= 2;
            return;
        }

        self.misses += 1;
        if self.misses == MISSES_MAX {
            self.misses = 0;
            self.skipped_last = (8 * self.skipped_last).clamp(OVERLAPPED_MIN, OVERLAPPED_MAX);
            self.skip = self.skipped_last;
        }
    }

    /// Starts a short wait for the publishers that were just acknowledged to publish again. Does
    /// not start one while such waits are being skipped (see `skip`).
    fn await_publishers(&mut self, now: Mono, newly_acknowledged: usize) {
        if newly_acknowledged == 0 {
            return;
        }

        let overlaps = self.overlaps();
        match &mut self.phase {
            // Overlapping commits keep their spacing, whenever the earlier ones complete.
            _ if overlaps => self.skip -= 1,
            Phase::Returning { acknowledged, .. } => *acknowledged += newly_acknowledged,
            Phase::Open | Phase::InFlight { .. } if self.skip > 0 => {
                self.phase = Phase::Open;
                self.skip -= 1;
            }
            Phase::Open | Phase::InFlight { .. } => {
                let commit_ms = now - self.started;
                let until = now + (2 * commit_ms).clamp(RETURN_MS_MIN, RETURN_MS_MAX);
                self.phase = Phase::Returning {
                    acknowledged: newly_acknowledged,
                    returned: 0,
                    until,
                };
            }
        }
    }

    /// Returns whether this leader is likely to start its next group commit within
    /// [`RETURN_MS_MAX`] milliseconds. A group commit appends and replicates the waiting records of
    /// all partitions together.
    pub(super) fn is_imminent(&self) -> bool {
        self.is_unflushed || matches!(self.phase, Phase::Returning { .. })
    }

    /// Returns when the current wait before the next commit ends. Returns `None` if there is no
    /// wait, or if nothing has to be done when it ends.
    pub(super) fn deadline(&self, has_records: bool) -> Option<Mono> {
        match self.phase {
            Phase::Open => None,
            Phase::InFlight { until } => has_records.then_some(until),
            Phase::Returning { until, .. } => Some(until),
        }
    }
}
