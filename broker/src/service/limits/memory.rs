//! The broker's one memory budget, for the requests and responses of all protocols. Its rules are
//! in [`pubsub_core::memory`].

use crate::auth::Principal;
use crate::net::connection::Connection;
use crate::service::error::ServiceError;
use crate::service::limits::holdings::{Claim, Holder, Holdings};
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use pubsub_core::Mono;
use pubsub_core::control::image::{Image, StoredConfig};
use pubsub_core::limits::LARGE_BATCH_BYTES_MAX;
use pubsub_core::memory::{
    LeaseId, PIECE_BYTES, PROMPT_MS, Priority, READ_WAIT_MS, Responses, Share,
};
use pubsub_core::wire::error::ProblemCode;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;

/// Interval between checks for stalled connections while readers are waiting for memory.
const SWEEP_EVERY: Duration = Duration::from_millis(100);
/// The maximum number of concurrent background operations that copy dead letters or delayed
/// records. The limit applies only to topics that allow large records. Each operation needs several
/// times as much memory as the records that it copies.
const LARGE_COPIES_MAX: usize = 4;

/// The memory budget. Clones share the same budget.
#[derive(Clone)]
pub(crate) struct Memory(Arc<Shared>);

struct Shared {
    /// One semaphore for each [`Share`] of the request memory budget. Each permit represents one
    /// byte.
    requests: [Arc<Semaphore>; Share::ALL.len()],
    /// What the tenants with the quota `pool_percent` hold of each [`Share`].
    holdings: [Holdings; Share::ALL.len()],
    images: watch::Receiver<Option<Arc<Image>>>,
    large_copies: Arc<Semaphore>,
    state: Mutex<State>,
    started: Instant,
    closed_connections: Counter,
}

#[derive(Default)]
struct State {
    responses: Responses,
    waiters: HashMap<LeaseId, oneshot::Sender<()>>,
    /// The connections of the responses that are being sent.
    receivers: HashMap<LeaseId, Connection>,
    is_sweeping: bool,
}

/// The memory of a request, released when dropped.
#[derive(Default)]
pub(crate) struct RequestLease {
    holder: Option<Holder>,
    permit: Option<(Share, OwnedSemaphorePermit)>,
    /// Declared after `permit`, so that the requests that its release wakes find the memory free.
    claim: Option<(Share, Claim)>,
}

impl Memory {
    /// Creates a memory budget for a broker without tenants.
    #[cfg(test)]
    pub(crate) fn new(closed_connections: Counter) -> Self {
        Self::with_tenants(closed_connections, watch::channel(None).1)
    }

    /// Creates a memory budget with nothing reserved. `closed_connections` is the metric that
    /// counts the stalled connections that are closed to free memory. `images` has the tenants.
    pub(crate) fn with_tenants(
        closed_connections: Counter,
        images: watch::Receiver<Option<Arc<Image>>>,
    ) -> Self {
        let requests = Share::ALL.map(|share| Arc::new(Semaphore::new(share.bytes())));
        Self(Arc::new(Shared {
            requests,
            holdings: Share::ALL.map(|share| Holdings::new(share.bytes())),
            images,
            large_copies: Arc::new(Semaphore::new(LARGE_COPIES_MAX)),
            state: Mutex::default(),
            started: Instant::now(),
            closed_connections,
        }))
    }

    /// Returns the number of bytes currently reserved for requests.
    pub(crate) fn request_bytes(&self) -> usize {
        Share::ALL.into_iter().map(|share| self.used(share)).sum()
    }

    /// Returns the part of [`Self::request_bytes`] that large requests hold.
    pub(crate) fn large_request_bytes(&self) -> usize {
        self.used(Share::Large)
    }

    /// Returns the number of bytes currently reserved for responses.
    pub(crate) fn response_bytes(&self) -> usize {
        self.state().responses.used()
    }

    /// Returns an empty reservation for a request. What it grows to counts toward the share of the
    /// caller's tenant.
    pub(crate) fn request_lease(&self, principal: &Principal) -> RequestLease {
        let image = self.0.images.borrow().clone();
        RequestLease {
            holder: image.and_then(|image| Holder::of(principal, &image)),
            permit: None,
            claim: None,
        }
    }

    /// Waits until `length` bytes can be reserved for a request. It is used for requests whose
    /// length is known before they are read.
    ///
    /// # Cancel safety
    /// This method is cancel safe, but a cancelled call loses its place in the queue.
    pub(crate) async fn admit(
        &self,
        principal: &Principal,
        share: Share,
        length: u32,
    ) -> RequestLease {
        let mut lease = self.request_lease(principal);

        // A request that waits at the semaphore blocks all later ones. So a tenant's excess
        // requests must wait before they get there.
        if let Some(claim) = self.claim_in(share, &mut lease) {
            Box::pin(claim.resize(|| self.used(share), length as usize)).await;
        }

        let permit = Arc::clone(self.share(share))
            .acquire_many_owned(length)
            .await;
        lease.permit = permit.ok().map(|permit| (share, permit));
        lease
    }

