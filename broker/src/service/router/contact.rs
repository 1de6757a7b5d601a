//! Directs clients to other brokers while this broker is cut off from the cluster. The rules are
//! defined in [`pubsub_core::contact`].

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use pubsub_core::contact::Detached;
use pubsub_core::control::image::PartitionEntry;
use pubsub_core::ids::{BrokerId, TopicName, TopicPartition};
use pubsub_core::limits::GROUPS_TOPIC;

impl Service {
    fn detached(&self) -> Option<Detached> {
        self.broker.ends().detached().borrow().clone()
    }

    /// Returns whether this broker has lost contact with the controller or with another live
    /// broker. Also returns true if this broker's disk is stalled.
    pub(crate) fn is_detached(&self) -> bool {
        self.detached().is_some()
    }

    /// Returns whether requests to another broker are known to get no response.
    pub(crate) fn is_cut_from(&self, peer: BrokerId) -> bool {
        self.broker
            .ends()
            .detached()
            .borrow()
            .as_ref()
            .is_some_and(|it| !it.reachable.contains(&peer))
    }

    /// Returns whether this broker knows that the rest of the cluster is serving clients without
    /// it.
    pub(crate) fn is_excluded(&self) -> bool {
        self.detached().is_some_and(|detached| detached.is_excluded)
    }

    /// Returns whether this broker's state of a partition may be out of date. Other brokers may
    /// then have newer records, or the partition may have a new leader.
    pub(crate) fn is_stale(&self, partition: TopicPartition) -> bool {
        self.broker.ends().is_stale(partition)
    }

    /// Returns the partition leader to report to clients. Returns `None` if the metadata names this
    /// broker as the leader, but this broker is cut off and another broker may have taken over.
    pub(crate) fn reported_leader(
        &self,
        partition: TopicPartition,
        entry: &PartitionEntry,
    ) -> Option<BrokerId> {
        entry
            .leader
            .filter(|leader| *leader != self.id || !self.is_stale(partition))
    }

    /// Checks that a client of these partitions may keep using this broker. The check can fail only
    /// while this broker is cut off from the cluster.
    ///
    /// # Errors
    /// Fails with 503 if the client should use another broker. The connection is then closed after
    /// its pending responses have been sent. Closing forces the client to reconnect, which lets a
    /// load balancer choose another broker.
    pub(crate) fn require_contact(
        &self,
        cx: &Context,
        partitions: impl IntoIterator<Item = TopicPartition>,
    ) -> ServiceResult<()> {
        let Some(detached) = self.detached() else {
            return Ok(());
        };
        let Some(image) = self.broker.image() else {
            return Ok(());
        };

        let entries = partitions.into_iter().filter_map(|at| image.partition(at));
        if !detached.turns_away(entries) {
            return Ok(());
        }

        if let Some(connection) = &cx.connection {
            connection.drain();
        }
        Err(self.cut_off())
    }

    /// Returns whether this broker is cut off from the group coordinators, so that group members
    /// and workers should use another broker.
    pub(crate) fn has_lost_coordinators(&self) -> bool {
        let Some(detached) = self.detached() else {
            return false;
        };
        let Some(image) = self.broker.image() else {
            return false;
        };

        let name = TopicName::try_from(GROUPS_TOPIC).expect("a valid name");
        let partitions = image
            .topic_by_name(&name)
            .into_iter()
            .flat_map(|(_, topic)| &topic.partitions);
        detached.turns_away(partitions)
    }

    /// Waits until [`Service::has_lost_coordinators`] returns `is_lost`.
    pub(crate) async fn await_lost_coordinators(&self, is_lost: bool) {
        let mut changes = self.broker.ends().detached().subscribe();
        while self.has_lost_coordinators() != is_lost {
            changes
                .changed()
                .await
                .expect("the broker holds the sender");
        }
    }

    pub(in crate::service) fn cut_off(&self) -> ServiceError {
        unavailable(format!(
            "broker {} is cut off from the cluster or its disk is stalled, so its data may be out of date; use \
             another broker",
            self.id
        ))
    }
}
