//! Tests corrupt segments in combination with compaction, truncation, retention and appends.

use super::*;

/// Returns a volume whose log has these batches in the first segment.
async fn volume(batches: &[Batch]) -> (TempDir, Opened) {
    let dir = scratch();
    let opened = open_small(config(dir.path())).unwrap();
    write(&opened.store, vec![begin(A, batches.to_vec())])
        .await
        .unwrap();
    opened.store.drain(true).await;
    (dir, opened)
}

fn larges(count: u64) -> Vec<Batch> {
    (0..count).map(|base| large(base, 1_500)).collect()
}

fn change_segment(dir: &TempDir, statement: &str) {
    assert!(
        Connection::open(Paths::new(dir.path()).segment(1))
            .unwrap()
            .execute(statement, [])
            .unwrap()
            > 0
    );
}

async fn all(store: &Store) -> Vec<Batch> {
    store.read(A, 0, Offset::MAX, usize::MAX).await.unwrap()
}

#[tokio::test]
async fn a_value_goes_with_its_tombstone_if_the_other_replica_has_removed_both() {
    let batches = larges(4);
    let (dir, opened) = volume(&batches).await;
    change_segment(&dir, "DELETE FROM batch WHERE base_offset = 2");

    let gap = batches[..3]
        .iter()
        .fold(None, |gap, batch| Some(batch.gap_after(gap.as_ref())))
        .unwrap();
    assert!(
        opened
            .store
            .repair_from(A, 2, &[gap, batches[3].clone()])
            .await
    );

    let found = all(&opened.store).await;
    assert_eq!(
        found
            .iter()
            .filter(|batch| !batch.is_gap())
            .collect::<Vec<_>>(),
        [&batches[3]]
    );
    opened.store.scrub_catalog().await.unwrap();
    close(opened).await;
}

#[tokio::test]
async fn a_tombstone_returns_with_its_value_if_the_other_replica_has_removed_neither() {
    let batches: Vec<_> = (0..4).map(|base| large(base, 3_000)).collect();
    let compacted = [
        batches[0].gap_after(None),
        batches[1].clone(),
        batches[2].gap_after(None),
        batches[3].clone(),
    ];
    let (dir, opened) = volume(&compacted).await;
    assert!(
        opened
            .store
            .compact(
                opened.store.version(A),
                4,
                vec![],
                Some(Clean {
                    end: 3,
                    records: 1,
                    settling: None
                })
            )
            .await
            .unwrap()
    );
    change_segment(&dir, "DELETE FROM batch WHERE base_offset = 0");

    assert!(opened.store.repair_from(A, 0, &batches).await);

    assert_eq!(all(&opened.store).await, batches);
    assert_eq!(opened.store.clean(A).await.unwrap().0, Clean::default());
    close(opened).await;
}

#[tokio::test]
async fn a_copy_whose_source_fails_halfway_is_repeated_whole() {
    let batches: Vec<_> = (0..4).map(|base| large(base, 3_000)).collect();
    let (dir, opened) = volume(&batches).await;
    let store = &opened.store;
    change_segment(&dir, "DELETE FROM batch WHERE base_offset = 0");

    // This source has removed the value at 0 and its tombstone at 1, and does not send the rest.
    let compacted = [batches[0].gap_after(None), batches[1].gap_after(None)];
    let corrupt = CorruptBatch {
        partition: A,
        offset: 0,
        high_watermark: 4,
        is_compacted: true,
        is_source_in_sync: true,
        rules: Default::default(),
    };
    let fetch = |from: Offset, _| {
        let rest = compacted.iter().filter(|batch| batch.end_offset() > from);
        std::future::ready(rest.cloned().collect::<Vec<_>>())
    };
    let tombstone = async || store.read(A, 1, 2, 1).await.unwrap().remove(0);

    let from_outdated = CorruptBatch {
        is_source_in_sync: false,
        ..corrupt
    };
    assert_eq!(
        store.repair(from_outdated, fetch, || 4).await.unwrap(),
        None
    );
    assert_eq!(tombstone().await, batches[1]);

    assert_eq!(store.repair(corrupt, fetch, || 4).await.unwrap(), None);
    assert!(tombstone().await.is_gap());

    assert!(store.repair_from(A, 0, &batches).await);
    assert_eq!(all(store).await, batches);

    // The finished copy leaves no mark, so the next repair replaces only its own piece.
    let version = store.version(A);
    assert!(store.repair_from(A, 0, &batches).await);
    assert_eq!(store.version(A), version);
    close(opened).await;
}

