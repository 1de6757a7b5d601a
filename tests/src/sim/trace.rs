//! The trace of a run: a hash of all events and, on a second, verbose run of the same seed, the
//! last lines as text.

use pubsub_core::ids::BrokerId;
use std::collections::VecDeque;

/// The number of characters kept of each line, because whole images would bury the other lines. The
/// hash covers the full line.
const LINE_CHARS: usize = 400;

/// The trace of a run.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    lines: Option<VecDeque<String>>,
    lines_max: usize,
}

impl Trace {
    /// Creates an empty trace. Text is kept only if `verbose`, because rendering it costs more than
    /// the run itself.
    pub(crate) fn new(verbose: bool, lines_max: usize) -> Self {
        Self {
            hash: 0xCBF2_9CE4_8422_2325,
            lines: verbose.then(VecDeque::new),
            lines_max,
        }
    }

    /// Records one event. In runs that keep no text, only `kind` and `number` represent its content
    /// in the hash.
    pub(crate) fn note(
        &mut self,
        now: u64,
        node: BrokerId,
        kind: &str,
        number: u64,
        text: impl FnOnce() -> String,
    ) {
        self.mix(&now.to_le_bytes());
        self.mix(&node.0.to_le_bytes());
        self.mix(kind.as_bytes());
        self.mix(&number.to_le_bytes());
        if self.lines.is_none() {
            return;
        }
        let line = format!("{now:>7} [{node}] {kind} {}", text());
        self.mix(line.as_bytes());
        if let Some(lines) = &mut self.lines {
            lines.push_back(line.chars().take(LINE_CHARS).collect());
            if lines.len() > self.lines_max {
                lines.pop_front();
            }
        }
    }

    fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3);
        }
    }

    /// Returns the hash of all events so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Removes and returns the last lines.
    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        self.lines.take().map(Vec::from).unwrap_or_default()
    }
}
