//! `pubsub topic move`. Also waits for reassignments to complete, and prints their progress to
//! standard error.

use super::{RETRY_DEADLINE, checked, describe};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, list};
use crate::signals::say;
use clap::Args;
use pubsub_client::Client;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::admin::{
    PartitionDescription, PartitionMove, ReassignRequest, TopicDescription,
};
use std::time::Duration;

/// The interval between checks of a reassignment's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Arguments of `pubsub topic move`.
#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// The topic's name
    name: String,
    /// The partition
    #[arg(long, default_value_t = 0)]
    partition: u32,
    /// The brokers that should hold the partition's replicas, preferred leader first
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "ID,ID,…",
        required_unless_present = "cancel"
    )]
    to: Vec<u32>,
    /// Cancel all reassignments of the topic that are in progress
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    /// Do not wait for the reassignment to complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Reassigns a partition, or cancels the topic's reassignments.
pub(super) async fn run(args: MoveArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let name = checked(&args.name)?;
    let replicas: Vec<_> = args.to.into_iter().map(BrokerId).collect();
    let topic = if args.cancel {
        client.admin().cancel_moves(&name).await?
    } else {
        let moves = vec![PartitionMove {
            partition: args.partition,
            replicas: replicas.clone(),
        }];
        client
            .admin()
            .reassign(&name, &ReassignRequest { moves })
            .await?
    };
    let topic = if args.no_wait {
        topic
    } else {
        until_over(&client, topic).await?
    };
    args.output.print(&topic, describe);
    if args.no_wait || args.cancel {
        return Ok(());
    }
    let asked = |partition: &PartitionDescription| {
        partition.id != args.partition || partition.replicas == replicas
    };
    expect(&topic, asked, &format!("brokers {}", list(&replicas)))
}

/// Fails if a partition does not have the requested replicas after all reassignments have ended.
/// Another user may have canceled or replaced the reassignment.
pub(super) fn expect(
    topic: &TopicDescription,
    asked: impl Fn(&PartitionDescription) -> bool,
    wanted: &str,
) -> Result<(), Failure> {
    let Some(other) = topic.partitions.iter().find(|partition| !asked(partition)) else {
        return Ok(());
    };
    let name = &topic.name;
    let id = other.id;
    let replicas = list(&other.replicas);
    Err(Failure::local(format!(
        "partition {id} of topic {name} is on brokers {replicas}, not on {wanted}"
    ))
    .hint(
        "the replicas may have been chosen by hand, or their reassignment canceled; set them with `pubsub topic move`",
    ))
}

fn moves(partition: &PartitionDescription) -> bool {
    !partition.adding.is_empty() || !partition.removing.is_empty()
}

/// Waits until the topic has no reassignment in progress, and prints the progress whenever it
/// changes.
pub(super) async fn until_over(
    client: &Client,
    mut topic: TopicDescription,
) -> Result<TopicDescription, Failure> {
    let mut said = String::new();
    while topic.partitions.iter().any(moves) {
        let progress = progress(&topic);
        if progress != said {
            say(&progress);
            said = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        topic = client.admin().topic(&topic.name).await?;
    }
    if !said.is_empty() {
        say(&format!(
            "topic {}: the reassignment is complete",
            topic.name
        ));
    }
    Ok(topic)
}

fn progress(topic: &TopicDescription) -> String {
    let moving: Vec<_> = topic
        .partitions
        .iter()
        .filter(|partition| moves(partition))
        .collect();
    let behind = |partition: &&PartitionDescription| {
        partition
            .adding
            .iter()
            .filter(|id| !partition.isr.contains(id))
            .count()
    };
    let waits: usize = moving.iter().map(behind).sum();
    let what = if waits == 0 {
        "removing old replicas".to_owned()
    } else {
        format!("{waits} new replica(s) catching up")
    };
    format!(
        "topic {}: reassigning {} of {} partition(s), {what}",
        topic.name,
        moving.len(),
        topic.partition_count
    )
}

/// Formats the replicas that are being added and removed, such as `+4 -2`, or a dash if there are
/// none.
pub(super) fn change(partition: &PartitionDescription) -> String {
    let signed = |sign: char, ids: &[BrokerId]| {
        ids.iter()
            .map(move |id| format!("{sign}{id}"))
            .collect::<Vec<_>>()
    };
    let both = [
        signed('+', &partition.adding),
        signed('-', &partition.removing),
    ]
    .concat();
    if both.is_empty() {
        "-".to_owned()
    } else {
        both.join(" ")
    }
}
