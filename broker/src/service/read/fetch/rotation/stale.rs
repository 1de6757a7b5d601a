//! Handles reads on a broker that is cut off from the cluster. Such a broker may return the records
//! that it has. It must not return an empty page, because the reader would wrongly conclude that
//! there are no newer records.

use super::{Reading, Slot};

impl Reading<'_> {
    /// If this broker is cut off, sets an error for each possibly stale partition in which the read
    /// found no records. Other brokers may have newer records for such a partition.
    pub(super) fn refuse_stale(&self, slots: &mut [Slot]) {
        // A client that explicitly reads the local replica wants that replica's contents, even if
        // they are stale.
        let is_local = self.only_here && !self.exact;
        if is_local || !self.service.is_detached() {
            return;
        }

        let partitions = slots.iter().map(|slot| slot.cursor.at);
        let is_turned_away = self.service.require_contact(self.cx, partitions).is_err();

        for slot in slots.iter_mut().filter(|slot| !slot.has_records()) {
            if is_turned_away || self.service.is_stale(slot.cursor.at) {
                slot.page = None;
                slot.error = Some(self.service.cut_off().partition(slot.cursor.at.partition));
                // Treat all replicas of this partition as failed for now. The partition is retried
                // while the read waits for records in other partitions. It is not retried for Kafka
                // readers (`exact`), or if the reader must switch to another broker.
                slot.is_exhausted = true;
                slot.is_final |= is_turned_away || self.exact;
            }
        }
    }
}
