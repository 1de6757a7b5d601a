//! `pubsub cluster discard`: shows a broker's corrupt data, and gives it up on request.

use super::RETRY_DEADLINE;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use clap::Args;
use indicatif::HumanBytes;
use pubsub_client::transport::Request;
use pubsub_core::limits::REQUEST_TIMEOUT_MS_MAX;
use pubsub_core::wire::corrupt::CorruptData;
use reqwest::Method;
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
Examples:
  pubsub cluster discard 2
  pubsub cluster discard 2 --files
  pubsub cluster discard 2 --batches --yes-lose-records

Without --files and --batches, the command changes nothing and reports what they would do.";

/// Arguments of `pubsub cluster discard`.
#[derive(Debug, Args)]
pub(crate) struct DiscardArgs {
    /// The broker's id
    id: u32,
    /// Delete the broker's corrupt-TIME/ directories, if all its partitions have an intact copy
    #[arg(long)]
    files: bool,
    /// Skip the batches of internal topics that no replica can read. The group state and delayed records in them are LOST
    #[arg(long, requires = "yes_lose_records")]
    batches: bool,
    /// Confirm that --batches loses records permanently
    #[arg(long, requires = "batches")]
    yes_lose_records: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(args: DiscardArgs) -> Result<(), Failure> {
    let id = args.id;
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let brokers = client.admin().brokers().await?.brokers;
    let broker = brokers
        .iter()
        .find(|broker| broker.broker_id.0 == id)
        .ok_or_else(|| Failure::usage(format!("there is no broker {id}")))?;
    let only = client
        .transport()
        .only_advertised(&broker.api_base)
        .map_err(|error| Failure::local(error.to_string()))?;

    let request = Request::new(Method::POST, format!("/admin/brokers/{id}/discard"))
        .query("files", args.files)
        .query("batches", args.batches && args.yes_lose_records)
        .query("timeout_ms", REQUEST_TIMEOUT_MS_MAX)
        .patience(Duration::from_millis(REQUEST_TIMEOUT_MS_MAX) + RETRY_DEADLINE);
    let found: CorruptData = only.json(request).await?;
    args.output.print(&found, |found| shown(found, &args));
    Ok(())
}

fn shown(found: &CorruptData, args: &DiscardArgs) -> String {
    let mut lines = Vec::new();
    if found.file_bytes > 0 {
        let outcome = match &found.files_needed {
            Some(reason) => format!("still needed: {reason}"),
            None if args.files => "deleted".to_owned(),
            None => "--files would delete it".to_owned(),
        };
        lines.push(format!(
            "corrupt-TIME/ ({}): {outcome}",
            HumanBytes(found.file_bytes)
        ));
    }

    let outcome = match args.batches {
        true => "discarded",
        false => "no replica can read them, and --batches would discard them",
    };
    lines.extend(found.lost.iter().map(|it| {
        format!(
            "{}/{}, offsets {} to {}: {outcome}",
            it.topic,
            it.partition,
            it.start,
            it.end - 1
        )
    }));

    if lines.is_empty() {
        return format!(
            "broker {} has nothing to discard; `pubsub check TOPIC` finds corrupt records in your topics",
            args.id
        );
    }
    lines.join("\n")
}
