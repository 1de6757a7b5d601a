//! Limits one rate of one tenant on one broker, using two token buckets whose balances can become
//! negative.
//!
//! A request of any size is admitted while neither balance is negative, and is charged to both
//! buckets.
//!
//! The *cluster* bucket fills at the tenant's full rate. It is also debited by the usage that other
//! brokers report, so it bounds the average rate of the whole cluster.
//!
//! The *share* bucket fills at the tenant's rate divided by the number of brokers that are
//! throttling the tenant. Without the share bucket, one busy broker could keep the other brokers'
//! balances negative forever, and all brokers would spend the same credit at the same time.

use super::EXCHANGE_MS;
use crate::Mono;

/// The capacity of the token bucket `share`, expressed as the milliseconds that it takes to fill.
/// This capacity is the burst that a broker admits after a tenant has been idle.
const BURST_MS: u64 = 1_000;
/// The capacity of the token bucket `cluster`, expressed as the milliseconds that it takes to fill.
///
/// Other brokers report their usage periodically, and all usage since the previous report is
/// debited at once. To cover that debit, the bucket must hold all the credit that accrues between
/// two reports.
pub(super) const CLUSTER_CREDIT_MS: u64 = 4 * EXCHANGE_MS;

/// A rate limiter with two token buckets, `cluster` and `share`. Their balances are in thousandths
/// of a byte, so that each millisecond adds a whole number to a balance at any rate.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// The tenant's rate limit in bytes per second, or 0 if there is no limit.
    rate: i128,
    /// How many other brokers are throttling the tenant.
    others: u32,
    cluster: i128,
    share: i128,
    filled_at: Mono,
    /// Until this time, this broker reports that it is throttling the tenant.
    throttles_until: Mono,
}

impl Limiter {
    /// Changes the limit. If there was no limit before, the buckets start full.
    pub(super) fn set_rate(&mut self, now: Mono, bytes_per_second: Option<u64>) {
        self.fill(now);
        let rate = bytes_per_second.map_or(0, |rate| i128::from(rate.max(1)));
        if self.rate == 0 || rate == 0 {
            let full = rate * i128::from(CLUSTER_CREDIT_MS);
            *self = Self {
                cluster: full,
                share: full,
                filled_at: now,
                ..Self::default()
            };
        }
        self.rate = rate;
    }

    pub(super) fn share_with(&mut self, now: Mono, others: u32) {
        self.fill(now);
        self.others = others;
    }

    /// Returns how long a request must wait. If it must wait, also records that this broker is
    /// throttling the tenant.
    pub(super) fn wait_ms(&mut self, now: Mono) -> u64 {
        self.fill(now);
        if self.rate == 0 {
            return 0;
        }
        let repaid_in =
            |balance: i128, rate: i128| balance.min(0).unsigned_abs().div_ceil(rate.unsigned_abs());
        let wait_ms =
            repaid_in(self.cluster, self.rate).max(repaid_in(self.share, self.share_rate()));
        let wait_ms = u64::try_from(wait_ms).unwrap_or(u64::MAX);
        if wait_ms > 0 {
            self.throttles_until = now.saturating_add(wait_ms).saturating_add(EXCHANGE_MS);
        }
        wait_ms
    }

    pub(super) fn is_throttling(&self, now: Mono) -> bool {
        now < self.throttles_until
    }

    /// Counts bytes that were used on this broker.
    pub(super) fn charge(&mut self, now: Mono, bytes: u64) {
        self.debit(now, bytes);
        self.share = self.share.saturating_sub(i128::from(bytes) * 1_000);
    }

    /// Counts bytes that were used on another broker.
    pub(super) fn debit(&mut self, now: Mono, bytes: u64) {
        self.fill(now);
        self.cluster = self.cluster.saturating_sub(i128::from(bytes) * 1_000);
    }

    fn share_rate(&self) -> i128 {
        (self.rate / (i128::from(self.others) + 1)).max(1)
    }

    fn fill(&mut self, now: Mono) {
        let elapsed_ms = i128::from(now.saturating_sub(self.filled_at));
        let filled = |balance: i128, rate: i128, capacity_ms: u64| {
            balance
                .saturating_add(rate.saturating_mul(elapsed_ms))
                .min(rate * i128::from(capacity_ms))
        };
        // Add no credit to the share bucket while the cluster bucket's balance is negative.
        // Otherwise every broker would save up credit, and all brokers would spend it as soon as
        // the cluster balance reaches zero. That would make the balance negative again, so the
        // tenant's writes would come in bursts of several times its rate.
        let debt_free_ms = (elapsed_ms + self.cluster.min(0) / self.rate.max(1)).max(0);
        let share_max = self
            .share
            .max(0)
            .saturating_add(self.share_rate().saturating_mul(debt_free_ms));
        self.cluster = filled(self.cluster, self.rate, CLUSTER_CREDIT_MS);
        self.share = filled(self.share, self.share_rate(), BURST_MS).min(share_max);
        self.filled_at = self.filled_at.max(now);
    }
}
