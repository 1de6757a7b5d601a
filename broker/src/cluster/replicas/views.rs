//! Replica state that readers can access without messaging the replica task.

use pubsub_core::ids::TopicPartition;
use pubsub_core::partition::ReplicaView;
use std::collections::HashMap;
use std::sync::{Arc, RwLock};
use tokio::sync::watch;

/// Watch channels for all replicas on this broker.
#[derive(Clone, Default)]
pub(super) struct Views {
    by_partition: Arc<RwLock<HashMap<TopicPartition, watch::Sender<ReplicaView>>>>,
}

impl Views {
    pub(super) fn read(
        &self,
    ) -> std::sync::RwLockReadGuard<'_, HashMap<TopicPartition, watch::Sender<ReplicaView>>> {
        self.by_partition
            .read()
            .expect("no holder of this lock panics")
    }

    pub(super) fn set(&self, partition: TopicPartition, view: Option<ReplicaView>) {
        let Some(view) = view else {
            self.by_partition
                .write()
                .expect("no holder of this lock panics")
                .remove(&partition);
            return;
        };

        if let Some(known) = self.read().get(&partition) {
            // Store the new value, but notify only if the channel has receivers. A notification
            // acquires eight locks even without receivers, and most replicas have none. A reader
            // that subscribes later still sees the new value.
            known.send_if_modified(|shown| {
                *shown = view;
                known.receiver_count() > 0
            });
            return;
        }

        let (sender, _) = watch::channel(view);
        self.by_partition
            .write()
            .expect("no holder of this lock panics")
            .insert(partition, sender);
    }
}
