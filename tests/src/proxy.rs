//! TCP proxies in front of the brokers' listeners. The proxies can cut the links between brokers in
//! one or both directions.
//!
//! A broker advertises the same address to all of its peers, so the address does not reveal which
//! peer is connecting. The proxy identifies the peer by looking up which process owns the other end
//! of the connection.
//!
//! A cut link forwards nothing but does not refuse connections. The proxy holds the bytes, and
//! delivers them when the link is healed, as TCP does after a network has dropped packets.
//!
//! While a broker is not listening, its proxy does not listen either. Connections are then refused,
//! as they would be without the proxy, so the connecting peer knows that its request was not sent.

use crate::cluster::ports;
use anyhow::Context;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot, watch};

/// A directed link between two brokers. It carries the first broker's requests to the second, and
/// the responses to those requests.
pub type Link = (u32, u32);

/// The maximum number of accepted connections that can wait for the proxy to identify the broker
/// that opened them.
const CALLERS_MAX: usize = 4_096;

#[derive(Debug, Default)]
struct Faults {
    cut: BTreeSet<Link>,
    delays: BTreeMap<Link, Duration>,
}

/// All proxies of one cluster and the state of the links between its brokers.
#[derive(Debug)]
pub struct Proxies {
    faults: watch::Sender<Faults>,
    processes: Arc<Mutex<BTreeMap<u32, u32>>>,
    callers: mpsc::SyncSender<Caller>,
    doors: Mutex<Vec<(u32, Arc<Notify>)>>,
    runtime: Option<Runtime>,
}

impl Default for Proxies {
    fn default() -> Self {
        Self::new()
    }
}

