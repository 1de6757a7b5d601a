//! Messages between brokers on the peer listener. All are authenticated with the cluster secret.

use crate::control::image::{Image, ImageHash, Op};
use crate::dedup::Receipts;
use crate::ids::{
    At, BrokerEpoch, BrokerId, ClusterId, ControllerEpoch, LeaderEpoch, Offset, PartEpoch, RunId,
    Start, StorageId, TopicPartition,
};
use crate::record::Batch;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Header of every request between brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHeader {
    /// The sender's cluster, if it already belongs to one. A request from a different cluster is
    /// rejected with 421.
    pub cluster_id: Option<ClusterId>,
    /// The sender.
    pub from: BrokerId,
    /// The sender's volume.
    pub from_storage: StorageId,
    /// The intended receiver. The receiving broker checks this id, because it may have taken over
    /// the address of the broker that the sender wanted to reach.
    pub to: BrokerId,
    /// Version of the messages ([`crate::limits::PROTO`]).
    pub proto: u16,
}

/// Why a request between brokers reached the wrong receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misdirected {
    /// The request was meant for another broker that used to have this broker's address.
    OtherBroker,
    /// The sender belongs to another cluster.
    OtherCluster,
}

/// Checks whether a request has reached the right receiver, and returns the reason if not. `me` and
/// `mine` are this broker and its cluster. `to` is the intended receiver, and `theirs` is the
/// sender's cluster.
pub fn misdirected(
    me: BrokerId,
    mine: Option<ClusterId>,
    to: BrokerId,
    theirs: Option<ClusterId>,
) -> Option<Misdirected> {
    let foreign = mine.is_some() && theirs.is_some() && mine != theirs;
    if to != me {
        Some(Misdirected::OtherBroker)
    } else {
        foreign.then_some(Misdirected::OtherCluster)
    }
}

/// The body of `POST /internal/messages`: control messages, listed in the order in which they were
/// sent. Whole bundles may be lost, duplicated or reordered in transit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageBundle {
    /// Identifies the sender and the intended receiver.
    pub header: PeerHeader,
    /// The messages.
    pub messages: Vec<Message>,
}

impl MessageBundle {
    /// Serializes the request body.
    ///
    /// The body may hold megabytes of metadata, which unoptimized code serializes slowly. This
    /// function is therefore defined in this crate, which is compiled with optimizations even in
    /// test builds.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("messages are plain data")
    }

    /// Parses a request body.
    ///
    /// # Errors
    /// Fails if the body is not a JSON message bundle.
    pub fn from_json(body: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(body)
    }
}

/// The controller that a voter last heard from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// The controller.
    pub id: BrokerId,
    /// The controller's epoch.
    pub epoch: ControllerEpoch,
}

/// The contents of a new image, either in full or as changes to an earlier image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImageBody {
    /// Changes to the earlier image that `base` identifies.
    Delta {
        /// The epoch and version of the image to which `ops` apply.
        base: At,
        /// The operations, in the order in which they apply.
        ops: Vec<Op>,
    },
    /// The whole image.
    Full(Arc<Image>),
}

