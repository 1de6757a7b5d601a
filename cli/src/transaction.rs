//! `pubsub transaction`: lists and aborts Kafka transactions.

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, list, or_dash, table};
use clap::{Args, Subcommand};
use pubsub_core::group::transactions::TransactionalId;
use pubsub_core::ids::InvalidName;
use pubsub_core::wire::transactions::{
    AbortHangingRequest, HangingTransaction, TransactionDetail, TransactionList,
};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
/// If a transaction has more partitions of one topic than this, the table shows only their count.
const PARTITIONS_NAMED_MAX: usize = 4;

const ABORT_EXAMPLES: &str = "\
Examples:
  pubsub transaction abort billing-1
  pubsub transaction abort --topic orders --partition 2 --first-offset 1500

The transaction's records and offsets are discarded, as after its timeout, and its producer gets an error. A
transaction that is already being committed cannot be aborted. Use the second form for a transaction that is
listed as hanging.";

/// Commands on the transactions of Kafka producers.
#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List incomplete transactions, oldest first, and hanging ones
    #[command(
        after_help = "Examples:\n  pubsub transaction list\n  pubsub transaction list --topic orders -o json"
    )]
    #[command(visible_alias = "ls")]
    List {
        /// List only the transactions that write to this topic
        #[arg(long)]
        topic: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Abort an open transaction, so that consumers can read past it
    #[command(after_help = ABORT_EXAMPLES)]
    Abort {
        /// The producer's transactional id
        #[arg(value_parser = transactional_id, required_unless_present = "HangingArgs", conflicts_with = "HangingArgs")]
        id: Option<TransactionalId>,
        #[command(flatten)]
        place: Option<HangingArgs>,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

/// Where a hanging transaction begins.
#[derive(Debug, Args)]
#[group(requires_all = ["topic", "partition", "first_offset"])]
pub(crate) struct HangingArgs {
    /// The topic of a hanging transaction
    #[arg(long, required = false)]
    topic: String,
    /// Its partition
    #[arg(long, required = false)]
    partition: u32,
    /// The offset of its first record
    #[arg(long, required = false, value_name = "OFFSET")]
    first_offset: u64,
}

/// Runs a `pubsub transaction` subcommand.
pub(crate) async fn run(command: TransactionCommand) -> Result<(), Failure> {
    match command {
        TransactionCommand::List {
            topic,
            output,
            connection,
        } => {
            output.print(
                &connection
                    .client(TIMEOUT)
                    .await?
                    .admin()
                    .transactions(topic.as_deref())
                    .await?,
                listed,
            );
        }
        TransactionCommand::Abort {
            place:
                Some(HangingArgs {
                    topic,
                    partition,
                    first_offset,
                }),
            output,
            connection,
            ..
        } => {
            let request = AbortHangingRequest::new(topic, partition, first_offset);
            let aborted = connection
                .client(TIMEOUT)
                .await?
                .admin()
                .abort_hanging_transaction(&request)
                .await?;
            output.print(&aborted, |it| {
                format!(
                    "aborted the transaction at offset {first_offset} of {}/{partition}",
                    it.topic
                )
            });
        }
        TransactionCommand::Abort {
            id,
            output,
            connection,
            ..
        } => {
            let id = id.ok_or_else(|| Failure::usage("name a transactional id"))?;
            let aborted = connection
                .client(TIMEOUT)
                .await?
                .admin()
                .abort_transaction(id.as_str())
                .await?;
            output.print(&aborted, |aborted| {
                format!("aborted the transaction of {}", aborted.transactional_id)
            });
        }
    }
    Ok(())
}

fn transactional_id(text: &str) -> Result<TransactionalId, InvalidName> {
    TransactionalId::try_from(text)
}

fn listed(all: &TransactionList) -> String {
    let mut parts = vec![incomplete(all)];
    if !all.hanging.is_empty() {
        let commands: Vec<_> = all.hanging.iter().map(abort_command).collect();
        parts.push(format!(
            "hanging transactions, which no timeout ends; abort them with:\n{}",
            commands.join("\n")
        ));
    }
    if !all.unreachable_brokers.is_empty() {
        let brokers = list(&all.unreachable_brokers);
        parts.push(format!(
            "hanging transactions may be missing, because these brokers did not respond: {brokers}"
        ));
    }
    parts.join("\n\n")
}

fn abort_command(
    HangingTransaction {
        topic,
        partition,
        first_offset,
        ..
    }: &HangingTransaction,
) -> String {
    format!(
        "  pubsub transaction abort --topic={topic} --partition={partition} --first-offset={first_offset}"
    )
}

fn incomplete(all: &TransactionList) -> String {
    if all.transactions.is_empty() {
        return "no transactions in progress, among those that you may see".to_owned();
    }
    let seconds = |ms: u64| format!("{:.1?}", Duration::from_millis(ms));
    let mut rows = table(&[
        "transactional id",
        "state",
        "open for",
        "timeout",
        "partitions",
        "groups",
    ]);
    for transaction in &all.transactions {
        rows.add_row([
            transaction.transactional_id.clone(),
            transaction.state.clone(),
            or_dash(transaction.open_ms.map(seconds)),
            seconds(transaction.timeout_ms),
            partitions(transaction),
            list(&transaction.groups),
        ]);
    }
    match all.total.saturating_sub(all.transactions.len()) {
        0 => rows.to_string(),
        more => {
            format!("{rows}\n\n{more} newer transactions are not listed; --topic narrows the list")
        }
    }
}

fn partitions(transaction: &TransactionDetail) -> String {
    let topics = transaction.topics.iter();
    list(topics.map(|it| {
        match it.partitions.len() {
            count if count > PARTITIONS_NAMED_MAX => format!("{} ({count} partitions)", it.topic),
            _ => list(
                it.partitions
                    .iter()
                    .map(|partition| format!("{}/{partition}", it.topic)),
            ),
        }
    }))
}
