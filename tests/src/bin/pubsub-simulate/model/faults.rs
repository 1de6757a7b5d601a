//! Faults that heal, and a supervisor that restarts brokers as Kubernetes would. A broker has one
//! fault at a time, but the faults of different brokers overlap.

use anyhow::{Result, bail, ensure};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::simulation::{self, Command, DiskCommand, Failure, Link};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long requests that a fault has held up may still take effect after it has healed.
const AFTERMATH: Duration = Duration::from_secs(3);
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Long enough for a broker to open its volume.
const START_TIME: Duration = Duration::from_millis(200);
/// The data that fits into a packet on a link whose MTU is too small.
const SMALL_PACKET_BYTES: usize = 1_400;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Fault {
    Kill,
    PowerLoss,
    /// All brokers lose power.
    Blackout,
    Pause,
    /// The broker reaches no other broker.
    CutOff,
    /// The broker does not reach the next one.
    CutLink,
    DropLargePackets,
    SlowLinks {
        ms: u64,
    },
    SlowDisk {
        ms: u64,
    },
    FullDisk {
        free_bytes: u64,
    },
    /// With `restarts`, the calls are counted from a start of the broker.
    IoErrors {
        failure: Failure,
        restarts: bool,
    },
    ClockJump {
        ms: i64,
    },
    KillDiscovery,
}

/// Slows down bulk data until it is dropped. A real copy of a log outlasts many elections, but that
/// of a plan's short log would otherwise end before the first.
pub(super) struct Congestion;

impl Congestion {
    pub(super) fn start() -> Self {
        Self::set(true);
        Self
    }

    fn set(is_on: bool) {
        if simulation::is_active() {
            simulation::send(&Command::Congest(is_on));
        }
    }
}

impl Drop for Congestion {
    fn drop(&mut self) {
        Self::set(false);
    }
}

pub(super) struct Faults {
    cluster: Arc<Cluster>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The brokers that have a fault, or are about to.
    faulty: BTreeSet<u32>,
    healed_at: Option<Instant>,
    /// Whether the cluster has been disturbed since it was last seen healthy.
    is_recovering: bool,
    /// The brokers whose disks have failed since then. They may exit.
    failed_disks: BTreeSet<u32>,
    /// The only broker whose files may be corrupt.
    corrupt: Option<u32>,
    largest_clock_jump_ms: i64,
    unexpected_exit: Option<String>,
}

impl Faults {
    pub(super) fn supervise(cluster: &Arc<Cluster>) -> Arc<Self> {
        let faults = Arc::new(Self {
            cluster: Arc::clone(cluster),
            state: Mutex::default(),
        });
        let supervisor = Arc::clone(&faults);
        tokio::spawn(async move {
            loop {
                sleep(RESTART_DELAY).await;
                supervisor.restart_exited();
            }
        });
        faults
    }

    /// Schedules a fault for a period, in milliseconds from when the broker's last fault has healed.
    pub(super) async fn schedule(self: &Arc<Self>, broker: u32, fault: Fault, period: Range<u64>) {
        let brokers = match fault {
            Fault::Blackout => self.cluster.ids(),
            _ => vec![broker],
        };
        self.reserve(&brokers).await;

        let faults = Arc::clone(self);
        tokio::spawn(async move {
            sleep(Duration::from_millis(period.start)).await;
            brokers.iter().for_each(|id| faults.set(*id, fault, true));
            sleep(Duration::from_millis(period.end - period.start)).await;
            brokers.iter().for_each(|id| faults.set(*id, fault, false));
            faults.release(&brokers);
        });
    }

    pub(super) async fn restart(&self, broker: u32, kill: bool) -> Result<()> {
        self.reserve(&[broker]).await;
        self.stop(broker, kill).await?;
        self.cluster.start_broker(broker);
        self.release(&[broker]);
        Ok(())
    }

