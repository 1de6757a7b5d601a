//! Tests that the write-ahead log stays short regardless of readers, and that its failures stop the
//! writer.

use super::*;
use std::sync::atomic::AtomicBool;

/// Returns writes of 1 MiB in total for the topic of `of`. They are spread over 64 partitions, so
/// that each write is small enough to be stored in the head instead of directly in a segment.
fn through_head(of: TopicPartition, base: Offset) -> Vec<ReplicaWrite> {
    (0..64)
        .map(|partition| {
            append(
                TopicPartition { partition, ..of },
                0,
                vec![large(base, 16 << 10)],
            )
        })
        .collect()
}

/// Reads the file until `stop` is set, alternating between two connections whose read transactions
/// overlap. At least one transaction is always open, but none lasts longer than a few milliseconds.
fn read_in_turns(file: &Path, stop: &AtomicBool) {
    let readers = [
        Connection::open(file).unwrap(),
        Connection::open(file).unwrap(),
    ];
    let begin = |reader: &Connection| {
        reader
            .execute_batch("BEGIN; SELECT count(*) FROM part")
            .unwrap();
        std::thread::sleep(Duration::from_millis(3));
    };
    begin(&readers[0]);
    for turn in 1.. {
        begin(&readers[turn % 2]);
        readers[(turn + 1) % 2].execute_batch("COMMIT").unwrap();
        if stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[tokio::test]
async fn readers_that_overlap_do_not_make_the_log_grow() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let reading = {
        let file = dir.path().join("pubsub.sqlite");
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || read_in_turns(&file, &stop))
    };
    let mut longest = 0;
    for base in 0..96 {
        write(&opened.store, through_head(A, base)).await.unwrap();
        longest = longest.max(opened.store.stats().wal_bytes);
    }
    stop.store(true, Ordering::Relaxed);
    reading.join().unwrap();
    // The write-ahead log normally stays at about 16 MiB. It grows by another 16 MiB each time a
    // busy machine delays one of the readers, so the asserted limit is much higher.
    assert!(
        longest < 64 << 20,
        "{longest} bytes of log for 96 MiB of records"
    );
    close(opened).await;
}

#[tokio::test]
async fn one_who_reads_for_long_holds_nobody_up_and_the_log_is_short_again_afterwards() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let reader = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
    reader
        .execute_batch("BEGIN; SELECT count(*) FROM part")
        .unwrap();
    let started = std::time::Instant::now();
    for base in 0..40 {
        write(&opened.store, through_head(A, base)).await.unwrap();
    }
    assert!(opened.store.stats().wal_bytes > 32 << 20);
    assert!(started.elapsed() < WAIT_MAX);
    reader.execute_batch("COMMIT").unwrap();
    for base in 40..44 {
        write(&opened.store, through_head(A, base)).await.unwrap();
    }
    assert!(
        opened.store.stats().wal_bytes <= 33 << 20,
        "{:?}",
        opened.store.stats()
    );
    close(opened).await;
}

#[tokio::test]
async fn a_failure_while_the_log_is_brought_in_ends_the_writer() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    for base in 0..24 {
        write(&opened.store, through_head(A, base)).await.unwrap();
    }
    close(opened).await;
    let opened = open(config(dir.path())).unwrap();
    // Cut off most of the database file to make the next checkpoint fail. SQLite notices the
    // missing part during a checkpoint, but not during a commit.
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(dir.path().join("pubsub.sqlite"))
        .unwrap();
    file.set_len(1 << 20).unwrap();
    let mut last = Ok(());
    for base in 32..48 {
        last = write(&opened.store, through_head(B, base - 32)).await;
        if last.is_err() {
            break;
        }
    }
    let why = tokio::time::timeout(WAIT_MAX, opened.store.failed())
        .await
        .unwrap();
    assert!(matches!(*why, StoreError::CorruptCatalog { .. }), "{why}");
    assert!(last.is_err(), "what came later is not answered for");
}

#[tokio::test]
async fn what_a_closed_volume_holds_lies_in_its_two_files() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    write(&opened.store, vec![append(A, 0, vec![batch(0, 3, 1)])])
        .await
        .unwrap();
    let Opened {
        meta,
        store,
        events,
        ..
    } = opened;
    drop(events);
    drop(meta);
    store.close(WAIT_MAX).await.unwrap();
    for name in ["pubsub.sqlite-wal", "meta.sqlite-wal"] {
        let left = std::fs::read(dir.path().join(name)).unwrap();
        assert!(left.iter().all(|byte| *byte == 0), "{name}");
    }
}

#[tokio::test]
async fn records_that_the_disk_does_not_give_back_are_damaged_and_others_are_read() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let batches = (0..4).map(|base| large(base, 100_000)).collect();
    write(&opened.store, vec![begin(A, batches)]).await.unwrap();
    opened.store.drain(true).await;
    close(opened).await;
    let opened = open(config(dir.path())).unwrap();
    let ends = |batches: Vec<Batch>| batches.last().unwrap().end_offset();
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(dir.path().join("segments/00000001.sqlite"))
        .unwrap();
    let pages = [0xff; 3 * 16_384];
    std::os::unix::fs::FileExt::write_all_at(
        &file,
        &pages,
        file.metadata().unwrap().len() - pages.len() as u64,
    )
    .unwrap();
    assert_eq!(
        ends(opened.store.read(A, 0, 4, usize::MAX).await.unwrap()),
        3
    );
    let damaged = opened.store.read(A, 3, 4, usize::MAX).await;
    assert!(
        matches!(
            damaged,
            Err(StoreError::Corrupt {
                partition: A,
                base_offset: 3,
                ..
            })
        ),
        "{damaged:?}"
    );
    assert!(opened.store.repair_from(A, 3, &[large(3, 100_000)]).await);
    assert_eq!(
        ends(opened.store.read(A, 0, 4, usize::MAX).await.unwrap()),
        4
    );
    close(opened).await;
}

#[tokio::test]
async fn a_damaged_batch_is_replaced_by_the_same_one_and_by_no_other() {
    for (flushes, file, table) in [
        (false, "pubsub.sqlite", "head_0"),
        (true, "segments/00000001.sqlite", "batch"),
    ] {
        let dir = TempDir::new().unwrap();
        let opened = open(config(dir.path())).unwrap();
        let all = vec![batch(0, 2, 1), batch(2, 3, 1), batch(5, 1, 1)];
        write(&opened.store, vec![begin(A, all.clone())])
            .await
            .unwrap();
        opened.store.drain(flushes).await;
        close(opened).await;
        flip(&dir.path().join(file), table, 2, 90);
        let opened = open(config(dir.path())).unwrap();
        let damaged = opened.store.read(A, 2, 5, 1).await;
        assert!(
            matches!(damaged, Err(StoreError::Corrupt { base_offset: 2, .. })),
            "{damaged:?}"
        );
        assert_eq!(opened.store.corruption().offsets(), [(A, 2)]);
        for other in [batch(2, 3, 2), batch(2, 2, 1), batch(3, 3, 1)] {
            assert!(!opened.store.repair_from(A, 2, &[other]).await);
        }
        assert!(!opened.store.repair_from(B, 2, &all).await);
        assert!(opened.store.repair_from(A, 2, &all[1..2]).await);
        assert_eq!(opened.store.read(A, 0, 6, usize::MAX).await.unwrap(), all);
        close(opened).await;
        let opened = open(config(dir.path())).unwrap();
        assert_eq!(opened.store.read(A, 0, 6, usize::MAX).await.unwrap(), all);
        close(opened).await;
    }
}
