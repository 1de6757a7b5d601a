//! Tests encrypted and corrupt batches on disk.

use super::*;

#[tokio::test]
async fn sealed_batches_open_only_with_their_key() {
    let dir = TempDir::new().unwrap();
    let opened = open(config(dir.path())).unwrap();
    // These unencrypted writes leave their plaintext in free pages of `pubsub.sqlite`.
    write(&opened.store, vec![append(B, 0, vec![batch(0, 3_000, 1)])])
        .await
        .unwrap();
    opened.store.drain(true).await;
    write(&opened.store, vec![append(A, 0, vec![batch(0, 2, 1)])])
        .await
        .unwrap();
    close(opened).await;

    let opened = open(with_key(dir.path(), KEY_1)).unwrap();
    assert!(opened.store.is_sealing());
    write(
        &opened.store,
        vec![append(A, 0, vec![batch(2, 2, 1), batch(4, 1, 1)])],
    )
    .await
    .unwrap();
    assert_eq!(
        opened.store.read(A, 0, 9, usize::MAX).await.unwrap(),
        [batch(0, 2, 1), batch(2, 2, 1), batch(4, 1, 1)]
    );
    opened.store.drain(false).await;
    let readers = &opened.store.readers;
    let plaintext =
        readers.with(|shared, sql| crate::store::keys::count_batches(shared, sql, None, u64::MAX));
    assert_eq!(
        plaintext.await.unwrap(),
        0,
        "what was written before the key is encrypted too"
    );
    close(opened).await;
    let paths = Paths::new(dir.path());
    for file in paths
        .segment_files()
        .unwrap()
        .into_iter()
        .map(|id| paths.segment(id))
        .chain([paths.records.clone()])
    {
        let content = std::fs::read(&file).unwrap();
        let holds = |text: &[u8]| content.windows(text.len()).any(|window| window == text);
        assert!(!holds(b"{\"at\":"), "{} has plaintext", file.display());
    }

    let without = open(config(dir.path())).unwrap_err().to_string();
    assert!(
        without.contains(&key(KEY_1).id().to_string()) && without.contains("keys are: none"),
        "{without}"
    );
    let wrong = open(with_key(dir.path(), KEY_2)).unwrap_err().to_string();
    assert!(
        wrong.contains(&key(KEY_1).id().to_string())
            && wrong.contains(&key(KEY_2).id().to_string()),
        "{wrong}"
    );
    assert!(!wrong.contains(KEY_1) && !wrong.contains(KEY_2));

    let rotated = StoreConfig {
        keys_old: vec![key(KEY_1)],
        ..with_key(dir.path(), KEY_2)
    };
    let opened = open(rotated).unwrap();
    write(&opened.store, vec![append(A, 0, vec![batch(5, 1, 1)])])
        .await
        .unwrap();
    assert_eq!(
        spans(&opened.store.read(A, 0, 9, usize::MAX).await.unwrap()),
        [(0, 2), (2, 4), (4, 5), (5, 6)]
    );
    opened.store.drain(false).await;
    let used = opened.store.bytes_by_key().await.unwrap();
    assert_eq!(
        used,
        [(
            key(KEY_2).id().to_string(),
            opened.store.sizes().values().sum()
        )]
        .into()
    );
    close(opened).await;
    // The volume now opens without `KEY_1`, and all records are still readable, because they were
    // re-encrypted with `KEY_2`.
    let opened = open(with_key(dir.path(), KEY_2)).unwrap();
    assert_eq!(
        opened.store.read(A, 0, 9, usize::MAX).await.unwrap().len(),
        4
    );
    close(opened).await;
}

#[tokio::test]
async fn a_flipped_byte_is_never_served() {
    for (seal, at) in [
        (false, 8),
        (false, 20),
        (false, 36),
        (false, 90),
        (true, 3),
        (true, 30),
        (true, 120),
    ] {
        let dir = TempDir::new().unwrap();
        let config = if seal {
            with_key(dir.path(), KEY_1)
        } else {
            config(dir.path())
        };
        let opened = open(config.clone()).unwrap();
        write(
            &opened.store,
            vec![append(
                A,
                0,
                vec![batch(0, 2, 1), batch(2, 2, 1), batch(4, 2, 1)],
            )],
        )
        .await
        .unwrap();
        close(opened).await;
        flip(&dir.path().join("pubsub.sqlite"), "head_0", 2, at);
        let opened = open(config.clone()).unwrap();
        assert_eq!(
            spans(&opened.store.read(A, 0, 6, usize::MAX).await.unwrap()),
            [(0, 2)]
        );
        let damaged = opened.store.read(A, 2, 6, usize::MAX).await;
        let expected = matches!(
            &damaged,
            Err(StoreError::Corrupt {
                partition: A,
                base_offset: 2,
                ..
            })
        );
        assert!(expected, "byte {at}, sealed {seal}: {damaged:?}");
        assert_eq!(
            spans(&opened.store.read(A, 4, 6, usize::MAX).await.unwrap()),
            [(4, 6)]
        );
        close(opened).await;
        flip(&dir.path().join("pubsub.sqlite"), "head_0", 4, at);
        let opened = open(config).unwrap();
        let last = opened.store.read(A, 4, 6, usize::MAX).await;
        assert!(
            matches!(
                last,
                Err(StoreError::Corrupt {
                    partition: A,
                    base_offset: 4,
                    ..
                })
            ),
            "{last:?}"
        );
        close(opened).await;
    }
}

#[tokio::test]
async fn a_sealed_batch_in_another_place_does_not_open() {
    let dir = TempDir::new().unwrap();
    let opened = open(with_key(dir.path(), KEY_1)).unwrap();
    write(
        &opened.store,
        vec![
            append(A, 0, vec![batch(0, 1, 1)]),
            append(B, 0, vec![batch(0, 1, 1), batch(1, 1, 1)]),
        ],
    )
    .await
    .unwrap();
    close(opened).await;
    let file = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
    let sql = "UPDATE head_0 SET data = (SELECT data FROM head_0 WHERE part = 1) WHERE part = 2 AND base_offset = 0";
    assert_eq!(file.execute(sql, []).unwrap(), 1);
    drop(file);
    let opened = open(with_key(dir.path(), KEY_1)).unwrap();
    assert_eq!(
        opened.store.read(A, 0, 1, 1).await.unwrap(),
        [batch(0, 1, 1)]
    );
    assert!(matches!(
        opened.store.read(B, 0, 1, 1).await,
        Err(StoreError::Corrupt {
            partition: B,
            base_offset: 0,
            ..
        })
    ));
    close(opened).await;
}

#[tokio::test]
async fn no_two_batches_are_sealed_with_the_same_key_and_nonce() {
    let dir = TempDir::new().unwrap();
    let mut base = 0;
    for _ in 0..3 {
        let opened = open(with_key(dir.path(), KEY_1)).unwrap();
        write(
            &opened.store,
            vec![append(
                A,
                0,
                (base..base + 20)
                    .map(|offset| batch(offset, 1, 1))
                    .collect(),
            )],
        )
        .await
        .unwrap();
        base += 20;
        close(opened).await;
    }
    let file = Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
    let sql = "SELECT count(DISTINCT hex(k.salt) || hex(substr(b.data, 1, 12))) FROM head_0 b JOIN key k ON k.seal = b.seal";
    let pairs: i64 = file.query_row(sql, [], |row| row.get(0)).unwrap();
    assert_eq!(pairs, 60);
}
