//! A client that sends one request at a time. It is used by the benchmark workloads that verify the
//! records they read.

use super::load::Protocol;
use super::nats::SUBJECT;
use super::socket::{self, Socket};
use super::{fetch, kafka};
use anyhow::{Context, ensure};
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::kafka::Api;
use pubsub_core::record::{Batch, BatchBuilder, ValueKind};
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, Polled};
use serde_json::json;
use std::time::Duration;

/// A connection to one broker, for one topic.
pub(crate) struct Client {
    topic: String,
    link: Link,
}

enum Link {
    Http(Http),
    Kafka(Socket),
    Nats(Socket),
}

struct Http {
    sender: SendRequest<Full<Bytes>>,
    /// The buffer for response bodies. It is reused, because allocating megabytes for each response
    /// would cost more than the broker's own work.
    body: BytesMut,
}

/// A reader's position in a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    pub(crate) partition: u32,
    pub(crate) next_offset: u64,
}

/// Options for a read request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadOptions {
    /// Whether to request record batches instead of JSON over HTTP.
    pub(crate) binary: bool,
    pub(crate) wait_ms: i32,
}

impl Cursor {
    /// Advances past the record at `offset`. Fails if records were skipped or this one is a
    /// duplicate.
    fn advance(&mut self, offset: u64) -> anyhow::Result<()> {
        let Self {
            partition,
            next_offset,
        } = *self;
        ensure!(
            offset == next_offset,
            "partition {partition} returned offset {offset} instead of {next_offset}"
        );
        self.next_offset += 1;
        Ok(())
    }
}

/// Returns a Pubsub batch of these values.
pub(crate) fn batch(values: &[Vec<u8>], kind: ValueKind) -> anyhow::Result<Batch> {
    let mut batch = BatchBuilder::new();
    for value in values {
        batch.push(None, b"", kind, value);
    }
    Ok(batch.build(0, LeaderEpoch(0), 0)?)
}

impl Client {
    pub(crate) async fn open(
        protocol: Protocol,
        address: &str,
        topic: &str,
    ) -> anyhow::Result<Self> {
        let link = match protocol {
            Protocol::Http => {
                let (sender, connection) =
                    http1::handshake(TokioIo::new(socket::connect(address).await?)).await?;
                // The connection task exits when the sender is dropped.
                tokio::spawn(connection);
                Link::Http(Http {
                    sender,
                    body: BytesMut::new(),
                })
            }
            Protocol::Kafka => Link::Kafka(Socket::open(address).await?),
            Protocol::Nats => Link::Nats(Socket::open_nats(address).await?),
        };
        Ok(Self {
            topic: topic.to_owned(),
            link,
        })
    }

    /// Publishes JSON values as one batch, and waits for the acknowledgement.
    pub(crate) async fn publish(
        &mut self,
        partition: u32,
        values: &[Vec<u8>],
    ) -> anyhow::Result<()> {
        match &mut self.link {
            Link::Http(http) => {
                let request = Request::post(format!(
                    "/topics/{}/publish?partition={partition}",
                    self.topic
                ));
                let body = batch(values, ValueKind::Json)?.bytes().clone();
                send(http, request.header("content-type", BATCH_MEDIA_TYPE), body).await?;
            }
            Link::Kafka(socket) => {
                let mut request = Vec::new();
                kafka::produce(
                    &self.topic,
                    &[(partition, kafka::batch(values, false))],
                    0,
                    &mut request,
                );
                kafka::produced(&socket.exchange(&request).await?)?;
            }
            Link::Nats(socket) => {
                for value in values {
                    socket.request(SUBJECT, value).await?;
                }
            }
        }
        Ok(())
    }

    /// Prepares to read the records that are published from now on. Only NATS needs this step,
    /// because it pushes records to a consumer.
    pub(crate) async fn subscribe(&mut self) -> anyhow::Result<()> {
        if let Link::Nats(socket) = &mut self.link {
            let subject = format!("{}-records", socket.inbox()?);
            // A NATS consumer delivers records only to a subscription without wildcards, so
            // subscribe to the exact subject.
            socket.subscribe(&subject).await?;
            let config =
                json!({"deliver_subject": subject, "deliver_policy": "new", "ack_policy": "none"});
            let consumer = json!({"stream_name": SUBJECT, "config": config}).to_string();
            socket
                .request(
                    &format!("$JS.API.CONSUMER.CREATE.{SUBJECT}"),
                    consumer.as_bytes(),
                )
                .await?;
        }
        Ok(())
    }

