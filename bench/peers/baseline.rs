//! Measures the disk and the network without any broker. These figures bound what a broker can
//! reach, and show whether the delay injector limits a load.

use super::table::median;
use super::{socket, values};
use anyhow::Context;
use futures::future::{try_join, try_join_all};
use std::fmt;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A latency is the median of the samples in `SAMPLING`, and of at least `SAMPLES_MIN`.
const SAMPLING: Duration = Duration::from_millis(250);
const SAMPLES_MIN: usize = 5;
/// A network rate is measured for `NETWORK_RUN`, or for `ROUND_TRIPS_MIN` if that is longer,
/// because TCP needs several round trips to open its window.
const NETWORK_RUN: Duration = Duration::from_millis(500);
const ROUND_TRIPS_MIN: u32 = 20;
const FILES_RUN: Duration = Duration::from_secs(1);
/// One file writer for each replica.
const WRITERS: usize = 3;
/// The bytes written per sync, which is about what the batch loads keep in flight.
const WRITE_BYTES: usize = 4 << 20;
const PAGE_BYTES: usize = 4_096;
const MESSAGE_BYTES: usize = 100;
/// Enough connections that CPU time limits their round trips, not a delay of 1 ms.
const CONNECTIONS: usize = 256;
/// Connections are opened in groups that fit the listener's backlog. Beyond it, the kernel may
/// forget a connection that the client considers open, and `accept` would wait forever.
const CONNECTING_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Baseline {
    sync_ms: f64,
    round_trip_ms: f64,
    /// The rate of each file writer.
    file_mb_per_second: f64,
    tcp_mb_per_second: f64,
    round_trips_per_second: f64,
}

impl Baseline {
    /// Takes the measurements. No server may be running, because it would compete for the CPU.
    pub(crate) async fn measure() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let sync_ms = tokio::task::spawn_blocking(sync_ms).await??;
        let round_trip_ms = round_trip_ms(&listener).await?;

        let run = NETWORK_RUN.max(Duration::from_secs_f64(round_trip_ms / 1e3) * ROUND_TRIPS_MIN);
        let tcp_mb_per_second = tcp_mb_per_second(&listener, run).await?;
        let round_trips_per_second = round_trips_per_second(&listener, run).await?;

        let writers = (0..WRITERS).map(|_| tokio::task::spawn_blocking(file_mb_per_second));
        let rates: anyhow::Result<Vec<f64>> = try_join_all(writers).await?.into_iter().collect();
        Ok(Self {
            sync_ms,
            round_trip_ms,
            file_mb_per_second: median(rates.context("write plain files")?),
            tcp_mb_per_second,
            round_trips_per_second,
        })
    }

    /// Returns the least time from a publish to its consumption: half a round trip to the leader,
    /// a round trip and a sync at the followers, and half a round trip to the consumer.
    pub(crate) fn floor_ms(&self) -> f64 {
        2.0 * self.round_trip_ms + self.sync_ms
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| without a broker | measured |\n|---|---|")?;
        writeln!(f, "| sync | {:.2} ms |", self.sync_ms)?;
        writeln!(f, "| round trip | {:.2} ms |", self.round_trip_ms)?;
        writeln!(
            f,
            "| latency floor: two round trips and one sync | {:.2} ms |",
            self.floor_ms()
        )?;
        writeln!(
            f,
            "| {WRITERS} writers of synced plain files, each | {:.0} MB/s |",
            self.file_mb_per_second
        )?;
        writeln!(
            f,
            "| network ceiling: one TCP connection | {:.0} MB/s |",
            self.tcp_mb_per_second
        )?;
        writeln!(
            f,
            "| network ceiling: {CONNECTIONS} connections | {:.0} round trips/s |",
            self.round_trips_per_second
        )
    }
}

