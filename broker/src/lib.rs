//! The broker: SQLite storage, replication, the client API, and the tasks that own the core's
//! machines.

pub mod auth;
mod clock;
pub mod cluster;
pub mod config;
mod cooldown;
pub mod http;
mod kafka;
mod kafka_ports;
mod listeners;
mod login;
mod metrics;
mod net;
mod peer;
mod peer_api;
mod service;
mod setbacks;
mod shutdown;
pub mod store;
mod tasks;

use anyhow::Context;
use auth::{Access, AccessConfig, AccessMode};
use clap::Parser;
use cluster::broker::{Broker, Found, Inner};
use cluster::control::{ControlHandle, ControlParts, ControlTask, ToControl};
use cluster::health::{HealthHandle, HealthParts, HealthTask};
use cluster::leave::Leave;
use cluster::replicas::{ReplicasHandle, ReplicasParts, ReplicasTask};
use cluster::watermarks::Ends;
use cluster::{contact, control, delayed, discovery, groups, handover, health, replicas};
use config::{Args, Config};
use kafka::Kafka;
use listeners::Listeners;
use net::expiry::Expiries;
use net::tls::{Certificate, Encryption};
use peer::endpoints::Endpoints;
use peer::link::Links;
use peer::rpc::{Names, PeerClient};
use peer::upgrade::UpgradeCheck;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::peer_tls::PeerTls;
use pubsub_core::control::{CatchUp, Control, ControlConfig, Hard, Input, VERSIONS};
use pubsub_core::feature::Feature;
use pubsub_core::health::Monitor;
use pubsub_core::ids::{BrokerId, RunId};
use pubsub_core::partition::{Replicas, ReplicasConfig, StoredReplica};
use pubsub_core::rules::Rules;
use pubsub_core::wire::discovery::DiscoveryEndpoint;
use service::Service;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, Mutex};
use store::{CorruptVolume, MetaStore, OpenError, Store};
use tasks::rejoin::Rejoin;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Runs the program: parses the arguments, serves until signaled to stop, and hands over leadership
/// before exiting. Blocks the calling thread until the broker has stopped.
///
/// # Errors
/// Returns a human-readable error if the broker cannot start or continue.
pub fn cli_main(args: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    let args = Args::parse_from(args);
    let log = tracing_subscriber::EnvFilter::try_new(&args.log).context("PUBSUB_LOG")?;
    let colours = std::io::stderr().is_terminal();
    tracing_subscriber::fmt()
        .with_env_filter(log)
        .with_writer(std::io::stderr)
        .with_ansi(colours)
        .init();
    let stop_on_stdin_eof = args.stop_on_stdin_eof;
    let config = args.into_config()?;
    net::descriptors::raise_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("pubsub-broker")
        .build()?;
    let ended = runtime.block_on(async {
        let running = start(config).await?;
        let signal = pubsub_client::stop::requested(stop_on_stdin_eof)?;
        let ended = tokio::select! {
            reason = signal => {
                tracing::info!(reason, "stopping");
                shutdown::end_at_last();
                Ok(())
            }
            error = running.failed() => Err(error),
        };
        running.stop().await;
        ended
    });

    // Dropping the runtime would wait without a limit for threads that hang on the disk.
    runtime.shutdown_timeout(shutdown::BLOCKING_THREADS);
    ended
}

/// A broker with its listeners and tasks.
pub struct Running {
    /// The handle that the HTTP handlers use.
    pub broker: Broker,
    /// Where the client listener is bound.
    pub client_addr: SocketAddr,
    /// Where the peer listener is bound.
    pub peer_addr: SocketAddr,
    tasks: shutdown::Tasks,
}

impl Running {
    /// Waits until a critical task exits, and returns the error.
    pub async fn failed(&self) -> anyhow::Error {
        self.tasks.failed().await
    }

    /// Stops the broker: hands over leadership, stops accepting connections, waits for the requests
    /// in flight, and closes the store. Takes at most about six seconds.
    pub async fn stop(self) {
        self.tasks.stop(&self.broker).await;
    }
}

/// The state that all tasks of one broker share.
struct Shared {
    me: BrokerId,
    run_id: RunId,
    timeout_scale: u32,
    rules: Rules,
    started: Instant,
    endpoints: Endpoints,
    secret: Option<Arc<PeerSecret>>,
    tls: Option<PeerTls>,
    peers: PeerClient,
    names: Names,
    metrics: Arc<metrics::Metrics>,
    fatal: CancellationToken,
}

