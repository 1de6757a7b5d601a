//! Hands records to the program that reads the output, and commits those that it has received.

use super::sink::{Sink, is_writable_within};
use super::{SubscribeArgs, failure_of, retry_at_start};
use crate::exit::Failure;
use crate::output::is_closed;
use crate::signals::stop_signal;
use pubsub_client::consumer::ConsumeError;
use pubsub_core::ids::Offset;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// The commit interval while records are streaming. Each commit costs a replication round trip.
const COMMIT_EVERY: Duration = Duration::from_millis(250);
/// Stop waiting for the reader of a pipe once it has read nothing for this long. The reader may be
/// waiting for this process to exit.
pub(super) const READER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait after a signal for the output pipe to be emptied. Also how long the pipe's
/// reader may stall after the last record before the user is notified.
const READER_BRIEF_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest interval between checks of the pipe. The pipe must be polled, because no event
/// reports that it has become empty.
const PIPE_CHECK_MAX: Duration = Duration::from_millis(50);

/// A consumer of one topic or of a selector.
pub(super) trait Source {
    /// Notes the partitions and offsets of the next records that were delivered.
    fn delivered(&mut self, records: Vec<(u32, Offset)>);

    /// Commits the delivered records, and returns the first failure. Warns of each, except a
    /// takeover, which is reported when the command exits.
    async fn commit(&mut self, sink: &mut Sink, args: &SubscribeArgs) -> Result<(), ConsumeError>;

    async fn leave(self) -> Result<(), ConsumeError>;
}

/// The output of one run, and the consumer whose records it gets.
pub(super) struct Delivery<'a, S> {
    args: &'a SubscribeArgs,
    pub(super) source: S,
    sink: Sink,
    /// When the pipe's reader last read a record, or a record was written to the empty pipe.
    progress_at: Instant,
    reader_is_gone: bool,
    committed_at: Instant,
    /// How many more records to print.
    pub(super) left: usize,
}

/// Subscribes, and runs `print` until it ends or a signal arrives. Then commits and leaves the group,
/// so that the next consumer need not wait for the session to expire.
pub(super) async fn run<'a, S: Source, F: Future<Output = Result<S, ConsumeError>>>(
    args: &'a SubscribeArgs,
    subscribe: impl Fn() -> F,
    print: impl AsyncFnOnce(&mut Delivery<'a, S>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // Signals are polled first, because that installs their handlers. Without those, a signal would
    // end the process before the last printed records are committed.
    let mut stopped = pin!(stop_signal());
    let source = tokio::select! {
        biased;
        _ = &mut stopped => return Err(Failure::interrupted("interrupted before anything could be read")),
        source = retry_at_start(subscribe) => source?,
    };

    let left = args.max.and_then(|max| usize::try_from(max).ok());
    let mut delivery = Delivery {
        args,
        source,
        sink: Sink::new(args.commits()),
        progress_at: Instant::now(),
        reader_is_gone: false,
        committed_at: Instant::now(),
        left: left.unwrap_or(usize::MAX),
    };
    let outcome = tokio::select! {
        outcome = print(&mut delivery) => outcome,
        _ = &mut stopped => args.interrupted(delivery.left),
    };
    tokio::select! {
        biased;
        _ = stop_signal() => {
            Err(Failure::interrupted("interrupted; the last records may not have been committed"))
        }
        ended = delivery.end() => outcome.and(ended),
    }
}

