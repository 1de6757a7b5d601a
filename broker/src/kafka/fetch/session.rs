//! The fetch session of a connection. Clients start a new session after a disconnect anyway, so a
//! session ends with its connection, and needs neither expiry nor eviction.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::read::fetch::session_pool::{SessionMemory, reserve_fetch_session};
use pubsub_core::access::Identity;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::fetch_session::FetchSession;
use pubsub_core::kafka::requests::Fetch;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Numbers the sessions of all connections, so that a client with several connections cannot
/// continue one session with the id of another.
static OPENED: AtomicU32 = AtomicU32::new(0);

/// Holds a connection's session between its requests. A request takes the session out until it
/// responds, so that many small requests in flight cannot each expand to a large session.
#[derive(Clone, Default)]
pub(in crate::kafka) struct SessionSlot(Arc<Mutex<Option<Held>>>);

/// A session with its owner and its memory.
pub(super) struct Held {
    pub(super) session: FetchSession,
    owner: Option<Identity>,
    memory: SessionMemory,
}

impl SessionSlot {
    /// Returns the session that a request opens or continues, if any.
    ///
    /// # Errors
    /// The code for the whole response. The client then sends a full request.
    pub(super) fn take(
        &self,
        service: &Service,
        cx: &Context,
        fetch: &Fetch<'_>,
    ) -> Result<Option<Held>, Code> {
        if fetch.is_incremental() {
            return self.resume(service, cx, fetch);
        }

        let ends = |held: &mut Held| fetch.opens_session() || held.session.id() == fetch.session_id;
        drop(self.lock().take_if(ends));
        if !fetch.opens_session() {
            return Ok(None);
        }

        let session = FetchSession::open(next_id(), fetch);
        if session.is_empty() {
            return Ok(None);
        }
        let memory = reserve_fetch_session(service, cx, session.bytes());
        Ok(memory.map(|memory| Held {
            session,
            owner: cx.principal.identity().cloned(),
            memory,
        }))
    }

    /// Keeps a session for the next request.
    pub(super) fn put(&self, held: Held) {
        *self.lock() = Some(held);
    }

    fn resume(
        &self,
        service: &Service,
        cx: &Context,
        fetch: &Fetch<'_>,
    ) -> Result<Option<Held>, Code> {
        let held = self.lock().take();
        let held = held.filter(|held| held.owner.as_ref() == cx.principal.identity());
        let mut held = held.ok_or(Code::FetchSessionIdNotFound)?;

        let reserved = held.session.bytes();
        if let Err(code) = held.session.advance(fetch) {
            self.put(held);
            return Err(code);
        }
        if held.session.is_empty() {
            return Ok(None);
        }

        let needed = held.session.bytes();
        if needed != reserved {
            drop(held.memory);
            let memory = reserve_fetch_session(service, cx, needed);
            held.memory = memory.ok_or(Code::FetchSessionIdNotFound)?;
        }
        Ok(Some(held))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Held>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a positive id, because 0 means that there is no session.
fn next_id() -> i32 {
    let number = OPENED.fetch_add(1, Ordering::Relaxed);
    (number % i32::MAX.cast_unsigned()).cast_signed() + 1
}
