//! `pubsub cluster rebalance` and `pubsub cluster forget`.

use super::RETRY_DEADLINE;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, list, or_dash, table};
use crate::signals::say;
use clap::Args;
use pubsub_client::admin::Admin;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::rebalance::RebalancePlan;
use std::time::Duration;

/// Interval between requests for the progress of a rebalance.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of moves that the table lists.
const MOVES_SHOWN_MAX: usize = 50;

/// Arguments of `pubsub cluster rebalance`.
#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// Show the plan, or the progress of the running rebalance, and change nothing
    #[arg(long, conflicts_with_all = ["wait", "cancel"])]
    dry_run: bool,
    /// Wait until the rebalance has finished
    #[arg(long)]
    wait: bool,
    /// Stop the running rebalance; the moves in flight still finish
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub cluster forget`.
#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// The broker's id
    id: u32,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Shows, starts or cancels a rebalance. With `--wait`, waits until it has finished.
pub(super) async fn run(args: RebalanceArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let mut plan = match (args.dry_run, args.cancel) {
        (true, _) => admin.rebalance_plan().await?,
        (_, true) => admin.cancel_rebalance().await?,
        _ => admin.rebalance().await?,
    };
    if args.wait {
        plan = until_finished(&admin, plan).await?;
    }
    args.output.print(&plan, described);
    Ok(())
}

pub(super) async fn forget(args: ForgetArgs) -> Result<(), Failure> {
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let id = BrokerId(args.id);
    let was_known = admin
        .brokers()
        .await?
        .brokers
        .iter()
        .any(|broker| broker.broker_id == id);
    let forgotten = admin.forget_broker(id).await?;
    args.output.print(&forgotten, |_| match was_known {
        true => format!("the cluster no longer knows broker {id}"),
        false => format!("the cluster has no broker {id}; nothing was changed"),
    });
    Ok(())
}

async fn until_finished(admin: &Admin, mut plan: RebalancePlan) -> Result<RebalancePlan, Failure> {
    let mut said = String::new();
    while plan.running {
        let progress = state(&plan);
        if progress != said {
            say(&progress);
            said = progress;
        }
        tokio::time::sleep(POLL_EVERY).await;
        plan = admin.rebalance_plan().await?;
    }
    if plan.cancelled {
        Err(Failure::local("the rebalance was cancelled"))
    } else {
        Ok(plan)
    }
}

fn state(plan: &RebalancePlan) -> String {
    let left = plan.moves_left;
    let in_flight = plan.moves_in_flight;
    let state = match (plan.running, left) {
        (true, _) => format!("a rebalance is running: {left} move(s) left, {in_flight} in flight"),
        (false, 0) => "no rebalance is running, and none is needed".to_owned(),
        (false, _) => format!("no rebalance is running; one would make {left} move(s)"),
    };
    match &plan.waiting_for {
        Some(reason) if plan.running => format!("{state}; it waits because {reason}"),
        Some(reason) => format!("{state}; it would wait because {reason}"),
        None => state,
    }
}

fn described(plan: &RebalancePlan) -> String {
    let change = |now: String, planned: String| {
        if now == planned {
            now
        } else {
            format!("{now} -> {planned}")
        }
    };
    let mut brokers = table(&["broker", "zone", "replicas", "leaders", "MiB"]);
    for share in &plan.brokers {
        brokers.add_row([
            share.broker_id.to_string(),
            or_dash(share.zone.as_ref()),
            change(
                share.replicas.to_string(),
                share.planned_replicas.to_string(),
            ),
            change(share.leaders.to_string(), share.planned_leaders.to_string()),
            change(
                (share.bytes >> 20).to_string(),
                (share.planned_bytes >> 20).to_string(),
            ),
        ]);
    }
    let mut parts = vec![state(plan), brokers.to_string()];
    if !plan.moves.is_empty() {
        let mut moves = table(&["topic", "partition", "from", "to", "MiB"]);
        for planned in plan.moves.iter().take(MOVES_SHOWN_MAX) {
            let from = list(&planned.from);
            let to = list(&planned.to);
            let size = (planned.bytes >> 20).to_string();
            moves.add_row([
                planned.topic.clone(),
                planned.partition.to_string(),
                from,
                to,
                size,
            ]);
        }
        parts.push(moves.to_string());
    }
    if plan.moves_left > MOVES_SHOWN_MAX {
        parts.push(format!(
            "and {} more move(s)",
            plan.moves_left - MOVES_SHOWN_MAX
        ));
    }
    if plan.pinned > 0 {
        parts.push(format!(
            "{} partition(s) were placed manually and are not moved, in {}; `pubsub topic unpin` releases them",
            plan.pinned,
            list(&plan.pinned_topics)
        ));
    }
    parts.join("\n\n")
}
