//! A connection that sends one request and then waits for its response.

use super::{kafka, nats};
use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use pubsub_core::kafka::Api;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The maximum size of the input buffer, in bytes. It is larger than any response that the
/// benchmark requests.
const INPUT_BYTES_MAX: usize = 64 << 20;

/// A connection for the Kafka or the NATS protocol.
pub(crate) struct Socket {
    stream: TcpStream,
    input: BytesMut,
}

/// Opens a TCP connection with `TCP_NODELAY`.
pub(crate) async fn connect(address: &str) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(address)
        .await
        .with_context(|| format!("connect to {address}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Socket {
    pub(crate) async fn open(address: &str) -> anyhow::Result<Self> {
        Ok(Self {
            stream: connect(address).await?,
            input: BytesMut::new(),
        })
    }

    /// Connects to NATS and subscribes to [`Self::inbox`].
    pub(crate) async fn open_nats(address: &str) -> anyhow::Result<Self> {
        let mut socket = Self::open(address).await?;
        let hello = nats::hello(&socket.inbox()?);
        socket.stream.write_all(hello.as_bytes()).await?;
        Ok(socket)
    }

    /// Returns the prefix of the NATS subjects that this connection receives.
    pub(crate) fn inbox(&self) -> anyhow::Result<String> {
        Ok(format!(
            "_INBOX.{}-{}",
            self.stream.local_addr()?.port(),
            self.stream.peer_addr()?.port()
        ))
    }

    /// Subscribes to one more NATS subject.
    pub(crate) async fn subscribe(&mut self, subject: &str) -> anyhow::Result<()> {
        Ok(self
            .stream
            .write_all(format!("SUB {subject} 2\r\n").as_bytes())
            .await?)
    }

    async fn receive(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.input.len() < INPUT_BYTES_MAX,
            "a response exceeds {INPUT_BYTES_MAX} bytes"
        );
        self.input.reserve(64 << 10);
        ensure!(
            self.stream.read_buf(&mut self.input).await? > 0,
            "the server closed the connection"
        );
        Ok(())
    }

    /// Sends a Kafka request and returns the body of its response.
    pub(crate) async fn call(
        &mut self,
        api: Api,
        version: i16,
        body: &[u8],
    ) -> anyhow::Result<Bytes> {
        let mut request = Vec::new();
        kafka::request(api, version, 0, body, &mut request);
        self.exchange(&request).await
    }

    /// Sends a Kafka request that already has its header, and returns the body of the response. For
    /// a request without a header, use [`Self::call`].
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> anyhow::Result<Bytes> {
        self.stream.write_all(request).await?;
        loop {
            if let Some((_, body, length)) = kafka::response(&self.input) {
                let start = length - body.len();
                return Ok(self.input.split_to(length).freeze().slice(start..));
            }
            self.receive().await?;
        }
    }

    /// Sends a JetStream request and returns its reply.
    ///
    /// # Errors
    /// Fails if the request fails or the reply reports an error.
    pub(crate) async fn request(
        &mut self,
        subject: &str,
        body: &[u8],
    ) -> anyhow::Result<serde_json::Value> {
        let head = format!("PUB {subject} {}.reply {}\r\n", self.inbox()?, body.len());
        self.stream
            .write_all(&[head.as_bytes(), body, b"\r\n"].concat())
            .await?;
        let reply: serde_json::Value = serde_json::from_slice(&self.message().await?)?;
        ensure!(reply["error"].is_null(), "{reply}");
        Ok(reply)
    }

    /// Returns the payload of the next NATS message.
    pub(crate) async fn message(&mut self) -> anyhow::Result<Bytes> {
        loop {
            let Some(end) = self.input.windows(2).position(|two| two == b"\r\n") else {
                self.receive().await?;
                continue;
            };
            let line = String::from_utf8(self.input.split_to(end + 2)[..end].to_vec())?;
            let mut words = line.split(' ');
            match words.next() {
                Some("MSG") => {
                    let length: usize = words.next_back().context("no length")?.parse()?;
                    while self.input.len() < length + 2 {
                        self.receive().await?;
                    }
                    let payload = self.input.split_to(length).freeze();
                    self.input.advance(2);
                    return Ok(payload);
                }
                Some("-ERR" | "HMSG") => bail!("{line}"),
                Some("PING") => self.stream.write_all(b"PONG\r\n").await?,
                _ => {}
            }
        }
    }
}
