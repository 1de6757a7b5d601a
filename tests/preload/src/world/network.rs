//! TCP between machines. All of them share the loopback address, so a port identifies a listener.
//!
//! A dropped packet is not lost: as with retransmission, it holds up its connection until the link
//! heals or the connection times out.

use super::random::{Hash, Random};
use super::{MICROSECOND, MILLISECOND, NEVER, Outcome, SECOND, Time};
use crate::protocol::{Link, MachineId};
use libc::{EAGAIN, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP, c_int};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read;

/// How many bytes a socket can send before its peer reads any.
const WINDOW_BYTES: usize = 512 << 10;
/// During congestion, a packet of this size leaves [`BULK_DELAY`] after the previous one arrives.
const BULK_BYTES: usize = 4 << 10;
const BULK_DELAY: Time = 60 * MILLISECOND;
/// How long Linux retransmits by default.
const RETRANSMISSION_TIMEOUT: Time = 900 * SECOND;
const CONNECT_RETRANSMISSION: Time = SECOND;
const EPHEMERAL_PORTS: std::ops::Range<u16> = 32_768..61_000;

/// An index into the sockets, which are never removed.
pub(crate) type SocketId = usize;

#[derive(Clone, Copy, Default)]
pub(crate) struct Endpoint {
    machine: MachineId,
    pub(crate) port: u16,
}

#[derive(Default)]
pub(crate) struct Socket {
    pub(crate) local: Endpoint,
    pub(crate) remote: Endpoint,
    pub(crate) is_nonblocking: bool,
    /// The options `TCP_USER_TIMEOUT`, `TCP_KEEPIDLE` and `SO_RCVTIMEO`.
    pub(crate) user_timeout: Option<Time>,
    pub(crate) keepalive: Option<Time>,
    pub(crate) read_timeout: Option<Time>,
    /// Why the socket cannot be used any more.
    pub(crate) error: Option<c_int>,
    peer: Option<SocketId>,
    is_connected: bool,
    has_sent_end: bool,
    has_received_end: bool,
    /// The packets in flight, each with the time at which it arrives over a healthy link.
    outgoing: VecDeque<(Time, Packet)>,
    /// The bytes that this socket has sent and its peer has not read.
    unread_bytes: usize,
    received: VecDeque<u8>,
    /// The connections that this listener has not accepted yet.
    backlog: VecDeque<SocketId>,
}

enum Packet {
    Connect,
    Accept,
    Data(Vec<u8>),
    End,
    Reset,
}

impl Packet {
    fn data(&self) -> &[u8] {
        match self {
            Self::Data(bytes) => bytes,
            Self::Connect | Self::Accept | Self::End | Self::Reset => &[],
        }
    }
}

impl Socket {
    /// Returns the epoll events that apply.
    pub(crate) fn readiness(&self) -> c_int {
        if self.error.is_some() {
            return EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLHUP | EPOLLERR;
        }

        let mut events = 0;
        if !self.received.is_empty() || !self.backlog.is_empty() {
            events |= EPOLLIN;
        }
        if self.has_received_end {
            events |= EPOLLIN | EPOLLRDHUP;
        }
        if self.is_connected && self.unread_bytes < WINDOW_BYTES {
            events |= EPOLLOUT;
        }
        events
    }

    pub(crate) fn connection(&self) -> Outcome<()> {
        match self.error {
            Some(error) => Err(error),
            None if self.is_connected => Ok(()),
            None => Err(EAGAIN),
        }
    }

    pub(crate) fn accept(&mut self) -> Outcome<SocketId> {
        self.backlog.pop_front().ok_or(EAGAIN)
    }

    pub(crate) fn peek(&mut self, buffer: &mut [u8]) -> Outcome<usize> {
        if self.received.is_empty() && !self.has_received_end {
            return Err(self.error.unwrap_or(EAGAIN));
        }
        let mut bytes = &*self.received.make_contiguous();
        Ok(bytes.read(buffer).expect("a slice can be read"))
    }
}

pub(crate) struct Network {
    pub(crate) sockets: Vec<Socket>,
    pub(crate) splits_packets: bool,
    pub(crate) is_congested: bool,
    /// The machine that last used each port.
    pub(crate) hosts: BTreeMap<u16, MachineId>,
    /// The sockets whose readiness may have changed.
    pub(super) changed: Vec<SocketId>,
    pub(super) hash: Hash,
    listeners: BTreeMap<u16, SocketId>,
    links: BTreeMap<(MachineId, MachineId), Link>,
    /// When to look at each socket's first packet in flight.
    timers: BTreeSet<(Time, SocketId)>,
    ports: std::iter::Cycle<std::ops::Range<u16>>,
    now: Time,
    random: Random,
}

