//! One transactional producer, whose transaction stays open during other operations.

use super::caller::NO_BODY;
use super::lost_jobs::Undecided;
use super::operation::{Ending, Protocol};
use super::record::{Expected, Sample, Visibility};
use super::run::{Run, TOPICS};
use anyhow::{Result, ensure};
use pubsub_tests::kafka::request::Request;
use pubsub_tests::kafka::transactions::{Commit, Transactor, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The Kafka error codes that a fenced producer gets: `INVALID_PRODUCER_EPOCH` and
/// `PRODUCER_FENCED`.
const FENCED: [i16; 2] = [47, 90];
/// The longest timeout that brokers allow.
const TIMEOUT_MS: i32 = 900_000;

/// The transactional producer, with the partitions and consumer offsets in its open transaction. A
/// partition is identified by its topic's index and its own index.
#[derive(Default)]
pub(super) struct Transaction {
    producer: Option<(Transactor, Version)>,
    is_open: bool,
    partitions: BTreeSet<(usize, usize)>,
    /// The consumer group offsets that are pending in this transaction. An offset is removed from
    /// this map when a later commit outside the transaction replaces it.
    pub(super) offsets: BTreeMap<(usize, usize), (usize, String)>,
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }
}

impl Run {
    fn transactional_id(&self) -> String {
        format!("{}-writer", self.group)
    }

    async fn start_producer(&self, version: Version) -> Result<(Transactor, Version)> {
        let client = self.caller.kafka_client(self.via);
        let mut producer = Transactor::new(client, &self.transactional_id(), version);
        let code = producer.start(TIMEOUT_MS).await?;
        ensure!(code == 0, "InitProducerId returned error code {code}");
        Ok((producer, version))
    }

    /// A new coordinator takes a transaction's age from the wall clock. If that was wrong by more
    /// than the timeout, it may have aborted the transaction at a time that the model does not know.
    fn check_code(&self, request: &str, code: i16) -> Result<()> {
        let may_expire = self.caller.faults.largest_clock_jump_ms() >= i64::from(TIMEOUT_MS);
        ensure!(!(may_expire && FENCED.contains(&code)), Undecided);
        ensure!(code == 0, "{request} returned error code {code}");
        Ok(())
    }

    /// Writes records in the transaction. Also commits a consumer group offset in the transaction,
    /// unless `pick` is a multiple of 3. `pick` is an arbitrary number that selects the partitions
    /// and the offset.
    pub(super) async fn transact(
        &mut self,
        topic: usize,
        version: Version,
        samples: &[Sample],
        pick: usize,
    ) -> Result<()> {
        let (mut producer, version) = match self.transaction.producer.take() {
            Some(running) if self.transaction.is_open || running.1 == version => running,
            _ => self.start_producer(version).await?,
        };
        let name = self.topics[topic].name.clone();
        let records: Vec<_> = samples
            .iter()
            .map(|sample| self.sample(*sample).over(Protocol::Kafka))
            .collect();
        for partition in 0..self.topics[topic].partitions.len() {
            let batch = records
                .iter()
                .filter(|record| self.topics[topic].partition_for(record, pick) == partition);
            let batch: Vec<_> = batch
                .map(|record| Expected {
                    visibility: Visibility::Open,
                    ..record.clone()
                })
                .collect();
            if batch.is_empty() {
                continue;
            }
            let sent: Vec<_> = batch.iter().map(|record| record.kafka.clone()).collect();
            let (code, offset) = producer
                .produce(&name, partition.try_into()?, &sent)
                .await?;
            self.check_code("Produce in a transaction", code)?;
            self.append_batch(topic, (partition, offset.try_into()?), batch)?;
            self.transaction.partitions.insert((topic, partition));
        }
        if let Some((partition, offset)) = self.topics[topic]
            .pick(pick)
            .filter(|_| !pick.is_multiple_of(3))
        {
            let Request {
                group,
                partition: index,
                offset: next,
                metadata,
                ..
            } = self.commit_request(topic, (partition, offset))?;
            let commit = Commit {
                group: &group,
                member: None,
                topic: &name,
                partition: index,
                next,
                metadata: &metadata,
            };
            let code = producer.commit_with(commit).await?;
            self.check_code("TxnOffsetCommit", code)?;
            self.transaction
                .offsets
                .insert((topic, partition), (offset + 1, metadata));
        }
        self.transaction.producer = Some((producer, version));
        self.transaction.is_open = true;
        Ok(())
    }

