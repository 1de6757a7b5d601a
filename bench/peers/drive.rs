//! Runs one benchmark workload against one of the compared systems. Each connection sends a new
//! request as soon as it receives a response.

use super::figures::{Outcome, Seen};
use super::http::{Http1, Http2};
use super::kafka::{self, Kafka, Records};
use super::load::{Protocol, Shape};
use super::nats::Nats;
use super::target::{Route, Target};
use super::values::{self, Numbered};
use super::wire::Wire;
use super::{client, socket};
use anyhow::{Context, bail, ensure};
use futures::future::try_join_all;
use pubsub_core::record::{Compression, ValueKind};
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const BYTES: &str = "application/octet-stream";

/// An open connection with its encoded requests.
pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
    pub(crate) wire: Box<dyn Wire>,
    /// The most records that may be in flight.
    pub(crate) in_flight: u32,
}

/// The settings from which one connection's requests are encoded.
struct Publisher<'a> {
    target: &'a Target,
    shape: Shape,
    /// The size of a record's value, in bytes.
    bytes: usize,
    number: u32,
    route: &'a Route,
    /// The number of records that this connection keeps in flight.
    in_flight: u32,
}

/// Returns one number for each connection that the workload opens: how many records that connection
/// keeps in flight.
fn connections(shape: Shape, protocol: Protocol, leaders: u32) -> Vec<u32> {
    match (shape, protocol) {
        // In a real application, all publishers share one Kafka producer, which has one connection
        // to each leader. Divide the records in flight among those connections.
        (Shape::Single(records) | Shape::Spread(records), Protocol::Kafka) => (0..leaders)
            .map(|index| (records + index) / leaders)
            .filter(|share| *share > 0)
            .collect(),
        (Shape::Single(publishers), _) => vec![1; publishers as usize],
        (Shape::Streams, _) => vec![64; 4],
        (Shape::Batches(records) | Shape::Incompressible(records), Protocol::Http) => {
            vec![records; 20]
        }
        (Shape::Batches(records) | Shape::Incompressible(records), _) => vec![5 * records; 4],
        (Shape::Spread(records), _) => vec![records],
    }
}

impl Publisher<'_> {
    fn values(&self, count: u32) -> Vec<Vec<u8>> {
        let value = match self.shape {
            Shape::Single(_) | Shape::Streams | Shape::Batches(_) => values::events,
            Shape::Incompressible(_) | Shape::Spread(_) => values::random,
        };
        (0..count)
            .map(|record| value(self.bytes, self.number * 10_000 + record))
            .collect()
    }

    /// Returns the partitions to publish to, all on this connection's broker. The list is rotated
    /// so that each connection starts at a different partition, as independent publishers would.
    fn partitions(&self) -> Vec<u32> {
        let mut partitions = self.route.partitions.clone();
        partitions.rotate_left(self.number as usize * 7 % self.route.partitions.len());
        partitions
    }

    fn wire(&self) -> anyhow::Result<Box<dyn Wire>> {
        match self.target.protocol {
            Protocol::Http => self.http(),
            Protocol::Kafka => Ok(Box::new(Kafka::new(
                &self.target.topic,
                self.partitions(),
                self.records(),
            ))),
            Protocol::Nats => Ok(Box::new(Nats::new(self.values(1).remove(0)))),
        }
    }

    fn records(&self) -> Records {
        match self.shape {
            Shape::Batches(records) => {
                Records::Batch(kafka::batch(&self.values(records), true), records)
            }
            Shape::Incompressible(records) => {
                Records::Batch(kafka::batch(&self.values(records), false), records)
            }
            Shape::Single(_) | Shape::Streams | Shape::Spread(_) => {
                let values = self.values(self.in_flight);
                let most = values.len().div_ceil(self.route.partitions.len());
                Records::Waiting(
                    (1..=most)
                        .map(|count| kafka::batch(&values[..count], false))
                        .collect(),
                )
            }
        }
    }

    fn http(&self) -> anyhow::Result<Box<dyn Wire>> {
        let publish = format!("/topics/{}/publish", self.target.topic);
        let paths: Vec<String> = self
            .partitions()
            .iter()
            .map(|it| format!("{publish}?partition={it}"))
            .collect();
        let batch = |records| client::batch(&self.values(records), ValueKind::Bytes);
        Ok(match self.shape {
            Shape::Single(_) => Box::new(Http1::new(&paths, BYTES, self.values(1), 1)),
            Shape::Streams => Box::new(Http2::new(&publish, BYTES, &self.values(1)[0])),
            Shape::Batches(records) => {
                let batch = batch(records)?
                    .compressed(Compression::Lz4)
                    .context("the batch does not compress")?;
                Box::new(Http1::new(
                    &paths,
                    BATCH_MEDIA_TYPE,
                    vec![batch.bytes().to_vec()],
                    records,
                ))
            }
            Shape::Incompressible(records) => Box::new(Http1::new(
                &paths,
                BATCH_MEDIA_TYPE,
                vec![batch(records)?.bytes().to_vec()],
                records,
            )),
            Shape::Spread(records) => {
                let values = Numbered::new(self.bytes);
                let bodies = (0..32).map(|body| keyed(&values, body * records, records));
                Box::new(Http1::new(
                    &[publish],
                    "application/json",
                    bodies.collect(),
                    records,
                ))
            }
        })
    }
}

