//! `pubsub topic purge`: deletes a topic's records, but keeps the topic.

use super::{RETRY_DEADLINE, checked, confirmed};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::subscribe::start::{place, shown};
use clap::Args;
use pubsub_client::consumer::Start;
use pubsub_core::wire::purge::{PurgeRequest, Purged};
use std::io::IsTerminal;

pub(super) const EXAMPLES: &str = "Examples:\n  pubsub topic purge events\n  \
    pubsub topic purge events --before 7d --yes\n  pubsub topic purge events --partition 2 --before 1500\n\n\
    Delayed records that are not due yet, and dead letters, are not deleted.";

/// Arguments of `pubsub topic purge`.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Name of the topic
    name: String,
    /// Delete only the records before this offset, duration (7d means seven days ago) or time (2026-05-01T09:00, local time
    /// unless it has a zone) [default: all records]
    #[arg(long, value_name = "WHERE", value_parser = bound)]
    before: Option<PurgeRequest>,
    /// Purge only this partition; required with an offset if the topic has several
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

fn bound(text: &str) -> Result<PurgeRequest, String> {
    match place(text) {
        Ok(Start::Offset(offset)) => Ok(PurgeRequest::before_offset(offset)),
        Ok(Start::Timestamp(ms)) => Ok(PurgeRequest::before_ms(ms)),
        Err(why) if text.starts_with("timestamp:") => Err(why),
        Ok(Start::Earliest | Start::Latest | Start::Committed) | Err(_) => Err(
            "use an offset, a duration such as 10m or 7d, or a time such as 2026-05-01T09:00:00"
                .to_owned(),
        ),
    }
}

pub(super) async fn run(args: PurgeArgs) -> Result<(), Failure> {
    let name = checked(&args.name)?;
    let mut request = args.before.unwrap_or_default();
    request.partition = args.partition;
    let records = match (request.before_offset, request.before_ms) {
        (Some(offset), _) => format!("the records before offset {offset}"),
        (None, Some(ms)) => format!("the records before {}", shown(ms)),
        (None, None) => "all records".to_owned(),
    };
    let partition = args
        .partition
        .map(|partition| format!("partition {partition} of "))
        .unwrap_or_default();
    let what = format!("{records} of {partition}topic {name}");
    if !args.yes && std::io::stdin().is_terminal() && !confirmed(&format!("delete {what}"), &name)?
    {
        return Err(Failure::local("nothing was deleted"));
    }
    let purged = args
        .connection
        .client(RETRY_DEADLINE)
        .await?
        .admin()
        .purge_topic(&name, &request)
        .await?;
    args.output.print(&purged, |purged| report(&what, purged));
    Ok(())
}

fn report(what: &str, purged: &Purged) -> String {
    let mut starts = table(&["partition", "log start"]);
    for one in &purged.partitions {
        starts.add_row([one.partition.to_string(), one.log_start.to_string()]);
    }
    format!(
        "deleted {what}\n\n{starts}\n\nPending delayed records and dead letters are kept: see `pubsub delayed cancel`, \
         and purge the dead-letter topic separately."
    )
}
