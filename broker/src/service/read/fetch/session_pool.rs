//! The memory for the fetch sessions of Kafka consumers, which all tenants share.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::limits::holdings::{Claim, Holder, Holdings};
use pubsub_core::pool::Pool;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The size of the pool. It has room for about half a million partitions.
const POOL_BYTES: usize = 32 << 20;
/// The largest session. A tenant's first session may exceed its share, so one session must be a
/// small part of the pool.
const SESSION_BYTES_MAX: usize = POOL_BYTES / 16;

/// The lock makes one step of checking the pool's usage and adding to it.
pub(in crate::service) struct SessionPool(Mutex<Holdings>);

/// The memory of one session. It is released when dropped.
pub(crate) struct SessionMemory {
    claim: Claim,
    bytes: usize,
}

impl SessionPool {
    pub(in crate::service) fn new() -> Self {
        Self(Mutex::new(Holdings::new(POOL_BYTES)))
    }

    fn holdings(&self) -> MutexGuard<'_, Holdings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reserve(&self, holder: Option<&Holder>, bytes: usize) -> Option<SessionMemory> {
        let holdings = self.holdings();
        let used = holdings.total();
        let mut claim = holdings.claim(holder);

        let fits = bytes <= SESSION_BYTES_MAX && used + bytes <= POOL_BYTES;
        if !fits || !claim.try_resize(used, bytes) {
            return None;
        }
        Some(SessionMemory { claim, bytes })
    }

    fn resize(&self, memory: &mut SessionMemory, bytes: usize) -> bool {
        let holdings = self.holdings();
        let used = holdings.total();

        let fits = bytes <= SESSION_BYTES_MAX && used - memory.bytes + bytes <= POOL_BYTES;
        if fits && memory.claim.try_resize(used, bytes) {
            memory.bytes = bytes;
        }
        memory.bytes >= bytes
    }
}

/// Reserves memory for a fetch session. Returns `None` if the pool is full, or the caller's
/// tenant has reached its share.
pub(crate) fn reserve_fetch_session(
    service: &Service,
    cx: &Context,
    bytes: usize,
) -> Option<SessionMemory> {
    let image = service.broker.image();
    let holder = image.and_then(|image| Holder::of(&cx.principal, &image));
    service.fetch_sessions.reserve(holder.as_ref(), bytes)
}

/// Changes the memory of a session. Returns whether it now has at least `bytes`.
pub(crate) fn resize_fetch_session(
    service: &Service,
    memory: &mut SessionMemory,
    bytes: usize,
) -> bool {
    memory.bytes == bytes || service.fetch_sessions.resize(memory, bytes)
}

/// Sets the metrics of the pool.
pub(in crate::service) fn show_fetch_sessions(service: &Service) {
    let used = service.fetch_sessions.holdings().total();
    let pools = &service.metrics.pools;
    pools.set(Pool::FetchSessions, used, POOL_BYTES);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_pool_admits_a_session_only_after_another_has_ended() {
        let pool = SessionPool::new();
        assert!(pool.reserve(None, SESSION_BYTES_MAX + 1).is_none());

        let reserved = (0..20).filter_map(|_| pool.reserve(None, SESSION_BYTES_MAX));
        let mut sessions: Vec<_> = reserved.collect();
        assert_eq!(sessions.len(), 16);

        drop(sessions.pop());
        assert!(pool.reserve(None, SESSION_BYTES_MAX).is_some());
    }
}
