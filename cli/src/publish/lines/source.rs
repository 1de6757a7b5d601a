//! Reads text from any platform as lines of UTF-8. Byte-order marks and line endings are handled
//! only here.

use super::Reading;
use crate::publish::recipe::Refusal;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::io::{BufRead, BufReader, Cursor, Error, Read};

/// Maximum length of a line, in bytes. No request to a broker can be longer.
pub(super) const LINE_BYTES_MAX: usize = pubsub_core::limits::BODY_BYTES_MAX;
/// Number of bytes that are sampled to detect UTF-16, in which every other byte is zero.
const SAMPLE_BYTES: usize = 64;

/// Reads lines, one after the other.
pub(super) struct Source<R> {
    /// Bytes that were already peeked at, and that precede `rest`.
    seen: Cursor<Vec<u8>>,
    rest: BufReader<R>,
    reading: Reading,
    begun: bool,
    /// Whether the previous line was too long, and its remainder must still be skipped.
    cut: bool,
    encoding: &'static Encoding,
    /// The character that terminates a line.
    end: u8,
}

impl<R: Read> Source<R> {
    pub(super) fn new(source: R, reading: Reading) -> Self {
        let rest = BufReader::new(source);
        Self {
            seen: Cursor::default(),
            rest,
            reading,
            begun: false,
            cut: false,
            encoding: UTF_8,
            end: b'\n',
        }
    }

    /// Returns whether the buffers are empty, so that reading more may block.
    pub(super) fn waits(&self) -> bool {
        self.rest.buffer().is_empty() && self.seen.position() >= wide(self.seen.get_ref().len())
    }

    /// Returns whether the text begins with `[`. Must be called before `next`. It consumes no
    /// input.
    pub(super) fn begins_array(&mut self) -> Result<bool, Error> {
        self.peek()?;
        self.begun = true;
        // Look for the first printable ASCII byte. This skips white space, byte-order marks, and
        // the zero bytes of UTF-16.
        let is_text = |byte: &u8| byte.is_ascii_graphic();
        let seen = self.seen.get_mut();
        let mut first = seen.iter().copied().find(is_text);
        while first.is_none() && seen.len() <= LINE_BYTES_MAX {
            let more = self.rest.fill_buf()?;
            let count = more.len();
            if count == 0 {
                break;
            }
            first = more.iter().copied().find(is_text);
            seen.extend_from_slice(more);
            self.rest.consume(count);
        }
        Ok(first == Some(b'['))
    }

    /// Returns the bytes that were not consumed, and their encoding.
    pub(super) fn into_bytes(self) -> (impl BufRead, &'static Encoding) {
        (self.seen.chain(self.rest), self.encoding)
    }

    /// Returns the next line without its line ending, or `None` after the last.
    pub(super) fn next(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        let unread = |error: Error| Refusal::new(error.to_string());
        let is_first = !std::mem::replace(&mut self.begun, true);
        if is_first && !self.reading.binary {
            self.peek().map_err(unread)?;
        }
        if self.reading.whole && !is_first {
            return Ok(None);
        }
        while std::mem::take(&mut self.cut) {
            let rest = self.read_line().map_err(unread)?;
            self.cut = !rest.is_empty() && !self.is_ended(&rest);
        }
        let mut line = if self.reading.whole {
            self.read_all()
        } else {
            self.read_line()
        }
        .map_err(unread)?;
        if line.is_empty() && !self.reading.whole {
            return Ok(None);
        }
        if line.len() > LINE_BYTES_MAX {
            self.cut = !self.is_ended(&line);
            return Err(Refusal::new(format!(
                "the input for one record is longer than {LINE_BYTES_MAX} bytes, which is the limit"
            )));
        }
        let ended = !self.reading.whole && self.is_ended(&line);
        if ended {
            line.truncate(line.len() - self.unit());
        }
        if self.reading.binary {
            Ok(Some(line))
        } else {
            self.text(line, ended).map(Some)
        }
    }

