//! Writes records to standard output and tracks which of them were delivered. A record that is
//! still in a pipe is lost if the reader exits, so it must not be committed yet.

use pubsub_core::ids::Offset;
use rustix::fs::{FileType, fstat};
use rustix::io::{ioctl_fionread, retry_on_intr, write};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::JoinHandle;

/// Maximum size of one write to a pipe, in bytes. Such a write is atomic: it either completes or
/// blocks without writing anything. The count of written bytes therefore stays exact while a write
/// is blocked.
const PIPE_WRITE_BYTES: usize = 4_096;

/// Where a record ends in the output.
#[derive(Clone, Copy, Debug)]
struct Mark {
    end: u64,
    partition: u32,
    offset: Offset,
}

/// Writes records to standard output, and tracks each until it is delivered. If `tracks_pipe` is
/// set, a record is delivered once it has been read from the pipe. Otherwise it is delivered once
/// it is written.
#[derive(Debug)]
pub(super) struct Sink {
    /// Whether a record counts as delivered only after it was read from the pipe.
    tracks_pipe: bool,
    /// The total size of all added records, in bytes.
    added: u64,
    written: Arc<AtomicU64>,
    buffer: Vec<u8>,
    marks: VecDeque<Mark>,
}

impl Sink {
    /// Creates the sink. `commits` is true if the consumer commits offsets. In that case, if
    /// standard output is a pipe, a record counts as delivered only after another process has read
    /// it from the pipe.
    pub(super) fn new(commits: bool) -> Self {
        let is_pipe = fstat(std::io::stdout())
            .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
        Self {
            tracks_pipe: commits && is_pipe,
            added: 0,
            written: Arc::default(),
            buffer: Vec::new(),
            marks: VecDeque::new(),
        }
    }

    /// Adds the text that `print` produces for a record.
    pub(super) fn add(
        &mut self,
        partition: u32,
        offset: Offset,
        print: impl FnOnce(&mut Vec<u8>) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        let before = self.buffer.len();
        print(&mut self.buffer)?;
        self.added += wide(self.buffer.len() - before);
        self.marks.push_back(Mark {
            end: self.added,
            partition,
            offset,
        });
        Ok(())
    }

    /// Writes the buffered records on another thread, so that a full pipe blocks neither signals
    /// nor commits.
    pub(super) fn flush(&mut self) -> JoinHandle<std::io::Result<()>> {
        let bytes = std::mem::take(&mut self.buffer);
        let written = Arc::clone(&self.written);
        let step = if self.tracks_pipe {
            PIPE_WRITE_BYTES
        } else {
            usize::MAX
        };
        tokio::task::spawn_blocking(move || {
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let count =
                    retry_on_intr(|| write(std::io::stdout(), &rest[..rest.len().min(step)]))?;
                written.fetch_add(wide(count), Ordering::SeqCst);
                rest = &rest[count..];
            }
            Ok(())
        })
    }

    /// Removes and returns the records that were delivered since the last call, in order.
    pub(super) fn take_delivered(&mut self) -> Vec<(u32, Offset)> {
        // Load `written` before querying how many bytes are still in the pipe. If this process or
        // another one writes to the pipe in between, `delivered` is then too small. It is never too
        // large, so no unread record is committed.
        let written = self.written.load(Ordering::SeqCst);
        let in_pipe = if self.tracks_pipe {
            ioctl_fionread(std::io::stdout()).unwrap_or(0)
        } else {
            0
        };
        let delivered = written.saturating_sub(in_pipe);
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

fn wide(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits 64 bits")
}
