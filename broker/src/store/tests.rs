//! Tests of the store against real files in a temporary directory.
#![allow(clippy::unwrap_used)]

mod damage;
mod faults;
mod log;
mod measure;
mod migration;
mod model;
mod opening;
mod promises;
mod queries;
mod repair;
mod retention;
mod sealed;
mod segments;
mod transactions;
mod views;

use super::opening::open_tuned;
use super::tuning::Tuning;
use super::volume::Paths;
use super::*;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::partition::ProducerBatch;
use pubsub_core::record::{BatchBuilder, Producer, ValueKind};
use rusqlite::Connection;
use std::path::Path;
use std::sync::Mutex;
use tempfile::TempDir;
use tokio::sync::oneshot;
use uuid::Uuid;

const A: TopicPartition = TopicPartition {
    topic: TopicId(Uuid::from_u128(0xa)),
    partition: 0,
};
const B: TopicPartition = TopicPartition {
    topic: TopicId(Uuid::from_u128(0xb)),
    partition: 3,
};
const C: TopicPartition = TopicPartition {
    topic: TopicId(Uuid::from_u128(0xc)),
    partition: 0,
};
/// A small segment size, in bytes. With this size, the head is flushed when it reaches 64 KiB, and
/// a commit of 8 KiB always goes directly into a segment instead of the head.
const SMALL: u64 = 128 << 10;
const KEY_1: &str = "MTExMTExMTExMTExMTExMTExMTExMTExMTExMTExMTE=";
const KEY_2: &str = "MjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjIyMjI=";
const WAIT_MAX: Duration = Duration::from_secs(20);

fn key(text: &str) -> StorageKey {
    StorageKey::try_from(text).unwrap()
}

fn config(dir: &Path) -> StoreConfig {
    StoreConfig {
        dir: dir.to_owned(),
        broker_id: BrokerId(1),
        key: None,
        keys_old: Vec::new(),
        free_bytes_min: Some(0),
        vacuum: false,
    }
}

fn open_small(config: StoreConfig) -> Result<Opened, OpenError> {
    open_tuned(
        config,
        Tuning {
            segment_bytes: SMALL,
        },
    )
}

impl Store {
    /// Repairs an offset, using `other` as the other replica's batches. Returns whether the repair
    /// succeeded.
    async fn repair_from(
        &self,
        partition: TopicPartition,
        offset: Offset,
        other: &[Batch],
    ) -> bool {
        let high_watermark = other.last().map_or(0, Batch::end_offset);
        let corrupt = CorruptBatch {
            partition,
            offset,
            high_watermark,
            is_compacted: false,
            is_source_in_sync: true,
            rules: Default::default(),
        };
        let fetch = |from: Offset, _: Copies| {
            std::future::ready(
                other
                    .iter()
                    .filter(|batch| batch.end_offset() > from)
                    .cloned()
                    .collect(),
            )
        };
        self.repair(corrupt, fetch, || high_watermark)
            .await
            .is_ok_and(|repaired| repaired.is_some())
    }

    /// Waits until the store has no background work left. If `flushes` is true, the head is flushed
    /// first.
    async fn drain(&self, flushes: bool) {
        let (done, drained) = oneshot::channel();
        self.request(Request::Drain(flushes, done)).await.unwrap();
        drained.await.unwrap();
    }
}

fn with_key(dir: &Path, new: &str) -> StoreConfig {
    StoreConfig {
        key: Some(key(new)),
        ..config(dir)
    }
}

/// A batch of `count` records at `base`. Each value contains its record's offset.
fn batch(base: Offset, count: u64, epoch: u32) -> Batch {
    let mut builder = BatchBuilder::new();
    for offset in base..base + count {
        builder.push(
            Some(b"k"),
            b"",
            ValueKind::Json,
            format!("{{\"at\":{offset}}}").as_bytes(),
        );
    }
    builder
        .build(base, LeaderEpoch(epoch), 1_700_000_000_000)
        .unwrap()
}

/// Returns a batch of one record whose value is `bytes` bytes long.
fn large(base: Offset, bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(None, b"", ValueKind::Bytes, &vec![b'x'; bytes]);
    builder
        .build(base, LeaderEpoch(1), 1_700_000_000_000)
        .unwrap()
}