impl Network {
    pub(super) fn new(random: Random) -> Self {
        Self {
            sockets: Vec::new(),
            splits_packets: false,
            is_congested: false,
            hosts: BTreeMap::new(),
            changed: Vec::new(),
            hash: Hash::default(),
            listeners: BTreeMap::new(),
            links: BTreeMap::new(),
            timers: BTreeSet::new(),
            ports: EPHEMERAL_PORTS.cycle(),
            now: 0,
            random,
        }
    }

    pub(crate) fn open(&mut self, machine: MachineId) -> SocketId {
        self.sockets.push_mut(Socket::default()).local.machine = machine;
        self.sockets.len() - 1
    }

    pub(crate) fn bind(&mut self, id: SocketId, mut port: u16) -> Outcome<()> {
        if self.listeners.contains_key(&port) {
            return Err(libc::EADDRINUSE);
        }
        if port == 0 {
            let free = self.ports.find(|port| !self.listeners.contains_key(port));
            port = free.expect("the ports repeat");
        }

        self.sockets[id].local.port = port;
        self.hosts.insert(port, self.sockets[id].local.machine);
        Ok(())
    }

    pub(crate) fn listen(&mut self, id: SocketId) {
        self.listeners.insert(self.sockets[id].local.port, id);
    }

    pub(crate) fn connect(&mut self, id: SocketId, port: u16) -> Outcome<()> {
        self.bind(id, self.sockets[id].local.port)?;
        let machine = self.hosts.get(&port).copied().unwrap_or_default();
        self.sockets[id].remote = Endpoint { machine, port };
        self.transmit(id, Packet::Connect);
        Ok(())
    }

    pub(crate) fn send(&mut self, id: SocketId, parts: &[&[u8]]) -> Outcome<usize> {
        let socket = &mut self.sockets[id];
        if socket.error.is_some() || socket.has_sent_end {
            return Err(libc::EPIPE);
        }
        if socket.readiness() & EPOLLOUT == 0 {
            return Err(EAGAIN);
        }

        let mut bytes = Vec::new();
        for part in parts {
            let space = WINDOW_BYTES - socket.unread_bytes - bytes.len();
            bytes.extend_from_slice(&part[..part.len().min(space)]);
        }
        let count = bytes.len();
        socket.unread_bytes += count;

        while self.splits_packets && bytes.len() > 1 && self.random.one_in(3) {
            let rest = bytes.split_off(1 + self.random.index(bytes.len() - 1));
            self.transmit(id, Packet::Data(std::mem::replace(&mut bytes, rest)));
        }
        self.transmit(id, Packet::Data(bytes));
        Ok(count)
    }

    pub(crate) fn receive(&mut self, id: SocketId, buffer: &mut [u8]) -> Outcome<usize> {
        let socket = &mut self.sockets[id];
        let count = socket.peek(buffer)?;
        socket.received.drain(..count);

        let peer = socket.peer.expect("a socket that has received has a peer");
        if self.sockets[peer].unread_bytes == WINDOW_BYTES {
            self.changed.push(peer);
        }
        self.sockets[peer].unread_bytes -= count;
        Ok(count)
    }

    pub(crate) fn end_writes(&mut self, id: SocketId) -> Outcome<()> {
        let socket = &mut self.sockets[id];
        socket.connection().or(Err(libc::ENOTCONN))?;
        if !std::mem::replace(&mut socket.has_sent_end, true) {
            self.transmit(id, Packet::End);
        }
        Ok(())
    }

    pub(super) fn close(&mut self, id: SocketId) {
        self.listeners.retain(|_, listener| *listener != id);
        while let Ok(waiting) = self.sockets[id].accept() {
            self.close(waiting);
        }

        let socket = &mut self.sockets[id];
        let has_unread = !std::mem::take(&mut socket.received).is_empty();
        if socket.error.replace(libc::ECONNRESET).is_some() {
            return;
        }
        if !socket.is_connected {
            socket.outgoing.clear();
        } else if has_unread {
            self.transmit(id, Packet::Reset);
        } else if !socket.has_sent_end {
            self.transmit(id, Packet::End);
        }
    }

    /// Ends a machine's connections without a word to their peers.
    pub(crate) fn lose_power(&mut self, machine: MachineId) {
        for id in 0..self.sockets.len() {
            let socket = &self.sockets[id];
            if socket.local.machine == machine && socket.error.is_none() {
                self.abandon(id);
            }
        }
    }

    pub(crate) fn set_link(&mut self, from: MachineId, to: MachineId, link: Link) {
        self.links.insert((from, to), link);
        let timers = self.timers.iter();
        self.timers = timers.map(|(_, id)| (self.now, *id)).collect();
    }

    pub(super) fn next_due(&self) -> Time {
        self.timers.first().map_or(NEVER, |(due, _)| *due)
    }

    /// Delivers the packets that are due.
    pub(super) fn deliver(&mut self, now: Time) {
        self.now = now;
        while self.next_due() <= now {
            let (_, id) = self.timers.pop_first().expect("a timer is due");
            self.deliver_from(id);
        }
    }