    /// Tries to grow a request's memory reservation to `length` bytes, without waiting. Returns
    /// whether the budget and the tenant's share allowed it. If not, the request must be rejected.
    pub(crate) fn try_grow(&self, lease: &mut RequestLease, length: usize) -> bool {
        let suitable = [Share::of(length), Share::Large];
        let current = lease.permit.as_ref().map(|(share, _)| *share);
        current
            .filter(|share| suitable.contains(share))
            .into_iter()
            .chain(suitable)
            .any(|share| self.try_grow_in(share, lease, length))
    }

    fn try_grow_in(&self, share: Share, lease: &mut RequestLease, length: usize) -> bool {
        if let Some(claim) = self.claim_in(share, lease)
            && !claim.try_resize(self.used(share), length)
        {
            return false;
        }

        let acquire = |bytes: usize| {
            Arc::clone(self.share(share))
                .try_acquire_many_owned(u32::try_from(bytes).ok()?)
                .ok()
        };
        if let Some((current, held)) = &mut lease.permit
            && *current == share
        {
            let more = acquire(length.saturating_sub(held.num_permits()));
            return more.map(|more| held.merge(more)).is_some();
        }

        let Some(permit) = acquire(length) else {
            return false;
        };
        lease.permit = Some((share, permit));
        true
    }

    /// Returns a request's claim on its tenant's part of `share`, and releases its claim on any
    /// other. Returns `None` if the tenant is not limited.
    fn claim_in<'a>(&self, share: Share, lease: &'a mut RequestLease) -> Option<&'a mut Claim> {
        let holder = lease.holder.as_ref()?;
        lease.claim.take_if(|(current, _)| *current != share);

        let new = || (share, self.0.holdings[share as usize].claim(Some(holder)));
        Some(&mut lease.claim.get_or_insert_with(new).1)
    }

    /// Waits until a background task may copy records of a topic. Returns immediately unless the
    /// topic allows large records.
    ///
    /// # Cancel safety
    /// This method is cancel safe, but a cancelled call loses its place in the queue.
    pub(crate) async fn admit_copy(&self, config: &StoredConfig) -> Option<OwnedSemaphorePermit> {
        if !config.allows_large_records() {
            return None;
        }
        Arc::clone(&self.0.large_copies).acquire_owned().await.ok()
    }

    /// Reserves memory for one read, in which a batch can have up to `batch_bytes` bytes. Returns
    /// the lease and the size limit of the response, which is at most `wanted`. `connection` is
    /// `None` for a request from another broker.
    ///
    /// If no memory is available, waits until the deadline `until`, but for at least
    /// [`READ_WAIT_MS`]. Returns `None` if that wait times out.
    ///
    /// # Cancel safety
    /// This method is cancel safe, but a cancelled call loses its place in the queue.
    pub(crate) async fn reserve(
        &self,
        connection: Option<&Connection>,
        batch_bytes: usize,
        wanted: usize,
        until: Instant,
    ) -> Option<(Lease, usize)> {
        let priority = priority(connection);
        let (lease, granted) = {
            let mut state = self.state();
            let (id, is_granted) = state.responses.reserve(self.now(), priority, batch_bytes);
            if is_granted {
                return Some((
                    self.lease(id, connection),
                    state.responses.grant(priority, wanted),
                ));
            }
            let (grant, granted) = oneshot::channel();
            state.waiters.insert(id, grant);
            self.start_sweeping(&mut state);
            (self.lease(id, connection), granted)
        };
        let until = until.max(Instant::now() + Duration::from_millis(READ_WAIT_MS));
        tokio::time::timeout_at(until, granted).await.ok()?.ok()?;
        let bytes_max = self.state().responses.grant(priority, wanted);
        Some((lease, bytes_max))
    }

    /// Reserves memory for a response that is already built. Returns `None` if no memory is
    /// available, in which case the response must be dropped.
    pub(crate) fn hold(&self, connection: Option<&Connection>, bytes: usize) -> Option<Lease> {
        let mut state = self.state();
        let id = state.responses.hold(priority(connection), bytes);
        if id.is_none() {
            self.start_sweeping(&mut state);
        }
        id.map(|id| self.lease(id, connection))
    }

    /// Reserves memory for a response that cannot be dropped, even if that exceeds the budget.
    pub(crate) fn charge(&self, connection: Option<&Connection>, bytes: usize) -> Lease {
        let id = self.state().responses.charge(bytes);
        self.lease(id, connection)
    }

    fn lease(&self, id: LeaseId, connection: Option<&Connection>) -> Lease {
        Lease(Some(Held {
            memory: self.clone(),
            id,
            connection: connection.cloned(),
            sent_at: None,
        }))
    }

    fn start_sweeping(&self, state: &mut State) {
        if !std::mem::replace(&mut state.is_sweeping, true) {
            tokio::spawn(self.clone().sweep());
        }
    }

    /// Periodically closes connections whose clients have stopped reading, in order to free their
    /// memory. Returns once no reader is waiting for memory.
    async fn sweep(self) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let mut state = self.state();
            for id in state.responses.stalled(self.now()) {
                if let Some(connection) = state.receivers.remove(&id) {
                    connection.close();
                    self.0.closed_connections.inc();
                }
            }
            if state.waiters.is_empty() {
                state.is_sweeping = false;
                return;
            }
        }
    }

    /// Applies a change that may free memory, and wakes the readers that are granted memory as a
    /// result.
    fn update(&self, change: impl FnOnce(&mut State, Mono)) {
        let now = self.now();
        let mut state = self.state();
        change(&mut state, now);
        while let Some(id) = state.responses.admit(now) {
            // Sending fails if the reader has just stopped waiting. That is harmless, because the
            // reader releases its lease when it stops.
            let _ = state.waiters.remove(&id).map(|grant| grant.send(()));
        }
    }

    fn share(&self, share: Share) -> &Arc<Semaphore> {
        &self.0.requests[share as usize]
    }

    fn used(&self, share: Share) -> usize {
        share.bytes() - self.share(share).available_permits()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Mono {
        Mono::try_from(self.0.started.elapsed().as_millis()).unwrap_or(Mono::MAX)
    }
}