#[tokio::test]
async fn a_compaction_does_not_continue_in_a_log_that_was_copied_or_started_over() {
    let batches = larges(2);
    let (dir, opened) = volume(&batches).await;
    let store = &opened.store;
    let saves = async |version| {
        let clean = Clean {
            end: 1,
            ..Clean::default()
        };
        store
            .compact(version, 1, vec![], Some(clean))
            .await
            .unwrap()
    };

    let before_repair = store.version(A);
    change_segment(&dir, "DELETE FROM batch WHERE base_offset = 0");
    let source = [batches[0].gap_after(None), batches[1].clone()];
    assert!(store.repair_from(A, 0, &source).await);
    assert!(!saves(before_repair).await);

    let before_reset = store.version(A);
    let reset = ReplicaWrite {
        reset_to: Some(0),
        ..begin(A, batches)
    };
    write(store, vec![reset]).await.unwrap();
    assert!(!saves(before_reset).await);
    assert!(saves(store.version(A)).await);
    close(opened).await;
}

/// Returns a log with an aborted record at 0, a committed one at 2, and an undecided one at 4.
fn with_transactions() -> Vec<Batch> {
    vec![
        samples::records(0),
        samples::marker(1, false),
        samples::records(2),
        samples::marker(3, true),
        samples::records(4),
    ]
}

/// Commits the five offsets of a volume, and returns the view and the batches after a restart.
async fn restarted(dir: &TempDir, opened: Opened) -> (ReplicaView, Vec<Batch>) {
    let committing = ReplicaWrite {
        high_watermark: 5,
        ..bare(A, 0, 5)
    };
    write(&opened.store, vec![committing]).await.unwrap();
    close(opened).await;

    let mut opened = open_small(config(dir.path())).unwrap();
    let view = samples::view_of(std::mem::take(&mut opened.replicas));
    let batches = all(&opened.store).await;
    close(opened).await;
    (view, batches)
}

#[tokio::test]
async fn a_replica_that_does_not_know_of_an_abort_is_repaired_without_its_records() {
    let original = with_transactions();
    let (dir, opened) = volume(&original).await;
    let (other, _) = restarted(&dir, opened).await;
    let fetch = |from: Offset, copies: Copies| {
        let rest = original.iter().filter(|batch| batch.end_offset() > from);
        let form = |batch: &Batch| match copies {
            Copies::Stored => batch.clone(),
            Copies::Decided => other.decided(batch),
        };
        std::future::ready(rest.map(form).collect::<Vec<_>>())
    };

    let mut compacted = original.clone();
    compacted[0] = original[0].gap_after(None);
    compacted[2] = original[2].without_transaction();
    let mut without_markers = compacted.clone();
    without_markers[1] = original[1].gap_after(None);
    without_markers[3] = original[3].gap_after(None);

    for (local, is_compacted) in [
        (&compacted, true),
        (&without_markers, true),
        // The topic's compaction was turned off after this replica copied the log.
        (&compacted, false),
    ] {
        let (dir, opened) = volume(local).await;
        let store = &opened.store;
        change_segment(&dir, "DELETE FROM batch");

        // A broker of version 0.3.0 sends the aborted record, which nothing here would hide.
        assert!(!store.repair_from(A, 0, &original).await);
        let corrupt = CorruptBatch {
            partition: A,
            offset: 0,
            high_watermark: 5,
            is_compacted,
            is_source_in_sync: true,
            rules: Default::default(),
        };
        assert!(store.repair(corrupt, fetch, || 4).await.unwrap().is_some());

        let (view, batches) = restarted(&dir, opened).await;
        assert_eq!(samples::visible(&view, &batches), [2]);
        assert_eq!(batches[2].transaction(), None, "it needs no marker");
        assert_eq!((view.last_stable(), &batches[4]), (4, &original[4]));
    }
}

