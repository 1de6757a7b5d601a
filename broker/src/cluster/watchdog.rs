//! Detects stalled writes from outside the thread that waits for them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// Tracks the disk writes that one writer has started but not finished. Clones share that state.
#[derive(Clone, Default)]
pub(crate) struct WriteCounts(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    started: u64,
    unfinished: BTreeSet<u64>,
}

impl WriteCounts {
    /// Returns the number of the write, to be passed to `finish`.
    pub(crate) fn start(&self) -> u64 {
        let mut counts = self.lock();
        let number = counts.started;
        counts.started += 1;
        counts.unfinished.insert(number);
        number
    }

    pub(crate) fn finish(&self, number: u64) {
        self.lock().unfinished.remove(&number);
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("no holder of this lock panics")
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
        let awaited = self.counts.lock().unfinished.first().copied();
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

        let first = counts.start();
        counts.start();
        assert_eq!(
            [watchdog.check(), watchdog.check(), watchdog.check()],
            [0, 1, 2]
        );

        counts.finish(first);
        assert_eq!([watchdog.check(), watchdog.check()], [0, 1]);

        counts.finish(counts.start());
        assert_eq!(watchdog.check(), 2, "a later write does not hide the stall");
    }
}