    /// Reads once, advances the cursors, and calls `visit` with the partition, offset and value of
    /// each record. A Kafka request reads from all cursors. An HTTP request reads only from the
    /// first.
    ///
    /// # Errors
    /// Fails if the request fails, an offset is skipped or repeated, or `visit` fails.
    pub(crate) async fn read(
        &mut self,
        cursors: &mut [Cursor],
        options: ReadOptions,
        mut visit: impl FnMut(u32, u64, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut accept = |cursor: &mut Cursor, offset: u64, value: &[u8]| {
            cursor.advance(offset)?;
            let partition = cursor.partition;
            visit(partition, offset, value)
                .with_context(|| format!("offset {offset} of partition {partition}"))
        };
        match &mut self.link {
            Link::Http(http) => {
                let cursor = &mut cursors[0];
                read_http(http, &self.topic, *cursor, options, |offset, value| {
                    accept(cursor, offset, value)
                })
                .await
            }
            Link::Kafka(socket) => {
                let from: Vec<_> = cursors
                    .iter()
                    .map(|cursor| (cursor.partition, cursor.next_offset))
                    .collect();
                let request = fetch::request(&self.topic, &from, options.wait_ms);
                let response = socket.call(Api::Fetch, fetch::VERSION, &request).await?;
                for (partition, batches) in fetch::partitions(&response)? {
                    let cursor = cursors
                        .iter_mut()
                        .find(|cursor| cursor.partition == partition);
                    let cursor = cursor
                        .with_context(|| format!("partition {partition} was not requested"))?;
                    // The first batch may start before the requested offset.
                    let from = cursor.next_offset;
                    fetch::records(batches, |offset, value| {
                        if offset < from {
                            Ok(())
                        } else {
                            accept(cursor, offset, value)
                        }
                    })?;
                }
                Ok(())
            }
            Link::Nats(socket) => {
                let offset = cursors[0].next_offset;
                let wait = Duration::from_millis(options.wait_ms.try_into()?);
                let message = tokio::time::timeout(wait, socket.message()).await;
                accept(
                    &mut cursors[0],
                    offset,
                    &message.context("no record arrived")??,
                )
            }
        }
    }
}

async fn read_http(
    http: &mut Http,
    topic: &str,
    Cursor {
        partition,
        next_offset: from,
    }: Cursor,
    ReadOptions { binary, wait_ms }: ReadOptions,
    mut visit: impl FnMut(u64, &[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = format!(
        "/topics/{topic}/records?partition={partition}&from={from}&max_records=1000&wait_ms={wait_ms}"
    );
    let accept = if binary {
        BATCH_MEDIA_TYPE
    } else {
        "application/json"
    };
    let mut body = send(
        http,
        Request::get(path).header("accept", accept),
        Bytes::new(),
    )
    .await?;
    if !binary {
        let page: Polled = serde_json::from_slice(&body)?;
        return page
            .records
            .iter()
            .try_for_each(|record| visit(record.offset, record.value.get().as_bytes()));
    }
    while !body.is_empty() {
        let batch = Batch::decode(body.clone())?;
        body.advance(batch.bytes().len());
        // The first batch may start before the requested offset.
        for record in batch
            .plain()?
            .records()
            .filter(|record| record.offset >= from)
        {
            visit(record.offset, record.value)?;
        }
    }
    Ok(())
}

async fn send(http: &mut Http, request: Builder, body: Bytes) -> anyhow::Result<Bytes> {
    http.sender.ready().await?;
    let response = http
        .sender
        .send_request(request.header("host", "bench").body(Full::new(body))?)
        .await?;
    let status = response.status();
    let mut frames = response.into_body();
    while let Some(frame) = frames.frame().await {
        http.body
            .extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let body = http.body.split().freeze();
    ensure!(
        status == 200,
        "{status}: {}",
        String::from_utf8_lossy(&body)
    );
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_rejects_skipped_and_repeated_offsets() {
        let mut cursor = Cursor {
            partition: 0,
            next_offset: 5,
        };
        cursor.advance(5).unwrap();
        assert!(cursor.advance(5).is_err());
        assert!(cursor.advance(7).is_err());
        cursor.advance(6).unwrap();
    }
}
