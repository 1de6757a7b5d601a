//! Makes a backup hold every record that was acknowledged before it began, and no transaction in part.
//!
//! A partition can be exported only up to its oldest open transaction. The saved consumer progress
//! may even rely on records behind it: a queue counts a job as finished once its dead letter is
//! written. So the backup waits for those transactions. Later ones may be
//! [torn](pubsub_core::backup::transactions).

use super::manifest::Manifest;
use super::missing::Missing;
use super::partition::{ENDS_AT_ONCE, ends};
use crate::exit::Failure;
use crate::signals::say;
use crate::snapshot::Outage;
use futures::StreamExt;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::backup::transactions::{Committed, Torn};
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::mirror::wire::Listing;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::transactions::TransactionList;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two lists of the transactions.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// A wait that is shorter than this is not announced.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(1);
/// What a backup lacks if it cannot find all open transactions.
const UNKNOWN: &str = "any records behind open transactions";
/// What it lacks if it cannot leave out a torn transaction.
const REST: &str = "the rest of a transaction that was committed during the backup";

pub(super) struct Transactions<'a> {
    outage: &'a Outage<'a>,
    wait_for: Duration,
    quiet: bool,
    /// In each partition, the offset below which every transaction is whole.
    starts: BTreeMap<(TopicId, u32), Offset>,
}

impl<'a> Transactions<'a> {
    /// Waits for the transactions that are open now. If one outlasts `wait_for`, the backup is
    /// incomplete. Call it after reading the progress, and before choosing the end of any partition.
    pub(super) async fn await_open(
        outage: &'a Outage<'a>,
        manifest: &Manifest,
        wait_for: Duration,
        quiet: bool,
    ) -> Result<Self, Failure> {
        let topics = manifest.topics.iter().enumerate();
        let partitions =
            topics.flat_map(|(index, it)| (0..it.partitions).map(move |at| (index, at)));
        let ends = ends(outage, manifest, partitions).await.into_iter();
        let starts =
            ends.filter_map(|((index, at), end)| Some(((manifest.topics[index].id, at), end?)));

        let transactions = Self {
            outage,
            wait_for,
            quiet,
            starts: starts.collect(),
        };
        transactions.wait(manifest, |_| {}).await?;
        Ok(transactions)
    }

    /// Waits for those of the present transactions that `narrow` leaves in their list.
    async fn wait(
        &self,
        manifest: &Manifest,
        narrow: fn(&mut TransactionList),
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let saved = manifest.topic_names();
        let mut announced = BTreeSet::new();

        loop {
            let waited = began.elapsed();
            let listed = self.outage.client.admin().transactions(None).await;
            let Some(mut list) = self.outage.tolerate(listed).await? else {
                self.outage.note(UNKNOWN.to_owned());
                return Ok(());
            };
            let may_be_more = may_omit_some(&list, waited);
            narrow(&mut list);
            let mut blocked = blocked_since(&list, waited);
            blocked.retain(|(topic, _)| saved.contains(*topic));
            if blocked.is_empty() && !may_be_more {
                return Ok(());
            }

            if waited >= self.wait_for {
                for (topic, partition) in blocked {
                    self.outage
                        .note(Missing::hidden(topic, partition).to_string());
                }
                if may_be_more {
                    self.outage.note(UNKNOWN.to_owned());
                }
                return Ok(());
            }
            for (topic, _) in blocked {
                if waited >= ANNOUNCE_AFTER && !self.quiet && announced.insert(topic.to_owned()) {
                    say(&format!(
                        "[info] waiting for an open transaction in topic {topic}"
                    ));
                }
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Lists in the manifest what a restore must leave out. `listing` is from after the records
    /// were saved, because a transaction may have continued in a new partition or topic.
    pub(super) async fn mark_torn(
        &self,
        manifest: &mut Manifest,
        listing: &Listing,
    ) -> Result<(), Failure> {
        let is_supported = manifest.feature_level >= Some(Feature::Release0_6.level());
        if !is_supported || self.outage.skipped().contains(UNKNOWN) {
            return Ok(());
        }
        // A transaction with saved records is decided, but may lack the markers that identify it.
        self.wait(manifest, |list| {
            list.hanging.clear();
            list.transactions.retain(|it| it.state == "prepare_commit");
        })
        .await?;

        let saved = BTreeSet::from_iter(manifest.topics.iter().map(|it| it.id));
        let is_relevant = |id| manifest.is_of_whole_cluster() || saved.contains(id);
        let topics = listing.topics.iter().filter(|it| is_relevant(&it.id));
        let partitions = topics.flat_map(|it| (0..it.settings.partitions).map(move |at| (it, at)));
        let reads = partitions.map(|(topic, partition)| async move {
            let read = self.read(topic.name.as_str(), (topic.id, partition));
            ((topic.id, partition), read.await)
        });
        let reads = futures::stream::iter(reads).buffer_unordered(ENDS_AT_ONCE);

        let logs = manifest.logs();
        let ends = BTreeMap::from_iter(logs.map(|(it, log)| ((it.id, log.partition), log.end)));
        let mut torn = Torn::default();
        let mut found = BTreeMap::new();
        let mut is_unsure = false;
        for (at, read) in reads.collect::<Vec<_>>().await {
            match read {
                Ok(Some((committed, compacted_end))) => {
                    torn.add(&committed, ends.get(&at).copied().unwrap_or_default());
                    found.insert(at, (committed, compacted_end));
                }
                Ok(None) => is_unsure = true,
                Err(error) if error.problem_code() == Some(ProblemCode::TopicNotFound) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if is_unsure && found.values().any(|(committed, _)| !committed.is_empty()) {
            self.outage.note(REST.to_owned());
        }

        for topic in &mut manifest.topics {
            for log in &mut topic.logs {
                let Some((committed, compacted_end)) = found.get(&(topic.id, log.partition)) else {
                    continue;
                };
                let (offsets, records) = torn.within(committed, log.end);
                // Without these records, their keys would have no value at all.
                if offsets.first().is_some_and(|it| it.start < *compacted_end) {
                    let rest = Missing::in_partition(&topic.name, log.partition, REST);
                    self.outage.note(rest.to_string());
                } else {
                    log.records = log.records.map(|all| all.saturating_sub(records));
                    log.torn = offsets;
                }
            }
        }
        Ok(())
    }

    /// Returns what a partition has committed during the backup, and how far it is compacted.
    async fn read(
        &self,
        topic: &str,
        at @ (_, partition): (TopicId, u32),
    ) -> Result<Option<(Committed, Offset)>, CallError> {
        let backup = Backup::new(self.outage.client);
        let mut committed = Committed::default();
        let mut from = self.starts.get(&at).copied().unwrap_or_default();
        let mut end = None;
        loop {
            let request = backup.export_transactions(topic, partition, from);
            let Some(page) = self.outage.read(topic, partition, request).await? else {
                return Ok(None);
            };
            page.pieces.iter().for_each(|piece| committed.add(piece));
            from = page.next;
            if from >= *end.get_or_insert(page.end) || from >= page.end {
                return Ok(Some((committed, page.compacted_end)));
            }
        }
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
