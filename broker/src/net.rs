//! Listening sockets, HTTP serving and TLS.

pub(crate) mod connection;
pub(crate) mod descriptors;
pub(crate) mod server;
pub(crate) mod tls;

use anyhow::Context;
use tokio::net::{TcpListener, TcpSocket};

/// Connections that may wait to be accepted, so that a burst of clients is not sent away; the system may set a lower bound.
const BACKLOG: u32 = 4_096;

/// Listens on an address. `name` is the setting that an error names.
pub(crate) fn bind(addr: (std::net::IpAddr, u16), name: &str) -> anyhow::Result<TcpListener> {
    let listen = || {
        let socket = if addr.0.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        // Connections of the process before may still be closing.
        socket.set_reuseaddr(true)?;
        socket.bind(addr.into())?;
        socket.listen(BACKLOG)
    };
    listen().with_context(|| {
        format!(
            "{name}: cannot listen on {}:{} (is another program using the port? choose another one)",
            addr.0, addr.1
        )
    })
}
