#![allow(clippy::unwrap_used)]

use super::*;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::record::transaction::{Marker, ProducerEpoch};
use pubsub_core::record::{BatchBuilder, Thinned, ValueKind};

const WRITTEN_MS: i64 = 1_000;
const NOW_MS: i64 = 9_000;

/// Returns a batch in Kafka's format with `count` records of `bytes` bytes.
fn batch(base: Offset, count: usize, bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new();
    for _ in 0..count {
        builder.push(
            Some(b"key"),
            br#"{"h":"1"}"#,
            ValueKind::Bytes,
            &vec![0xff; bytes],
        );
    }
    let sent = builder
        .build(0, LeaderEpoch(0), WRITTEN_MS)
        .unwrap()
        .to_kafka()
        .unwrap();
    let (batch, _) = Batch::of_kafka_within(&sent, false, LARGE_BATCH_BYTES_MAX).unwrap();
    batch.placed(base, LeaderEpoch(0), WRITTEN_MS)
}

fn plain(base: Offset, count: usize) -> Vec<u8> {
    batch(base, count, 1).to_kafka().unwrap().to_vec()
}

/// Overwrites a field of a batch's header, and updates the CRC-32C.
fn patched(mut batch: Vec<u8>, at: usize, field: &[u8]) -> Vec<u8> {
    batch[at..at + field.len()].copy_from_slice(field);
    let mut sum = u32::MAX;
    for byte in &batch[21..] {
        sum ^= u32::from(*byte);
        for _ in 0..8 {
            sum = (sum >> 1) ^ ((sum & 1) * 0x82f6_3b78);
        }
    }
    batch[17..21].copy_from_slice(&(!sum).to_be_bytes());
    batch
}

fn in_transaction(base: Offset, producer: u64) -> Vec<u8> {
    patched(
        patched(plain(base, 1), 22, &[0x10]),
        43,
        &producer.to_be_bytes(),
    )
}

fn marker(offset: Offset, id: u64, commits: bool) -> Vec<u8> {
    let marker = Marker {
        producer: ProducerEpoch { id, epoch: 0 },
        commits,
        number: None,
    };
    let placed = marker
        .batch(WRITTEN_MS)
        .placed(offset, LeaderEpoch(0), WRITTEN_MS);
    placed.to_kafka().unwrap().to_vec()
}

fn page(log: &[Vec<u8>], aborted: &[(i64, Offset)], from: Offset) -> ItemResult<Page> {
    let fetched = Fetched {
        records: log.concat().into(),
        aborted: aborted.to_vec(),
        log_start: 0,
        high_watermark: 100,
        last_stable: 100,
    };
    fetched.page(from, NOW_MS)
}

/// Returns the offsets of a page's records, which a broker must accept.
fn offsets(page: &Page) -> Vec<Offset> {
    let mut found = Vec::new();
    for batch in &page.batches {
        let batch = Batch::decode(batch.bytes().clone()).unwrap();
        batch.check_stored().unwrap();
        assert_eq!((batch.producer(), batch.transaction()), (None, None));
        let forms = batch.kafka_forms(0..100).unwrap();
        found.extend(forms.into_iter().map(|(offset, _)| offset));
    }
    found
}

#[test]
fn aborted_batches_and_markers_become_gaps() {
    let log = [
        in_transaction(0, 7),
        in_transaction(1, 8),
        plain(2, 1),
        in_transaction(3, 7),
        marker(4, 8, true),
        marker(5, 7, false),
        in_transaction(6, 7),
        marker(7, 7, true),
        in_transaction(8, 7),
        marker(9, 7, false),
    ];

    let whole = page(&log, &[(7, 8), (7, 0)], 0).unwrap();
    assert_eq!((offsets(&whole), whole.next), (vec![1, 2, 6], 10));
    let resumed = page(&log[3..], &[(7, 0), (7, 8)], 3).unwrap();
    assert_eq!((offsets(&resumed), resumed.next), (vec![6], 10));
}

#[test]
fn a_batch_keeps_its_bytes_with_either_type_of_timestamp() {
    let appended = patched(
        patched(plain(5, 3), 22, &[0x08]),
        35,
        &2_000_i64.to_be_bytes(),
    );
    for (logged, time_ms) in [(plain(5, 3), WRITTEN_MS), (appended, 2_000)] {
        let page = page(std::slice::from_ref(&logged), &[], 0).unwrap();

        assert_eq!(offsets(&page), [5, 6, 7]);
        assert_eq!(page.batches[0].to_kafka().unwrap(), logged);
        assert_eq!(page.batches[0].max_timestamp_ms(), time_ms);
    }
}

#[test]
fn a_batch_without_a_past_timestamp_ages_from_its_copy() {
    for timestamp_ms in [-1, i64::MAX] {
        let logged = patched(plain(0, 1), 35, &timestamp_ms.to_be_bytes());
        let page = page(&[logged], &[], 0).unwrap();

        assert_eq!(offsets(&page), [0]);
        assert_eq!(page.batches[0].max_timestamp_ms(), NOW_MS);
        assert_eq!(page.batches[0].max_producer_timestamp_ms(), timestamp_ms);
    }
}

#[test]
fn compacted_empty_and_truncated_batches_keep_the_offsets() {
    let thinned = batch(10, 6, 1).thinned(|record| [11, 13].contains(&record.offset));
    let Thinned::Some(sparse) = thinned.unwrap().0 else {
        panic!("two records remain");
    };
    let empty = patched(plain(20, 4)[..61].to_vec(), 8, &49_i32.to_be_bytes());
    let log = [
        sparse.to_kafka().unwrap().to_vec(),
        patched(empty, 57, &[0; 4]),
        plain(24, 2)[..70].to_vec(),
    ];

    for (from, expected) in [(0, vec![11, 13]), (12, vec![13]), (14, vec![])] {
        let page = page(&log, &[], from).unwrap();
        assert!(page.batches.iter().all(|batch| batch.base_offset() >= from));
        assert_eq!((offsets(&page), page.next), (expected, 24));
    }
}

#[test]
fn the_copy_stops_before_a_batch_that_cannot_be_stored() {
    let oversized = batch(1, 1, LARGE_RECORD_BYTES_MAX)
        .to_kafka()
        .unwrap()
        .to_vec();
    let mut corrupt = in_transaction(1, 7);
    corrupt[22] |= 0x20;
    let old = patched(plain(1, 1), 16, &[1]);

    for (bad, expected) in [
        (oversized, "too large"),
        (corrupt, "corrupt"),
        (old, "format 1"),
    ] {
        let log = [plain(0, 1), bad, plain(2, 1)];
        let before = page(&log, &[], 0).unwrap();
        assert_eq!((offsets(&before), before.next), (vec![0], 1));
        let error = page(&log[1..], &[], 1).unwrap_err();
        assert!(
            error.contains("offset 1") && error.contains(expected),
            "{error}"
        );
    }
}
