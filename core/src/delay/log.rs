//! The size of a partition of the internal topic, which decides when it is trimmed.

use crate::ids::Offset;
use crate::limits::DELAY_CUT_BYTES;
use std::collections::VecDeque;

/// Bytes of the log that are counted together.
const PIECE_BYTES: u64 = 64 << 10;

/// How long the log is, from the first record that waits on.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// Where pieces of it begin, and the bytes of each.
    pieces: VecDeque<(Offset, u64)>,
    /// The sum of them.
    pub(super) bytes: u64,
    /// Bytes before the pieces, which are not cut off yet.
    idle: u64,
    pub(super) end: Offset,
}

impl Log {
    pub(super) fn add(&mut self, at: Offset, bytes: u32) {
        match self.pieces.back_mut() {
            Some((_, piece)) if *piece < PIECE_BYTES => *piece += u64::from(bytes),
            Some(_) | None => self.pieces.push_back((at, bytes.into())),
        }
        self.bytes += u64::from(bytes);
        self.end = at + 1;
    }

    /// Forgets what lies before `to`, and returns whether it is time to cut it off.
    pub(super) fn cut(&mut self, to: Offset) -> bool {
        let ends =
            |pieces: &VecDeque<(Offset, u64)>, end| pieces.get(1).map_or(end, |(next, _)| *next);
        while !self.pieces.is_empty() && ends(&self.pieces, self.end) <= to {
            let (_, bytes) = self.pieces.pop_front().unwrap_or_default();
            self.bytes -= bytes;
            self.idle += bytes;
        }
        let enough = self.idle >= DELAY_CUT_BYTES;
        if enough {
            self.idle = 0;
        }
        enough
    }
}
