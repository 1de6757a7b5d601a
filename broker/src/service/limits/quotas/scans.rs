//! Limits the bytes that each end user makes this broker read. A filter can discard nearly all of
//! them, so the size of the responses is no limit.

use super::Quotas;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::quota::Rate;
use pubsub_core::wire::error::ProblemCode;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The rate at which an end user's allowance is refilled.
const BYTES_PER_SECOND: u32 = 4 << 20;
/// The time to refill an empty allowance, which therefore holds 64 MiB.
const BURST: Duration = Duration::from_secs(16);
/// This many bytes of other keys count as one. An end user must be able to pass over them faster
/// than they are published, or it would never catch up.
const OMITTED_BYTES_DIVISOR: usize = 32;
/// The longest wait. Concurrent reads are charged afterwards, so they can overdraw the allowance.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The maximum number of end users whose usage is remembered.
const END_USERS_MAX: usize = 20_000;

/// For each end user, the time at which its allowance is full again.
#[derive(Default)]
pub(super) struct Scans(Mutex<HashMap<Arc<str>, Instant>>);

impl Scans {
    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn charge(&self, now: Instant, user: &Arc<str>, bytes: usize) {
        let mut full_at = self.lock();
        if full_at.len() >= END_USERS_MAX {
            // Forget light users first. Freeing at least half keeps this pass rare.
            full_at.retain(|_, at| *at > now + BURST / 4);
            if full_at.len() > END_USERS_MAX / 2 {
                full_at.clear();
            }
        }

        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let cost = Duration::from_secs(bytes.into()) / BYTES_PER_SECOND;
        let at = full_at.entry(Arc::clone(user)).or_insert(now);
        *at = (now.max(*at) + cost).min(now + BURST + WAIT_MAX);
    }

    /// Returns how long `user` must wait before its next read.
    fn wait(&self, now: Instant, user: &str) -> Duration {
        let full_at = self.lock().get(user).copied().unwrap_or(now);
        full_at.saturating_duration_since(now + BURST)
    }
}

impl Quotas {
    /// Counts bytes that were read for the caller, if it is an end user.
    pub(in crate::service) fn charge_scan(&self, cx: &Context, bytes: usize) {
        if let Some(user) = cx.principal.end_user() {
            self.scans.charge(Instant::now(), user.name(), bytes);
        }
    }

    /// Counts the bytes of other keys that a search has read for the caller.
    pub(in crate::service) fn charge_omitted(&self, cx: &Context, topic: &str, bytes: usize) {
        self.charge_scan(cx, bytes / OMITTED_BYTES_DIVISOR);
        self.with_payer(cx, |accounts, payer| {
            accounts.charge(payer, topic, Rate::Read, bytes);
        });
    }

    /// If the caller is an end user that has used up its allowance, waits until it may read again.
    ///
    /// # Errors
    /// Fails immediately with 429 if the wait would last beyond the deadline `until`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::service) async fn admit_scan(
        &self,
        cx: &Context,
        until: Instant,
    ) -> ServiceResult<()> {
        let Some(user) = cx.principal.end_user() else {
            return Ok(());
        };
        let now = Instant::now();
        let wait = self.scans.wait(now, user.name());
        if wait.is_zero() {
            return Ok(());
        }

        if now + wait > until {
            let detail = format!(
                "this token's subject has scanned more than {} MiB per second; slow down",
                BYTES_PER_SECOND >> 20
            );
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            return Err(ServiceError::new(ProblemCode::RateLimited, detail).retry_after_ms(wait_ms));
        }

        // The timeout is the usual outcome. A broker that stops ends the wait early.
        let _ = Box::pin(tokio::time::timeout(wait, self.stopping.cancelled())).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_user_waits_only_for_what_it_scanned_beyond_its_allowance() {
        let (scans, now) = (Scans::default(), Instant::now());
        let ann: Arc<str> = "ann".into();

        scans.charge(now, &ann, 64 << 20);
        assert_eq!(scans.wait(now, "ann"), Duration::ZERO);

        scans.charge(now, &ann, 8 << 20);
        assert_eq!(scans.wait(now, "ann"), Duration::from_secs(2));
        assert_eq!(scans.wait(now, "bob"), Duration::ZERO);
        assert!(scans.wait(now + Duration::from_secs(2), "ann").is_zero());
    }

    #[test]
    fn many_light_users_neither_grow_the_map_nor_displace_a_heavy_one() {
        let (scans, now) = (Scans::default(), Instant::now());
        scans.charge(now, &"heavy".into(), 68 << 20);

        for number in 0..3 * END_USERS_MAX {
            scans.charge(now, &number.to_string().into(), 100);
        }

        assert!(scans.lock().len() <= END_USERS_MAX);
        assert_eq!(scans.wait(now, "heavy"), Duration::from_secs(1));
    }
}
