//! Spreads a queue's deliveries evenly, so that they stay within its rate limit.
//!
//! This is a leaky bucket. Each delivery adds `period_ms` to a debt, and each millisecond takes
//! `jobs` off it, so any rate is exact in whole numbers. The debt is not logged. A new
//! coordinator assumes that the last delivery in its log left the highest possible debt.

use crate::Mono;
use crate::group::work::RateLimit;

/// How far deliveries may run ahead of an even schedule, in milliseconds. Waiting workers are
/// served by a timer with this interval, so a queue could not reach its rate with less.
const AHEAD_MS: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    debt: u64,
    updated: Mono,
    /// While the log is replayed, the age of its last delivery.
    delivered_ms_ago: Option<u64>,
}

impl Pacer {
    pub(super) fn replay_delivery(&mut self, age_ms: u64) {
        self.delivered_ms_ago = Some(age_ms);
    }

    /// Takes over the debt of the previous coordinator, once the log is replayed.
    pub(super) fn begin(&mut self, now: Mono, rate: RateLimit) {
        self.updated = now;
        if let Some(age_ms) = self.delivered_ms_ago.take() {
            self.debt = AHEAD_MS * u64::from(rate.jobs);
            self.count(1, rate);
            self.repay(age_ms, rate);
        }
    }

    pub(super) fn pass_time(&mut self, now: Mono, rate: RateLimit) {
        self.repay(now.saturating_sub(self.updated), rate);
        self.updated = now;
    }

    fn repay(&mut self, elapsed_ms: u64, rate: RateLimit) {
        let repaid = elapsed_ms.saturating_mul(rate.jobs.into());
        self.debt = self.debt.saturating_sub(repaid);
    }

    /// Returns how many jobs may be delivered now, or `None` if there is no limit.
    pub(super) fn allowance(&self, rate: RateLimit) -> Option<usize> {
        if rate.jobs == 0 {
            return None;
        }
        let spare = (AHEAD_MS * u64::from(rate.jobs)).checked_sub(self.debt);
        let jobs = spare.map_or(0, |spare| spare / rate.period_ms.max(1) + 1);
        Some(usize::try_from(jobs).unwrap_or(usize::MAX))
    }

    pub(super) fn count(&mut self, delivered: usize, rate: RateLimit) {
        if rate.jobs > 0 {
            let delivered = u64::try_from(delivered).unwrap_or(u64::MAX);
            let cost = delivered.saturating_mul(rate.period_ms);
            self.debt = self.debt.saturating_add(cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_always_wait_get_the_configured_rate() {
        for (jobs, period_ms, expected) in [
            (1, 60_000, 10),
            (7, 1_000, 4_200),
            (3, 7_000, 258),
            (5_000, 1_000, 2_999_501),
        ] {
            let rate = RateLimit { jobs, period_ms };
            let mut pacer = Pacer::default();
            let mut delivered = 0;

            // Ten minutes, less the time that deliveries may run ahead.
            for now in (0..600_000 - AHEAD_MS).step_by(100) {
                pacer.pass_time(now, rate);
                let allowed = pacer.allowance(rate).unwrap();
                pacer.count(allowed, rate);
                delivered += allowed;
            }
            assert_eq!(delivered, expected, "{rate:?}");
        }
    }

    #[test]
    fn idle_time_earns_no_burst() {
        let rate = RateLimit {
            jobs: 100,
            period_ms: 60_000,
        };
        let mut pacer = Pacer::default();
        pacer.pass_time(3_600_000, rate);
        assert_eq!(pacer.allowance(rate), Some(1));
    }
}
