//! The fault matrix, which tests every combination of a partial fault, the role of the faulty
//! broker, and a cluster size of three or five brokers. Each combination is called a cell.
//!
//! A chaos schedule is checked after its faults have ended, whereas a cell checks the cluster while
//! the fault is still active. The cluster must keep serving, clients must fail over, and the
//! cluster must report the faulty broker and the cause.

mod alerts;
mod checks;
mod faults;
pub mod programs;
pub mod soak;

use super::report::Run;
use super::world::{GROUP, ORDERS, Shape, World, orders};
use super::{judge, settle, shuffle, trial};
use crate::cluster::ids_of;
use crate::history::Span;
use crate::history::check::Rule;
use crate::sim::rng::Rng;
use alerts::Alerts;
use anyhow::Context;
use faults::{Fault, Injection};
use programs::{Clients, Programs};
use std::path::Path;
use std::time::{Duration, Instant};

/// The maximum time from the start of a fault until the cluster serves requests again.
const RECOVERY: Duration = Duration::from_secs(15);

/// One test case of the fault matrix: a fault, the role of the faulty broker, and the size of the
/// cluster.
#[derive(Clone, Copy, Debug)]
pub struct Cell {
    fault: Fault,
    role: Role,
    brokers: u32,
}

/// The role of the faulty broker. In a cluster of three brokers, the controller and the coordinator
/// are also followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
    Controller,
    Coordinator,
}

impl Cell {
    /// Returns all cells, in an order that depends on the seed.
    pub fn all(seed: u64) -> Vec<Self> {
        let mut cells = Vec::new();
        for fault in Fault::ALL {
            for role in [
                Role::Leader,
                Role::Follower,
                Role::Controller,
                Role::Coordinator,
            ] {
                cells.extend([3, 5].map(|brokers| Self {
                    fault,
                    role,
                    brokers,
                }));
            }
        }

        shuffle(&mut cells, &mut Rng::new(seed));
        cells
    }

    /// Returns a name such as `disk-hung.leader.3`.
    pub fn name(&self) -> String {
        format!("{}.{:?}.{}", self.fault.name(), self.role, self.brokers).to_lowercase()
    }

    /// Runs the cell on its own cluster. If it fails, its data and logs are copied into `keep`.
    ///
    /// # Errors
    /// Fails if the cluster or a client does not start.
    pub async fn run(&self, seed: u64, clients: &Clients, keep: &Path) -> anyhow::Result<Run> {
        let started = Instant::now();
        let name = self.name();
        let volume_mib = (self.fault == Fault::DiskFull).then_some(128);
        if volume_mib.is_some()
            && let Err(error) = trial()
        {
            return Ok(Run::skipped(
                &name,
                seed,
                format!("it needs to mount a file system: {error:#}"),
            ));
        }

        let world = World::start(
            Shape {
                brokers: self.brokers,
                volume_mib,
                ..shape()
            },
            seed,
        )
        .await?;
        let alerts = Alerts::prepare(&world).await?;
        let roles = Roles::of(&world).await?;
        let programs =
            Programs::start(&world, clients, roles.leader, roles.broker(self.role)).await?;

        // Determine the brokers' roles again. On a busy machine, starting the clients can overload
        // the brokers and cause an election, which changes the roles.
        world.whole().await?;
        let roles = Roles::of(&world).await?;
        world.note(format!("{roles:?}"));
        let injection = Injection::plan(&world, self.fault, self.role, &roles);

        world.fault(format!("{injection:?}"), Some(&name));
        let began = world.stage.clock.now();
        let outcome = tokio::select! {
            biased;
            Err(error) = injection.hold(&world) => Err(error),
            () = observe(&world, &injection, roles.leader, &programs, &alerts) => Ok(()),
        };
        let lasted: Span = world.stage.clock.since(began);

        settle::heal(&world).await;
        if let Err(error) = programs.finish().await {
            world.violate(Rule::AcknowledgedIsKept, format!("{error:#}"));
        }

        let (mut settled, world) = settle::settle(world, outcome).await;
        let stuck = checks::stuck_clients(&settled.history, lasted);
        settled.history.noticed.extend(stuck);

        let repeat = format!("make fault-matrix CELLS={name} SEED={seed}");
        judge(
            Run::of(&name, seed, &settled.history),
            &settled,
            &world,
            started,
            keep,
            &repeat,
        )
    }
}

/// Returns the cluster and workload settings for the fault matrix. The load is light, so that any
/// pause in service is caused by the cluster and not by an overloaded machine.
fn shape() -> Shape {
    Shape {
        pairs: false,
        workers: (3, 2, 1),
        partial_faults: true,
        ..Shape::default()
    }
}

/// Runs the checks that must pass while the fault is active.
async fn observe(
    world: &World,
    injection: &Injection,
    leader: u32,
    programs: &Programs,
    alerts: &Alerts,
) {
    let (serves, all_serve, is_named, follow, ()) = tokio::join!(
        checks::serves(world, injection, leader),
        checks::ready_brokers_serve(world, injection),
        checks::is_named(world, injection, alerts),
        programs.follow(world),
        world.lasts(RECOVERY + checks::WORKLOAD_TIMEOUT),
    );

    for (rule, result) in [
        (Rule::ServesDuringFault, serves),
        (Rule::ServesDuringFault, all_serve),
        (Rule::FaultIsNamed, is_named),
        (Rule::ClientsFollow, follow),
    ] {
        if let Err(error) = result {
            world.violate(rule, format!("{error:#}"));
        }
    }
}

#[derive(Debug)]
struct Roles {
    leader: u32,
    follower: u32,
    controller: u32,
    coordinator: u32,
}

impl Roles {
    async fn of(world: &World) -> anyhow::Result<Self> {
        let leader = world.leader(&orders()).await?;
        let controller = world.controller().await?;
        let coordinator = world.coordinator(GROUP).await?;

        let topic = world
            .get_json(leader, &format!("/admin/topics/{ORDERS}"))
            .await?;
        let followers = ids_of(&topic["followers"]).into_iter();
        let follower = followers
            .min_by_key(|id| (*id == controller, *id == coordinator))
            .context("no follower")?;

        Ok(Self {
            leader,
            follower,
            controller,
            coordinator,
        })
    }

    fn broker(&self, role: Role) -> u32 {
        match role {
            Role::Leader => self.leader,
            Role::Follower => self.follower,
            Role::Controller => self.controller,
            Role::Coordinator => self.coordinator,
        }
    }
}
