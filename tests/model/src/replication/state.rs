//! The state types of the replication model.

use std::collections::BTreeSet;

/// The number of replicas of the modeled partition.
pub const REPLICAS: usize = 3;

/// A record: the leader epoch that wrote it, and a unique number.
pub type Record = (u8, u8);
/// A set of replicas, one bit each.
pub type Set = u8;

/// The partition's entry in the image. It also records, for each broker, which of the broker's
/// processes is registered with the controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    pub leader: Option<u8>,
    pub leader_epoch: u8,
    pub part_epoch: u8,
    pub isr: Set,
    pub registered: [u8; REPLICAS],
}

/// A leader's state during one leader epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leading {
    pub isr: Set,
    pub part_epoch: u8,
    /// The replicas that a pending ISR change request would add.
    pub adding: Set,
    pub matched: [u8; REPLICAS],
    /// The leader's log end when its epoch began.
    pub epoch_start: u8,
    pub registered: [u8; REPLICAS],
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub log: Vec<Record>,
    /// The high watermark, which is lost in a crash.
    pub high_watermark: u8,
    pub leader_epoch: u8,
    pub leading: Option<Leading>,
    /// Distinguishes the broker's current process from its earlier ones.
    pub process: u8,
    /// The volume was lost, and the controller does not know that yet.
    pub emptied: bool,
}

/// A message between brokers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Message {
    Replicate {
        leader_epoch: u8,
        from: u8,
        log: Vec<Record>,
        high_watermark: u8,
        to: [u8; REPLICAS],
    },
    Matched {
        leader_epoch: u8,
        from: u8,
        to: u8,
        end: u8,
        process: u8,
    },
    AlterIsr {
        leader_epoch: u8,
        part_epoch: u8,
        isr: Set,
        registered: [u8; REPLICAS],
    },
}

/// The complete state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub entry: Entry,
    pub replicas: Vec<Replica>,
    pub sent: BTreeSet<Message>,
    /// All records that any leader ever committed.
    pub committed: Vec<Record>,
    /// Two leaders committed different records at one offset.
    pub forked: bool,
    pub published: u8,
    pub losses: u8,
    pub crashes: u8,
    pub wishes: u8,
}

/// One transition of the replication model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Learn(u8),
    Publish(u8),
    Send(u8),
    Wish(u8, u8),
    Elect(u8),
    Crash(u8),
    Lose(u8),
    Register(u8),
    Deliver(Message, u8),
    Alter(Message),
}
