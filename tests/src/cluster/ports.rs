//! Allocates ports for test processes. The ports are chosen so that no other socket takes a
//! process's port while that process is being restarted.

use rand::RngExt;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use tokio::net::TcpSocket;

/// The first port that is allocated to test processes. The range lies below the system's ephemeral
/// ports, so that an outgoing connection cannot take a stopped broker's port. It ends below 20,000,
/// because the client tests run at the same time and use the ports from there on.
const FIRST: u16 = 12_000;
const LAST: u16 = 19_999;

/// Returns an unused loopback address, never the same one twice in one process.
///
/// # Panics
/// If no free port is found.
pub fn free() -> SocketAddr {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    for _ in 0..1_000 {
        let port = rand::rng().random_range(FIRST..=LAST);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let new = GIVEN
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(port);
        if new && probe(address).is_ok() {
            return address;
        }
    }
    panic!("no free port between {FIRST} and {LAST}");
}

/// Binds `address` to find out whether it is in use.
///
/// The socket must not listen. A child that another thread is starting holds a copy of every socket
/// until its `exec`, and the copy of a listener would keep the port in use after the probe.
pub(crate) fn probe(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_probe_detects_a_listener_but_does_not_block_one() {
        let address = free();
        let _inherited = probe(address).unwrap();
        let _listener = TcpListener::bind(address).unwrap();
        assert_eq!(probe(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
