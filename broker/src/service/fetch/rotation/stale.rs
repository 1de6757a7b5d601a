//! Reads on a broker that is cut off. The broker may return the records that it has, but an empty
//! page would wrongly claim that there are no more.

use super::{Reading, Slot};

impl Reading<'_> {
    /// Fails the partitions for which this broker found no records, if other brokers may have newer
    /// ones.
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
                // A reader that stays connected retries this partition while it waits for the
                // others.
                slot.is_exhausted = true;
                slot.is_final |= is_turned_away || self.exact;
            }
        }
    }
}
