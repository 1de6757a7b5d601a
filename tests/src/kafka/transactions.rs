//! A transactional Kafka producer for tests. It retries after the errors that a Kafka client
//! library would retry, and returns every other error code to the test.

use super::batch::{self, Producer, Record};
use super::client::{Client, Target, first_partition, one_partition};
use anyhow::ensure;
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader};
use std::collections::HashMap;
use std::net::SocketAddr;

/// A version of Kafka's transaction protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Version {
    /// The producer explicitly adds partitions and groups to a transaction, and keeps its epoch
    /// from one transaction to the next.
    One,
    /// A write implicitly adds its partition or group to the transaction. Each transaction has its
    /// own producer epoch.
    Two,
}

/// An offset to commit in a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Commit<'a> {
    pub group: &'a str,
    /// The group member's id and generation. If they are given, the coordinator uses them to reject
    /// a commit from an outdated member.
    pub member: Option<(&'a str, i32)>,
    pub topic: &'a str,
    pub partition: i32,
    /// The next offset to read.
    pub next: i64,
    /// The metadata stored with the offset.
    pub metadata: &'a str,
}

/// One producer. A transaction begins with its first write.
#[derive(Debug)]
pub struct Transactor {
    /// The underlying client, which can also send other requests, such as
    /// [`Client::read_committed`].
    pub client: Client,
    /// The transactional id.
    pub id: String,
    /// The producer id and epoch. Both are −1 before [`Transactor::start`].
    pub producer: (i64, i16),
    /// The version of the transaction protocol in use.
    pub version: Version,
    sequences: HashMap<(String, i32), i32>,
}

impl Transactor {
    /// Returns a producer that has not sent InitProducerId yet.
    pub fn new(client: Client, id: &str, version: Version) -> Self {
        Self {
            client,
            id: id.to_owned(),
            producer: (-1, -1),
            version,
            sequences: HashMap::new(),
        }
    }

    /// Starts a producer that has no token and a transaction timeout of 15 minutes.
    ///
    /// # Errors
    /// All methods of this type fail in the same cases as [`Client::call`]. This one also fails if
    /// the broker rejects the request.
    pub async fn init(address: SocketAddr, id: &str, version: Version) -> anyhow::Result<Self> {
        let mut producer = Self::new(Client::new(address, None), id, version);
        let code = producer.start(900_000).await?;
        ensure!(code == 0, "InitProducerId failed with code {code}");
        Ok(producer)
    }

    /// Sends InitProducerId with the current producer id and epoch, and returns the error code.
    pub async fn start(&mut self, timeout_ms: i32) -> anyhow::Result<i16> {
        let id = self.id.as_str();
        let (producer, epoch) = self.producer;
        let response = self.client.call(
            Target::Transaction(id),
            (Api::InitProducerId, 5),
            |to| {
                to.string(id)
                    .i32(timeout_ms)
                    .i64(producer)
                    .i16(epoch)
                    .tags()
            },
            |from| Ok((code(from)?, (from.i64()?, from.i16()?))),
        );
        let response = response.await?;
        Ok(self.adopt(response))
    }

    fn adopt(&mut self, (code, producer): (i16, (i64, i16))) -> i16 {
        if code == 0 && producer != self.producer {
            self.producer = producer;
            self.sequences.clear();
        }
        code
    }

    /// Sends AddPartitionsToTxn, and returns the error code.
    pub async fn add_partition(&mut self, topic: &str, partition: i32) -> anyhow::Result<i16> {
        let id = self.id.as_str();
        let (producer, epoch) = self.producer;
        let response = self.client.call(
            Target::Transaction(id),
            (Api::AddPartitionsToTxn, 3),
            |to| {
                one_partition(to.string(id).i64(producer).i16(epoch), topic, |to| {
                    to.i32(partition)
                })
                .tags()
            },
            partition_code,
        );
        Ok(response.await?.0)
    }

    /// Sends AddOffsetsToTxn, and returns the error code.
    pub async fn add_group(&mut self, group: &str) -> anyhow::Result<i16> {
        let id = self.id.as_str();
        let (producer, epoch) = self.producer;
        let response = self.client.call(
            Target::Transaction(id),
            (Api::AddOffsetsToTxn, 4),
            |to| to.string(id).i64(producer).i16(epoch).string(group).tags(),
            |from| Ok((code(from)?, ())),
        );
        Ok(response.await?.0)
    }

