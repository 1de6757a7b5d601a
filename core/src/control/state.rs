//! The state of the `Control` state machine: this broker's election role, its state as a candidate
//! or controller, and the brokers' sessions.

use super::balance::Balance;
use super::change::Outlived;
use super::handover::Handovers;
use super::image::{Image, ImageHash, Op};
use super::timing::Timing;
use super::{Command, Event, Ticket};
use crate::Mono;
use crate::ids::{At, BrokerId, ControllerEpoch, RunId, Start, StorageId, TopicId, TopicPartition};
use crate::peer::messages::{AlterIsr, Registration};
use crate::peer::notice::Decline;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// This broker's role in the controller election.
#[derive(Debug)]
pub(super) enum Role {
    /// The broker follows a controller, or waits for its election timeout.
    Follower,
    /// The broker has sent ELECTION messages, and collects the responses.
    Probing(Probe),
    /// The broker waits for a voter with a higher id to win the election.
    Yielding { to: BrokerId, until: Mono },
    /// The broker is a candidate. It has sent CLAIM messages, and collects votes.
    Claiming(Claim),
    /// The broker has won the election. It acts as the controller once the first image of its epoch
    /// is committed.
    Leading(Box<Leading>),
}

/// One round of ELECTION messages, which a broker sends to the voters before it becomes a candidate
/// for controller. Holds the responses so far.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) until: Mono,
    pub(super) answers: BTreeMap<BrokerId, Answer>,
    pub(super) refused: BTreeSet<BrokerId>,
}

/// A voter's response (the OK message) to this broker's ELECTION message.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) hears: bool,
    pub(super) can_lead: bool,
    pub(super) in_cluster: bool,
    pub(super) accepted: At,
    pub(super) storage_id: StorageId,
    pub(super) start: Start,
    pub(super) genesis: Option<Vec<BrokerId>>,
}

/// The state of a check for an existing cluster. An initial voter with an empty volume runs this
/// check before it creates a new cluster. It asks the brokers outside the initial voters whether
/// they already belong to a cluster.
#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    pub(super) responses: BTreeMap<BrokerId, Membership>,
    /// The first request to discovery is still in flight.
    pub(super) awaits_discovery: bool,
    /// When discovery first responded.
    pub(super) discovered_at: Option<Mono>,
    /// How long a cluster's only initial voter waits before it creates the cluster, counted from
    /// discovery's first response. A cluster may already exist, and a restarted discovery service
    /// does not know its brokers until they have registered again.
    pub(super) delay: Mono,
}

/// A broker's response to the question whether it already belongs to a cluster. `Pending` means
/// that it has not responded yet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Membership {
    Pending { since: Mono },
    Empty,
    InCluster,
}

/// The state of this broker's candidacy for controller in one epoch.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) until: Mono,
    pub(super) resend: Mono,
    pub(super) handover: bool,
    /// The volume id and process start of each of the other initial voters. Set only while creating
    /// a new cluster.
    pub(super) founders: Option<BTreeMap<BrokerId, (StorageId, Start)>>,
    pub(super) grants: BTreeMap<BrokerId, StorageId>,
    /// For each voter that has voted for this candidate, the position (controller epoch and
    /// version) of the image that the voter has accepted.
    pub(super) accepted: BTreeMap<BrokerId, At>,
    pub(super) best: Option<Arc<Image>>,
    /// The position (controller epoch and version) of the newest image that any voter has reported.
    /// Until the time `resend`, the candidate needs a vote from a voter that has this image, unless
    /// it has the image itself. After that, any majority is enough.
    pub(super) awaited: At,
}

/// This broker's state in the controller election.
#[derive(Debug)]
pub(super) struct Election {
    pub(super) role: Role,
    pub(super) controller: Option<BrokerId>,
    /// Whether a connection attempt to the controller has been refused since the controller's last
    /// HEARTBEAT.
    pub(super) refused: bool,
    pub(super) lease: Mono,
    pub(super) poked: bool,
    pub(super) timer: Mono,
    pub(super) wait: Mono,
    pub(super) skip: BTreeMap<BrokerId, Mono>,
    pub(super) round: u64,
    /// When the last round of ELECTION messages (the probe) ended, and whether a majority of the
    /// voters responded to it.
    pub(super) last_probe: Option<(Mono, bool)>,
    /// Whether the last round of ELECTION messages timed out before every voter had responded.
    pub(super) probe_timed_out: bool,
    /// When this broker began its current attempt to elect a controller. The attempt can span
    /// several election rounds, and ends when the broker follows a controller or becomes the
    /// controller.
    pub(super) began: Option<Mono>,
    pub(super) followed: Option<(BrokerId, ControllerEpoch)>,
    /// When this broker first found that a majority of the voters had no contact with a controller.
    pub(super) majority_at: Option<Mono>,
}

