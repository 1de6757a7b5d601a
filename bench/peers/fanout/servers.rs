//! Starts the servers of the fan-out benchmark, with one empty topic.

use super::api::Api;
use super::audience::{Audience, NATS_CONNECT, TIMEOUT, Transport};
use super::events::{find, receive};
use crate::load::{Protocol, Via};
use crate::server::{Cluster, Kind, Layout, System, until};
use crate::socket::connect;
use crate::target::Target;
use anyhow::Context;
use std::rc::Rc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

pub(super) const VALUE_BYTES: usize = 100;
/// Each of three brokers leads two partitions.
const PARTITIONS: u32 = 6;
/// The topic or subject of a single server.
const TOPIC: &str = "fan";

/// One Pubsub broker or one NATS server, and a publisher.
pub(super) struct Single {
    pub(super) cluster: Cluster,
    publisher: Publisher,
}

enum Publisher {
    Pubsub(Api),
    Nats(TcpStream),
}

impl Single {
    pub(super) async fn start(
        system: &System,
        environment: &[(&str, String)],
    ) -> anyhow::Result<Self> {
        let cluster = Cluster::start_with(system, Layout::Single, environment)?;
        let address = cluster.address(0);

        let publisher = until(async || Publisher::open(system.kind, &address).await)
            .await
            .with_context(|| {
                format!(
                    "{} is not ready; it logged:\n{}",
                    system.name,
                    cluster.logs()
                )
            })?;
        Ok(Self { cluster, publisher })
    }

    /// Returns the transport with which each subscriber has its own connection.
    pub(super) fn transport(&self) -> Transport {
        match self.publisher {
            Publisher::Pubsub(_) => Transport::Http1,
            Publisher::Nats(_) => Transport::Nats,
        }
    }

    /// Connects subscribers that receive every new record.
    pub(super) async fn subscribe(
        &self,
        transport: Transport,
        size: usize,
    ) -> anyhow::Result<Audience> {
        let source = match transport {
            Transport::Http1 | Transport::Http2 => format!("/topics/{TOPIC}/stream?from=latest"),
            Transport::Nats => TOPIC.to_owned(),
        };
        Audience::open(transport, &self.cluster.address(0), size, |_| {
            source.clone()
        })
        .await
    }

    pub(super) async fn publish(&mut self) -> anyhow::Result<()> {
        tokio::time::timeout(TIMEOUT, self.publisher.publish())
            .await
            .context("a publish timed out")?
    }
}

impl Publisher {
    /// Connects and publishes a first record, so that the server is ready and has allocated what it
    /// needs without subscribers.
    async fn open(kind: Kind, address: &str) -> anyhow::Result<Self> {
        let mut publisher = if kind == Kind::Pubsub {
            let api = Api::open(address).await?;
            let path = format!("/admin/topics?name={TOPIC}");
            api.send("POST", &path, String::new()).await?;
            Self::Pubsub(api)
        } else {
            let mut socket = connect(address).await?;
            socket.write_all(NATS_CONNECT.as_bytes()).await?;
            Self::Nats(socket)
        };
        publisher.publish().await?;

        // NATS does not acknowledge a publish. A subscriber must not receive this record.
        if let Self::Nats(socket) = &mut publisher {
            socket.write_all(b"PING\r\n").await?;
            let mut input = Vec::new();
            while find(&input, b"PONG\r\n").is_none() {
                receive(socket, &mut input).await?;
            }
        }
        Ok(publisher)
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        let value = "x".repeat(VALUE_BYTES);
        match self {
            Self::Pubsub(api) => api.publish(TOPIC, None, &value).await,
            Self::Nats(socket) => {
                let message = format!("PUB {TOPIC} {VALUE_BYTES}\r\n{value}\r\n");
                Ok(socket.write_all(message.as_bytes()).await?)
            }
        }
    }
}

/// Starts three brokers with a topic that has a replica on each.
pub(super) async fn replicated(system: &System) -> anyhow::Result<Target> {
    let cluster = Rc::new(Cluster::start(system)?);
    Target::create(
        system,
        cluster,
        Protocol::Http,
        PARTITIONS,
        Via::Leader,
        &[],
    )
    .await
}
