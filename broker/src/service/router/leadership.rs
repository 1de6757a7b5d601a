//! What an operation checks when it runs on a partition's leader.

use crate::service::Service;
use crate::service::error::ServiceResult;
use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
use pubsub_core::partition::{ReplicaView, Role};
use tokio::time::Instant;

impl Service {
    /// Returns this broker's replica if it acts as the leader. Another broker may have replaced it.
    pub(in crate::service) fn led_view(&self, at: TopicPartition) -> ServiceResult<ReplicaView> {
        let view = self.broker.online_view(at);
        view.filter(|view| view.role == Role::Leader)
            .ok_or_else(|| self.no_leader(at))
    }

    /// Confirms that this broker still leads, and waits until its high watermark covers the
    /// acknowledged records below `end`. It can be too low on a former leader, and on a new one.
    pub(in crate::service) async fn confirmed_view(
        &self,
        at: TopicPartition,
        end: Offset,
        deadline: Instant,
    ) -> ServiceResult<ReplicaView> {
        let view = self.led_view(at)?;
        let epoch = view.leader_epoch;
        let timeout = deadline.saturating_duration_since(Instant::now());
        if !self.replicas.confirm(at, epoch, timeout).await {
            return Err(self.no_leader(at));
        }

        let is_complete = |newer: &ReplicaView| newer.high_watermark >= end.min(view.acked_end);
        let complete = self.await_as_leader(at, epoch, deadline, is_complete).await;
        complete.ok_or_else(|| self.no_leader(at))
    }

    /// Waits until the partition's state satisfies `fits`. Returns `None` at the deadline, or once
    /// this broker no longer leads the partition in `epoch`.
    pub(in crate::service) async fn await_as_leader(
        &self,
        partition: TopicPartition,
        epoch: LeaderEpoch,
        deadline: Instant,
        fits: impl Fn(&ReplicaView) -> bool,
    ) -> Option<ReplicaView> {
        let leads = |view: &ReplicaView| view.role == Role::Leader && view.leader_epoch == epoch;
        let mut views = self.broker.view(partition)?;
        let found =
            tokio::time::timeout_at(deadline, views.wait_for(|view| !leads(view) || fits(view)))
                .await;
        Some(found.ok()?.ok()?.clone()).filter(leads)
    }
}