/// Control messages between brokers. ELECTION, OK and COORDINATOR have the same names as in the
/// Bully election algorithm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Message {
    /// Candidate to all voters: finds out which voters are reachable, and whether any has recently
    /// heard from a controller. This is the ELECTION message of the Bully algorithm. It is a
    /// pre-vote, sent before the candidate asks for votes in a new epoch.
    Election {
        /// Numbers the sender's attempts at an election. The OK response echoes it.
        round: u64,
        /// The sender's epoch.
        epoch: ControllerEpoch,
        /// The epoch and version of the newest image that the sender has accepted.
        accepted: At,
    },
    /// Voter to candidate: the response to ELECTION. If the voter has a higher id than the
    /// candidate and sets `can_lead`, the voter takes over the election, as in the Bully algorithm.
    Ok {
        /// The `round` of the ELECTION message that this message responds to.
        round: u64,
        /// The voter's epoch.
        epoch: ControllerEpoch,
        /// The epoch and version of the newest image that the voter has accepted.
        accepted: At,
        /// The controller that the voter has recently heard from, if any.
        hears: Option<Heard>,
        /// Whether the voter could become controller itself.
        can_lead: bool,
        /// The voter's cluster, or `None` if its volume is empty. A new cluster is founded only if
        /// all volumes are empty.
        cluster_id: Option<ClusterId>,
        /// The voter's volume.
        storage_id: StorageId,
        /// Identifies the current run of the voter's process on its volume. The value changes with
        /// every restart.
        start: Start,
        /// The ids of the cluster's initial voters, according to this voter's configuration.
        genesis: Option<Vec<BrokerId>>,
    },
    /// Candidate to voters: requests a vote, which is a promise to reject older epochs. This is
    /// phase 1 (prepare) of CASPaxos.
    Claim {
        /// The epoch in which the candidate wants to become controller.
        epoch: ControllerEpoch,
        /// The epoch and version of the newest image that the candidate has accepted.
        accepted: At,
        /// The boot count and run id of the candidate's process. If the voter knows of a later
        /// start of that broker, the candidate's volume was rolled back to an older copy.
        start: Start,
        /// The id of the volume that the candidate expects the voter to have. A voter with a
        /// different volume denies its vote.
        expect_storage: StorageId,
        /// The latest start of the voter's process (boot count and run id) that the candidate knows
        /// of. If the voter's current start is neither this one nor a later one, its volume was
        /// rolled back to an older copy.
        expect_start: Option<Start>,
        /// Whether the current controller asked the candidate to take over. If so, voters do not
        /// wait for that controller's lease to expire.
        handover: bool,
        /// The full list of founding voters. It is set only when the candidate requests votes for
        /// the first epoch of a new cluster.
        genesis: Option<Vec<BrokerId>>,
    },
    /// Voter to candidate: the vote in response to CLAIM. A granted vote is a promise to reject
    /// older epochs, and is synced to disk before this message is sent (E2).
    Grant {
        /// The requested epoch if the vote is granted, otherwise the voter's current epoch.
        epoch: ControllerEpoch,
        /// Whether the voter votes for the candidate in the requested epoch.
        granted: bool,
        /// The epoch and version of the newest image that the voter has accepted.
        accepted: At,
        /// The voter's accepted image, included only if it is newer than the candidate's image.
        image: Option<Arc<Image>>,
        /// The candidate's volume. The vote is valid only for this volume, and not for a broker
        /// with the same id but a different volume.
        to_storage: StorageId,
        /// The voter's volume.
        storage_id: StorageId,
    },
    /// Controller to all brokers: announces a new controller. The controller sends this message
    /// after it has committed its first image, which is called the barrier. The message is only a
    /// hint.
    Coordinator {
        /// The controller's epoch.
        epoch: ControllerEpoch,
        /// The epoch and version of the first image that the new controller committed.
        committed: At,
    },
    /// Controller to voters: proposes an image. This is phase 2 (accept) of CASPaxos.
    Accept {
        /// The proposer's epoch.
        epoch: ControllerEpoch,
        /// The epoch and version of the proposed image. The epoch is the proposer's.
        at: At,
        /// The expected hash of the image that `body` produces.
        hash: ImageHash,
        /// The image.
        body: ImageBody,
        /// The id of the volume that the controller expects the voter to have. A voter with a
        /// different volume does not accept the image.
        expect_storage: StorageId,
        /// The latest start of the voter's process (boot count and run id) that the controller
        /// knows of. If the voter's current start is neither this one nor a later one, its volume
        /// was rolled back to an older copy.
        expect_start: Option<Start>,
    },
    /// Voter to controller: the voter has accepted the proposed image and synced it to disk.
    Accepted {
        /// The controller epoch of the ACCEPT message that this message responds to.
        epoch: ControllerEpoch,
        /// The epoch and version of the image that the ACCEPT message proposed.
        at: At,
        /// The voter's volume. A response from a replaced volume does not count.
        storage_id: StorageId,
    },
    /// Voter to controller: requests the full image. The ACCEPT message contained only a delta
    /// (changes to an earlier image), and the voter does not have that earlier image.
    NeedFull {
        /// The controller epoch of the ACCEPT message that this message responds to.
        epoch: ControllerEpoch,
        /// The epoch and version of the image that the ACCEPT message proposed.
        at: At,
    },
    /// The response to a message with a stale epoch.
    Fenced {
        /// The epoch of the broker that rejected the message.
        epoch: ControllerEpoch,
    },
    /// Controller to every broker, every 250 milliseconds: renews the controller's lease and the
    /// broker's session, and announces the committed image.
    Heartbeat {
        /// The controller's epoch.
        epoch: ControllerEpoch,
        /// The time at which the controller sent this heartbeat, on its own clock. The response
        /// echoes it.
        sequence: u64,
        /// The epoch and version of the newest committed image.
        committed: At,
    },
    /// Broker to controller: the response to HEARTBEAT, which keeps the broker's session alive.
    HeartbeatAck {
        /// The controller epoch of the HEARTBEAT message that this message responds to.
        epoch: ControllerEpoch,
        /// The `sequence` of the HEARTBEAT message that this message responds to.
        sequence: u64,
        /// The epoch under which the process is registered, or 0 before it registers.
        broker_epoch: BrokerEpoch,
        /// Identifies the current run of the sender's process. The id changes with every restart.
        run_id: RunId,
        /// The epoch and version of the image that the sender has applied.
        applied: At,
        /// Whether the sender could become controller.
        can_lead: bool,
        /// Whether the sender is shutting down and wants other brokers to take over the partitions
        /// that it leads.
        stopping: bool,
        /// Whether the sender's storage accepts writes.
        storage_ok: bool,
        /// The feature level to which the sender wants the controller to raise the cluster. 0 if
        /// the sender needs no particular level, or if its build does not report this.
        #[serde(default)]
        needs_level: u16,
    },
    /// Controller to a broker whose image is out of date: delivers a committed image.
    Committed {
        /// The controller's epoch.
        epoch: ControllerEpoch,
        /// The epoch and version of the committed image.
        at: At,
        /// The expected hash of the image that `body` produces.
        hash: ImageHash,
        /// The image's contents.
        body: ImageBody,
    },
    /// Current controller to the voter chosen as its successor: requests that the voter send CLAIM
    /// immediately, in order to become the controller.
    Handover {
        /// The current controller's epoch.
        epoch: ControllerEpoch,
    },
    /// Broker to controller: requests that this broker process be registered in the cluster.
    Register(Registration),
    /// Rejects the registration of a broker process. Either a newer process is using the same
    /// broker id, or the rejected process runs on a volume that was rolled back to an older copy.
    RegisterRefused {
        /// The refused process.
        run_id: RunId,
        /// The reason, for the refused process's log and exit message.
        reason: String,
    },
    /// Partition leader to controller: change the in-sync replicas.
    AlterIsr(AlterIsr),
    /// Controller to partition leader: refuse new publishes, because leadership is about to move.
    Pause(Pause),
    /// Partition leader to controller: the response to PAUSE. It lists the requested partitions
    /// that have no publish in flight.
    Paused(Pause),
    /// Broker to broker: exchanges hints about brokers, such as their addresses. See
    /// [`crate::control::gossip`].
    Gossip(crate::control::gossip::GossipMessage),
}

