//! A Kafka client that routes each request to the right leader or coordinator, and retries it as
//! long as a client library would.

use super::batch::{self, Fetched};
use super::{Connection, is_flexible};
use crate::cluster::await_condition::scaled;
use anyhow::{Context, ensure};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(60);
const BACKOFF: Duration = Duration::from_millis(50);
/// The Kafka error codes on which a request is retried. These are the codes that occur during a
/// failover or a disk fault, and `CONCURRENT_TRANSACTIONS`.
const RETRIABLE: [i16; 11] = [5, 6, 7, 14, 15, 16, 19, 20, 51, 56, 78];

/// The destination of a request.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The leader of a partition.
    Leader(&'a str, i32),
    /// The coordinator of a group.
    Group(&'a str),
    /// The coordinator of a transactional id.
    Transaction(&'a str),
    /// The broker at this address.
    Broker(SocketAddr),
}

/// A client of a whole cluster.
#[derive(Debug)]
pub struct Client {
    /// The brokers discovered so far.
    brokers: VecDeque<SocketAddr>,
    token: Option<String>,
    connections: HashMap<SocketAddr, Connection>,
}

impl Client {
    /// Returns a client that uses `address` as its bootstrap broker.
    pub fn new(address: SocketAddr, token: Option<&str>) -> Self {
        Self {
            brokers: [address].into(),
            token: token.map(str::to_owned),
            connections: HashMap::new(),
        }
    }

    /// Sends a request, and retries it while its error code is retriable. `write` encodes the whole
    /// request body, and `read` decodes the whole response body.
    ///
    /// # Errors
    /// All methods of this type fail if every attempt within a minute fails or returns a retriable
    /// code.
    pub async fn call<T>(
        &mut self,
        target: Target<'_>,
        (api, version): (Api, i16),
        write: impl Fn(&mut Writer) -> &mut Writer,
        read: impl Fn(&mut Reader<'_>) -> Result<(i16, T), Malformed>,
    ) -> anyhow::Result<(i16, T)> {
        let deadline = Instant::now() + scaled(DEADLINE);
        loop {
            let response = match self.find(target).await {
                Ok(address) => self.call_at(address, api, version, &write).await,
                Err(error) => Err(error),
            };
            let failure = match response {
                Ok(response) => match read(&mut Reader::new(&response, is_flexible(api, version)))?
                {
                    (code, _) if RETRIABLE.contains(&code) => anyhow::anyhow!("error code {code}"),
                    outcome => return Ok(outcome),
                },
                Err(error) => error,
            };
            ensure!(
                Instant::now() < deadline,
                "{api:?} to {target:?} kept failing: {failure:#}"
            );
            self.brokers.rotate_left(1);
            tokio::time::sleep(BACKOFF).await;
        }
    }

    async fn call_at(
        &mut self,
        address: SocketAddr,
        api: Api,
        version: i16,
        write: impl FnOnce(&mut Writer) -> &mut Writer,
    ) -> anyhow::Result<Bytes> {
        let mut connection = match (self.connections.remove(&address), &self.token) {
            (Some(connection), _) => connection,
            (None, Some(token)) => Connection::authenticated(address, token).await?,
            (None, None) => Connection::open(address).await?,
        };
        let response = connection.call_any(api, version, write).await?;
        self.connections.insert(address, connection);
        Ok(response)
    }

    /// Returns the address of the broker that `target` refers to. Queries a known broker to find a
    /// current leader or coordinator.
    pub async fn find(&mut self, target: Target<'_>) -> anyhow::Result<SocketAddr> {
        let (key, key_type) = match target {
            Target::Broker(address) => return Ok(address),
            Target::Leader(topic, partition) => return self.leader(topic, partition).await,
            Target::Group(group) => (group, 0),
            Target::Transaction(id) => (id, 1),
        };
        let asked = self.brokers[0];
        let response = self
            .call_at(asked, Api::FindCoordinator, 1, |to| {
                to.string(key).i8(key_type)
            })
            .await?;
        let mut from = Reader::new(&response, false);
        let _throttle_ms = from.i32()?;
        let code = from.i16()?;
        let message = from.nullable_string()?;
        ensure!(!RETRIABLE.contains(&code), "{message:?}");
        // If the coordinator lookup failed with a non-retriable error, return the address of the
        // broker that was just queried. The caller then sends its actual request there, and should
        // get the same error as the response to that request.
        if code == 0 {
            Ok(self.node(&mut from)?.1)
        } else {
            Ok(asked)
        }
    }

    async fn leader(&mut self, topic: &str, partition: i32) -> anyhow::Result<SocketAddr> {
        let asked = self.brokers[0];
        let response = self
            .call_at(asked, Api::Metadata, 4, |to| to.i32(1).string(topic).i8(0))
            .await?;
        let mut from = Reader::new(&response, false);
        let _throttle_ms = from.i32()?;
        let nodes = from.list(|from| Ok((self.node(from)?, from.nullable_string()?).0))?;
        let _skipped = (
            from.nullable_string()?,
            from.i32()?,
            from.i32()?,
            from.i16()?,
            from.string()?,
            from.i8()?,
        );
        let leaders = from.list(|from| {
            let _code = from.i16()?;
            let index = from.i32()?;
            let leader = from.i32()?;
            let _replicas_and_isr = (from.list(Reader::i32)?, from.list(Reader::i32)?);
            Ok((index, leader))
        })?;
        let Some((_, leader)) = leaders
            .into_iter()
            .flatten()
            .find(|(index, _)| *index == partition)
        else {
            return Ok(asked);
        };
        Ok(nodes
            .into_iter()
            .flatten()
            .find(|(id, _)| *id == leader)
            .context("there is no leader")?
            .1)
    }

    fn node(&mut self, from: &mut Reader<'_>) -> Result<(i32, SocketAddr), Malformed> {
        let id = from.i32()?;
        let host = from.string()?;
        let port = from.i32()?;
        let host = if host == "localhost" {
            "127.0.0.1"
        } else {
            host
        };
        let address = format!("{host}:{port}").parse().map_err(|_| Malformed)?;
        if !self.brokers.contains(&address) {
            self.brokers.push_back(address);
        }
        Ok((id, address))
    }

    /// Returns the records that a `read_committed` consumer gets from an offset on, and the last
    /// stable offset.
    pub async fn read_committed(
        &mut self,
        topic: &str,
        partition: i32,
        from: i64,
    ) -> anyhow::Result<(Vec<Fetched>, i64)> {
        let mut all = Vec::new();
        let mut next = from;
        loop {
            let (code, (last_stable, aborted, batches)) = self
                .call(
                    Target::Leader(topic, partition),
                    (Api::Fetch, 4),
                    |to| {
                        to.i32(-1).i32(0).i32(0).i32(8 << 20).i8(1);
                        to.i32(1)
                            .string(topic)
                            .i32(1)
                            .i32(partition)
                            .i64(next)
                            .i32(8 << 20)
                    },
                    |from| {
                        let _throttle_ms = from.i32()?;
                        let () = super::skip_to_first_partition(from)?;
                        let code = from.i16()?;
                        let _high_watermark = from.i64()?;
                        let last_stable = from.i64()?;
                        let aborted = from
                            .list(|from| Ok((from.i64()?, from.i64()?)))?
                            .unwrap_or_default();
                        Ok((
                            code,
                            (
                                last_stable,
                                aborted,
                                Bytes::copy_from_slice(from.bytes()?.unwrap_or_default()),
                            ),
                        ))
                    },
                )
                .await?;
            ensure!(
                code == 0,
                "fetching {topic}/{partition} at {next} failed with code {code}"
            );
            if next >= last_stable {
                return Ok((all, last_stable));
            }
            let (records, end) = committed(batches, aborted)?;
            ensure!(
                end > next,
                "fetching {topic}/{partition} at {next} made no progress"
            );
            all.extend(records.into_iter().filter(|fetched| fetched.offset >= next));
            next = end;
        }
    }

    /// Returns the error code and a group's committed offset, which is −1 if there is none. If
    /// `stable` is true and an open transaction has a pending offset for the partition, the error
    /// code is 88 (`UNSTABLE_OFFSET_COMMIT`).
    pub async fn offset(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        stable: bool,
    ) -> anyhow::Result<(i16, i64)> {
        self.call(
            Target::Group(group),
            (Api::OffsetFetch, 7),
            |to| {
                one_partition(to.string(group), topic, |to| to.i32(partition))
                    .i8(stable.into())
                    .tags()
            },
            |from| {
                let _throttle_ms = from.i32()?;
                first_partition(from, |from| {
                    let offset = from.i64()?;
                    let _epoch = from.i32()?;
                    let _metadata = from.nullable_string()?;
                    Ok((from.i16()?, offset))
                })
            },
        )
        .await
    }
}

/// Decodes `batches` as a `read_committed` consumer does, dropping transaction markers and the
/// batches of aborted transactions. `aborted` is the fetch response's list of aborted transactions,
/// each as a producer id and a first offset.
fn committed(
    mut batches: Bytes,
    mut aborted: Vec<(i64, i64)>,
) -> anyhow::Result<(Vec<Fetched>, i64)> {
    let mut all = Vec::new();
    let mut end = -1;
    let mut aborting = BTreeSet::new();
    while !batches.is_empty() {
        let length = usize::try_from(Reader::new(&batches[8..], false).i32()?)?;
        let batch = batches.split_to(12 + length);
        let attributes = batch[22];
        let producer = Reader::new(&batch[43..], false).i64()?;
        let records;
        (records, end) = batch::decode(batch)?;
        aborting.extend(
            aborted
                .extract_if(.., |(_, first)| *first < end)
                .map(|(id, _)| id),
        );
        if attributes & batch::CONTROL != 0 {
            if records
                .iter()
                .any(|marker| marker.record.key.as_deref() == Some(&[0; 4]))
            {
                aborting.remove(&producer);
            }
        } else if attributes & batch::TRANSACTIONAL == 0 || !aborting.contains(&producer) {
            all.extend(records);
        }
    }
    Ok((all, end))
}

/// Writes the topic list of a Kafka request, with one topic that has one partition. `write` writes
/// the partition's fields.
pub fn one_partition<'a>(
    to: &'a mut Writer,
    topic: &str,
    write: impl Fn(&mut Writer) -> &mut Writer,
) -> &'a mut Writer {
    to.list(&[topic], |to, topic| {
        _ = to.string(topic).list(&[()], |to, ()| _ = write(to)).tags()
    })
}

/// Reads a list of topics with their partitions, and returns the result for the first partition.
///
/// # Errors
/// The list is malformed or empty.
pub fn first_partition<T>(
    from: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<T, Malformed> {
    let topics = from.list(|from| {
        let _name = from.string()?;
        let partitions = from.list(|from| Ok((from.i32()?, read(from)?, from.tags()?).1))?;
        from.tags().map(|()| partitions)
    })?;
    topics
        .into_iter()
        .flatten()
        .flatten()
        .flatten()
        .next()
        .ok_or(Malformed)
}
