//! The start offset of each leader epoch in a log. KIP-101 and KIP-279 use these offsets to compare
//! logs.

use crate::ids::{LeaderEpoch, Offset};

/// The start offset of every epoch that has records in the log, in log order.
///
/// An epoch is added with its first batch, so the table depends only on the log's contents, and
/// equal logs have equal tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    starts: Vec<(LeaderEpoch, Offset)>,
}

impl Epochs {
    /// Creates the table from stored epoch starts, which must be in log order.
    pub fn new(starts: Vec<(LeaderEpoch, Offset)>) -> Self {
        Self { starts }
    }

    /// Records an appended batch, and returns whether it starts an epoch.
    pub(super) fn enter(&mut self, epoch: LeaderEpoch, base_offset: Offset) -> bool {
        debug_assert!(
            self.starts
                .last()
                .is_none_or(|(_, start)| *start <= base_offset),
            "no epoch starts beyond the log end"
        );

        let is_new = self
            .starts
            .last()
            .is_none_or(|(newest, _)| *newest != epoch);
        if is_new {
            self.starts.push((epoch, base_offset));
        }
        is_new
    }

    /// Drops the epochs that start at or above `to`.
    pub(super) fn truncate(&mut self, to: Offset) {
        let kept = self.starts.partition_point(|(_, start)| *start < to);
        self.starts.truncate(kept);
    }

    /// Drops the epochs that end below `log_start`. The epoch of the record just before `log_start`
    /// is kept, because it is needed to compare this log with a replica that still has that record.
    pub(super) fn forget_below(&mut self, log_start: Offset) {
        let dropped = self.starts.len() - self.since(log_start).len();
        self.starts.drain(..dropped);
    }

    /// Returns the epoch of the record before `offset`, and all later epochs.
    pub(super) fn since(&self, offset: Offset) -> &[(LeaderEpoch, Offset)] {
        let above = self.starts.partition_point(|(_, start)| *start < offset);
        &self.starts[above.saturating_sub(1)..]
    }

    /// Returns the epoch of the record at `offset`, which must be in the log.
    pub(super) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let above = self.starts.partition_point(|(_, start)| *start <= offset);
        let (epoch, _) = self.starts[above.checked_sub(1)?];
        Some(epoch)
    }

    /// Returns the newest epoch that is not above `epoch`, and its end offset in a log that ends at
    /// `log_end`.
    pub fn newest_up_to(
        &self,
        epoch: LeaderEpoch,
        log_end: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        let index = self.starts.iter().rposition(|(known, _)| *known <= epoch)?;
        let (found, _) = self.starts[index];

        let next = self.starts.get(index + 1);
        let end = next.map_or(log_end, |(_, start)| *start);
        Some((found, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Epochs {
        Epochs::new(vec![
            (LeaderEpoch(1), 0),
            (LeaderEpoch(3), 5),
            (LeaderEpoch(4), 9),
        ])
    }

    #[test]
    fn an_epoch_ends_where_the_next_one_with_records_starts() {
        assert_eq!(
            table().newest_up_to(LeaderEpoch(3), 12),
            Some((LeaderEpoch(3), 9))
        );
        assert_eq!(
            table().newest_up_to(LeaderEpoch(2), 12),
            Some((LeaderEpoch(1), 5))
        );
        assert_eq!(
            table().newest_up_to(LeaderEpoch(9), 12),
            Some((LeaderEpoch(4), 12))
        );
        assert_eq!(table().newest_up_to(LeaderEpoch(0), 12), None);
    }

    #[test]
    fn every_record_has_the_epoch_of_the_last_start_at_or_below_it() {
        let epochs: Vec<_> = [0, 4, 5, 8, 9]
            .map(|offset| table().epoch_at(offset))
            .into_iter()
            .flatten()
            .collect();
        assert_eq!(epochs, [1, 1, 3, 3, 4].map(LeaderEpoch));
    }

    #[test]
    fn truncation_forgets_epochs_that_lost_all_their_records() {
        let mut epochs = table();
        epochs.truncate(9);
        assert_eq!(
            epochs.newest_up_to(LeaderEpoch(9), 9),
            Some((LeaderEpoch(3), 9))
        );
        assert!(epochs.enter(LeaderEpoch(5), 9));
        assert!(!epochs.enter(LeaderEpoch(5), 10));
    }

    #[test]
    fn the_epochs_at_and_before_the_log_start_are_remembered_when_older_ones_are_deleted() {
        let mut epochs = table();
        epochs.forget_below(6);
        assert_eq!(epochs.epoch_at(6), Some(LeaderEpoch(3)));
        assert_eq!(epochs.newest_up_to(LeaderEpoch(2), 12), None);
        epochs.forget_below(9);
        assert_eq!(
            [8, 9].map(|at| epochs.epoch_at(at)),
            [Some(LeaderEpoch(3)), Some(LeaderEpoch(4))]
        );
    }
}