    /// Restarts a broker with a fault that lasts only while it starts.
    pub(super) async fn restart_with(&self, broker: u32, kill: bool, fault: Fault) -> Result<()> {
        self.reserve(&[broker]).await;
        self.stop(broker, kill).await?;
        self.set(broker, fault, true);
        self.cluster.start_broker(broker);
        sleep(START_TIME).await;
        self.set(broker, fault, false);
        self.release(&[broker]);
        Ok(())
    }

    async fn stop(&self, broker: u32, kill: bool) -> Result<()> {
        if kill {
            self.cluster.kill9(broker);
            return Ok(());
        }

        let status = self
            .cluster
            .sigterm_within(broker, Duration::from_secs(30))
            .await?;
        // A broker that is still starting has no signal handler, and so no exit code.
        let has_failed = status.code().is_some_and(|code| code != 0);
        ensure!(
            !has_failed || self.has_failed_a_disk(),
            "broker {broker} stopped with {status}"
        );
        Ok(())
    }

    /// Stops all brokers cleanly, and starts all but `absent`, which stays reserved until
    /// [`Self::start_absent`].
    pub(super) async fn stop_all(&self, apart: Duration, absent: u32) -> Result<()> {
        let brokers = self.cluster.ids();
        self.reserve(&brokers).await;
        let stops = (0..).zip(&brokers).map(async |(index, id)| {
            sleep(apart * index).await;
            self.stop(*id, false).await
        });
        futures::future::try_join_all(stops).await?;

        let others = self.cluster.others(absent);
        others.iter().for_each(|id| self.cluster.start_broker(*id));
        self.release(&others);
        Ok(())
    }

    pub(super) fn start_absent(&self, broker: u32) {
        self.cluster.start_broker(broker);
        self.release(&[broker]);
    }

    /// Kills brokers, calls `change` with each, and starts them again.
    pub(super) async fn while_stopped(
        &self,
        brokers: &[u32],
        change: impl Fn(u32) -> Result<()>,
    ) -> Result<()> {
        self.reserve(brokers).await;
        brokers.iter().for_each(|id| self.cluster.kill9(*id));
        brokers.iter().try_for_each(|id| change(*id))?;
        brokers.iter().for_each(|id| self.cluster.start_broker(*id));
        self.release(brokers);
        Ok(())
    }

