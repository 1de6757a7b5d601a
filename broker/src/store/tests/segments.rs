//! Tests moving batches into segments, and deleting segments.

use super::*;
use tokio::sync::mpsc;

/// Appends batches of about 200 bytes at `offsets` to each of the partitions. The writes are small,
/// so the batches are stored in the head first.
async fn fill(store: &Store, partitions: &[TopicPartition], offsets: std::ops::Range<Offset>) {
    for bases in offsets.collect::<Vec<_>>().chunks(2) {
        let batches = || bases.iter().map(|base| large(*base, 100)).collect();
        write(
            store,
            partitions
                .iter()
                .map(|partition| append(*partition, 0, batches()))
                .collect(),
        )
        .await
        .unwrap();
    }
}

fn segment_files(dir: &Path) -> Vec<PathBuf> {
    let paths = Paths::new(dir);
    paths
        .segment_files()
        .unwrap()
        .into_iter()
        .map(|id| paths.segment(id))
        .collect()
}

fn number(dir: &Path, sql: &str) -> i64 {
    Connection::open(dir.join("pubsub.sqlite"))
        .unwrap()
        .query_row(sql, [], |row| row.get(0))
        .unwrap()
}

#[tokio::test]
async fn a_small_installation_has_no_segments() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    fill(&opened.store, &[A, B], 0..300).await;
    write(&opened.store, vec![bare(A, 290, 300)]).await.unwrap();
    opened.store.drain(false).await;
    close(opened).await;
    assert_eq!(segment_files(dir.path()), [] as [PathBuf; 0]);
    assert_eq!(number(dir.path(), "SELECT count(*) FROM head_0"), 310);
}

#[tokio::test]
async fn the_head_stays_bounded_and_readers_see_every_batch_while_it_moves() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    fill(&opened.store, &[A, B], 0..3).await;
    let store = opened.store.clone();
    let written = std::cell::Cell::new(3);
    let writing = async {
        for round in 1..400 {
            fill(&store, &[A, B], round * 3..round * 3 + 3).await;
            if round % 50 == 0 {
                write(
                    &store,
                    vec![append(C, 0, vec![large(round / 50 - 1, 5_000)])],
                )
                .await
                .unwrap();
            }
            written.set(round * 3 + 3);
        }
    };
    let reading = async {
        while written.get() < 1_200 {
            let end = written.get();
            let from = written.get().saturating_sub(400);
            let read = store.read(A, from, end, usize::MAX).await.unwrap();
            assert_eq!(
                spans(&read),
                (from..end).map(|base| (base, base + 1)).collect::<Vec<_>>()
            );
        }
    };
    tokio::join!(writing, reading);
    let in_head = "SELECT (SELECT count(*) FROM head_0) + (SELECT count(*) FROM head_1)";
    assert!(number(dir.path(), in_head) * 349 <= SMALL as i64 + 6 * 349);
    assert_eq!(
        store.sizes()[&A],
        1_200 * large(0, 100).bytes().len() as u64
    );
    close(opened).await;
}

#[tokio::test]
async fn the_space_of_a_flush_that_fails_midway_is_recorded() {
    // With slow syncs, the flush would have only one step.
    let dir = scratch();
    let opened = open_small(config(dir.path())).unwrap();
    let store = &opened.store;
    fill(store, &[A], 0..40).await;
    store.drain(true).await;

    // Let the segment grow by two pages, which is less than the next flush needs.
    let id = number(dir.path(), "SELECT id FROM segment");
    let segments = &store.shared.segments;
    let file_bytes = segments.paths.segment(id).metadata().unwrap().len();
    let pages = file_bytes / schema::SEGMENT_PAGE_BYTES + 2;
    let limit = format!("PRAGMA max_page_count={pages}");
    segments
        .with(id, |sql| sql.query_row(&limit, [], |_| Ok(())))
        .unwrap();

    for base in 40..180 {
        write(store, vec![append(A, 0, vec![large(base, 200)])])
            .await
            .unwrap();
    }
    let (done, flushed) = oneshot::channel();
    store.request(Request::Flush(done)).await.unwrap();
    flushed.await.unwrap();

    assert!(
        number(dir.path(), "SELECT max(id) FROM segment") > id,
        "the flush was repeated"
    );
    assert_eq!(store.read(A, 0, 180, usize::MAX).await.unwrap().len(), 180);

    // The segment has its true size in the catalog, unless it has already been reclaimed.
    let limit_bytes = pages * schema::SEGMENT_PAGE_BYTES;
    let outdated =
        format!("SELECT count(*) FROM segment WHERE id = {id} AND file_bytes < {limit_bytes}");
    assert_eq!(number(dir.path(), &outdated), 0);
    close(opened).await;
}