/// Like [`batch`], but from one of three idempotent producers. Sequence numbers equal offsets.
fn produced(base: Offset, count: u64, epoch: u32) -> Batch {
    let mut builder = BatchBuilder::new();
    let id = uuid::Uuid::from_u128(u128::from(base % 3) + 1);
    builder.producer(Producer {
        id,
        epoch: 5,
        first_sequence: u32::try_from(base).unwrap(),
    });
    for offset in base..base + count {
        builder.push(
            None,
            b"",
            ValueKind::Json,
            format!("{{\"at\":{offset}}}").as_bytes(),
        );
    }
    builder
        .build(base, LeaderEpoch(epoch), 1_700_000_000_000)
        .unwrap()
}

/// Returns a write that appends `batches` to a log in leader epoch 1. Pass the log's current start
/// as `log_start` to leave it unchanged.
fn append(partition: TopicPartition, log_start: Offset, batches: Vec<Batch>) -> ReplicaWrite {
    let log_end = batches.last().unwrap().end_offset();
    ReplicaWrite {
        partition,
        delete: false,
        truncate_to: None,
        reset_to: None,
        epoch_starts: Vec::new(),
        batches,
        forgotten: Vec::new(),
        leader_epoch: LeaderEpoch(1),
        log_start,
        log_end,
        high_watermark: log_start,
        resolved: Vec::new(),
        receipts: Vec::new(),
        removed_receipts: Vec::new(),
        verified: None,
    }
}

/// Returns the first write of a new log. It appends `batches` and records that leader epoch 1
/// starts at offset 0.
fn begin(partition: TopicPartition, batches: Vec<Batch>) -> ReplicaWrite {
    ReplicaWrite {
        epoch_starts: vec![(LeaderEpoch(1), 0)],
        ..append(partition, 0, batches)
    }
}

/// A write that appends nothing.
fn bare(partition: TopicPartition, log_start: Offset, log_end: Offset) -> ReplicaWrite {
    ReplicaWrite {
        log_end,
        ..append(partition, log_start, vec![batch(log_end, 1, 1)])
    }
    .without_batches()
}

trait WithoutBatches {
    fn without_batches(self) -> Self;
}

impl WithoutBatches for ReplicaWrite {
    fn without_batches(self) -> Self {
        Self {
            batches: Vec::new(),
            ..self
        }
    }
}

/// Writes and waits for the sync. On failure, returns the reason why the writer exited.
async fn write(store: &Store, writes: Vec<ReplicaWrite>) -> Result<(), Arc<StoreError>> {
    let (tx, rx) = oneshot::channel();
    let done = move |id| tx.send(id).unwrap();
    store
        .write(WriteId(7), writes, done)
        .await
        .map_err(Arc::new)?;
    match rx.await {
        Ok(id) => assert_eq!(id, WriteId(7)),
        Err(_) => return Err(store.failed().await),
    }
    Ok(())
}

async fn close(opened: Opened) {
    drop(opened.meta);
    opened.store.close(WAIT_MAX).await.unwrap();
}

fn spans(batches: &[Batch]) -> Vec<(Offset, Offset)> {
    batches
        .iter()
        .map(|batch| (batch.base_offset(), batch.end_offset()))
        .collect()
}

/// Waits for background work to finish, and then copies the files of the open store into a new
/// directory. The copy looks like the volume after a crash.
async fn copy_of(store: &Store) -> TempDir {
    store.drain(false).await;
    let dir = &store.shared.segments.paths.dir;
    let copy = TempDir::new().unwrap();
    std::fs::create_dir(copy.path().join("segments")).unwrap();
    let segments = std::fs::read_dir(dir.join("segments")).unwrap();
    let segments = segments.map(|entry| Path::new("segments").join(entry.unwrap().file_name()));
    let files = ["pubsub", "meta", "meta-copy"]
        .map(|name| ["", "-wal"].map(|end| format!("{name}.sqlite{end}")));
    for name in files
        .into_iter()
        .flatten()
        .map(PathBuf::from)
        .chain(segments)
        .filter(|name| dir.join(name).exists())
    {
        std::fs::copy(dir.join(&name), copy.path().join(&name)).unwrap();
    }
    copy
}

