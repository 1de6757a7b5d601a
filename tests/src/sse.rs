//! A reader of server-sent events. Like a browser, it remembers the last event id and the
//! reconnection delay.

use crate::http::{Content, Http};
use anyhow::{Context, bail};
use pubsub_core::group::stream::EventId;
use serde_json::Value;
use std::time::Duration;

/// One server-sent event.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The value of the `event:` field.
    pub kind: String,
    /// The last event id at the time this event arrived.
    pub id: String,
    /// The event's `data:` field, parsed as JSON.
    pub data: Value,
}

/// Returns the offset that a stream of one topic sends next in `partition`, if it resumes from `id`.
pub fn next_offset(id: &str, partition: u32) -> Option<u64> {
    EventId::parse(id)?.next_offsets().get(&partition).copied()
}

/// An open stream of server-sent events.
#[derive(Debug)]
pub struct EventStream {
    response: reqwest::Response,
    text: String,
    /// The last event id, to be sent when reconnecting.
    pub last_id: String,
    /// The reconnection delay that the broker sent last, in milliseconds.
    pub retry_ms: Option<u64>,
}

impl EventStream {
    /// Opens a stream. `last_id` is empty on the first connection.
    ///
    /// # Errors
    /// When the request fails or the status is not 200.
    pub async fn open(url: &str, last_id: &str) -> anyhow::Result<Self> {
        Self::open_with(&Http::new(), url, last_id).await
    }

    /// Like [`Self::open`], with a client that many streams can share.
    ///
    /// # Errors
    /// When the request fails or the status is not 200.
    pub async fn open_with(http: &Http, url: &str, last_id: &str) -> anyhow::Result<Self> {
        Self::open_with_headers(http, url, last_id, Content::default()).await
    }

    /// Like [`Self::open_with`], with further headers.
    ///
    /// # Errors
    /// When the request fails or the status is not 200.
    pub async fn open_with_headers(
        http: &Http,
        url: &str,
        last_id: &str,
        headers: Content,
    ) -> anyhow::Result<Self> {
        let mut content = headers.with("accept", "text/event-stream");
        if !last_id.is_empty() {
            content = content.with("Last-Event-ID", last_id);
        }
        let response = http.stream(url, content).await?;
        let status = response.status();
        if status != 200 {
            bail!("{url} -> {status} {}", response.text().await?);
        }
        Ok(Self {
            response,
            text: String::new(),
            last_id: last_id.to_owned(),
            retry_ms: None,
        })
    }

    /// Returns the next event, or `None` when the stream has ended.
    ///
    /// # Errors
    /// When no event arrives within `wait`, or the connection fails.
    pub async fn next(&mut self, wait: Duration) -> anyhow::Result<Option<Event>> {
        let next = async {
            loop {
                while let Some((block, rest)) = self.text.split_once("\n\n") {
                    let block = block.to_owned();
                    let rest = rest.to_owned();
                    self.text = rest;
                    if let Some(event) = self.take(&block)? {
                        return Ok(Some(event));
                    }
                }
                match self
                    .response
                    .chunk()
                    .await
                    .context("the connection broke")?
                {
                    Some(chunk) => self
                        .text
                        .push_str(std::str::from_utf8(&chunk).context("no UTF-8")?),
                    None => return Ok(None),
                }
            }
        };
        tokio::time::timeout(wait, next)
            .await
            .context("no event in time")?
    }

    /// Returns the next event of one kind, skipping others.
    ///
    /// # Errors
    /// As [`Self::next`], and when the stream ends first.
    pub async fn next_of(&mut self, kind: &str, wait: Duration) -> anyhow::Result<Event> {
        let next = async {
            loop {
                let event = self.next(wait).await?;
                let event = event
                    .with_context(|| format!("the stream ended before an event of kind {kind}"))?;
                if event.kind == kind {
                    return Ok(event);
                }
            }
        };
        tokio::time::timeout(wait, next)
            .await
            .with_context(|| format!("no {kind} in time"))?
    }

    /// Waits for a gap with this reason, which other gaps may precede.
    ///
    /// # Errors
    /// As [`Self::next`], and when a record or the end of the stream comes first.
    pub async fn await_gap(&mut self, reason: &str, wait: Duration) -> anyhow::Result<()> {
        let gap = async {
            loop {
                let event = self.next(wait).await?.context("the stream ended")?;
                match event.kind.as_str() {
                    "gap" if event.data["reason"] == reason => return Ok(()),
                    "record" => bail!("{event:?} came before the gap {reason}"),
                    _ => {}
                }
            }
        };
        tokio::time::timeout(wait, gap)
            .await
            .with_context(|| format!("no gap {reason} in time"))?
    }

    fn take(&mut self, block: &str) -> anyhow::Result<Option<Event>> {
        let mut kind = String::new();
        let mut data = None;
        for line in block.lines() {
            match line.split_once(": ") {
                Some(("id", id)) => id.clone_into(&mut self.last_id),
                Some(("event", name)) => name.clone_into(&mut kind),
                Some(("retry", ms)) => self.retry_ms = Some(ms.parse().context("retry")?),
                Some(("data", text)) => {
                    data = Some(serde_json::from_str(text).with_context(|| text.to_owned())?)
                }
                _ => bail!("{line:?} is no line of an event"),
            }
        }
        Ok(data.map(|data| Event {
            kind,
            id: self.last_id.clone(),
            data,
        }))
    }
}
