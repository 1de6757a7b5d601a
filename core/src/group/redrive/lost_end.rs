//! Moves a ledger back after its dead-letter topic has lost the end of a log (G4).

use super::Ledger;
use crate::ids::Offset;

impl Ledger {
    /// Returns this ledger without the offsets that new dead letters will get. `end_of` returns the
    /// first of those in a partition, if it has lost any.
    pub(in crate::group) fn rewound(&self, end_of: impl Fn(u32) -> Option<Offset>) -> Self {
        let mut ledger = self.clone();
        for all in [&mut ledger.marks, &mut ledger.discarded] {
            all.retain(|partition, marks| {
                marks.cut_at(end_of(*partition).unwrap_or(Offset::MAX));
                !marks.is_empty()
            });
        }
        ledger
    }
}