impl Proxies {
    /// Creates an empty set of proxies. They run on their own runtime, because a shared cluster
    /// outlives the runtimes of individual tests.
    ///
    /// # Panics
    /// When the runtime can't be started.
    pub fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("proxies")
            .enable_all()
            .build()
            .expect("one more thread");
        let processes: Arc<Mutex<BTreeMap<u32, u32>>> = Arc::default();
        let (callers, calls) = mpsc::sync_channel(CALLERS_MAX);
        let known = Arc::clone(&processes);
        std::thread::spawn(move || identify(&calls, &known));
        Self {
            faults: watch::Sender::default(),
            processes,
            callers,
            doors: Mutex::default(),
            runtime: Some(runtime),
        }
    }

    /// Starts a proxy on `listen` in front of broker `to`, whose listener is at `target`.
    ///
    /// # Errors
    /// When the port is in use.
    pub fn add(&self, to: u32, listen: SocketAddr, target: SocketAddr) -> anyhow::Result<()> {
        let runtime = self
            .runtime
            .as_ref()
            .context("the proxies run until they are dropped")?;
        // The proxy only starts listening when the broker does. Bind once now to detect early
        // whether the port is in use.
        ports::probe(listen).with_context(|| format!("listen on {listen}"))?;
        let gone = Arc::new(Notify::new());
        self.doors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((to, Arc::clone(&gone)));
        let callers = self.callers.clone();
        let faults = self.faults.subscribe();
        runtime.spawn(async move {
            while let Some(listener) = opened(listen, target).await {
                // Close the proxy's listener only if the broker really refuses connections. A
                // `gone` notification is not enough, because it may refer to the broker's previous
                // process.
                while TcpStream::connect(target).await.is_ok() {
                    tokio::select! {
                        () = accept(&listener, to, target, &callers, &faults, &gone) => {}
                        () = gone.notified() => {}
                    }
                }
            }
        });
        Ok(())
    }

    /// Notifies the proxies in front of broker `id` that the broker was killed, so that they refuse
    /// connections. No notification is needed after a restart, because the proxies detect that the
    /// broker is listening again.
    pub fn gone(&self, id: u32) {
        let doors = self.doors.lock().unwrap_or_else(PoisonError::into_inner);
        doors
            .iter()
            .filter(|(to, _)| *to == id)
            .for_each(|(_, gone)| gone.notify_one());
    }

    /// Records the current process id of broker `id`.
    pub fn set_process(&self, id: u32, pid: u32) {
        self.processes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(pid, id);
    }

    /// Cuts the given links.
    pub fn cut(&self, links: impl IntoIterator<Item = Link>) {
        self.faults.send_modify(|faults| faults.cut.extend(links));
    }

    /// Delays the requests and the responses on the given links, until `heal` is called.
    pub fn delay(&self, links: impl IntoIterator<Item = Link>, delay: Duration) {
        self.faults.send_modify(|faults| {
            faults
                .delays
                .extend(links.into_iter().map(|link| (link, delay)))
        });
    }

    /// Cuts a broker off from all others, both ways.
    pub fn isolate(&self, id: u32, others: impl IntoIterator<Item = u32>) {
        self.cut(
            others
                .into_iter()
                .filter(|other| *other != id)
                .flat_map(|other| [(id, other), (other, id)]),
        );
    }

    /// Heals the given links.
    pub fn mend(&self, links: impl IntoIterator<Item = Link>) {
        let mended: BTreeSet<Link> = links.into_iter().collect();
        self.faults
            .send_modify(|faults| faults.cut.retain(|link| !mended.contains(link)));
    }

    /// Removes all cuts and delays from the links.
    pub fn heal(&self) {
        self.faults.send_replace(Faults::default());
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The interval between checks whether the target is listening.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Binds `listen` once the target is listening. Returns `None` if another process has taken the
/// port in the meantime, which the proxy cannot recover from.
async fn opened(listen: SocketAddr, target: SocketAddr) -> Option<TcpListener> {
    while TcpStream::connect(target).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    match TcpListener::bind(listen).await {
        Ok(listener) => Some(listener),
        Err(error) => {
            eprintln!("the proxy's port {listen} was taken by another process: {error}");
            None
        }
    }
}

async fn accept(
    listener: &TcpListener,
    to: u32,
    target: SocketAddr,
    callers: &mpsc::SyncSender<Caller>,
    faults: &watch::Receiver<Faults>,
    gone: &Arc<Notify>,
) {
    while let Ok((inbound, source)) = listener.accept().await {
        let faults = faults.clone();
        let gone = Arc::clone(gone);
        let Ok(listen) = inbound.local_addr() else {
            continue;
        };
        let (reply, identified) = oneshot::channel();
        if callers
            .send(Caller {
                source,
                listen,
                reply,
            })
            .is_err()
        {
            return;
        }
        tokio::spawn(async move {
            let from = identified.await.ok().flatten();
            forward(inbound, from.map(|from| (from, to)), target, faults, &gone).await;
        });
    }
}

/// Forwards one connection to the broker at `target`. A refused connection to `target` means that
/// the broker has exited. In that case, this function closes the inbound connection and notifies
/// `gone`, so that the proxy stops listening.
async fn forward(
    inbound: TcpStream,
    link: Option<Link>,
    target: SocketAddr,
    mut faults: watch::Receiver<Faults>,
    gone: &Notify,
) {
    if wait_healed(&mut faults, link).await.is_none() {
        return;
    }
    let Ok(outbound) = TcpStream::connect(target).await else {
        return gone.notify_one();
    };
    // Disable Nagle's algorithm, so that small messages are not delayed. Errors are ignored,
    // because a socket that rejects the option is about to fail anyway.
    let _ = (inbound.set_nodelay(true), outbound.set_nodelay(true));
    let (inbound_read, inbound_write) = inbound.into_split();
    let (outbound_read, outbound_write) = outbound.into_split();
    tokio::select! {
        () = copy(inbound_read, outbound_write, link, faults.clone()) => {}
        () = copy(outbound_read, inbound_write, link, faults) => {}
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: Option<Link>,
    mut faults: watch::Receiver<Faults>,
) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let Ok(count @ 1..) = from.read(&mut buffer).await else {
            return;
        };

        let delay = link.and_then(|link| faults.borrow().delays.get(&link).copied());
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }

        if wait_healed(&mut faults, link).await.is_none()
            || to.write_all(&buffer[..count]).await.is_err()
        {
            return;
        }
    }
}

async fn wait_healed(faults: &mut watch::Receiver<Faults>, link: Option<Link>) -> Option<()> {
    let Some(link) = link else { return Some(()) };
    faults
        .wait_for(|faults| !faults.cut.contains(&link))
        .await
        .ok()
        .map(|_| ())
}

/// A request to identify the broker that opened the connection from `source` to `listen`.
#[derive(Debug)]
struct Caller {
    source: SocketAddr,
    listen: SocketAddr,
    reply: oneshot::Sender<Option<u32>>,
}

/// Determines which broker's process owns the other end of each connection.
///
/// The kernel takes milliseconds to produce its connection table (`/proc/net/tcp`), so the table is
/// read once for all waiting connections. Reading it once per connection would starve the brokers
/// of CPU when many connections arrive together.
fn identify(calls: &mpsc::Receiver<Caller>, processes: &Mutex<BTreeMap<u32, u32>>) {
    while let Ok(first) = calls.recv() {
        if crate::simulation::is_active() {
            let pid = crate::simulation::process_of_port(first.source.port());
            let known = processes.lock().unwrap_or_else(PoisonError::into_inner);
            // Nobody waits for the reply once the test is over.
            let _ = first
                .reply
                .send(pid.and_then(|pid| known.get(&pid).copied()));
            continue;
        }

        let callers: Vec<Caller> = std::iter::once(first).chain(calls.try_iter()).collect();
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
        let inodes = inodes(&table);
        let known = processes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let sockets: HashMap<String, u32> = known
            .iter()
            .flat_map(|(pid, id)| sockets(*pid).map(|socket| (socket, *id)))
            .collect();
        for Caller {
            source,
            listen,
            reply,
        } in callers
        {
            let socket = inode(&inodes, source, listen).map(|inode| format!("socket:[{inode}]"));
            // Ignore a failed send. The task that waits for the reply no longer exists once the
            // test run is over.
            let _ = reply.send(socket.and_then(|socket| sockets.get(&socket).copied()));
        }
    }
}

