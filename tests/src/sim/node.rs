//! One simulated broker: a volume and, while the broker is up, a process with the production state
//! machines and its own clock.

use super::coordinators::Coordinated;
use super::disk::Disk;
use pubsub_core::contact::Contact;
use pubsub_core::control::{self, Control};
use pubsub_core::health::Monitor;
use pubsub_core::ids::{At, BrokerEpoch, BrokerId, RunId, TopicPartition};
use pubsub_core::partition::{ReplicaView, Replicas, RequestId};
use std::collections::BTreeMap;

/// A local monotonic clock. It starts at an arbitrary value, runs slightly fast or slow, and stops
/// while its machine is frozen.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    base: u64,
    started: u64,
    /// Milliseconds gained or lost per second.
    drift: i64,
    /// The total time for which the clock has been stopped, in milliseconds. If the clock is
    /// stopped now, this includes the part of the stop that is still in the future.
    frozen: u64,
    /// The simulated time at which the clock resumes, or at which it last resumed.
    frozen_until: u64,
}

impl Clock {
    /// Creates a clock that shows `base` at `now`.
    pub fn new(base: u64, now: u64, drift: i64) -> Self {
        Self {
            base,
            started: now,
            drift,
            frozen: 0,
            frozen_until: now,
        }
    }

    /// Returns the local time at the simulated time `now`.
    pub fn local(&self, now: u64) -> u64 {
        let frozen = self.frozen - self.frozen_until.saturating_sub(now);
        let passed = now.saturating_sub(self.started).saturating_sub(frozen);
        self.base + passed.saturating_mul(self.rate()) / 1_000
    }

    /// Returns the earliest simulated time at which this clock shows `local` or later.
    pub fn global(&self, local: u64) -> u64 {
        let passed = local
            .saturating_sub(self.base)
            .saturating_mul(1_000)
            .div_ceil(self.rate());
        self.started
            .saturating_add(passed)
            .saturating_add(self.frozen)
    }

    /// Stops the clock from `now` to `until`. Time that an earlier freeze already covers is not
    /// counted twice.
    pub fn freeze(&mut self, now: u64, until: u64) {
        self.frozen += until.saturating_sub(now.max(self.frozen_until));
        self.frozen_until = self.frozen_until.max(until);
    }

    /// Resumes the clock at `now`, ending its freeze early.
    pub fn thaw(&mut self, now: u64) {
        self.frozen -= self.frozen_until.saturating_sub(now);
        self.frozen_until = self.frozen_until.min(now);
    }

    fn rate(&self) -> u64 {
        1_000_u64.saturating_add_signed(self.drift).max(1)
    }
}

/// A running process.
pub struct Process {
    /// A number that is unique among all processes of one simulation run. Simulator events use it
    /// to identify this process.
    pub serial: u64,
    /// The id that the process generates at startup and reports to other brokers. It distinguishes
    /// the process from earlier processes of the same broker.
    pub run_id: RunId,
    pub control: Control,
    pub replicas: Replicas,
    pub monitor: Monitor,
    /// The state machine that detects whether this process is cut off from the other brokers.
    pub contact: Contact,
    /// The start time of the process's current disk probe. If no probe is running, the start time
    /// of the next probe.
    pub probe_at: u64,
    /// Whether this process refuses new client connections.
    pub at_connection_limit: bool,
    /// The inputs that have arrived while the process's control plane waits for a slow write.
    /// `None` if the control plane is not waiting.
    pub backlog: Option<Vec<control::Input>>,
    pub clock: Clock,
    /// The epoch and version of the image that this process has applied.
    pub applied: At,
    /// When the next tick of this process's `control` state machine is scheduled.
    pub control_tick: Option<u64>,
    /// When the next tick of this process's `replicas` state machine is scheduled.
    pub replicas_tick: Option<u64>,
    /// The scheduled arrival time of the last message between this process's state machines. No
    /// later message is scheduled before this time, so the messages arrive in order.
    pub inner_at: u64,
    /// For each follower, the ids of the replication requests (pushes) whose responses this process
    /// is waiting for, oldest first.
    pub outstanding: BTreeMap<BrokerId, Vec<u64>>,
    /// The replication requests that this process has received but not yet responded to. Each value
    /// is the sending broker, the serial number of the sender's process, and the sender's id for
    /// the request.
    pub asked: BTreeMap<RequestId, (BrokerId, u64, u64)>,
    /// The state of each replica that this process exposes to readers.
    pub views: BTreeMap<TopicPartition, ReplicaView>,
    /// The groups that this process coordinates.
    pub groups: Option<Coordinated>,
    /// The broker epoch from this process's most recently observed registration.
    pub broker_epoch: BrokerEpoch,
}

/// One broker.
pub struct Node {
    pub id: BrokerId,
    /// The broker's volume.
    pub disk: Disk,
    /// The broker's process, or `None` while the broker is down.
    pub process: Option<Process>,
    /// No event reaches the process before this time.
    pub paused_until: u64,
    /// The drift of the broker's clock, in milliseconds per second.
    pub drift: i64,
    /// The lowest and highest feature levels that the broker's release supports.
    pub versions: (u16, u16),
    /// Whether the broker's process was asked to shut down.
    pub stopping: bool,
    /// An earlier snapshot of the broker's volume.
    pub copy: Option<Disk>,
    /// Whether the broker's volume was restored from the snapshot in `copy`, and the broker has not
    /// registered with the controller since then.
    pub old_copy: bool,
    /// Whether writes to the broker's promise file (its stored election state) fail because the
    /// disk is full. The broker's process exits when such a write fails.
    pub promises_full: bool,
    /// How long it takes the broker to sync its election state or to probe its disk, in
    /// milliseconds.
    pub sync_ms: u64,
    /// Whether the broker's disk has silently lost synced records.
    pub has_lost_writes: bool,
}

impl Node {
    /// Returns whether the broker has a running process with this serial number.
    pub fn runs(&self, serial: u64) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.serial == serial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freezes_that_overlap_hide_their_time_once() {
        let mut clock = Clock::new(0, 0, 0);
        clock.freeze(1_000, 3_000);
        clock.freeze(2_000, 4_000);
        assert_eq!(clock.local(2_500), 1_000, "it stands still");
        assert_eq!(clock.local(4_500), 1_500);
        assert_eq!(clock.global(1_500), 4_500);
    }

    #[test]
    fn a_clock_that_is_let_go_runs_on_at_once() {
        let mut clock = Clock::new(0, 0, 0);
        clock.freeze(1_000, 9_000);
        clock.thaw(2_000);
        assert_eq!(clock.local(3_000), 2_000);
        clock.freeze(4_000, 5_000);
        assert_eq!(clock.local(6_000), 4_000);
    }
}
