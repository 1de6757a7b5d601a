//! Trims logs, but not past the dead letters that queues still need as redriven jobs.

use crate::cluster::broker::Broker;
use crate::service::Service;
use crate::service::queue::redrive::holds::{self, Holds};
use pubsub_core::ids::{LeaderEpoch, Offset, TopicId, TopicPartition};
use std::collections::BTreeMap;

/// Serves one pass over the logs, in which it asks about each topic at most once.
pub(super) struct Trimmer<'a> {
    service: &'a Service,
    /// `None` if a coordinator did not respond, so that any record may be needed.
    holds: BTreeMap<TopicId, Option<Holds>>,
}

impl<'a> Trimmer<'a> {
    pub(super) fn new(service: &'a Service) -> Self {
        Self {
            service,
            holds: BTreeMap::new(),
        }
    }

    pub(super) fn broker(&self) -> &'a Broker {
        self.service.cluster_layer()
    }

    /// Deletes the records below `to` that are not held. Returns whether that was all of them.
    pub(super) async fn trim(
        &mut self,
        at: TopicPartition,
        epoch: LeaderEpoch,
        to: Offset,
    ) -> bool {
        let known = match self.holds.remove(&at.topic) {
            Some(known) => known,
            None => holds::of(self.service, at.topic).await.ok(),
        };
        let Some(holds) = self.holds.entry(at.topic).or_insert(known) else {
            return false;
        };

        let end = holds.get(&at.partition).map_or(to, |held| to.min(*held));
        self.broker().trim(at, epoch, end).await;
        end == to
    }
}
