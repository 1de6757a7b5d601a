//! `pubsub delayed`: list, count, cancel.

use crate::confirm::{ConfirmArgs, Confirmation};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, shortened, table};
use crate::subscribe::format::one_line;
use crate::subscribe::start::shown;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use pubsub_core::limits::DELAY_LIST_MAX;
use pubsub_core::wire::delayed::DelayedList;
use pubsub_core::wire::preview::Proposal;
use serde_json::json;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of characters of a key or value that the table shows.
const CELL_CHARS_MAX: usize = 60;

const CANCEL_EXAMPLES: &str = "\
Examples:
  pubsub delayed cancel reminders 5f0c2b1e-8d3a-4c7e-9b6f-2a1d4e8c7b90
  pubsub delayed cancel reminders --all --yes

An id stands for all records of one publish request. Records whose delivery has begun cannot be cancelled.";

/// Commands on the delayed records that have not been delivered yet.
#[derive(Debug, Subcommand)]
pub(crate) enum DelayedCommand {
    /// List a topic's pending records, soonest first
    #[command(
        after_help = "Examples:\n  pubsub delayed list reminders\n  pubsub delayed list reminders --limit 10 -o json"
    )]
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        target: Target,
        /// List at most this many records
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(DELAY_LIST_MAX)))]
        limit: u32,
        /// Continue a previous list; its output has the value
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
    },
    /// Print the number of a topic's pending records
    #[command(after_help = "Examples:\n  pubsub delayed count reminders")]
    Count(Target),
    /// Cancel pending records, so that they are never delivered
    #[command(after_help = CANCEL_EXAMPLES)]
    Cancel {
        #[command(flatten)]
        target: Target,
        /// The id that the publish returned, or that `pubsub delayed list` shows
        #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = NonEmptyStringValueParser::new())]
        id: Option<String>,
        /// Cancel all pending records of the topic
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// What all of the commands take.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The topic
    topic: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a subcommand of `pubsub delayed`.
pub(crate) async fn run(command: DelayedCommand) -> Result<(), Failure> {
    match command {
        DelayedCommand::List {
            target:
                Target {
                    topic,
                    output,
                    connection,
                },
            limit,
            after,
        } => {
            let page = connection
                .client(TIMEOUT)
                .await?
                .admin()
                .list_delayed(&topic, limit, after.as_deref())
                .await?;
            output.print(&page, listed);
        }
        DelayedCommand::Count(Target {
            topic,
            output,
            connection,
        }) => {
            let count = connection
                .client(TIMEOUT)
                .await?
                .admin()
                .count_delayed(&topic)
                .await?;
            output.print(&json!({"topic": topic, "count": count}), |_| {
                count.to_string()
            });
        }
        DelayedCommand::Cancel {
            target,
            id,
            confirm,
            ..
        } => cancel(target, id, confirm).await?,
    }
    Ok(())
}

async fn cancel(target: Target, id: Option<String>, confirm: ConfirmArgs) -> Result<(), Failure> {
    let Target {
        topic,
        output,
        connection,
    } = target;
    let admin = &connection.client(TIMEOUT).await?.admin();
    let result = match (confirm.skips_preview(), id) {
        (true, Some(id)) => Some(admin.cancel_delayed(&topic, &id).await?),
        (true, None) => Some(admin.cancel_all_delayed(&topic).await?),
        (false, id) => {
            let confirmation = Confirmation {
                admin,
                proposal: Proposal::CancelDelayed {
                    topic: topic.clone(),
                    id,
                },
                owner_uid: None,
                question: format!("cancel these delayed records of topic {topic}"),
                name: &topic,
            };
            confirmation.run(confirm, &output).await?
        }
    };
    if let Some(result) = result {
        output.print(&result, |it| {
            format!(
                "cancelled {} delayed record(s) of topic {topic}",
                it.cancelled
            )
        });
    }
    Ok(())
}

fn listed(page: &DelayedList) -> String {
    if page.count == 0 {
        return format!("topic {} has no pending delayed records", page.topic);
    }
    let mut rows = table(&["id", "due", "partition", "key", "value"]);
    for record in &page.records {
        rows.add_row([
            record.id.clone(),
            shown(record.due_ms),
            record.partition.to_string(),
            shortened(record.key.as_deref().unwrap_or("-"), CELL_CHARS_MAX),
            shortened(&one_line(record.value.get()), CELL_CHARS_MAX),
        ]);
    }
    let summary = format!(
        "{rows}\n\n{} of {} pending record(s)",
        page.records.len(),
        page.count
    );
    match &page.next {
        Some(next) => format!("{summary}; continue with --after={next}"),
        None => summary,
    }
}
