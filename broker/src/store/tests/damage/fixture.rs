//! The fixture for the corruption tests. It consists of a volume with rows in every table, and all
//! queries that a broker can run on that volume.

use super::super::promises::{image, voter, with_topics};
use super::super::transactions::marker;
use super::super::*;
use super::inflict::{connect, copy_files};
use pubsub_core::control::Event;
use pubsub_core::dedup::{Claim, KeyHash, KeyUse, Layout, StoredReceipts};
use pubsub_core::ids::{ControllerEpoch, RunId};
use pubsub_core::partition::{Replicas, ReplicasConfig};
use pubsub_core::record::Compression;
use pubsub_core::record::timestamps::TimeQuery;
use tokio::sync::watch;

const KEYS: u64 = 12;

/// The result of each query on the store, by the query's name. The result is `None` if the query
/// failed.
pub(super) type Answers = BTreeMap<String, Option<String>>;

/// The contents of an intact volume after a commit.
pub(super) struct Expected {
    pub(super) replicas: Vec<StoredReplica>,
    pub(super) batches: BTreeMap<TopicPartition, Vec<Batch>>,
    pub(super) answers: Answers,
}

pub(super) struct Fixture {
    is_encrypted: bool,
    /// Three copies of the volume: after a clean shutdown, after a crash, and after a crash that
    /// followed a checkpoint.
    pub(super) volumes: [TempDir; 3],
    /// An earlier copy of the volume, taken after the store was last opened and before the final
    /// writes.
    pub(super) older: TempDir,
    /// The expected contents of the volume at successive points in time, oldest first. All points
    /// are after the store was last opened.
    pub(super) history: Vec<Expected>,
    pub(super) hard: Hard,
}

impl Fixture {
    pub(super) async fn new(is_encrypted: bool) -> Self {
        let dir = scratch();
        let opened = open_as(dir.path(), is_encrypted).unwrap();
        fill(&opened.store).await;
        close(opened).await;

        let mut opened = open_as(dir.path(), is_encrypted).unwrap();
        answers(&opened).await;
        opened.store.key_index().save_all().await.unwrap();
        opened.store.drain(false).await;
        let mut copies = vec![copy(dir.path())];
        for (epoch, next) in (1..).zip(last_writes()) {
            write(&opened.store, vec![next]).await.unwrap();
            let accepted = with_topics(
                (*image(epoch, 1)).clone(),
                epoch,
                &[(1, "kept"), (2, &format!("v{epoch}"))],
            );
            let hard = Hard {
                cluster_id: Some(accepted.cluster_id),
                epoch: ControllerEpoch(epoch),
                voted_for: Some(voter(2)),
                accepted: Some(accepted),
                ..opened.hard.clone()
            };
            opened.meta.persist(&hard).unwrap();
            opened
                .meta
                .append_events(1, &[Event::ElectionStarted])
                .unwrap();
            copies.push(copy(dir.path()));
        }
        let hard = opened.meta.hard().clone();
        let crashed = copy(dir.path());
        let checkpointed = copy(dir.path());
        let older = copy(copies[2].path());
        close(opened).await;
        for volume in [&checkpointed, &older] {
            for name in [
                "pubsub.sqlite",
                "meta.sqlite",
                "meta-copy.sqlite",
                "key-index.sqlite",
            ] {
                connect(&volume.path().join(name))
                    .execute_batch("PRAGMA wal_checkpoint(PASSIVE)")
                    .unwrap();
            }
        }

        let mut history = Vec::new();
        for copy in copies {
            let opened = open_as(copy.path(), is_encrypted).unwrap();
            let mut batches = BTreeMap::new();
            for partition in [A, B, C] {
                batches.insert(partition, read_all(&opened.store, partition).await.unwrap());
            }
            let answers = answers(&opened).await;
            assert!(answers.values().all(Option::is_some), "{answers:?}");
            history.push(Expected {
                replicas: replicas(&opened),
                batches,
                answers,
            });
            close(opened).await;
        }
        Self {
            is_encrypted,
            volumes: [dir, crashed, checkpointed],
            older,
            history,
            hard,
        }
    }

    pub(super) fn open(&self, dir: &Path) -> Result<Opened, OpenError> {
        open_as(dir, self.is_encrypted)
    }
}

fn open_as(dir: &Path, is_encrypted: bool) -> Result<Opened, OpenError> {
    open_small(if is_encrypted {
        with_key(dir, KEY_1)
    } else {
        config(dir)
    })
}

pub(super) fn copy(dir: &Path) -> TempDir {
    let copy = scratch();
    copy_files(dir, copy.path());
    copy
}

/// A batch of one record with a key. The record's timestamp is a thousand times its offset.
fn keyed(offset: Offset, bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(
        Some(&(offset % KEYS).to_le_bytes()),
        b"",
        ValueKind::Bytes,
        &vec![b'x'; bytes],
    );
    builder
        .build(offset, LeaderEpoch(1), offset.cast_signed() * 1_000)
        .unwrap()
}

fn receipts(id: u64) -> Vec<StoredReceipts> {
    let used = KeyUse {
        fingerprint: id,
        layout: Layout::new(Default::default(), 1),
    };
    let claim = Claim {
        topic: B.topic,
        key: KeyHash::new(B.topic, None, "key"),
        used,
        window_ms: 86_400_000,
    };
    vec![StoredReceipts {
        id,
        receipts: claim.receipts(0)[0].clone(),
    }]
}