/// Parses the kernel's table of IPv4 connections into a map from local and remote address to the
/// socket's inode.
fn inodes(table: &str) -> HashMap<(&str, &str), &str> {
    let lines = table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        Some((
            (*fields.get(1)?, *fields.get(2)?),
            *fields.get(9).filter(|inode| **inode != "0")?,
        ))
    });
    lines.collect()
}

/// Returns the inode of the socket that connects `local` to `remote`. Both addresses are needed,
/// because connections to different destinations may share a local port.
fn inode<'a>(
    inodes: &HashMap<(&str, &str), &'a str>,
    local: SocketAddr,
    remote: SocketAddr,
) -> Option<&'a str> {
    inodes
        .get(&(in_table(local)?.as_str(), in_table(remote)?.as_str()))
        .copied()
}

/// Formats an address in the hexadecimal notation of `/proc/net/tcp`.
fn in_table(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else {
        return None;
    };
    Some(format!(
        "{:08X}:{:04X}",
        u32::from_ne_bytes(address.ip().octets()),
        address.port()
    ))
}

/// Returns the link targets of a process's open file descriptors, including its sockets.
fn sockets(pid: u32) -> impl Iterator<Item = String> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.filter_map(|entry| {
        std::fs::read_link(entry.path())
            .ok()?
            .into_os_string()
            .into_string()
            .ok()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Connects through a proxy that may not have detected yet that its target is listening.
    async fn through(listen: SocketAddr, listener: &TcpListener) -> (TcpStream, TcpStream) {
        let mut stream = loop {
            match TcpStream::connect(listen).await {
                Ok(stream) => break stream,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        stream.write_all(b"hello").await.unwrap();
        // The proxy opens connections of its own to check that the target is listening. Those
        // connections send nothing, so skip them.
        loop {
            let (mut inbound, _) = listener.accept().await.unwrap();
            let mut bytes = [0; 5];
            if inbound.read_exact(&mut bytes).await.is_ok() {
                return (stream, inbound);
            }
        }
    }

    #[tokio::test]
    async fn where_nobody_listens_callers_are_refused_and_where_somebody_does_again_they_are_not() {
        let proxies = Proxies::new();
        let listen = ports::free();
        let target = ports::free();
        proxies.add(2, listen, target).unwrap();
        TcpStream::connect(listen).await.unwrap_err();
        let listener = TcpListener::bind(target).await.unwrap();
        let (_stream, inbound) = through(listen, &listener).await;
        drop((listener, inbound));
        proxies.gone(2);
        while TcpStream::connect(listen).await.is_ok() {
            tokio::task::yield_now().await;
        }
        let listener = TcpListener::bind(target).await.unwrap();
        through(listen, &listener).await;
    }

    /// The proxy must attribute each connection to the right broker. Otherwise it would fail to cut
    /// the connection, and a controller that a test has isolated would still receive messages.
    #[test]
    fn a_connection_is_told_from_another_one_with_the_same_local_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:8502 0100007F:1F90 01 00000000:00000000 00:00000000 00000000  0 0 71 1 0 20 4 30 10 -1\n\
             1: 0100007F:8502 0100007F:1F91 01 00000000:00000000 00:00000000 00000000  0 0 72 1 0 20 4 30 10 -1\n";
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let found = [8080, 8081, 8082].map(|to| inode(&inodes(table), at(0x8502), at(to)));
        assert_eq!(found, [Some("71"), Some("72"), None]);
    }

    #[tokio::test]
    async fn a_cut_link_holds_bytes_back_until_it_is_healed_and_other_links_carry_on() {
        let proxies = Proxies::new();
        let listen = ports::free();
        let target = ports::free();
        proxies.add(2, listen, target).unwrap();
        proxies.set_process(1, std::process::id());
        let listener = TcpListener::bind(target).await.unwrap();
        let (mut stream, mut inbound) = through(listen, &listener).await;
        let mut byte = [0];
        proxies.cut([(2, 1), (3, 2)]);
        stream.write_all(b"a").await.unwrap();
        inbound.read_exact(&mut byte).await.unwrap();
        proxies.cut([(1, 2)]);
        stream.write_all(b"b").await.unwrap();
        let held =
            tokio::time::timeout(Duration::from_millis(200), inbound.read_exact(&mut byte)).await;
        assert!(held.is_err(), "a byte came over a cut link");
        proxies.heal();
        inbound.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"b");
    }
}