/// Returns a JSON body whose records have different keys, so that the broker spreads the records
/// over the partitions.
fn keyed(values: &Numbered, first: u32, records: u32) -> Vec<u8> {
    let record = |key: u32| {
        [
            format!("{{\"key\":\"{key:08}\",\"value\":").as_bytes(),
            &values.value(key.into()),
            b"}",
        ]
        .concat()
    };
    let records: Vec<Vec<u8>> = (first..first + records).map(record).collect();
    [&b"{\"records\":["[..], &records.join(&b','), b"]}"].concat()
}

/// Opens the connections of a workload, and encodes their requests.
pub(crate) async fn connect(
    target: &Target,
    shape: Shape,
    bytes: usize,
) -> anyhow::Result<Vec<Connection>> {
    let shares = connections(shape, target.protocol, u32::try_from(target.routes.len())?);
    let open = async |((number, in_flight), route): ((u32, u32), &Route)| {
        let wire = Publisher {
            target,
            shape,
            bytes,
            number,
            route,
            in_flight,
        }
        .wire()?;
        let stream = socket::connect(&route.address).await?;
        Ok(Connection {
            stream,
            wire,
            in_flight,
        })
    };
    try_join_all(
        (0..)
            .zip(shares)
            .zip(target.routes.iter().cycle())
            .map(open),
    )
    .await
}

/// Publishes values of size `bytes` to `target` for the duration `time`.
///
/// # Errors
/// Fails if a request is rejected.
pub(crate) async fn run(
    target: &Target,
    shape: Shape,
    bytes: usize,
    time: Duration,
) -> anyhow::Result<Outcome> {
    let connections = connect(target, shape, bytes).await?;
    // Imitate a Kafka producer, which waits briefly before it sends so that it can batch more
    // records (`linger.ms`). Kafka's default is 5 ms, but this benchmark uses a shorter wait.
    // A lone publisher has nothing to batch, so for it the wait would only add latency.
    let lingers = matches!(
        (shape, target.protocol),
        (Shape::Single(2..), Protocol::Kafka)
    );
    let linger = lingers.then_some(Duration::from_micros(500));
    let begun = Instant::now();
    let work = connections
        .into_iter()
        .map(|connection| drive(connection, linger, begun + time));
    let seen = try_join_all(work).await?;
    Ok(Outcome::of(seen, begun.elapsed()))
}

async fn drive(
    connection: Connection,
    linger: Option<Duration>,
    until: Instant,
) -> anyhow::Result<Seen> {
    let Connection {
        mut stream,
        mut wire,
        in_flight: mut idle,
    } = connection;
    let mut number = 0;
    let mut seen = Seen::default();
    let mut waiting: HashMap<u32, (Instant, u32)> = HashMap::new();
    let mut input = Vec::with_capacity(64 << 10);
    let mut out = Vec::new();
    loop {
        if let Some(linger) = linger {
            tokio::time::sleep(linger).await;
        }
        let now = Instant::now();
        let publishes = now < until;
        loop {
            let records = wire.request(number, if publishes { idle } else { 0 }, &mut out);
            if records == 0 {
                break;
            }
            waiting.insert(number, (now, records));
            idle -= records;
            number += 1;
        }
        stream.write_all(&out).await?;
        out.clear();
        if waiting.is_empty() && !publishes {
            return Ok(seen);
        }
        if stream.read_buf(&mut input).await? == 0 {
            bail!(
                "the server closed the connection after {} records",
                seen.records
            );
        }
        let mut taken = 0;
        while let Some(answer) = wire.answer(&input[taken..])? {
            taken += answer.bytes;
            let Some(number) = answer.number else {
                continue;
            };
            let (since, records) = waiting.remove(&number).context("an answer to nothing")?;
            seen.add(records.into(), since);
            idle += records;
        }
        input.drain(..taken);
        ensure!(input.len() < 16 << 20, "an answer without an end");
    }
}
