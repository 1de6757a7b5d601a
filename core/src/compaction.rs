//! Log compaction, which keeps the newest record of each key. It is modeled on Kafka's log cleaner.
//! Each replica compacts its own log below its high watermark. Replicas may therefore temporarily
//! differ in the older records of a key, but never in the newest record.
//!
//! Compaction stays below the last stable offset, so every transaction that it encounters is
//! already committed or aborted. Aborted records are removed immediately, and committed records
//! become ordinary records. The transaction's commit or abort marker is kept as long as a tombstone
//! would be. A replica that has already copied the transaction's records needs that time to copy
//! the marker too.

pub mod agreement;
pub mod expiry;

use crate::ids::Offset;
use crate::record::{Batch, BatchError, Keyed, Thinned};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The time limits that control when compaction removes records. A record's age counts from the
/// time of its append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long a tombstone is kept after all older records with its key have been removed, in
    /// milliseconds. This gives a consumer that has already read one of the older records time to
    /// read the tombstone too.
    pub tombstone_ms: i64,
    /// The minimum compaction lag, in milliseconds. Records younger than this are not removed, and
    /// do not cause older records with the same key to be removed.
    pub lag_min_ms: Option<i64>,
    /// The maximum compaction lag. A log is compacted when it has an uncompacted record of this
    /// age, however little the log has grown.
    pub lag_max_ms: Option<i64>,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            tombstone_ms: 24 * 3_600_000,
            lag_min_ms: None,
            lag_max_ms: None,
        }
    }
}

impl Timing {
    /// Returns how often to check whether a log is due for compaction, in milliseconds. With a
    /// minimum or maximum compaction lag, a log can become due just because its records age.
    /// Returns `None` if neither lag is set.
    pub fn check_every_ms(self) -> Option<i64> {
        let shortest = self.lag_min_ms.into_iter().chain(self.lag_max_ms).min()?;
        Some((shortest.min(self.tombstone_ms) / 10).min(60_000))
    }
}

/// The offset of each key's newest record, in a part of the log that has not been compacted yet.
#[derive(Debug, Default)]
pub struct Newest {
    /// The offsets, indexed by the first 128 bits of each record key's SHA-256 hash. The hash is
    /// stored instead of the key because keys may be long.
    offsets: BTreeMap<u128, Offset>,
}

fn digest(key: &[u8]) -> u128 {
    let sum = Sha256::digest(key);
    u128::from_le_bytes(sum[..16].try_into().expect("a digest has 32 bytes"))
}

impl Newest {
    /// Indexes the record keys of the next batch. Skips the batch if it is a transaction's commit
    /// or abort marker, or if its transaction was `aborted`.
    ///
    /// # Errors
    /// Fails if the batch's records cannot be decompressed or are malformed (see [`Batch::plain`]).
    pub fn learn(&mut self, batch: &Batch, aborted: bool) -> Result<(), BatchError> {
        if aborted || batch.is_marker() {
            return Ok(());
        }
        let learn = |record: Keyed<'_>| {
            if let Some(key) = record.key {
                self.offsets.insert(digest(key), record.offset);
            }
            true
        };
        batch.thinned(learn).map(drop)
    }

    /// Returns the number of indexed keys.
    pub fn keys(&self) -> usize {
        self.offsets.len()
    }

    fn has_newer(&self, record: &Keyed<'_>) -> bool {
        let newest = record.key.and_then(|key| self.offsets.get(&digest(key)));
        newest.is_some_and(|newest| *newest > record.offset)
    }
}

/// What compaction does with a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The batch is unchanged.
    Stays,
    /// The batch is replaced by the batch that this variant holds.
    Becomes(Batch),
    /// The batch is removed and merged into the gap before it. A gap is a placeholder batch without
    /// records. This variant holds the enlarged gap, which replaces both batches.
    Joins(Batch),
}