/// Writes three logs: a trimmed log, a log with producers and transactions, and a compacted log.
async fn fill(store: &Store) {
    store
        .name_topics(vec![(A.topic, TopicName::try_from("orders").unwrap())])
        .await
        .unwrap();
    let mixed = (0..12).map(|offset| match offset % 4 {
        0 => marker(offset),
        1 => keyed(offset, 900).compressed(Compression::Zstd).unwrap(),
        _ => produced(offset, 1, 1),
    });
    let writes = vec![
        begin(A, (0..60).map(|offset| keyed(offset, 500)).collect()),
        ReplicaWrite {
            receipts: receipts(1),
            ..begin(B, mixed.collect())
        },
        begin(C, (0..30).map(|offset| keyed(offset, 300)).collect()),
    ];
    write(store, writes).await.unwrap();
    store.drain(true).await;

    let changes = (0..3).map(|offset| keyed(offset, 300)).map(|old| Change {
        new: Some(old.gap_after(None)),
        old,
    });
    let clean = Clean {
        end: 20,
        records: 17,
        settling: Some(Settling {
            end: 20,
            since_ms: 5,
        }),
    };
    assert!(
        store
            .compact(store.version(C), 30, changes.collect(), Some(clean))
            .await
            .unwrap()
    );
    write(
        store,
        vec![bare(A, 4, 60), append(B, 0, vec![produced(12, 1, 1)])],
    )
    .await
    .unwrap();
    store.drain(false).await;
}

fn last_writes() -> [ReplicaWrite; 6] {
    let epoch = LeaderEpoch(2);
    [
        append(A, 4, vec![keyed(60, 9_000)]),
        ReplicaWrite {
            receipts: receipts(2),
            ..append(B, 0, vec![produced(13, 2, 1)])
        },
        append(B, 0, vec![marker(15), produced(16, 1, 1)]),
        append(A, 4, vec![keyed(61, 9_000)]),
        ReplicaWrite {
            truncate_to: Some(16),
            leader_epoch: epoch,
            epoch_starts: vec![(epoch, 16)],
            verified: Some(pubsub_core::partition::Verified {
                epoch,
                end: Some(16),
            }),
            ..append(B, 0, vec![produced(16, 2, 2)])
        },
        append(A, 4, vec![keyed(62, 20), keyed(63, 20)]),
    ]
}

/// Returns the replicas, with each receipt's remaining lifetime rounded up to whole hours. Results
/// from different moments can then be compared.
pub(super) fn replicas(opened: &Opened) -> Vec<StoredReplica> {
    let mut replicas = opened.replicas.clone();
    for stored in replicas
        .iter_mut()
        .flat_map(|replica| &mut replica.receipts)
    {
        stored.receipts.left_ms = stored.receipts.left_ms.div_ceil(3_600_000);
    }
    replicas
}

async fn read_all(store: &Store, partition: TopicPartition) -> Result<Vec<Batch>, StoreError> {
    let mut all = Vec::new();
    loop {
        let more = store
            .read(
                partition,
                all.last().map_or(0, Batch::end_offset),
                Offset::MAX,
                usize::MAX,
            )
            .await?;
        if more.is_empty() {
            return Ok(all);
        }
        all.extend(more);
    }
}

fn shown<T: std::fmt::Debug, E>(result: Result<T, E>) -> Option<String> {
    result.ok().map(|value| format!("{value:?}"))
}

pub(super) async fn answers(opened: &Opened) -> Answers {
    let store = &opened.store;
    let mut answers = Answers::new();
    for &StoredReplica {
        partition,
        log_start,
        log_end,
        ..
    } in &opened.replicas
    {
        let mut note =
            |question: &str, answer| answers.insert(format!("{question} of {partition}"), answer);
        for kept in [
            Kept {
                bytes: Some(30_000),
                ..Kept::default()
            },
            Kept {
                since_ms: Some(25_500),
                ..Kept::default()
            },
        ] {
            note(
                &format!("{kept:?}"),
                shown(
                    store
                        .expired(partition, kept)
                        .await
                        .map(|expired| format!("{:020}", expired.to.unwrap_or(0))),
                ),
            );
        }
        for query in [TimeQuery::AtOrAfter(20_500), TimeQuery::Greatest] {
            note(
                &format!("{query:?}"),
                shown(
                    store
                        .search_time(partition, log_start..log_end, query)
                        .await,
                ),
            );
        }
        note("epochs", shown(store.epochs(partition).await));
        note("compaction", shown(store.clean(partition).await));
        // Comparing the headers is enough, because they contain the checksums of the records.
        let batches = read_all(store, partition).await;
        note(
            "batches",
            shown(batches.map(|batches| batches.iter().map(Header::of).collect::<Vec<_>>())),
        );
    }

    let config = ReplicasConfig {
        me: BrokerId(1),
        run_id: RunId(Uuid::nil()),
        timeout_scale: 1,
        rules: Default::default(),
    };
    let (_sender, views) = watch::channel(
        Replicas::new(0, config, opened.replicas.clone())
            .view(C)
            .unwrap(),
    );
    for key in 0..=KEYS {
        let until = tokio::time::Instant::now() + WAIT_MAX;
        answers.insert(
            format!("key {key}"),
            shown(
                store
                    .find_key(C, &views, &key.to_le_bytes().into(), until)
                    .await,
            ),
        );
    }
    answers
}
