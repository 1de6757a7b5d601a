//! Lines of a file or of standard input, read ahead by a dedicated thread.

mod array;
mod source;

use super::recipe::Refusal;
use crate::exit::Failure;
use array::Elements;
use pubsub_client::text::Decoded;
use source::Source;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// Maximum number of lines in a chunk. Lines are handed over in chunks, so that a thread is not
/// woken for each line.
const CHUNK_LINES: usize = 1_000;
/// The size in bytes at which a chunk of lines is sent from the reading thread, even if it has
/// fewer than `CHUNK_LINES` lines.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of queued chunks.
const CHUNKS_MAX: usize = 4;

/// How a source is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// Treat the whole input as one line.
    pub(super) whole: bool,
    /// Treat the input as binary: split it at line feeds, but do not decode it as text.
    pub(super) binary: bool,
    /// Lines before this one are skipped. The first line is 1.
    pub(super) from_line: u64,
    /// If the input is a JSON array, its elements are the lines.
    pub(super) arrays: bool,
}

/// One line without its line ending. Text has been converted to UTF-8.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// The line number, starting at 1; 0 means the whole input.
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
}

/// A line that can't be published.
#[derive(Debug)]
pub(super) struct Bad {
    pub(super) line: u64,
    pub(super) refusal: Refusal,
}

type Chunk = Result<Vec<Line>, Bad>;

/// A source of lines.
pub(super) struct Lines {
    chunks: mpsc::Receiver<Chunk>,
    current: std::vec::IntoIter<Line>,
    is_array: Arc<AtomicBool>,
}

impl Lines {
    /// Opens a file, or standard input.
    pub(super) fn open(file: Option<&Path>, reading: Reading) -> Result<Self, Failure> {
        let source: Box<dyn Read + Send> = match file {
            None => Box::new(std::io::stdin()),
            Some(path) => {
                let unread =
                    |why: String| Failure::usage(format!("can't read {}: {why}", path.display()));
                if path.is_dir() {
                    return Err(unread("it is a directory, not a file".to_owned()));
                }
                Box::new(File::open(path).map_err(|error| unread(error.to_string()))?)
            }
        };
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        let is_array = Arc::<AtomicBool>::default();
        let found_array = Arc::clone(&is_array);
        std::thread::Builder::new()
            .name("lines".to_owned())
            .spawn(move || read(source, reading, &sender, &found_array))
            .map_err(|error| Failure::local(format!("can't start a thread: {error}")))?;
        Ok(Self {
            chunks,
            current: Vec::new().into_iter(),
            is_array,
        })
    }

    /// Returns command-line arguments as lines, starting at number `from_line`.
    pub(super) fn of(values: Vec<OsString>, from_line: u64) -> Self {
        let lines = (1..).zip(values).map(|(number, value)| Line {
            number,
            bytes: value.into_vec(),
        });
        let lines: Vec<Line> = lines.filter(|line| line.number >= from_line).collect();
        Self {
            chunks: mpsc::channel(1).1,
            current: lines.into_iter(),
            is_array: Arc::default(),
        }
    }

    /// Returns whether the input turned out to be a JSON array.
    pub(super) fn is_array(&self) -> bool {
        self.is_array.load(Ordering::Relaxed)
    }

    /// Returns the next line, or `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Line>, Bad> {
        loop {
            if let Some(line) = self.current.next() {
                return Ok(Some(line));
            }
            match self.chunks.recv().await {
                Some(lines) => self.current = lines?.into_iter(),
                None => return Ok(None),
            }
        }
    }
}

fn read(source: impl Read, reading: Reading, chunks: &mpsc::Sender<Chunk>, is_array: &AtomicBool) {
    let source: Box<dyn Read> = match reading.binary {
        true => Box::new(source),
        false => Box::new(Decoded::new(source)),
    };
    let mut source = Source::new(source, reading);
    match if reading.arrays {
        source.begins_array()
    } else {
        Ok(false)
    } {
        Ok(false) => hand_over(|| (source.next(), source.waits()), reading, chunks, true),
        Ok(true) => {
            is_array.store(true, Ordering::Relaxed);
            let mut elements = Elements::new(source.into_bytes());
            hand_over(
                || (elements.next(), elements.waits()),
                reading,
                chunks,
                false,
            );
        }
        Err(error) => {
            // If the receiver was dropped, it does not need the error.
            let _ = chunks.blocking_send(Err(Bad {
                line: 1,
                refusal: Refusal::unread(&error),
            }));
        }
    }
}

