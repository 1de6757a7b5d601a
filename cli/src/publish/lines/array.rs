//! Reads the elements of a JSON array one at a time, so that a file of any size needs memory for
//! only one record.

use super::source::LINE_BYTES_MAX;
use crate::publish::recipe::Refusal;
use std::io::BufRead;

/// The parser's position relative to the JSON array that it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParserState {
    /// Before an array, or after one.
    Outside,
    /// Before the first element.
    Opened,
    /// After a comma.
    Continued,
}

/// Splits a JSON array into its elements at the top-level commas, without parsing the elements. The
/// caller must check that each element is valid JSON.
pub(super) struct Elements<R> {
    source: R,
    /// The text that was last read. `used` is the number of its bytes that were consumed.
    text: Vec<u8>,
    used: usize,
    place: ParserState,
}

impl<R: BufRead> Elements<R> {
    pub(super) fn new(source: R) -> Self {
        Self {
            source,
            text: Vec::new(),
            used: 0,
            place: ParserState::Outside,
        }
    }

    /// Returns whether reading the next element may block.
    pub(super) fn waits(&self) -> bool {
        !self.text[self.used..].contains(&b'}')
    }

    /// Returns the next element, or `None` after the last.
    pub(super) fn next(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        loop {
            while self.place == ParserState::Outside {
                match self.byte()? {
                    None => return Ok(None),
                    Some(b'[') => self.place = ParserState::Opened,
                    Some(byte) if byte.is_ascii_whitespace() => {}
                    Some(_) => return Err(Refusal::new("unexpected text after the JSON array")),
                }
            }
            let (element, last) = self.element()?;
            let next = if last == b']' {
                ParserState::Outside
            } else {
                ParserState::Continued
            };
            let before = std::mem::replace(&mut self.place, next);
            if !element.is_empty() {
                return Ok(Some(element));
            }
            if (before, next) != (ParserState::Opened, ParserState::Outside) {
                return Err(Refusal::new("the JSON array has an extra comma"));
            }
        }
    }

    /// Reads up to the comma or bracket that ends an element. Returns the element and that
    /// character.
    fn element(&mut self) -> Result<(Vec<u8>, u8), Refusal> {
        let mut element = Vec::new();
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut escaped = false;
        while element.len() <= LINE_BYTES_MAX {
            let byte = self
                .byte()?
                .ok_or_else(|| Refusal::new("the input ends inside the JSON array"))?;
            match byte {
                _ if escaped => escaped = false,
                b'\\' if in_string => escaped = true,
                b'"' => in_string = !in_string,
                _ if in_string => {}
                b',' | b']' if depth == 0 => return Ok((element, byte)),
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.saturating_sub(1),
                _ if element.is_empty() && byte.is_ascii_whitespace() => continue,
                _ => {}
            }
            element.push(byte);
        }
        Err(Refusal::new(format!(
            "the array element is longer than {LINE_BYTES_MAX} bytes, which is too large for a record"
        )))
    }

    fn byte(&mut self) -> Result<Option<u8>, Refusal> {
        if self.used == self.text.len() {
            let more = self.source.fill_buf();
            self.text = more.map_err(|error| Refusal::unread(&error))?.to_vec();
            self.source.consume(self.text.len());
            self.used = 0;
        }

        let byte = self.text.get(self.used).copied();
        self.used += usize::from(byte.is_some());
        Ok(byte)
    }
}
