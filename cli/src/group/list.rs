//! `pubsub group list`: the groups with their kind, topics and lag.

use super::RETRY_DEADLINE;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{self, Output, OutputArgs, or_dash, table};
use clap::Args;
use pubsub_client::transport::Request;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::IsTerminal;

/// Maximum number of a group's topics that the table names.
const TOPICS_SHOWN_MAX: usize = 3;

/// Arguments of `pubsub group list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Show the table even if the output is not a terminal, where the default is one name per line
    #[arg(long, short)]
    long: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Default, Serialize, Deserialize)]
struct Listing {
    groups: Vec<Row>,
}

/// One group. What its coordinator has not reported is `None`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Row {
    group_id: String,
    kind: Option<String>,
    topics: Option<Vec<String>>,
    lag: Option<u64>,
}

pub(super) async fn run(args: ListArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let names = client.admin().groups().await?.groups;

    let has_details =
        args.long || args.output.output == Output::Json || std::io::stdout().is_terminal();
    let mut reported = Listing::default();
    if has_details {
        // The names are complete without these details, which older brokers lack.
        let details = client.transport().json(Request::get("/ui/groups")).await;
        reported = details.unwrap_or_default();
    }

    let reported = reported.groups.into_iter();
    let mut reported: BTreeMap<_, _> = reported.map(|it| (it.group_id.clone(), it)).collect();
    let rows = names.into_iter().map(|group| {
        reported.remove(&group.group_id).unwrap_or(Row {
            group_id: group.group_id,
            ..Row::default()
        })
    });
    let groups = rows.collect();
    args.output
        .print(&Listing { groups }, |listing| shown(listing, has_details));
    Ok(())
}

fn shown(listing: &Listing, has_details: bool) -> String {
    if listing.groups.is_empty() {
        return "no groups; a group is created by its first consumer: `pubsub subscribe TOPIC --group-id GROUP`"
            .to_owned();
    }
    if !has_details {
        let names = listing.groups.iter().map(|group| group.group_id.as_str());
        return Vec::from_iter(names).join("\n");
    }

    let mut rows = table(&["group", "kind", "topics", "lag"]);
    for group in &listing.groups {
        let topics = group.topics.as_deref().unwrap_or_default();
        let mut named = output::list(topics.iter().take(TOPICS_SHOWN_MAX));
        if let Some(more @ 1..) = topics.len().checked_sub(TOPICS_SHOWN_MAX) {
            named.push_str(&format!(" and {more} more"));
        }
        let kind = or_dash(group.kind.as_ref());
        rows.add_row([group.group_id.clone(), kind, named, or_dash(group.lag)]);
    }
    rows.to_string()
}