impl Shared {
    fn new(config: &Config) -> Self {
        if config.secret.is_none() {
            tracing::warn!(
                "no PUBSUB_CLUSTER_SECRET: peers are not authenticated, and the peer port listens on loopback only"
            );
        }
        let secret = config.secret.clone().map(Arc::new);
        let names = Names::default();
        let tls = secret
            .as_deref()
            .map(|secret| PeerTls::new(secret, config.tls_only));
        Self {
            me: config.broker_id,
            run_id: RunId(uuid::Uuid::new_v4()),
            timeout_scale: config.timeout_scale,
            rules: config.rules,
            started: Instant::now(),
            endpoints: Endpoints::new(config.peers.clone()),
            peers: PeerClient::new(secret.clone(), tls.clone(), &names),
            names,
            secret,
            tls,
            metrics: Arc::new(metrics::Metrics::new(config.metrics_partitions_max)),
            fatal: CancellationToken::new(),
        }
    }

    async fn control(
        &self,
        config: &Config,
        listeners: &Listeners,
        meta: MetaStore,
        hard: Hard,
    ) -> anyhow::Result<(ControlTask, ControlHandle)> {
        let machine = ControlConfig {
            run_id: self.run_id,
            api_base: listeners.api_base.clone(),
            peer_base: listeners.peer_base.clone(),
            kafka: listeners.doors.kafka.advertised(),
            zone: config.zone.clone(),
            versions: VERSIONS,
            sealed: config.storage_key.is_some(),
            identity: config.access.mode == AccessMode::Auto,
            genesis: config.voters.clone(),
            preempt: config.preempt,
            timeout_scale: self.timeout_scale,
            seed: rand::random(),
            rules: self.rules,
        };
        let mut machine = Control::new(0, hard.clone(), machine);
        machine.run_on(config.node.clone());
        machine.set_balance_mode(config.balance);
        #[cfg(feature = "weakened")]
        machine.set_vote_wait(config::weakened::vote_wait_ms());
        if config.discovery_url.is_some() {
            machine.await_discovery(config.bootstrap_delay_ms);
        }
        let (task, handle) = control::task(ControlParts {
            machine,
            meta: Arc::new(Mutex::new(meta)),
            hard,
            endpoints: self.endpoints.clone(),
            // Create a separate client for the control thread. That thread has its own async
            // runtime, and a connection belongs to the runtime that opened it.
            peers: PeerClient::new(self.secret.clone(), self.tls.clone(), &self.names),
            fatal: self.fatal.clone(),
            started: self.started,
            timeout_scale: self.timeout_scale,
        });
        let configured = config.peers.keys().copied().collect();
        handle
            .inbox
            .send(ToControl::Input(Input::Peers(configured)))
            .await
            .context("start the control task")?;
        Ok((task, handle))
    }

    /// Creates a new set of links (long-lived connections) to the other brokers. There are separate
    /// sets for clients' records, for replication and for other requests, so that one kind of
    /// traffic does not delay another.
    fn links(&self, control: &ControlHandle) -> Links {
        Links::new(
            self.me,
            control.cluster.clone(),
            self.endpoints.clone(),
            self.peers.clone(),
            self.timeout_scale,
        )
    }

    fn leave(&self, control: &ControlHandle, stopping: &CancellationToken) -> Leave {
        // This client is used on the control thread. That thread has its own async runtime, so it
        // cannot share connections with the main runtime.
        let peers = PeerClient::remembering(self.secret.clone(), self.tls.clone(), &self.names);
        Leave::new(
            self.me,
            control,
            self.endpoints.clone(),
            peers,
            stopping.clone(),
        )
    }

    /// Starts the task that detects when this broker is cut off from the cluster. If `url` is set,
    /// also starts the task that registers this broker with the discovery service.
    fn keep_contact(
        &self,
        tasks: &mut shutdown::Tasks,
        broker: &Broker,
        handle: discovery::DiscoveryHandle,
        url: Option<String>,
        me: DiscoveryEndpoint,
    ) {
        tasks.spawn("contact", |cancel| {
            contact::run(broker.clone(), url.clone(), self.timeout_scale, cancel)
        });
        if let Some(url) = url {
            tasks.spawn("discovery", |cancel| {
                discovery::register(handle, self.peers.clone(), url, me, cancel)
            });
        }
    }

