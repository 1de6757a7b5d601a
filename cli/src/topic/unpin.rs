//! `pubsub topic unpin`: allows rebalances to move a topic's partitions again. A partition is
//! pinned when a user chooses its brokers manually.

use super::{RETRY_DEADLINE, checked, describe};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use clap::Args;

/// Arguments of `pubsub topic unpin`.
#[derive(Debug, Args)]
pub(crate) struct UnpinArgs {
    /// The topic's name
    name: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(args: UnpinArgs) -> Result<(), Failure> {
    let topic = args
        .connection
        .client(RETRY_DEADLINE)
        .await?
        .admin()
        .unpin(&checked(&args.name)?)
        .await?;
    args.output.print(&topic, describe);
    Ok(())
}
