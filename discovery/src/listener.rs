//! Accepts plain and TLS connections on one port. Brokers use TLS, while probes and scrapers do
//! not.

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use pubsub_client::peer_tls::{PeerTls, TLS_FIRST_BYTE};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The timeout for a new connection's first byte and TLS handshake.
const GREETING: Duration = Duration::from_secs(10);
/// The maximum number of established connections queued for the HTTP server.
const WAITING_MAX: usize = 128;

type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// Yields connections after their TLS handshake has completed, so that a slow handshake does not
/// block other connections.
pub(crate) struct Listener {
    address: SocketAddr,
    greeted: mpsc::Receiver<(Socket, SocketAddr)>,
}

impl Listener {
    /// Starts a task that accepts connections until the listener is dropped.
    pub(crate) fn new(address: SocketAddr, mut plain: TcpListener, tls: Option<PeerTls>) -> Self {
        let (greeted, taken) = mpsc::channel(WAITING_MAX);
        let acceptor = tls.map(|tls| TlsAcceptor::from(tls.server()));
        tokio::spawn(async move {
            loop {
                let (stream, from) = tokio::select! {
                    // This `accept` waits and retries when file descriptors are exhausted.
                    accepted = axum::serve::Listener::accept(&mut plain) => accepted,
                    () = greeted.closed() => return,
                };
                let greeted = greeted.clone();
                let acceptor = acceptor.clone();
                tokio::spawn(async move {
                    let greeting = tokio::time::timeout(GREETING, greet(stream, acceptor)).await;
                    if let Ok(Ok(stream)) = greeting {
                        // The send fails only when the service is stopping.
                        let _ = greeted.send((stream, from)).await;
                    }
                });
            }
        });
        Self {
            address,
            greeted: taken,
        }
    }
}

/// Whether a connection uses TLS.
#[derive(Clone, Copy)]
pub(crate) struct Encrypted(pub(crate) bool);

impl Connected<IncomingStream<'_, Listener>> for Encrypted {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        Self(matches!(stream.io(), Either::Right(_)))
    }
}

async fn greet(stream: TcpStream, acceptor: Option<TlsAcceptor>) -> io::Result<Socket> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    match acceptor.filter(|_| first == [TLS_FIRST_BYTE]) {
        Some(acceptor) => Ok(Either::Right(acceptor.accept(stream).await?)),
        None => Ok(Either::Left(stream)),
    }
}

impl axum::serve::Listener for Listener {
    type Io = Socket;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Socket, SocketAddr) {
        match self.greeted.recv().await {
            Some(accepted) => accepted,
            // Cannot happen, because the accept task exits only after this listener is dropped.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
