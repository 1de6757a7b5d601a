//! Tests the persistence of the election state in `meta.sqlite`.

use super::*;
use pubsub_core::control::Event;
use pubsub_core::control::image::{Image, ImageHash, StoredConfig, TopicEntry, Topics};
use pubsub_core::ids::{At, ClusterId, ControllerEpoch, StorageId, TopicName, Voter};
use pubsub_core::limits::EVENTS_MAX;
use std::collections::BTreeMap;

pub(super) fn voter(id: u32) -> Voter {
    Voter {
        id: BrokerId(id),
        storage_id: StorageId(Uuid::from_u128(u128::from(id))),
    }
}

pub(super) fn image(epoch: u64, version: u64) -> Arc<Image> {
    Arc::new(Image {
        cluster_id: ClusterId(Uuid::from_u128(9)),
        at: At {
            epoch: ControllerEpoch(epoch),
            version,
        },
        hash: ImageHash([7; 32]),
        feature_level: 1,
        voters: BTreeMap::new(),
        brokers: BTreeMap::new(),
        topics: Topics::default(),
        tombstones: BTreeMap::from([(TopicId(Uuid::from_u128(1)), 3)]),
        grants: Arc::default(),
        last_backup_ms: None,
        account_keys: None,
        balancing: Default::default(),
        identity: false,
        tenants: std::sync::Arc::default(),
        deletions: std::sync::Arc::default(),
        last_loss: 0,
    })
}

#[tokio::test]
async fn a_promise_survives_a_crash_and_is_never_taken_back() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let mut hard = opened.hard.clone();
    assert_eq!(
        (hard.boot, hard.broker_id, hard.epoch),
        (1, BrokerId(1), ControllerEpoch(0))
    );
    hard.cluster_id = Some(ClusterId(Uuid::from_u128(9)));
    hard.epoch = ControllerEpoch(4);
    hard.voted_for = Some(voter(3));
    hard.accepted = Some(image(4, 2));
    opened.meta.persist(&hard).unwrap();
    hard.committed = At {
        epoch: ControllerEpoch(4),
        version: 2,
    };
    opened.meta.persist(&hard).unwrap();

    let crashed = copy_of(&opened.store).await;
    let again = open(config(crashed.path())).unwrap();
    assert_eq!(
        again.hard,
        Hard {
            boot: 2,
            ..hard.clone()
        }
    );
    close(again).await;

    let backwards: [fn(&mut Hard); 7] = [
        |hard| {
            hard.voted_for = Some(Voter {
                storage_id: StorageId(Uuid::from_u128(99)),
                ..voter(3)
            })
        },
        |hard| hard.epoch = ControllerEpoch(3),
        |hard| hard.voted_for = Some(voter(2)),
        |hard| hard.accepted = Some(image(4, 1)),
        |hard| hard.accepted = None,
        |hard| hard.committed = At::default(),
        |hard| hard.cluster_id = Some(ClusterId(Uuid::from_u128(8))),
    ];
    for spoil in backwards {
        let mut bad = hard.clone();
        spoil(&mut bad);
        assert!(
            matches!(opened.meta.persist(&bad), Err(StoreError::Regress { .. })),
            "{bad:?}"
        );
    }
    assert_eq!(*opened.meta.hard(), hard);
    close(opened).await;
}

#[tokio::test]
async fn a_promise_passes_to_the_winner_of_its_epoch() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let mut hard = opened.hard.clone();
    hard.cluster_id = Some(ClusterId(Uuid::from_u128(9)));
    hard.epoch = ControllerEpoch(2);
    hard.voted_for = Some(voter(1));
    hard.accepted = Some(image(1, 32));
    opened.meta.persist(&hard).unwrap();
    let forgotten = Hard {
        voted_for: None,
        ..hard.clone()
    };
    assert!(matches!(
        opened.meta.persist(&forgotten),
        Err(StoreError::Regress { .. })
    ));
    // This broker lost the election, and the winner's image arrives.
    hard.voted_for = Some(voter(5));
    hard.accepted = Some(image(2, 33));
    opened.meta.persist(&hard).unwrap();
    let rival = Hard {
        voted_for: Some(voter(4)),
        accepted: Some(image(2, 34)),
        ..hard.clone()
    };
    assert!(
        matches!(opened.meta.persist(&rival), Err(StoreError::Regress { .. })),
        "one winner an epoch"
    );
    close(opened).await;
}

