//! Defines the benchmark's workloads, and which systems each workload runs against.

use super::server::Kind;

/// The names of the loads that key ratios refer to.
pub(crate) const BULK: &str = "incompressible batches of 200, 1 KiB";
pub(crate) const LATENCY: &str = "publish-to-consume latency at 1,000/s, 100 B";
pub(crate) const MIXED: &str = "mixed load at 1,000/s, 100 B";
pub(crate) const PUBLISHERS: &str = "64 single publishers, 100 B";
pub(crate) const STREAMS: &str = "256 single records in flight, 100 B";
/// The records in a batch of a bulk publisher, and the size of their values.
pub(crate) const BULK_BATCH: u32 = 200;
pub(crate) const BULK_BYTES: usize = 1_024;
/// The rates of a sweep, in records per second.
const SWEEP_RATES: [u32; 7] = [250, 500, 1_000, 2_000, 4_000, 8_000, 16_000];

/// One workload.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// The workload's name in the result tables.
    pub(crate) name: String,
    pub(crate) work: Work,
    /// The size of a record's value, in bytes.
    pub(crate) bytes: usize,
    /// The partition counts to measure. All of them are measured within each round, so that their
    /// results are comparable.
    pub(crate) partitions: &'static [u32],
    pub(crate) via: Via,
    /// The protocol that is used with Pubsub.
    protocol: Protocol,
    peers: Peers,
}

/// The systems besides Pubsub that a load runs against, if it applies to them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Peers {
    All,
    Only(Kind),
    None,
}

/// What the clients do.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// Publish as fast as the system acknowledges.
    Publish(Shape),
    /// Publish this many records per second, and measure how long they take to reach a waiting
    /// consumer.
    Latency(u32),
    /// Like `Latency`, beside a bulk publisher on another topic of the same leader.
    Mixed(u32),
    /// `Latency` at one rate after another.
    Sweep,
    /// Read records that were published before.
    CatchUp(Backlog),
    /// Run Kafka's performance tool.
    Tool,
    /// This many producers of Kafka's Java client commit one transaction after another.
    Transactions(u32),
}

/// How records are published.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// This many publishers, each of which waits for its record to be acknowledged.
    Single(u32),
    /// One record per request, with 64 requests in flight on each of four connections.
    Streams,
    /// Twenty batches of this many records in flight, compressed with LZ4 where the protocol
    /// supports that.
    Batches(u32),
    /// Like `Batches`, but with random bytes and no compression.
    Incompressible(u32),
    /// One publisher that spreads this many records over the partitions, and waits for all of them.
    Spread(u32),
}

/// The records that are published in advance for a `Work::CatchUp` workload to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    /// Records in each partition; a multiple of `batch`.
    pub(crate) records: u64,
    /// Records in each published batch.
    pub(crate) batch: u64,
    /// Whether HTTP readers request record batches instead of JSON.
    pub(crate) binary: bool,
}

/// The broker that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    Leader,
    Follower,
    /// The topic has two replicas, and clients use the third broker.
    NoReplica,
}

/// A client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Kafka,
    Nats,
}

/// Returns the name of a load's variant that uses the Kafka protocol.
pub(crate) fn in_kafka_protocol(name: &str) -> String {
    format!("{name}, Kafka protocol")
}

/// Returns the name of a mixed load's step without the bulk publisher.
pub(crate) fn alone(name: &str) -> String {
    format!("{name}, alone")
}

impl Load {
    pub(crate) fn new(name: &str, work: Work, bytes: usize) -> Self {
        let name = name.to_owned();
        Self {
            name,
            work,
            bytes,
            partitions: &[1],
            via: Via::Leader,
            protocol: Protocol::Http,
            peers: Peers::All,
        }
    }

    pub(crate) fn against(self, peers: Peers) -> Self {
        Self { peers, ..self }
    }

    pub(crate) fn over(self, partitions: &'static [u32]) -> Self {
        Self { partitions, ..self }
    }

    /// Returns two variants of this workload: one that uses HTTP, and one that uses the Kafka
    /// protocol.
    pub(crate) fn in_both_protocols(self) -> [Self; 2] {
        let name = in_kafka_protocol(&self.name);
        [
            self.clone(),
            Self {
                name,
                protocol: Protocol::Kafka,
                ..self
            },
        ]
    }

    /// Returns all workloads, in the order in which they appear in the result tables.
    pub(crate) fn all() -> Vec<Self> {
        let tool = |name, bytes| Self {
            protocol: Protocol::Kafka,
            ..Self::new(name, Work::Tool, bytes)
        };
        let latency = Self::new(LATENCY, Work::Latency(1_000), 100);
        let mixed = Self::new(MIXED, Work::Mixed(1_000), 100).against(Peers::None);
        let mut all = Self::publishes();
        all.extend(latency.in_both_protocols());
        all.extend(mixed.in_both_protocols());
        all.extend(Self::reads());
        all.push(tool("Kafka's performance tool, 100 B", 100));
        all.push(tool("Kafka's performance tool, 1 KiB", 1_024));
        // The load with many producers runs first, because it warms Kafka up faster.
        for (producers, count) in [("8 producers", 8), ("1 producer", 1)] {
            let name = format!("transactions of 100 records, {producers}, 100 B");
            let load = Self::new(&name, Work::Transactions(count), 100).over(&[6]);
            all.push(Self {
                protocol: Protocol::Kafka,
                ..load
            });
        }
        all
    }