impl Message {
    /// Returns whether the message holds a whole image, which may be large.
    pub fn holds_image(&self) -> bool {
        matches!(
            self,
            Self::Accept {
                body: ImageBody::Full(_),
                ..
            } | Self::Committed {
                body: ImageBody::Full(_),
                ..
            } | Self::Grant { image: Some(_), .. }
        )
    }
}

/// The controller's request to pause partitions, or the response to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The controller.
    pub controller: BrokerId,
    /// The controller's epoch.
    pub epoch: ControllerEpoch,
    /// Identifies the pause request within the controller's epoch.
    pub sequence: u64,
    /// The partitions to pause, each with the epoch of the leader that is about to be replaced.
    pub partitions: Vec<(TopicPartition, LeaderEpoch)>,
}

/// The information with which a broker process registers at the controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The broker's id.
    pub id: BrokerId,
    /// The broker's volume.
    pub storage_id: StorageId,
    /// The number of times that a broker process has started on this volume.
    pub boot: u64,
    /// Identifies the process that registers.
    pub run_id: RunId,
    /// The base URL of the broker's client listener.
    pub api_base: String,
    /// The base URL of the broker's peer listener.
    pub peer_base: String,
    /// The zone (failure domain) in which the broker runs, if known.
    pub zone: Option<String>,
    /// The lowest and highest feature level that the broker supports.
    pub versions: (u16, u16),
    /// Whether the broker encrypts the records that it stores. `None` if its build does not report
    /// this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed: Option<bool>,
}

