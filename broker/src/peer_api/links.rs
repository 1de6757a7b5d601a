//! The receiving end of a link. Requests are processed concurrently, and each response is sent as
//! soon as it is ready.

use crate::cluster::broker::Broker;
use crate::cluster::groups::peek::found_here;
use crate::net::connection::Connection;
use crate::net::tls::Socket;
use crate::peer::link::{Groups, make_room, session_of, write};
use crate::service::Service;
use crate::service::limits::memory::Backlog;
use crate::service::router::peer_handlers;
use anyhow::Context;
use bytes::BytesMut;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::upgrade::downcast;
use pubsub_core::group::work::Found;
use pubsub_core::group::{GroupError, GroupReply, GroupRequest};
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::partition::{AppendError, Appended};
use pubsub_core::peer::link::{AppendRequest, Frame, Kind, put, take};
use pubsub_core::peer::replicate;
use pubsub_core::peer::request::Request;
use std::os::fd::AsFd;
use std::pin::pin;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The maximum number of requests in progress on one link, and the maximum total size of those
/// requests in bytes. Requests beyond either limit are rejected, and the sender can retry them.
const AT_WORK_MAX: usize = 16_384;
const AT_WORK_BYTES_MAX: usize = 64 << 20;
/// How long a forwarded append waits for new cluster metadata that makes this broker the
/// partition's leader. The wait is needed because the forwarding broker may have received that
/// metadata before this broker did.
const IMAGE_WAIT: Duration = Duration::from_millis(150);
/// The timeout for a link on which nothing arrives. The sender closes idle links itself, so a
/// working link is never silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// The signals with which a broker's shutdown stops its incoming links.
#[derive(Clone)]
pub(crate) struct Ending {
    /// Once cancelled, no further appends are accepted.
    pub(crate) closing: CancellationToken,
    /// Tracks the accepted requests that still need a response.
    pub(crate) at_work: TaskTracker,
    /// Once cancelled, all links close.
    pub(crate) ended: CancellationToken,
}

/// A response, and the length of its request.
type Answer = (Frame, usize);

/// A link that another broker has opened.
pub(crate) struct Accepted {
    pub(crate) service: Service,
    pub(crate) from: BrokerId,
    pub(crate) ending: Ending,
}

impl Accepted {
    /// Moves the connection to `runtime` and serves it there. The connection must not stay on the
    /// peer listener's thread, because transferring records on that thread would delay heartbeats.
    pub(crate) async fn move_to(
        self,
        runtime: tokio::runtime::Handle,
        upgrade: OnUpgrade,
        groups: impl FnOnce(Option<&str>) -> Groups,
    ) {
        let Ok(upgraded) = upgrade.await else { return };
        let Ok(parts) = downcast::<TokioIo<Socket>>(upgraded) else {
            return;
        };
        let mut stream = parts.io.into_inner();
        let groups = match &stream {
            Either::Left(_) => groups(None),
            Either::Right(encrypted) => groups(session_of(encrypted.get_ref().1).as_deref()),
        };
        runtime.spawn(async move {
            if adopt(&mut stream).is_err() {
                return;
            }
            if let Err(error) = self
                .serve(stream, BytesMut::from(parts.read_buf), groups)
                .await
            {
                tracing::warn!(peer = %self.from, %error, "a link was closed");
            }
        });
    }

    async fn serve(
        &self,
        stream: Socket,
        mut input: BytesMut,
        mut groups: Groups,
    ) -> anyhow::Result<()> {
        let mut ended = pin!(self.ending.ended.cancelled());
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut out = BytesMut::new();
        let mut at_work = FuturesUnordered::new();
        let mut bytes = 0;
        let mut silence = tokio::time::interval_at(Instant::now() + SILENCE_MAX, SILENCE_MAX);
        let mut heard = true;
        let mut unsent = false;
        let connection = Connection::default();
        let mut backlog = Backlog::new(self.service.memory.clone(), connection.clone());
        let mut closed = pin!(connection.closed());
        loop {
            backlog.set(out.len());
            while let Some(mut frames) = groups.take(&mut input)? {
                while let Some(frame) = take(&mut frames)? {
                    bytes += frame.body.len();
                    let refused = at_work.len() >= AT_WORK_MAX || bytes > AT_WORK_BYTES_MAX;
                    at_work.push(self.answer(frame, refused));
                }
            }
            make_room(&mut input);
            tokio::select! {
                biased;
                Some(done) = at_work.next(), if !at_work.is_empty() => {
                    // Yield to the runtime first, so that the responses to appends that were
                    // committed together go out in one socket write.
                    if !at_work.is_empty() {
                        tokio::task::yield_now().await;
                    }
                    let mut done: Option<anyhow::Result<Answer>> = Some(done);
                    while let Some(answer) = done {
                        let (Frame { number, kind, body }, length) = answer?;
                        bytes -= length;
                        put(number, kind, &[&body], &mut out);
                        done = at_work.next().now_or_never().flatten();
                    }
                }
                written = write(&mut writer, &mut out), if unsent || !out.is_empty() => {
                    let Ok(held) = written else { return Ok(()) };
                    unsent = held;
                }
                read = reader.read_buf(&mut input) => {
                    heard = true;
                    if !matches!(read, Ok(1..)) {
                        return Ok(());
                    }
                }
                _ = silence.tick() => if !std::mem::take(&mut heard) { return Ok(()) },
                () = &mut ended => return Ok(()),
                () = &mut closed => anyhow::bail!("the other broker stopped reading, and its responses held memory"),
            }
        }
    }

