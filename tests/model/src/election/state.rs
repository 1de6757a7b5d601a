//! The state types of the election model.

use std::collections::BTreeSet;

/// A data volume with the process that runs on it. Several volumes may share one broker id.
pub type Volume = u8;
/// A set of volumes, one bit each.
pub type Volumes = u8;
/// An image (the cluster metadata), modeled as the list of all changes that produced it.
pub type Image = Vec<Change>;

/// One proposed change of the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Change {
    /// The epoch of the controller that proposed this change.
    pub epoch: u8,
    /// The volume of the controller that proposed this change.
    pub by: Volume,
    /// The voters after this change.
    pub voters: Volumes,
}

/// The role of a volume's process in the election. The role is not stored on disk, so it is lost
/// when the process exits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The process is neither a candidate nor the controller.
    Follower,
    /// The process is a candidate. It collects the voters' promises, and keeps the newest image
    /// that they sent.
    Claiming {
        /// The volumes of the voters that have promised their vote to this candidate.
        grants: Volumes,
        /// The newest image that the candidate has received with a voter's promise.
        best: Image,
    },
    /// The process is the controller, and has proposed its newest image to the voters.
    Leading {
        /// The volumes that accepted the image.
        accepted: Volumes,
        /// Whether a majority of the voters has accepted the image.
        committed: bool,
    },
}

/// One voter in the model: the election state stored on its volume, and the current role of its
/// process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    /// The highest controller epoch in which this voter has made a promise.
    pub epoch: u8,
    /// The volume of the candidate that this voter has promised its vote to. If the model runs with
    /// the deliberate protocol flaw `PromiseNamesBroker`, this is the candidate's broker id
    /// instead.
    pub voted_for: Option<u8>,
    /// The newest image that this voter has accepted.
    pub accepted: Image,
    pub role: Role,
    /// Whether the volume was lost and replaced by an empty one. The new volume has a storage id
    /// that no image lists as a voter.
    pub lost: bool,
    /// Whether the volume was rolled back to an older copy of itself.
    pub rolled_back: bool,
}

/// A message of the election protocol. The real messages that it models are in
/// `core/src/peer/messages.rs`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Message {
    Claim {
        epoch: u8,
        from: Volume,
        voters: Volumes,
        founding: bool,
    },
    Grant {
        epoch: u8,
        from: Volume,
        to: u8,
        image: Image,
    },
    Accept {
        epoch: u8,
        from: Volume,
        image: Image,
    },
    /// A voter has accepted `image`. The receiver uses only the image's epoch and its number of
    /// changes, and ignores what they contain.
    Accepted { from: Volume, to: u8, image: Image },
}

/// All volumes and all messages ever sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub voters: Vec<Voter>,
    pub sent: BTreeSet<Message>,
    pub crashes: u8,
    pub losses: u8,
    pub rollbacks: u8,
    /// A saved older copy of one volume, to which the step `RollBack` can later restore that
    /// volume.
    pub copy: Option<(Volume, Voter)>,
}

/// One transition of the election model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Claim(Volume),
    Crash(Volume),
    Lose(Volume),
    Copy(Volume),
    RollBack,
    Propose(Volume, Volumes),
    Deliver(Message, Volume),
}