fn priority(connection: Option<&Connection>) -> Priority {
    match connection {
        None => Priority::Peer,
        Some(connection) if connection.is_prompt() => Priority::Prompt,
        Some(_) => Priority::Other,
    }
}

/// Returns the error for a response for which no memory is available.
pub(crate) fn no_memory() -> ServiceError {
    let detail = "this broker's memory for responses is used up by other readers; retry later or use another broker";
    ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(1_000)
}

/// The memory reserved for a response. It is released when the lease is dropped. `Lease::default()`
/// reserves nothing, and is used for responses without records.
#[derive(Default)]
pub(crate) struct Lease(Option<Held>);

struct Held {
    memory: Memory,
    id: LeaseId,
    connection: Option<Connection>,
    sent_at: Option<Instant>,
}

impl Lease {
    /// Resizes the memory reservation to the number of bytes actually read.
    pub(crate) fn resize(&self, bytes: usize) {
        if let Some(held) = &self.0 {
            held.memory
                .update(|state, _| state.responses.resize(held.id, bytes));
        }
    }

    /// Splits a response into pieces. The memory stays reserved until the writer has written and
    /// dropped the last piece.
    pub(crate) fn send(mut self, mut response: Vec<u8>) -> Pieces {
        if self.0.is_none() {
            return response.into();
        }
        // The buffer grew by doubling, so it may have spare capacity. Shrink it only if the spare
        // capacity is excessive, or if the capacity exceeds the memory reserved for a large record.
        //
        // Shrinking is otherwise avoided, because glibc reuses memory only for blocks up to the
        // largest size freed so far. If buffers were shrunk before being freed, the next response
        // would outgrow that size, and glibc would map new pages every time.
        let spare = response.capacity() - response.len();
        if spare > response.len().max(PIECE_BYTES) || response.capacity() > LARGE_BATCH_BYTES_MAX {
            response.shrink_to_fit();
        }
        self.begin_sending(response.capacity());
        let lease = Arc::new(self);
        Pieces {
            rest: Bytes::from_owner(Leased {
                response,
                _lease: Arc::clone(&lease),
            }),
            lease: Some(lease),
        }
    }

    fn begin_sending(&mut self, bytes: usize) {
        let Some(held) = &mut self.0 else { return };
        held.sent_at = Some(Instant::now());
        held.memory.update(|state, now| {
            state.responses.resize(held.id, bytes);
            state.responses.send(now, held.id);
            state.receivers.extend(
                held.connection
                    .clone()
                    .map(|connection| (held.id, connection)),
            );
        });
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let (Some(connection), Some(sent_at)) = (&self.connection, self.sent_at) {
            connection.set_prompt(sent_at.elapsed() < Duration::from_millis(PROMPT_MS));
        }
        self.memory.update(|state, _| {
            state.responses.release(self.id);
            state.waiters.remove(&self.id);
            state.receivers.remove(&self.id);
        });
    }
}

struct Leased {
    response: Vec<u8>,
    _lease: Arc<Lease>,
}

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.response
    }
}