#[tokio::test]
async fn a_corrupt_image_without_a_second_copy_is_refused() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let hard = Hard {
        accepted: Some(image(1, 1)),
        ..opened.hard.clone()
    };
    opened.meta.persist(&hard).unwrap();
    close(opened).await;
    let file = Connection::open(dir.path().join("meta.sqlite")).unwrap();
    file.execute(
        "UPDATE accepted SET image = CAST(replace(CAST(image AS TEXT), '3', '4') AS BLOB)",
        [],
    )
    .unwrap();
    drop(file);
    remove_meta_copy(dir.path());
    assert!(matches!(
        open(config(dir.path())),
        Err(OpenError::Meta { .. })
    ));
}

fn topic(name: &str) -> Arc<TopicEntry> {
    let name = TopicName::try_from(name).unwrap();
    Arc::new(TopicEntry {
        name,
        config: StoredConfig::with_copies(1, 1),
        partitions: Vec::new(),
        grown: false,
        created: None,
        tombstones_expired_ms: None,
        key_space: None,
        has_redrives: false,
        mirroring: Default::default(),
    })
}

pub(super) fn with_topics(mut image: Image, version: u64, topics: &[(u128, &str)]) -> Arc<Image> {
    image.at.version = version;
    image.hash = ImageHash([u8::try_from(version).unwrap(); 32]);
    image.topics = Topics::default();
    topics.iter().for_each(|(id, name)| {
        image
            .topics
            .insert(TopicId(Uuid::from_u128(*id)), topic(name))
    });
    Arc::new(image)
}

#[tokio::test]
async fn topics_have_rows_of_their_own_and_only_those_that_differ_are_written() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let first = with_topics(
        Image::clone(&image(1, 1)),
        2,
        &[(1, "kept"), (2, "changed"), (3, "gone")],
    );
    let mut hard = Hard {
        accepted: Some(first.clone()),
        ..opened.hard.clone()
    };
    opened.meta.persist(&hard).unwrap();
    let file = Connection::open(dir.path().join("meta.sqlite")).unwrap();
    // Overwrite the hash in the first topic's row with a marker value. If the marker is still there
    // after the next `persist`, that call did not rewrite the row.
    file.execute(
        "UPDATE topic SET sha256 = x'00' WHERE id = ?1",
        [Uuid::from_u128(1).as_bytes()],
    )
    .unwrap();
    hard.accepted = Some(with_topics(
        Image::clone(&first),
        3,
        &[(1, "kept"), (2, "other"), (4, "new")],
    ));
    opened.meta.persist(&hard).unwrap();
    let touched: Vec<(u8, bool)> = file
        .prepare("SELECT id, sha256 = x'00' FROM topic ORDER BY id")
        .unwrap()
        .query_map([], |row| Ok((row.get::<_, [u8; 16]>(0)?[15], row.get(1)?)))
        .unwrap()
        .collect::<Result<_, _>>()
        .unwrap();
    assert_eq!(touched, [(1, true), (2, false), (4, false)]);
    close(opened).await;
    remove_meta_copy(dir.path());
    let damaged = open(config(dir.path()));
    assert!(
        matches!(damaged, Err(OpenError::Meta { .. })),
        "{damaged:?}"
    );
    file.execute("DELETE FROM topic WHERE sha256 = x'00'", [])
        .unwrap();
    let missing = open(config(dir.path()));
    assert!(
        matches!(missing, Err(OpenError::Meta { .. })),
        "{missing:?}"
    );
}

