//! Reads the elements of a JSON array one at a time, so that a file of any size needs memory for
//! only one record.

use super::source::LINE_BYTES_MAX;
use crate::publish::recipe::Refusal;
use encoding_rs::{Decoder, DecoderResult, Encoding};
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
    decoder: Decoder,
    /// The decoded text. `used` is the number of its bytes that were consumed.
    text: String,
    used: usize,
    /// `Some` once the source has no more text: `Ok` if the input has ended, or the error message
    /// if reading failed.
    end: Option<Result<(), String>>,
    place: ParserState,
}

impl<R: BufRead> Elements<R> {
    pub(super) fn new(source: R, encoding: &'static Encoding) -> Self {
        let decoder = encoding.new_decoder_with_bom_removal();
        Self {
            source,
            decoder,
            text: String::new(),
            used: 0,
            end: None,
            place: ParserState::Outside,
        }
    }

    /// Returns whether reading the next element may block.
    pub(super) fn waits(&self) -> bool {
        !self.text.as_bytes()[self.used..].contains(&b'}')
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
        while self.used == self.text.len() {
            if let Some(end) = &self.end {
                return end.clone().map(|()| None).map_err(Refusal::new);
            }
            self.decode()
                .map_err(|error| Refusal::new(error.to_string()))?;
        }
        self.used += 1;
        Ok(Some(self.text.as_bytes()[self.used - 1]))
    }

    fn decode(&mut self) -> std::io::Result<()> {
        let bytes = self.source.fill_buf()?;
        let is_last = bytes.is_empty();
        let room = self
            .decoder
            .max_utf8_buffer_length_without_replacement(bytes.len());
        self.text = String::with_capacity(room.expect("a buffer is small"));
        self.used = 0;
        let (result, count) =
            self.decoder
                .decode_to_string_without_replacement(bytes, &mut self.text, is_last);
        self.source.consume(count);
        self.end = match result {
            DecoderResult::Malformed(..) => {
                Some(Err(format!("not {} text", self.decoder.encoding().name())))
            }
            DecoderResult::InputEmpty | DecoderResult::OutputFull => is_last.then_some(Ok(())),
        };
        Ok(())
    }
}
