//! Tracks how much of a pool each tenant's requests hold. The rule for a tenant's share is
//! [`pool::admits_request`].

use crate::auth::Principal;
use pubsub_core::control::image::Image;
use pubsub_core::pool;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The parts of one pool, by tenant. Callers without a share have one part together.
pub(in crate::service) struct Holdings {
    limit: usize,
    parts: Mutex<BTreeMap<Option<Arc<str>>, Arc<Part>>>,
}

#[derive(Default)]
struct Part {
    held: Mutex<usize>,
    /// Orders the requests that wait, so that small ones cannot starve a large one.
    turn: tokio::sync::Mutex<()>,
    released: Notify,
}

/// A tenant with the quota `pool_percent`.
pub(in crate::service) struct Holder {
    tenant: Arc<str>,
    percent: u64,
}

/// What one request holds of its tenant's part. It is released when dropped.
pub(in crate::service) struct Claim {
    part: Arc<Part>,
    limit: usize,
    percent: Option<u64>,
    amount: usize,
}

impl Holdings {
    pub(in crate::service) fn new(limit: usize) -> Self {
        Self {
            limit,
            parts: Mutex::default(),
        }
    }

    /// Returns the sum of all claims.
    pub(in crate::service) fn total(&self) -> usize {
        let parts = lock(&self.parts);
        parts.values().map(|part| *lock(&part.held)).sum()
    }

    /// Returns a claim that holds nothing yet.
    pub(in crate::service) fn claim(&self, holder: Option<&Holder>) -> Claim {
        let tenant = holder.map(|holder| Arc::clone(&holder.tenant));
        let mut parts = lock(&self.parts);
        if !parts.contains_key(&tenant) {
            // Dropping unused parts here keeps deleted tenants from piling up.
            parts.retain(|_, part| Arc::strong_count(part) > 1);
        }

        Claim {
            part: Arc::clone(parts.entry(tenant).or_default()),
            limit: self.limit,
            percent: holder.map(|holder| holder.percent),
            amount: 0,
        }
    }
}

impl Holder {
    /// Returns the caller's tenant, if it has a share. Administrators have none.
    pub(in crate::service) fn of(principal: &Principal, image: &Image) -> Option<Self> {
        if image.tenants.is_empty() || principal.is_administrator() {
            return None;
        }

        let tenant = principal.tenant()?;
        let percent = image.tenants.get(&*tenant)?.quotas.pool_percent?;
        Some(Self { tenant, percent })
    }
}

impl Claim {
    /// Changes the claim to `amount` and returns true, unless that would exceed the tenant's share.
    /// `used` is the usage of the whole pool.
    pub(in crate::service) fn try_resize(&mut self, used: usize, amount: usize) -> bool {
        let mut held = lock(&self.part.held);
        let available = self.limit.saturating_sub(used.saturating_sub(*held));
        let own = *held - self.amount;
        if !pool::admits_request(available, self.percent, own, amount) {
            return false;
        }

        *held = own + amount;
        self.amount = amount;
        true
    }

    /// Waits until [`Self::try_resize`] succeeds. It does at the latest when the tenant's earlier
    /// requests have ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe, but a cancelled call loses its place in the queue.
    pub(in crate::service) async fn resize(&mut self, used: impl Fn() -> usize, amount: usize) {
        let part = Arc::clone(&self.part);
        let _turn = part.turn.lock().await;
        while !self.try_resize(used(), amount) {
            part.released.notified().await;
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        *lock(&self.part.held) -= self.amount;
        // Only the request whose turn it is waits. If it has not begun to, the signal is stored.
        self.part.released.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_tenant_at_its_share_waits_for_its_own_requests_and_others_do_not() {
        let holdings = Holdings::new(100);
        let claim = |tenant: &str| {
            let tenant = Arc::from(tenant);
            holdings.claim(Some(&Holder {
                tenant,
                percent: 80,
            }))
        };
        let [mut first, mut second, mut other] = ["a", "a", "b"].map(claim);
        assert!(first.try_resize(0, 60));
        assert!(!second.try_resize(60, 30));

        let mut waiting = Box::pin(second.resize(|| holdings.total(), 30));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(other.try_resize(60, 30));
        drop(first);
        waiting.await;
        assert_eq!(holdings.total(), 60);

        drop((second, other));
        assert_eq!(holdings.total(), 0);
    }
}