impl Election {
    pub(super) fn new(now: Mono) -> Self {
        Self {
            role: Role::Follower,
            controller: None,
            refused: false,
            lease: now,
            poked: true,
            timer: now,
            wait: 0,
            skip: BTreeMap::new(),
            round: 0,
            last_probe: None,
            probe_timed_out: false,
            began: None,
            followed: None,
            majority_at: None,
        }
    }

    /// Returns the last controller that this process followed.
    pub(super) fn predecessor(&self) -> Option<BrokerId> {
        self.followed.map(|(id, _)| id)
    }

    pub(super) fn remember(&mut self, controller: BrokerId, epoch: ControllerEpoch) {
        self.followed = Some((controller, epoch));
    }
}

/// The controller's state for one epoch.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) epoch: ControllerEpoch,
    /// Whether the barrier, which is the first image of this epoch, is committed.
    pub(super) ready: bool,
    /// The newest committed image of this epoch. Until the epoch's first image is committed, this
    /// is the image that the controller adopted when it won the election.
    pub(super) current: Arc<Image>,
    pub(super) barrier: At,
    pub(super) inflight: Option<Proposal>,
    /// Admin requests for the next proposal.
    pub(super) commands: VecDeque<(Ticket, Command)>,
    /// Pending registration requests.
    pub(super) registrations: BTreeMap<BrokerId, Registration>,
    /// ISR changes that leaders have requested.
    pub(super) alters: BTreeMap<TopicPartition, AlterIsr>,
    /// Pending reports from replicas that were elected as partition leaders but decline to lead.
    pub(super) declines: BTreeMap<TopicPartition, Decline>,
    /// Leaderless partitions that are waiting for more in-sync replicas to return, each with its
    /// live in-sync replicas. A restarted replica may lead only after it has compared its log with
    /// enough other replicas. The controller elects no leader for such a partition until its list
    /// of live replicas changes.
    pub(super) awaiting: BTreeMap<TopicPartition, Vec<BrokerId>>,
    pub(super) sessions: BTreeMap<BrokerId, BrokerSession>,
    pub(super) next_heartbeat: Mono,
    /// The earliest time at which the controller may again send HANDOVER, which offers its role to
    /// another voter.
    pub(super) next_handover: Mono,
    /// Whether the controller must review its sessions and partitions again, because the image has
    /// changed or time has passed since the last review.
    pub(super) review: bool,
    /// The inputs of the last scan of all partitions, if that scan found nothing to change. The
    /// scan is skipped while its inputs stay the same. They are:
    ///
    /// - The position (controller epoch and version) of the image.
    /// - The brokers that are stopping or have a storage failure.
    /// - The brokers that have been unresponsive for so long that they count as lost.
    /// - Whether all voters are alive, or this controller has waited long enough for them.
    /// - Which brokers have outlived the fenced ones.
    pub(super) scanned: Option<ScanInputs>,
    pub(super) balance: Balance,
    pub(super) handovers: Handovers,
    /// When this broker became the controller of this epoch.
    pub(super) since: Mono,
    /// `next_forget` is when the controller next checks whether it can drop the tombstones of
    /// deleted topics. `obeyed` is the metadata version that every broker had applied at the last
    /// such check.
    pub(super) next_forget: Mono,
    pub(super) obeyed: Option<u64>,
    pub(super) history: VecDeque<PastChange>,
    /// For each voter, the position (controller epoch and version) of the newest image that the
    /// voter is known to have accepted.
    pub(super) accepted: BTreeMap<BrokerId, At>,
}

/// An image that the controller has proposed to the voters, and that is not committed yet.
#[derive(Debug)]
pub(super) struct Proposal {
    pub(super) proposed_at: Mono,
    pub(super) image: Arc<Image>,
    pub(super) base: At,
    pub(super) ops: Vec<Op>,
    pub(super) accepted_by: BTreeMap<BrokerId, StorageId>,
    pub(super) replies: Vec<(Ticket, TopicId, bool)>,
    pub(super) events: Vec<Event>,
}