    fn access(&self, config: AccessConfig, broker: &Broker) -> Access {
        let status = broker.inner.control.status.clone();
        Access::new(config, self.secret.clone(), broker.images(), move || {
            status.borrow().registered
        })
    }

    fn health(
        &self,
        config: &Config,
        control: &ControlHandle,
        replicas: &ReplicasHandle,
        store: &Store,
    ) -> (HealthTask, HealthHandle) {
        health::task(HealthParts {
            me: self.me,
            machine: Monitor::new(0, self.me, self.run_id, self.timeout_scale, self.rules),
            control: control.clone(),
            replicas: replicas.clone(),
            store: store.clone(),
            data_dir: config.data_dir.clone(),
            endpoints: self.endpoints.clone(),
            peers: PeerClient::new(self.secret.clone(), self.tls.clone(), &self.names),
            metrics: self.metrics.clone(),
            started: self.started,
            timeout_scale: self.timeout_scale,
        })
    }

    fn replicas(
        &self,
        control: &ControlHandle,
        store: &Store,
        stored: Vec<StoredReplica>,
    ) -> (ReplicasTask, ReplicasHandle) {
        let config = ReplicasConfig {
            me: self.me,
            run_id: self.run_id,
            timeout_scale: self.timeout_scale,
            rules: self.rules,
        };
        replicas::task(ReplicasParts {
            machine: Replicas::new(0, config, stored),
            store: store.clone(),
            images: control.images.clone(),
            control: control.inbox.clone(),
            links: self.links(control),
            metrics: self.metrics.clone(),
            started: self.started,
            timeout_scale: self.timeout_scale,
        })
    }
}

/// Starts the background tasks.
fn spawn_background(
    running: &mut shutdown::Tasks,
    service: &Service,
    jobs: groups::Jobs,
    expires_groups: bool,
) {
    let broker = service.cluster_layer();
    if expires_groups {
        broker.reaches(Feature::GroupExpiry);
    }
    running.spawn("OIDC keys", |cancel| {
        service.access().clone().refresh_keys(cancel)
    });
    running.spawn("dead letters", |cancel| {
        tasks::dead_letter::run(service.clone(), jobs.dead_letter_jobs, cancel)
    });
    running.spawn("transactions", |cancel| {
        tasks::transactions::run(service.clone(), jobs.decided, cancel)
    });
    running.spawn("delayed records", |cancel| {
        tasks::delay::run(service.clone(), cancel)
    });
    running.spawn("topic names", |cancel| {
        tasks::disk::name_topics(broker.clone(), cancel)
    });
    running.spawn("handover", |cancel| handover::run(broker.clone(), cancel));
    running.spawn("retention", |cancel| {
        tasks::retention::run(service.clone(), cancel)
    });
    running.spawn("repair", |cancel| {
        tasks::repair::run(broker.clone(), cancel)
    });
    running.spawn("quarantine", |cancel| {
        tasks::quarantine::run(service.clone(), cancel)
    });
    running.spawn("key index", |cancel| {
        tasks::key_index::run(broker.clone(), store::IndexKind::Newest, cancel)
    });
    running.spawn("key history", |cancel| {
        tasks::key_index::run(broker.clone(), store::IndexKind::History, cancel)
    });
    running.spawn("quotas", |cancel| {
        tasks::quotas::run(service.clone(), cancel)
    });
    running.spawn("rebalance", |cancel| {
        tasks::rebalance::run(service.clone(), cancel)
    });
    running.spawn("lag", |cancel| tasks::lag::run(service.clone(), cancel));
    running.spawn("tally", |cancel| tasks::tally::run(service.clone(), cancel));
    running.spawn("volume", |cancel| {
        tasks::disk::save_and_report(broker.clone(), cancel)
    });
    running.spawn("space", |cancel| {
        tasks::disk::watch_space(broker.clone(), cancel)
    });
}

