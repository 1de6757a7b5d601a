//! Waits for the transactions that hide acknowledged records from a backup.
//!
//! A partition can be exported only up to its oldest open transaction. The saved consumer progress
//! may already rely on records behind it: a queue counts a job as finished once its dead letter is
//! written, and brokers before 0.6.0 count a dead letter as redriven once its copy is. Such a job
//! would be lost in a restore.

use super::BackupArgs;
use super::manifest::Manifest;
use super::missing::Missing;
use super::outage::Outage;
use crate::exit::Failure;
use crate::signals::say;
use pubsub_core::backup::Progress;
use pubsub_core::wire::transactions::TransactionList;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two lists of the transactions.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// A wait that is shorter than this is not announced.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(1);

/// A partition whose later records are hidden by a transaction.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Blocked<'a> {
    topic: &'a str,
    partition: u32,
    /// Whether the transaction's timeout can still be expected to end it.
    will_end: bool,
}

/// Waits for the transactions that are open now. Must be called after `progress` was read, and
/// before the end of any partition is chosen.
///
/// If a transaction outlasts `wait_for`, the backup continues without the records behind it, unless
/// they may be jobs. It then waits for the transaction's timeout, and is incomplete if that fails.
pub(super) async fn await_open(
    outage: &Outage<'_>,
    manifest: &mut Manifest,
    progress: &BTreeMap<String, Vec<Progress>>,
    BackupArgs {
        wait_for, quiet, ..
    }: &BackupArgs,
) -> Result<(), Failure> {
    let began = Instant::now();
    let saved: BTreeSet<_> = manifest.topics.iter().map(|it| it.name.clone()).collect();
    let with_jobs = topics_with_moved_jobs(manifest, progress);
    let mut announced = BTreeSet::new();

    loop {
        let waited = began.elapsed();
        let listed = outage.client.admin().transactions(None).await;
        let Some(list) = outage.tolerate(listed).await? else {
            manifest.note_unavailable("any records behind open transactions".to_owned());
            return Ok(());
        };
        let mut blocked = blocked_since(&list, waited, *wait_for);
        blocked.retain(|it| saved.contains(it.topic));

        let is_overtime = waited >= *wait_for;
        let is_awaited =
            |it: &&Blocked<'_>| !is_overtime || (it.will_end && with_jobs.contains(it.topic));
        let awaited: BTreeSet<_> = blocked
            .iter()
            .filter(is_awaited)
            .map(|it| it.topic)
            .collect();
        if awaited.is_empty() {
            report(manifest, &blocked, &with_jobs);
            return Ok(());
        }

        for topic in awaited {
            let is_worth_saying = is_overtime || (waited >= ANNOUNCE_AFTER && !quiet);
            if is_worth_saying && announced.insert((topic.to_owned(), is_overtime)) {
                announce(topic, is_overtime);
            }
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

fn announce(topic: &str, is_overtime: bool) {
    if is_overtime {
        say(&format!(
            "[WARN] an open transaction in topic {topic} may hide jobs, so the backup waits beyond --wait-for until \
             it ends. `pubsub transaction list` shows its timeout"
        ));
    } else {
        say(&format!(
            "[info] waiting for an open transaction in topic {topic}"
        ));
    }
}

/// Returns the dead-letter topics, and the topics to which dead letters were redriven.
fn topics_with_moved_jobs(
    manifest: &Manifest,
    progress: &BTreeMap<String, Vec<Progress>>,
) -> BTreeSet<String> {
    let queues = manifest.groups.iter().flat_map(|group| &group.work);
    let dead_letters = queues.filter_map(|queue| queue.dead_letter_topic.clone());
    let redriven = progress.values().flatten().filter_map(|entry| {
        let letters = entry.redriven.as_ref()?;
        (!letters.ranges.is_empty()).then(|| letters.topic.to_string())
    });
    dead_letters.chain(redriven).collect()
}

/// Returns the partitions of the transactions that have been open for at least `age`. Newer ones
/// hide only newer records. A transaction has `grace` to end after its timeout.
fn blocked_since(list: &TransactionList, age: Duration, grace: Duration) -> BTreeSet<Blocked<'_>> {
    let mut blocked = BTreeSet::new();
    for transaction in &list.transactions {
        let open = transaction.open_ms.map(Duration::from_millis);
        let Some(open) = open.filter(|open| open.as_millis() >= age.as_millis()) else {
            continue;
        };
        let timeout = Duration::from_millis(transaction.timeout_ms);
        for written in &transaction.topics {
            blocked.extend(written.partitions.iter().map(|partition| Blocked {
                topic: &written.topic,
                partition: *partition,
                will_end: open < timeout.saturating_add(grace),
            }));
        }
    }

    blocked.extend(list.hanging.iter().map(|hanging| Blocked {
        topic: &hanging.topic,
        partition: hanging.partition,
        will_end: false,
    }));
    blocked
}

/// Warns of the transactions that stay open, and marks the backup as incomplete if it may lack jobs.
fn report(manifest: &mut Manifest, blocked: &BTreeSet<Blocked<'_>>, with_jobs: &BTreeSet<String>) {
    for topic in blocked.iter().map(|it| it.topic).collect::<BTreeSet<_>>() {
        say(&format!(
            "[WARN] topic {topic} has an open transaction: while it stays open, the records behind it are not saved"
        ));
    }
    for it in blocked.iter().filter(|it| with_jobs.contains(it.topic)) {
        manifest.note_unavailable(Missing::hidden_jobs(it.topic, it.partition).to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::wire::transactions::{TransactionDetail, TransactionTopic};

    #[test]
    fn a_transaction_is_awaited_if_it_is_older_than_the_progress_and_not_overdue() {
        let mut list = TransactionList::default();
        for (topic, open_ms) in [("newer", 999), ("older", 1_000), ("overdue", 7_000)] {
            let mut transaction = TransactionDetail::default();
            transaction.open_ms = Some(open_ms);
            transaction.timeout_ms = 5_000;
            transaction.topics = vec![TransactionTopic::new(topic.to_owned(), vec![0])];
            list.transactions.push(transaction);
        }

        let blocked = blocked_since(&list, Duration::from_secs(1), Duration::from_secs(2));
        let found: Vec<_> = blocked.iter().map(|it| (it.topic, it.will_end)).collect();
        assert_eq!(found, [("older", true), ("overdue", false)]);
    }
}
