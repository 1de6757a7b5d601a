//! Tests the migration of volumes from releases without segments.

use super::*;
use std::os::unix::fs::MetadataExt;

/// Creates a volume with schema 6, the last schema without segments. As after a crash, the
/// replicas' rows in the table `part` do not yet reflect their newest batches.
pub(super) async fn old_volume(dir: &Path, logs: &[(TopicPartition, Vec<Batch>)]) {
    close(open(config(dir)).unwrap()).await;
    let path = dir.join("pubsub.sqlite");
    let volume = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
    let volume: (Vec<u8>, i64) = Connection::open(&path)
        .unwrap()
        .query_row("SELECT storage_id, boot FROM volume", [], volume)
        .unwrap();
    std::fs::remove_file(&path).unwrap();
    std::fs::remove_dir(dir.join("segments")).unwrap();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../tests/golden/released/0.2.0/plain/pubsub.sqlite");
    std::fs::write(&path, std::fs::read(golden).unwrap()).unwrap();
    let file = Connection::open(&path).unwrap();
    file.execute_batch("BEGIN").unwrap();
    for table in [
        "volume",
        "part",
        "batch",
        "epoch",
        "producer_batch",
        "dropped",
        "topic_name",
        "key",
        "compaction",
    ] {
        file.execute(&format!("DELETE FROM {table}"), []).unwrap();
    }
    file.execute("INSERT INTO volume VALUES (1, ?1, ?2)", volume)
        .unwrap();
    for (id, (at, batches)) in (1_i64..).zip(logs) {
        let end = batches[0].count();
        let bytes = batches[0].bytes().len() as i64;
        file.execute(
            "INSERT INTO part VALUES (?1, ?2, ?3, 1, 0, ?4, 0, ?5)",
            (id, at.topic.0.as_bytes(), at.partition, end, bytes),
        )
        .unwrap();
        for batch in batches {
            let row = id << 40 | batch.base_offset() as i64;
            let time = batch.max_timestamp_ms();
            let values = (
                row,
                batch.count(),
                time,
                batch.checksum(),
                &batch.bytes()[..],
            );
            file.execute(
                "INSERT INTO batch VALUES (?1, ?2, 1, ?3, ?3, NULL, ?4, 0, NULL, ?5)",
                values,
            )
            .unwrap();
        }
    }
    file.execute_batch("COMMIT").unwrap();
}

#[tokio::test]
async fn an_old_file_becomes_a_segment_and_is_rewritten() {
    let dir = TempDir::new().unwrap();
    let (small, big): (Vec<_>, Vec<_>) = (0..300)
        .map(|index| (batch(index * 2, 2, 1), large(index, 3_000)))
        .unzip();
    old_volume(dir.path(), &[(A, small.clone()), (B, big.clone())]).await;
    let opened = open_small(config(dir.path())).unwrap();
    assert_eq!(
        opened
            .replicas
            .iter()
            .map(|replica| replica.log_end)
            .collect::<Vec<_>>(),
        [600, 300]
    );
    let bytes = |batches: &[Batch]| {
        batches
            .iter()
            .map(|batch| batch.bytes().len() as u64)
            .sum::<u64>()
    };
    assert_eq!(
        opened.store.sizes(),
        [(A, bytes(&small)), (B, bytes(&big))].into()
    );
    let cut = ReplicaWrite {
        truncate_to: Some(200),
        ..append(B, 100, vec![batch(200, 1, 1)])
    };
    write(&opened.store, vec![cut]).await.unwrap();
    let left = [&big[100..200], &[batch(200, 1, 1)]].concat();
    for _ in 0..2 {
        assert_eq!(
            opened.store.read(A, 0, 600, usize::MAX).await.unwrap(),
            small
        );
        assert_eq!(
            opened.store.read(B, 0, 600, usize::MAX).await.unwrap(),
            left
        );
        opened.store.drain(false).await;
    }
    assert_eq!(
        opened.store.sizes(),
        [(A, bytes(&small)), (B, bytes(&left))].into()
    );
    assert!(!dir.path().join("segments/00000000.sqlite").exists());
    close(opened).await;
}

