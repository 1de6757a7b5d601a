//! Publishers for Pubsub's HTTP API. The HTTP/1.1 publisher has one request in flight, and the
//! HTTP/2 publisher has many.

use super::wire::{Answer, Wire};
use anyhow::{Context, ensure};

/// An HTTP/1.1 client that cycles through a fixed set of requests.
pub(crate) struct Http1 {
    heads: Vec<String>,
    bodies: Vec<Vec<u8>>,
    records: u32,
    number: u32,
}

impl Http1 {
    /// All `bodies` must have the same length, and each must hold `records` records.
    pub(crate) fn new(paths: &[String], media: &str, bodies: Vec<Vec<u8>>, records: u32) -> Self {
        let length = bodies[0].len();
        let head = |path| {
            format!(
                "POST {path} HTTP/1.1\r\nhost: bench\r\ncontent-type: {media}\r\ncontent-length: {length}\r\n\r\n"
            )
        };
        Self {
            heads: paths.iter().map(head).collect(),
            bodies,
            records,
            number: 0,
        }
    }
}

impl Wire for Http1 {
    fn request(&mut self, number: u32, idle: u32, out: &mut Vec<u8>) -> u32 {
        if idle < self.records {
            return 0;
        }
        self.number = number;
        out.extend_from_slice(self.heads[number as usize % self.heads.len()].as_bytes());
        out.extend_from_slice(&self.bodies[number as usize % self.bodies.len()]);
        self.records
    }

    fn answer(&mut self, input: &[u8]) -> anyhow::Result<Option<Answer>> {
        let Some(head) = input.windows(4).position(|four| four == b"\r\n\r\n") else {
            return Ok(None);
        };
        let text = str::from_utf8(&input[..head])?;
        let length = text.lines().find_map(|line| {
            line.split_once(':')
                .filter(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        });
        let length: usize = length
            .context("an answer without a length")?
            .1
            .trim()
            .parse()?;
        let bytes = head + 4 + length;
        if input.len() < bytes {
            return Ok(None);
        }
        ensure!(
            text.starts_with("HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&input[..bytes])
        );
        Ok(Some(Answer {
            bytes,
            number: Some(self.number),
        }))
    }
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;
const HEAD_BYTES: usize = 9;
/// `:status: 200`, as an index into HPACK's static table.
const STATUS_200: u8 = 0x88;

/// An HTTP/2 client that opens a new stream for each request. It does not track flow control,
/// because its request bodies are far smaller than any flow-control window.
pub(crate) struct Http2 {
    first: Vec<u8>,
    next: Vec<u8>,
    body: Vec<u8>,
    greeted: bool,
    /// Acknowledgement frames that are waiting to be sent to the server.
    owed: Vec<u8>,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
    let length = u32::try_from(payload.len())
        .expect("short frames")
        .to_be_bytes();
    out.extend_from_slice(&length[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

impl Http2 {
    pub(crate) fn new(path: &str, media: &str, body: &[u8]) -> Self {
        let length = body.len().to_string();
        // Method and scheme are in HPACK's static table. The first request adds the other headers
        // to the dynamic table, and later requests refer to them by index.
        let mut first = vec![0x83, 0x86];
        for (name, value) in [
            (0x44, path),
            (0x41, "bench"),
            (0x5f, media),
            (0x5c, length.as_str()),
        ] {
            first.extend([name, u8::try_from(value.len()).expect("short headers")]);
            first.extend(value.as_bytes());
        }
        let next = vec![0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];
        Self {
            first,
            next,
            body: body.to_vec(),
            greeted: false,
            owed: vec![],
        }
    }
}

impl Wire for Http2 {
    fn request(&mut self, number: u32, idle: u32, out: &mut Vec<u8>) -> u32 {
        out.append(&mut self.owed);
        if idle == 0 {
            return 0;
        }
        let headers = if self.greeted {
            &self.next
        } else {
            self.greeted = true;
            out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
            frame(SETTINGS, 0, 0, &[], out);
            // Enlarge the connection's flow-control window once. Responses are small, so the window
            // lasts for the whole measurement and needs no further updates.
            frame(WINDOW_UPDATE, 0, 0, &0x7000_0000_u32.to_be_bytes(), out);
            &self.first
        };
        let stream = 2 * number + 1;
        frame(HEADERS, END_HEADERS, stream, headers, out);
        frame(DATA, END_STREAM, stream, &self.body, out);
        1
    }

    fn answer(&mut self, input: &[u8]) -> anyhow::Result<Option<Answer>> {
        let Some((head, rest)) = input.split_at_checked(HEAD_BYTES) else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes([0, head[0], head[1], head[2]]))?;
        let Some(payload) = rest.get(..length) else {
            return Ok(None);
        };
        let kind = head[3];
        let flags = head[4];
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        match kind {
            HEADERS => ensure!(
                payload.first() == Some(&STATUS_200),
                "a request was refused"
            ),
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[], &mut self.owed),
            PING if flags & ACK == 0 => frame(PING, ACK, 0, payload, &mut self.owed),
            RESET | GO_AWAY => {
                anyhow::bail!(
                    "the connection was ended: {:?}",
                    String::from_utf8_lossy(payload)
                )
            }
            _ => {}
        }
        let done = matches!(kind, HEADERS | DATA) && flags & END_STREAM != 0;
        Ok(Some(Answer {
            bytes: HEAD_BYTES + length,
            number: done.then_some(stream / 2),
        }))
    }
}