/// One committed metadata change. It is kept so that a lagging broker can be sent the change
/// instead of the full image.
#[derive(Clone, Debug)]
pub(super) struct PastChange {
    pub(super) base: At,
    pub(super) to: ImageId,
    pub(super) ops: Vec<Op>,
}

impl Leading {
    pub(super) fn new(
        now: Mono,
        epoch: ControllerEpoch,
        current: Arc<Image>,
        accepted: BTreeMap<BrokerId, At>,
    ) -> Self {
        Self {
            epoch,
            ready: false,
            barrier: At {
                epoch,
                version: current.at.version + 1,
            },
            current,
            inflight: None,
            commands: VecDeque::new(),
            registrations: BTreeMap::new(),
            alters: BTreeMap::new(),
            declines: BTreeMap::new(),
            awaiting: BTreeMap::new(),
            sessions: BTreeMap::new(),
            next_heartbeat: now,
            next_handover: now,
            review: true,
            scanned: None,
            balance: Balance::default(),
            handovers: Handovers::default(),
            since: now,
            next_forget: now,
            obeyed: None,
            history: VecDeque::new(),
            accepted,
        }
    }
}

/// The controller's session state for one broker. The state is not persisted, so a new controller
/// starts every session timeout from the beginning.
#[derive(Debug)]
pub(super) struct BrokerSession {
    /// When the broker's registered process was last known to be alive.
    pub(super) last_ack: Mono,
    /// When the last heartbeat that the registered process answered was sent. Unlike `last_ack`,
    /// this does not advance when the controller was suspended.
    pub(super) answered: Mono,
    /// When any process with this broker id last responded. Unlike `last_ack`, this includes
    /// processes that are not registered, because a voter can vote before it is registered.
    pub(super) heard: Option<Mono>,
    /// Set if a process other than the registered one responds with this broker id, for example
    /// after a restart. Holds that process's run id, and the times of its first and latest
    /// responses.
    pub(super) newcomer: Option<(RunId, Mono, Mono)>,
    pub(super) applied: At,
    pub(super) can_lead: bool,
    pub(super) stopping: bool,
    /// When the controller first saw that the broker is stopping.
    pub(super) stopping_since: Option<Mono>,
    pub(super) storage_ok: bool,
    /// The feature level that the broker has requested, because it needs a feature of that level.
    /// The controller raises the cluster's level once all brokers support the requested level.
    pub(super) needs_level: u16,
    /// When a connection attempt to the broker was first refused. Only attempts after the broker's
    /// last response count.
    pub(super) first_refusal: Option<Mono>,
    /// Whether the broker's process is assumed to have exited, because two connection attempts at
    /// least `Timing::refusals` apart were refused.
    pub(super) gone: bool,
    /// The position (controller epoch and version) of the image that the broker must apply before
    /// the controller unfences it. A fenced broker is treated as unavailable.
    pub(super) must_apply: At,
    /// When this controller registered the current process, or 0 if an earlier controller did.
    pub(super) admitted: Mono,
    /// The start of the period in which the broker has responded without interruption. Fencing
    /// restarts it.
    pub(super) since: Mono,
    /// When the broker was last seen fenced, stopping or unable to write.
    pub(super) unfit_at: Mono,
    /// The newest image sent to the broker, and when it was sent.
    pub(super) sent: Option<(At, Mono)>,
}

impl BrokerSession {
    pub(super) fn new(now: Mono, heard: bool) -> Self {
        Self {
            last_ack: now,
            answered: 0,
            heard: heard.then_some(now),
            newcomer: None,
            applied: At::default(),
            can_lead: false,
            stopping: false,
            stopping_since: None,
            storage_ok: true,
            needs_level: 0,
            first_refusal: None,
            gone: false,
            must_apply: At::default(),
            admitted: 0,
            since: now,
            unfit_at: now,
            sent: None,
        }
    }

    pub(super) fn alive(&self, now: Mono, timing: &Timing) -> bool {
        !self.gone && now < self.last_ack + timing.session
    }

    /// Starts the session of a process that was just registered.
    pub(super) fn admit(&mut self, now: Mono, at: At) {
        *self = Self {
            must_apply: at,
            heard: self.heard,
            admitted: now,
            ..Self::new(now, false)
        };
    }
}

/// See [`Leading::scanned`].
type ScanInputs = (At, BTreeSet<BrokerId>, BTreeSet<BrokerId>, bool, Outlived);

/// An image's position (controller epoch and version) and its expected hash.
pub(super) type ImageId = (At, ImageHash);