/// Corrupts a batch in a closed volume by flipping one bit of byte `at`. The batch is the one at
/// offset `base` in the log with id 1, stored in `table` of `file`.
fn flip(file: &Path, table: &str, base: i64, at: usize) {
    let file = Connection::open(file).unwrap();
    let which = format!("WHERE part = 1 AND base_offset = {base}");
    let mut data: Vec<u8> = file
        .query_row(&format!("SELECT data FROM {table} {which}"), [], |row| {
            row.get(0)
        })
        .unwrap();
    data[at] ^= 1;
    file.execute(&format!("UPDATE {table} SET data = ?1 {which}"), [data])
        .unwrap();
}

#[tokio::test]
async fn a_synced_write_survives_a_crash() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let first = ReplicaWrite {
        epoch_starts: vec![(LeaderEpoch(1), 0)],
        high_watermark: 2,
        ..append(A, 0, vec![batch(0, 3, 1), batch(3, 2, 1)])
    };
    write(
        &opened.store,
        vec![first, append(B, 0, vec![batch(0, 1, 1)])],
    )
    .await
    .unwrap();

    let crashed = copy_of(&opened.store).await;
    let again = open(config(crashed.path())).unwrap();
    let stored = |partition, log_end, high_watermark, epochs| StoredReplica {
        verified: Default::default(),
        partition,
        leader_epoch: LeaderEpoch(1),
        log_start: 0,
        log_end,
        high_watermark,
        epochs,
        producers: vec![],
        transactions: vec![],
        receipts: vec![],
    };
    assert_eq!(
        again.replicas,
        [
            stored(A, 5, 2, vec![(LeaderEpoch(1), 0)]),
            stored(B, 1, 0, vec![])
        ]
    );
    assert_eq!(again.hard.boot, 2);
    assert_eq!(again.hard.storage_id, opened.hard.storage_id);
    let read = again.store.read(A, 0, 5, usize::MAX).await.unwrap();
    assert_eq!(read, [batch(0, 3, 1), batch(3, 2, 1)]);
    close(again).await;
    close(opened).await;
}

#[tokio::test]
async fn the_leader_that_verified_a_log_is_committed_with_its_write_and_kept_until_the_next() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    write(&opened.store, vec![append(A, 0, vec![batch(0, 1, 1)])])
        .await
        .unwrap();

    let verified = |end| pubsub_core::partition::Verified {
        epoch: LeaderEpoch(1),
        end,
    };
    let writes = [
        (
            ReplicaWrite {
                verified: Some(verified(Some(1))),
                ..bare(A, 0, 1)
            },
            Some(1),
        ),
        (
            ReplicaWrite {
                verified: Some(verified(None)),
                ..append(A, 0, vec![batch(1, 1, 1)])
            },
            None,
        ),
        (
            ReplicaWrite {
                reset_to: Some(9),
                ..bare(A, 9, 9)
            },
            None,
        ),
    ];
    for (next, end) in writes {
        write(&opened.store, vec![next]).await.unwrap();
        let crashed = copy_of(&opened.store).await;
        let again = open(config(crashed.path())).unwrap();
        assert_eq!(again.replicas[0].verified, verified(end));
        close(again).await;
    }
    close(opened).await;
}

#[tokio::test]
async fn reads_return_whole_batches_that_overlap_the_range() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let store = &opened.store;
    let batches = vec![batch(0, 3, 1), batch(3, 2, 1), batch(5, 4, 1)];
    let one = batches[1].bytes().len();
    write(store, vec![append(A, 0, batches)]).await.unwrap();
    let spans_of = async |from, end, bytes| spans(&store.read(A, from, end, bytes).await.unwrap());
    assert_eq!(spans_of(4, 6, usize::MAX).await, [(3, 5), (5, 9)]);
    assert_eq!(spans_of(3, 5, usize::MAX).await, [(3, 5)]);
    assert_eq!(spans_of(4, 9, 1).await, [(3, 5)]);
    assert_eq!(spans_of(4, 9, one).await, [(3, 5)]);
    assert_eq!(spans_of(9, 20, usize::MAX).await, []);
    assert_eq!(spans_of(u64::MAX, u64::MAX, 1).await, []);
    let unknown = store.read(B, 0, 1, 1).await;
    assert!(matches!(
        unknown,
        Err(StoreError::UnknownPartition { partition: B })
    ));
    close(opened).await;
}

