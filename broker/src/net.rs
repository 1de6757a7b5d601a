//! Listening sockets, HTTP serving and TLS.

mod client_certificates;
pub(crate) mod connection;
pub(crate) mod descriptors;
pub(crate) mod expiry;
pub(crate) mod server;
pub(crate) mod tls;
mod when_woken;

use anyhow::Context;
use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog. It is large so that a burst of clients is not refused. The system may cap it
/// at a lower value.
const BACKLOG: u32 = 4_096;

/// Listens on an address. `name` is the setting to mention in an error.
pub(crate) fn bind(addr: (std::net::IpAddr, u16), name: &str) -> anyhow::Result<TcpListener> {
    let listen = || {
        let socket = if addr.0.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        // Allow binding while connections of the previous process are still closing.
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