    /// Detects the encoding and the line ending from the first line, without consuming it.
    fn peek(&mut self) -> Result<(), Error> {
        let line = self.read_line()?;
        let marked = Encoding::for_bom(&line).map(|(encoding, _)| encoding);
        self.encoding = marked
            .or(self.reading.encoding)
            .or_else(|| unmarked_utf16(&line))
            .unwrap_or(UTF_8);
        self.seen = Cursor::new(line);
        let line = self.read_line()?;
        // Classic Mac OS ended lines with a carriage return. Assume that convention only if the
        // input has no line feed.
        if !self.is_ended(&line) && line.contains(&b'\r') {
            self.end = b'\r';
        }
        self.seen = Cursor::new(line);
        Ok(())
    }

    /// Decodes a line. UTF-8 is not validated here, but by the callers that need text.
    fn text(&self, line: Vec<u8>, ended: bool) -> Result<Vec<u8>, Refusal> {
        let mut text = if self.encoding == UTF_8 {
            line
        } else {
            let text = self
                .encoding
                .decode_without_bom_handling_and_without_replacement(&line);
            let refused = || Refusal::no_text(self.encoding.name());
            text.ok_or_else(refused)?.into_owned().into_bytes()
        };
        if ended && self.end == b'\n' && text.last() == Some(&b'\r') {
            text.pop();
        }
        // Check every line for a byte-order mark, because concatenated files have marks in the
        // middle of the input too.
        if text.starts_with("\u{feff}".as_bytes()) {
            text.drain(.."\u{feff}".len());
        }
        Ok(text)
    }

    /// Returns the next raw line, including its line ending. A line that is too long is truncated
    /// just past the limit.
    fn read_line(&mut self) -> Result<Vec<u8>, Error> {
        let mut line = Vec::new();
        loop {
            let left = (LINE_BYTES_MAX + 2).saturating_sub(line.len());
            let mut bytes = (&mut self.seen).chain(&mut self.rest).take(wide(left));
            let count = bytes.read_until(self.end, &mut line)?;
            if self.encoding == UTF_16LE && line.len() % 2 == 1 {
                // Read the second byte of the UTF-16 code unit.
                bytes.take(1).read_to_end(&mut line)?;
            }
            if count == 0 || self.is_ended(&line) {
                return Ok(line);
            }
        }
    }

    fn read_all(&mut self) -> Result<Vec<u8>, Error> {
        let mut all = Vec::new();
        (&mut self.seen)
            .chain(&mut self.rest)
            .take(wide(LINE_BYTES_MAX + 1))
            .read_to_end(&mut all)?;
        Ok(all)
    }

    /// Returns the length of a line ending, in bytes.
    fn unit(&self) -> usize {
        if self.encoding == UTF_16LE || self.encoding == UTF_16BE {
            2
        } else {
            1
        }
    }

    fn is_ended(&self, line: &[u8]) -> bool {
        let end: &[u8] = match self.encoding {
            encoding if encoding == UTF_16LE => &[self.end, 0],
            encoding if encoding == UTF_16BE => &[0, self.end],
            _ => &[self.end],
        };
        line.len().is_multiple_of(end.len()) && line.ends_with(end)
    }
}

fn wide(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits 64 bits")
}

/// Detects UTF-16 without a byte-order mark. In mostly ASCII text, every other byte is zero.
fn unmarked_utf16(line: &[u8]) -> Option<&'static Encoding> {
    let sample = &line[..line.len().min(SAMPLE_BYTES)];
    let zeros = |first: usize| {
        sample
            .iter()
            .skip(first)
            .step_by(2)
            .filter(|byte| **byte == 0)
            .count()
    };
    match (zeros(0), zeros(1)) {
        (0, zeros) if zeros * 4 > sample.len() => Some(UTF_16LE),
        (zeros, 0) if zeros * 4 > sample.len() => Some(UTF_16BE),
        _ => None,
    }
}
