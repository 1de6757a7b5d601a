//! Discards the records of a replica that has moved to another broker (T1).
//!
//! A leader may add a follower to the ISR based on an acknowledgement that the follower sent
//! earlier, for example if the replica moves away and back before that leader notices. The follower
//! must then still have the records that it acknowledged. Acknowledgements are valid only within
//! their leader epoch. So the records are kept until an image both omits this replica and has a
//! later leader epoch than any in which the replica was a follower.

use super::Replicas;
use super::log::Log;
use crate::control::image::PartitionEntry;
use crate::ids::TopicPartition;
use crate::rules::Weakening;

impl Replicas {
    /// Empties an offline replica that `entry` does not assign to this broker, if no leader can
    /// rely on its records.
    pub(super) fn discard(&mut self, partition: TopicPartition, entry: &PartitionEntry) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };

        let leader_epoch = replica.log.leader_epoch;
        let is_counted_on = entry.leader_epoch <= leader_epoch
            && !self.rules.without(Weakening::DiscardInSameEpoch);
        // A partition that has lost its leader may need every remaining replica.
        if is_counted_on || entry.leader.is_none() || replica.log.end == 0 {
            return;
        }

        replica.log = Log::default();
        self.receipts.truncate(partition, 0);
        replica.log.leader_epoch = leader_epoch;
        self.writes.stage(partition, &mut replica.log).reset_to = Some(0);
        self.changed_views.insert(partition);
    }
}
