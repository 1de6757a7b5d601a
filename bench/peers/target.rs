//! A topic on a running cluster, ready for a load.

use super::admin::{self, Placement};
use super::client::{Client, Cursor, ReadOptions};
use super::load::{Protocol, Via};
use super::server::{Cluster, Kind, System, until};
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};

/// A counter that makes topic names unique. Unique names are needed because the same Kafka cluster
/// is reused for many workloads.
static TOPICS: AtomicU32 = AtomicU32::new(0);

/// The topic and cluster that a load runs against.
pub(crate) struct Target {
    pub(crate) system: System,
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) protocol: Protocol,
    pub(crate) topic: String,
    pub(crate) partitions: u32,
    pub(crate) routes: Vec<Route>,
    /// The number of records that the topic holds.
    pub(crate) records: u64,
}

/// A broker's address, and the partitions that clients access through that broker.
pub(crate) struct Route {
    pub(crate) address: String,
    pub(crate) partitions: Vec<u32>,
}

impl Route {
    /// Returns one cursor for each partition of this route. Each cursor starts at `next_offset`.
    pub(crate) fn cursors(&self, next_offset: u64) -> Vec<Cursor> {
        self.partitions
            .iter()
            .map(|&partition| Cursor {
                partition,
                next_offset,
            })
            .collect()
    }
}

impl Target {
    /// Creates an empty topic and waits until its leaders serve it. `settings` are Kafka's topic
    /// settings, and do not apply to NATS.
    ///
    /// # Errors
    /// When the cluster or the topic does not become ready in time.
    pub(crate) async fn create(
        system: &System,
        cluster: Rc<Cluster>,
        protocol: Protocol,
        partitions: u32,
        via: Via,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let topic = format!("orders-{}", TOPICS.fetch_add(1, Ordering::Relaxed));
        let size = (partitions, if via == Via::NoReplica { 2 } else { 3 });
        let placements = match system.kind {
            Kind::Nats { .. } => {
                until(async || Ok(vec![admin::stream(&cluster.address(0)).await?])).await
            }
            Kind::Pubsub | Kind::Kafka { sync: false } => {
                until(async || create_topic(&cluster, &topic, size, settings).await).await
            }
            Kind::Kafka { sync: true } => {
                let settings = [settings, &[admin::SYNC]].concat();
                until(async || create_topic(&cluster, &topic, size, &settings).await).await
            }
        };
        let placements = placements.with_context(|| {
            format!(
                "{} is not ready; it logged:\n{}",
                system.name,
                cluster.logs()
            )
        })?;
        let routes = routes(&placements, via, |broker| match protocol {
            Protocol::Kafka => cluster.kafka_address(broker),
            Protocol::Http | Protocol::Nats => cluster.address(broker),
        });
        Ok(Self {
            system: system.clone(),
            cluster,
            protocol,
            topic,
            partitions,
            routes,
            records: 0,
        })
    }

    /// Connects to the broker of a route.
    pub(crate) async fn client(&self, route: &Route) -> anyhow::Result<Client> {
        Client::open(self.protocol, &route.address, &self.topic).await
    }

    /// Frees the topic's disk space. On Kafka, this deletes the topic. For other systems, the whole
    /// cluster and its data are removed when the last `Target` that uses the cluster is dropped.
    pub(crate) async fn remove(self) -> anyhow::Result<()> {
        if !matches!(self.system.kind, Kind::Kafka { .. }) {
            return Ok(());
        }
        admin::delete(&self.cluster.kafka_address(0), &self.topic).await?;
        until(async || {
            ensure!(
                !self.cluster.has_files_of(&self.topic),
                "Kafka keeps the files of {}",
                self.topic
            );
            Ok(())
        })
        .await
    }
}

async fn create_topic(
    cluster: &Cluster,
    topic: &str,
    size: (u32, i16),
    settings: &[(&str, &str)],
) -> anyhow::Result<Vec<Placement>> {
    admin::create(&cluster.kafka_address(0), topic, size, settings).await?;
    let placements = admin::placements(&cluster.kafka_address(0), topic).await?;
    ensure!(
        placements.len() == size.0 as usize,
        "{topic} has {} partitions",
        placements.len()
    );
    // The metadata may list a broker as a leader before the broker is ready to serve the partition.
    // Read from each leader to confirm that it is ready.
    for route in routes(&placements, Via::Leader, |broker| {
        cluster.kafka_address(broker)
    }) {
        let mut client = Client::open(Protocol::Kafka, &route.address, topic).await?;
        client
            .read(
                &mut route.cursors(0),
                ReadOptions {
                    binary: false,
                    wait_ms: 0,
                },
                |_, _, _| Ok(()),
            )
            .await?;
    }
    Ok(placements)
}

fn routes(placements: &[Placement], via: Via, address: impl Fn(usize) -> String) -> Vec<Route> {
    let mut brokers: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
    for Placement {
        partition,
        leader,
        replicas,
    } in placements
    {
        let broker = match via {
            Via::Leader => *leader,
            Via::Follower => (leader + 1) % 3,
            Via::NoReplica => (0..3)
                .find(|broker| !replicas.contains(broker))
                .expect("two replicas"),
        };
        brokers.entry(broker).or_default().push(*partition);
    }
    brokers
        .into_iter()
        .map(|(broker, partitions)| Route {
            address: address(broker),
            partitions,
        })
        .collect()
}