#[tokio::test]
async fn a_deleted_topic_takes_its_files_along_without_being_read() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    for base in 0..40 {
        write(
            &opened.store,
            vec![
                append(A, 0, vec![large(base, 20_000)]),
                append(B, 0, vec![large(base, 20_000)]),
            ],
        )
        .await
        .unwrap();
    }
    close(opened).await;
    let of_a = |path: &PathBuf| {
        let topic: String = Connection::open(path)
            .unwrap()
            .query_row("SELECT topic FROM part", [], |row| row.get(0))
            .unwrap();
        topic == A.topic.0.to_string()
    };
    let (gone, kept): (Vec<_>, Vec<_>) = segment_files(dir.path()).into_iter().partition(of_a);
    assert!(gone.len() > 3 && gone.len() == kept.len());
    for path in &gone {
        std::fs::write(path, vec![0xff; std::fs::read(path).unwrap().len()]).unwrap();
    }
    let opened = open_small(config(dir.path())).unwrap();
    write(
        &opened.store,
        vec![ReplicaWrite {
            delete: true,
            ..bare(A, 0, 0)
        }],
    )
    .await
    .unwrap();
    opened.store.drain(false).await;
    assert_eq!(segment_files(dir.path()), kept);
    assert_eq!(
        opened.store.read(B, 0, 40, usize::MAX).await.unwrap().len(),
        40
    );
    close(opened).await;
}

#[tokio::test]
async fn deleted_records_leave_a_shared_segment_when_it_is_half_dead_or_old_or_vacuumed() {
    let quiet: Vec<_> = (1..=30)
        .map(|id| TopicPartition {
            topic: TopicId(Uuid::from_u128(id)),
            partition: 0,
        })
        .collect();
    let dead = "SELECT sum(bytes - live_bytes) FROM segment";
    for (deleted, age_seconds, vacuum, is_rewritten) in [
        (20, 0, false, true),
        (5, 0, false, false),
        (5, 86_400, false, true),
        (5, 0, true, true),
    ] {
        let dir = TempDir::new().unwrap();
        let opened = open_small(config(dir.path())).unwrap();
        fill(&opened.store, &quiet, 0..12).await;
        opened.store.drain(true).await;
        let deletions = quiet[..deleted].iter().map(|at| ReplicaWrite {
            delete: true,
            ..bare(*at, 0, 0)
        });
        write(&opened.store, deletions.collect()).await.unwrap();
        opened.store.drain(false).await;
        close(opened).await;
        let file = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
        file.execute(
            "UPDATE segment SET dead_since = dead_since - ?1",
            [age_seconds],
        )
        .unwrap();
        schema::checksums::reset_digest(&file).unwrap();
        let opened = open_small(StoreConfig {
            vacuum,
            ..config(dir.path())
        })
        .unwrap();
        opened.store.drain(false).await;
        assert_eq!(
            number(dir.path(), dead) == 0,
            is_rewritten,
            "{deleted} deleted, {age_seconds} s, vacuum {vacuum}"
        );
        for partition in &quiet[deleted..] {
            assert_eq!(
                opened
                    .store
                    .read(*partition, 0, 12, usize::MAX)
                    .await
                    .unwrap()
                    .len(),
                12
            );
        }
        close(opened).await;
    }
}

#[tokio::test]
async fn a_program_that_reads_the_open_segment_holds_no_write_up() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    write(&opened.store, vec![append(A, 0, vec![large(0, 9_000)])])
        .await
        .unwrap();
    let reader = Connection::open(&segment_files(dir.path())[0]).unwrap();
    reader
        .execute_batch("BEGIN; SELECT count(*) FROM batch")
        .unwrap();
    for base in 1..4 {
        write(&opened.store, vec![append(A, 0, vec![large(base, 9_000)])])
            .await
            .unwrap();
    }
    assert_eq!(segment_files(dir.path()).len(), 2);
    assert_eq!(
        opened.store.read(A, 0, 4, usize::MAX).await.unwrap().len(),
        4
    );
    close(opened).await;
}

#[tokio::test]
async fn a_missing_or_short_segment_is_reported_at_once_and_a_foreign_one_is_not_served() {
    let volume = async || {
        let dir = TempDir::new().unwrap();
        let opened = open_small(config(dir.path())).unwrap();
        write(&opened.store, vec![append(A, 0, vec![large(0, 50_000)])])
            .await
            .unwrap();
        close(opened).await;
        let segment = segment_files(dir.path()).remove(0);
        (dir, segment)
    };
    let (dir, segment) = volume().await;
    let (_other, foreign) = volume().await;
    let assert_reported = async || {
        let opened = open_small(config(dir.path())).unwrap();
        assert_eq!(opened.store.corruption().partitions(), [A]);
        assert!(matches!(
            opened.store.read(A, 0, 1, 1).await,
            Err(StoreError::Corrupt { .. })
        ));
        close(opened).await;
    };
    let content = std::fs::read(&segment).unwrap();
    std::fs::write(&segment, &content[..content.len() - 16_384]).unwrap();
    assert_reported().await;
    std::fs::remove_file(&segment).unwrap();
    assert_reported().await;
    std::fs::copy(foreign, &segment).unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    assert!(
        opened
            .store
            .read(A, 0, 1, 1)
            .await
            .unwrap_err()
            .to_string()
            .contains("another volume")
    );
    close(opened).await;
}

