//! Long runs in which all brokers are slow. No idempotent publish may fail, and the cluster must
//! settle on a controller.

use super::programs::{Clients, Programs};
use super::shape;
use crate::chaos::report::Run;
use crate::chaos::world::{World, orders};
use crate::chaos::{judge, settle};
use crate::cluster::leader_answer;
use crate::history::check::Rule;
use anyhow::{Context, ensure};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const BUSY_LOOPS: usize = 8;
const SYNC_DELAY: Duration = Duration::from_millis(300);
/// The maximum number of new controller epochs during a run. This includes the epochs of the one
/// election that the run forces by restarting the controller.
const EPOCHS_MAX: u64 = 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// What slows the brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Soak {
    /// Eight busy loops.
    BusyCpu,
    /// Every sync takes 300 ms.
    SlowSyncs,
}

impl Soak {
    /// Runs the soak test on its own cluster. If the test fails, the cluster's data and logs are
    /// copied into `keep`.
    ///
    /// # Errors
    /// Fails if the cluster or a client does not start.
    pub async fn run(
        self,
        duration: Duration,
        seed: u64,
        clients: &Clients,
        keep: &Path,
    ) -> anyhow::Result<Run> {
        let started = Instant::now();
        let world = World::start(shape(), seed).await?;
        let leader = world.leader(&orders()).await?;
        let programs = Programs::start(&world, clients, leader, leader).await?;

        let running = Arc::new(());
        let name = match self {
            Self::BusyCpu => {
                (0..BUSY_LOOPS).for_each(|_| spin_while_alive(&running));
                "soak-busy-cpu"
            }
            Self::SlowSyncs => {
                world
                    .cluster
                    .ids()
                    .into_iter()
                    .for_each(|id| world.cluster.slow_syncs(id, SYNC_DELAY));
                "soak-slow-syncs"
            }
        };
        world.fault(name, Some(name));

        let outcome = keeps_serving(&world, duration).await;
        if let Err(error) = programs.finish().await {
            world.violate(Rule::ServesDuringFault, format!("{error:#}"));
        }
        drop(running);

        let (settled, world) = settle::settle(world, outcome).await;
        judge(
            Run::of(name, seed, &settled.history),
            &settled,
            &world,
            started,
            keep,
            &format!("make {name} SEED={seed}"),
        )
    }
}

fn spin_while_alive(running: &Arc<()>) {
    let running = Arc::downgrade(running);
    std::thread::spawn(move || {
        while running.strong_count() > 0 {
            std::hint::spin_loop();
        }
    });
}

async fn keeps_serving(world: &World, duration: Duration) -> anyhow::Result<()> {
    let started = Instant::now();
    let first = controller_epoch(world).await?;

    // Restart the controller to force an election while the brokers are slow. Otherwise the
    // controller from before the slowdown could stay in office, and the test would not notice if
    // elections no longer succeeded.
    let controller = world.controller().await?;
    world.fault(format!("restart the controller, broker {controller}"), None);
    world.cluster.restart(controller);
    world.whole().await.context("after the restart")?;

    loop {
        world.lasts(CHECK_INTERVAL).await;
        world.progress().await?;

        let epochs = controller_epoch(world).await? - first;
        ensure!(
            epochs <= EPOCHS_MAX,
            "elections used {epochs} controller epochs in {:.0?}",
            started.elapsed()
        );
        if started.elapsed() >= duration {
            world.note(format!("elections used {epochs} controller epochs"));
            return Ok(());
        }
    }
}

async fn controller_epoch(world: &World) -> anyhow::Result<u64> {
    let controller = world.controller().await?;
    Ok(leader_answer(&world.http, &world.cluster.url(controller))
        .await?
        .1)
}
