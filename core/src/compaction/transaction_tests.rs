//! Tests of the compaction of logs that contain transactions. They check what a Kafka consumer with
//! `read_committed` isolation reads afterwards.
#![allow(clippy::unwrap_used)]

use super::{Compaction, Fate, Newest};
use crate::ids::{LeaderEpoch, Offset};
use crate::isolation::Aborted;
use crate::record::transaction::{Marker, Part, ProducerEpoch, TransactionNumber};
use crate::record::{Batch, BatchBuilder, ValueKind};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// One step in building a test log: a producer id, record keys and a commit flag. A step with keys
/// appends records. A step without keys appends a marker, which commits the producer's transaction
/// if the flag is set and aborts it otherwise. Producer 0 is not transactional.
type Step = (u64, Vec<u8>, bool);

/// A log in which every transaction has ended.
#[derive(Clone, Default)]
struct Log {
    batches: Vec<Batch>,
    /// The base offsets of the aborted batches.
    aborted: BTreeSet<Offset>,
    /// The offsets and keys of the committed records.
    committed: BTreeMap<Offset, u8>,
}

fn records(producer: u64, keys: &[u8]) -> Batch {
    let mut builder = BatchBuilder::new();
    for key in keys {
        // Use record keys that look like the keys of transaction markers, to check that compaction
        // does not confuse records with markers.
        builder.push(Some(&[0, 0, 0, *key]), b"", ValueKind::Bytes, b"x");
    }
    let plain = builder.build(0, LeaderEpoch(1), 5).unwrap();
    if producer == 0 {
        return plain;
    }
    let mut sent = plain.to_kafka().unwrap().to_vec();
    sent[22] |= 0x10;
    sent[43..51].copy_from_slice(&producer.to_be_bytes());
    sent[51..57].fill(0);
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &sent[21..]);
    sent[17..21].copy_from_slice(&u32::try_from(sum).unwrap().to_be_bytes());
    Batch::of_kafka_in_transaction(&sent).unwrap().0
}

impl Log {
    fn of(steps: &[Step]) -> Self {
        let mut log = Self::default();
        let mut open = BTreeMap::<u64, Vec<Batch>>::new();
        let endings = [1, 2].map(|producer| (producer, vec![], producer == 1));
        for (number, (id, keys, commits)) in (0..).zip(steps.iter().chain(&endings)) {
            let end = log.end();
            if !keys.is_empty() {
                let batch = records(*id, keys).placed(end, LeaderEpoch(1), 5);
                log.committed.extend((end..).zip(keys.iter().copied()));
                open.entry(*id).or_default().push(batch.clone());
                log.batches.push(batch);
            } else if *id > 0 {
                let producer = ProducerEpoch { id: *id, epoch: 0 };
                let number = Some(TransactionNumber(number));
                let marker = Marker {
                    producer,
                    commits: *commits,
                    number,
                }
                .batch(5);
                log.batches.push(marker.placed(end, LeaderEpoch(1), 5));
                for batch in open.remove(id).into_iter().flatten().filter(|_| !commits) {
                    log.aborted.insert(batch.base_offset());
                    log.committed.retain(|offset, _| {
                        !(batch.base_offset()..batch.end_offset()).contains(offset)
                    });
                }
            }
        }
        log
    }

    fn end(&self) -> Offset {
        self.batches.last().map_or(0, Batch::end_offset)
    }

    fn is_aborted(&self, batch: &Batch) -> bool {
        batch.transaction().is_some() && self.aborted.contains(&batch.base_offset())
    }

    /// Compacts the batches that end at or before `to`. Returns how many tombstones and transaction
    /// markers remain in those batches.
    fn compact(&mut self, to: Offset, settled: Offset, remembered: impl Fn(Offset) -> bool) -> u64 {
        let (old, rest) = self.batches.split_at(
            self.batches
                .partition_point(|batch| batch.end_offset() <= to),
        );
        let mut newest = Newest::default();
        old.iter()
            .for_each(|batch| newest.learn(batch, self.is_aborted(batch)).unwrap());
        let mut compaction = Compaction::new(newest, settled);
        let mut left = Vec::new();
        for batch in old {
            match compaction
                .next(
                    batch,
                    remembered(batch.base_offset()),
                    self.is_aborted(batch),
                )
                .unwrap()
            {
                Fate::Stays => left.push(batch.clone()),
                Fate::Becomes(other) => left.push(other),
                Fate::Joins(gap) => *left.last_mut().unwrap() = gap,
            }
        }
        self.batches = [&left, rest].concat();
        compaction.deletions
    }

