//! `pubsub cluster recover`: recovers a cluster from the surviving brokers after most voters have
//! lost their volumes.

use super::{RETRY_DEADLINE, once};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use clap::Args;
use futures::future::join_all;
use pubsub_client::Client;
use pubsub_client::transport::Request;
use pubsub_core::ids::BrokerId;
use pubsub_core::recovery::VolumeReport;
use pubsub_core::wire::admin::{ControllerDescription, Remains, RemainsOfPartition};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const EXAMPLES: &str = "\
Examples:
  pubsub cluster recover --brokers http://a:8080,http://b:8080
  pubsub cluster recover --brokers http://a:8080,http://b:8080 --lost 2 --lost 3

Voters are the brokers that vote on changes to the cluster's metadata. A cluster works only while a majority
of its voters is available. Use this command when so many voters have permanently lost their volumes that no
majority is left. The command picks the surviving broker that has the newest metadata, and makes that broker
the only voter.

Without --lost, the command changes nothing and only reports which data would be missing after a recovery.
Records that were stored only on the lost volumes are LOST.

After the recovery, start the lost brokers with empty volumes. These brokers then copy their partitions from
the other brokers and become voters again.";

/// How long to keep trying to elect leaders for partitions without an in-sync replica. The wait is
/// needed because some candidate brokers must first register with the recovered cluster.
const LEADERS_WITHIN: Duration = Duration::from_secs(60);
/// Interval between checks of the partitions that lack a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `pubsub cluster recover`.
#[derive(Debug, Args)]
pub(crate) struct FoundAnewArgs {
    /// Id of a voter whose volume is permanently lost; repeat the option for each such voter
    #[arg(long = "lost", value_name = "ID")]
    lost: Vec<u32>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// A broker that still has the cluster's metadata.
#[derive(Deserialize)]
struct Survivor {
    #[serde(skip)]
    address: String,
    #[serde(flatten)]
    has: Remains,
    /// Brokers up to version 0.4.0 do not report this.
    volume: Option<VolumeReport>,
}

impl Survivor {
    /// Returns whether `other` stays in its ISRs if the cluster is recovered from this broker.
    fn trusts(&self, other: &Self) -> bool {
        let volumes = self.volume.as_ref().zip(other.volume.as_ref());
        volumes.is_none_or(|(own, its)| own.trusts(other.has.broker_id, its.process))
    }