#[tokio::test]
async fn writes_that_wait_together_share_commits_and_are_answered_in_order() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let answered = Arc::new(Mutex::new(Vec::new()));
    let (tx, rx) = oneshot::channel();
    let mut last = Some(tx);
    let before = opened.store.stats().commits;
    for id in 0..500 {
        let answered = Arc::clone(&answered);
        let tx = if id == 499 { last.take() } else { None };
        let done = move |id: WriteId| {
            answered.lock().unwrap().push(id.0);
            tx.into_iter().for_each(|tx| tx.send(()).unwrap());
        };
        opened
            .store
            .write(WriteId(id), vec![append(A, 0, vec![batch(id, 1, 1)])], done)
            .await
            .unwrap();
    }
    rx.await.unwrap();
    assert_eq!(*answered.lock().unwrap(), (0..500).collect::<Vec<_>>());
    let stats = opened.store.stats();
    assert!(stats.commits - before < 500, "{stats:?}");
    assert_eq!((stats.batches, stats.records), (500, 500));
    close(opened).await;
}

#[tokio::test]
async fn a_truncated_log_goes_on_from_there() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let first = ReplicaWrite {
        epoch_starts: vec![(LeaderEpoch(1), 0), (LeaderEpoch(2), 3)],
        ..append(A, 0, vec![batch(0, 3, 1), batch(3, 2, 2), batch(5, 1, 2)])
    };
    write(&opened.store, vec![first]).await.unwrap();
    let second = ReplicaWrite {
        truncate_to: Some(3),
        epoch_starts: vec![(LeaderEpoch(4), 3)],
        leader_epoch: LeaderEpoch(4),
        ..append(A, 0, vec![batch(3, 1, 4)])
    };
    write(&opened.store, vec![second]).await.unwrap();
    close(opened).await;

    let again = open(config(dir.path())).unwrap();
    assert_eq!(
        again.replicas[0].epochs,
        [(LeaderEpoch(1), 0), (LeaderEpoch(4), 3)]
    );
    assert_eq!(again.replicas[0].log_end, 4);
    let read = again.store.read(A, 0, 9, usize::MAX).await.unwrap();
    assert_eq!(read, [batch(0, 3, 1), batch(3, 1, 4)]);
    close(again).await;
}

#[tokio::test]
async fn a_write_that_contradicts_the_disk_is_refused_whole_and_ends_the_writer() {
    let wrong: [fn(&mut ReplicaWrite); 6] = [
        |write| write.leader_epoch = LeaderEpoch(0),
        |write| write.truncate_to = Some(4),
        |write| write.batches = vec![batch(6, 1, 1)],
        |write| write.log_end = 6,
        |write| write.log_start = 6,
        |write| (write.delete, write.batches) = (true, vec![batch(5, 1, 1)]),
    ];
    for spoil in wrong {
        let dir = TempDir::new().unwrap();
        let opened = open(config(dir.path())).unwrap();
        write(
            &opened.store,
            vec![append(A, 0, vec![batch(0, 3, 1), batch(3, 2, 1)])],
        )
        .await
        .unwrap();
        let mut bad = bare(A, 0, 5);
        spoil(&mut bad);
        let error = write(&opened.store, vec![append(B, 0, vec![batch(0, 1, 1)]), bad])
            .await
            .unwrap_err();
        assert!(
            matches!(*error, StoreError::Misfit { partition: A, .. }),
            "{error}"
        );
        assert!(matches!(
            *opened.store.failed().await,
            StoreError::Misfit { .. }
        ));
        let later = write(&opened.store, vec![bare(A, 0, 5)]).await.unwrap_err();
        assert!(matches!(
            *later,
            StoreError::Closed | StoreError::Misfit { .. }
        ));
        drop(opened.meta);
        let again = open(config(dir.path())).unwrap();
        assert_eq!(
            again
                .replicas
                .iter()
                .map(|r| (r.partition, r.log_end))
                .collect::<Vec<_>>(),
            [(A, 5)]
        );
        close(again).await;
    }
}

