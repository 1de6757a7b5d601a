#![allow(clippy::unwrap_used)]

use super::*;
use crate::ids::{BrokerId, RunId, TopicId, TopicPartition};
use crate::partition::{Replicas, ReplicasConfig, StoredReplica, TransactionBatch};
use crate::record::transaction::{Marker, ProducerEpoch};
use crate::record::{BatchBuilder, ValueKind};
use crate::rules::Rules;
use proptest::prelude::*;
use std::collections::BTreeMap;
use uuid::Uuid;

const EPOCH: LeaderEpoch = LeaderEpoch(1);

/// Returns a batch with one record from the given producer. The batch is transactional, unless
/// `producer` is 0.
fn record(producer: u64, key: u8, is_tombstone: bool) -> Batch {
    let mut builder = BatchBuilder::new();
    let (kind, value) = if is_tombstone {
        (ValueKind::None, "")
    } else {
        (ValueKind::Bytes, "x")
    };
    // Use a key that looks like the key of a transaction marker, so that the test fails if markers
    // are indexed as records.
    builder.push(Some(&[0, 0, 0, key]), b"", kind, value.as_bytes());
    let plain = builder.build(0, EPOCH, 5).unwrap();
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

fn view_of(log: &[Batch]) -> ReplicaView {
    let partition = TopicPartition {
        topic: TopicId(Uuid::nil()),
        partition: 0,
    };
    let end = log.last().map_or(0, Batch::end_offset);
    let stored = StoredReplica {
        verified: Default::default(),
        partition,
        leader_epoch: EPOCH,
        log_start: 0,
        log_end: end,
        high_watermark: end,
        epochs: vec![(EPOCH, 0)],
        producers: Vec::new(),
        transactions: log.iter().filter_map(TransactionBatch::of).collect(),
        receipts: Vec::new(),
    };
    let config = ReplicasConfig {
        me: BrokerId(1),
        run_id: RunId(Uuid::nil()),
        timeout_scale: 1,
        rules: Rules::default(),
    };
    Replicas::new(0, config, vec![stored])
        .view(partition)
        .unwrap()
}

proptest! {
    /// Each step has four parts: a producer, a key, a flag, and whether the index reads the log
    /// after the step. With a key, the step writes a record, which is a tombstone if the flag is
    /// set. With `None`, the step ends the producer's transaction, which commits if the flag is
    /// set.
    #[test]
    fn the_index_has_the_newest_committed_record_of_each_key_whenever_it_reads(
        steps in prop::collection::vec((0_u64..3, prop::option::weighted(0.7, 0_u8..4), any::<bool>(), any::<bool>()), 1..40),
        batches_max in 1_usize..4,
    ) {
        let mut log = Vec::new();
        let mut progress = Progress::default();
        let mut index = BTreeMap::<u8, Entry>::new();
        let mut open = BTreeMap::<u64, Vec<_>>::new();
        let mut committed = Vec::new();
        for (id, key, flag, reads) in steps {
            let offset = log.last().map_or(0, Batch::end_offset);
            if let Some(key) = key {
                log.push(record(id, key, flag).placed(offset, EPOCH, 5));
                let list = if id == 0 { &mut committed } else { open.entry(id).or_default() };
                list.push((id, key, Entry { offset, is_tombstone: flag }));
            } else if let Some(records) = open.remove(&id) {
                let marker = Marker { producer: ProducerEpoch { id, epoch: 0 }, commits: flag, number: None };
                log.push(marker.batch(5).placed(offset, EPOCH, 5));
                committed.extend(records.into_iter().filter(|_| flag));
            }
            if !reads {
                continue;
            }
            let view = view_of(&log);
            while let Some(range) = progress.unread(&view) {
                let wanted = log.iter().filter(|batch| range.contains(&batch.base_offset()));
                let batches: Vec<_> = wanted.take(batches_max).cloned().collect();
                progress.read(&view, &batches, |key, entry| {
                    let known = index.entry(key[3]).or_insert(entry);
                    *known = entry.max(*known);
                }).unwrap();
            }
            let oldest_open = open.values().flatten().map(|(.., entry)| entry.offset).min();
            committed.sort_by_key(|(.., entry)| *entry);
            let visible = committed.iter().filter(|(id, _, entry)| *id == 0 || oldest_open.is_none_or(|first| entry.offset < first));
            prop_assert_eq!(&index, &visible.map(|(_, key, entry)| (*key, *entry)).collect::<BTreeMap<_, _>>());
            prop_assert_eq!(progress.lag(&view), 0);
        }
    }
}

#[test]
fn an_index_belongs_to_a_log_only_while_its_last_offset_has_the_same_epoch() {
    let progress = Progress {
        stable_end: 10,
        plain_end: 10,
        last: Some((9, LeaderEpoch(2))),
    };
    let fits = |offsets, epochs: &[(u32, Offset)]| {
        let epochs: Vec<_> = epochs
            .iter()
            .map(|(epoch, start)| (LeaderEpoch(*epoch), *start))
            .collect();
        progress.is_part_of(offsets, &epochs)
    };
    assert!(fits(0..10, &[(1, 0), (2, 5)]));
    assert!(fits(9..20, &[(2, 5), (3, 10)]));
    assert!(!fits(0..9, &[(2, 5)]), "truncated");
    assert!(
        !fits(0..20, &[(2, 5), (3, 9)]),
        "truncated, and written again"
    );
    assert!(!fits(10..20, &[(2, 5)]), "all indexed records are deleted");
    assert!(Progress::default().is_part_of(0..0, &[]));
}

#[test]
fn among_partitions_the_append_time_decides_and_then_the_partition() {
    let at = |appended_ms, partition, offset| Located {
        appended_ms,
        partition,
        offset,
        is_tombstone: false,
    };
    assert!(at(2, 0, 0) > at(1, 5, 9));
    assert!(at(2, 1, 0) > at(2, 0, 9));
}
