//! A reader of server-sent events that is cheap enough to run thousands of times on one thread.

use super::api::Api;
use anyhow::{Context, bail, ensure};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The least free space in a socket's input buffer before a read, in bytes.
const READ_BYTES: usize = 1 << 10;
/// The most unparsed input of a connection, in bytes. No event of the benchmark is nearly as large.
const INPUT_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// A record, as JSON.
    Record(&'a str),
    Control,
}

/// What a browser remembers between the connections of a stream.
#[derive(Debug)]
pub(super) struct Resume {
    pub(super) last_id: String,
    pub(super) retry: Duration,
}

impl Default for Resume {
    fn default() -> Self {
        Self {
            last_id: String::new(),
            retry: Duration::from_secs(3),
        }
    }
}

pub(super) struct EventStream {
    body: Body,
    /// The part of the body that has been received and not parsed.
    text: Vec<u8>,
}

enum Body {
    Http1 {
        socket: TcpStream,
        input: Vec<u8>,
        is_chunked: bool,
    },
    Http2(Incoming),
}

impl EventStream {
    /// Requests a stream over HTTP/1.1. `last_id` is empty on the first connection.
    ///
    /// # Errors
    /// Fails unless the status is 200.
    pub(super) async fn http1(
        mut socket: TcpStream,
        path: &str,
        last_id: &str,
    ) -> anyhow::Result<Self> {
        let resume = match last_id {
            "" => String::new(),
            id => format!("last-event-id: {id}\r\n"),
        };
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\naccept: text/event-stream\r\n{resume}\r\n"
        );
        socket.write_all(request.as_bytes()).await?;

        let mut input = Vec::new();
        let head_bytes = loop {
            match find(&input, b"\r\n\r\n") {
                Some(at) => break at + 4,
                None => receive(&mut socket, &mut input).await?,
            }
        };
        ensure!(
            input.starts_with(b"HTTP/1.1 200"),
            "{path}: {}",
            String::from_utf8_lossy(&input)
        );

        let head = input[..head_bytes].to_ascii_lowercase();
        input.drain(..head_bytes);
        Ok(Self {
            body: Body::Http1 {
                socket,
                input,
                is_chunked: find(&head, b"transfer-encoding: chunked").is_some(),
            },
            text: Vec::new(),
        })
    }

    pub(super) async fn http2(api: &Api, path: &str) -> anyhow::Result<Self> {
        Ok(Self {
            body: Body::Http2(api.begin("GET", path, String::new()).await?),
            text: Vec::new(),
        })
    }

    /// Waits for more of the body.
    ///
    /// # Errors
    /// Fails if the stream has ended.
    pub(super) async fn receive(&mut self) -> anyhow::Result<()> {
        let known = self.text.len();
        ensure!(known < INPUT_BYTES_MAX, "an event exceeds {known} bytes");

        while self.text.len() == known {
            match &mut self.body {
                Body::Http1 {
                    socket,
                    input,
                    is_chunked,
                } => {
                    if *is_chunked {
                        take_chunks(input, &mut self.text)?;
                    } else {
                        self.text.append(input);
                    }
                    if self.text.len() == known {
                        ensure!(!input.starts_with(b"0\r\n"), "the stream ended");
                        receive(socket, input).await?;
                    }
                }
                Body::Http2(body) => {
                    let frame = body.frame().await.context("the stream ended")??;
                    self.text
                        .extend_from_slice(&frame.into_data().unwrap_or_default());
                }
            }
        }
        Ok(())
    }

    /// Visits the complete events that have been received.
    ///
    /// # Errors
    /// Fails at an `error` event.
    pub(super) fn parse(
        &mut self,
        resume: &mut Resume,
        visit: impl FnMut(Event<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        take_events(&mut self.text, resume, visit)
    }
}

/// Appends at least one byte from the socket to `input`.
pub(super) async fn receive(socket: &mut TcpStream, input: &mut Vec<u8>) -> anyhow::Result<()> {
    ensure!(
        input.len() < INPUT_BYTES_MAX,
        "a message exceeds {INPUT_BYTES_MAX} bytes"
    );
    input.reserve(READ_BYTES);

    let bytes = socket.read_buf(input).await?;
    ensure!(bytes > 0, "the server closed the connection");
    Ok(())
}

pub(super) fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    text.windows(wanted.len()).position(|part| part == wanted)
}

/// Moves the data of complete chunks to `text`. The empty chunk that ends a body stays in `input`.
fn take_chunks(input: &mut Vec<u8>, text: &mut Vec<u8>) -> anyhow::Result<()> {
    let mut parsed = 0;
    while let Some(digits) = find(&input[parsed..], b"\r\n") {
        let size = usize::from_str_radix(str::from_utf8(&input[parsed..][..digits])?, 16)?;
        let start = parsed + digits + 2;
        if size == 0 || input.len() < start + size + 2 {
            break;
        }

        text.extend_from_slice(&input[start..][..size]);
        parsed = start + size + 2;
    }
    input.drain(..parsed);
    Ok(())
}

fn take_events(
    text: &mut Vec<u8>,
    resume: &mut Resume,
    mut visit: impl FnMut(Event<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // The id of an incomplete event must not count, or its record would be skipped on resuming.
    let Some(last) = text.windows(2).rposition(|two| two == b"\n\n") else {
        return Ok(());
    };

    let (mut kind, mut data) = ("", "");
    for line in str::from_utf8(&text[..last + 2])?.lines() {
        match line.split_once(": ") {
            Some(("event", name)) => kind = name,
            Some(("data", json)) => data = json,
            Some(("id", id)) => id.clone_into(&mut resume.last_id),
            Some(("retry", ms)) => resume.retry = Duration::from_millis(ms.parse()?),
            None if line.is_empty() => match std::mem::take(&mut kind) {
                "record" => visit(Event::Record(data))?,
                "control" => visit(Event::Control)?,
                "error" => bail!("the stream failed: {data}"),
                _ => {}
            },
            _ => {}
        }
    }
    text.drain(..last + 2);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_decoded_wherever_the_input_is_split() {
        let body = b"3\r\na\r\n\r\nA\r\n0123456789\r\n0\r\n\r\n";
        for split in 0..body.len() {
            let (mut input, mut text) = (Vec::new(), Vec::new());
            for part in [&body[..split], &body[split..]] {
                input.extend_from_slice(part);
                take_chunks(&mut input, &mut text).unwrap();
            }
            assert_eq!(text, b"a\r\n0123456789");
            assert_eq!(input, b"0\r\n\r\n");
        }
    }

    #[test]
    fn only_complete_events_set_the_last_id() {
        let mut text =
            b"retry: 700\n\nevent: record\nid: 0:1\ndata: {}\n\nevent: record\nid: 0:2\n".to_vec();
        let mut resume = Resume::default();
        let mut records = 0;

        take_events(&mut text, &mut resume, |event| {
            assert_eq!(event, Event::Record("{}"));
            records += 1;
            Ok(())
        })
        .unwrap();

        assert_eq!((records, resume.last_id.as_str()), (1, "0:1"));
        assert_eq!(resume.retry, Duration::from_millis(700));
        assert_eq!(text, b"event: record\nid: 0:2\n");
    }
}
