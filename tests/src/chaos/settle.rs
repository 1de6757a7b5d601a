//! The end of a run: faults are healed, the cluster settles, everything is read from every replica.

use super::world::{EXTERNAL, GROUP, ORDERS, WHOLE_DEADLINE, WORKERS, World};
use crate::cluster::await_condition::{scaled, within};
use crate::cluster::ids_of;
use crate::cluster::topic::Topic;
use crate::history::check::{Rule, Violation};
use crate::history::{Ending, History, Ms, PartitionEnding, Place, TopicEnding};
use anyhow::{Context, bail};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a consumer group may take to consume all remaining records after the publishers have
/// stopped.
const DRAIN_DEADLINE: Duration = Duration::from_secs(60);

/// How a run ended.
pub(super) struct Settled {
    pub(super) history: History,
    pub(super) notes: Vec<String>,
    pub(super) ending: Ending,
    /// The time from healing all faults until the cluster was healthy and all clients were served.
    pub(super) recovered_ms: Option<Ms>,
}

/// Heals all faults, waits until the cluster recovers, stops the workload and reads all data. A
/// step that times out is recorded as a violation in the history.
pub(super) async fn settle(mut world: World, outcome: anyhow::Result<()>) -> (Settled, World) {
    if let Err(error) = outcome {
        world.violate(Rule::Recovers, format!("during the schedule: {error:#}"));
    }
    let began = world.stage.clock.now();
    heal(&world).await;
    let recovered = recover(&world).await;
    let recovered_ms = recovered.is_ok().then(|| world.stage.clock.now() - began);
    let mut ending = Ending::default();
    let mut history = History::default();
    std::mem::take(&mut world.writers)
        .finish(&mut history)
        .await;
    if let Err(error) = recovered {
        world.violate(
            Rule::Recovers,
            format!("after all faults were healed: {error:#}"),
        );
    } else if let Err(error) = read_all(&world, &mut ending).await {
        world.violate(Rule::Recovers, format!("in the end: {error:#}"));
    }
    std::mem::take(&mut world.readers)
        .finish(&mut history)
        .await;
    check_alarms(&world).await;
    claims_in_logs(&world, &mut history);
    let (own, notes) = world.take_own();
    history.merge(own);
    (
        Settled {
            history,
            notes,
            ending,
            recovered_ms,
        },
        world,
    )
}

pub(super) async fn heal(world: &World) {
    world.fault("heal everything", None);
    let cluster = &world.cluster;
    cluster.proxies().heal();
    if world.shape.volume_mib.is_some() {
        for id in cluster.ids() {
            // Ignore errors, which only mean that the volume was not frozen or not filled.
            let _ = cluster.volume(id, |volume| volume.thaw());
            let _ = cluster.volume(id, |volume| volume.clear());
        }
    }
    for id in cluster.ids() {
        if world.shape.partial_faults {
            cluster.restore_syncs(id);
        }
        if cluster.is_running(id) {
            cluster.sigcont(id);
        } else {
            cluster.set_environment(id, &[]);
            cluster.start_broker(id);
        }
    }
    if !cluster.discovery_runs() {
        cluster.start_discovery();
    }
}

async fn recover(world: &World) -> anyhow::Result<()> {
    for id in world.cluster.ids() {
        if let Err(error) = world.cluster.check_alive(id) {
            world.violate(Rule::ProcessesLive, format!("broker {id}: {error:#}"));
            world.cluster.restart(id);
        }
    }
    world.whole().await?;
    world.progress().await?;
    world.whole().await
}

async fn read_all(world: &World, ending: &mut Ending) -> anyhow::Result<()> {
    world.whole().await?;
    for group in [GROUP, WORKERS.as_str()] {
        drained(world, group, ending).await?;
    }
    let deadline = scaled(WHOLE_DEADLINE);
    ending.topics = within("all brokers list the same topics", deadline, async || {
        topics(world).await
    })
    .await?;
    let names: Vec<String> = ending
        .topics
        .keys()
        .filter(|name| !name.starts_with("admin") && *name != EXTERNAL)
        .cloned()
        .collect();
    for name in names {
        let what = format!("all replicas of {name} are complete");
        let read = within(&what, deadline, async || partitions(world, &name).await).await?;
        if let Some(topic) = ending.topics.get_mut(&name) {
            topic.partitions = read;
        }
    }
    Ok(())
}