/// Overwrites one page, which is the cheapest durable write because the file's size stays the same.
fn sync_ms() -> anyhow::Result<f64> {
    let file = tempfile::tempfile()?;
    let mut samples = Vec::new();
    let started = Instant::now();
    while samples.len() < SAMPLES_MIN || started.elapsed() < SAMPLING {
        let since = Instant::now();
        file.write_all_at(&[1; PAGE_BYTES], 0)?;
        file.sync_data()?;
        samples.push(since.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(samples))
}

fn file_mb_per_second() -> anyhow::Result<f64> {
    let block = values::random(WRITE_BYTES, 0);
    let mut file = tempfile::tempfile()?;
    let mut bytes = 0;
    let started = Instant::now();
    while started.elapsed() < FILES_RUN {
        file.write_all(&block)?;
        file.sync_data()?;
        bytes += block.len();
    }
    Ok(bytes as f64 / 1e6 / started.elapsed().as_secs_f64())
}

/// Returns both ends of a new connection.
async fn connect(listener: &TcpListener) -> anyhow::Result<[TcpStream; 2]> {
    let client = socket::connect(&listener.local_addr()?.to_string()).await?;
    let (server, _) = listener.accept().await?;
    server.set_nodelay(true)?;
    Ok([client, server])
}

async fn round_trip([client, server]: &mut [TcpStream; 2]) -> anyhow::Result<()> {
    let mut message = [0; MESSAGE_BYTES];
    client.write_all(&message).await?;
    server.read_exact(&mut message).await?;
    server.write_all(&message).await?;
    client.read_exact(&mut message).await?;
    Ok(())
}

async fn round_trip_ms(listener: &TcpListener) -> anyhow::Result<f64> {
    let mut ends = connect(listener).await?;
    let mut samples = Vec::new();
    let started = Instant::now();
    while samples.len() < SAMPLES_MIN || started.elapsed() < SAMPLING {
        let since = Instant::now();
        round_trip(&mut ends).await?;
        samples.push(since.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(samples))
}

async fn round_trips_per_second(listener: &TcpListener, run: Duration) -> anyhow::Result<f64> {
    let address = listener.local_addr()?.to_string();
    let mut clients = Vec::new();
    let mut connections = Vec::new();
    while clients.len() < CONNECTIONS {
        clients.extend(try_join_all((0..CONNECTING_MAX).map(|_| socket::connect(&address))).await?);
        while connections.len() < clients.len() {
            connections.push(listener.accept().await?.0);
        }
    }

    let started = Instant::now();
    let echo = async |mut server: TcpStream| {
        server.set_nodelay(true)?;
        let mut message = [0; MESSAGE_BYTES];
        loop {
            match server.read(&mut message).await? {
                0 => return anyhow::Ok(()),
                bytes => server.write_all(&message[..bytes]).await?,
            }
        }
    };
    let ask = async |mut client: TcpStream| {
        let mut message = [0; MESSAGE_BYTES];
        let mut count = 0_u32;
        while started.elapsed() < run {
            client.write_all(&message).await?;
            client.read_exact(&mut message).await?;
            count += 1;
        }
        anyhow::Ok(f64::from(count) / started.elapsed().as_secs_f64())
    };
    let echoes = try_join_all(connections.into_iter().map(echo));
    let (rates, _) = try_join(try_join_all(clients.into_iter().map(ask)), echoes).await?;
    Ok(rates.iter().sum())
}

async fn tcp_mb_per_second(listener: &TcpListener, run: Duration) -> anyhow::Result<f64> {
    let [mut sender, mut receiver] = connect(listener).await?;
    let started = Instant::now();
    let send = async move {
        let block = vec![1; 1 << 20];
        while started.elapsed() < run {
            sender.write_all(&block).await?;
        }
        sender.shutdown().await
    };
    let receive = async {
        let mut block = vec![0; 1 << 20];
        let mut total = 0;
        loop {
            match receiver.read(&mut block).await? {
                0 => return Ok(total),
                bytes => total += bytes,
            }
        }
    };
    let ((), bytes) = try_join(send, receive).await?;
    Ok(bytes as f64 / 1e6 / started.elapsed().as_secs_f64())
}