#[tokio::test]
async fn a_file_that_another_program_has_open_is_not_migrated() {
    let dir = TempDir::new().unwrap();
    old_volume(dir.path(), &[(A, vec![batch(0, 2, 1)])]).await;
    let reader = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
    reader
        .execute_batch("PRAGMA journal_mode=WAL; SELECT count(*) FROM part")
        .unwrap();
    let refused = anyhow::Error::from(open(config(dir.path())).unwrap_err());
    assert!(
        format!("{refused:#}").contains("another program has the file open"),
        "{refused:#}"
    );
    drop(reader);
    let opened = open(config(dir.path())).unwrap();
    assert_eq!(
        opened.store.read(A, 0, 2, 1).await.unwrap(),
        [batch(0, 2, 1)]
    );
    close(opened).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn without_space_for_a_copy_the_old_file_shrinks_while_it_is_rewritten() {
    let dir = TempDir::new().unwrap();
    let batches: Vec<_> = (0..60).map(|base| large(base, 100_000)).collect();
    old_volume(dir.path(), &[(A, batches.clone()), (B, batches.clone())]).await;
    // Keep the old file open, so that its disk usage can still be measured after the migration has
    // deleted it.
    let old = std::fs::File::open(dir.path().join("pubsub.sqlite")).unwrap();
    let opened = open_small(StoreConfig {
        free_bytes_min: Some(u64::MAX / 2),
        ..config(dir.path())
    })
    .unwrap();
    opened.store.drain(false).await;
    let old = old.metadata().unwrap();
    assert_eq!(old.nlink(), 0);
    assert!(
        old.blocks() * 512 < old.len() / 8,
        "{} of {} bytes",
        old.blocks() * 512,
        old.len()
    );
    for partition in [A, B] {
        assert_eq!(
            opened
                .store
                .read(partition, 0, 60, usize::MAX)
                .await
                .unwrap(),
            batches
        );
    }
    close(opened).await;
}

#[tokio::test]
async fn a_downgraded_volume_is_one_file_with_everything_in_it() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(with_key(dir.path(), KEY_1)).unwrap();
    let batches = [
        large(0, 20_000),
        large(1, 20_000),
        produced(2, 2, 1),
        produced(4, 1, 1),
    ];
    for batch in &batches {
        write(
            &opened.store,
            vec![append(A, batch.base_offset().min(1), vec![batch.clone()])],
        )
        .await
        .unwrap();
    }
    assert!(matches!(
        downgrade(dir.path(), Release::V0_2, false),
        Err(OpenError::Locked { .. })
    ));
    let crashed = copy_of(&opened.store).await;
    close(opened).await;
    for _ in 0..2 {
        downgrade(crashed.path(), Release::V0_2, false).unwrap();
    }
    let file = Connection::open(crashed.path().join("pubsub.sqlite")).unwrap();
    assert_eq!(
        file.query_row("SELECT count(*) FROM batch", [], |row| row.get(0)),
        Ok(3)
    );
    drop(file);
    let [expected, found] = [&dir, &crashed].map(|dir| open(with_key(dir.path(), KEY_1)).unwrap());
    assert_eq!(found.replicas, expected.replicas);
    assert_eq!(
        found.store.read(A, 0, 9, usize::MAX).await.unwrap(),
        batches[1..]
    );
    close(expected).await;
    close(found).await;
}

#[tokio::test]
async fn a_volume_without_checksums_is_inspected_and_migrated_without_rewriting_its_head() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    write(&opened.store, vec![append(A, 0, vec![produced(0, 2, 1)])])
        .await
        .unwrap();
    opened.store.drain(true).await;
    for base in 2..42 {
        write(
            &opened.store,
            vec![append(A, 0, vec![large(base, 100_000)])],
        )
        .await
        .unwrap();
    }
    let crashed = copy_of(&opened.store).await;
    close(opened).await;

    for _ in 0..2 {
        downgrade(crashed.path(), Release::V0_3, false).unwrap();
    }
    for (name, version) in [("pubsub.sqlite", 7), ("meta.sqlite", 4)] {
        let file = Connection::open(crashed.path().join(name)).unwrap();
        assert_eq!(
            file.query_row("PRAGMA user_version", [], |row| row.get(0)),
            Ok(version)
        );
    }
    assert!(!crashed.path().join("meta-copy.sqlite").exists());

    let inspector = Inspector::open(crashed.path(), &[]).unwrap();
    assert_eq!(
        (
            inspector.verify_files(),
            inspector.verify(|_, _| true).unwrap()[0].batches
        ),
        (vec![], 41)
    );
    drop(inspector);

    let [expected, found] = [&dir, &crashed].map(|dir| open(config(dir.path())).unwrap());
    assert_eq!(
        (&found.replicas, &found.hard),
        (&expected.replicas, &expected.hard)
    );
    assert!(
        found.store.stats().wal_bytes < 256 << 10,
        "{:?}",
        found.store.stats()
    );
    close(expected).await;
    close(found).await;
}

#[tokio::test]
async fn a_wrong_size_survives_neither_an_upgrade_nor_a_downgrade() {
    let dir = TempDir::new().unwrap();
    let opened = open_small(config(dir.path())).unwrap();
    write(&opened.store, vec![append(A, 0, vec![large(0, 20_000)])])
        .await
        .unwrap();
    let sizes = opened.store.sizes();
    close(opened).await;
    downgrade(dir.path(), Release::V0_3, false).unwrap();
    let file = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
    file.execute("UPDATE part SET bytes = bytes + (1 << 30)", [])
        .unwrap();

    assert!(matches!(
        open(config(dir.path())),
        Err(OpenError::Damaged { partition: A, .. })
    ));
    assert!(matches!(
        downgrade(dir.path(), Release::V0_3, false),
        Err(OpenError::Damaged { .. })
    ));

    downgrade(dir.path(), Release::V0_3, true).unwrap();
    let opened = open(config(dir.path())).unwrap();
    assert_eq!(opened.store.sizes(), sizes);
    close(opened).await;
}
