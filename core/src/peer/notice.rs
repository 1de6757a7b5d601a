//! One-way messages between brokers, carried by `POST /internal/notices`. They may be lost,
//! repeated or reordered.

use crate::control::image::Image;
use crate::feature::Feature;
use crate::health::report::Report;
use crate::ids::{BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, TopicPartition};
use crate::partition::summary::LogSummary;
use serde::{Deserialize, Serialize};

/// The body of a `POST /internal/notices` request, which carries notices from one broker to
/// another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's cluster.
    pub cluster_id: Option<ClusterId>,
    /// The sender.
    pub from: BrokerId,
    /// The intended receiver.
    pub to: BrokerId,
    /// The notices, in the order in which they were sent.
    pub notices: Vec<Notice>,
    /// The time with which the sender would stamp a record. Brokers before 0.5.0 omit and ignore it.
    pub time_ms: Option<i64>,
}

impl Envelope {
    /// Serializes the request body.
    ///
    /// The body can be large, and unoptimized code serializes it slowly. This function is therefore
    /// defined in this crate, which is compiled with optimizations even in test builds.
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
    /// A report for the receiver's health monitor.
    Report(Report),
    /// A log comparison message for the receiver's partition replicas.
    Compare(Compare),
    /// Reports to the controller that the sender refuses to lead some partitions. A voter that is
    /// not the controller ignores this notice.
    Decline(Vec<Decline>),
}

/// The messages that a restarted replica uses to compare its log with the logs of the other
/// replicas before it starts to lead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Compare {
    /// Requests summaries of the receiver's logs. Each entry names a partition, and the epoch for
    /// which the sender was elected leader of that partition.
    Request(Vec<(TopicPartition, LeaderEpoch)>),
    /// The response to `Request`, with the log summaries. Before a replica summarizes its log, it
    /// stops following leaders of epochs older than the requested one.
    Response {
        /// The broker epoch under which the responding process is registered.
        broker_epoch: BrokerEpoch,
        /// The summary of each requested log. Partitions that the responding broker does not hold
        /// yet are omitted.
        logs: Vec<(TopicPartition, LeaderEpoch, LogSummary)>,
    },
}

/// A replica's refusal to lead a partition although it was elected. A replica refuses when its log
/// may lack committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decline {
    pub partition: TopicPartition,
    /// The epoch that the replica was elected for.
    pub leader_epoch: LeaderEpoch,
    /// The in-sync replica with the most complete log, which should lead instead. `None` if too few
    /// replicas are alive to determine the most complete log.
    pub successor: Option<BrokerId>,
}

/// Returns whether a broker is registered with a release that does not understand notices.
pub fn predates_notices(image: &Image, id: BrokerId) -> bool {
    image
        .brokers
        .get(&id)
        .is_some_and(|entry| !entry.supports(Feature::Notices))
}