/// A response that is being sent to a client, as an iterator over its pieces. Each call to `next`
/// is recorded as evidence that the client is still reading. A writer must therefore request the
/// next piece only after it has written the previous piece.
pub(crate) struct Pieces {
    rest: Bytes,
    lease: Option<Arc<Lease>>,
}

impl Pieces {
    /// Returns the number of bytes that the iterator has not yielded yet.
    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }
}

impl From<Vec<u8>> for Pieces {
    /// Wraps a response that is too small to need a memory reservation.
    fn from(response: Vec<u8>) -> Self {
        Bytes::from(response).into()
    }
}

impl From<Bytes> for Pieces {
    fn from(rest: Bytes) -> Self {
        Self { rest, lease: None }
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.rest.len() <= PIECE_BYTES {
            self.lease = None;
            return Some(std::mem::take(&mut self.rest)).filter(|last| !last.is_empty());
        }
        if let Some(Lease(Some(held))) = self.lease.as_deref() {
            held.memory
                .state()
                .responses
                .progress(held.memory.now(), held.id);
        }
        Some(self.rest.split_to(PIECE_BYTES))
    }
}

/// Tracks the memory of responses that are queued on a link to another broker.
pub(crate) struct Backlog {
    memory: Memory,
    connection: Connection,
    lease: Lease,
    bytes: usize,
}

impl Backlog {
    pub(crate) fn new(memory: Memory, connection: Connection) -> Self {
        Self {
            memory,
            connection,
            lease: Lease::default(),
            bytes: 0,
        }
    }

    /// Records how many bytes are still waiting to be written on the link. As long as the link
    /// makes any progress, it does not count as stalled.
    pub(crate) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes <= PIECE_BYTES {
            self.lease = Lease::default();
        } else if before <= PIECE_BYTES {
            self.lease = self.memory.charge(Some(&self.connection), bytes);
            self.lease.begin_sending(bytes);
        } else if bytes < before {
            self.lease.begin_sending(bytes);
        } else if bytes > before {
            self.lease.resize(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures::FutureExt;
    use pubsub_core::memory::READ_BYTES;

    async fn respond(memory: &Memory, connection: &Connection) -> Option<Pieces> {
        let (lease, _) = memory
            .reserve(Some(connection), READ_BYTES, READ_BYTES, Instant::now())
            .await?;
        Some(lease.send(vec![7; READ_BYTES]))
    }

    #[tokio::test]
    async fn a_response_holds_its_memory_until_its_last_piece_is_written() {
        let memory = Memory::new(Counter::default());
        let connection = Connection::default();
        let mut pieces: Vec<_> = respond(&memory, &connection).await.unwrap().collect();
        assert_eq!(pieces.concat(), vec![7; READ_BYTES]);
        let last = pieces.pop();
        drop(pieces);
        assert_eq!(
            (memory.response_bytes(), connection.is_prompt()),
            (READ_BYTES, false)
        );
        drop(last);
        assert_eq!((memory.response_bytes(), connection.is_prompt()), (0, true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_reader_gets_the_memory_of_a_stalled_connection() {
        let closed = Counter::default();
        let connection = Connection::default();
        let memory = Memory::new(closed.clone());
        let mut stalled = Vec::new();
        while let Some(pieces) = respond(&memory, &connection).now_or_never() {
            stalled.push(pieces);
        }
        assert_eq!(memory.response_bytes(), Priority::Other.ceiling());
        tokio::spawn(async move {
            connection.closed().await;
            drop(stalled);
        });
        assert!(respond(&memory, &Connection::default()).await.is_some());
        assert!(closed.get() > 0 && memory.response_bytes() == 0);
    }

    #[test]
    fn the_backlog_of_a_link_is_charged_while_it_lasts() {
        let memory = Memory::new(Counter::default());
        let mut backlog = Backlog::new(memory.clone(), Connection::default());
        for (bytes, charged) in [
            (10, 0),
            (1 << 20, 1 << 20),
            (3 << 20, 3 << 20),
            (2 << 20, 2 << 20),
            (10, 0),
        ] {
            backlog.set(bytes);
            assert_eq!(memory.response_bytes(), charged);
        }
    }

    #[test]
    fn small_requests_find_memory_while_large_ones_have_used_theirs() {
        let memory = Memory::new(Counter::default());
        let mut large = RequestLease::default();
        let mut other = RequestLease::default();
        for length in [100, 5_000, 100_000, Share::Large.bytes()] {
            assert!(memory.try_grow(&mut large, length));
            assert_eq!(memory.request_bytes(), length);
        }
        assert!(memory.try_grow(&mut other, 100) && memory.try_grow(&mut other, 5_000));
        assert!(!memory.try_grow(&mut other, 100_000));
        drop((large, other));
        assert_eq!(memory.request_bytes(), 0);
    }
}
