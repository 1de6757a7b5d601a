//! Jittered exponential backoff with a cap and a deadline. All retries use this helper.

use std::time::Duration;
use tokio::time::Instant;

/// How long to wait between attempts, and how long to keep retrying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The upper bound of the first wait.
    pub first: Duration,
    /// The largest upper bound of any wait between attempts. The upper bound starts at `first`, and
    /// doubles after each retry until it reaches this value.
    pub cap: Duration,
    /// How long to keep retrying, measured from the first attempt. No attempt starts after this
    /// time.
    pub deadline: Duration,
}

impl Default for RetryPolicy {
    /// Waits up to 50 ms before the first retry and up to 1 s before later retries, and gives up
    /// after 30 s. The 30 s are longer than a controller election plus a broker session timeout, so
    /// retries outlast a failover.
    fn default() -> Self {
        Self {
            first: Duration::from_millis(50),
            cap: Duration::from_secs(1),
            deadline: Duration::from_secs(30),
        }
    }
}

impl RetryPolicy {
    /// Returns the same policy with another deadline.
    pub fn within(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// Returns the upper bound of the wait before retry number `retry`, counted from 0.
    pub fn ceiling(&self, retry: u32) -> Duration {
        let factor = 1_u32.checked_shl(retry).unwrap_or(u32::MAX);
        self.first.saturating_mul(factor).min(self.cap)
    }
}

/// Tracks the attempts of one operation under a [`RetryPolicy`].
#[derive(Debug)]
pub struct Backoff {
    policy: RetryPolicy,
    started: Instant,
    retries: u32,
}

impl Backoff {
    /// Starts tracking a new operation. The policy's deadline is measured from now.
    pub fn start(policy: RetryPolicy) -> Self {
        Self {
            policy,
            started: Instant::now(),
            retries: 0,
        }
    }

    /// Returns the number of retries so far.
    pub fn retries(&self) -> u32 {
        self.retries
    }

    /// Returns the time since the operation began.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the time until the deadline, or zero if it has passed.
    pub fn left(&self) -> Duration {
        self.policy.deadline.saturating_sub(self.elapsed())
    }

    /// Resets the backoff after progress. Waits are short again, and the deadline counts from now.
    pub fn reset(&mut self) {
        self.started = Instant::now();
        self.retries = 0;
    }

    /// Counts one more retry and returns how long to wait before it. Returns `None` if the retry
    /// would start after the deadline.
    ///
    /// The wait is a random duration between half of the current upper bound and the full bound.
    /// The randomness keeps the clients of a failed broker from all retrying at once. `at_least` is
    /// the minimum wait, which a broker requested with `Retry-After`.
    pub fn next_wait(&mut self, at_least: Duration) -> Option<Duration> {
        let ceiling = self.policy.ceiling(self.retries);
        let wait = rand::random_range(ceiling / 2..=ceiling).max(at_least);
        if wait >= self.left() {
            return None;
        }
        self.retries = self.retries.saturating_add(1);
        Some(wait)
    }

    /// Waits before the next attempt. Returns `false` without waiting if that attempt would start
    /// after the deadline.
    ///
    /// # Cancel safety
    /// Dropping the future only cancels the wait.
    pub async fn wait(&mut self, at_least: Duration) -> bool {
        match self.next_wait(at_least) {
            Some(wait) => {
                tokio::time::sleep(wait).await;
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const POLICY: RetryPolicy = RetryPolicy {
        first: Duration::from_millis(100),
        cap: Duration::from_secs(1),
        deadline: Duration::from_secs(10),
    };

    #[test]
    fn waits_double_up_to_the_cap() {
        let ceilings: Vec<u128> = (0..6)
            .map(|retry| POLICY.ceiling(retry).as_millis())
            .collect();
        assert_eq!(ceilings, [100, 200, 400, 800, 1000, 1000]);
        assert_eq!(
            POLICY.ceiling(u32::MAX),
            POLICY.cap,
            "a huge count must not overflow"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn every_wait_lies_in_the_upper_half_of_its_range() {
        let mut backoff = Backoff::start(POLICY);
        for retry in 0..8 {
            let wait = backoff.next_wait(Duration::ZERO).unwrap();
            let ceiling = POLICY.ceiling(retry);
            assert!(
                wait >= ceiling / 2 && wait <= ceiling,
                "retry {retry} waits {wait:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_try_begins_after_the_deadline() {
        let mut backoff = Backoff::start(POLICY);
        while backoff.wait(Duration::ZERO).await {}
        assert!(backoff.elapsed() < POLICY.deadline);
        assert!(backoff.retries() >= 10, "only {} tries", backoff.retries());
        backoff.reset();
        assert!(
            backoff.wait(Duration::ZERO).await,
            "progress begins a new round"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_broker_asks_for_is_honoured_up_to_the_deadline() {
        let mut backoff = Backoff::start(POLICY);
        assert!(backoff.next_wait(Duration::from_secs(3)).unwrap() >= Duration::from_secs(3));
        assert_eq!(backoff.next_wait(Duration::from_secs(11)), None);
    }
}