/// Waits until a group has consumed all records, and records its committed offsets.
async fn drained(world: &World, name: &str, ending: &mut Ending) -> anyhow::Result<()> {
    if world.shape.workers.1 == 0 {
        return Ok(());
    }
    within(
        &format!("group {name} has finished everything"),
        scaled(DRAIN_DEADLINE),
        async || {
            ending.positions.retain(|(other, _), _| other != name);
            for partition in 0..world.shape.partitions {
                let place = Place::of(ORDERS, partition);
                let leader = world.leader(&place).await?;
                let seen = world
                    .get_json(leader, &format!("/admin/topics/{ORDERS}"))
                    .await?;
                let log_end = seen["partitions"][usize::try_from(partition)?]["log_end"].as_i64();
                let group = world.get_json(leader, &format!("/groups/{name}")).await?;
                let standings = group["partitions"].as_array().context("no partitions")?;
                let standing = standings
                    .iter()
                    .find(|one| one["topic"] == ORDERS && one["partition"] == partition);
                let committed = standing.and_then(|one| one["committed"].as_i64());
                match (committed, log_end) {
                    (Some(committed), Some(log_end)) if committed + 1 == log_end => {
                        ending.positions.insert((name.to_owned(), place), committed);
                    }
                    _ => bail!(
                        "{place}: finished {committed:?} of a log that ends at {log_end:?}; {group}"
                    ),
                }
            }
            Ok(())
        },
    )
    .await
}

async fn topics(world: &World) -> anyhow::Result<BTreeMap<String, TopicEnding>> {
    let mut first: Option<BTreeMap<String, TopicEnding>> = None;
    for id in world.cluster.ids() {
        let seen = world.get_json(id, "/admin/topics").await?;
        let mut found = BTreeMap::new();
        for topic in seen["topics"].as_array().context("no topics")? {
            let name = topic["name"].as_str().context("no name")?.to_owned();
            let mark = topic["config"]["owner"]["mark"].as_u64();
            let replicas = ids_of(&topic["replicas"]).into_iter().collect();
            found.insert(
                name,
                TopicEnding {
                    mark,
                    replicas,
                    ..TopicEnding::default()
                },
            );
        }
        let same = |one: &BTreeMap<String, TopicEnding>| {
            one.len() == found.len()
                && one
                    .iter()
                    .zip(&found)
                    .all(|((name, one), (other_name, other))| {
                        name == other_name
                            && one.mark == other.mark
                            && one.replicas == other.replicas
                    })
        };
        match &first {
            Some(one) if !same(one) => bail!("broker {id} lists {:?}", found.keys()),
            Some(_) => {}
            None => first = Some(found),
        }
    }
    first.context("no brokers")
}

/// Reads every replica of every partition of a topic. Fails unless all records are committed and
/// all replicas are in sync.
async fn partitions(world: &World, name: &str) -> anyhow::Result<BTreeMap<u32, PartitionEnding>> {
    let topic = Topic::named(&world.cluster, name);
    let any = *world.cluster.ids().first().context("no brokers")?;
    let described = world
        .get_json(any, &format!("/admin/topics/{name}"))
        .await?;
    let mut read = BTreeMap::new();
    for partition in described["partitions"]
        .as_array()
        .context("no partitions")?
    {
        let id = u32::try_from(partition["id"].as_u64().context("no id")?)?;
        let leader = u32::try_from(partition["leader"].as_u64().context("no leader")?)?;
        let replicas = ids_of(&partition["replicas"]);
        let isr = ids_of(&partition["isr"]);
        if replicas != isr {
            bail!("{partition}");
        }
        let seen: Value = world
            .get_json(leader, &format!("/admin/topics/{name}"))
            .await?;
        let log_end = seen["partitions"][usize::try_from(id)?]["log_end"]
            .as_u64()
            .context("no log_end")?;
        let mut end = PartitionEnding::default();
        for replica in replicas {
            let (log, high_watermark) = topic.local_partition(replica, id, 0).await?;
            if high_watermark != log_end {
                bail!("broker {replica} has committed {high_watermark} of {log_end}");
            }
            end.logs.insert(replica, log);
        }
        read.insert(id, end);
    }
    Ok(read)
}

/// Records a violation for each broker whose `pubsub_alarms_total` metric is not zero, and for each
/// panic of a broker.
async fn check_alarms(world: &World) {
    for id in world.running() {
        let url = format!("{}/metrics", world.cluster.url(id));
        if let Ok(answer) = world.http.get(&url).await {
            for line in answer
                .text()
                .lines()
                .filter(|line| line.starts_with("pubsub_alarms_total"))
            {
                if !line.ends_with(" 0") {
                    world.violate(Rule::NoAlarm, format!("broker {id}: {line}"));
                }
            }
        }
        for line in world
            .cluster
            .whole_log(id)
            .lines()
            .filter(|line| line.contains("panicked at"))
        {
            world.violate(Rule::NoAlarm, format!("broker {id}: {line}"));
        }
    }
}

/// Searches the brokers' logs for the epochs in which each broker became controller, and adds them
/// to the history. The tasks that poll the brokers record these epochs too, but can miss an epoch
/// that was short.
fn claims_in_logs(world: &World, history: &mut History) {
    for id in world.cluster.ids() {
        let log = world.cluster.whole_log(id);
        for line in log
            .lines()
            .filter(|line| line.contains("this broker is now the controller"))
        {
            match line.rsplit(' ').next().and_then(|epoch| epoch.parse().ok()) {
                Some(epoch) => drop(history.claims.insert((epoch, id))),
                None => history.noticed.push(Violation::of(
                    Rule::OneController,
                    format!("no epoch in {line:?}"),
                )),
            }
        }
    }
}
