//! Per-connection state for authentication, the memory budget, quotas and the connection limit.

use crate::auth::ClientCertificate;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

/// A handle to one connection; cloning shares it.
#[derive(Clone, Default)]
pub(crate) struct Connection(Arc<State>);

#[derive(Default)]
struct State {
    closed: CancellationToken,
    draining: CancellationToken,
    /// The permit that counts this connection against its listener's limit on file descriptors.
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    certificate: OnceLock<ClientCertificate>,
    is_over_limit: bool,
    is_prompt: AtomicBool,
    tokens: Mutex<Vec<Arc<()>>>,
    loans: Mutex<Vec<Weak<Loan>>>,
}

/// The tokens that count a connection while end users have requests in flight on it. Those requests
/// own the loan together, so an idle connection counts for nothing.
pub(crate) struct Loan {
    tenant: Arc<()>,
    _end_user: Arc<()>,
}

impl Connection {
    pub(super) fn admitted(permit: OwnedSemaphorePermit, is_over_limit: bool) -> Self {
        Self(Arc::new(State {
            permit: Mutex::new(Some(permit)),
            is_over_limit,
            ..State::default()
        }))
    }

    /// Returns whether this connection was accepted while the broker was at its limit on client
    /// connections. The broker only responds to health probes on such a connection, and rejects all
    /// other requests.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.0.is_over_limit
    }

    pub(super) fn set_certificate(&self, certificate: ClientCertificate) {
        self.0.certificate.get_or_init(|| certificate);
    }

    pub(crate) fn certificate(&self) -> Option<&ClientCertificate> {
        self.0.certificate.get()
    }

    /// Waits until the client's certificate has expired. Never completes if it has none.
    pub(crate) async fn certificate_expired(&self) {
        let Some(certificate) = self.certificate() else {
            return std::future::pending().await;
        };
        let left_ms = u64::try_from(certificate.ends_ms - crate::clock::wall_ms()).unwrap_or(0);
        // Boxed, because most connections have no certificate and should use little memory.
        Box::pin(tokio::time::sleep(Duration::from_millis(left_ms))).await;
    }

    pub(super) fn has_permit(&self) -> bool {
        self.0
            .permit
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some()
    }

    /// Stops counting the connection against its listener's limit. The connection can then no
    /// longer be evicted in favor of a new one.
    pub(crate) fn release_permit(&self) {
        self.0
            .permit
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }

    /// Closes the connection once the requests in flight have their responses.
    pub(crate) fn drain(&self) {
        self.0.draining.cancel();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.0.draining.is_cancelled()
    }

    /// Waits until [`Connection::drain`] has been called.
    pub(super) async fn draining(&self) {
        self.0.draining.cancelled().await;
    }

    /// Signals the task that serves this connection to close it immediately. Unsent data is
    /// discarded.
    pub(crate) fn close(&self) {
        self.0.closed.cancel();
    }

    /// Waits until [`Connection::close`] has been called.
    pub(crate) async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    /// Keeps a clone of `token` for as long as the connection exists. The token's reference count
    /// then shows how many connections hold it.
    pub(crate) fn hold(&self, token: &Arc<()>) {
        self.0
            .tokens
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Arc::clone(token));
    }

    pub(crate) fn holds(&self, token: &Arc<()>) -> bool {
        self.0
            .tokens
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .any(|held| Arc::ptr_eq(held, token))
    }

    /// Like [`Self::hold`], but only until the returned loan is dropped.
    pub(crate) fn start_loan(&self, tenant: &Arc<()>, end_user: &Arc<()>) -> Arc<Loan> {
        let loan = Arc::new(Loan {
            tenant: Arc::clone(tenant),
            _end_user: Arc::clone(end_user),
        });
        let mut loans = self.0.loans.lock().unwrap_or_else(PoisonError::into_inner);
        loans.retain(|loan| loan.strong_count() > 0);
        loans.push(Arc::downgrade(&loan));
        loan
    }

    /// Returns the current loan of a tenant's token, if there is one.
    pub(crate) fn loan_of(&self, tenant: &Arc<()>) -> Option<Arc<Loan>> {
        let loans = self.0.loans.lock().unwrap_or_else(PoisonError::into_inner);
        let mut current = loans.iter().filter_map(Weak::upgrade);
        current.find(|loan| Arc::ptr_eq(&loan.tenant, tenant))
    }

    /// Returns whether the client received the whole of its last response within `PROMPT_MS`
    /// milliseconds. If so, its next response gets priority over those of slower clients when
    /// memory is scarce.
    pub(crate) fn is_prompt(&self) -> bool {
        self.0.is_prompt.load(Ordering::Relaxed)
    }

    pub(crate) fn set_prompt(&self, is_prompt: bool) {
        self.0.is_prompt.store(is_prompt, Ordering::Relaxed);
    }
}
