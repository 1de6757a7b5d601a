//! The work queue that schedules reconciliation passes. This module does no IO, and takes the time
//! as an argument.
//!
//! Each object is queued at most once and has at most one pass running. If a pass is requested
//! while the object is being reconciled, the new pass starts after the running pass ends. If an
//! object is scheduled twice, the earlier time wins.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The work queue. `K` identifies an object.
#[derive(Debug)]
pub struct Queue<K> {
    due: BTreeMap<K, Instant>,
    running: BTreeSet<K>,
    failures: BTreeMap<K, u32>,
}

impl<K> Default for Queue<K> {
    fn default() -> Self {
        Self {
            due: BTreeMap::new(),
            running: BTreeSet::new(),
            failures: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> Queue<K> {
    /// Schedules the reconciliation of `key` for the time `at`, unless it is already scheduled for
    /// an earlier time.
    pub fn ask(&mut self, key: K, at: Instant) {
        let due = self.due.entry(key).or_insert(at);
        *due = at.min(*due);
    }

    /// Removes and returns the key that has been due for the longest time, and marks it as running.
    /// Keys that are already running are skipped. Returns `None` if no other key is due.
    pub fn take(&mut self, now: Instant) -> Option<K> {
        let ready = self
            .due
            .iter()
            .filter(|(key, at)| **at <= now && !self.running.contains(*key));
        let (key, _) = ready.min_by_key(|(_, at)| **at)?;
        let key = key.clone();

        self.due.remove(&key);
        self.running.insert(key.clone());
        Some(key)
    }

    /// Marks the running pass of `key` as finished. A failed pass increments the object's count of
    /// consecutive failures, and a successful pass resets it.
    pub fn done(&mut self, key: &K, failed: bool) {
        self.running.remove(key);
        if failed {
            let failures = self.failures.entry(key.clone()).or_default();
            *failures = failures.saturating_add(1);
        } else {
            self.failures.remove(key);
        }
    }

    /// Returns the number of consecutive failed passes over an object.
    pub fn failures(&self, key: &K) -> u32 {
        self.failures.get(key).copied().unwrap_or(0)
    }

    /// Removes an object from the queue. A running pass is not interrupted.
    pub fn forget(&mut self, key: &K) {
        self.due.remove(key);
        self.failures.remove(key);
    }

    /// Returns the earliest due time among the objects that have no pass running.
    pub fn next(&self) -> Option<Instant> {
        self.due
            .iter()
            .filter(|(key, _)| !self.running.contains(*key))
            .map(|(_, at)| *at)
            .min()
    }

    /// Returns how many passes are due by now and have not begun.
    pub fn depth(&self, now: Instant) -> usize {
        self.due.values().filter(|at| **at <= now).count()
    }

    /// Returns the number of running passes.
    pub fn running(&self) -> usize {
        self.running.len()
    }
}

/// Returns a duration up to a third shorter or longer than `usual`, so that passes spread out over
/// time. `chance` is a random number from 0 to 1.
pub fn jittered(usual: Duration, chance: f64) -> Duration {
    usual.mul_f64(2.0 / 3.0 + chance.clamp(0.0, 1.0) * 2.0 / 3.0)
}

/// Returns when an object should be reconciled next: after `wait`, or at `stale_at` if that is
/// earlier and still in the future. `stale_at` is when the last observation of the brokers becomes
/// stale, which the object's status must report promptly.
pub fn next_poll(now: Instant, wait: Duration, stale_at: Option<Instant>) -> Instant {
    let usual = now + wait;
    stale_at
        .filter(|at| *at > now)
        .map_or(usual, |at| at.min(usual))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn of_two_times_the_earlier_one_counts() {
        let now = Instant::now();
        let mut queue = Queue::default();
        queue.ask("a", now + 5 * SECOND);
        queue.ask("a", now + SECOND);
        queue.ask("a", now + 9 * SECOND);
        assert_eq!(queue.next(), Some(now + SECOND));
        assert_eq!(queue.take(now), None);
        assert_eq!(queue.take(now + SECOND), Some("a"));
        assert_eq!(
            queue.next(),
            None,
            "it was one pass, however often it was asked for"
        );
    }

    #[test]
    fn what_is_asked_for_during_a_pass_is_done_after_it() {
        let now = Instant::now();
        let mut queue = Queue::default();
        queue.ask("a", now);
        assert_eq!(queue.take(now), Some("a"));
        queue.ask("a", now);
        assert_eq!(
            (queue.take(now), queue.next(), queue.depth(now)),
            (None, None, 1)
        );
        queue.done(&"a", false);
        assert_eq!(queue.take(now), Some("a"));
    }

    #[test]
    fn whoever_waits_longest_is_next() {
        let now = Instant::now();
        let mut queue = Queue::default();
        queue.ask("a", now + 2 * SECOND);
        queue.ask("b", now);
        queue.ask("c", now + SECOND);
        let order: Vec<_> = std::iter::from_fn(|| queue.take(now + 3 * SECOND)).collect();
        assert_eq!(order, ["b", "c", "a"]);
        assert_eq!(queue.running(), 3);
    }

    #[test]
    fn failures_are_counted_in_a_row() {
        let now = Instant::now();
        let mut queue = Queue::default();
        for expected in 1..4 {
            queue.ask("a", now);
            queue.take(now);
            queue.done(&"a", true);
            assert_eq!(queue.failures(&"a"), expected);
        }
        queue.done(&"a", false);
        assert_eq!(queue.failures(&"a"), 0);
    }

    #[test]
    fn chance_moves_a_time_by_a_third_at_most() {
        let usual = 30 * SECOND;
        assert_eq!(jittered(usual, 0.5), usual);
        assert!(jittered(usual, 0.0) >= 20 * SECOND - SECOND / 1000);
        assert!(jittered(usual, 1.0) <= 40 * SECOND + SECOND / 1000);
        assert!(jittered(usual, 0.0) < jittered(usual, 1.0));
    }

    #[test]
    fn a_wait_ends_when_what_is_known_becomes_too_old() {
        let now = Instant::now();
        assert_eq!(
            next_poll(now, 30 * SECOND, Some(now + 4 * SECOND)),
            now + 4 * SECOND
        );
        assert_eq!(next_poll(now, SECOND, Some(now + 4 * SECOND)), now + SECOND);
        assert_eq!(
            next_poll(now, 30 * SECOND, None),
            now + 30 * SECOND,
            "nothing is known"
        );
        assert_eq!(
            next_poll(now, 30 * SECOND, Some(now)),
            now + 30 * SECOND,
            "that was said already"
        );
    }
}