    pub(super) async fn end_transaction(&mut self, ending: Ending) -> Result<()> {
        let Transaction {
            producer: Some((mut producer, version)),
            is_open: true,
            partitions,
            offsets,
        } = std::mem::take(&mut self.transaction)
        else {
            return Ok(());
        };
        match ending {
            Ending::Commit => {
                self.check_code("EndTxn", producer.end(true).await?)?;
                producer.await_state("CompleteCommit").await?;
            }
            Ending::Abort => {
                self.check_code("EndTxn", producer.end(false).await?)?;
                producer.await_state("CompleteAbort").await?;
            }
            Ending::Evict => {
                let operation = format!("POST /admin/transactions/{}/abort", producer.id);
                self.caller.call(self.via, &operation, NO_BODY).await?;
                (producer, _) = self.start_producer(version).await?;
            }
            Ending::Replace => {
                let (successor, _) = self.start_producer(version).await?;
                let code = std::mem::replace(&mut producer, successor)
                    .end(true)
                    .await?;
                ensure!(
                    FENCED.contains(&code),
                    "a replaced producer's commit returned error code {code}"
                );
            }
        }
        self.transaction.producer = Some((producer, version));
        let commits = ending == Ending::Commit;
        self.reach(
            "a transaction commits records and an offset",
            commits && !partitions.is_empty() && !offsets.is_empty(),
        );
        self.reach(
            "a transaction with an offset is aborted",
            !commits && !offsets.is_empty(),
        );
        for (topic, partition) in partitions {
            self.add_marker(
                topic,
                partition,
                if commits {
                    Visibility::Visible
                } else {
                    Visibility::Hidden
                },
            )
            .await?;
        }
        for ((topic, partition), next) in offsets {
            self.topics[topic]
                .commits
                .extend(commits.then_some((partition, next)));
        }
        for topic in 0..TOPICS {
            self.check_commits(topic).await?;
        }
        Ok(())
    }

    async fn add_marker(
        &mut self,
        topic: usize,
        partition: usize,
        outcome: Visibility,
    ) -> Result<()> {
        let log = &mut self.topics[topic].partitions[partition];
        let from = log.visible_end();
        let end = log.records.len() + 1;
        for record in log
            .records
            .iter_mut()
            .filter(|record| record.visibility == Visibility::Open)
        {
            record.visibility = outcome;
        }
        self.topics[topic].append(partition, Expected::marker());
        let found = self.kafka_end(topic, partition).await?;
        ensure!(
            found == end,
            "with its marker, {}/{partition} ends at {found}, not {end}",
            self.topics[topic].name
        );
        self.read_first_time(topic, (partition, from)).await
    }

    pub(super) async fn commit_if_open_in(&mut self, topic: usize, partition: usize) -> Result<()> {
        match self.transaction.partitions.contains(&(topic, partition)) {
            true => self.end_transaction(Ending::Commit).await,
            false => Ok(()),
        }
    }

    /// Commits the open transaction after the topics in `topics` were deleted and recreated. The
    /// commit must not affect the recreated topics. Unless the producer `continues` its sequences
    /// in them, it is discarded.
    pub(super) async fn commit_without(&mut self, topics: &[usize], continues: bool) -> Result<()> {
        self.transaction
            .partitions
            .retain(|(topic, _)| !topics.contains(topic));
        self.transaction
            .offsets
            .retain(|(topic, _), _| !topics.contains(topic));
        self.end_transaction(Ending::Commit).await?;
        self.transaction.producer.take_if(|_| !continues);
        self.reach(
            "a producer outlives its topic",
            self.transaction.producer.is_some(),
        );
        Ok(())
    }
}