#[tokio::test]
async fn an_uncompacted_replica_gets_its_own_transactional_batches_back() {
    let original = with_transactions();
    let (dir, opened) = volume(&original).await;
    change_segment(&dir, "DELETE FROM batch");

    assert!(opened.store.repair_from(A, 0, &original).await);

    let (view, batches) = restarted(&dir, opened).await;
    assert_eq!(batches, original);
    assert_eq!(samples::visible(&view, &batches), [2]);
}

#[tokio::test]
async fn a_log_is_truncated_inside_a_corrupt_extent_and_then_repaired() {
    let batches: Vec<_> = (0..6).map(|base| batch(base, 1, 1)).collect();
    let (dir, opened) = volume(&batches).await;
    change_segment(&dir, "DELETE FROM batch");

    write(
        &opened.store,
        vec![ReplicaWrite {
            truncate_to: Some(3),
            ..bare(A, 0, 3)
        }],
    )
    .await
    .unwrap();

    assert_eq!(opened.store.corruption().offsets(), [(A, 2)]);
    assert!(opened.store.repair_from(A, 2, &batches).await);
    assert_eq!(all(&opened.store).await, batches[..3]);
    close(opened).await;
}

#[tokio::test]
async fn a_corrupt_timestamp_deletes_no_batch() {
    let at = |base, ms| batch(base, 1, 1).placed(base, LeaderEpoch(1), ms);
    let (dir, opened) = volume(&[at(0, 1_000), at(1, 3_000), at(2, 4_000)]).await;
    change_segment(&dir, "UPDATE batch SET max_ts = 952 WHERE base_offset = 1");

    let expired = opened
        .store
        .expired(
            A,
            Kept {
                since_ms: Some(2_000),
                ..Kept::default()
            },
        )
        .await;

    assert!(
        matches!(expired, Err(StoreError::Corrupt { base_offset: 1, .. })),
        "{expired:?}"
    );
    close(opened).await;
}

#[tokio::test]
async fn writes_continue_when_their_segment_is_deleted_or_overwritten() {
    let faults: [fn(PathBuf) -> std::io::Result<()>; 2] = [std::fs::remove_file, |path| {
        std::fs::write(path, [7; 50_000])
    }];
    for fault in faults {
        let batches = [large(0, 20_000), large(1, 20_000)];
        let (dir, opened) = volume(&batches[..1]).await;
        fault(Paths::new(dir.path()).segment(1)).unwrap();

        write(&opened.store, vec![append(A, 0, batches[1..].to_vec())])
            .await
            .unwrap();

        assert!(opened.store.recheck(A, 0).await.unwrap());
        assert!(opened.store.repair_from(A, 0, &batches).await);
        close(opened).await;
        let opened = open_small(config(dir.path())).unwrap();
        assert_eq!(all(&opened.store).await, batches);
        close(opened).await;
    }
}

#[tokio::test]
async fn a_start_finishes_moving_a_corrupt_volume_away() {
    let (dir, opened) = volume(&larges(2)).await;
    let old_id = opened.hard.storage_id;
    close(opened).await;
    std::fs::create_dir(dir.path().join("corrupt.partial")).unwrap();
    std::fs::rename(
        dir.path().join("segments"),
        dir.path().join("corrupt.partial/segments"),
    )
    .unwrap();

    let opened = open_small(config(dir.path())).unwrap();
    assert!(opened.replicas.is_empty() && opened.hard.storage_id != old_id);
    close(opened).await;

    let mut entries = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let moved = entries
        .find(|path| path.join("meta.sqlite").exists())
        .unwrap();
    let opened = open_small(config(&moved)).unwrap();
    assert_eq!(all(&opened.store).await, larges(2));
    close(opened).await;
}

#[tokio::test]
async fn a_small_commit_writes_one_page() {
    let dir = scratch();
    let opened = open(config(dir.path())).unwrap();
    write(&opened.store, vec![begin(A, vec![produced(0, 1, 1)])])
        .await
        .unwrap();
    let before = opened.store.stats().wal_bytes;

    write(&opened.store, vec![append(A, 0, vec![produced(1, 1, 1)])])
        .await
        .unwrap();

    assert_eq!(
        opened.store.stats().wal_bytes - before,
        8_192 + 24,
        "a page and its frame header"
    );
    close(opened).await;
}