#[tokio::test]
async fn a_reset_log_starts_again_elsewhere_and_a_deleted_one_is_gone() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let many: Vec<Batch> = (0..30).map(|offset| batch(offset, 1, 1)).collect();
    write(
        &opened.store,
        vec![append(A, 0, many.clone()), append(B, 0, many)],
    )
    .await
    .unwrap();
    let reset = ReplicaWrite {
        reset_to: Some(10),
        ..append(A, 10, vec![batch(10, 2, 3)])
    };
    let delete = ReplicaWrite {
        delete: true,
        ..bare(B, 0, 0)
    };
    write(&opened.store, vec![reset, delete]).await.unwrap();
    assert_eq!(
        opened.store.read(A, 0, 99, usize::MAX).await.unwrap(),
        [batch(10, 2, 3)]
    );
    assert!(matches!(
        opened.store.read(B, 0, 9, 1).await,
        Err(StoreError::UnknownPartition { .. })
    ));
    close(opened).await;

    let again = open(config(dir.path())).unwrap();
    assert_eq!(
        again
            .replicas
            .iter()
            .map(|r| (r.partition, r.log_start, r.log_end))
            .collect::<Vec<_>>(),
        [(A, 10, 12)]
    );
    write(&again.store, vec![append(B, 0, vec![batch(0, 1, 9)])])
        .await
        .unwrap();
    assert_eq!(
        again.store.read(B, 0, 9, usize::MAX).await.unwrap(),
        [batch(0, 1, 9)]
    );
    close(again).await;
    let plain = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
    let left: i64 = plain
        .query_row("SELECT count(*) FROM head_0", [], |row| row.get(0))
        .unwrap();
    assert_eq!(
        left, 2,
        "the batches of the reset and the deleted log were cleared away"
    );
}

#[tokio::test]
async fn batches_wholly_below_the_log_start_are_deleted() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let batches: Vec<Batch> = (0..1500).map(|index| batch(index * 2, 2, 1)).collect();
    for some in batches.chunks(500) {
        write(&opened.store, vec![append(A, 0, some.to_vec())])
            .await
            .unwrap();
    }
    write(&opened.store, vec![bare(A, 2_501, 3_000)])
        .await
        .unwrap();
    assert_eq!(
        spans(&opened.store.read(A, 0, 2_503, usize::MAX).await.unwrap()),
        [(2_500, 2_502), (2_502, 2_504)]
    );
    let crashed = copy_of(&opened.store).await;
    let again = open(config(crashed.path())).unwrap();
    assert_eq!(
        (again.replicas[0].log_start, again.replicas[0].log_end),
        (2_501, 3_000)
    );
    close(opened).await;
    close(again).await;
    for dir in [&dir, &crashed] {
        let plain = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
        let sql = "SELECT count(*), sum(bytes) = (SELECT bytes FROM v_partitions) FROM (SELECT length(data) AS bytes FROM head_0)";
        let left: (i64, bool) = plain
            .query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)))
            .unwrap();
        assert_eq!(left, (250, true));
    }
}

#[tokio::test]
async fn a_closed_store_says_so() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    let store = opened.store.clone();
    close(opened).await;
    assert!(matches!(
        *write(&store, vec![bare(A, 0, 0)]).await.unwrap_err(),
        StoreError::Closed
    ));
    assert!(matches!(
        store.read(A, 0, 1, 1).await,
        Err(StoreError::Closed)
    ));
}

/// Leaves `meta.sqlite` as the only copy of the election state.
fn remove_meta_copy(dir: &Path) {
    volume::remove(&Paths::new(dir).meta_copy, volume::SQLITE_FILES).unwrap();
}

/// Returns a temporary directory, in a memory file system if that has enough space. On a disk,
/// syncs would take most of a test's time.
fn scratch() -> TempDir {
    let has_space = rustix::fs::statvfs("/dev/shm")
        .is_ok_and(|stat| stat.f_bavail * stat.f_frsize >= 256 << 20);
    has_space
        .then(|| TempDir::new_in("/dev/shm").ok())
        .flatten()
        .unwrap_or_else(|| TempDir::new().unwrap())
}
