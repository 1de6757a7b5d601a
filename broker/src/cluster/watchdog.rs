//! Detects stalled writes from outside the thread that waits for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts how many disk writes one writer has started and finished. Clones share the counts.
#[derive(Clone, Default)]
pub(crate) struct WriteCounts {
    started: Arc<AtomicU64>,
    finished: Arc<AtomicU64>,
}

impl WriteCounts {
    pub(crate) fn start(&self) {
        self.started.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn finish(&self) {
        self.finished.fetch_add(1, Ordering::Relaxed);
    }
}

/// Detects when one writer's disk writes hang. The watchdog measures a stall by the number of
/// checks instead of by elapsed time, so that a pause of the whole process is not mistaken for a
/// hung disk.
pub(crate) struct Watchdog {
    counts: WriteCounts,
    /// The index of the oldest write that was unfinished at the last check, counted from 0. `None`
    /// if the writer was idle.
    awaited: Option<u64>,
    checks: u64,
}

impl Watchdog {
    pub(crate) fn new(counts: WriteCounts) -> Self {
        Self {
            counts,
            awaited: None,
            checks: 0,
        }
    }

    /// Checks the writer's progress. Returns the number of consecutive checks that found the writer
    /// stuck on the same write. Returns 0 if the writer is idle or has made progress.
    pub(crate) fn check(&mut self) -> u64 {
        let finished = self.counts.finished.load(Ordering::Relaxed);
        let awaited = (self.counts.started.load(Ordering::Relaxed) > finished).then_some(finished);
        self.checks = if awaited.is_some() && awaited == self.awaited {
            self.checks + 1
        } else {
            0
        };
        self.awaited = awaited;
        self.checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_an_idle_writer_nor_a_busy_one_counts_as_stalled() {
        let counts = WriteCounts::default();
        let mut watchdog = Watchdog::new(counts.clone());
        assert_eq!([watchdog.check(), watchdog.check()], [0, 0]);

        counts.start();
        counts.start();
        assert_eq!(
            [watchdog.check(), watchdog.check(), watchdog.check()],
            [0, 1, 2]
        );

        counts.finish();
        assert_eq!([watchdog.check(), watchdog.check()], [0, 1]);
    }
}