impl<S: Source> Delivery<'_, S> {
    /// Buffers the text that `print` produces for a record. Await nothing before [`Self::flush`].
    pub(super) fn add(
        &mut self,
        partition: u32,
        offset: Offset,
        print: impl FnOnce(&mut Vec<u8>) -> std::io::Result<()>,
    ) -> Result<(), Failure> {
        if self.sink.pending() == 0 {
            self.progress_at = Instant::now();
        }
        self.sink.add(partition, offset, print).map_err(unprinted)
    }

    /// Writes the `count` buffered records, and keeps committing while the pipe is full.
    pub(super) async fn flush(&mut self, count: usize) -> Result<(), Failure> {
        while !self.write()? {
            let writable = tokio::task::spawn_blocking(|| is_writable_within(COMMIT_EVERY));
            writable.await.expect("waiting does not panic");
            self.commit_if_due().await;
        }
        self.left -= count;
        Ok(())
    }

    /// Writes what the output takes now. Returns false if it is full.
    fn write(&mut self) -> Result<bool, Failure> {
        match self.sink.write() {
            // On some systems, this is the only sign that the reader has closed the pipe.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                self.reader_is_gone = true;
                Ok(true)
            }
            written => written.map_err(unprinted),
        }
    }

    /// Waits until the pipe is empty, its reader is gone, or that has read nothing for `stall_max`.
    /// Call it before each poll, which may release partitions whose records are not committed yet.
    pub(super) async fn await_reader(&mut self, is_last: bool, stall_max: Duration) {
        let mut pause = Duration::from_millis(1);
        let mut reports = is_last;
        loop {
            self.collect();
            let stalled = self.progress_at.elapsed();
            if self.sink.pending() == 0 || self.is_unread() || stalled >= stall_max {
                return;
            }
            if stalled >= READER_BRIEF_TIMEOUT && std::mem::take(&mut reports) {
                self.args.info(
                    "waiting for the reader of the pipe (the program that receives this output): \
                     a record is committed only after that program has read past it",
                );
            }

            self.commit_if_due().await;
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PIPE_CHECK_MAX);
        }
    }

    /// Returns whether nobody reads the output any more.
    pub(super) fn is_unread(&self) -> bool {
        self.reader_is_gone || is_closed()
    }

    /// Fails if records are still in the pipe.
    pub(super) fn require_delivered(&self) -> Result<(), Failure> {
        let count = self.sink.pending();
        if count == 0 {
            return Ok(());
        }

        Err(Failure::local(format!(
            "the program that receives this command's output did not read {count} record(s), \
             so their offsets were not committed"
        ))
        .hint("read the output while this command runs, or write it to a file"))
    }

    pub(super) async fn commit_if_due(&mut self) {
        if self.committed_at.elapsed() >= COMMIT_EVERY {
            self.commit().await;
        }
    }

    pub(super) async fn commit(&mut self) {
        // The source has warned of any failure, and the next commit covers these offsets.
        let _ = self.try_commit().await;
    }

    async fn try_commit(&mut self) -> Result<(), ConsumeError> {
        self.collect();
        if !self.args.commits() {
            return Ok(());
        }
        self.committed_at = Instant::now();
        self.source.commit(&mut self.sink, self.args).await
    }

    fn collect(&mut self) {
        // The last byte may be due. After a failure, its record stays pending.
        let _ = self.write();
        let delivered = self.sink.take_delivered();
        if !delivered.is_empty() {
            self.progress_at = Instant::now();
            self.source.delivered(delivered);
        }
    }

    async fn end(mut self) -> Result<(), Failure> {
        // After a signal, records may still be in the pipe. Those that stay there are not committed.
        let deadline = Instant::now() + READER_BRIEF_TIMEOUT;
        self.collect();
        while self.sink.pending() > 0 && !self.is_unread() && Instant::now() < deadline {
            tokio::time::sleep(PIPE_CHECK_MAX).await;
            self.collect();
        }

        let committed = self.try_commit().await;
        self.sink.release_last_byte();
        if let Err(error) = self.source.leave().await {
            self.args.warn(&format!(
                "could not leave the group, so the group rebalances only after the session timeout: {error}"
            ));
        }
        committed.map_err(failure_of)
    }
}

fn unprinted(error: std::io::Error) -> Failure {
    Failure::local(format!("can't print: {error}"))
}
