//! Decides which of two replicas' logs holds all committed records, given that at least one of them
//! is intact. A restarted replica may lead only once its log is known to hold all committed records
//! (R7).
//!
//! If one log is a prefix of the other, the longer log is chosen. If the logs differ at an offset,
//! the log that matches the more recent leader's log is chosen, because every leader has all
//! committed records.
//!
//! The epochs in which the differing records were written do not show which log matches the more
//! recent leader. For example, a leader in epoch 3 can commit a record from epoch 1, and make a
//! follower truncate a conflicting record from epoch 2. If corruption then undoes that truncation,
//! the follower has the record with the higher epoch, but not the committed record. So each replica
//! also stores the newest leader epoch in which its log was verified.

use crate::ids::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

/// Identifies the newest leader whose log is known to match this replica's log. If two replicas
/// have different records, the one that matches the newer leader wins the comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The epoch of the leader whose log was matched, or 0 if no match has been recorded.
    pub epoch: LeaderEpoch,
    /// The offset below which this log matches the log of the leader of `epoch`. `None` means that
    /// the whole log matches, including records that are appended later.
    pub end: Option<Offset>,
}

/// The data that another replica needs to compare a log with its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    pub(super) start: Offset,
    pub(super) high_watermark: Offset,
    pub(super) end: Offset,
    /// Leader epochs with their first offsets. The list begins with the epoch of the last committed
    /// record, and includes all later epochs.
    pub(super) epochs: Vec<(LeaderEpoch, Offset)>,
    pub(super) verified: Verified,
    /// Whether the log has been verified as complete since its process started.
    pub(super) is_complete: bool,
}

impl LogSummary {
    /// Returns whether this log may hold committed records that `other` lacks.
    pub(super) fn outranks(&self, other: &Self) -> bool {
        let common_end = self.common_end(other);
        self.rank(common_end) > other.rank(common_end)
    }

    /// Returns an offset below which both logs hold the same records. If the result is at or above
    /// both high watermarks, it is exactly the offset at which the logs diverge. Otherwise the logs
    /// may also agree on later records.
    pub(super) fn common_end(&self, other: &Self) -> Offset {
        let shared_epochs = self
            .epochs
            .iter()
            .filter_map(|(epoch, _)| Some(self.end_of(*epoch)?.min(other.end_of(*epoch)?)));
        let committed = self.high_watermark.min(other.high_watermark);
        let unknown = self
            .unknown_end()
            .min(other.end)
            .max(other.unknown_end().min(self.end));

        shared_epochs.fold(committed.max(unknown), Offset::max)
    }

    /// Returns a sort key for the part of this log from `offset` on, or `None` if that part is
    /// empty. The key's first element is whether the part has a record that is known to be
    /// committed. Its second element is the newest epoch whose leader is known to have had records
    /// of this part.
    fn rank(&self, offset: Offset) -> Option<(bool, LeaderEpoch)> {
        let mut newest = self
            .epochs
            .last()
            .map(|(epoch, _)| *epoch)
            .unwrap_or_default();
        if self.verified.end.is_none_or(|end| end > offset) {
            newest = newest.max(self.verified.epoch);
        }

        (self.end > offset).then_some((self.high_watermark > offset, newest))
    }

    fn end_of(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let index = self
            .epochs
            .binary_search_by_key(&epoch, |(epoch, _)| *epoch)
            .ok()?;
        let next = self.epochs.get(index + 1);
        Some(next.map_or(self.end, |(_, start)| *start))
    }

    /// Returns the offset below which this log does not know its records' leader epochs. That is
    /// the log start if the log was reset (emptied and restarted at a later offset), and 0
    /// otherwise. The records below that offset are deleted, so a comparison assumes that they
    /// match the other log.
    fn unknown_end(&self) -> Offset {
        let is_known = self
            .epochs
            .first()
            .is_some_and(|(_, start)| *start < self.high_watermark);
        if is_known { 0 } else { self.start }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(epochs: &[(u32, Offset)], high_watermark: Offset, end: Offset) -> LogSummary {
        let epochs = epochs
            .iter()
            .map(|(epoch, start)| (LeaderEpoch(*epoch), *start))
            .collect();
        LogSummary {
            high_watermark,
            end,
            epochs,
            ..LogSummary::default()
        }
    }

    fn verified(log: LogSummary, epoch: u32, end: Option<Offset>) -> LogSummary {
        LogSummary {
            verified: Verified {
                epoch: LeaderEpoch(epoch),
                end,
            },
            ..log
        }
    }

    #[track_caller]
    fn assert_wins(winner: &LogSummary, loser: &LogSummary) {
        assert!(winner.outranks(loser) && !loser.outranks(winner));
    }

    #[test]
    fn a_prefix_loses_even_if_a_newer_leader_has_verified_it() {
        assert_wins(
            &log(&[(1, 0)], 0, 20),
            &verified(log(&[(1, 0)], 10, 10), 5, None),
        );
        assert_wins(&log(&[(1, 0)], 0, 1), &LogSummary::default());
    }

    #[test]
    fn equal_logs_do_not_outrank_each_other() {
        let one = verified(log(&[(2, 5)], 9, 9), 7, None);
        let other = log(&[(1, 0), (2, 5)], 3, 9);
        assert!(!one.outranks(&other) && !other.outranks(&one));
    }

    #[test]
    fn of_two_different_records_the_one_that_the_newer_leader_had_wins() {
        let older = log(&[(1, 0)], 5, 7);
        let newer = log(&[(1, 0), (2, 5)], 5, 9);
        assert_wins(&newer, &older);
        assert_wins(&newer, &verified(older.clone(), 3, Some(5)));
        assert_wins(&verified(older.clone(), 3, Some(6)), &newer);
        assert_wins(&verified(older, 3, None), &newer);
    }

    #[test]
    fn a_log_that_differs_below_a_high_watermark_loses() {
        assert_wins(
            &log(&[(2, 5)], 8, 8),
            &verified(log(&[(1, 0)], 2, 30), 9, Some(5)),
        );
    }

    #[test]
    fn a_log_that_has_started_over_is_compared_from_its_start() {
        let empty = verified(
            LogSummary {
                start: 100,
                ..log(&[], 100, 100)
            },
            9,
            None,
        );
        assert_wins(&log(&[(1, 0)], 50, 150), &empty);
        assert_wins(&empty, &log(&[(1, 0)], 50, 90));
    }
}
