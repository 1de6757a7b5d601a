//! The trace of a run. Every run computes a hash of all its events. A verbose run, which repeats
//! the seed of an earlier run, also keeps the last events as lines of text.

use pubsub_core::ids::BrokerId;
use std::collections::VecDeque;

/// The maximum number of characters that are kept of each trace line. Some lines contain a whole
/// metadata image, and would make the trace unreadable. The hash covers the full line.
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

    /// Records one event. If the run is not verbose, `text` is not called, so the hash covers only
    /// the other arguments.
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

    /// Removes and returns the trace's most recent lines of text. The result is empty if the run is
    /// not verbose.
    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        self.lines.take().map(Vec::from).unwrap_or_default()
    }
}
