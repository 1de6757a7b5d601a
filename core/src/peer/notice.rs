//! One-way messages between brokers, carried by `POST /internal/notices`. They may be lost, repeated or reordered.

use crate::control::image::Image;
use crate::health::report::Report;
use crate::ids::{BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, TopicPartition};
use crate::partition::summary::LogSummary;
use serde::{Deserialize, Serialize};

/// Brokers that support this feature level understand notices. The cluster need not have reached it.
const NOTICE_LEVEL: u16 = 9;

/// The body of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's cluster.
    pub cluster_id: Option<ClusterId>,
    /// The sender.
    pub from: BrokerId,
    /// The intended receiver.
    pub to: BrokerId,
    /// In the order of sending.
    pub notices: Vec<Notice>,
}

impl Envelope {
    /// Returns the body. It can be large, and every build optimizes this crate.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("notices are plain data")
    }

    /// Parses a body.
    ///
    /// # Errors
    /// If it is not an envelope in JSON.
    pub fn from_json(body: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(body)
    }
}

/// A message, by the machine that receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    /// For the health monitor.
    Report(Report),
    /// For the replicas.
    Compare(Compare),
    /// For the controller. Other voters ignore it.
    Decline(Vec<Decline>),
}

/// The messages with which a restarted replica checks its log before it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Compare {
    /// The sender was elected for these epochs, and asks what the receiver's logs hold.
    Request(Vec<(TopicPartition, LeaderEpoch)>),
    /// The logs, as they were after their replicas had stopped following older leaders.
    Response {
        /// The registration of the responding process.
        broker_epoch: BrokerEpoch,
        /// Partitions that it does not hold yet are left out.
        logs: Vec<(TopicPartition, LeaderEpoch, LogSummary)>,
    },
}

/// An elected replica refuses to lead, because its log may lack committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decline {
    /// Which partition.
    pub partition: TopicPartition,
    /// The epoch that it was elected for.
    pub leader_epoch: LeaderEpoch,
    /// The in-sync replica with the most complete log; `None` if too few are alive to tell.
    pub successor: Option<BrokerId>,
}

/// Returns whether a broker is registered with a release that does not understand notices.
pub fn predates_notices(image: &Image, id: BrokerId) -> bool {
    image
        .brokers
        .get(&id)
        .is_some_and(|entry| entry.versions.1 < NOTICE_LEVEL)
}
