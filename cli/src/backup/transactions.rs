//! Waits for the transactions that hide acknowledged records from a backup.
//!
//! A partition can be exported only up to its oldest open transaction. The saved consumer progress
//! may even rely on records behind it: a queue counts a job as finished once its dead letter is
//! written.

use super::BackupArgs;
use super::manifest::Manifest;
use super::missing::Missing;
use super::outage::Outage;
use crate::exit::Failure;
use crate::signals::say;
use pubsub_core::wire::transactions::TransactionList;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two lists of the transactions.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// A wait that is shorter than this is not announced.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(1);
/// What a backup lacks if it cannot find all open transactions.
const UNKNOWN: &str = "any records behind open transactions";

/// Waits for the transactions that are open now. If one outlasts `wait_for`, the backup is
/// incomplete. Call it after reading the progress, and before choosing the end of any partition.
pub(super) async fn await_open(
    outage: &Outage<'_>,
    manifest: &mut Manifest,
    args: &BackupArgs,
) -> Result<(), Failure> {
    let began = Instant::now();
    let saved = manifest.topic_names();
    let mut announced = BTreeSet::new();

    loop {
        let waited = began.elapsed();
        let listed = outage.client.admin().transactions(None).await;
        let Some(list) = outage.tolerate(listed).await? else {
            manifest.note_unavailable(UNKNOWN.to_owned());
            return Ok(());
        };
        let mut blocked = blocked_since(&list, waited);
        blocked.retain(|(topic, _)| saved.contains(*topic));
        let may_be_more = may_omit_some(&list, waited);
        if blocked.is_empty() && !may_be_more {
            return Ok(());
        }

        if waited >= args.wait_for {
            for (topic, partition) in blocked {
                manifest.note_unavailable(Missing::hidden(topic, partition).to_string());
            }
            if may_be_more {
                manifest.note_unavailable(UNKNOWN.to_owned());
            }
            return Ok(());
        }
        for (topic, _) in blocked {
            if waited >= ANNOUNCE_AFTER && !args.quiet && announced.insert(topic.to_owned()) {
                say(&format!(
                    "[info] waiting for an open transaction in topic {topic}"
                ));
            }
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

fn is_older(open_ms: Option<u64>, age: Duration) -> bool {
    open_ms.is_some_and(|ms| u128::from(ms) >= age.as_millis())
}

/// Returns the partitions of the transactions that have been open for at least `age`. Newer ones
/// hide only newer records.
fn blocked_since(list: &TransactionList, age: Duration) -> BTreeSet<(&str, u32)> {
    let mut blocked = BTreeSet::new();
    let old = list
        .transactions
        .iter()
        .filter(|it| is_older(it.open_ms, age));
    for written in old.flat_map(|transaction| &transaction.topics) {
        let partitions = written.partitions.iter();
        blocked.extend(partitions.map(|partition| (written.topic.as_str(), *partition)));
    }
    blocked.extend(
        list.hanging
            .iter()
            .map(|it| (it.topic.as_str(), it.partition)),
    );
    blocked
}

/// Returns whether there may be transactions of that age which the list, oldest first, leaves out.
fn may_omit_some(list: &TransactionList, age: Duration) -> bool {
    let ends_old = list
        .transactions
        .last()
        .is_some_and(|it| is_older(it.open_ms, age));
    !list.unreachable_brokers.is_empty() || (list.total > list.transactions.len() && ends_old)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::BrokerId;
    use pubsub_core::wire::transactions::{TransactionDetail, TransactionTopic};

    #[test]
    fn a_transaction_is_awaited_if_it_is_older_than_the_progress_or_may_be_unlisted() {
        let mut list = TransactionList::default();
        for (topic, open_ms) in [("older", 1_000), ("newer", 999)] {
            let mut transaction = TransactionDetail::default();
            transaction.open_ms = Some(open_ms);
            transaction.topics = vec![TransactionTopic::new(topic.to_owned(), vec![0])];
            list.transactions.push(transaction);
        }
        let second = Duration::from_secs(1);
        assert_eq!(blocked_since(&list, second), [("older", 0)].into());

        list.total = 3;
        assert!(!may_omit_some(&list, second) && may_omit_some(&list, second / 2));
        list.unreachable_brokers.push(BrokerId(2));
        assert!(may_omit_some(&list, second));
    }
}
