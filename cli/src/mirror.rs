//! `pubsub mirror`: keeps a read-only copy of topics in a standby cluster, and switches over to it.

mod access;
mod cluster;
mod compare;
mod content;
mod copier;
mod delayed;
mod groups;
mod kafka;
mod late_writes;
mod losses;
mod plan;
mod promote;
mod retention;
mod schemas;
mod secret;
mod selection;
mod selectors;
mod source;
mod status;
mod takeover;
mod worker;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::signals::{say, stop_signal};
use clap::{Args, Subcommand};
use cluster::Cluster;
use plan::{Planner, Role};
use pubsub_core::limits::REPLICATION_FACTOR_MAX;
use pubsub_core::selector::Selector;
use selection::Selection;
use source::{Source, SourceArgs};
use std::time::Duration;
use worker::Worker;

const RUN_EXAMPLES: &str = "\
Examples:
  pubsub mirror run --source http://primary:8081 --brokers http://standby:8081 --topic 'orders.*'
  pubsub mirror run --source http://primary:8081 --topic orders --topic payments
  pubsub mirror run --source kafka://kafka:9092 --topic '*'

The target is the cluster that --brokers names. The command creates the topics there as read-only mirrors, and
copies records, committed offsets, work queues, delayed records, settings and dead-letter topics until it is
stopped. It needs an administrator's token for the target.";

const PROMOTE_EXAMPLES: &str = "\
Examples:
  pubsub mirror promote --source http://primary:8081 --brokers http://standby:8081
  pubsub mirror promote --force --brokers http://standby:8081

A planned promotion freezes the source's topics, copies the remainder, and makes the mirrors writable. It loses
nothing, and can be repeated if it is interrupted. Afterwards, restart the clients with the new address.
Apache Kafka cannot be frozen: stop its clients first, because what they write afterwards is not copied.";

const STATUS_EXAMPLES: &str = "\
Example:
  pubsub mirror status --brokers http://standby:8081

The command does not contact the source.
If a topic is missing or is not a mirror, the output of `pubsub mirror run` says why.";

const UNFREEZE_EXAMPLES: &str = "\
Example:
  pubsub mirror unfreeze --topic orders --brokers http://primary:8081

Use it only if the promotion did not finish. Otherwise both clusters accept writes, and the topic cannot become
a mirror without a fresh copy.";

/// The subcommands of `pubsub mirror`.
#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Keep a read-only copy of another cluster's topics, with the same offsets
    #[command(after_help = RUN_EXAMPLES)]
    Run(RunArgs),
    /// Switch over: make mirrors writable
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote(promote::PromoteArgs),
    /// Show how current each mirror is, and which topics are frozen, promoted or not mirrors
    #[command(after_help = STATUS_EXAMPLES)]
    Status(status::StatusArgs),
    /// Make a source's topics writable again after an abandoned promotion
    #[command(after_help = UNFREEZE_EXAMPLES)]
    Unfreeze(promote::UnfreezeArgs),
}

/// Arguments of `pubsub mirror run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// A topic to copy, or a pattern with *. Repeat the option for more. Dead-letter topics are included
    #[arg(long = "topic", value_name = "PATTERN", required = true)]
    topics: Vec<Selector>,
    /// Replication factor of the mirrors that are created, and of empty topics that become mirrors [default: the target's default]
    #[arg(long, visible_alias = "replication-factor", value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_FACTOR_MAX)))]
    rf: Option<u32>,
    /// How often to copy offsets, queues, delayed records and settings. Records are copied continuously
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = worker::duration)]
    snapshot_interval: Duration,
    /// Also copy all grants (access rules) and tenants, replacing those with the same names. Needs an administrator's token for the source
    #[arg(long)]
    grants: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(command: MirrorCommand) -> Result<(), Failure> {
    match command {
        MirrorCommand::Run(args) => mirror(args).await,
        MirrorCommand::Promote(args) => promote::run(args).await,
        MirrorCommand::Status(args) => status::run(args).await,
        MirrorCommand::Unfreeze(args) => promote::unfreeze(args).await,
    }
}

async fn mirror(args: RunArgs) -> Result<(), Failure> {
    let source = Source::new(&args.source)?;
    let target = Cluster::connect(&args.connection).await?;
    let planner = Planner::new(Role::Standby, Selection::new(args.topics), args.rf);
    let mut worker = Worker::new(&source, &target, planner, args.snapshot_interval);
    if args.grants {
        worker.copy_grants()?;
    }

    // Nothing needs to finish, because the target's logs are the only checkpoint.
    tokio::select! {
        failure = worker.run() => Err(failure),
        signal = stop_signal() => {
            say(&format!("[info] stopped by {signal}"));
            Ok(())
        }
    }
}
