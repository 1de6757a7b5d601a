//! Accepts connections on a listener, and serves HTTP/1.1 and HTTP/2 on them.

use crate::auth::Via;
use crate::net::client_certificates::log_refusal;
use crate::net::connection::Connection;
use crate::net::descriptors::{Admission, Admitted, Port};
use crate::net::tls::{Encryption, Socket};
use crate::net::when_woken::when_woken;
use axum::response::{IntoResponse, Response};
use http::{Request, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use pubsub_client::peer_tls::TLS_FIRST_BYTE;
use pubsub_core::wire::error::{PROBLEM_JSON, Problem, ProblemCode};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::{Service, ServiceExt};

/// How long a stopping server waits for requests in flight.
const DRAIN: Duration = Duration::from_secs(2);
/// How long a new connection may stay open without sending anything.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may take to send the headers of its next request. This timeout also limits how
/// long a connection may be idle.
///
/// The value exceeds the idle timeouts of clients and proxies (a minute or two) and of load
/// balancers (ten minutes), so that they close an idle connection before the broker does. If the
/// broker closed a connection just as a client sent a request, the client could not know the
/// request's outcome.
const HEAD_TIMEOUT: Duration = Duration::from_secs(620);
/// The maximum size of a request line and its headers, in bytes. The broker has to buffer this much
/// before it can check the client's token.
const HEAD_BYTES_MAX: usize = 128 << 10;

/// The maximum number of unsent bytes that the kernel buffers for a socket, in addition to the
/// bytes in flight. By default, the kernel buffers megabytes for each stalled client. That memory
/// counts against the container's memory limit, but the broker's memory budget does not account for
/// it.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Accepts connections until cancelled, and then waits a bounded time for requests in flight.
///
/// # Errors
/// Never fails. An error from `accept` is logged and retried.
pub(crate) async fn serve<S>(
    listener: TcpListener,
    port: Port,
    service: S,
    encryption: Encryption,
    cancel: CancellationToken,
) -> anyhow::Result<()>
where
    S: Service<Request<Incoming>, Response = Response, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(1_024);

    let connections = TaskTracker::new();
    let mut admission = Admission::new(port);
    while let Some((stream, from, admitted)) = accept(&listener, &mut admission, &cancel).await {
        // A child token per connection avoids contention on the parent token's lock.
        let cancel = cancel.child_token();
        let builder = builder.clone();
        let service = service.clone();
        let encryption = encryption.clone();

        connections.spawn(async move {
            let handle = admitted.connection();
            let served = async {
                let greeted = cancel.run_until_cancelled(greet(stream, from, &encryption, handle)).await;
                let Some((stream, via)) = greeted.flatten() else { return };

                if encryption.only && !via.encrypted {
                    let refusal = service_fn(async |_: Request<Incoming>| Ok::<_, Infallible>(only_encrypted()));
                    // Ignore errors. The connection only serves to send the error response, and it
                    // does not matter if the client disconnects before it receives that response.
                    let _ = builder.serve_connection(TokioIo::new(stream), refusal).await;
                } else {
                    serve_connection(&builder, (stream, via), service, handle, &cancel).await;
                }
            };

            tokio::select! {
                biased;
                () = served => {}
                () = when_woken(handle.closed()) => tracing::debug!(%from, "a connection was closed to free memory or a descriptor"),
            }
        });
    }

    drop(listener);
    connections.close();
    if tokio::time::timeout(DRAIN, connections.wait())
        .await
        .is_err()
    {
        tracing::info!("some requests were still in flight at shutdown");
    }
    Ok(())
}

/// Serves requests on one connection until the client disconnects. If the connection is set to
/// drain or the listener is stopped, finishes the requests in flight and then returns.
async fn serve_connection<S>(
    builder: &auto::Builder<TokioExecutor>,
    (stream, via): (Socket, Via),
    service: S,
    handle: &Connection,
    cancel: &CancellationToken,
) where
    S: Service<Request<Incoming>, Response = Response, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let shared = handle.clone();
    let service = service.map_request(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(via);
        request.extensions_mut().insert(shared.clone());
        request
    });
    let service = TowerToHyperService::new(service);
    let mut connection = pin!(
        builder
            .serve_connection_with_upgrades(TokioIo::new(stream), service)
            .into_owned()
    );

    let ending = async {
        tokio::select! {
            biased;
            () = handle.draining() => {}
            () = handle.certificate_expired() => {}
        }
    };
    let served = tokio::select! {
        biased;
        served = &mut connection => served,
        _ = when_woken(cancel.run_until_cancelled(ending)) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(error, "a connection ended");
    }
}

