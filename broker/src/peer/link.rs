//! Long-lived connections to other brokers. All callers share a connection, and requests that are
//! queued at the same time are sent together.

mod signed;

use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, StatusCode};
use hyper_rustls::MaybeHttpsStream;
use hyper_util::rt::TokioIo;
use pubsub_core::ids::{BrokerId, ClusterId};
use pubsub_core::peer::link::{Frame, Kind, put, take};
use signed::GROUP_BYTES;
pub(crate) use signed::{Groups, session_of};
use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// The maximum number of requests queued for one broker.
const QUEUE_MAX: usize = 1_024;
/// The maximum number of outstanding requests to one broker. If this limit is exceeded, the
/// connection is closed.
const OWED_MAX: usize = 100_000;
/// An idle connection is closed after this many seconds, before any network device on the path
/// drops it.
const IDLE_SECONDS: u32 = 30;
/// If a connection has outstanding requests and receives nothing for this many seconds, it is
/// closed. While waiting, this broker pings the peer once per second.
const SILENT_SECONDS: u32 = 4;
/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The reason why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    /// There was no connection, so the request was not sent.
    #[error("there is no connection to the broker")]
    NotSent,
    /// The request may have been applied.
    #[error("the broker did not respond")]
    NoAnswer,
    /// The other broker runs a release that does not support this kind of request.
    #[error("the broker does not support this request")]
    Older,
}

/// The protocol name in the HTTP upgrade to a link.
pub(crate) const PROTOCOL: &str = "pubsub-link";
/// The header that carries the receiver's challenge in the response that upgrades a connection to a
/// link. The link's signing key is derived from this challenge and the cluster secret.
pub(crate) const CHALLENGE_HEADER: &str = "pubsub-challenge";

/// The header of the upgrade response that carries the newest request kind that the peer supports.
pub(crate) const NEWEST_KIND_HEADER: &str = "pubsub-newest-kind";

/// A header in the response that upgrades a connection to a link. A link normally signs every group
/// of requests that it sends. With this header, the receiver indicates that on a TLS connection
/// only the first group needs a signature.
pub(crate) const SIGN_ONCE_HEADER: &str = "pubsub-sign-once";

/// A plain or encrypted connection, as the HTTP client creates it.
type Connection = MaybeHttpsStream<TokioIo<TcpStream>>;

/// A connection that was upgraded to a link.
pub(crate) struct Opened {
    pub(crate) stream: TokioIo<Connection>,
    pub(crate) groups: Groups,
    /// The newest request kind that the peer supports.
    pub(crate) newest_kind: u8,
}

struct Asked {
    kind: Kind,
    parts: Vec<Bytes>,
    reply: oneshot::Sender<Result<Bytes, LinkError>>,
}

/// One link to each other broker, opened on demand.
#[derive(Clone)]
pub(crate) struct Links(Arc<Shared>);

struct Shared {
    me: BrokerId,
    cluster: watch::Receiver<Option<ClusterId>>,
    endpoints: Endpoints,
    peers: PeerClient,
    timeout_scale: u32,
    open: Mutex<HashMap<BrokerId, mpsc::Sender<Asked>>>,
}

impl Links {
    /// Creates an empty set of links. No connection is opened yet.
    pub(crate) fn new(
        me: BrokerId,
        cluster: watch::Receiver<Option<ClusterId>>,
        endpoints: Endpoints,
        peers: PeerClient,
        timeout_scale: u32,
    ) -> Self {
        Self(Arc::new(Shared {
            me,
            cluster,
            endpoints,
            peers,
            timeout_scale,
            open: Mutex::default(),
        }))
    }

    /// Returns the HTTP client for requests to other brokers that are not sent over a link.
    pub(crate) fn peers(&self) -> &PeerClient {
        &self.0.peers
    }