    /// Waits until all faults have healed, and the requests that they held up have arrived.
    pub(super) async fn calm(&self) {
        let is_over = |state: &State| {
            state.faulty.is_empty() && state.healed_at.is_none_or(|at| at.elapsed() > AFTERMATH)
        };
        while !is_over(&self.state()) {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns whether nothing has disturbed the cluster since it was last seen healthy.
    pub(super) fn is_calm(&self) -> bool {
        let state = self.state();
        !state.is_recovering && state.corrupt.is_none()
    }

    pub(super) fn note_disturbance(&self) {
        self.state().is_recovering = true;
    }

    pub(super) fn note_recovery(&self) {
        let mut state = self.state();
        state.is_recovering = false;
        state.failed_disks = state.corrupt.into_iter().collect();
    }

    pub(super) fn note_corruption(&self, broker: u32) {
        let mut state = self.state();
        state.corrupt = Some(broker);
        state.failed_disks.insert(broker);
    }

    pub(super) fn corrupt_broker(&self) -> Option<u32> {
        self.state().corrupt
    }

    pub(super) fn largest_clock_jump_ms(&self) -> i64 {
        self.state().largest_clock_jump_ms
    }

    pub(super) fn has_failed_a_disk(&self) -> bool {
        !self.state().failed_disks.is_empty()
    }

    /// Fails if a broker has exited or given up its volume without a reason.
    pub(super) fn check(&self) -> Result<()> {
        if let Some(exit) = &self.state().unexpected_exit {
            bail!("{exit}");
        }

        for broker in self.cluster.others(self.corrupt_broker().unwrap_or(0)) {
            // A broker with a new volume may not have created the directory yet.
            for entry in self
                .cluster
                .place(broker)
                .data
                .read_dir()
                .into_iter()
                .flatten()
            {
                ensure!(
                    !entry?.file_name().to_string_lossy().starts_with("corrupt-"),
                    "broker {broker} discarded a volume that was not corrupt"
                );
            }
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn reserve(&self, brokers: &[u32]) {
        while brokers.iter().any(|id| self.state().faulty.contains(id)) {
            sleep(Duration::from_millis(20)).await;
        }
        self.restart_exited();
        self.state().faulty.extend(brokers);
        self.note_disturbance();
    }

    fn release(&self, brokers: &[u32]) {
        let mut state = self.state();
        state.faulty.retain(|id| !brokers.contains(id));
        state.healed_at = Some(Instant::now());
    }

    fn restart_exited(&self) {
        for broker in self.cluster.ids() {
            if self.cluster.is_running(broker)
                && let Err(exit) = self.cluster.check_alive(broker)
            {
                let mut state = self.state();
                if !state.failed_disks.contains(&broker) {
                    let log = self.cluster.log(broker);
                    let reason = log.lines().last().unwrap_or_default();
                    state
                        .unexpected_exit
                        .get_or_insert(format!("broker {broker}: {exit}: {reason}"));
                }
                state.is_recovering = true;
                self.cluster.restart(broker);
            }
        }
    }

    /// Injects or heals a fault.
    fn set(&self, broker: u32, fault: Fault, is_on: bool) {
        let cluster = &self.cluster;
        let machine = cluster.place(broker).machine();
        let delay = |ms| Duration::from_millis(if is_on { ms } else { 0 });
        let dropping = |bytes| Link {
            drops_from_bytes: is_on.then_some(bytes),
            ..Link::default()
        };
        let others = cluster.others(broker);

        match fault {
            Fault::Kill if is_on => cluster.kill9(broker),
            Fault::PowerLoss | Fault::Blackout if is_on => {
                simulation::send(&Command::LosePower(machine));
                cluster.kill9(broker);
            }
            Fault::Kill | Fault::PowerLoss | Fault::Blackout => cluster.start_broker(broker),
            Fault::Pause if is_on => cluster.sigstop(broker),
            Fault::Pause => cluster.sigcont(broker),
            Fault::CutOff => self.set_links(broker, &others, dropping(0)),
            Fault::CutLink => {
                let next = others.iter().find(|id| **id > broker).or(others.first());
                self.set_links(broker, next.copied().as_slice(), dropping(0));
            }
            Fault::DropLargePackets => {
                self.set_links(broker, &others, dropping(SMALL_PACKET_BYTES + 1))
            }
            Fault::SlowLinks { ms } => {
                let slow = Link {
                    delay: delay(ms),
                    ..Link::default()
                };
                self.set_links(broker, &others, slow);
            }
            Fault::SlowDisk { ms } => simulation::disk(machine, DiskCommand::SyncDelay(delay(ms))),
            Fault::FullDisk { free_bytes } => {
                self.state().failed_disks.insert(broker);
                simulation::disk(machine, DiskCommand::FreeBytes(is_on.then_some(free_bytes)));
            }
            Fault::IoErrors { failure, restarts } => {
                self.state().failed_disks.insert(broker);
                simulation::disk(machine, DiskCommand::Fail(is_on.then_some(failure)));
                if is_on && restarts {
                    cluster.restart(broker);
                }
            }
            Fault::ClockJump { ms } => {
                let largest = self.largest_clock_jump_ms().max(ms.abs());
                self.state().largest_clock_jump_ms = largest;
                simulation::send(&Command::ClockOffset(machine, if is_on { ms } else { 0 }));
            }
            Fault::KillDiscovery => {
                cluster.kill_discovery();
                if !is_on {
                    cluster.start_discovery();
                }
            }
        }
    }

    fn set_links(&self, broker: u32, peers: &[u32], link: Link) {
        let machine = self.cluster.place(broker).machine();
        for peer in peers.iter().map(|id| self.cluster.place(*id).machine()) {
            simulation::send(&Command::Link(machine, peer, link));
            simulation::send(&Command::Link(peer, machine, link));
        }
    }
}
