//! The broker's operations, independent of the protocol. Each validates, authorizes, routes and
//! executes a typed request.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod context;
pub(crate) mod delayed;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod limits;
pub(crate) mod mirror;
pub(crate) mod monitoring;
pub(crate) mod preview;
pub(crate) mod publish;
pub(crate) mod queue;
pub(crate) mod read;
pub(crate) mod router;
pub(crate) mod topics;
pub(crate) mod transactions;

use crate::auth::Access;
use crate::cluster::broker::Broker;
use crate::cluster::control::ControlHandle;
use crate::cluster::delayed::Delayed;
use crate::cluster::groups::GroupsHandle;
use crate::cluster::groups::members::Members;
use crate::cluster::replicas::ReplicasHandle;
use crate::metrics::Metrics;
use crate::store::{EventLog, Store};
use limits::memory::Memory;
use pubsub_core::control::image::Image;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{BrokerId, ClusterId};
use pubsub_core::recovery::Process;
use read::page::Pages;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio::time::Instant;

/// What the operations of all subjects share. A process has exactly one service, and cloning the
/// handle is cheap.
#[derive(Clone)]
pub(crate) struct Service(Arc<ServiceState>);

/// The state that all clones of a [`Service`] share.
pub(crate) struct ServiceState {
    broker: Broker,
    store: Store,
    replicas: ReplicasHandle,
    groups: GroupsHandle,
    delayed: Delayed,
    control: ControlHandle,
    events: EventLog,
    metrics: Arc<Metrics>,
    process: Process,
    pub(crate) id: BrokerId,
    access: Access,
    /// The state of Kafka group members.
    members: Members,
    /// A round-robin counter for choosing among equally good partitions and replicas.
    turns: AtomicU32,
    /// A cache of record batches that readers have only partly consumed.
    pages: Pages,
    tails: read::tails::Tails,
    selections: read::selection::Selections,
    resolved_takes: queue::selected::ResolvedTakes,
    validator: publish::validation::Validator,
    pub(crate) memory: Memory,
    fetch_sessions: read::fetch::session_pool::SessionPool,
    pub(crate) quotas: limits::quotas::Quotas,
    /// Until when a request for an end user's token waits for [`Feature::EncryptedIssuers`].
    issuers_wait_until: OnceLock<Instant>,
    /// The pages of progress that running backups have not requested yet.
    progress_pages: backup::progress::KeptPages,
    /// Summarizes this broker's groups for the console.
    group_reporter: monitoring::console::reporter::Reporter<monitoring::console::groups::Reports>,
}

impl Deref for Service {
    type Target = ServiceState;

    fn deref(&self) -> &ServiceState {
        &self.0
    }
}

impl Service {
    pub(crate) fn new(broker: Broker, access: Access) -> Self {
        let id = broker.id();
        let handles = &broker.inner;
        let members = Members::spawn(broker.clone());
        let group_reporter = monitoring::console::groups::spawn_reporter(broker.clone());
        let memory = Memory::with_tenants(
            handles.metrics.stalled_connections_closed.clone(),
            handles.control.images.clone(),
        );
        Self(Arc::new(ServiceState {
            store: handles.store.clone(),
            replicas: handles.replicas.clone(),
            groups: handles.groups.clone(),
            delayed: handles.delayed.clone(),
            control: handles.control.clone(),
            events: handles.events.clone(),
            metrics: Arc::clone(&handles.metrics),
            process: handles.found.process,
            id,
            access,
            members,
            turns: AtomicU32::new(0),
            pages: Pages::default(),
            tails: read::tails::Tails::default(),
            selections: read::selection::Selections::default(),
            resolved_takes: queue::selected::ResolvedTakes::default(),
            validator: publish::validation::Validator::new(),
            fetch_sessions: read::fetch::session_pool::SessionPool::new(),
            quotas: limits::quotas::Quotas::new(handles),
            issuers_wait_until: OnceLock::new(),
            progress_pages: backup::progress::KeptPages::default(),
            group_reporter,
            memory,
            broker,
        }))
    }

    /// Returns the cluster layer, for background tasks and for requests from other brokers. That
    /// layer performs no authorization, so the `http` and `kafka` modules must not call this.
    pub(crate) fn cluster_layer(&self) -> &Broker {
        &self.broker
    }

    /// Returns the newest committed image; `None` until this broker has joined a cluster.
    pub(crate) fn current_image(&self) -> Option<Arc<Image>> {
        self.broker.image()
    }

    /// Follows the result of [`Self::current_image`].
    pub(crate) fn images(&self) -> watch::Receiver<Option<Arc<Image>>> {
        self.broker.images()
    }

    pub(crate) fn cluster_id(&self) -> watch::Receiver<Option<ClusterId>> {
        self.control.cluster.clone()
    }

    /// Returns the controller, if this broker has heard from it recently.
    pub(crate) fn controller(&self) -> Option<BrokerId> {
        self.broker.status().controller
    }

    /// Returns the addresses that brokers have announced for Kafka clients.
    pub(crate) fn kafka_addresses(&self) -> BTreeMap<BrokerId, String> {
        self.broker.inner.endpoints.kafka()
    }

    /// Checks whether this broker can serve clients (see [`Broker::ready`]). The error describes
    /// what the broker is waiting for.
    pub(crate) fn ready(&self) -> Result<(), String> {
        self.broker.ready()
    }

    /// Returns whether the cluster's feature level allows `feature`. If not, asks the controller to
    /// raise the level once all brokers support it (see [`Broker::reaches`]).
    pub(crate) fn reaches(&self, feature: Feature) -> bool {
        self.broker.reaches(feature)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.broker.is_stopping()
    }

    /// Completes when the broker begins to stop.
    pub(crate) async fn stopping(&self) {
        self.broker.stopping().await;
    }

    /// Waits until this broker has loaded the grants that it needs to check tokens.
    pub(crate) async fn await_grants(&self) {
        let mut status = self.control.status.clone();
        while !self.access.is_ready() && status.changed().await.is_ok() {}
    }

    /// Returns the component that authenticates requests.
    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the next value of a counter that callers use to choose a partition or a replica
    /// round-robin.
    pub(crate) fn turn(&self) -> u32 {
        self.turns.fetch_add(1, Ordering::Relaxed)
    }
}