    /// Sends a request to a broker and waits for the response.
    ///
    /// # Errors
    /// See [`LinkError`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may or may not have been sent.
    pub(crate) async fn ask(
        &self,
        to: BrokerId,
        kind: Kind,
        parts: [Bytes; 2],
        within: Duration,
    ) -> Result<Bytes, LinkError> {
        let (reply, answer) = oneshot::channel();
        let parts = parts.into();
        let link = self.link(to);
        let deadline = Instant::now() + within;
        match tokio::time::timeout_at(deadline, link.send(Asked { kind, parts, reply })).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return Err(LinkError::NotSent),
        }
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Err(LinkError::NoAnswer),
        }
    }

    /// Like [`Links::ask`], but queues the request before it returns, so that requests are sent in
    /// the order of the calls. The caller must apply a timeout.
    pub(crate) fn enqueue(
        &self,
        to: BrokerId,
        kind: Kind,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = Result<Bytes, LinkError>> + use<> {
        let (reply, response) = oneshot::channel();
        let is_queued = self.link(to).try_send(Asked { kind, parts, reply }).is_ok();

        async move {
            if !is_queued {
                return Err(LinkError::NotSent);
            }
            response.await.unwrap_or(Err(LinkError::NoAnswer))
        }
    }

    /// Closes the link to an unresponsive broker. The next request opens a new one.
    pub(crate) fn hang_up(&self, to: BrokerId) {
        self.0
            .open
            .lock()
            .expect("no holder of this lock panics")
            .remove(&to);
    }

    fn link(&self, to: BrokerId) -> mpsc::Sender<Asked> {
        let mut open = self.0.open.lock().expect("no holder of this lock panics");
        let link = open.entry(to).or_insert_with(|| {
            let (link, asked) = mpsc::channel(QUEUE_MAX);
            tokio::spawn(run(self.0.clone(), to, asked));
            link
        });
        link.clone()
    }
}

/// Maintains the link to one broker, reconnecting when a request arrives after the connection has
/// closed.
async fn run(shared: Arc<Shared>, to: BrokerId, mut asked: mpsc::Receiver<Asked>) {
    while let Some(first) = asked.recv().await {
        match open(&shared, to).await {
            Ok(link) => {
                let second = Duration::from_secs(1) * shared.timeout_scale;
                converse(link, first, &mut asked, second).await;
            }
            Err(error) => {
                // Fail all queued requests, because they were waiting for the same connection.
                let mut refused = Some(first);
                while let Some(one) = refused {
                    // Sending fails if the caller has stopped waiting for the response, which is
                    // harmless.
                    let _ = one.reply.send(Err(error));
                    refused = asked.try_recv().ok();
                }
            }
        }
    }
}

async fn open(shared: &Shared, to: BrokerId) -> Result<Opened, LinkError> {
    let endpoint = shared.endpoints.get(to).ok_or(LinkError::NotSent)?;
    let cluster = shared.cluster.borrow().ok_or(LinkError::NotSent)?;
    let path = path(shared.me, to, Some(cluster));
    let within = CONNECT_TIMEOUT * shared.timeout_scale;
    let opened =
        tokio::time::timeout(within, upgraded(&shared.peers, &endpoint.peer_base, &path)).await;
    opened.map_err(|_| LinkError::NotSent)?
}

/// Returns the path of the request that opens a link.
pub(crate) fn path(from: BrokerId, to: BrokerId, cluster: Option<ClusterId>) -> String {
    match cluster {
        Some(cluster) => format!("/internal/link?from={from}&to={to}&cluster={cluster}"),
        None => format!("/internal/link?from={from}&to={to}"),
    }
}

/// Returns the newest request kind that a peer supports, from the headers of its upgrade response.
pub(crate) fn newest_kind(headers: &HeaderMap) -> u8 {
    headers
        .get(NEWEST_KIND_HEADER)
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .unwrap_or(Kind::Ping as u8)
}

/// Opens a connection to the peer listener at `base` and upgrades it to a link.
async fn upgraded(peers: &PeerClient, base: &str, path: &str) -> Result<Opened, LinkError> {
    let answer = peers
        .upgrade(base, path, PROTOCOL)
        .await
        .map_err(|_| LinkError::NotSent)?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(LinkError::NotSent);
    }
    let said = |name| {
        answer
            .headers()
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let challenge = said(CHALLENGE_HEADER).unwrap_or_default().to_owned();
    let accepts_once = said(SIGN_ONCE_HEADER).is_some();
    let newest_kind = newest_kind(answer.headers());
    let upgraded = hyper::upgrade::on(answer)
        .await
        .map_err(|_| LinkError::NotSent)?;
    let parts = upgraded
        .downcast::<Connection>()
        .map_err(|_| LinkError::NotSent)?;
    let session = match &parts.io {
        MaybeHttpsStream::Https(stream) if accepts_once => session_of(stream.inner().get_ref().1),
        _ => None,
    };
    let groups = Groups::new(peers.secret(), &challenge, session.as_deref());
    Ok(Opened {
        stream: TokioIo::new(parts.io),
        groups,
        newest_kind,
    })
}

/// Reserves buffer space, so that data that arrives together is read in one call.
pub(crate) fn make_room(input: &mut BytesMut) {
    if input.capacity() - input.len() < READ_BYTES / 2 {
        input.reserve(READ_BYTES);
    }
}

