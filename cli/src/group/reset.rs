//! `pubsub group reset`: resets a group's committed offsets.

use super::{RETRY_DEADLINE, group_name, known};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::subscribe::start::{meant_as, place, text_of};
use clap::Args;
use pubsub_client::consumer::Start;
use pubsub_core::ids::GroupId;
use pubsub_core::wire::admin::{GroupReset, ResetGroupRequest, ResetTo};
use pubsub_core::wire::error::ProblemCode;

/// Where a group is to go on.
#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// The group's name
    #[arg(value_parser = group_name)]
    group: GroupId,
    /// Where to resume: `earliest`, `latest`, an offset, a duration (10m means ten minutes ago), or a time (2026-05-01T09:00,
    /// local time unless it has a zone)
    #[arg(long, value_name = "WHERE", value_parser = place)]
    to: Start,
    /// Reset only this topic [default: every topic that the group has read]
    #[arg(long)]
    topic: Option<String>,
    /// Reset only this partition; can be repeated
    #[arg(long = "partition", value_name = "N", requires = "topic")]
    partitions: Vec<u32>,
    /// Show the new offsets without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Resets a consumer group's committed offsets.
pub(super) async fn run(args: ResetArgs) -> Result<(), Failure> {
    let request = ResetGroupRequest {
        topic: args.topic,
        partitions: (!args.partitions.is_empty()).then_some(args.partitions),
        to: ResetTo::Text(text_of(args.to)),
        dry_run: args.dry_run,
    };
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let reset = admin.reset_group(args.group.as_str(), &request).await;
    let beyond = reset
        .as_ref()
        .is_err_and(|error| error.problem_code() == Some(ProblemCode::OffsetOutOfRange));
    let reset = known(&admin, reset).await;
    if let (true, Start::Offset(offset)) = (beyond, args.to)
        && let Some(meant) = meant_as(offset)
    {
        return reset.map(drop).map_err(|failure| failure.hint(meant));
    }
    args.output.print(&reset?, shown);
    Ok(())
}

fn shown(reset: &GroupReset) -> String {
    if reset.partitions.is_empty() {
        return format!(
            "group {} has no committed offsets to reset; specify --topic",
            reset.group_id
        );
    }
    let mut places = table(&["topic", "partition", "committed before", "next"]);
    for place in &reset.partitions {
        places.add_row([
            place.topic.clone(),
            place.partition.to_string(),
            place.before.to_string(),
            place.next_offset.to_string(),
        ]);
    }
    let would = if reset.dry_run {
        "would resume"
    } else {
        "resumes"
    };
    format!("group {} {would} here:\n\n{places}", reset.group_id)
}