/// One compaction pass. It runs from the start of the log to the last offset that [`Newest`] has
/// indexed.
#[derive(Debug)]
pub struct Compaction {
    newest: Newest,
    /// Tombstones below this offset have been kept long enough for consumers to see them, and are
    /// removed too.
    settled: Offset,
    /// The offset after the log's last committed record, or 0. That record is always kept.
    records_end: Offset,
    /// The previous batch, if it is a gap (a placeholder batch whose records have all been
    /// removed).
    gap: Option<Batch>,
    /// The number of records that were kept so far.
    pub records: u64,
    /// The number of tombstones and transaction markers that were kept so far.
    pub deletions: u64,
}

impl Compaction {
    /// Begins a compaction pass at the start of the log.
    pub fn new(newest: Newest, settled: Offset) -> Self {
        Self {
            newest,
            settled,
            records_end: 0,
            gap: None,
            records: 0,
            deletions: 0,
        }
    }

    /// Keeps the record before `records_end` even if it is a tombstone. Readers expect a record
    /// just below the end of what they can see.
    #[must_use]
    pub fn keeping_last(self, records_end: Offset) -> Self {
        Self {
            records_end,
            ..self
        }
    }

    /// Returns the last processed batch, if compaction has turned it into a gap (a placeholder
    /// batch without records).
    pub fn gap(&self) -> Option<&Batch> {
        self.gap.as_ref()
    }

    /// Decides what to do with the next batch. `remembered` is true if the batch's header must be
    /// kept to detect retries by an idempotent producer. `aborted` is true if the batch belongs to
    /// an aborted transaction.
    ///
    /// # Errors
    /// Fails if the batch's records cannot be decompressed or are malformed (see [`Batch::plain`]).
    pub fn next(
        &mut self,
        batch: &Batch,
        remembered: bool,
        aborted: bool,
    ) -> Result<Fate, BatchError> {
        let is_marker = batch.is_marker();
        if is_marker && batch.base_offset() >= self.settled {
            self.deletions += 1;
            self.records += 1;
            self.gap = None;
            return Ok(Fate::Stays);
        }
        let mut deletions = 0;
        let keeps = |record: Keyed<'_>| {
            let is_last = record.offset + 1 == self.records_end;
            let deletes = record.deletes && record.key.is_some() && !is_last;
            let settled = deletes && record.offset < self.settled;
            let keeps = !settled && !self.newest.has_newer(&record);
            deletions += u64::from(keeps && deletes);
            keeps
        };
        let (thinned, left) = if aborted || is_marker {
            (Thinned::Nothing, 0)
        } else {
            batch.thinned(keeps)?
        };
        debug_assert!(
            deletions <= u64::from(left),
            "only retained records count as pending tombstones"
        );
        self.deletions += deletions;
        self.records += u64::from(left);
        let before = self.gap.take();
        Ok(match thinned {
            Thinned::Some(thin) => Fate::Becomes(thin.without_transaction()),
            Thinned::Whole if batch.transaction().is_some() => {
                Fate::Becomes(batch.without_transaction())
            }
            Thinned::Whole if left > 0 || remembered => Fate::Stays,
            Thinned::Nothing if remembered => Fate::Becomes(batch.emptied()),
            Thinned::Whole | Thinned::Nothing => {
                let gap = batch.gap_after(before.as_ref());
                debug_assert_eq!(left, 0, "a gap replaces no retained record");
                debug_assert!(!remembered, "P1: a tracked batch keeps its producer");
                debug_assert_eq!(
                    gap.end_offset(),
                    batch.end_offset(),
                    "R3: a gap ends where the replaced batch did"
                );
                debug_assert_eq!(
                    gap.leader_epoch(),
                    batch.leader_epoch(),
                    "R2: a gap keeps the leader epoch of its offsets"
                );
                self.gap = Some(gap.clone());
                match gap.base_offset() < batch.base_offset() {
                    true => Fate::Joins(gap),
                    false if gap == *batch => Fate::Stays,
                    false => Fate::Becomes(gap),
                }
            }
        })
    }
}