    fn deliver_from(&mut self, id: SocketId) {
        let drops_from_bytes = self.link_of(id).drops_from_bytes.unwrap_or(usize::MAX);
        let timeout = self.sockets[id].user_timeout;

        while let Some((arrival, packet)) = self.sockets[id].outgoing.front() {
            let is_dropped = packet.data().len() >= drops_from_bytes;
            let due = match is_dropped {
                true => arrival + timeout.unwrap_or(RETRANSMISSION_TIMEOUT),
                false => *arrival,
            };
            if due > self.now {
                self.timers.insert((due, id));
                return;
            }

            if is_dropped {
                self.abandon(id);
            } else if let Some((_, packet)) = self.sockets[id].outgoing.pop_front() {
                self.arrive(id, packet);
            }
        }
    }

    fn link_of(&self, id: SocketId) -> Link {
        let Socket { local, remote, .. } = &self.sockets[id];
        let link = self.links.get(&(local.machine, remote.machine));
        link.copied().unwrap_or_default()
    }

    fn transmit(&mut self, id: SocketId, packet: Packet) {
        let spread = match self.random.one_in(100) {
            true => 10 * MILLISECOND,
            false => 400 * MICROSECOND,
        };
        let latency = 100 * MICROSECOND + self.random.below(spread);
        let delay = self.link_of(id).delay.as_nanos() as Time;
        self.enqueue(id, self.departure(id, &packet) + latency + delay, packet);
    }

    fn departure(&self, id: SocketId, packet: &Packet) -> Time {
        let socket = &self.sockets[id];
        let is_between_brokers = socket.local.machine != 0 && socket.remote.machine != 0;
        if !self.is_congested || !is_between_brokers || packet.data().len() < BULK_BYTES {
            return self.now;
        }
        let arrivals = socket.outgoing.iter().map(|(arrival, _)| *arrival);
        arrivals.fold(self.now, Time::max) + BULK_DELAY
    }

    fn enqueue(&mut self, id: SocketId, arrival: Time, packet: Packet) {
        let outgoing = &mut self.sockets[id].outgoing;
        if outgoing.is_empty() {
            self.timers.insert((arrival, id));
        }
        outgoing.push_back((arrival, packet));
    }

    fn arrive(&mut self, sender: SocketId, packet: Packet) {
        self.hash.add(self.now);
        self.hash.add(sender as u64);
        self.hash.add_bytes(packet.data());

        let Some(id) = self.sockets[sender].peer else {
            return self.answer_connect(sender);
        };
        let socket = &mut self.sockets[id];
        match (packet, socket.error) {
            (Packet::Accept | Packet::Data(_), Some(_)) => {
                // The peer need not wait for its keepalive any longer.
                if let Some((_, Packet::Reset)) = socket.outgoing.front() {
                    socket.outgoing.clear();
                }
                self.transmit(id, Packet::Reset);
            }
            (Packet::Connect, _) | (Packet::End | Packet::Reset, Some(_)) => {}
            (Packet::Accept, None) => socket.is_connected = true,
            (Packet::Data(bytes), None) => socket.received.extend(&bytes),
            (Packet::End, None) => socket.has_received_end = true,
            (Packet::Reset, None) if socket.is_connected => self.fail(id, libc::ECONNRESET),
            (Packet::Reset, None) => self.fail(id, libc::ECONNREFUSED),
        }
        self.changed.push(id);
    }

    fn answer_connect(&mut self, client: SocketId) {
        let Socket { local, remote, .. } = self.sockets[client];
        let id = self.sockets.len();
        self.sockets[client].peer = Some(id);
        self.sockets.push(Socket {
            local: remote,
            remote: local,
            peer: Some(client),
            is_connected: true,
            ..Socket::default()
        });

        if let Some(&listener) = self.listeners.get(&remote.port) {
            self.sockets[listener].backlog.push_back(id);
            self.changed.push(listener);
            self.transmit(id, Packet::Accept);
        } else {
            self.fail(id, libc::ECONNREFUSED);
            self.transmit(id, Packet::Reset);
        }
    }

    /// Gives up a connection silently. The peer finds out when it sends data or a keepalive, or
    /// repeats its request to connect.
    fn abandon(&mut self, id: SocketId) {
        self.fail(id, libc::ETIMEDOUT);
        let silence = match self.sockets[id].peer.map(|peer| &self.sockets[peer]) {
            Some(peer) if peer.is_connected => peer.keepalive,
            Some(_) => Some(CONNECT_RETRANSMISSION),
            None => None,
        };
        if let Some(silence) = silence {
            self.enqueue(id, self.now + silence, Packet::Reset);
        }
    }

    fn fail(&mut self, id: SocketId, error: c_int) {
        self.sockets[id].outgoing.clear();
        self.sockets[id].error = Some(error);
        self.changed.push(id);
    }
}
