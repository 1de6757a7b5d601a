#![allow(clippy::unwrap_used)]

use super::*;
use crate::delay::records::{Entry, Schedule, Stored, Wait, done, wait};
use crate::ids::{At, LeaderEpoch, Offset, TopicId, TopicPartition};
use crate::record::{Batch, BatchBuilder, Producer, ValueKind};
use bytes::Bytes;
use uuid::Uuid;

const TO: TopicPartition = TopicPartition {
    topic: TopicId(Uuid::from_u128(5)),
    partition: 1,
};

fn batch(base: Offset) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.producer(Producer {
        id: Uuid::from_u128(7),
        epoch: 1,
        first_sequence: 2,
    });
    builder
        .push(None, b"", ValueKind::Json, b"1")
        .push(None, b"", ValueKind::Json, b"2");
    builder.build(base, LeaderEpoch(3), 1_000).unwrap()
}

fn body(bases: &[Offset]) -> Bytes {
    bases
        .iter()
        .flat_map(|base| batch(*base).bytes().to_vec())
        .collect()
}

#[test]
fn offsets_without_records_become_gaps_and_no_producer_is_imported() {
    let batches = batches_to_import(body(&[12, 14, 20]), 10, Some(25)).unwrap();
    let spans: Vec<_> = batches
        .iter()
        .map(|batch| (batch.base_offset(), batch.is_gap()))
        .collect();
    assert_eq!(
        spans,
        [
            (10, true),
            (12, false),
            (14, false),
            (16, true),
            (20, false),
            (22, true)
        ]
    );
    assert_eq!(batches[5].end_offset(), 25);
    assert!(batches.iter().all(|batch| batch.producer().is_none()));
}

#[test]
fn offsets_that_overlap_or_that_the_store_cannot_number_are_refused() {
    for (bases, from, end) in [
        (&[10, 11][..], 10, None),
        (&[10], 11, None),
        (&[10], 10, Some(11)),
        (&[OFFSET_END - 1], 0, None),
        (&[], 0, Some(u64::MAX)),
    ] {
        assert_eq!(
            batches_to_import(body(bases), from, end),
            Err(ImportError::Offsets),
            "{bases:?}"
        );
    }
    assert!(batches_to_import(body(&[0]).slice(..70), 0, None).is_err());
}

#[test]
fn pages_of_progress_list_everything_once_while_readers_disappear() {
    let large = |partition| {
        let mut progress = Progress::default();
        progress.partition = partition;
        progress.acknowledged = (0..100_000)
            .map(|at| (1_000_000 + 2 * at, 1_000_001 + 2 * at))
            .collect();
        progress
    };
    let mut all: Vec<_> = (0..5).map(large).collect();
    let mut from = cursor(7, 0);
    let mut pages = 0;
    loop {
        let page = ProgressPage::of(all.clone(), from);
        assert_eq!(ProgressPage::of(all.clone(), cursor(7, 0)), page);
        all.retain(|one| !page.progress.contains(one));
        pages += 1;
        let Some(next) = page.next else { break };
        from = next;
    }
    assert_eq!((all.len(), pages), (0, 3));
}

#[test]
fn a_page_of_delayed_records_removes_what_was_delivered_moved_or_trimmed() {
    let first = Wait::new(
        TO,
        At::default(),
        None,
        Some(Uuid::from_u128(9)),
        Schedule::After(50),
    );
    let moved = Wait {
        since_ms: Some(700),
        instead_of: Some(4),
        ..first
    };
    let log = [
        wait(&first, &batch(0)).unwrap(),
        done(
            &[3],
            Some(Stored {
                topic: TO.topic,
                offset: 8,
            }),
        ),
        wait(&moved, &batch(0)).unwrap(),
    ];
    let log: Vec<_> = (10..)
        .zip(log)
        .map(|(at, batch)| batch.placed(at, LeaderEpoch(1), 1_000))
        .collect();
    let keys = keys::ExportedKeys::default();
    let page = delayed_page(2, &log, 2..14, &keys, |_| Some("t".to_owned()));
    let added: Vec<_> = page
        .added
        .iter()
        .map(|one| (split_cursor(one.id), one.due_ms))
        .collect();
    assert_eq!(added, [((2, 10), 1_050), ((2, 12), 750)]);
    assert_eq!(
        page.removed,
        [(0, 2), (3, 4), (4, 5)].map(|(first, end)| (cursor(2, first), cursor(2, end)))
    );
    assert_eq!(page.next, Some(cursor(2, 13)));
    assert_eq!(
        page.deliveries,
        [DelayedDelivery::new(
            "t".into(),
            vec![cursor(2, 3)],
            Some(8)
        )]
    );
    assert_eq!(
        delayed_page(2, &log, 2..13, &keys, |_| None).next,
        Some(cursor(3, 0))
    );

    let import = DelayedImport::new("b", 0, page.added);
    let into = |to| Destination {
        to,
        known_at: At::default(),
        generation: None,
        now_ms: 1_000,
    };
    let batch = delayed_import_batch(&import, into(TO)).unwrap();
    let delays: Vec<_> = batch.records().map(|record| Entry::of(&record)).collect();
    let restored = |(since, delay_ms)| {
        Entry::Wait(Wait {
            since_ms: Some(since),
            delay_ms,
            ..first
        })
    };
    assert_eq!(delays, [(1_000, 50), (750, 0)].map(restored));
    let other = TopicPartition {
        topic: TopicId(Uuid::from_u128(6)),
        ..TO
    };
    assert_ne!(
        delayed_import_batch(&import, into(other))
            .unwrap()
            .producer_id(),
        batch.producer_id()
    );
}
