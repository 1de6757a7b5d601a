//! A minimal Kafka client that sends exactly the requests a test asks for, including those that
//! client libraries never send.
//!
//! Except for [`Connection::call_any`], it uses the versions of each API that have no tagged
//! fields.

pub mod batch;
pub mod client;
pub mod request;
pub mod share;
pub mod transactions;

use anyhow::{Context, ensure};
use batch::Fetched;
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(60);
/// After this long, an idle connection finds out whether its broker has lost power.
const KEEPALIVE: Duration = Duration::from_secs(5);

static SENT: Mutex<BTreeSet<i16>> = Mutex::new(BTreeSet::new());

/// Returns whether this process has sent a request of `api`.
pub fn has_sent(api: Api) -> bool {
    let sent = SENT.lock().unwrap_or_else(PoisonError::into_inner);
    sent.contains(&(api as i16))
}

/// One connection to a Kafka port.
#[derive(Debug)]
pub struct Connection {
    /// The socket, for tests that write incomplete frames.
    pub stream: TcpStream,
    correlation: i32,
}

impl Connection {
    /// Connects without authenticating.
    ///
    /// # Errors
    /// All methods of this type fail if the connection fails or is closed, or if the response is
    /// malformed.
    pub async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address)
            .await
            .with_context(|| format!("connect to {address}"))?;
        stream.set_nodelay(true)?;
        set_socket_keepalive(&stream, true)?;
        set_tcp_keepidle(&stream, KEEPALIVE)?;
        Ok(Self {
            stream,
            correlation: 0,
        })
    }

    /// Connects and authenticates with a token, which must be accepted.
    pub async fn authenticated(address: SocketAddr, token: &str) -> anyhow::Result<Self> {
        let mut connection = Self::open(address).await?;
        let (code, message) = connection.authenticate(token).await?;
        ensure!(
            code == 0,
            "authentication failed with code {code}: {message}"
        );
        Ok(connection)
    }

    /// Runs SASL PLAIN, and returns the error code and message.
    pub async fn authenticate(&mut self, token: &str) -> anyhow::Result<(i16, String)> {
        self.call(Api::SaslHandshake, 1, |to| to.string("PLAIN"))
            .await?;
        let message = Bytes::from(format!("\0any\0{token}"));
        let response = self
            .call(Api::SaslAuthenticate, 1, |to| to.bytes(&[message]))
            .await?;
        let mut from = Reader::new(&response, false);
        Ok((
            from.i16()?,
            from.nullable_string()?.unwrap_or_default().to_owned(),
        ))
    }

    /// Sends a request without waiting for its response.
    pub async fn send(
        &mut self,
        api: Api,
        version: i16,
        body: impl FnOnce(&mut Writer) -> &mut Writer,
    ) -> anyhow::Result<()> {
        let mut to = self.header(api, version);
        body(&mut to);
        Ok(self.stream.write_all(&to.finish()).await?)
    }

    /// Starts the next request. Its first four bytes are reserved for its length.
    fn header(&mut self, api: Api, version: i16) -> Writer {
        let mut sent = SENT.lock().unwrap_or_else(PoisonError::into_inner);
        sent.insert(api as i16);

        self.correlation += 1;
        let mut to = Writer::bare();
        to.i32(0).i16(api as i16).i16(version);
        to.i32(self.correlation).string("test");
        to
    }

    /// Returns the body of the next response.
    pub async fn receive(&mut self) -> anyhow::Result<Bytes> {
        let read = async {
            let mut frame = vec![0; usize::try_from(self.stream.read_u32().await?)?];
            self.stream.read_exact(&mut frame).await?;
            anyhow::Ok(Bytes::from(frame).split_off(4))
        };
        tokio::time::timeout(TIMEOUT, read)
            .await
            .context("no response")?
    }

    /// Sends a request and returns the body of its response.
    pub async fn call(
        &mut self,
        api: Api,
        version: i16,
        body: impl FnOnce(&mut Writer) -> &mut Writer,
    ) -> anyhow::Result<Bytes> {
        self.send(api, version, body).await?;
        self.receive().await
    }

    /// Like [`Connection::call`], but supports every version of the API. For a
    /// [flexible](is_flexible) version, `body` writes compact lengths and must end each structure,
    /// including the request itself, with [`Writer::tags`].
    pub async fn call_any(
        &mut self,
        api: Api,
        version: i16,
        body: impl FnOnce(&mut Writer) -> &mut Writer,
    ) -> anyhow::Result<Bytes> {
        let flexible = is_flexible(api, version);
        let mut to = Writer::answer(0, flexible, flexible);
        body(&mut to);
        // Drop the first 8 bytes, the length and the correlation id, because the header has its own.
        // The remaining bytes are the header's tagged fields and the body.
        let encoded = to.finish().split_off(8);
        let mut frame = self.header(api, version).into_bytes().to_vec();
        frame.extend_from_slice(&encoded);
        let length = u32::try_from(frame.len() - 4)?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&frame).await?;

        let mut response = self.receive().await?;
        Ok(response.split_off(usize::from(flexible && api != Api::ApiVersions)))
    }

    /// Returns whether the broker closes the connection in time, without sending anything more.
    pub async fn is_closed_within(&mut self, timeout: Duration) -> bool {
        matches!(
            tokio::time::timeout(timeout, self.stream.read(&mut [0])).await,
            Ok(Ok(0) | Err(_))
        )
    }

    /// Sends one batch without waiting for the response; with `acks` 0 there is none.
    pub async fn send_produce(
        &mut self,
        topic: &str,
        partition: i32,
        acks: i16,
        batch: &Bytes,
    ) -> anyhow::Result<()> {
        self.send(Api::Produce, 3, |to| {
            to.nullable_string(None).i16(acks).i32(30_000);
            to.i32(1)
                .string(topic)
                .i32(1)
                .i32(partition)
                .bytes(std::slice::from_ref(batch))
        })
        .await
    }

    /// Returns the error code and base offset of the next Produce response.
    pub async fn produced(&mut self) -> anyhow::Result<(i16, i64)> {
        let response = self.receive().await?;
        let mut from = Reader::new(&response, false);
        skip_to_first_partition(&mut from)?;
        Ok((from.i16()?, from.i64()?))
    }

    /// Publishes one batch with `acks=all`, and returns the error code and base offset.
    pub async fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        batch: &Bytes,
    ) -> anyhow::Result<(i16, i64)> {
        self.send_produce(topic, partition, -1, batch).await?;
        self.produced().await
    }

    /// Fetches once without waiting, and returns the error code, the high watermark and the
    /// batches.
    pub async fn fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> anyhow::Result<(i16, i64, Bytes)> {
        let response = self
            .call(Api::Fetch, 4, |to| {
                to.i32(-1).i32(0).i32(0).i32(8 << 20).i8(0);
                to.i32(1)
                    .string(topic)
                    .i32(1)
                    .i32(partition)
                    .i64(offset)
                    .i32(8 << 20)
            })
            .await?;
        let mut from = Reader::new(&response, false);
        let _throttle_ms = from.i32()?;
        skip_to_first_partition(&mut from)?;
        let code = from.i16()?;
        let high_watermark = from.i64()?;
        let _last_stable = from.i64()?;
        let _aborted = from.list(|from| Ok((from.i64()?, from.i64()?)))?;
        Ok((
            code,
            high_watermark,
            response.slice_ref(from.bytes()?.unwrap_or_default()),
        ))
    }

    /// Returns the records from an offset to the high watermark. They must be uncompressed, and
    /// this broker must lead the partition.
    pub async fn records(
        &mut self,
        topic: &str,
        partition: i32,
        from: i64,
    ) -> anyhow::Result<Vec<Fetched>> {
        let mut all = Vec::new();
        let mut next = from;
        loop {
            let (code, high_watermark, batches) = self.fetch(topic, partition, next).await?;
            ensure!(
                code == 0,
                "fetching {topic}/{partition} at {next} failed with code {code}"
            );
            if next >= high_watermark {
                return Ok(all);
            }
            let (records, end) = batch::decode(batches)?;
            ensure!(
                end > next,
                "fetching {topic}/{partition} at {next} made no progress"
            );
            all.extend(records.into_iter().filter(|fetched| fetched.offset >= next));
            next = end;
        }
    }
}

/// Returns whether a version of an API has compact lengths and tagged fields.
pub fn is_flexible(api: Api, version: i16) -> bool {
    Api::ALL
        .into_iter()
        .any(|(known, _, _, first_flexible)| known == api && version >= first_flexible)
}

/// Skips the list lengths, topic name and index that precede the fields of a response's first
/// partition.
///
/// # Errors
/// The response ends early.
pub fn skip_to_first_partition(from: &mut Reader<'_>) -> Result<(), Malformed> {
    let _skipped = (from.i32()?, from.string()?, from.i32()?, from.i32()?);
    Ok(())
}