/// Binds the listeners and opens the volume. A corrupt volume is replaced with an empty one if the
/// other brokers hold all its records.
async fn bind_and_open(
    config: &Config,
    shared: &Shared,
) -> anyhow::Result<(Listeners, store::Opened)> {
    let open = || store::open(config.store_config());
    let listeners = Listeners::bind(config)?;
    let error = match store::confirmed(open) {
        Ok(opened) => return Ok((listeners, opened)),
        Err(error) => error,
    };
    let (volume, error) = corrupt_volume(config, error)?;

    tracing::error!(%error, "the volume is corrupt; checking whether other brokers hold all its records");
    let boot = volume.hard.as_ref().map(|hard| hard.boot);
    let announcement = listeners.announcement(shared.me, volume.storage_id, boot, shared.run_id);
    let rejoin = Rejoin {
        me: shared.me,
        rules: shared.rules,
        peers: shared.peers.clone(),
        endpoints: shared.endpoints.clone(),
        configured: config.peers.keys().copied().collect(),
        discovery: config.discovery_url.clone().map(|url| (url, announcement)),
    };
    // Close the listeners while the volume is being replaced, so that clients get a refused
    // connection and try another broker.
    drop(listeners);
    require_coverage(&rejoin, &volume, error).await?;

    // The disk may have recovered meanwhile.
    drop(volume);
    let listeners = Listeners::bind(config)?;
    let (volume, error) = match open() {
        Ok(opened) => {
            tracing::warn!("the volume is readable again, and was kept: check the disk");
            return Ok((listeners, opened));
        }
        Err(error) => corrupt_volume(config, error)?,
    };

    // On a failing disk, that attempt can take so long that the confirmation no longer holds.
    drop(listeners);
    require_coverage(&rejoin, &volume, error).await?;
    let listeners = Listeners::bind(config)?;
    let directory = volume.quarantine().context("move the corrupt files away")?;
    tracing::error!(
        directory = %directory.display(),
        "the corrupt files were moved away, and this broker copies its replicas again: check the disk, and then \
         delete that directory with `pubsub cluster discard`"
    );
    Ok((listeners, open().context("open the volume")?))
}

/// Fails with `error` unless the other brokers confirm that they hold all records of `volume`.
async fn require_coverage(
    rejoin: &Rejoin,
    volume: &CorruptVolume,
    error: OpenError,
) -> anyhow::Result<()> {
    match rejoin.await_coverage(volume).await {
        Ok(()) => Ok(()),
        Err(reason) => Err(error).context(format!(
            "the volume is corrupt, and was kept because {reason:#}"
        )),
    }
}

/// Locks the volume if `error` shows that it is corrupt, and it may be this broker's. Otherwise
/// fails with `error`.
fn corrupt_volume(config: &Config, error: OpenError) -> anyhow::Result<(CorruptVolume, OpenError)> {
    let volume = error
        .is_corruption()
        .then(|| CorruptVolume::open(&config.data_dir))
        .flatten();
    let is_own = |hard: &Hard| hard.broker_id == config.broker_id;
    match volume.filter(|volume| volume.hard.as_ref().is_none_or(is_own)) {
        Some(volume) => Ok((volume, error)),
        None => Err(error).context("open the volume"),
    }
}

