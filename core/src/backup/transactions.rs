//! Keeps a backup from holding a part of a transaction.
//!
//! Partitions are saved one after the other, so a transaction that commits meanwhile can have records
//! on both sides of the saved ends. It is *torn*. A restore leaves it out as if it had been aborted,
//! together with the later transactions of its producer.

use super::{TransactionPiece, TransactionRole};
use crate::ids::Offset;
use crate::record::Batch;
use crate::record::transaction::{Part, TransactionNumber};
use std::collections::BTreeMap;
use std::ops::Range;

/// Describes a batch, if it belongs to a transaction.
pub fn piece(batch: &Batch) -> Option<TransactionPiece> {
    let (producer, part) = batch.transaction()?;
    let role = match part {
        Part::Records => TransactionRole::Records,
        Part::Commit => TransactionRole::Commit(batch.producer()?.first_sequence),
        Part::Abort => TransactionRole::Abort,
    };
    let offsets = batch.base_offset()..batch.end_offset();
    Some(TransactionPiece::new(producer.id, offsets, role))
}

/// The transactions that one partition has committed since the backup began.
#[derive(Debug, Default)]
pub struct Committed {
    open: BTreeMap<u64, Vec<Range<Offset>>>,
    all: Vec<Transaction>,
}

#[derive(Debug)]
struct Transaction {
    producer_id: u64,
    number: TransactionNumber,
    batches: Vec<Range<Offset>>,
    marker: Range<Offset>,
}

impl Committed {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds the next piece of the partition.
    pub fn add(&mut self, piece: &TransactionPiece) {
        let (producer_id, offsets) = (piece.producer_id, piece.start..piece.end);
        match piece.role {
            TransactionRole::Records => self.open.entry(producer_id).or_default().push(offsets),
            TransactionRole::Abort => drop(self.open.remove(&producer_id)),
            TransactionRole::Commit(number) => {
                let batches = self.open.remove(&producer_id);
                self.all.extend(batches.map(|batches| Transaction {
                    producer_id,
                    number: TransactionNumber(number),
                    batches,
                    marker: offsets,
                }));
            }
        }
    }
}

/// The first torn transaction of each producer.
#[derive(Debug, Default)]
pub struct Torn(BTreeMap<u64, TransactionNumber>);

impl Torn {
    /// Adds the transactions that have records beyond a partition's saved `end`.
    pub fn add(&mut self, partition: &Committed, end: Offset) {
        let is_cut = |it: &&Transaction| it.batches.iter().any(|batch| batch.end > end);
        for cut in partition.all.iter().filter(is_cut) {
            let first = self.0.entry(cut.producer_id).or_insert(cut.number);
            if first.is_after(cut.number) {
                *first = cut.number;
            }
        }
    }

    /// Returns the ascending offsets below `end` that a restore must leave out, and how many
    /// records they have.
    pub fn within(&self, partition: &Committed, end: Offset) -> (Vec<Range<Offset>>, u64) {
        let is_torn = |it: &&Transaction| {
            let first = self.0.get(&it.producer_id);
            first.is_some_and(|first| !first.is_after(it.number))
        };
        let mut ranges = Vec::new();
        let mut records = 0;
        for torn in partition.all.iter().filter(is_torn) {
            let saved = torn.batches.iter().filter(|batch| batch.start < end);
            records += saved.clone().map(|it| it.end - it.start).sum::<u64>();
            ranges.extend(saved.cloned());
            // Markers have no records. They only join the ranges around them.
            ranges.extend((torn.marker.start < end).then(|| torn.marker.clone()));
        }

        ranges.sort_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let joins = last.end == next.start;
            if joins {
                last.end = next.end;
            }
            joins
        });
        (ranges, records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransactionRole::{Abort, Commit, Records};

    /// Returns a partition with one piece at each offset.
    fn partition(pieces: &[(u64, TransactionRole)]) -> Committed {
        let mut committed = Committed::default();
        for (offset, (producer, role)) in (0..).zip(pieces) {
            committed.add(&TransactionPiece::new(*producer, offset..offset + 1, *role));
        }
        committed
    }

    #[test]
    fn a_torn_transaction_and_its_successors_are_left_out_everywhere() {
        // Saved up to offset 4. Only the marker of producer 2 lies beyond that.
        let early = partition(&[
            (1, Records),
            (1, Commit(u32::MAX)),
            (2, Records),
            (1, Records),
            (2, Commit(0)),
            (1, Records),
            (1, Commit(0)),
            (2, Records),
            (2, Abort),
        ]);
        let late = partition(&[
            (1, Records),
            (1, Commit(u32::MAX)),
            (1, Records),
            (1, Commit(0)),
            (1, Records),
            (1, Commit(1)),
            (2, Records),
            (2, Commit(0)),
        ]);

        let mut torn = Torn::default();
        torn.add(&early, 4);
        torn.add(&late, 8);
        let pairs = |(ranges, records): (Vec<Range<Offset>>, u64)| {
            let ranges = ranges.into_iter().map(|it| (it.start, it.end));
            (Vec::from_iter(ranges), records)
        };
        assert_eq!(pairs(torn.within(&early, 4)), (vec![(3, 4)], 1));
        assert_eq!(pairs(torn.within(&late, 8)), (vec![(2, 6)], 2));
    }
}
