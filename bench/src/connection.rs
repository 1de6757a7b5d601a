//! One HTTP connection, kept open: HTTP/1.1 with one request in flight, or HTTP/2 with many.

use anyhow::Context;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper_util::rt::{TokioExecutor, TokioIo};
use pubsub_core::wire::dedup::IDEMPOTENCY_KEY_HEADER;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::UNIX_EPOCH;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// An HTTP connection that several workers of the load generator share.
#[derive(Clone)]
pub(crate) struct Connection {
    host: Arc<str>,
    sender: Sender,
    authorization: Option<HeaderValue>,
    /// Whether each request gets a new idempotency key.
    pub(crate) sends_keys: bool,
}

#[derive(Clone)]
enum Sender {
    One(Arc<Mutex<http1::SendRequest<Full<Bytes>>>>),
    Many(http2::SendRequest<Full<Bytes>>),
}

impl Connection {
    pub(crate) async fn open(address: &str, http2: bool) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address)
            .await
            .with_context(|| format!("connect to {address}"))?;
        stream.set_nodelay(true)?;
        let io = TokioIo::new(stream);
        let sender = if http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
            tokio::spawn(connection);
            Sender::Many(sender)
        } else {
            let (sender, connection) = http1::handshake(io).await?;
            tokio::spawn(connection);
            Sender::One(Arc::new(Mutex::new(sender)))
        };
        Ok(Self {
            host: Arc::from(address),
            sender,
            authorization: authorization()?,
            sends_keys: false,
        })
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> anyhow::Result<(u16, Bytes)> {
        let (status, body) = self.begin(method, path, content_type, body).await?;
        Ok((status, body.collect().await?.to_bytes()))
    }

    /// Sends a request and returns the response's status and streaming body.
    pub(crate) async fn begin(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> anyhow::Result<(u16, Incoming)> {
        let uri = match self.sender {
            Sender::One(_) => path.to_owned(),
            Sender::Many(_) => format!("http://{}{path}", self.host),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(uri)
            .header("host", &*self.host);
        if let Some(value) = &self.authorization {
            request = request.header(AUTHORIZATION, value);
        }
        if self.sends_keys {
            request = request.header(IDEMPOTENCY_KEY_HEADER, next_key());
        }
        let request = request
            .header("content-type", content_type)
            .body(Full::new(body))?;
        let answer = match &self.sender {
            Sender::One(sender) => {
                let mut sender = sender.lock().await;
                sender.ready().await?;
                sender.send_request(request).await?
            }
            Sender::Many(sender) => {
                let mut sender = sender.clone();
                sender.ready().await?;
                sender.send_request(request).await?
            }
        };
        Ok((answer.status().as_u16(), answer.into_body()))
    }
}

/// Returns the header for `PUBSUB_TOKEN`, or else for the token in `PUBSUB_TOKEN_FILE`.
fn authorization() -> anyhow::Result<Option<HeaderValue>> {
    let set = |name: &str| std::env::var(name).ok().filter(|it| !it.trim().is_empty());
    let token = match (set("PUBSUB_TOKEN"), set("PUBSUB_TOKEN_FILE")) {
        (Some(token), _) => token,
        (None, Some(file)) => std::fs::read_to_string(&file)
            .with_context(|| format!("read {file} (PUBSUB_TOKEN_FILE)"))?,
        (None, None) => return Ok(None),
    };

    let value = HeaderValue::try_from(format!(
        "Bearer {}",
        token.trim_start_matches('\u{feff}').trim()
    ));
    Ok(Some(
        value.context("the token contains invalid characters")?,
    ))
}

/// Returns an idempotency key that has not been used in this run or in any earlier run of the
/// benchmark.
fn next_key() -> String {
    static RUN: LazyLock<u128> =
        LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{}-{}", *RUN, NEXT.fetch_add(1, Ordering::Relaxed))
}