    /// Reads the log as a librdkafka consumer would, in responses of `response_batches` batches
    /// each. The test imitates librdkafka because, of all Kafka clients, it depends most strictly
    /// on a response's list of aborted transactions.
    fn consume(&self, response_batches: usize) -> BTreeMap<Offset, u8> {
        let mut seen = BTreeMap::new();
        for response in self.batches.chunks(response_batches) {
            let mut listed = BTreeMap::<u64, VecDeque<Offset>>::new();
            for aborted in Aborted::among(response, |batch| self.is_aborted(batch)) {
                listed
                    .entry(aborted.producer_id)
                    .or_default()
                    .push_back(aborted.first_offset);
            }
            for batch in response {
                if let Some((producer, part)) = batch.transaction() {
                    let firsts = listed.entry(producer.id).or_default();
                    let is_listed = firsts
                        .front()
                        .is_some_and(|first| *first <= batch.base_offset());
                    if is_listed && part == Part::Abort {
                        firsts.pop_front();
                    }
                    if is_listed || part != Part::Records {
                        continue;
                    }
                }
                let dense = batch.dense().unwrap();
                seen.extend(
                    dense
                        .iter()
                        .flat_map(Batch::records)
                        .map(|at| (at.offset, at.key.unwrap()[3])),
                );
            }
        }
        seen
    }

    fn markers(&self) -> Vec<Offset> {
        self.batches
            .iter()
            .filter(|batch| batch.is_marker())
            .map(Batch::base_offset)
            .collect()
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(
        (
            0_u64..3,
            prop::collection::vec(0_u8..5, 0..3),
            any::<bool>(),
        ),
        1..40,
    )
}

proptest! {
    #[test]
    fn consumers_get_exactly_the_committed_records_however_responses_are_cut(
        steps in steps(), response_batches in 1_usize..20,
    ) {
        let log = Log::of(&steps);
        prop_assert_eq!(log.consume(response_batches), log.committed);
    }

    #[test]
    fn the_newest_committed_record_of_each_key_stays_and_markers_go_a_round_later(
        steps in steps(), cut in 0_usize..40, remembered in any::<u64>(), response_batches in 1_usize..20,
    ) {
        let whole = Log::of(&steps);
        let once = whole.batches.get(cut).map_or(whole.end(), Batch::base_offset);
        let expected = |to: Offset| {
            let mut kept = whole.committed.clone();
            kept.retain(|offset, key| !whole.committed.range(offset + 1..).any(|(at, other)| *at < to && other == key));
            kept
        };
        let mut log = whole.clone();
        let remembered = |offset: Offset| remembered >> (offset % 64) & 1 == 1;
        let (early, late): (Vec<_>, Vec<_>) = whole.markers().into_iter().partition(|offset| *offset < once);

        prop_assert_eq!(log.compact(once, 0, remembered), early.len() as u64, "markers make another round due");
        prop_assert_eq!(log.consume(response_batches), expected(once));
        prop_assert_eq!(log.markers(), whole.markers());
        let mut compacted = log.batches.iter().filter(|batch| batch.end_offset() <= once);
        prop_assert!(compacted.all(|batch| batch.is_marker() || batch.transaction().is_none()));

        log.compact(whole.end(), once, remembered);
        prop_assert_eq!(log.consume(response_batches), expected(whole.end()));
        prop_assert_eq!(log.markers(), late);
        prop_assert!(log.batches.windows(2).all(|pair| pair[0].end_offset() == pair[1].base_offset()));
        for batch in whole.batches.iter().filter(|batch| remembered(batch.base_offset())) {
            let kept = log.batches.iter().find(|kept| kept.base_offset() == batch.base_offset());
            prop_assert_eq!(kept.map(Batch::producer), Some(batch.producer()));
        }
    }
}
