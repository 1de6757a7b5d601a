//! Decodes text files and streams: as UTF-8, or as their byte-order mark says.
//!
//! Editors on Windows write such a mark, and PowerShell writes UTF-16. Nothing is guessed or
//! replaced, because that would change values.

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16LE};
use std::fs::File;
use std::io::{BufRead, BufReader, Cursor, Error, ErrorKind, Read, Result};
use std::path::Path;

/// Why text with zero bytes is refused where it can have none.
pub const ZERO_BYTES: &str =
    "the text has zero bytes, as UTF-16 without a byte-order mark does; convert it to UTF-8";

/// Reads a file that holds settings or secrets.
///
/// # Errors
/// Fails if the file cannot be read, or is not text.
pub fn read_file(file: &Path) -> Result<String> {
    read_all(File::open(file)?)
}

/// Like [`read_file`], for any source.
///
/// # Errors
/// Fails if the source cannot be read, or is not text.
pub fn read_all(source: impl Read) -> Result<String> {
    let text = std::io::read_to_string(Decoded::new(source))?;
    if text.contains('\0') {
        return Err(Error::new(ErrorKind::InvalidData, ZERO_BYTES));
    }
    Ok(text)
}

/// The text of a source in UTF-8, without its byte-order mark.
///
/// Malformed bytes are an error of the kind `InvalidData`, which follows the text before them.
/// Reading can continue after it.
#[derive(Debug)]
pub struct Decoded<R> {
    source: BufReader<R>,
    decoder: Decoder,
    text: Cursor<String>,
    /// The error to return once `text` has been read.
    fault: Option<String>,
    has_begun: bool,
    has_ended: bool,
}

impl<R: Read> Decoded<R> {
    /// Wraps a source, and reads nothing yet.
    pub fn new(source: R) -> Self {
        Self {
            source: BufReader::new(source),
            decoder: UTF_8.new_decoder(),
            text: Cursor::default(),
            fault: None,
            has_begun: false,
            has_ended: false,
        }
    }

    fn decode_more(&mut self) -> Result<()> {
        let bytes = self.source.fill_buf()?;
        let is_last = bytes.is_empty();
        let capacity = self
            .decoder
            .max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(capacity.expect("a buffer is small"));
        let (result, count) = self
            .decoder
            .decode_to_string_without_replacement(bytes, &mut text, is_last);
        self.source.consume(count);
        self.has_ended = is_last;

        let encoding = self.decoder.encoding();
        if !self.has_begun && encoding == UTF_16LE && text.starts_with('\0') {
            // The mark of UTF-32 is that of UTF-16 followed by zeros.
            self.has_ended = true;
            self.fault = Some("the text is UTF-32".to_owned());
            return Ok(());
        }
        if let DecoderResult::Malformed(..) = result {
            self.fault = Some(format!("not {} text", encoding.name()));
        }
        self.has_begun |= !text.is_empty();
        self.text = Cursor::new(text);
        Ok(())
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        while self.text.fill_buf()?.is_empty() {
            if let Some(fault) = self.fault.take() {
                let message = format!("{fault}; convert it to UTF-8, for example with iconv");
                return Err(Error::new(ErrorKind::InvalidData, message));
            }
            if self.has_ended {
                break;
            }
            self.decode_more()?;
        }
        self.text.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn text_is_utf_8_or_what_its_mark_says() {
        for bytes in [
            &b"\xc3\xbc1"[..],
            b"\xef\xbb\xbf\xc3\xbc1",
            b"\xff\xfe\xfc\x001\x00",
            b"\xfe\xff\x00\xfc\x001",
        ] {
            assert_eq!(read_all(bytes).unwrap(), "ü1");
        }
    }

    #[test]
    fn anything_else_is_refused_with_its_cause() {
        for (bytes, cause) in [
            (&b"gr\xfc\xdfe"[..], "not UTF-8 text"),
            (b"a\xc3", "not UTF-8 text"),
            (b"\xff\xfea\x00b", "not UTF-16LE text"),
            (b"\xff\xfe\x00\x00a\x00\x00\x00", "UTF-32"),
            (b"a\x00b\x00", "without a byte-order mark"),
        ] {
            let error = read_all(bytes).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
