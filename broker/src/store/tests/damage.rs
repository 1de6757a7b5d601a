//! Checks that corruption of any file of a volume is either detected or harmless, whether it occurs
//! while the store is open or closed.
//!
//! Each test case is selected by a seed. Each of the lowest seeds flips a bit in one column of one
//! table, until all columns are covered. Higher seeds corrupt whole pages and files. By default,
//! every 23rd of 700 seeds runs. Set `PUBSUB_TEST_DAMAGE_SEEDS=0..700` to run every seed in a
//! range.

mod fixture;
mod inflict;

use super::*;
use anyhow::{Context, ensure};
use fixture::{Expected, Fixture, answers, copy, replicas};
use inflict::{Column, FileDamage};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The damage had no effect, or the volume repaired it from its own redundant copies.
    Harmless,
    /// The damage reverted the volume to the state of an earlier commit. The store alone cannot
    /// detect that, but a broker detects it by comparing its logs with other replicas.
    Outdated,
    Repaired,
    /// The store stopped or did not start, and reported the corruption.
    Refused,
}

#[derive(Debug)]
enum Damage {
    Column(Column),
    File(String, FileDamage),
}

#[tokio::test]
async fn damage_is_detected_or_harmless() {
    let seeds = match std::env::var("PUBSUB_TEST_DAMAGE_SEEDS") {
        Ok(range) => range
            .split_once("..")
            .map(|(start, end)| start.parse().unwrap()..end.parse().unwrap())
            .unwrap()
            .step_by(1),
        Err(_) => (0..700_usize).step_by(23),
    };
    let fixtures = [Fixture::new(false).await, Fixture::new(true).await];
    let columns = all_columns(&fixtures[1]);

    let mut outcomes = BTreeMap::<Outcome, u32>::new();
    let mut failures = Vec::new();
    for seed in seeds {
        let mut rng = StdRng::seed_from_u64(seed as u64);
        let column = columns.get(seed / 2);
        let is_encrypted = rng.random() || column.is_some_and(|column| column.table == "key");
        let fixture = &fixtures[usize::from(is_encrypted)];
        let dir = copy(fixture.volumes.choose(&mut rng).unwrap().path());
        let running = (seed % 2 == 1).then(|| fixture.open(dir.path()).unwrap());
        if let Some(opened) = &running {
            opened.store.drain(false).await;
            opened.store.key_index().retain(|_| true).await.unwrap();
        }

        let damage = match column {
            Some(column) => Damage::Column(column.clone()),
            None => Damage::File(
                inflict::choose_file(dir.path(), &mut rng),
                *FileDamage::ALL.choose(&mut rng).unwrap(),
            ),
        };
        match &damage {
            Damage::Column(column) => assert!(column.flip(dir.path(), &mut rng), "{column:?}"),
            Damage::File(name, how) => {
                how.inflict(dir.path(), name, fixture.older.path(), &mut rng)
            }
        }

        match judge(fixture, dir.path(), running, &damage).await {
            Ok(outcome) => *outcomes.entry(outcome).or_default() += 1,
            Err(error) => failures.push(format!(
                "PUBSUB_TEST_DAMAGE_SEEDS={seed}..{}, {damage:?}: {error:#}",
                seed + 1
            )),
        }
    }
    eprintln!("{} columns; {outcomes:?}", columns.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn all_columns(fixture: &Fixture) -> Vec<Column> {
    let dir = copy(fixture.volumes[0].path());
    let files = [
        "pubsub",
        "segments/00000001",
        "meta",
        "meta-copy",
        "key-index",
    ];
    let columns: Vec<_> = files
        .iter()
        .flat_map(|name| inflict::columns(dir.path(), &format!("{name}.sqlite")))
        .collect();

    // Check that the columns to be corrupted cover every table except `dropped`. That table holds
    // rows only briefly, so a separate test covers it.
    let mut tables = schema::checksums::RECORDS_TABLES
        .iter()
        .filter(|(table, _)| *table != "dropped");
    assert_eq!(
        tables.find(|(table, _)| !columns.iter().any(|column| column.table == *table)),
        None
    );
    columns
}

async fn judge(
    fixture: &Fixture,
    dir: &Path,
    running: Option<Opened>,
    damage: &Damage,
) -> anyhow::Result<Outcome> {
    let newest = fixture.history.last().unwrap();
    let mut outcome = Outcome::Harmless;
    if let Some(opened) = running {
        outcome = use_and_close(opened, newest).await.context("running")?;
    }

    let passes_inspection = passes_inspection(copy(dir).path());
    let opened = match fixture.open(dir) {
        Ok(opened) => opened,
        Err(error) => {
            let (Damage::Column(Column { file, .. }) | Damage::File(file, _)) = damage;
            ensure!(
                file.starts_with("pubsub") && error.is_corruption(),
                "the start failed: {error:?}"
            );
            ensure!(!passes_inspection, "the inspector missed that {error}");
            return Ok(Outcome::Refused);
        }
    };
    ensure!(
        Hard {
            boot: fixture.hard.boot,
            ..opened.hard.clone()
        } == fixture.hard,
        "a promise was lost"
    );

    let found = replicas(&opened);
    let expected = fixture
        .history
        .iter()
        .find(|state| state.replicas == found)
        .context("no commit left these replicas")?;
    if found != newest.replicas {
        ensure!(
            matches!(damage, Damage::File(name, _) if name.starts_with("pubsub")),
            "commits were lost"
        );
        outcome = outcome.max(Outcome::Outdated);
    }
    let restarted = use_and_close(opened, expected)
        .await
        .context("after a start")?;
    ensure!(
        restarted != Outcome::Refused,
        "the start missed a corrupt catalog"
    );
    ensure!(
        restarted == Outcome::Harmless || !passes_inspection,
        "the inspector missed a corrupt batch"
    );
    Ok(outcome.max(restarted))
}

fn passes_inspection(dir: &Path) -> bool {
    Inspector::open(dir, &[key(KEY_1)]).is_ok_and(|inspector| {
        let replicas = inspector.verify(|_, _| true);
        let is_intact = |replica: &Verified| replica.problems.is_empty() && replica.encrypted == 0;
        inspector.verify_files().is_empty()
            && replicas.is_ok_and(|replicas| replicas.iter().all(is_intact))
    })
}

/// Checks that no query returns a wrong result, and that no query fails after scrubbing and repair.
async fn use_and_close(opened: Opened, expected: &Expected) -> anyhow::Result<Outcome> {
    let before = answers(&opened).await;
    let healed = heal(&opened.store, expected).await;
    let after = answers(&opened).await;
    drop(opened.meta);
    let closed = opened.store.close(WAIT_MAX).await;

    for (question, answer) in before
        .iter()
        .chain(&after)
        .filter(|(_, answer)| answer.is_some())
    {
        // The `Kept` queries compute how much retention would delete. If the catalog has reverted
        // to an older state, their results may be too low until the store detects the corruption.
        // Accept such a result only if closing the store returned an error.
        if question.starts_with("Kept") && closed.is_err() && *answer < expected.answers[question] {
            continue;
        }
        ensure!(
            *answer == expected.answers[question],
            "{question}: {answer:?}, not {:?}",
            expected.answers[question]
        );
    }
    if let Err(error) = closed {
        ensure!(
            matches!(*error, StoreError::CorruptCatalog { .. }),
            "the store failed: {error:?}"
        );
        return Ok(Outcome::Refused);
    }
    let outcome = healed?;
    let failed = after.iter().find(|(_, answer)| answer.is_none());
    ensure!(failed.is_none(), "still failing: {failed:?}");
    Ok(outcome)
}

/// Scrubs and repairs the store, as the background tasks do.
async fn heal(store: &Store, expected: &Expected) -> anyhow::Result<Outcome> {
    store.scrub_catalog().await?;
    store.key_index().scrub().await;
    store.key_index().retain(|_| true).await?;
    for (partition, mut unread) in store.ranges() {
        while let Some(scrubbed) = store.scrub(partition, unread.clone()).await? {
            unread.start = scrubbed.next;
        }
    }

    let mut outcome = Outcome::Harmless;
    while let Some((partition, offset)) = store.corruption().offsets().pop() {
        if store.recheck(partition, offset).await? {
            let is_repaired = store
                .repair_from(partition, offset, &expected.batches[&partition])
                .await;
            ensure!(
                is_repaired,
                "offset {offset} of {partition} was not repaired"
            );
            outcome = Outcome::Repaired;
        }
    }
    Ok(outcome)
}

#[tokio::test]
async fn a_replica_that_is_wrongly_listed_as_dropped_keeps_its_segments() {
    let dir = scratch();
    let opened = open_small(config(dir.path())).unwrap();
    write(&opened.store, vec![begin(A, vec![large(0, 20_000)])])
        .await
        .unwrap();

    inflict::connect(&dir.path().join("pubsub.sqlite"))
        .execute_batch("INSERT INTO dropped VALUES (1)")
        .unwrap();

    let error = tokio::time::timeout(WAIT_MAX, opened.store.failed())
        .await
        .unwrap();
    assert!(
        matches!(*error, StoreError::CorruptCatalog { .. }),
        "{error}"
    );
    drop(opened);
    assert!(open_small(config(dir.path())).unwrap_err().is_corruption());
    assert!(Paths::new(dir.path()).segment(1).exists());
}

#[tokio::test]
async fn unreadable_topic_names_do_not_stop_a_flush() {
    let dir = scratch();
    let opened = open_small(config(dir.path())).unwrap();
    write(&opened.store, vec![begin(A, vec![batch(0, 2, 1)])])
        .await
        .unwrap();

    inflict::connect(&dir.path().join("pubsub.sqlite"))
        .execute_batch("DROP TABLE topic_name")
        .unwrap();
    opened.store.drain(true).await;
    close(opened).await;

    let name: String = Connection::open(Paths::new(dir.path()).segment(1))
        .unwrap()
        .query_row("SELECT * FROM part", [], |row| row.get(3))
        .unwrap();
    assert_eq!(name, A.topic.0.to_string());
}
