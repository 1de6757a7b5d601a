//! `pubsub topic elect`: elects partition leaders on request.

use super::{RETRY_DEADLINE, checked, describe};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use clap::Args;
use pubsub_core::ids::BrokerId;

/// Arguments of `pubsub topic elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// The topic's name
    name: String,
    /// Elect a leader only for this partition [default: all partitions]
    #[arg(long)]
    partition: Option<u32>,
    /// The broker to elect as leader [default: the preferred replica]
    #[arg(long, value_name = "ID")]
    broker_id: Option<u32>,
    /// If a partition has no leader, elect an out-of-sync replica. Acknowledged records that this replica does not have are LOST
    #[arg(long, requires = "yes_lose_records")]
    unclean: bool,
    /// Confirm that --unclean can lose records permanently
    #[arg(long, requires = "unclean")]
    yes_lose_records: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Requests the election and prints the topic.
pub(super) async fn run(args: ElectArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let unclean = args.unclean && args.yes_lose_records;
    let broker = args.broker_id.map(BrokerId);
    let topic = client
        .admin()
        .elect(&checked(&args.name)?, args.partition, broker, unclean)
        .await?;
    args.output.print(&topic, describe);
    Ok(())
}
