//! The task that owns the health monitor. It also sends and receives notices, which are messages
//! between brokers such as health reports and log comparisons.
//!
//! The task has its own thread, and never waits for the disk or for another task. A broker can
//! therefore still report that its disk writes are hanging.

mod outboxes;
mod probe;

use crate::cluster::control::{ControlHandle, ToControl};
use crate::cluster::replicas::ReplicasHandle;
use crate::cluster::watchdog::{Watchdog, WriteCounts};
use crate::metrics::Metrics;
use crate::net::descriptors;
use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use crate::store::Store;
use anyhow::Context;
use outboxes::{Outboxes, Sender};
use pubsub_core::health::assessment::Assessment;
use pubsub_core::health::{Monitor, Observation, TICK_MS};
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::INBOX_MAX;
use pubsub_core::peer::notice::Notice;
use pubsub_core::{control, partition};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The timeout of one request that sends health reports and other notices to a peer.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the health task.
#[derive(Clone)]
pub(crate) struct HealthHandle {
    inbox: mpsc::Sender<(BrokerId, Notice)>,
    pub(crate) assessment: watch::Receiver<Assessment>,
}

impl HealthHandle {
    /// Passes another broker's notice to the task.
    pub(crate) fn receive(&self, from: BrokerId, notice: Notice) {
        // If the inbox is full, the notice is dropped. That is harmless, because the sender repeats
        // a notice for as long as it is relevant.
        let _ = self.inbox.try_send((from, notice));
    }
}

/// The arguments of [`task`].
pub(crate) struct HealthParts {
    pub(crate) me: BrokerId,
    pub(crate) machine: Monitor,
    pub(crate) control: ControlHandle,
    pub(crate) replicas: ReplicasHandle,
    pub(crate) store: Store,
    pub(crate) data_dir: PathBuf,
    pub(crate) endpoints: Endpoints,
    /// The HTTP client for requests to other brokers. The health task needs its own client, because
    /// it has its own runtime, and a connection belongs to the runtime that opened it.
    pub(crate) peers: PeerClient,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: Instant,
    pub(crate) timeout_scale: u32,
}

/// The task that owns the health monitor.
pub(crate) struct HealthTask {
    parts: HealthParts,
    inbox: mpsc::Receiver<(BrokerId, Notice)>,
    outgoing: broadcast::Receiver<(BrokerId, Notice)>,
    outboxes: Outboxes,
    assessment: watch::Sender<Assessment>,
    /// Whether the current health assessment has been delivered to the control and replica state
    /// machines.
    is_delivered: bool,
}

/// Creates the task and its handle.
pub(crate) fn task(parts: HealthParts) -> (HealthTask, HealthHandle) {
    let (to_self, inbox) = mpsc::channel(INBOX_MAX);
    let assessment = watch::Sender::default();
    let handle = HealthHandle {
        inbox: to_self,
        assessment: assessment.subscribe(),
    };
    let outboxes = Outboxes::new(Sender {
        me: parts.me,
        cluster: parts.control.cluster.clone(),
        endpoints: parts.endpoints.clone(),
        peers: parts.peers.clone(),
        timeout: SEND_TIMEOUT * parts.timeout_scale,
        shortest_round_trip: watch::Sender::default(),
    });
    let outgoing = parts.replicas.signals.notices.subscribe();
    (
        HealthTask {
            parts,
            inbox,
            outgoing,
            outboxes,
            assessment,
            is_delivered: true,
        },
        handle,
    )
}

