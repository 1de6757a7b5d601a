//! The state types of the election model.

use std::collections::BTreeSet;

/// A data volume with the process that runs on it. Several volumes may share one broker id.
pub type Volume = u8;
/// A set of volumes, one bit each.
pub type Volumes = u8;
/// An image: every change since the beginning.
pub type Image = Vec<Change>;

/// One proposed change of the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Change {
    /// Epoch of the controller that proposed it.
    pub epoch: u8,
    /// Volume of that controller.
    pub by: Volume,
    /// The voters after this change.
    pub voters: Volumes,
}

/// A volume's role in the election. It is lost when the process exits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Neither claims nor leads.
    Follower,
    /// Collects promises, and the freshest image that came with them.
    Claiming {
        /// The volumes that promised.
        grants: Volumes,
        /// The freshest of their images.
        best: Image,
    },
    /// Has proposed its newest image.
    Leading {
        /// The volumes that accepted the image.
        accepted: Volumes,
        /// Whether a majority accepted it.
        committed: bool,
    },
}

/// What is on a volume, and the role of its process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    /// Promised epoch.
    pub epoch: u8,
    /// The candidate volume that this voter has promised its vote to. Under `PromiseNamesBroker`,
    /// it is the candidate's broker id instead.
    pub voted_for: Option<u8>,
    /// Accepted image.
    pub accepted: Image,
    pub role: Role,
    /// The volume came back empty, so its storage id is in no image.
    pub lost: bool,
    /// The volume came back as an older copy of itself.
    pub rolled_back: bool,
}

/// A message; see `core/src/peer/messages.rs`.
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
    /// The receiver uses only the image's position, which is its epoch and length.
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
    /// An older copy of one volume.
    pub copy: Option<(Volume, Voter)>,
}

/// One step.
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