impl Registration {
    /// Returns the value that identifies this start of the broker's process.
    pub fn start(&self) -> Start {
        Start {
            boot: self.boot,
            run_id: self.run_id,
        }
    }
}

/// A leader's request to change the in-sync replicas of one partition. The controller accepts the
/// request only if the leader and all the epochs in it match the current image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterIsr {
    /// The partition whose ISR is to change.
    pub partition: TopicPartition,
    /// The leader that requests the change.
    pub leader: BrokerId,
    /// The epoch of the leader's registration.
    pub broker_epoch: BrokerEpoch,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// The version of the partition's state that the request is based on, used as a compare-and-set
    /// token.
    pub part_epoch: PartEpoch,
    /// The requested ISR members, each with its broker epoch as known to the leader.
    pub isr: Vec<(BrokerId, BrokerEpoch)>,
    /// Where the leader's log ends, if the image suspects a [loss](crate::loss).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end: Option<Offset>,
}

/// Leader to follower: batches to append. An item without batches only reports the high watermark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicateRequest {
    /// The broker epoch under which the sender is registered.
    pub from_epoch: BrokerEpoch,
    /// The receiver's broker epoch, as known to the sender. The receiver rejects the request if it
    /// is registered under a different epoch.
    pub to_epoch: BrokerEpoch,
    /// One item per partition.
    pub items: Vec<ReplicateItem>,
}

/// One partition's part of a [`ReplicateRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicateItem {
    /// The partition to replicate.
    pub partition: TopicPartition,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// Offset at which `batches` start; the follower's log must match up to here.
    pub from: Offset,
    /// Leader epoch of the record before `from` (0 when `from` is the log's start).
    pub prev_epoch: LeaderEpoch,
    /// Whole batches, contiguous from `from`.
    pub batches: Vec<Batch>,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The first offset that the leader's log retains.
    pub log_start: Offset,
    /// Present if the follower may lack deleted records, and the partition has idempotency keys.
    pub skipped: Option<Skipped>,
}

/// What remains of records that the leader has deleted before a follower could copy them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// Below this offset, the follower's log is known to match the leader's.
    pub from: Offset,
    /// The idempotency keys from there up to the item's batches.
    pub receipts: Vec<Receipts>,
}

/// Follower to leader: the response to a replication request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateReply {
    /// The broker epoch under which the follower is registered.
    pub broker_epoch: BrokerEpoch,
    /// One outcome per item, in request order.
    pub outcomes: Vec<ReplicateOutcome>,
}

/// The result of one [`ReplicateItem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicateOutcome {
    /// The follower's synced log matches the leader's below `match_end`. The follower's log may
    /// extend further, but the request did not prove that the rest matches.
    Matched {
        /// The follower's log is proven to match the leader's at all offsets below this one.
        match_end: Offset,
    },
    /// The follower's log differs from the leader's before the item's start offset, `from`. The
    /// leader retries from an earlier offset, where the logs may agree (KIP-101, KIP-279).
    Diverged {
        /// The highest leader epoch in the follower's log that is at most the request item's
        /// `prev_epoch`.
        epoch: LeaderEpoch,
        /// The offset at which the leader epoch `epoch` ends in the follower's log.
        end_offset: Offset,
    },
    /// The follower knows a newer leader.
    Fenced {
        /// The newer leader's epoch.
        leader_epoch: LeaderEpoch,
    },
    /// The follower cannot accept the item. Either the follower's image does not (yet) list it as a
    /// replica of the partition, or the request has the wrong broker epoch for the follower.
    Unknown,
    /// The follower's disk is full.
    Full,
}

/// The bounds of one partition's log on its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionEnds {
    /// The partition that the bounds belong to.
    pub partition: TopicPartition,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// The first retained offset.
    pub log_start: Offset,
    /// Records below this offset are committed.
    pub high_watermark: Offset,
    /// No record at or after this offset has been acknowledged with `acks=all`. It can exceed
    /// `high_watermark` on a new leader, whose predecessor may have acknowledged more records.
    pub acked_end: Offset,
}

impl PartitionEnds {
    /// Returns the number of records that remain for a reader with this committed offset (−1 for
    /// none). Records deleted by retention are not counted.
    pub fn lag(&self, committed: i64) -> u64 {
        let next = u64::try_from(committed.saturating_add(1)).unwrap_or_default();
        self.high_watermark.saturating_sub(next.max(self.log_start))
    }
}
