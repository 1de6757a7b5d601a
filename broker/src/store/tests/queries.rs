//! Tests searches by time and byte counts.

use super::*;
use pubsub_core::record::timestamps::TimeQuery;
use pubsub_core::record::{HEADER_BYTES, Thinned};

/// Returns a Kafka batch of three records with the producer timestamp `ms` and a much later append
/// time.
fn sent_at(base: Offset, ms: i64) -> Batch {
    let mut builder = BatchBuilder::new();
    for _ in 0..3 {
        builder.push(None, b"", ValueKind::Bytes, &[b'x'; 100]);
    }
    let sent = builder
        .build(0, LeaderEpoch(1), ms)
        .unwrap()
        .to_kafka()
        .unwrap();
    Batch::of_kafka(&sent)
        .unwrap()
        .0
        .placed(base, LeaderEpoch(1), 1_700_000_000_000)
}

/// Opens a store and writes one batch for each timestamp. The last twenty batches stay in the head,
/// where the store keeps new small batches. The earlier batches are moved into segments.
async fn filled(dir: &Path, timestamps: &[i64]) -> Opened {
    let opened = open_small(config(dir)).unwrap();
    for (index, ms) in timestamps.iter().enumerate() {
        if index + 20 == timestamps.len() {
            opened.store.drain(true).await;
        }
        write(
            &opened.store,
            vec![append(A, 0, vec![sent_at(3 * index as u64, *ms)])],
        )
        .await
        .unwrap();
    }
    opened
}

async fn search(
    store: &Store,
    offsets: std::ops::Range<Offset>,
    query: TimeQuery,
) -> Option<(Offset, i64)> {
    store
        .search_time(A, offsets, query)
        .await
        .unwrap()
        .map(|found| (found.offset, found.timestamp_ms))
}

#[tokio::test]
async fn a_search_by_time_agrees_with_reading_every_record() {
    let dir = TempDir::new().unwrap();
    let timestamps: Vec<i64> = (0..80).map(|index| index * 37 % 23 + index / 10).collect();
    let opened = filled(dir.path(), &timestamps).await;
    for offsets in [0..240, 1..2, 7..100, 50..185, 179..181, 200..239, 9..9] {
        let records = offsets
            .clone()
            .map(|offset| (offset, timestamps[offset as usize / 3]));
        let greatest = records.clone().min_by_key(|(_, ms)| -ms);
        assert_eq!(
            search(&opened.store, offsets.clone(), TimeQuery::Greatest).await,
            greatest,
            "{offsets:?}"
        );
        for ms in 0..32 {
            let found = search(&opened.store, offsets.clone(), TimeQuery::AtOrAfter(ms)).await;
            assert_eq!(
                found,
                records.clone().find(|record| record.1 >= ms),
                "{ms} in {offsets:?}"
            );
        }
    }
    close(opened).await;
}

#[tokio::test]
async fn a_search_by_time_does_not_read_extents_that_cannot_match() {
    let dir = TempDir::new().unwrap();
    close(filled(dir.path(), &Vec::from_iter(0..80)).await).await;
    for segment in std::fs::read_dir(dir.path().join("segments")).unwrap() {
        let sql = Connection::open(segment.unwrap().path()).unwrap();
        sql.execute(
            "UPDATE batch SET data = zeroblob(length(data)) WHERE base_offset < 90",
            [],
        )
        .unwrap();
    }
    let opened = open_small(config(dir.path())).unwrap();
    assert_eq!(
        search(&opened.store, 0..240, TimeQuery::AtOrAfter(50)).await,
        Some((150, 50))
    );
    assert_eq!(
        search(&opened.store, 0..240, TimeQuery::Greatest).await,
        Some((237, 79))
    );
    assert_eq!(
        search(&opened.store, 0..170, TimeQuery::Greatest).await,
        Some((168, 56))
    );
    let corrupt = opened
        .store
        .search_time(A, 0..240, TimeQuery::AtOrAfter(5))
        .await;
    assert!(
        matches!(corrupt, Err(StoreError::Corrupt { .. })),
        "{corrupt:?}"
    );
    close(opened).await;
}

#[tokio::test]
async fn a_search_by_time_skips_records_that_compaction_removed() {
    let dir = TempDir::new().unwrap();
    let timestamps: Vec<i64> = [1, 900, 800].into_iter().chain(3..40).collect();
    let opened = filled(dir.path(), &timestamps).await;
    let emptied = sent_at(3, 900);
    let thinned = sent_at(6, 800);
    let (Thinned::Some(rest), _) = thinned.thinned(|record| record.offset == 8).unwrap() else {
        panic!("one is kept")
    };
    let changes = vec![
        Change {
            new: Some(emptied.emptied()),
            old: emptied,
        },
        Change {
            old: thinned,
            new: Some(rest),
        },
    ];
    assert!(
        opened
            .store
            .compact(opened.store.version(A), 120, changes, None)
            .await
            .unwrap()
    );
    for query in [TimeQuery::Greatest, TimeQuery::AtOrAfter(2)] {
        assert_eq!(search(&opened.store, 0..120, query).await, Some((8, 800)));
    }
    close(opened).await;
}

#[tokio::test]
async fn bytes_are_counted_exactly_in_the_head_and_estimated_in_segments() {
    let dir = TempDir::new().unwrap();
    let opened = filled(dir.path(), &[1; 60]).await;
    let stored = sent_at(0, 1).bytes().len() as u64;
    let sent = stored - HEADER_BYTES as u64;
    let count = async |offsets, enough| opened.store.count_bytes(A, offsets, enough).await.unwrap();
    assert_eq!(count(174..180, u64::MAX).await, 2 * sent);
    assert_eq!(count(150..180, sent + 1).await, 2 * sent);
    assert!((59 * sent..=59 * stored).contains(&count(3..180, u64::MAX).await));
    close(opened).await;
}
