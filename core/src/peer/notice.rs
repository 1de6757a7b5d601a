//! One-way messages between brokers, carried by `POST /internal/notices`. They may be lost,
//! repeated or reordered.

use crate::control::image::Image;
use crate::feature::Feature;
use crate::health::report::Report;
use crate::ids::{BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, TopicPartition};
use crate::partition::summary::LogSummary;
use serde::{Deserialize, Serialize};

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
    /// Serializes the request body. The body can be large, so this function is in this crate, which
    /// is compiled with optimizations for tests too.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("notices are plain data")
    }

    /// Parses a request body.
    ///
    /// # Errors
    /// Fails if the body is not a JSON envelope.
    pub fn from_json(body: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(body)
    }
}

/// A one-way message. The variant selects the state machine that receives it.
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
    /// The sender was elected for these epochs, and requests summaries of the receiver's logs.
    Request(Vec<(TopicPartition, LeaderEpoch)>),
    /// Summaries of the logs, taken after their replicas stopped following older leaders.
    Response {
        /// The registration of the responding process.
        broker_epoch: BrokerEpoch,
        /// Omits partitions that the responding broker does not hold yet.
        logs: Vec<(TopicPartition, LeaderEpoch, LogSummary)>,
    },
}

/// A replica's refusal to lead a partition for which it was elected, because its log may lack
/// committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decline {
    pub partition: TopicPartition,
    /// The epoch that the replica was elected for.
    pub leader_epoch: LeaderEpoch,
    /// The in-sync replica with the most complete log, or `None` if too few replicas are alive to
    /// determine which one that is.
    pub successor: Option<BrokerId>,
}

/// Returns whether a broker is registered with a release that does not understand notices.
pub fn predates_notices(image: &Image, id: BrokerId) -> bool {
    image
        .brokers
        .get(&id)
        .is_some_and(|entry| !entry.supports(Feature::Notices))
}
