//! A NATS JetStream publisher. Each record is published as one message. Acknowledgements arrive on
//! the publisher's inbox, which is a NATS subject for replies.

use super::wire::{Answer, Wire};
use anyhow::{Context, bail};

pub(crate) struct Nats {
    value: Vec<u8>,
    greeted: bool,
    owed: Vec<u8>,
}

/// The subject that the stream stores.
pub(crate) const SUBJECT: &str = "orders";

impl Nats {
    pub(crate) fn new(value: Vec<u8>) -> Self {
        Self {
            value,
            greeted: false,
            owed: vec![],
        }
    }
}

/// Returns the NATS commands that open a connection and subscribe to all subjects that match
/// `{inbox}.*`.
pub(crate) fn hello(inbox: &str) -> String {
    format!(
        "CONNECT {{\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true}}\r\nSUB {inbox}.* 1\r\n"
    )
}

impl Wire for Nats {
    fn request(&mut self, number: u32, idle: u32, out: &mut Vec<u8>) -> u32 {
        out.append(&mut self.owed);
        if idle == 0 {
            return 0;
        }
        if !self.greeted {
            self.greeted = true;
            out.extend_from_slice(hello(&inbox(self)).as_bytes());
        }
        out.extend_from_slice(
            format!(
                "PUB {SUBJECT} {}.{number} {}\r\n",
                inbox(self),
                self.value.len()
            )
            .as_bytes(),
        );
        out.extend_from_slice(&self.value);
        out.extend_from_slice(b"\r\n");
        1
    }

    fn answer(&mut self, input: &[u8]) -> anyhow::Result<Option<Answer>> {
        let Some(end) = input.windows(2).position(|two| two == b"\r\n") else {
            return Ok(None);
        };
        let line = str::from_utf8(&input[..end])?;
        let mut words = line.split(' ');
        match words.next() {
            // The line has the form `MSG subject subscription length`.
            Some("MSG") => {
                let number = words
                    .next()
                    .and_then(|subject| subject.rsplit('.').next())
                    .context("no subject")?;
                let length: usize = words.next_back().context("no length")?.parse()?;
                let bytes = end + 2 + length + 2;
                if input.len() < bytes {
                    return Ok(None);
                }
                let said = &input[end + 2..end + 2 + length];
                if said.windows(7).any(|seven| seven == b"\"error\"") {
                    bail!("{}", String::from_utf8_lossy(said));
                }
                Ok(Some(Answer {
                    bytes,
                    number: Some(number.parse()?),
                }))
            }
            Some("-ERR" | "HMSG") => bail!("{line}"),
            Some("PING") => {
                self.owed.extend_from_slice(b"PONG\r\n");
                Ok(Some(Answer {
                    bytes: end + 2,
                    number: None,
                }))
            }
            _ => Ok(Some(Answer {
                bytes: end + 2,
                number: None,
            })),
        }
    }
}

/// Returns an inbox name that is unique to the connection, because it is derived from the memory
/// address of the connection's buffer.
fn inbox(nats: &Nats) -> String {
    format!("_INBOX.{:x}", nats.value.as_ptr().addr())
}