/// Calls `next` repeatedly, and sends the resulting lines to `chunks` in groups. Along with each
/// line, `next` returns whether reading the following line may block. `recovers` is true if `next`
/// can continue after an invalid line.
fn hand_over(
    mut next: impl FnMut() -> (Result<Option<Vec<u8>>, Refusal>, bool),
    reading: Reading,
    chunks: &mpsc::Sender<Chunk>,
    recovers: bool,
) {
    let is_before = |number| !reading.whole && number < reading.from_line;
    let mut number: u64 = 0;
    let mut lines = Vec::new();
    let mut bytes = 0;
    loop {
        number += u64::from(!reading.whole);
        let (line, waits) = next();
        let line = match line {
            Ok(line) => line,
            // Ignore errors in lines before `--from-line`. Those lines are skipped, because an
            // earlier run already handled them.
            Err(_) if recovers && is_before(number) => continue,
            Err(refusal) => {
                // The lines before the bad one are valid, so send them first. Send errors are
                // ignored, because they mean that the receiver is gone.
                let _ = chunks.blocking_send(Ok(lines));
                let _ = chunks.blocking_send(Err(Bad {
                    line: number,
                    refusal,
                }));
                return;
            }
        };
        let end = line.is_none();
        if let Some(line) = line.filter(|_| !is_before(number)) {
            bytes += line.len();
            lines.push(Line {
                number,
                bytes: line,
            });
        }
        // Send the chunk early if reading the next line may block, so that an interactive user does
        // not have to fill a whole chunk.
        if end || waits || lines.len() >= CHUNK_LINES || bytes >= CHUNK_BYTES {
            bytes = 0;
            if chunks
                .blocking_send(Ok(std::mem::take(&mut lines)))
                .is_err()
                || end
            {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::source::LINE_BYTES_MAX;
    use super::*;

    const TEXT: Reading = Reading {
        whole: false,
        binary: false,
        from_line: 1,
        arrays: false,
    };

    async fn read_all(bytes: &[u8], reading: Reading) -> Result<Vec<Line>, Bad> {
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        let bytes = bytes.to_vec();
        let thread = std::thread::spawn(move || {
            read(bytes.as_slice(), reading, &sender, &AtomicBool::default())
        });
        let mut lines = Lines {
            chunks,
            current: Vec::new().into_iter(),
            is_array: Arc::default(),
        };
        let mut found = Vec::new();
        while let Some(line) = lines.next().await? {
            found.push(line);
        }
        thread.join().unwrap();
        Ok(found)
    }

    async fn texts(bytes: &[u8], reading: Reading) -> Vec<String> {
        let lines = read_all(bytes, reading).await.unwrap();
        lines
            .into_iter()
            .map(|line| String::from_utf8(line.bytes).unwrap())
            .collect()
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[tokio::test]
    async fn every_line_comes_once_and_in_order() {
        let text: String = (1..=10_000).map(|number| format!("{number}\n")).collect();
        for from_line in [1, 2_500, 10_001] {
            let found = read_all(text.as_bytes(), Reading { from_line, ..TEXT })
                .await
                .unwrap();
            let expected = (from_line..=10_000)
                .map(|number| Line {
                    number,
                    bytes: number.to_string().into_bytes(),
                })
                .collect::<Vec<_>>();
            assert!(found == expected, "from line {from_line}");
        }
    }

    #[tokio::test]
    async fn line_ends_and_marks_of_any_system_are_no_part_of_a_line() {
        let expected = ["zwölf", "", "Ċ ਊ 🐟", " b "];
        for end in ["\n", "\r\n", "\r"] {
            for last in [end, ""] {
                let text = expected.join(end) + last;
                let marked = format!("\u{feff}{text}");
                for bytes in [
                    text.as_bytes(),
                    marked.as_bytes(),
                    &utf16(&marked, u16::to_le_bytes),
                    &utf16(&marked, u16::to_be_bytes),
                ] {
                    assert_eq!(texts(bytes, TEXT).await, expected, "{bytes:?}");
                }
            }
        }
        assert_eq!(texts(b"", TEXT).await, Vec::<String>::new());
        assert_eq!(texts(b"\n", TEXT).await, [""]);
    }

    #[tokio::test]
    async fn a_carriage_return_within_a_line_belongs_to_it() {
        assert_eq!(texts(b"10%\r20%\ndone\n", TEXT).await, ["10%\r20%", "done"]);
        assert_eq!(texts(b"a\nb\rc", TEXT).await, ["a", "b\rc"]);
    }

    #[tokio::test]
    async fn marks_of_files_that_were_joined_are_left_out() {
        assert_eq!(
            texts("\u{feff}a\n\u{feff}b\n".as_bytes(), TEXT).await,
            ["a", "b"]
        );
    }

    #[tokio::test]
    async fn zero_bytes_belong_to_the_text() {
        assert_eq!(
            texts(b"1\x002\x003\x00", TEXT).await,
            ["1\u{0}2\u{0}3\u{0}"]
        );
    }

    #[tokio::test]
    async fn a_line_that_is_no_text_can_be_passed_over() {
        let reading = Reading {
            from_line: 3,
            ..TEXT
        };
        assert_eq!(
            texts(b"good\ngr\xfc\xdfe\nbetter", reading).await,
            ["better"]
        );
    }

    #[tokio::test]
    async fn the_elements_of_an_array_are_lines() {
        let arrays = Reading {
            arrays: true,
            ..TEXT
        };
        let elements = [r#"{"value": "ü],\"\\"}"#, "{\n \"value\": [1, {}]}"];
        let text = format!("\u{feff}\n [{},\n{}]\n[]\n", elements[0], elements[1]);
        assert_eq!(texts(text.as_bytes(), arrays).await, elements);
        assert_eq!(
            texts(&utf16(&text, u16::to_le_bytes), arrays).await,
            elements
        );
        assert_eq!(
            texts(
                text.as_bytes(),
                Reading {
                    from_line: 2,
                    ..arrays
                }
            )
            .await,
            elements[1..]
        );
        assert_eq!(texts(b"\n{}\n{}", arrays).await, ["", "{}", "{}"]);
        for (bad, line) in [
            (&b"[{},"[..], 2),
            (b"[{},]", 2),
            (b"[,{}]", 1),
            (b"[{}] x", 2),
            (b"[{},\xff]", 2),
        ] {
            assert_eq!(
                read_all(bad, arrays).await.unwrap_err().line,
                line,
                "{}",
                bad.escape_ascii()
            );
        }
    }

    #[tokio::test]
    async fn an_array_may_be_larger_than_a_line() {
        let element = format!("\"{}\"", "x".repeat(LINE_BYTES_MAX / 8));
        let text = format!("[{}]", [element.as_str(); 9].join(","));
        assert!(
            texts(
                text.as_bytes(),
                Reading {
                    arrays: true,
                    ..TEXT
                }
            )
            .await
                == [element.as_str(); 9]
        );
    }

    #[tokio::test]
    async fn bytes_are_left_as_they_are() {
        let bytes = b"\xef\xbb\xbfa\r\n\xff\0\n\nb\r";
        let found = read_all(
            bytes,
            Reading {
                binary: true,
                ..TEXT
            },
        )
        .await
        .unwrap();
        let joined = found
            .into_iter()
            .map(|line| line.bytes)
            .collect::<Vec<_>>()
            .join(&b'\n');
        assert_eq!(joined, bytes);
    }

    #[tokio::test]
    async fn a_whole_file_is_one_line_with_its_line_ends() {
        let whole = Reading {
            whole: true,
            ..TEXT
        };
        assert_eq!(
            texts("\u{feff}a\r\nb\n".as_bytes(), whole).await,
            ["a\r\nb\n"]
        );
        assert_eq!(
            texts(&utf16("\u{feff}a\nb", u16::to_be_bytes), whole).await,
            ["a\nb"]
        );
        assert_eq!(texts(b"", whole).await, [""]);
    }

    #[tokio::test]
    async fn what_is_no_text_or_too_long_is_an_error_that_names_the_line() {
        let lone_surrogate = [
            &utf16("\u{feff}good\n", u16::to_le_bytes)[..],
            &[0, 0xd8, b'\n', 0],
        ]
        .concat();
        let long = [b"good\n", vec![b'x'; LINE_BYTES_MAX + 10].as_slice()].concat();
        for bytes in [lone_surrogate, long] {
            assert_eq!(read_all(&bytes, TEXT).await.unwrap_err().line, 2);
        }
    }

    #[tokio::test]
    async fn a_line_that_is_too_long_can_be_passed_over() {
        let text = ["good", "x".repeat(3 * LINE_BYTES_MAX).as_str(), "better"].join("\n");
        assert_eq!(
            texts(
                text.as_bytes(),
                Reading {
                    from_line: 3,
                    ..TEXT
                }
            )
            .await,
            ["better"]
        );
    }
}
