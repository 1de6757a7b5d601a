//! Tracks the size of a partition of `__later`, the internal topic that stores delayed records, to
//! decide when to trim that partition.

use crate::ids::Offset;
use crate::limits::DELAY_CUT_BYTES;
use std::collections::VecDeque;

/// The granularity at which the log's size is tracked, in bytes.
const PIECE_BYTES: u64 = 64 << 10;

/// Tracks the size of a log of delayed records, counted from the first record that is still
/// pending.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The log is tracked in consecutive pieces of about `PIECE_BYTES`. Each entry is the first
    /// offset of a piece and its size in bytes.
    pieces: VecDeque<(Offset, u64)>,
    /// The total size of `pieces`, in bytes.
    pub(super) bytes: u64,
    /// The number of bytes at the start of the log that are no longer needed but have not been
    /// trimmed yet.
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

    /// Stops tracking the log below the offset `to`, in whole pieces of about `PIECE_BYTES`.
    /// Returns whether enough unneeded bytes have accumulated that the log should be trimmed.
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
