//! The control plane's timeouts and intervals, after scaling. They affect only liveness: no safety
//! rule depends on a clock.

use crate::Mono;

/// The control plane's timeouts and intervals in milliseconds, already multiplied by the configured
/// timeout scale.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The interval between HEARTBEATs to the same broker.
    pub(crate) heartbeat: Mono,
    /// The election timeout of the voter with the highest id. It spans at least four heartbeats.
    pub(crate) elect: Mono,
    /// Added to a voter's election timeout once for each voter with a higher id. The timeouts then
    /// expire at different times, so that there is normally only one candidate.
    pub(crate) rank: Mono,
    /// A controller steps down if a majority of the voters has not responded for this long. This is
    /// shorter than the election timeout `elect`.
    pub(crate) lease: Mono,
    /// How long a broker waits for the OK responses to its ELECTION messages.
    pub(crate) ok: Mono,
    /// How long a broker that has yielded to a voter with a higher id waits for that voter to
    /// announce its victory with a COORDINATOR message.
    pub(crate) coordinator: Mono,
    /// How long a candidate waits for votes (GRANT messages) after it has sent CLAIM.
    pub(crate) claim: Mono,
    /// A broker normally leaves the election to a voter with a higher id. If that voter fails to
    /// become controller, the broker stops yielding to it for this long.
    pub(crate) skip: Mono,
    /// The session timeout, after which an unresponsive broker is fenced.
    pub(crate) session: Mono,
    /// If two connection attempts to a broker are refused at least this far apart, the controller
    /// ends that broker's session without waiting for the session timeout.
    pub(crate) refusals: Mono,
    /// After this long without a heartbeat, a broker sends a message to its controller to find out
    /// whether the controller's port refuses connections.
    pub(crate) poke: Mono,
    /// If a tick arrives more than this long after its deadline, this process assumes that it was
    /// paused. It then extends its timers instead of concluding that other brokers were
    /// unresponsive.
    pub(crate) late: Mono,
    /// How long timers are extended after this process was paused, so that it can first process the
    /// messages that arrived during the pause.
    pub(crate) grace: Mono,
    /// The interval between gossip rounds.
    pub(crate) gossip: Mono,
    /// How often an unregistered broker sends its registration to some of its peers while it
    /// receives no heartbeats.
    pub(crate) announce: Mono,
    /// How long a stopping broker stays in its ISRs, in case the other brokers are stopping too. It
    /// is longer than the controller takes to notice a crash.
    pub(crate) linger: Mono,
    /// How long a stopping broker waits for the handover of its leaderships before it stops anyway.
    pub(crate) stop: Mono,
    /// Gossip entries are dropped if they are unchanged for this long.
    pub(crate) forget: Mono,
    /// How long an initial voter that lost its volume must respond without interruption before the
    /// controller makes it a voter again.
    pub(crate) replace: Mono,
    /// How long, at most, a broker reports itself as not ready while it waits to become a voter
    /// again. The time counts from the broker's registration.
    pub(crate) vote: Mono,
    /// The controller raises the feature level only after all brokers have been running for this
    /// long. Until then, an upgrade may still be in progress and could be rolled back.
    pub(crate) raise: Mono,
    /// How long a voter with a higher id must have been running before the controller hands over
    /// its role to that voter. This handover happens only if the configuration option `preempt` is
    /// enabled.
    pub(crate) preempt: Mono,
    /// How long a broker must have been active with working storage before it regains the
    /// leadership of the partitions for which it is the preferred replica.
    pub(crate) stable: Mono,
    /// How long all brokers must have been active with working storage before a rebalance moves
    /// anything.
    pub(crate) steady: Mono,
    /// The controller moves leadership back to preferred replicas for one group of partitions at a
    /// time. This is the interval between two groups.
    pub(crate) balance: Mono,
    /// How long automatic leader balancing skips a partition. The period starts when the balancer
    /// attempts to move the partition's leadership, or when an administrator chooses the
    /// partition's leader.
    pub(crate) hold: Mono,
    /// How long a leader that has paused a partition for a planned leader change waits for its
    /// in-flight publishes to complete.
    pub(crate) pause_idle: Mono,
    /// How long the controller waits for a leader to confirm that it has paused a partition. This
    /// is longer than `pause_idle`.
    pub(crate) pause_response: Mono,
    /// How long a leader rejects publishes to a partition that it has paused for a planned leader
    /// change. This is `pause_response` plus the time that committing the change may take.
    pub(crate) pause: Mono,
    /// The interval between checks for topic tombstones that can be dropped. Such a tombstone is an
    /// entry in the image that records the deletion of a topic.
    pub(crate) tombstones: Mono,
    /// How long to wait for an unresponsive broker before an unclean election, if the topic allows
    /// one.
    pub(crate) abandon: Mono,
    /// How long a newly elected controller waits for all voters to register before it creates the
    /// internal topics. The wait lets their replicas be spread over all brokers.
    pub(crate) settle: Mono,
    /// How long a newly started broker delays an election to wait for responses from all voters,
    /// after a majority has already responded.
    pub(crate) all_voters: Mono,
    /// How long a replica stays the leader after it was elected for having the most complete log.
    /// The other replicas use this time to copy the records that they lack.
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
            linger: 750,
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

    /// Returns these timeouts, extended for brokers on which one disk sync takes `delay`
    /// milliseconds. A broker handles no message while it syncs, and a write with an SQLite
    /// checkpoint takes up to four syncs. The timeouts therefore grow by multiples of `delay`.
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
