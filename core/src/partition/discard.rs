//! Discards the records of a replica that has moved to another broker (T1).
//!
//! The records cannot be discarded immediately, because the replica might be moved back before its
//! leader notices the first move. The leader could then add it to the ISR on the basis of an
//! earlier acknowledgement. The replica must still have the acknowledged records in that case.
//!
//! An acknowledgement is valid only within its leader epoch. So the records are discarded only when
//! an image omits this replica and has a newer leader epoch than the replica has ever followed.

use super::Replicas;
use super::log::Log;
use crate::control::image::PartitionEntry;
use crate::ids::TopicPartition;
use crate::rules::Weakening;

impl Replicas {
    /// Deletes the records of an offline replica that `entry` does not assign to this broker. Keeps
    /// them if a leader may still rely on them.
    pub(super) fn discard(&mut self, partition: TopicPartition, entry: &PartitionEntry) {
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };

        let leader_epoch = replica.log.leader_epoch;
        let is_counted_on = entry.leader_epoch <= leader_epoch
            && !self.rules.without(Weakening::DiscardInSameEpoch);
        // Keep the records if a leader may still rely on them. Also keep them if the partition has
        // no leader, because every remaining replica may be needed to recover it.
        if is_counted_on || entry.leader.is_none() || replica.log.end == 0 {
            return;
        }

        self.empty_log(partition);
    }

    /// Makes a log like that of a new replica. No leader may rely on its records.
    pub(super) fn empty_log(&mut self, partition: TopicPartition) {
        // Within one write, the reset would precede these appends.
        if self.writes.appends(partition) {
            self.issue_write();
        }
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };

        let leader_epoch = replica.log.leader_epoch;
        debug_assert!(
            replica.leading().is_none(),
            "T1: a leader never discards its log"
        );
        replica.log = Log::default();
        self.receipts.truncate(partition, 0);
        replica.log.leader_epoch = leader_epoch;
        self.writes.stage(partition, &mut replica.log).reset_to = Some(0);
        self.changed_views.insert(partition);
    }
}
