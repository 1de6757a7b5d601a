//! State that the replica task and the health task share. Neither task waits for the other.

use super::{ReplicasHandle, ReplicasTask, ToReplicas};
use crate::cluster::watchdog::WriteCounts;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::partition::Input;
use pubsub_core::peer::notice::Notice;
use std::collections::BTreeSet;
use std::ops::Range;
use tokio::sync::{broadcast, watch};

/// The maximum number of one-way messages (notices) that wait to be sent to other brokers.
const NOTICES_MAX: usize = 256;

/// Signals from the replica task to the health task.
#[derive(Clone)]
pub(crate) struct Signals {
    /// One-way messages (notices) that the health task must send to other brokers, each with its
    /// destination broker.
    pub(crate) notices: broadcast::Sender<(BrokerId, Notice)>,
    pub(crate) writes: WriteCounts,
    /// The brokers of followers that have not responded to replication requests for several
    /// seconds. See [`pubsub_core::partition::Replicas::unresponsive`].
    pub(crate) unresponsive: watch::Sender<BTreeSet<BrokerId>>,
}

impl Default for Signals {
    fn default() -> Self {
        Self {
            notices: broadcast::Sender::new(NOTICES_MAX),
            writes: WriteCounts::default(),
            unresponsive: watch::Sender::default(),
        }
    }
}

impl ReplicasHandle {
    /// Sends the state machine an input unless its inbox is full. Returns whether the input was
    /// queued.
    pub(crate) fn try_send(&self, input: Input) -> bool {
        self.inbox
            .try_send(ToReplicas::Input(Box::new(input)))
            .is_ok()
    }
}

impl ReplicasTask {
    pub(super) fn report_loss(
        &self,
        broker: BrokerId,
        partition: TopicPartition,
        offsets: &Range<Offset>,
    ) {
        self.parts.metrics.health.count_loss(broker);

        let topic = self
            .parts
            .images
            .borrow()
            .as_ref()
            .and_then(|image| Some(image.topics.get(&partition.topic)?.name.to_string()));

        tracing::error!(
            topic,
            partition = partition.partition,
            ?offsets,
            "broker {broker} lost records that it had synced, and is copying them again: check its disk"
        );
    }
}
