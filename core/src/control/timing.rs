//! The control plane's timeouts and intervals, after scaling. They affect only liveness: no safety
//! rule depends on a clock.

use crate::Mono;

/// The scaled timeouts and intervals, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The interval between HEARTBEATs to the same broker.
    pub(crate) heartbeat: Mono,
    /// The election timeout of the voter with the highest id. It spans at least four heartbeats.
    pub(crate) elect: Mono,
    /// Added to the election timeout for each voter with a higher id, so that there is normally one
    /// candidate.
    pub(crate) rank: Mono,
    /// A controller steps down if a majority has not responded for this long. Less than `elect`.
    pub(crate) lease: Mono,
    /// How long to wait for OK responses.
    pub(crate) ok: Mono,
    /// How long to wait for the COORDINATOR message of a higher voter.
    pub(crate) coordinator: Mono,
    /// How long to wait for GRANT responses.
    pub(crate) claim: Mono,
    /// How long a higher voter that failed to become controller is ignored.
    pub(crate) skip: Mono,
    /// The session timeout, after which an unresponsive broker is fenced.
    pub(crate) session: Mono,
    /// Two refused connections at least this far apart end a session immediately.
    pub(crate) refusals: Mono,
    /// After this long without a heartbeat, a follower probes its controller's port to detect a
    /// refused connection.
    pub(crate) poke: Mono,
    /// A tick that is later than this means that this process was paused, not that the controller
    /// was unresponsive.
    pub(crate) late: Mono,
    /// The time allowed for processing the inbox after a late tick.
    pub(crate) grace: Mono,
    /// The interval between gossip rounds.
    pub(crate) gossip: Mono,
    /// The interval between announcements of an unregistered process.
    pub(crate) announce: Mono,
    /// The maximum wait for a handover before stopping anyway.
    pub(crate) stop: Mono,
    /// Gossip entries are dropped if they are unchanged for this long.
    pub(crate) forget: Mono,
    /// A founder that lost its volume regains its vote after responding without interruption for
    /// this long.
    pub(crate) replace: Mono,
    /// The maximum time after its registration that a broker reports itself as not ready because it
    /// lacks its vote.
    pub(crate) vote: Mono,
    /// A feature level is raised once all brokers that support it have been running for this long.
    pub(crate) raise: Mono,
    /// With `preempt`, a higher voter must have been back for this long before the controller hands
    /// over to it.
    pub(crate) preempt: Mono,
    /// How long a broker must have been active with working storage before leadership returns to
    /// it.
    pub(crate) stable: Mono,
    /// How long all brokers must have been active with working storage before a rebalance moves
    /// anything.
    pub(crate) steady: Mono,
    /// The interval between two groups of partitions whose leadership returns to the preferred
    /// replica.
    pub(crate) balance: Mono,
    /// How long a partition is exempt from returning to its preferred leader. The period starts
    /// with an attempt to return it, or when an administrator chooses its leader.
    pub(crate) hold: Mono,
    /// How long a paused leader waits for its publishes in flight.
    pub(crate) pause_idle: Mono,
    /// How long the controller waits for a paused leader. More than `pause_idle`.
    pub(crate) pause_response: Mono,
    /// How long a pause lasts. It exceeds `pause_response` by the time that a commit may take.
    pub(crate) pause: Mono,
    /// The interval between checks for tombstones that can be dropped.
    pub(crate) tombstones: Mono,
    /// How long to wait for an unresponsive broker before an unclean election, if the topic allows
    /// one.
    pub(crate) abandon: Mono,
    /// How long after an election the controller waits for all voters to register.
    pub(crate) settle: Mono,
    /// After a start, how long an election waits for the remaining voters once it has a majority.
    pub(crate) all_voters: Mono,
    /// How long a replica stays leader if it was elected because its log is the most complete, so
    /// that the other replicas can copy from it.
    pub(crate) complete: Mono,
}

impl Timing {
    /// Returns the timeouts of `docs/internals/protocol.md`, multiplied by `scale` (0 counts as 1).
    pub(crate) fn scaled(scale: u32) -> Self {
        let scale = Mono::from(scale.max(1));
        Self {
            heartbeat: 250 * scale,
            elect: 1_000 * scale,
            rank: 150 * scale,
            lease: 800 * scale,
            ok: 250 * scale,
            coordinator: 750 * scale,
            claim: 500 * scale,
            skip: 10_000 * scale,
            session: 1_500 * scale,
            refusals: 200 * scale,
            poke: 350 * scale,
            late: 300 * scale,
            grace: 250 * scale,
            gossip: 1_000 * scale,
            announce: 500 * scale,
            stop: 2_000 * scale,
            forget: 3_600_000 * scale,
            replace: 30_000 * scale,
            vote: 600_000 * scale,
            raise: 600_000 * scale,
            preempt: 30_000 * scale,
            stable: 30_000 * scale,
            steady: 10_000 * scale,
            balance: 1_000 * scale,
            hold: 60_000 * scale,
            pause_idle: 2_000 * scale,
            pause_response: 3_000 * scale,
            pause: 5_000 * scale,
            tombstones: 60_000 * scale,
            abandon: 15_000 * scale,
            settle: 5_000 * scale,
            all_voters: 3_000 * scale,
            complete: 2_000 * scale,
        }
    }

    /// Returns the timeouts for brokers whose syncs take `delay`. A broker handles no message while
    /// it syncs, and a write with a checkpoint takes up to four syncs.
    pub(crate) fn allowing(self, delay: Mono) -> Self {
        Self {
            elect: self.elect + 4 * delay,
            lease: self.lease + 4 * delay,
            session: self.session + 4 * delay,
            ok: self.ok + 2 * delay,
            claim: self.claim + 4 * delay,
            coordinator: self.coordinator + 6 * delay,
            ..self
        }
    }
}
