//! Splits input into lines, with the line endings of any platform.

use super::Reading;
use crate::publish::recipe::Refusal;
use std::io::{BufRead, BufReader, Cursor, Error, ErrorKind, Read};

/// Maximum length of a line, in bytes. No request to a broker can be longer.
pub(super) const LINE_BYTES_MAX: usize = pubsub_core::limits::BODY_BYTES_MAX;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Reads lines, one after the other.
pub(super) struct Source<R> {
    /// Bytes that were already peeked at, and that precede `rest`.
    seen: Cursor<Vec<u8>>,
    rest: BufReader<R>,
    reading: Reading,
    begun: bool,
    /// Whether the previous line was refused, and its remainder must still be skipped.
    cut: bool,
    /// The character that terminates a line.
    end: u8,
}

impl<R: Read> Source<R> {
    pub(super) fn new(source: R, reading: Reading) -> Self {
        Self {
            seen: Cursor::default(),
            rest: BufReader::new(source),
            reading,
            begun: false,
            cut: false,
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
        let seen = self.seen.get_mut();
        let mut first = None;
        while first.is_none() && seen.len() <= LINE_BYTES_MAX {
            let more = self.rest.fill_buf()?;
            let count = more.len();
            if count == 0 {
                break;
            }
            first = more.trim_ascii_start().first().copied();
            seen.extend_from_slice(more);
            self.rest.consume(count);
        }
        Ok(first == Some(b'['))
    }

    /// Returns the bytes that were not consumed.
    pub(super) fn into_bytes(self) -> impl BufRead {
        self.seen.chain(self.rest)
    }

    /// Returns the next line without its line ending, or `None` after the last.
    pub(super) fn next(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        let is_first = !std::mem::replace(&mut self.begun, true);
        if self.reading.whole && !is_first {
            return Ok(None);
        }

        let mut line = self.read_next(is_first).map_err(|error| {
            self.cut = true;
            Refusal::unread(&error)
        })?;
        if line.is_empty() && !self.reading.whole {
            return Ok(None);
        }
        if line.len() > LINE_BYTES_MAX {
            self.cut = !self.is_ended(&line);
            return Err(Refusal::new(format!(
                "the input for one record is longer than {LINE_BYTES_MAX} bytes, which is the limit"
            )));
        }
        if self.reading.whole {
            return Ok(Some(line));
        }

        if self.is_ended(&line) {
            let is_windows = !self.reading.binary && line.ends_with(b"\r\n");
            line.truncate(line.len() - if is_windows { 2 } else { 1 });
        }
        // Concatenated files have byte-order marks in the middle of the input too.
        if !self.reading.binary && line.starts_with(BYTE_ORDER_MARK) {
            line.drain(..BYTE_ORDER_MARK.len());
        }
        Ok(Some(line))
    }

    /// Returns the raw input for the next record.
    fn read_next(&mut self, is_first: bool) -> Result<Vec<u8>, Error> {
        if self.reading.whole {
            let mut all = Vec::new();
            self.limited().read_to_end(&mut all)?;
            return Ok(all);
        }

        while self.cut {
            self.cut = match self.read_line() {
                Ok(rest) => !rest.is_empty() && !self.is_ended(&rest),
                Err(error) if error.kind() == ErrorKind::InvalidData => true,
                Err(error) => return Err(error),
            };
        }

        let mut line = self.read_line()?;
        // Classic Mac OS ended lines with a carriage return. Assume that convention only if the
        // input has no line feed.
        if is_first && !self.reading.binary && !self.is_ended(&line) && line.contains(&b'\r') {
            self.end = b'\r';
            self.seen.read_to_end(&mut line)?;
            self.seen = Cursor::new(line);
            return self.read_line();
        }
        Ok(line)
    }

    /// Returns the next raw line, including its line ending.
    fn read_line(&mut self) -> Result<Vec<u8>, Error> {
        let end = self.end;
        let mut line = Vec::new();
        self.limited().read_until(end, &mut line)?;
        Ok(line)
    }

    /// Returns the input up to just past the limit for one record.
    fn limited(&mut self) -> impl BufRead {
        (&mut self.seen)
            .chain(&mut self.rest)
            .take(wide(LINE_BYTES_MAX + 1))
    }

    fn is_ended(&self, line: &[u8]) -> bool {
        line.last() == Some(&self.end)
    }
}

fn wide(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits 64 bits")
}
