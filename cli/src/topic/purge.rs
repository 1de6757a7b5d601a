//! `pubsub topic purge`: deletes a topic's records, but keeps the topic.

use super::{RETRY_DEADLINE, checked};
use crate::confirm::{ConfirmArgs, Confirmation};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::subscribe::start::{Place, place, shown};
use clap::Args;
use pubsub_client::consumer::Start;
use pubsub_core::wire::preview::Proposal;
use pubsub_core::wire::purge::{PurgeRequest, Purged};

pub(super) const EXAMPLES: &str = "Examples:\n  pubsub topic purge events\n  \
    pubsub topic purge events --before 7d --yes\n  pubsub topic purge events --partition 2 --before 1500\n\n\
    Delayed records that are not due yet, and dead letters, are not deleted.";

/// Arguments of `pubsub topic purge`.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Name of the topic
    name: String,
    /// Delete only the records before this offset, PARTITION:OFFSET, duration (7d means seven days ago) or time (2026-05-01T09:00, local time
    /// unless it has a zone). With `created:` before it, a time refers to the producers' timestamps [default: all records]
    #[arg(long, value_name = "WHERE", value_parser = place)]
    before: Option<Place>,
    /// Purge only this partition; required with an offset if the topic has several
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

fn request(before: Option<Place>, partition: Option<u32>) -> Result<PurgeRequest, &'static str> {
    let start = before.map(|place| place.start);
    let mut request = match start {
        None => PurgeRequest::default(),
        Some(Start::Offset(offset)) => PurgeRequest::before_offset(offset),
        Some(Start::Timestamp(ms)) => PurgeRequest::before_ms(ms),
        Some(Start::Earliest | Start::Latest | Start::Committed) => {
            return Err(
                "--before takes an offset, a duration such as 10m or 7d, or a time such as 2026-05-01T09:00:00",
            );
        }
    };
    request.by_created = before.is_some_and(|place| place.by_created);
    request.partition = before.map_or(Ok(partition), |place| place.partition(partition))?;
    Ok(request)
}

pub(super) async fn run(args: PurgeArgs) -> Result<(), Failure> {
    let name = checked(&args.name)?;
    let request = request(args.before, args.partition).map_err(Failure::usage)?;
    let records = match (request.before_offset, request.before_ms) {
        (Some(offset), _) => format!("the records before offset {offset}"),
        (None, Some(ms)) if request.by_created => {
            format!(
                "the records before the first one created since {}",
                shown(ms)
            )
        }
        (None, Some(ms)) => format!("the records appended before {}", shown(ms)),
        (None, None) => "all records".to_owned(),
    };
    let partition = request
        .partition
        .map(|partition| format!("partition {partition} of "))
        .unwrap_or_default();
    let what = format!("{records} of {partition}topic {name}");

    let admin = &args.connection.client(RETRY_DEADLINE).await?.admin();
    let purged = if args.confirm.skips_preview() {
        Some(admin.purge_topic(&name, &request).await?)
    } else {
        let confirmation = Confirmation {
            admin,
            proposal: Proposal::Purge {
                topic: name.clone(),
                records: request,
            },
            owner_uid: None,
            question: format!("delete {what}"),
            name: &name,
        };
        confirmation.run(args.confirm, &args.output).await?
    };
    if let Some(purged) = purged {
        args.output.print(&purged, |purged| report(&what, purged));
    }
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