/// Writes part of `out`. If `out` is empty, flushes the data that an encrypted connection has
/// buffered. Returns whether a flush may still be needed.
///
/// # Errors
/// Fails if the connection is broken.
///
/// # Cancel safety
/// Unwritten bytes stay in `out`.
pub(crate) async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    out: &mut BytesMut,
) -> io::Result<bool> {
    if out.is_empty() {
        return writer.flush().await.map(|()| false);
    }
    writer.write_buf(out).await.map(|_| true)
}

/// The requests on one connection that are waiting for a response, by request number.
struct Owed {
    newest_kind: u8,
    replies: HashMap<u32, oneshot::Sender<Result<Bytes, LinkError>>>,
    next: u32,
}

impl Owed {
    /// Encodes the requests in `arrived` into `out`. The requests are packed into groups, and each
    /// group is signed as a whole.
    fn send(&mut self, arrived: &mut Vec<Asked>, groups: &mut Groups, out: &mut BytesMut) {
        let mut start = Groups::begin(out);
        for Asked { kind, parts, reply } in arrived.drain(..) {
            // Skip a request whose caller has already given up. That caller may retry, and the
            // request must not be applied twice.
            if reply.is_closed() {
                continue;
            }
            if kind as u8 > self.newest_kind {
                // Sending fails if the caller has stopped waiting for the response, which is
                // harmless.
                let _ = reply.send(Err(LinkError::Older));
                continue;
            }
            let parts: Vec<&[u8]> = parts.iter().map(Bytes::as_ref).collect();
            put(self.number(), kind, &parts, out);
            self.replies.insert(self.next, reply);
            if out.len() - start > GROUP_BYTES {
                groups.end(start, out);
                start = Groups::begin(out);
            }
        }
        groups.end(start, out);
    }

    fn ping(&mut self, groups: &mut Groups, out: &mut BytesMut) {
        let start = Groups::begin(out);
        put(self.number(), Kind::Ping, &[], out);
        groups.end(start, out);
    }

    fn number(&mut self) -> u32 {
        self.next = self.next.wrapping_add(1);
        self.next
    }

    /// Passes each complete response at the start of `input` to the caller that waits for it.
    /// Returns `None` if the connection is no longer usable.
    fn answer(&mut self, input: &mut BytesMut) -> Option<()> {
        while let Some(Frame { number, body, .. }) = take(input).ok()? {
            if let Some(reply) = self.replies.remove(&number) {
                // Sending fails if the caller has stopped waiting for the response, which is
                // harmless.
                let _ = reply.send(Ok(body));
            }
        }
        (self.replies.len() <= OWED_MAX).then_some(())
    }
}

/// Sends requests and delivers responses until the connection breaks or is no longer needed.
/// Requests that are still outstanding then fail with an unknown outcome.
async fn converse(
    Opened {
        stream,
        mut groups,
        newest_kind,
    }: Opened,
    first: Asked,
    asked: &mut mpsc::Receiver<Asked>,
    second: Duration,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut owed = Owed {
        newest_kind,
        replies: HashMap::new(),
        next: 0,
    };
    let mut input = BytesMut::new();
    let mut out = BytesMut::new();
    let mut arrived = vec![first];
    let mut seconds = tokio::time::interval_at(Instant::now() + second, second);
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut silent = 0;
    let mut unsent = false;
    loop {
        if !arrived.is_empty() {
            silent = if owed.replies.is_empty() { 0 } else { silent };
            owed.send(&mut arrived, &mut groups, &mut out);
        }
        make_room(&mut input);
        tokio::select! {
            biased;
            // While a write is in progress, new requests queue up and are sent together in the next
            // one.
            count = asked.recv_many(&mut arrived, QUEUE_MAX), if out.is_empty() => {
                if count == 0 {
                    return;
                }
                // Yield so that more requests can be queued and sent in the same write. Yielding
                // would not help replication, whose requests are already combined.
                if arrived[0].kind != Kind::Replicate {
                    tokio::task::yield_now().await;
                }
            }
            written = write(&mut writer, &mut out), if unsent || !out.is_empty() => {
                let Ok(held) = written else { return };
                unsent = held;
                // If a write made progress but is not finished, the peer is still receiving data.
                // Reset the timeout, so that a slow network is not mistaken for an unresponsive
                // peer.
                silent = if out.is_empty() { silent } else { 0 };
            }
            read = reader.read_buf(&mut input) => {
                silent = 0;
                if !matches!(read, Ok(1..)) || owed.answer(&mut input).is_none() {
                    return;
                }
            }
            _ = seconds.tick() => {
                silent += 1;
                match owed.replies.is_empty() {
                    true if silent >= IDLE_SECONDS => return,
                    false if silent >= SILENT_SECONDS => return,
                    false if out.is_empty() => owed.ping(&mut groups, &mut out),
                    _ => {}
                }
            }
        }
    }
}
