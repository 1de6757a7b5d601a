//! Writes records to standard output and tracks which of them were delivered.
//!
//! A record is lost if the reader of a pipe exits before it has processed the record, and most
//! programs read many at once. But they read again only when they have used up what they have, so a
//! later read confirms the earlier ones. The last byte of the output is written only once the pipe
//! is empty, which makes the reader confirm all records but the last.

use pubsub_core::ids::Offset;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{ioctl_fionread, retry_on_intr, write};
use std::collections::VecDeque;
use std::time::Duration;

/// How many bytes a writable pipe is sure to take without blocking.
const WRITE_BYTES: usize = 4_096;

/// Where a record ends in the output.
#[derive(Clone, Copy, Debug)]
struct Mark {
    end: u64,
    partition: u32,
    offset: Offset,
}

/// Writes records to standard output, and tracks each until it is delivered.
#[derive(Debug, Default)]
pub(super) struct Sink {
    /// Whether a record is delivered when the pipe's reader confirms it, rather than when written.
    tracks_pipe: bool,
    /// The output that is not written yet starts at `start`.
    buffer: Vec<u8>,
    start: usize,
    /// The total number of bytes written.
    written: u64,
    /// How many of those the reader had read when last checked.
    read: u64,
    marks: VecDeque<Mark>,
}

impl Sink {
    /// Creates the sink. `commits` is true if the consumer commits offsets.
    pub(super) fn new(commits: bool) -> Self {
        let is_pipe = fstat(std::io::stdout())
            .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
        Self {
            tracks_pipe: commits && is_pipe,
            ..Self::default()
        }
    }

    /// Adds the text that `print` produces for a record.
    pub(super) fn add(
        &mut self,
        partition: u32,
        offset: Offset,
        print: impl FnOnce(&mut Vec<u8>) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        print(&mut self.buffer)?;
        self.marks.push_back(Mark {
            end: self.written + wide(self.buffer.len()),
            partition,
            offset,
        });
        Ok(())
    }

    /// Writes what the output takes without blocking. Returns false if the output is full.
    pub(super) fn write(&mut self) -> std::io::Result<bool> {
        loop {
            let holds_back = self.tracks_pipe && (self.unwritten() > 1 || self.in_pipe() > 0);
            let count = self.unwritten().saturating_sub(holds_back.into());
            if count == 0 {
                return Ok(true);
            }
            if !is_writable_within(Duration::ZERO) {
                return Ok(false);
            }
            self.write_next(count.min(WRITE_BYTES))?;
        }
    }

    /// Completes the output for a reader that has not emptied the pipe yet.
    pub(super) fn release_last_byte(&mut self) {
        if self.unwritten() == 1 && is_writable_within(Duration::ZERO) {
            // Its record is not committed, so a failure loses nothing.
            let _ = self.write_next(1);
        }
    }

    fn write_next(&mut self, count: usize) -> std::io::Result<()> {
        let bytes = &self.buffer[self.start..][..count];
        let count = retry_on_intr(|| write(std::io::stdout(), bytes))?;
        self.start += count;
        self.written += wide(count);
        Ok(())
    }

    fn unwritten(&self) -> usize {
        self.buffer.len() - self.start
    }

    fn in_pipe(&self) -> u64 {
        if self.tracks_pipe {
            ioctl_fionread(std::io::stdout()).unwrap_or(0)
        } else {
            0
        }
    }

    /// Removes and returns the records that were delivered since the last call, in order.
    pub(super) fn take_delivered(&mut self) -> Vec<(u32, Offset)> {
        let in_pipe = self.in_pipe();
        let read = self.written.saturating_sub(in_pipe);
        let read_before = std::mem::replace(&mut self.read, read);
        let delivered = if !self.tracks_pipe || (in_pipe == 0 && self.unwritten() == 0) {
            read
        } else if read > read_before {
            read_before
        } else {
            return Vec::new();
        };

        let count = self.marks.partition_point(|mark| mark.end <= delivered);
        self.marks
            .drain(..count)
            .map(|mark| (mark.partition, mark.offset))
            .collect()
    }

    /// Returns the number of records that are not delivered yet.
    pub(super) fn pending(&self) -> usize {
        self.marks.len()
    }

    /// Stops tracking a partition that another consumer owns now.
    pub(super) fn forget(&mut self, partition: u32) {
        self.marks.retain(|mark| mark.partition != partition);
    }
}

/// Blocks until a write to standard output would succeed or fail at once, or until the timeout.
pub(super) fn is_writable_within(timeout: Duration) -> bool {
    let out = std::io::stdout();
    let mut watched = [PollFd::new(&out, PollFlags::OUT)];
    let timeout = Timespec::try_from(timeout).ok();
    retry_on_intr(|| poll(&mut watched, timeout.as_ref())) != Ok(0)
}

fn wide(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits 64 bits")
}