#[cfg(test)]
mod transaction_tests;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};
    use proptest::prelude::*;

    /// Describes a test log as a list of batches. Each record of a batch is a pair: the record's
    /// key (0 means no key), and whether the record is a tombstone.
    type Shape = Vec<Vec<(u8, bool)>>;

    fn log(shape: &Shape) -> Vec<Batch> {
        let mut end = 0;
        let mut log = Vec::new();
        for (index, records) in shape.iter().enumerate() {
            let mut builder = BatchBuilder::new();
            for (key, deletes) in records {
                let kind = if *deletes {
                    ValueKind::None
                } else {
                    ValueKind::Bytes
                };
                let name = [*key];
                builder.push(
                    (*key > 0).then_some(&name[..]),
                    b"",
                    kind,
                    if *deletes { b"" } else { b"x" },
                );
            }
            let epoch = LeaderEpoch(u32::try_from(index / 7).unwrap());
            let batch = builder.build(end, epoch, 5).unwrap();
            end = batch.end_offset();
            log.push(batch);
        }
        log
    }

    fn compact(log: &[Batch], (from, to): (Offset, Offset), settled: Offset) -> Vec<Batch> {
        let mut newest = Newest::default();
        let fresh = log
            .iter()
            .filter(|batch| batch.end_offset() > from && batch.end_offset() <= to);
        fresh.for_each(|batch| newest.learn(batch, false).unwrap());
        let mut way = Compaction::new(newest, settled);
        let mut left = Vec::new();
        for batch in log {
            if batch.end_offset() > to {
                left.push(batch.clone());
                continue;
            }
            match way.next(batch, false, false).unwrap() {
                Fate::Stays => left.push(batch.clone()),
                Fate::Becomes(other) => left.push(other),
                Fate::Joins(gap) => *left.last_mut().unwrap() = gap,
            }
        }
        left
    }

    fn records(log: &[Batch]) -> Vec<(Offset, Option<u8>, bool)> {
        let dense: Vec<_> = log
            .iter()
            .flat_map(|batch| batch.dense().unwrap())
            .collect();
        let records = dense.iter().flat_map(Batch::records);
        records
            .map(|at| {
                (
                    at.offset,
                    at.key.map(|key| key[0]),
                    at.kind == ValueKind::None,
                )
            })
            .collect()
    }

    proptest! {
        #[test]
        fn the_newest_record_of_each_key_stays_where_it_was_and_older_ones_go(
            shape in prop::collection::vec(prop::collection::vec((0_u8..6, any::<bool>()), 1..6), 1..40),
            (first, second, settled) in (0_usize..40, 0_usize..40, 0_u64..100),
        ) {
            let whole = log(&shape);
            let place = |index: usize| whole.get(index).map_or(whole.last().unwrap().end_offset(), Batch::base_offset);
            let once = place(first.min(second));
            let twice = place(first.max(second));
            let after_one = compact(&whole, (0, once), 0);
            let after_two = compact(&after_one, (once, twice), settled.min(once));
            let all = records(&whole);
            let expected = |to: Offset, settled: Offset| -> Vec<_> {
                let newer = |(offset, key, _): &(Offset, Option<u8>, bool)| {
                    key.is_some() && all.iter().any(|other| other.1 == *key && (offset + 1..to).contains(&other.0))
                };
                let gone = |at: &(Offset, Option<u8>, bool)| at.2 && at.1.is_some() && at.0 < settled;
                all.iter().filter(|at| !newer(at) && !gone(at)).copied().collect()
            };
            prop_assert_eq!(records(&after_one), expected(once, 0));
            prop_assert_eq!(records(&after_two), expected(twice, settled.min(once)));
            // The log is still contiguous, and every offset keeps its leader epoch.
            for log in [&after_one, &after_two] {
                let spans = |log: &[Batch]| -> Vec<_> {
                    log.iter().flat_map(|at| (at.base_offset()..at.end_offset()).map(|offset| (offset, at.leader_epoch()))).collect()
                };
                prop_assert_eq!(spans(log), spans(&whole));
            }
        }
    }

    #[test]
    fn a_log_with_few_live_keys_has_few_batches() {
        let shape = vec![vec![(1, false)]; 1_000];
        let left = compact(&log(&shape), (0, 1_000), 0);
        assert!(
            left.len() <= 1_000 / 7 + 2,
            "one gap for each leader, and the newest record: {}",
            left.len()
        );
    }
}