impl HealthTask {
    /// Runs on a new thread until cancelled.
    ///
    /// # Errors
    /// If a thread cannot be started, or panics.
    pub(crate) async fn run(self, cancel: CancellationToken) -> anyhow::Result<()> {
        let (ended, outcome) = oneshot::channel();
        let serve = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            // The receiver is gone if the process is exiting.
            let _ = ended.send(runtime.and_then(|runtime| runtime.block_on(self.serve(cancel))));
        };
        std::thread::Builder::new()
            .name("pubsub-health".to_owned())
            .spawn(serve)?;
        Ok(outcome.await.context("its thread panicked")??)
    }

    async fn serve(mut self, cancel: CancellationToken) -> std::io::Result<()> {
        let probes = WriteCounts::default();
        let mut syncs = probe::start(self.parts.data_dir.clone(), probes.clone())?;
        let writers = [
            probes,
            self.parts.control.writes.clone(),
            self.parts.replicas.signals.writes.clone(),
        ];
        let mut watchdogs = writers.map(Watchdog::new);

        let mut due = Instant::now();
        loop {
            tokio::select! {
                () = cancel.cancelled() => return Ok(()),
                Some((from, notice)) = self.inbox.recv() => self.dispatch(from, notice),
                Ok((to, notice)) = self.outgoing.recv() => self.send(to, notice),
                () = tokio::time::sleep_until(due) => {
                    due = Instant::now() + Duration::from_millis(TICK_MS);
                    let observation = self.observe(&mut syncs, &mut watchdogs);
                    self.step(observation);
                }
            }
        }
    }

    fn observe(
        &self,
        syncs: &mut watch::Receiver<Duration>,
        watchdogs: &mut [Watchdog; 3],
    ) -> Observation {
        let sync = syncs.borrow_and_update();
        let unfinished_ms = watchdogs
            .each_mut()
            .map(|watchdog| watchdog.check() * TICK_MS);
        let [probe_ms, ..] = unfinished_ms;
        self.parts
            .metrics
            .health
            .sync_seconds
            .set(Duration::from_millis(probe_ms).max(*sync).as_secs_f64());

        Observation {
            sync_ms: sync.has_changed().then(|| millis(*sync)),
            round_trip_ms: self.outboxes.take_round_trip().map(millis),
            unfinished_ms: unfinished_ms.into_iter().max().unwrap_or(0),
            disk_full: self
                .parts
                .control
                .status
                .borrow()
                .risks
                .disk_full
                .contains(&self.parts.me),
            cannot_write: self.parts.store.is_backlogged(),
            corrupt: !self.parts.store.corruption().partitions().is_empty(),
            quarantined_bytes: self.parts.store.quarantined_bytes(),
            full_pools: self.parts.metrics.pools.nearly_full(),
            at_connection_limit: descriptors::is_at_limit(),
            unresponsive: self.parts.replicas.signals.unresponsive.borrow().clone(),
        }
    }

    fn step(&mut self, observation: Observation) {
        let now = millis(self.parts.started.elapsed());
        let image = self.parts.control.images.borrow().clone();
        for (to, report) in self.parts.machine.step(now, image.as_deref(), observation) {
            self.send(to, Notice::Report(report));
        }
        if let Some(image) = &image {
            self.outboxes.retain(image);
        }

        let current = self.parts.machine.assessment();
        if *self.assessment.borrow() != *current {
            log_changes(&self.assessment.send_replace(current.clone()), current);
            self.parts.metrics.health.show(current);
            self.is_delivered = false;
        }
        if !self.is_delivered {
            let to_control = self.to_control(control::Input::Health(current.clone()));
            let to_replicas = self
                .parts
                .replicas
                .try_send(partition::Input::Health(current.clone()));
            self.is_delivered = to_control && to_replicas;
        }
    }

    fn send(&mut self, to: BrokerId, notice: Notice) {
        if to == self.parts.me {
            self.dispatch(to, notice);
        } else {
            self.outboxes.send(to, notice);
        }
    }

    /// Routes a notice from another broker to the state machine that handles it. If that machine's
    /// inbox is full, the notice is dropped. The sender must tolerate this anyway, because the
    /// network can also lose a notice.
    fn dispatch(&mut self, from: BrokerId, notice: Notice) {
        match notice {
            Notice::Report(report) => self.parts.machine.receive(from, report),
            Notice::Compare(message) => {
                self.parts
                    .replicas
                    .try_send(partition::Input::Compare { from, message });
            }
            Notice::Decline(declines) => {
                self.to_control(control::Input::Declined(declines));
            }
        }
    }

    fn to_control(&self, input: control::Input) -> bool {
        self.parts
            .control
            .inbox
            .try_send(ToControl::Input(input))
            .is_ok()
    }
}

fn log_changes(before: &Assessment, after: &Assessment) {
    for fault in after
        .faults
        .difference(&before.faults)
        .filter(|fault| fault.needs_warning())
    {
        tracing::warn!("{fault}");
    }
    for fault in before
        .faults
        .difference(&after.faults)
        .filter(|fault| fault.needs_warning())
    {
        tracing::info!(broker = %fault.broker, cause = fault.cause.name(), "a fault ended");
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
