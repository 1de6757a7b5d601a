//! Moves a queue back after its partition's log has lost its end (G4).

use super::Queue;
use crate::group::work::Receipt;
use crate::ids::Offset;
use crate::loss::LOSSES_MAX;

impl Queue {
    /// Forgets all about the offsets from `end` on, which other records will get.
    pub(in crate::group) fn rewind_to(&mut self, end: Offset) {
        let was_logged = self.is_logged();

        while let Some((&offset, _)) = self.open.first_in(end..) {
            self.unlist(offset);
            self.suspects.remove(offset);
            self.receives.forget(offset);
            let lost = self.open.remove(&offset);
            self.errors.release(lost.and_then(|open| open.error));
        }
        self.dying.retain(|offset| *offset < end);

        self.cut_letters_at(end);
        self.replays.cut_at(end);
        self.floor = self.floor.min(end);
        while let Some((&from, &until)) = self.done.last()
            && until > end
        {
            self.done.remove(&from);
            self.done_count -= until - from;
            self.finish_quietly(from, end);
        }

        if let Some(history) = &mut self.history {
            history.start = history.start.min(end);
            history.replay_end = history.replay_end.min(end);
            history.passed_over.cut_at(end);
        }

        self.lost_deliveries.retain(|(from, _)| *from < end);
        self.lost_deliveries.push((end, self.deliveries));
        if self.lost_deliveries.len() > LOSSES_MAX {
            self.lost_deliveries.remove(0);
        }

        self.probed_floor = None;
        self.reset_peek(self.ready.rules());

        // Changes can only finish jobs, so the next record must hold the full state.
        if was_logged {
            self.logged = false;
            self.finished = vec![(0, self.floor)];
        }
    }

    /// Returns whether a receipt is for a lost record, and so says nothing about the job that has
    /// its offset now.
    pub(in crate::group) fn is_for_lost_record(&self, receipt: Receipt) -> bool {
        let mut lost = self.lost_deliveries.iter();
        lost.any(|(from, last)| receipt.offset >= *from && receipt.delivery <= *last)
    }
}
