//! Divides the process's file descriptors among its listeners, so that connections cannot use up
//! the descriptors that storage needs.

use crate::net::connection::Connection;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The broker uses no more descriptors than this, even if the system sets no limit.
/// macOS reports no hard limit, but may refuse a soft limit above its `OPEN_MAX`.
const DESCRIPTORS_MAX: u64 = if cfg!(target_os = "macos") {
    10_240
} else {
    1 << 20
};
/// The minimum and maximum number of file descriptors that are reserved for everything except
/// client connections.
const RESERVED_MIN: usize = 512;
const RESERVED_MAX: usize = 8_192;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The file descriptor budget. The operating system's limit applies to the whole process, so all
/// client listeners share this one budget.
static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
        .min(DESCRIPTORS_MAX);
    Budget::new(usize::try_from(limit).expect("the limit is capped"))
});

/// The kind of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Http,
    Kafka,
    Peer,
    Probe,
}

/// Decides which connections one listener keeps.
///
/// Client connections use a budget of file descriptors that all client listeners share. All other
/// connections use a small reserve that belongs to this listener. When the reserve is full, a new
/// connection replaces the oldest connection in the reserve. Idle connections therefore cannot lock
/// out health probes or other brokers.
pub(crate) struct Admission {
    port: Port,
    reserve: Arc<Semaphore>,
    /// The connections that were given a permit from `reserve`, oldest first. Some may have
    /// released it since.
    in_reserve: VecDeque<Connection>,
    warned_at: Option<Instant>,
}

impl Admission {
    pub(crate) fn new(port: Port) -> Self {
        let reserve = Arc::new(Semaphore::new(BUDGET.reserve_of(port)));
        Self {
            port,
            reserve,
            in_reserve: VecDeque::new(),
            warned_at: None,
        }
    }

    /// Accounts for a new connection. Returns `None` if it must be closed.
    pub(crate) async fn admit(&mut self) -> Option<Admitted> {
        let is_client = matches!(self.port, Port::Http | Port::Kafka);
        if is_client {
            if let Ok(permit) = Arc::clone(&BUDGET.clients).try_acquire_owned() {
                BUDGET.open.inc();
                return Some(Admitted {
                    connection: Connection::admitted(permit, false),
                    is_counted: true,
                });
            }
            self.report_refusal();
        }

        // Close a Kafka connection that is over the limit. The Kafka protocol has no error response
        // for this case, and Kafka clients reconnect.
        if self.port == Port::Kafka {
            return None;
        }

        let connection = Connection::admitted(self.take_from_reserve().await, is_client);
        self.in_reserve.push_back(connection.clone());
        Some(Admitted {
            connection,
            is_counted: false,
        })
    }

    async fn take_from_reserve(&mut self) -> OwnedSemaphorePermit {
        let is_exhausted = self.reserve.available_permits() == 0;
        self.in_reserve.retain(Connection::has_permit);
        if is_exhausted && let Some(oldest) = self.in_reserve.pop_front() {
            oldest.close();
        }

        Arc::clone(&self.reserve)
            .acquire_owned()
            .await
            .expect("the semaphore is never closed")
    }

    fn report_refusal(&mut self) {
        BUDGET.refused.inc();

        if self
            .warned_at
            .is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                limit = BUDGET.clients_max,
                "too many client connections, so new ones are refused: raise the hard limit on open files"
            );
        }
    }
}

/// A guard that counts a connection as open until the guard is dropped. It is separate from
/// `Connection`, because `Connection` handles can outlive the socket.
pub(crate) struct Admitted {
    connection: Connection,
    is_counted: bool,
}

impl Admitted {
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.connection.release_permit();
        if self.is_counted {
            BUDGET.open.dec();
        }
    }
}

struct Budget {
    reserved: usize,
    clients_max: usize,
    clients: Arc<Semaphore>,
    open: Gauge,
    refused: Counter,
}

impl Budget {
    fn new(limit: usize) -> Self {
        let share = (limit / 4).min(RESERVED_MAX / 2).max(limit / 8);
        let reserved = share.clamp(RESERVED_MIN, RESERVED_MAX).min(limit / 2);
        let clients_max = limit - reserved;
        let clients = Arc::new(Semaphore::new(clients_max));

        Self {
            reserved,
            clients_max,
            clients,
            open: Gauge::default(),
            refused: Counter::default(),
        }
    }

    /// Returns the number of file descriptors that are reserved for one listener. All listeners
    /// together get a quarter of `self.reserved`. The other three quarters are for storage and for
    /// authenticated connections between brokers.
    fn reserve_of(&self, port: Port) -> usize {
        match port {
            Port::Peer => self.reserved.div_ceil(8),
            Port::Http | Port::Probe => self.reserved.div_ceil(16),
            Port::Kafka => 0,
        }
    }
}

/// Raises the soft limit on open files to the hard limit. It must be called before a broker starts.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(u64::MAX).min(DESCRIPTORS_MAX);

    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(wanted),
                maximum,
            },
        )
    {
        tracing::warn!(%error, current, wanted, "the limit on open files could not be raised");
    }
}

/// Returns whether client connections have used up their budget of file descriptors, so that the
/// next client would be refused.
pub(crate) fn is_at_limit() -> bool {
    BUDGET.clients.available_permits() == 0
}

/// Returns whether so few descriptors are left for clients that no more streams may be opened.
/// Streams stay for long, so they would otherwise lock out publishers.
pub(crate) fn is_near_limit() -> bool {
    BUDGET.clients.available_permits() < BUDGET.clients_max / 32
}

pub(crate) fn register_metrics(registry: &mut Registry) {
    let limit: Gauge = Gauge::default();
    limit.set(i64::try_from(BUDGET.clients_max).expect("the limit is capped"));

    registry.register(
        "client_connections",
        "Open HTTP and Kafka connections",
        BUDGET.open.clone(),
    );
    registry.register(
        "client_connections_max",
        "Limit on HTTP and Kafka connections",
        limit,
    );
    registry.register(
        "client_connections_refused",
        "Connections over that limit",
        BUDGET.refused.clone(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_grows_with_the_limit_within_bounds() {
        let clients =
            [256, 1_024, 4_096, 20_000, 65_536].map(|limit| Budget::new(limit).clients_max);

        assert_eq!(clients, [128, 512, 3_072, 15_904, 57_344]);
    }
}
