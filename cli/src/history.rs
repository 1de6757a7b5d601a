//! `pubsub history`: prints the last records of some keys.

use crate::connection::Connection;
use crate::exit::Failure;
use crate::formats::FormatArgs;
use crate::signals::say;
use crate::subscribe::format::{Format, formats_for, print_all};
use clap::Args;
use pubsub_core::filter::Filter;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The examples at the end of the command's help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub history inbox ann                       the last 20 records of the key, oldest first
  pubsub history chat room/1 room/2 --last 100   the last 100 of two keys together

Brokers scan the topic unless it was created or altered with --index-keys.";

/// Arguments of `pubsub history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// The topic
    topic: String,
    /// The keys [default: all records]
    #[arg(allow_negative_numbers = true)]
    keys: Vec<String>,
    /// The number of records
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    last: u16,
    /// Continue before an earlier result, which printed this value
    #[arg(long, value_name = "POSITION")]
    before: Option<String>,
    /// Output format [default: `labeled` on a terminal, otherwise `value`]
    #[arg(short = 'o', long, visible_alias = "output", value_enum)]
    format: Option<Format>,
    #[command(flatten)]
    formats: FormatArgs,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(args: HistoryArgs) -> Result<(), Failure> {
    let mut filter = Filter::default();
    filter.keys.extend(args.keys);
    let client = args.connection.client(TIMEOUT).await?;
    let history = client
        .with_formats(formats_for(args.format, args.formats))
        .history(
            &args.topic,
            &filter,
            args.last.into(),
            args.before.as_deref(),
        )
        .await?;

    print_all(args.format, history.records)?;
    if let Some(before) = history.before {
        say(&format!("For older records, add --before {before}"));
    }
    Ok(())
}