#[tokio::test]
async fn an_image_that_an_earlier_version_wrote_as_one_text_is_read_and_split() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let whole = with_topics(Image::clone(&image(1, 1)), 2, &[(1, "a"), (2, "b")]);
    let hard = Hard {
        accepted: Some(whole.clone()),
        ..opened.hard.clone()
    };
    opened.meta.persist(&hard).unwrap();
    close(opened).await;
    downgrade(dir.path(), Release::V0_3, false).unwrap();
    let text = serde_json::to_vec(&*whole).unwrap();
    let file = Connection::open(dir.path().join("meta.sqlite")).unwrap();
    file.execute("DELETE FROM topic", []).unwrap();
    let sum = <sha2::Sha256 as sha2::Digest>::digest(&text);
    file.execute(
        "UPDATE accepted SET image = ?1, sha256 = ?2, topics = NULL",
        (&text, &sum[..]),
    )
    .unwrap();
    let again = open(config(dir.path())).unwrap();
    assert_eq!(again.hard, Hard { boot: 2, ..hard });
    let rows: i64 = file
        .query_row("SELECT count(*) FROM topic", [], |row| row.get(0))
        .unwrap();
    assert_eq!(rows, 2);
    close(again).await;
}

#[tokio::test]
async fn the_newest_events_are_kept() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let none = opened.events.newest(10).await.unwrap();
    assert_eq!((none.events.len(), none.oldest, none.newest), (0, 1, 0));
    let fenced = |broker| Event::BrokerFenced {
        broker: BrokerId(broker),
    };
    let most = u32::try_from(EVENTS_MAX).unwrap();
    let events: Vec<_> = (1..=most + 10).map(fenced).collect();
    let newest = opened.meta.append_events(5, &events[..20]).unwrap();
    assert_eq!(newest, 20);
    opened.meta.append_events(5, &events[20..]).unwrap();
    let kept = opened.events.after(0, 2 * most).await.unwrap();
    assert_eq!(
        (kept.events.len(), kept.oldest, kept.newest),
        (10_000, 11, 10_010)
    );
    assert_eq!(
        (kept.events[0].id, &kept.events[0].event),
        (11, &fenced(11))
    );
    let ids = |page: EventPage| page.events.iter().map(|event| event.id).collect::<Vec<_>>();
    assert_eq!(ids(opened.events.after(10_008, 1).await.unwrap()), [10_009]);
    assert_eq!(
        ids(opened.events.newest(2).await.unwrap()),
        [10_009, 10_010]
    );
    assert_eq!(opened.events.after(10_010, 5).await.unwrap().end, 10_010);
    let made_up = opened.events.after(20_000, 5).await.unwrap();
    assert_eq!((made_up.events.len(), made_up.newest), (0, 10_010));
    let hard = Hard {
        epoch: ControllerEpoch(1),
        ..opened.hard.clone()
    };
    opened.meta.persist(&hard).unwrap();
    close(opened).await;
}

#[tokio::test]
async fn the_ballast_lies_beside_the_promises() {
    let dir = TempDir::new().unwrap();
    close(open(config(dir.path())).unwrap()).await;
    assert_eq!(
        std::fs::metadata(dir.path().join("meta.ballast"))
            .unwrap()
            .len(),
        1 << 20
    );
}

#[tokio::test]
async fn a_full_disk_takes_the_ballast_and_keeps_the_last_promise() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let first = Hard {
        epoch: ControllerEpoch(1),
        ..opened.hard.clone()
    };
    opened.meta.persist(&first).unwrap();
    opened.meta.limit_pages(1);
    let mut large = Image::clone(&image(2, 1));
    large.tombstones = (0..2_000)
        .map(|id| (TopicId(Uuid::from_u128(id)), 1))
        .collect();
    let second = Hard {
        epoch: ControllerEpoch(2),
        accepted: Some(Arc::new(large)),
        ..first.clone()
    };
    let refused = opened.meta.persist(&second);
    assert!(matches!(refused, Err(StoreError::Sqlite(_))), "{refused:?}");
    assert!(!dir.path().join("meta.ballast").exists());
    let event = Event::ElectionStarted;
    assert!(
        matches!(
            opened.meta.append_events(1, &[event]),
            Err(StoreError::DiskFull)
        ),
        "room is for promises"
    );
    opened.meta.limit_pages(100_000);
    opened.meta.persist(&second).unwrap();
    opened.meta.room_again();
    assert!(dir.path().join("meta.ballast").exists());
    assert!(
        opened
            .meta
            .append_events(1, &[Event::ElectionStarted])
            .is_ok()
    );
    close(opened).await;
    let again = open(config(dir.path())).unwrap();
    assert_eq!(again.hard, Hard { boot: 2, ..second });
    assert!(dir.path().join("meta.ballast").exists());
    close(again).await;
}