    /// Returns whether broker `id` has not registered since `earlier` was reported.
    fn has_same_process(&self, earlier: &Self, id: BrokerId) -> bool {
        let volumes = self.volume.as_ref().zip(earlier.volume.as_ref());
        volumes.is_some_and(|(now, then)| now.registered.get(&id) == then.registered.get(&id))
    }
}

/// The recovery plan: which surviving broker becomes the only voter, and which data will be
/// missing.
#[derive(Debug, PartialEq, Serialize)]
struct Plan {
    /// The broker that becomes the only voter.
    broker: BrokerId,
    address: String,
    /// The voters that did not respond, or that run on a new volume or an old copy.
    lost: Vec<BrokerId>,
    /// Partitions without a surviving in-sync replica.
    incomplete: Vec<Incomplete>,
    /// Whether the recovery was performed.
    founded: bool,
}

#[derive(Debug, PartialEq, Serialize)]
struct Incomplete {
    topic: String,
    partition: u32,
    /// The broker with the longest replica, if any. `log_end` is the end of that replica.
    best: Option<BrokerId>,
    log_end: Option<u64>,
}

/// Reports which brokers and data have survived. Performs the recovery only if the user has listed
/// the lost voters with `--lost`.
pub(super) async fn run(args: FoundAnewArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let survivors = survivors(&client).await?;
    let mut plan = plan(&survivors)?;
    if args.lost.is_empty() {
        args.output.print(&plan, shown);
        return Ok(());
    }
    let lost: BTreeSet<_> = args.lost.into_iter().map(BrokerId).collect();
    let heir = client
        .only(&plan.address)
        .map_err(|error| Failure::local(error.to_string()))?;
    heir.admin().recover(plan.broker, lost).await?;
    plan.founded = true;
    plan.incomplete = give_leaders(&heir, &survivors, plan.incomplete).await?;
    args.output.print(&plan, shown);
    Ok(())
}

async fn survivors(client: &Client) -> Result<Vec<Survivor>, Failure> {
    let mut asked: BTreeSet<String> = client.transport().brokers().into_iter().collect();
    let mut found = ask(client, &asked).await?;
    let known = found
        .iter()
        .flat_map(|survivor| survivor.has.addresses.iter().cloned());
    let others: BTreeSet<_> = known
        .filter(|address| asked.insert(address.clone()))
        .collect();
    found.extend(ask(client, &others).await?);
    // One broker may have been queried at two addresses.
    let mut seen = BTreeSet::new();
    found.retain(|survivor| seen.insert(survivor.has.broker_id));
    Ok(found)
}

async fn ask(client: &Client, addresses: &BTreeSet<String>) -> Result<Vec<Survivor>, Failure> {
    let answers = join_all(addresses.iter().map(|address| survivor(client, address))).await;
    answers.into_iter().filter_map(Result::transpose).collect()
}

/// Returns the metadata and replica state that a broker still has. Returns `None` if the broker
/// does not respond, or if it has a new, empty volume.
async fn survivor(client: &Client, address: &str) -> Result<Option<Survivor>, Failure> {
    let Ok(only) = client.transport().only(address) else {
        return Ok(None);
    };
    let Ok(controller) = only
        .json::<ControllerDescription>(once("/admin/leader"))
        .await
    else {
        return Ok(None);
    };
    if let Some(leader) = controller.leader_id {
        let text =
            format!("broker {leader} is controller: the cluster works and needs no recovery");
        return Err(
            Failure::local(text).hint("`pubsub cluster status` shows which brokers are down")
        );
    }
    let found = only
        .json(once(&state_path(controller.broker_id)))
        .await
        .ok();
    Ok(found.map(|found| Survivor {
        address: address.to_owned(),
        ..found
    }))
}

/// Returns the route's older name, because brokers of every release support it.
fn state_path(broker: BrokerId) -> String {
    format!("/admin/brokers/{broker}/found-anew")
}

/// Chooses the survivor with the newest metadata.
fn choose_heir(survivors: &[Survivor]) -> Result<&Survivor, Failure> {
    let newest = |survivor: &&Survivor| {
        (
            survivor.has.controller_epoch,
            survivor.has.version,
            survivor.has.broker_id,
        )
    };
    survivors.iter().max_by_key(newest).ok_or_else(|| {
        Failure::unreached("no responding broker has the cluster's metadata")
            .hint("start the brokers that kept their volumes, and name them with --brokers")
    })
}

/// Finds the partitions that will have no in-sync replica after the recovery.
fn plan(survivors: &[Survivor]) -> Result<Plan, Failure> {
    let heir = choose_heir(survivors)?;
    let left: BTreeSet<_> = survivors
        .iter()
        .filter(|survivor| heir.trusts(survivor))
        .map(|survivor| survivor.has.broker_id)
        .collect();
    let incomplete = heir.has.partitions.iter().enumerate();
    let incomplete =
        incomplete.filter(|(_, partition)| !partition.isr.iter().any(|id| left.contains(id)));
    let incomplete = incomplete.map(|(index, partition)| {
        let best = longest(survivors, heir, index, partition);
        Incomplete {
            topic: partition.topic.clone(),
            partition: partition.partition,
            best: best.map(|(_, id)| id),
            log_end: best.map(|(end, _)| end),
        }
    });
    Ok(Plan {
        broker: heir.has.broker_id,
        address: heir.address.clone(),
        lost: heir
            .has
            .voters
            .iter()
            .filter(|id| !left.contains(id))
            .copied()
            .collect(),
        incomplete: incomplete.collect(),
        founded: false,
    })
}

/// Returns the log end of a partition's longest replica, and the broker that holds that replica.
/// `index` is the partition's likely position in each survivor's partition list. That position is
/// checked first, to avoid searching the list.
fn longest(
    survivors: &[Survivor],
    heir: &Survivor,
    index: usize,
    of: &RemainsOfPartition,
) -> Option<(u64, BrokerId)> {
    let same =
        |known: &&RemainsOfPartition| (&known.topic, known.partition) == (&of.topic, of.partition);
    let assignment = heir
        .volume
        .as_ref()
        .and_then(|it| it.assignments.get(index));
    let copies = survivors.iter().filter_map(|survivor| {
        // An old copy may hold a replica that has moved since, or another topic with this name.
        if let Some(((partition, replicas), volume)) = assignment.zip(survivor.volume.as_ref()) {
            let id = survivor.has.broker_id;
            return replicas
                .contains(&id)
                .then_some((volume.log_end(*partition)?, id));
        }

        let known = &survivor.has.partitions;
        let found = known
            .get(index)
            .filter(same)
            .or_else(|| known.iter().find(same))?;
        Some((found.log_end?, survivor.has.broker_id))
    });
    copies.max()
}

/// For each partition that lost its in-sync replicas, elects the broker with the longest replica.
/// Returns the partitions that still have no leader.
async fn give_leaders(
    heir: &Client,
    survivors: &[Survivor],
    mut open: Vec<Incomplete>,
) -> Result<Vec<Incomplete>, Failure> {
    let until = Instant::now() + LEADERS_WITHIN;
    let before = choose_heir(survivors)?;
    loop {
        // At first, the metadata still names the lost processes as live leaders.
        let request = Request::get(state_path(before.has.broker_id));
        let now: Survivor = heir.transport().json(request).await?;
        let is_lost = |id| {
            let is_intact = |it: &Survivor| it.has.broker_id == id && before.trusts(it);
            now.has_same_process(before, id) && !survivors.iter().any(is_intact)
        };

        let topics = heir.admin().topics(true).await?.topics;
        open.retain(|wanted| {
            let topic = topics.iter().find(|topic| topic.name == wanted.topic);
            topic.is_some_and(|topic| {
                let partition = topic
                    .partitions
                    .iter()
                    .find(|partition| partition.id == wanted.partition);
                let leader = partition.and_then(|partition| partition.leader);
                leader
                    .is_none_or(|leader| is_lost(leader) || !topic.alive_brokers.contains(&leader))
            })
        });
        if open.is_empty() || Instant::now() >= until {
            return Ok(open);
        }
        for partition in &open {
            // Ignore a failure. The request is rejected until a broker that has a replica of the
            // partition has rejoined the cluster. The loop retries it, and any partition that still
            // has no leader at the deadline is reported.
            let _ = heir
                .admin()
                .elect(
                    &partition.topic,
                    Some(partition.partition),
                    partition.best,
                    true,
                )
                .await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn shown(plan: &Plan) -> String {
    let mut rows = table(&["topic", "partition", "longest replica", "log end"]);
    for partition in &plan.incomplete {
        let best = partition
            .best
            .map_or("none".to_owned(), |id| format!("broker {id}"));
        let end = partition
            .log_end
            .map_or("-".to_owned(), |end| end.to_string());
        rows.add_row([
            partition.topic.clone(),
            partition.partition.to_string(),
            best,
            end,
        ]);
    }
    let broker = plan.broker;
    let address = &plan.address;
    if plan.founded {
        let begun = format!(
            "broker {broker} ({address}) is controller now. Next, start the brokers that lost their data, \
                 each with an empty volume"
        );
        return match plan.incomplete.len() {
            0 => begun,
            count => format!(
                "{begun}\n\n{count} partition(s) have no leader yet. Once the brokers that hold their replicas are running, run:\n  \
                 pubsub topic elect TOPIC --unclean --yes-lose-records\n\n{rows}"
            ),
        };
    }
    let lost: String = plan.lost.iter().map(|id| format!(" --lost {id}")).collect();
    let missing = match plan.incomplete.len() {
        0 => "According to that broker's metadata, every partition still has an in-sync replica."
            .to_owned(),
        count => format!(
            "According to that broker's metadata, {count} partition(s) have lost all of their in-sync replicas:\n\n{rows}"
        ),
    };
    let next = match plan.lost.is_empty() {
        true => "All voters (the brokers that elect the controller) are reachable, so an election may be in progress. \
            If there is still no controller in a minute, check whether any voters were started from an old copy \
            of their volume. Then run this command again with --lost ID for each of those voters."
            .to_owned(),
        false => format!("If the lost volumes cannot be restored, run:\n  pubsub cluster recover{lost} --brokers {address}"),
    };
    format!(
        "Broker {broker} ({address}) has the newest metadata and would become the controller. {missing}\n\nNothing was \
         changed. {next}"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::ControllerEpoch;

    fn survivor(id: u32, version: u64, copies: [Option<u64>; 3]) -> Survivor {
        let isrs = [vec![1, 3], vec![3, 4], vec![4, 5]];
        let partitions =
            copies
                .into_iter()
                .zip(isrs)
                .zip(0..)
                .map(|((log_end, isr), partition)| {
                    let isr = isr.into_iter().map(BrokerId).collect();
                    RemainsOfPartition {
                        topic: "a".to_owned(),
                        partition,
                        isr,
                        log_end,
                    }
                });
        let has = Remains {
            broker_id: BrokerId(id),
            controller_epoch: ControllerEpoch(2),
            version,
            voters: [1, 2, 3, 4, 5].map(BrokerId).into(),
            addresses: vec![],
            partitions: partitions.collect(),
        };
        Survivor {
            address: format!("http://b{id}"),
            volume: None,
            has,
        }
    }

    #[test]
    fn the_newest_metadata_goes_on_and_what_nobody_had_in_sync_is_named() {
        let left = [
            survivor(1, 8, [Some(9), Some(7), None]),
            survivor(2, 9, [None, Some(5), None]),
        ];
        let plan = plan(&left).unwrap();
        assert_eq!(
            (plan.broker, plan.lost),
            (BrokerId(2), [3, 4, 5].map(BrokerId).into())
        );
        let found: Vec<_> = plan
            .incomplete
            .iter()
            .map(|found| (found.partition, found.best, found.log_end))
            .collect();
        assert_eq!(found, [(1, Some(BrokerId(1)), Some(7)), (2, None, None)]);
        assert!(super::plan(&[]).is_err());
    }
}
