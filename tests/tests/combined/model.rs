//! The model test: random sequences of operations run against a real cluster and an in-memory
//! model, which must agree.
//!
//! To add an operation, add a variant to [`Operation`], give it a weight in `operation.rs`, and
//! handle it in `Run::apply`. A new weight changes the sequence of every seed. To keep the seeds,
//! use the operation in a scripted sequence instead, as `jobs.rs` does.

mod applications;
mod groups;
mod jobs;
mod lifecycle;
mod mirroring;
mod operation;
mod queues;
mod record;
mod records;
mod run;
mod settings;
mod share;
mod state;
mod subscriptions;
mod tenants;
mod transactions;

use crate::caller::Caller;
use operation::{Operation, sequence};
use pubsub_core::amount::milliseconds;
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings};
use run::{Run, Undecided};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The seeds whose operation sequences `make test` runs. Add any seed that has found a bug.
const SEEDS: [u64; 5] = [5, 11, 14, 21, 22];
/// Feature combinations in which bugs were found or are likely. The sequences generated from
/// `SEEDS` must cover all of these combinations, including after a change to the operations or
/// their weights.
const COMBINATIONS: [&str; 28] = [
    "a Kafka record is dead-lettered",
    "a Kafka record is restored",
    "a log that starts inside a batch is restored",
    "a queue with open jobs is restored",
    "a redriven job is delivered",
    "a job with the dead-letter headers of another topic is delivered",
    "an old receipt names a job in flight",
    "a broker restarts while jobs are in flight",
    "a record above 4 MiB is restored",
    "an offset with metadata is restored",
    "an offset is deleted",
    "a group with offsets is deleted",
    "a member that assigns commits",
    "a member of the consumer protocol commits",
    "murmur2 refuses a key in another partition",
    "a transaction commits records and an offset",
    "a transaction with an offset is aborted",
    "a broker restarts during a transaction",
    "a backup is taken during a transaction",
    "a log with ended transactions is restored",
    "a partition with an open transaction is compacted",
    "a dead-letter topic counts against the partition quota",
    "a keyed publish is repeated after a restart",
    "a pending delayed record is restored",
    "a Kafka record is looked up",
    "a queue with available jobs is paused",
    "a Kafka record is redriven",
    "a queue with redriven dead letters is restored",
];
/// In `make model-test`, seeds that are multiples of this end in a promoted standby cluster.
const MIRRORED_SEED: u64 = 4;
const SHRINK_TIME: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_behaves_like_the_model() {
    let caller = start().await;
    let mut reached = BTreeSet::new();
    let mut all_decided = true;
    for seed in SEEDS {
        match check(&caller, None, seed).await {
            Some(combinations) => reached.extend(combinations),
            None => all_decided = false,
        }
    }
    let missed: Vec<_> = COMBINATIONS
        .into_iter()
        .filter(|name| !reached.contains(name))
        .collect();
    assert!(
        missed.is_empty() || !all_decided,
        "no seed reaches {missed:?}"
    );

    for (name, script) in [
        ("jobs", jobs::script()),
        ("share consumers", share::script()),
        ("subscriptions", subscriptions::script()),
    ] {
        check_script(&caller, None, name, &script).await;
    }

    let standby = start().await;
    check_script(&caller, Some(&standby), "mirroring", &mirroring::script()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs for DURATION, or only SEED: make model-test"]
async fn fresh_seeds() {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    if let Some(seed) = variable("SEED") {
        let seed = seed.parse().expect("SEED is a number");
        check_fresh(&start().await, &start().await, seed).await;
        return;
    }
    let duration = variable("DURATION").unwrap_or_else(|| "1m".to_owned());
    let end = Instant::now()
        + Duration::from_millis(milliseconds(&duration).expect("DURATION such as 20m"));
    while Instant::now() < end {
        // A sequence of operations does not delete its topics, and accumulated topics slow the
        // cluster down. Start a new cluster after every 25 sequences.
        let (caller, standby) = tokio::join!(start(), start());
        for _ in (0..25).take_while(|_| Instant::now() < end) {
            check_fresh(&caller, &standby, rand::random::<u32>().into()).await;
        }
    }
}

async fn start() -> Caller {
    // The records in this test are tiny. Use even smaller segments than other tests do, so that the
    // logs still roll over to new segments.
    let environment = vec![(SMALL_SEGMENTS.0.to_owned(), "32768".to_owned())];
    Caller::new(Arc::new(
        Cluster::ready(Settings {
            kafka: true,
            environment,
            ..Settings::default()
        })
        .await,
    ))
}

async fn check_script(caller: &Caller, standby: Option<&Caller>, name: &str, script: &[Operation]) {
    if let Err((count, error)) = Run::all(caller, standby, script).await {
        assert!(
            error.is::<Undecided>(),
            "the script of {name} failed at operation {count}: {error:#}"
        );
    }
}

async fn check_fresh(caller: &Caller, standby: &Caller, seed: u64) {
    let standby = seed.is_multiple_of(MIRRORED_SEED).then_some(standby);
    check(caller, standby, seed).await;
}

/// Runs the operation sequence that `seed` generates, and returns the feature combinations that the
/// run covered. Returns `None` if the run was abandoned because a request had an unknown outcome
/// ([`Undecided`]).
async fn check(
    caller: &Caller,
    standby: Option<&Caller>,
    seed: u64,
) -> Option<BTreeSet<&'static str>> {
    let mut operations = sequence(seed);
    let began = Instant::now();
    match Run::all(caller, standby, &operations).await {
        Ok(reached) => {
            eprintln!(
                "seed {seed} passed in {:.1?}, and reached {reached:?}",
                began.elapsed()
            );
            Some(reached)
        }
        Err((_, error)) if error.is::<Undecided>() => {
            eprintln!("seed {seed}: {error:#}");
            None
        }
        Err((count, error)) => {
            eprintln!("seed {seed} failed at operation {count}: {error:#}\nshrinking the sequence");
            operations.truncate(count);
            let (operations, error) = shrink(caller, standby, operations, error).await;
            let lines: String = operations
                .iter()
                .map(|operation| format!("  {operation:?}\n"))
                .collect();
            panic!("make model-test SEED={seed} fails after:\n{lines}{error:#}");
        }
    }
}

/// Shrinks a failing sequence. It tries to remove chunks of decreasing length, and keeps each
/// removal after which the sequence still fails.
async fn shrink(
    caller: &Caller,
    standby: Option<&Caller>,
    mut operations: Vec<Operation>,
    mut error: anyhow::Error,
) -> (Vec<Operation>, anyhow::Error) {
    let end = Instant::now() + SHRINK_TIME;
    let mut length = operations.len();
    while length > 1 {
        length = length.div_ceil(2);
        let mut start = 0;
        while start < operations.len() && Instant::now() < end {
            let mut shorter = operations.clone();
            shorter.drain(start..operations.len().min(start + length));
            match Run::all(caller, standby, &shorter).await {
                Err((count, failure)) if !failure.is::<Undecided>() => {
                    shorter.truncate(count);
                    operations = shorter;
                    error = failure;
                }
                _ => start += length,
            }
        }
    }
    (operations, error)
}