#[tokio::test]
async fn promises_on_a_full_disk_need_no_more_room_than_one() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let log = || {
        std::fs::metadata(dir.path().join("meta.sqlite-wal"))
            .unwrap()
            .len()
    };
    opened.meta.limit_pages(1);
    let mut large = Image::clone(&image(1, 1));
    large.tombstones = (0..2_000)
        .map(|id| (TopicId(Uuid::from_u128(id)), 1))
        .collect();
    let large = Hard {
        epoch: ControllerEpoch(1),
        accepted: Some(Arc::new(large)),
        ..opened.hard.clone()
    };
    assert!(opened.meta.persist(&large).is_err());
    opened.meta.limit_pages(100_000);
    opened.meta.persist(&large).unwrap();
    let before = log();
    for epoch in 2..52 {
        opened
            .meta
            .persist(&Hard {
                epoch: ControllerEpoch(epoch),
                ..large.clone()
            })
            .unwrap();
    }
    assert_eq!(log(), before, "the log is written from its start again");
    close(opened).await;
}

#[tokio::test]
async fn a_copy_that_lost_its_newest_promises_is_repaired_by_the_other_one() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    let mut hard = opened.hard.clone();
    for epoch in 1..20 {
        hard = Hard {
            epoch: ControllerEpoch(epoch),
            accepted: Some(image(epoch, epoch)),
            ..hard
        };
        opened.meta.persist(&hard).unwrap();
    }

    for (outdated, other) in [("meta", "meta-copy"), ("meta-copy", "meta")] {
        let crashed = copy_of(&opened.store).await;
        let log = crashed.path().join(format!("{outdated}.sqlite-wal"));
        let mut bytes = std::fs::read(&log).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(log, bytes).unwrap();

        for boot in [2, 3] {
            let again = open(config(crashed.path())).unwrap();
            assert_eq!(
                again.hard,
                Hard {
                    boot,
                    ..hard.clone()
                }
            );
            close(again).await;
            std::fs::write(
                crashed.path().join(format!("{other}.sqlite")),
                [0xa5; 9_000],
            )
            .unwrap();
        }
    }
    close(opened).await;
}

#[tokio::test]
async fn a_copy_from_before_a_downgrade_never_wins() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(config(dir.path())).unwrap();
    opened
        .meta
        .persist(&Hard {
            epoch: ControllerEpoch(1),
            ..opened.hard.clone()
        })
        .unwrap();
    close(opened).await;
    let paths = Paths::new(dir.path());
    let stale = std::fs::read(&paths.meta_copy).unwrap();
    downgrade(dir.path(), Release::V0_3, false).unwrap();

    // Simulate the writes of a 0.3.0 broker that starts once and then votes in a controller
    // election for a new epoch.
    Connection::open(&paths.records)
        .unwrap()
        .execute_batch("UPDATE volume SET boot = 2")
        .unwrap();
    let promise = "UPDATE volume SET boot = 2, epoch = 7; UPDATE records_file SET boot = 2";
    Connection::open(&paths.meta)
        .unwrap()
        .execute_batch(promise)
        .unwrap();
    std::fs::write(&paths.meta_copy, stale).unwrap();

    let opened = open(config(dir.path())).unwrap();
    assert_eq!(opened.hard.epoch, ControllerEpoch(7));
    close(opened).await;
}
