//! Where a partition's log has lost its end, so that stored positions can follow it back (G4).
//!
//! After an unclean election or a recovery, new records reuse the offsets of lost ones. The log
//! itself soon shows no trace of that, so the image keeps it, in three steps:
//!
//! 1. The controller *suspects* a loss, in the commit that may cause it.
//! 2. The next leader reports where its log ends. It accepts no record until the image has that.
//! 3. Whoever stores a position applies the losses that are newer than the position.

use crate::ids::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

/// The number of losses that a partition remembers exactly. Older ones are merged, which can only
/// move a position back too far.
pub(crate) const LOSSES_MAX: usize = 16;

/// One loss of a log's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The first offset that may have been given to another record.
    pub end: Offset,
    /// The first leader epoch that may have appended such a record.
    pub epoch: LeaderEpoch,
    /// The version of the image that recorded the loss.
    pub version: u64,
}

/// The losses of one partition. Empty below [`crate::feature::Feature::Release0_6`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Losses {
    /// Oldest first. The ends ascend, because a loss replaces the earlier ones that it reaches.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    recorded: Vec<Loss>,
    #[serde(rename = "suspected", skip_serializing_if = "std::ops::Not::not")]
    is_suspected: bool,
}

impl Losses {
    pub fn is_empty(&self) -> bool {
        self.recorded.is_empty() && !self.is_suspected
    }

    /// Returns whether the log may have lost its end, and no leader has reported where yet.
    pub fn is_suspected(&self) -> bool {
        self.is_suspected
    }

    pub(crate) fn suspect(&mut self) {
        self.is_suspected = true;
    }

    /// Records a leader's report, which ends the suspicion.
    pub(crate) fn record(&mut self, loss: Loss) {
        self.is_suspected = false;
        self.recorded.retain(|earlier| earlier.end < loss.end);
        self.recorded.push(loss);

        if self.recorded.len() > LOSSES_MAX {
            let oldest = self.recorded.remove(0);
            self.recorded[0].end = oldest.end;
        }
    }

    /// Returns the version of the image that recorded the newest loss, or 0.
    pub fn version(&self) -> u64 {
        self.recorded.last().map_or(0, |loss| loss.version)
    }

    /// Returns the losses that were recorded after a version of the image, oldest first.
    pub fn since(&self, version: u64) -> impl Iterator<Item = &Loss> {
        let recorded = self.recorded.iter();
        recorded.filter(move |loss| loss.version > version)
    }

    /// Returns the offset to which a position goes back that dates from a version of the image.
    pub fn end_since(&self, version: u64) -> Option<Offset> {
        self.since(version).next().map(|loss| loss.end)
    }

    /// Like [`Self::end_since`], for a position whose last record has the leader epoch `epoch`.
    pub fn end_after(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let first = self.recorded.iter().find(|loss| loss.epoch > epoch);
        first.map(|loss| loss.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_position_goes_back_to_the_lowest_end_since_its_time(
            ends in proptest::collection::vec(0..50_u64, 0..40),
            ascends: bool,
        ) {
            let mut ends = ends;
            if ascends {
                ends.sort_unstable();
            }
            let mut losses = Losses::default();
            for (number, end) in (1_u32..).zip(&ends) {
                losses.suspect();
                losses.record(Loss { end: *end, epoch: LeaderEpoch(number), version: number.into() });
            }
            prop_assert!(!losses.is_suspected() && losses.recorded.len() <= LOSSES_MAX);

            for (number, seen) in (0_u32..).zip(0..=ends.len()) {
                let lowest = ends[seen..].iter().min().copied();
                let found = losses.end_since(number.into());
                prop_assert_eq!(losses.end_after(LeaderEpoch(number)), found);
                prop_assert_eq!(found.is_some(), lowest.is_some());
                prop_assert!(found <= lowest);
                prop_assert!(found == lowest || ends.len() > LOSSES_MAX);
            }
        }
    }
}
