//! Many subscribers that only count what they receive.

use super::api::Api;
use super::events::{Event, EventStream, Resume, find, receive};
use crate::socket::connect;
use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// How many subscribers connect at a time. More could overflow the server's listen queue.
pub(super) const CONNECTING_MAX: usize = 64;
/// The timeout for a subscription, and for anything that all subscribers wait for.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// A broker allows 1,024 streams on an HTTP/2 connection.
const STREAMS_PER_CONNECTION: usize = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
pub(super) const NATS_CONNECT: &str = "CONNECT {\"verbose\":false}\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Http1,
    Http2,
    Nats,
}

/// The subscribers. Dropping it disconnects them.
pub(super) struct Audience {
    tasks: JoinSet<anyhow::Result<()>>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    /// Subscribers whose start the server has confirmed, so that they receive every later record.
    started: AtomicUsize,
    /// Subscribers that have received a record.
    reached: AtomicUsize,
    /// Subscribers that have received a record, and after it a `control` event.
    idle: AtomicUsize,
    deliveries: AtomicUsize,
}

enum Subscriber {
    Stream(EventStream),
    Nats(TcpStream),
}

impl Audience {
    /// Connects `size` subscribers, and waits until all have started. `source` returns the path or
    /// the NATS subject for a subscriber's index.
    pub(super) async fn open(
        transport: Transport,
        address: &str,
        size: usize,
        source: impl Fn(usize) -> String,
    ) -> anyhow::Result<Self> {
        let mut connections = Vec::new();
        if transport == Transport::Http2 {
            for _ in 0..size.div_ceil(STREAMS_PER_CONNECTION) {
                connections.push(Api::open(address).await?);
            }
        }

        let subscriptions = (0..size).map(|index| {
            let shared = connections.get(index / STREAMS_PER_CONNECTION);
            tokio::time::timeout(
                TIMEOUT,
                subscribe(transport, address, shared, source(index)),
            )
        });
        let mut subscriptions =
            futures::stream::iter(subscriptions).buffer_unordered(CONNECTING_MAX);

        let mut audience = Self {
            tasks: JoinSet::new(),
            counts: Arc::default(),
        };
        while let Some(subscriber) = subscriptions.next().await {
            let subscriber = subscriber
                .context("no response")
                .and_then(|done| done)
                .with_context(|| format!("after {} of {size} subscribers", audience.tasks.len()))?;

            let counts = audience.counts.clone();
            match subscriber {
                Subscriber::Stream(stream) => audience.tasks.spawn(count_events(stream, counts)),
                Subscriber::Nats(socket) => audience.tasks.spawn(count_messages(socket, counts)),
            };
        }

        audience
            .wait("subscribers started", size, |counts| &counts.started)
            .await?;
        Ok(audience)
    }

    pub(super) fn size(&self) -> usize {
        self.tasks.len()
    }

    /// Returns how many subscribers have received a record.
    pub(super) fn reached(&self) -> usize {
        self.counts.reached.load(Relaxed)
    }

    /// Waits until the subscribers have received exactly `total` records since they connected.
    pub(super) async fn await_deliveries(&mut self, total: usize) -> anyhow::Result<()> {
        self.wait("records arrived", total, |counts| &counts.deliveries)
            .await
    }

    /// Waits until each stream has received a record, and after it a `control` event.
    pub(super) async fn await_idle(&mut self) -> anyhow::Result<()> {
        let size = self.size();
        self.wait("streams got a control event", size, |counts| &counts.idle)
            .await
    }

    /// Disconnects the subscribers, and waits until their sockets are closed.
    pub(super) async fn close(mut self) {
        self.tasks.shutdown().await;
    }

    async fn wait(
        &mut self,
        what: &str,
        wanted: usize,
        counter: fn(&Counts) -> &AtomicUsize,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(ended) = self.tasks.try_join_next() {
                ended?.context("a subscriber was disconnected")?;
            }

            let count = counter(&self.counts).load(Relaxed);
            if count == wanted {
                return Ok(());
            }
            ensure!(
                count < wanted && Instant::now() < deadline,
                "{count} {what} instead of {wanted}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn subscribe(
    transport: Transport,
    address: &str,
    shared: Option<&Api>,
    source: String,
) -> anyhow::Result<Subscriber> {
    Ok(match transport {
        Transport::Http1 => {
            let socket = connect(address).await?;
            Subscriber::Stream(EventStream::http1(socket, &source, "").await?)
        }
        Transport::Http2 => {
            let api = shared.context("no HTTP/2 connection")?;
            Subscriber::Stream(EventStream::http2(api, &source).await?)
        }
        Transport::Nats => {
            let mut socket = connect(address).await?;
            // Waiting for the server's greeting keeps its listen queue short.
            socket.readable().await?;

            let commands = format!("{NATS_CONNECT}SUB {source} 1\r\nPING\r\n");
            socket.write_all(commands.as_bytes()).await?;
            Subscriber::Nats(socket)
        }
    })
}

async fn count_events(mut stream: EventStream, counts: Arc<Counts>) -> anyhow::Result<()> {
    let mut resume = Resume::default();
    let (mut is_started, mut is_reached, mut is_idle) = (false, false, false);

    loop {
        stream.receive().await?;
        stream.parse(&mut resume, |event| {
            match event {
                Event::Record(_) => {
                    count_once(&mut is_reached, &counts.reached);
                    counts.deliveries.fetch_add(1, Relaxed);
                }
                Event::Control if is_reached => count_once(&mut is_idle, &counts.idle),
                Event::Control => {}
            }
            Ok(())
        })?;

        if !resume.last_id.is_empty() {
            count_once(&mut is_started, &counts.started);
        }
    }
}

/// Reads NATS messages line by line, which works because the payloads have no line breaks.
async fn count_messages(mut socket: TcpStream, counts: Arc<Counts>) -> anyhow::Result<()> {
    let mut input = Vec::new();
    let (mut is_started, mut is_reached) = (false, false);

    loop {
        receive(&mut socket, &mut input).await?;
        while let Some(end) = find(&input, b"\r\n") {
            let line = &input[..end];
            if line.starts_with(b"MSG ") {
                count_once(&mut is_reached, &counts.reached);
                counts.deliveries.fetch_add(1, Relaxed);
            } else if line == b"PONG" {
                count_once(&mut is_started, &counts.started);
            } else if line == b"PING" {
                socket.write_all(b"PONG\r\n").await?;
            } else if line.starts_with(b"-ERR") {
                bail!("{}", String::from_utf8_lossy(line));
            }
            input.drain(..end + 2);
        }
    }
}

fn count_once(is_counted: &mut bool, counter: &AtomicUsize) {
    if !std::mem::replace(is_counted, true) {
        counter.fetch_add(1, Relaxed);
    }
}
