//! Shares one cluster among all tests of a file, because starting a cluster takes longer than most
//! tests.

use super::{Cluster, Settings};
use std::ops::Deref;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, MutexGuard};

/// How long an unused cluster keeps running, counted from the start of the last test that used it.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// A cluster that is shared by the tests of one process. A test uses it either exclusively or at
/// the same time as other tests.
#[derive(Debug)]
pub struct Shared {
    settings: fn() -> Settings,
    cluster: Mutex<Option<Arc<Cluster>>>,
}

/// A handle to a cluster that several tests use at the same time. If the test that holds the handle
/// fails, the last lines of the cluster's logs are printed.
#[derive(Debug)]
pub struct Common {
    cluster: Arc<Cluster>,
}

impl Deref for Common {
    type Target = Arc<Cluster>;
    fn deref(&self) -> &Arc<Cluster> {
        &self.cluster
    }
}

impl Drop for Common {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.cluster.print_logs();
        }
    }
}

/// A guard that gives one test exclusive use of a shared cluster until the guard is dropped.
#[derive(Debug)]
pub struct Exclusive<'a> {
    place: MutexGuard<'a, Option<Arc<Cluster>>>,
    cluster: Arc<Cluster>,
}

impl Shared {
    /// Defines a shared cluster, which is started on first use.
    pub const fn new(settings: fn() -> Settings) -> Self {
        Self {
            settings,
            cluster: Mutex::const_new(None),
        }
    }

    /// Returns the cluster for a test that injects no faults. Several such tests may use the
    /// cluster at the same time.
    pub async fn get(&'static self) -> Common {
        let mut place = self.cluster.lock().await;
        Common {
            cluster: Arc::clone(self.fill(&mut place).await),
        }
    }

    /// Returns the cluster, healthy and ready, for exclusive use by one test. If the test fails,
    /// the cluster is discarded.
    pub async fn exclusive(&'static self) -> Exclusive<'static> {
        let mut place = self.cluster.lock().await;
        let cluster = Arc::clone(self.fill(&mut place).await);
        // Create the `Exclusive` guard before waiting for the cluster to recover. If the wait
        // panics, dropping the guard discards the broken cluster.
        let exclusive = Exclusive { place, cluster };
        let cluster = &exclusive.cluster;
        if let Some(proxies) = &cluster.proxies {
            proxies.heal();
        }
        for id in cluster
            .ids()
            .into_iter()
            .filter(|id| !cluster.is_running(*id))
        {
            cluster.start_broker(id);
        }
        cluster.wait_ready().await;
        cluster.controller().await;
        cluster.mark_logs();
        exclusive
    }

    async fn fill<'a>(&'static self, place: &'a mut Option<Arc<Cluster>>) -> &'a Arc<Cluster> {
        stop_idle(Some(self));
        if place.is_none() {
            *place = Some(Arc::new(Cluster::ready((self.settings)()).await));
        }
        place.as_ref().expect("just filled")
    }
}

/// Stops the shared clusters that no test has used recently, and records that the cluster `wanted`
/// is in use now. A stopped cluster is restarted on demand.
///
/// Shared clusters are stored in static variables, which are never dropped. Without this function,
/// the clusters of all test modules would keep running and slow down later tests.
fn stop_idle(wanted: Option<&'static Shared>) {
    static STARTED: std::sync::Mutex<Vec<(&Shared, Instant)>> = std::sync::Mutex::new(Vec::new());
    let mut started = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(wanted) = wanted {
        started.retain(|(shared, _)| !std::ptr::eq(*shared, wanted));
        started.push((wanted, Instant::now()));
    }
    for (shared, _) in started
        .iter()
        .filter(|(_, wanted_at)| wanted_at.elapsed() > IDLE_MAX)
    {
        if let Ok(mut place) = shared.cluster.try_lock() {
            place.take_if(|cluster| Arc::strong_count(cluster) == 1);
        }
    }
}

impl Deref for Exclusive<'_> {
    type Target = Arc<Cluster>;
    fn deref(&self) -> &Arc<Cluster> {
        &self.cluster
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Discard the shared cluster. When its last reference is dropped, it prints its logs
            // and stops its processes.
            *self.place = None;
        }
    }
}

/// Takes a process-wide lock. Tests that hold it while they run a cluster run one at a time, so
/// that their clusters do not disturb each other's timing.
pub async fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::const_new(());
    stop_idle(None);
    ALONE.lock().await
}