#[tokio::test]
async fn an_older_catalog_deletes_no_segment() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    write(&opened.store, vec![append(A, 0, vec![batch(0, 1, 1)])])
        .await
        .unwrap();
    let older = copy_of(&opened.store).await;
    write(&opened.store, vec![append(A, 0, vec![large(1, 50_000)])])
        .await
        .unwrap();
    close(opened).await;
    let newer = segment_files(dir.path()).remove(0);
    std::fs::copy(
        &newer,
        older
            .path()
            .join("segments")
            .join(newer.file_name().unwrap()),
    )
    .unwrap();
    assert!(matches!(
        open_small(config(older.path())),
        Err(OpenError::OtherTimes { .. })
    ));
    assert_eq!(segment_files(older.path()).len(), 1);
}

#[tokio::test]
async fn the_catalog_has_the_timestamps_of_kafka_producers() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let sent = batch(0, 2, 1)
        .placed(0, LeaderEpoch(1), 777)
        .to_kafka()
        .unwrap();
    let stored = Batch::of_kafka(&sent)
        .unwrap()
        .0
        .placed(0, LeaderEpoch(1), 5_000);
    write(&opened.store, vec![append(A, 0, vec![stored])])
        .await
        .unwrap();
    opened.store.drain(true).await;
    assert_eq!(
        ["max_ts", "producer_ts"]
            .map(|name| number(dir.path(), &format!("SELECT {name} FROM extent"))),
        [5_000, 777]
    );
    close(opened).await;
}

/// Queues a write, and returns without waiting for it. Its id is sent to `synced` when it is done.
async fn queue(store: &Store, id: u64, write: ReplicaWrite, synced: &mpsc::Sender<u64>) {
    let synced = synced.clone();
    let done = move |WriteId(id)| synced.try_send(id).unwrap();
    store.write(WriteId(id), vec![write], done).await.unwrap();
}

#[tokio::test]
async fn a_small_write_overtakes_a_large_one_only_in_another_partition() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    let store = &opened.store;
    let (sender, mut synced) = mpsc::channel(3);

    // While this lock is held, a large write cannot complete, as if its segment's sync were slow.
    let turns = Arc::clone(&store.threads.turns);
    let stall = turns.direct.lock().await;
    queue(store, 0, begin(A, vec![large(0, 9_000)]), &sender).await;
    queue(store, 1, append(A, 0, vec![batch(1, 1, 1)]), &sender).await;
    queue(store, 2, begin(B, vec![batch(0, 1, 1)]), &sender).await;
    assert_eq!(synced.recv().await, Some(2));
    assert_eq!(
        spans(&store.read(B, 0, 9, usize::MAX).await.unwrap()),
        [(0, 1)]
    );

    drop(stall);
    assert_eq!(
        [synced.recv().await, synced.recv().await],
        [Some(0), Some(1)]
    );

    let crashed = copy_of(store).await;
    let again = open_small(config(crashed.path())).unwrap();
    let found = again.store.read(A, 0, 9, usize::MAX).await.unwrap();
    assert_eq!(found, [large(0, 9_000), batch(1, 1, 1)]);
    close(again).await;
    close(opened).await;
}

#[tokio::test]
async fn concurrent_large_and_small_writes_survive_flushes_of_the_head() {
    const WRITES: u64 = 300;
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();

    // Small writes leave rows in the head, which both the next large write and a flush try to move.
    let content = |base: u64| large(base, if base % 5 == 4 { 9_000 } else { 100 });
    let publish = async |partition| {
        for base in 0..WRITES {
            let next = append(partition, 0, vec![content(base)]);
            write(&opened.store, vec![next]).await.unwrap();
        }
    };
    let flush = async {
        for _ in 0..WRITES / 3 {
            opened.store.drain(true).await;
        }
    };
    tokio::join!(publish(A), publish(B), publish(C), flush);
    close(opened).await;

    let again = open_small(config(dir.path())).unwrap();
    for partition in [A, B, C] {
        let found = again.store.read(partition, 0, WRITES, usize::MAX).await;
        assert_eq!(found.unwrap(), Vec::from_iter((0..WRITES).map(content)));
    }
    close(again).await;
}