/// Opens the volume, binds both listeners and starts all tasks.
///
/// # Errors
/// Returns a human-readable error if the volume can't or must not be opened, a port is in use, a
/// key is wrong, or a broker of an unsupported release is running.
pub async fn start(config: Config) -> anyhow::Result<Running> {
    let certificate = config
        .tls_dir
        .as_deref()
        .map(|directory| Certificate::open(directory, config.tls_client_ca_file.as_deref()))
        .transpose()?;
    clock::saved::resume(&config.data_dir);
    let shared = Shared::new(&config);
    let upgrade_check = UpgradeCheck {
        me: shared.me,
        peers: &shared.peers,
        configured: &config.peers,
        discovery_url: config.discovery_url.as_deref(),
        stored: store::peek_election_state(&config.data_dir),
        timeout_scale: config.timeout_scale,
    };
    upgrade_check.run().await?;

    let (listeners, opened) = bind_and_open(&config, &shared).await?;
    let client_addr = listeners.client_addr;
    let peer_addr = listeners.peer_addr;
    if let Some(image) = &opened.hard.accepted {
        shared.endpoints.remember(image);
    }
    let found = Found::of(&opened.hard, shared.run_id, &opened.replicas);
    let Hard {
        storage_id, boot, ..
    } = opened.hard;
    let announcement = listeners.announcement(shared.me, storage_id, Some(boot), shared.run_id);
    let (control_task, control) = shared
        .control(&config, &listeners, opened.meta, opened.hard)
        .await?;
    let (replicas_task, replicas) = shared.replicas(&control, &opened.store, opened.replicas);
    let (health_task, health) = shared.health(&config, &control, &replicas, &opened.store);
    let me = shared.me;
    let questions = shared.links(&control);
    let (groups_task, groups, jobs) = groups::task(
        me,
        &control,
        &replicas,
        &opened.store,
        &questions,
        config.group_expiry_ms,
        config.transactions,
    );
    let groups_task = groups_task.with_rules(shared.rules);
    let ends = Ends::new(
        me,
        control.images.clone(),
        replicas.clone(),
        questions.clone(),
    );
    let discovery =
        discovery::DiscoveryHandle::new(shared.endpoints.clone(), control.inbox.clone());
    let stopping = CancellationToken::new();
    let broker = Broker {
        inner: Arc::new(Inner {
            id: me,
            rules: shared.rules,
            control: control.clone(),
            replicas: replicas.clone(),
            groups: groups.clone(),
            health,
            ends: ends.clone(),
            lags: Mutex::default(),
            delayed: delayed::Delayed::default(),
            store: opened.store.clone(),
            events: opened.events,
            endpoints: shared.endpoints.clone(),
            links: shared.links(&control),
            reads: shared.links(&control),
            questions,
            metrics: shared.metrics.clone(),
            certificates: Expiries::new(
                certificate.as_ref().map(Certificate::expiries),
                config.access.issuers.authorities(),
            ),
            stopping: stopping.clone(),
            found,
            started: shared.started,
            needs_level: AtomicU16::new(0),
            catch_up: Mutex::new(Some(CatchUp::default())),
        }),
    };
    let service = Service::new(broker.clone(), shared.access(config.access, &broker));
    let api = listeners.api(
        &service,
        config.cors_origins,
        config.max_streams,
        config.sqs,
    );
    let kafka = Kafka::new(service.clone(), config.kafka_auto_create_topics);
    let kafka = kafka.with_default_partitions(config.kafka_num_partitions);
    let kafka = kafka.fetching_from_zone(config.kafka_fetch_from_zone);
    let kafka = kafka.with_initial_rebalance_delay(config.kafka_initial_rebalance_delay_ms);
    broker.reaches_level(config.feature_level);
    let mut tasks =
        shutdown::Tasks::new(shared.fatal.clone(), stopping.clone(), opened.store.clone());
    let (compaction, compaction_requests) = cluster::compaction::channel();
    let served = peer_api::Peers {
        service: service.clone(),
        secret: shared.secret.clone(),
        discovery: discovery.clone(),
        leave: shared.leave(&control, &stopping),
        compaction,
        runtime: tokio::runtime::Handle::current(),
        ending: tasks.ending(),
    };
    let encryption = Encryption {
        cluster: shared.tls.clone(),
        certificate: None,
        only: config.tls_only,
    };
    tasks.control_thread(
        control_task,
        listeners.peer,
        peer_api::router(served),
        encryption.clone(),
    )?;
    tasks.spawn("replicas", |cancel| replicas_task.run(cancel));
    tasks.spawn("health", |cancel| health_task.run(cancel));
    tasks.spawn("groups", |cancel| groups_task.run(cancel));
    tasks.spawn("clock", |cancel| clock::saved::run(config.data_dir, cancel));
    tasks.spawn("scrub", |cancel| {
        tasks::scrub::run(broker.clone(), config.scrub_period, cancel)
    });
    tasks.spawn("compaction", |cancel| {
        tasks::compaction::run(broker.clone(), compaction_requests, cancel)
    });
    spawn_background(&mut tasks, &service, jobs, config.group_expiry_ms.is_some());
    shared.keep_contact(
        &mut tasks,
        &broker,
        discovery,
        config.discovery_url,
        announcement,
    );
    listeners
        .doors
        .open(&mut tasks, (api, kafka), certificate, encryption);
    tracing::info!(broker = %me, client = %client_addr, peer = %peer_addr, "serving");
    Ok(Running {
        broker,
        client_addr,
        peer_addr,
        tasks,
    })
}