/// Returns the next admitted connection, or `None` once cancelled.
pub(crate) async fn accept(
    listener: &TcpListener,
    admission: &mut Admission,
    cancel: &CancellationToken,
) -> Option<(TcpStream, SocketAddr, Admitted)> {
    loop {
        match cancel.run_until_cancelled(listener.accept()).await? {
            Ok((stream, from)) => {
                let Some(admitted) = admission.admit().await else {
                    continue;
                };

                // Disable Nagle's algorithm, so that small responses are sent immediately. If that
                // fails, the connection is only slower.
                let _ = stream.set_nodelay(true);
                #[cfg(target_os = "linux")]
                limit_stalled_client(&stream);
                return Some((stream, from, admitted));
            }
            Err(error) => {
                // The process has probably run out of file descriptors. Wait briefly, so that other
                // connections can close and free some.
                tracing::warn!(%error, "a connection was not accepted");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Sets socket options that protect against a client that has stopped reading. They limit how long
/// the connection stays open, and how much kernel memory it uses.
#[cfg(target_os = "linux")]
fn limit_stalled_client(stream: &TcpStream) {
    // A socket that rejects these options still works.
    let _ = rustix::net::sockopt::set_tcp_user_timeout(stream, pubsub_core::limits::STALLED_MS_MAX);
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Waits for the client's first byte, and performs a TLS handshake if the client starts one.
/// Returns `None` on a timeout or an error.
pub(crate) async fn greet(
    stream: TcpStream,
    from: SocketAddr,
    encryption: &Encryption,
    connection: &Connection,
) -> Option<(Socket, Via)> {
    let greeted = async {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first == [TLS_FIRST_BYTE] {
            encryption.accept(stream, connection).await
        } else {
            Ok(Either::Left(stream))
        }
    };
    let stream = tokio::time::timeout(FIRST_BYTE_TIMEOUT, greeted)
        .await
        .ok()?
        .inspect_err(|error| log_handshake(error, from))
        .ok()?;
    let via = Via {
        from: from.ip().to_canonical(),
        encrypted: matches!(stream, Either::Right(_)),
    };
    Some((stream, via))
}

fn log_handshake(error: &std::io::Error, from: SocketAddr) {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(rustls::Error::InvalidCertificate(refusal)) = cause {
        log_refusal(refusal, from.ip().to_canonical());
    } else {
        tracing::debug!(%error, "a TLS handshake failed");
    }
}

/// Returns the response to a plain-text request on a port that requires TLS.
fn only_encrypted() -> Response {
    let problem = Problem::of(
        ProblemCode::TlsRequired,
        "this port accepts only TLS connections: use https:// in the address".to_owned(),
    );
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::BAD_REQUEST);
    let body = serde_json::to_vec(&problem).expect("a problem has only string keys");
    (
        status,
        [
            (header::CONTENT_TYPE, PROBLEM_JSON),
            (header::CONNECTION, "close"),
        ],
        body,
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use axum::Router;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    /// Returns how long the server kept a connection open after the client sent `said`.
    async fn kept(said: &[u8]) -> Duration {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let router = Router::new().route("/", axum::routing::get(async || "here"));
        tokio::spawn(serve(
            listener,
            Port::Http,
            router,
            Encryption::default(),
            CancellationToken::new(),
        ));
        client.write_all(said).await.unwrap();
        let begun = tokio::time::Instant::now();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer.is_empty(), said.is_empty());
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_outlives_the_pools_of_clients_unless_it_was_never_used() {
        assert!(kept(b"GET / HTTP/1.1\r\nhost: here\r\n\r\n").await > Duration::from_secs(600));
        assert!(kept(b"").await < Duration::from_secs(15));
    }
}