    /// Handles one request. `refused` is set if the link already has too much work in progress.
    async fn answer(
        &self,
        Frame { number, kind, body }: Frame,
        refused: bool,
    ) -> anyhow::Result<Answer> {
        let length = body.len();
        let broker = self.service.cluster_layer();
        let answer = match kind {
            Kind::Ping => Vec::new(),
            Kind::Replicate => {
                let reply = broker
                    .inner
                    .replicas
                    .replicate(self.from, replicate::decode(body)?)
                    .await;
                serde_json::to_vec(&reply.context("this broker is stopping")?)?
            }
            Kind::Append if self.ending.closing.is_cancelled() => {
                serde_json::to_vec(&Err::<Appended, _>(AppendError::NotLeader { leader: None }))?
            }
            Kind::Append if refused => {
                serde_json::to_vec(&Err::<Appended, _>(AppendError::Overloaded))?
            }
            Kind::Append => {
                let _at_work = self.ending.at_work.token();
                serde_json::to_vec(&append(broker, AppendRequest::decode(body)?).await)?
            }
            Kind::Group if refused => {
                serde_json::to_vec(&Err::<GroupReply, _>(GroupError::Unavailable))?
            }
            Kind::Group => {
                let _at_work = self.ending.at_work.token();
                let request: GroupRequest = serde_json::from_slice(&body)?;
                serde_json::to_vec(&broker.inner.groups.here(request).await)?
            }
            Kind::Ends => {
                let partitions: Vec<TopicPartition> = serde_json::from_slice(&body)?;
                serde_json::to_vec(&broker.inner.ends.led_here(&partitions))?
            }
            Kind::Look if refused => serde_json::to_vec(&None::<Found>)?,
            Kind::Look => {
                let peek = serde_json::from_slice(&body)?;
                let inner = &broker.inner;
                serde_json::to_vec(
                    &found_here(&inner.replicas, &inner.store, broker.image(), &peek).await,
                )?
            }
            Kind::Delayed if refused => serde_json::to_vec(&None::<usize>)?,
            Kind::Delayed => {
                let (led, topic) = serde_json::from_slice(&body)?;
                serde_json::to_vec(&broker.inner.delayed.waiting_for(led, topic).await)?
            }
            Kind::Rpc => {
                let _at_work = self.ending.at_work.token();
                let request = Request::decode(body).context("a malformed request")?;
                Box::pin(peer_handlers::answer(&self.service, request)).await
            }
        };
        Ok((
            Frame {
                number,
                kind,
                body: answer.into(),
            },
            length,
        ))
    }
}

/// Registers the socket with the calling task's runtime, instead of the runtime that accepted it.
fn adopt(stream: &mut Socket) -> std::io::Result<()> {
    let socket = match stream {
        Either::Left(socket) => socket,
        Either::Right(encrypted) => encrypted.get_mut().0,
    };
    let same = std::net::TcpStream::from(socket.as_fd().try_clone_to_owned()?);
    *socket = TcpStream::from_std(same)?;
    Ok(())
}

async fn append(broker: &Broker, request: AppendRequest) -> Result<Appended, AppendError> {
    let AppendRequest {
        partition,
        acks,
        expected_offset,
        timeout_ms,
        batch,
    } = request;
    let begun = Instant::now();
    let deadline = begun + Duration::from_millis(timeout_ms.into());
    let mut images = broker.images();
    loop {
        images.mark_unchanged();
        let left = deadline.saturating_duration_since(Instant::now());
        let result = broker
            .append(partition, batch.clone(), acks, expected_offset, left)
            .await;
        // After `NotLeader`, wait briefly for a newer image that makes this broker the leader, and
        // retry. Skip the wait if this broker is stopping, because it will then not become the
        // leader.
        if !matches!(result, Err(AppendError::NotLeader { .. })) || broker.is_stopping() {
            return result;
        }
        let newer =
            tokio::time::timeout_at(deadline.min(begun + IMAGE_WAIT), images.changed()).await;
        if !matches!(newer, Ok(Ok(()))) {
            return result;
        }
    }
}