    /// Writes one batch in the transaction, and returns the error code and base offset.
    pub async fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        records: &[Record],
    ) -> anyhow::Result<(i16, i64)> {
        let added = if self.version == Version::One {
            self.add_partition(topic, partition).await?
        } else {
            0
        };
        if added != 0 {
            return Ok((added, -1));
        }
        let produced = self
            .send_batch(
                topic,
                partition,
                &self.next_batch(topic, partition, records),
            )
            .await?;
        if produced.0 == 0 {
            *self
                .sequences
                .entry((topic.to_owned(), partition))
                .or_default() += i32::try_from(records.len())?;
        }
        Ok(produced)
    }

    /// Returns the batch that [`Transactor::produce`] would send now.
    pub fn next_batch(&self, topic: &str, partition: i32, records: &[Record]) -> Bytes {
        let sequence = self
            .sequences
            .get(&(topic.to_owned(), partition))
            .copied()
            .unwrap_or_default();
        batch::encode_in_transaction(
            records,
            Producer {
                id: self.producer.0,
                epoch: self.producer.1,
                sequence,
            },
        )
    }

    /// Sends a Produce request without first adding the partition to the transaction, and returns
    /// the error code and base offset.
    pub async fn send_batch(
        &mut self,
        topic: &str,
        partition: i32,
        batch: &Bytes,
    ) -> anyhow::Result<(i16, i64)> {
        let id = self.id.as_str();
        let batch = std::slice::from_ref(batch);
        let response = self.client.call(
            Target::Leader(topic, partition),
            (
                Api::Produce,
                if self.version == Version::One { 11 } else { 12 },
            ),
            |to| {
                one_partition(to.string(id).i16(-1).i32(30_000), topic, |to| {
                    to.i32(partition).bytes(batch).tags()
                })
                .tags()
            },
            |from| {
                first_partition(from, |from| {
                    let produced = (from.i16()?, from.i64()?);
                    let _skipped = (
                        from.i64()?,
                        from.i64()?,
                        from.list(Reader::i32)?,
                        from.nullable_string()?,
                    );
                    Ok(produced)
                })
            },
        );
        response.await
    }

    /// Commits an offset in the transaction without being a member of the group, and returns the
    /// error code.
    pub async fn commit_offset(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        next: i64,
    ) -> anyhow::Result<i16> {
        self.commit_with(Commit {
            group,
            topic,
            partition,
            next,
            ..Commit::default()
        })
        .await
    }

    /// Commits an offset in the transaction, and returns the error code.
    pub async fn commit_with(&mut self, commit: Commit<'_>) -> anyhow::Result<i16> {
        let added = if self.version == Version::One {
            self.add_group(commit.group).await?
        } else {
            0
        };
        if added == 0 {
            self.send_offset(commit).await
        } else {
            Ok(added)
        }
    }

    /// Sends a TxnOffsetCommit request without first adding the group to the transaction, and
    /// returns the error code.
    pub async fn send_offset(&mut self, commit: Commit<'_>) -> anyhow::Result<i16> {
        let id = self.id.as_str();
        let (producer, epoch) = self.producer;
        let Commit {
            group,
            member,
            topic,
            partition,
            next,
            metadata,
        } = commit;
        let (member, generation) = member.unwrap_or(("", -1));
        let response = self.client.call(
            Target::Group(group),
            (
                Api::TxnOffsetCommit,
                if self.version == Version::One { 4 } else { 5 },
            ),
            |to| {
                to.string(id)
                    .string(group)
                    .i64(producer)
                    .i16(epoch)
                    .i32(generation)
                    .string(member)
                    .nullable_string(None);
                one_partition(to, topic, |to| {
                    to.i32(partition).i64(next).i32(-1).string(metadata).tags()
                })
                .tags()
            },
            partition_code,
        );
        Ok(response.await?.0)
    }

    /// Sends EndTxn, and returns the error code.
    pub async fn end(&mut self, commits: bool) -> anyhow::Result<i16> {
        let id = self.id.as_str();
        let (producer, epoch) = self.producer;
        let is_first = self.version == Version::One;
        let response = self.client.call(
            Target::Transaction(id),
            (Api::EndTxn, if is_first { 4 } else { 5 }),
            |to| {
                to.string(id)
                    .i64(producer)
                    .i16(epoch)
                    .i8(commits.into())
                    .tags()
            },
            |from| {
                Ok((
                    code(from)?,
                    if is_first {
                        (producer, epoch)
                    } else {
                        (from.i64()?, from.i16()?)
                    },
                ))
            },
        );
        let response = response.await?;
        Ok(self.adopt(response))
    }

    /// Commits the transaction and waits until all of its markers are written. Fails if the broker
    /// rejects the commit.
    pub async fn commit(&mut self) -> anyhow::Result<()> {
        self.complete(true).await
    }

    /// Aborts the transaction and waits until all of its markers are written. Fails if the broker
    /// rejects the abort.
    pub async fn abort(&mut self) -> anyhow::Result<()> {
        self.complete(false).await
    }

    async fn complete(&mut self, commits: bool) -> anyhow::Result<()> {
        let code = self.end(commits).await?;
        ensure!(code == 0, "EndTxn failed with code {code}");
        self.await_state(if commits {
            "CompleteCommit"
        } else {
            "CompleteAbort"
        })
        .await
    }

    /// Waits until DescribeTransactions reports that the transaction is in `state`.
    pub async fn await_state(&mut self, state: &str) -> anyhow::Result<()> {
        const CONCURRENT_TRANSACTIONS: i16 = 51;
        let id = self.id.as_str();
        let response = self.client.call(
            Target::Transaction(id),
            (Api::DescribeTransactions, 0),
            |to| to.list(&[id], |to, id| _ = to.string(id)).tags(),
            |from| {
                // The response has a list of transaction states with exactly one element, because
                // the request names one id.
                let _throttle_ms = from.i32()?;
                let _length = from.i8()?;
                let code = from.i16()?;
                let _id = from.string()?;
                Ok((
                    if code == 0 && from.string()? != state {
                        CONCURRENT_TRANSACTIONS
                    } else {
                        code
                    },
                    (),
                ))
            },
        );
        let (code, ()) = response.await?;
        ensure!(code == 0, "DescribeTransactions failed with code {code}");
        Ok(())
    }
}

/// Reads the throttle time and the error code.
fn code(from: &mut Reader<'_>) -> Result<i16, Malformed> {
    from.i32().and_then(|_| from.i16())
}

fn partition_code(from: &mut Reader<'_>) -> Result<(i16, ()), Malformed> {
    let _throttle_ms = from.i32()?;
    first_partition(from, |from| Ok((from.i16()?, ())))
}