    fn publishes() -> Vec<Self> {
        let load = |name, shape, bytes| Self::new(name, Work::Publish(shape), bytes);
        let forwarded = load(
            "64 single publishers, not to the leader",
            Shape::Single(64),
            100,
        );
        let mut all = vec![
            load("1 single publisher, 100 B", Shape::Single(1), 100),
            load("64 single publishers, 1 KiB", Shape::Single(64), 1_024),
            Self {
                via: Via::Follower,
                ..forwarded
            },
            load(STREAMS, Shape::Streams, 100),
            load("batches of 200, 1 KiB", Shape::Batches(200), 1_024),
        ];
        let both = [
            load(PUBLISHERS, Shape::Single(64), 100).over(&[1, 100]),
            load("batches of 1,000, 100 B", Shape::Batches(1_000), 100).over(&[1, 100]),
            load(
                "incompressible batches of 1,000, 100 B",
                Shape::Incompressible(1_000),
                100,
            ),
            load(BULK, Shape::Incompressible(BULK_BATCH), BULK_BYTES),
            load(
                "incompressible batches of 1 MB, 1 kB",
                Shape::Incompressible(1_000),
                1_000,
            )
            .over(&[100]),
            load("100 records a request, 1 kB", Shape::Spread(100), 1_000).over(&[100]),
        ];
        all.extend(both.into_iter().flat_map(Self::in_both_protocols));
        all
    }

    /// Returns the catch-up read loads. Each backlog is larger than the brokers' cache of recent
    /// batches.
    fn reads() -> Vec<Self> {
        let load = |name, backlog, bytes| Self::new(name, Work::CatchUp(backlog), bytes);
        let remote = |load: &Self| Self {
            name: format!("{}, broker without a replica", load.name),
            via: Via::NoReplica,
            ..load.clone()
        };
        let backlog = |records, batch, binary| Backlog {
            records,
            batch,
            binary,
        };
        let json = load("catch-up read, 100 B", backlog(200_000, 1_000, false), 100);
        let binary = load(
            "catch-up read of whole batches, 1 KiB",
            backlog(50_000, 200, true),
            1_024,
        );
        let small = load(
            "catch-up read of small batches, 200 B",
            backlog(1_000, 10, false),
            200,
        )
        .over(&[100]);
        let remote = [remote(&json), remote(&binary)];
        [json, binary, small]
            .into_iter()
            .flat_map(Self::in_both_protocols)
            .chain(remote)
            .collect()
    }

    /// Returns a load with this many publishers, each of which waits for an acknowledgement before
    /// it sends the next record.
    pub(crate) fn of(publishers: u32) -> Self {
        Self::new(
            "single publishers, 100 B",
            Work::Publish(Shape::Single(publishers)),
            100,
        )
    }

    /// Returns the loads that one round measures on a topic, in their order.
    pub(crate) fn steps(&self) -> Vec<Self> {
        let latency = |name, rate| Self {
            name,
            work: Work::Latency(rate),
            ..self.clone()
        };
        match self.work {
            Work::Mixed(rate) => vec![latency(alone(&self.name), rate), self.clone()],
            Work::Sweep => SWEEP_RATES
                .map(|rate| latency(format!("{}, {rate}/s", self.name), rate))
                .into(),
            Work::Publish(_)
            | Work::Latency(_)
            | Work::CatchUp(_)
            | Work::Tool
            | Work::Transactions(_) => vec![self.clone()],
        }
    }

    /// Returns the workload to run as a warm-up before this workload is measured.
    pub(crate) fn warm_up(&self) -> Self {
        match self.work {
            // Kafka's performance tool cannot be stopped after a given time. Imitate its producer
            // instead, which sends batches of 16 kB.
            Work::Tool => {
                let records = u32::try_from(16_000 / self.bytes).expect("at most 16,000");
                Self {
                    work: Work::Publish(Shape::Incompressible(records)),
                    ..self.clone()
                }
            }
            Work::Mixed(_) | Work::Sweep => Self {
                work: Work::Latency(1_000),
                ..self.clone()
            },
            Work::Publish(_) | Work::Latency(_) | Work::CatchUp(_) | Work::Transactions(_) => {
                self.clone()
            }
        }
    }

    /// Returns the protocol to use for this load on a system, or `None` if the load does not apply
    /// to that system.
    pub(crate) fn protocol(&self, kind: Kind, partitions: u32) -> Option<Protocol> {
        let basic = self.protocol == Protocol::Http && partitions == 1 && self.via == Via::Leader;
        let in_kafka = self.protocol == Protocol::Kafka;
        let wanted = match self.peers {
            Peers::All => true,
            Peers::Only(peer) => peer == kind,
            Peers::None => false,
        };
        match (kind, self.work) {
            (Kind::Pubsub, _) => Some(self.protocol),
            _ if !wanted => None,
            // A NATS stream has no partitions, and NATS clients neither batch nor compress.
            (Kind::Nats { .. }, Work::Publish(Shape::Incompressible(_)) | Work::CatchUp(_)) => None,
            (Kind::Nats { .. }, _) => basic.then_some(Protocol::Nats),
            // Skip two cases for Kafka. Kafka's producer always batches, so one record per request
            // cannot be measured. Syncing does not affect reads, so they are measured only with
            // syncing off.
            (Kind::Kafka { .. }, Work::Publish(Shape::Streams)) => None,
            (Kind::Kafka { sync }, Work::CatchUp(_)) => {
                (in_kafka && !sync).then_some(Protocol::Kafka)
            }
            (Kind::Kafka { .. }, _) => (basic || in_kafka).then_some(Protocol::Kafka),
        }
    }
}
