//! `pubsub restore`: what `pubsub backup` saved, published to another cluster.

mod fill;

use crate::backup::{AT_ONCE, Manifest, SavedGroup, SavedPosition, SavedTopic, progress, shown, verify};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use clap::Args;
use fill::{Fill, moved};
use futures::{StreamExt, TryStreamExt};
use pubsub_client::Client;
use pubsub_client::admin::Admin;
use pubsub_core::ids::Offset;
use pubsub_core::limits::REPLICATION_FACTOR_MAX;
use pubsub_core::wire::admin::{CreateTopicRequest, TopicSettings};
use pubsub_core::wire::client::CommitRequest;
use pubsub_core::wire::error::ErrorCode;
use serde::Serialize;
use std::future::ready;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub restore backup-monday --dry-run         check the files and list what is in them
  pubsub restore backup-monday --brokers http://new-cluster:8081
  pubsub restore backup-monday --topic orders --rf 1

Restore into a cluster without these topics, and start publishers and consumers afterwards. Topics get their
settings, partitions and records, and consumer groups go on where they were. Records get the time at which
they are restored. Offsets stay the same where a partition was saved from its first record on; where old
records had been deleted they count from 0, and groups' positions follow. If it is cut off, the same command
goes on.";

const PATIENCE: Duration = Duration::from_secs(60);

/// Arguments of `pubsub restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The directory that `pubsub backup` wrote
    dir: PathBuf,
    /// Only this topic; may be given more than once [default: all]
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// Copies of each record, for a cluster with fewer brokers [default: as saved]
    #[arg(long, visible_alias = "replication-factor", value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_FACTOR_MAX)))]
    rf: Option<u32>,
    /// Only check the files and show what is in them; no broker is asked
    #[arg(long)]
    dry_run: bool,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// What became of one topic.
#[derive(Debug, Serialize)]
struct RestoredTopic {
    topic: String,
    partitions: u32,
    records: u64,
    /// Partitions whose records have smaller offsets than they had, and by how much.
    moved: Vec<MovedPartition>,
}

#[derive(Debug, Serialize)]
struct MovedPartition {
    partition: u32,
    by: Offset,
}

#[derive(Debug, Serialize)]
struct Restored {
    topics: Vec<RestoredTopic>,
    groups: usize,
}

/// Restores what is not there yet.
pub(crate) async fn run(args: RestoreArgs) -> Result<(), Failure> {
    let nothing = || Failure::usage(format!("{} holds no backup", args.dir.display()));
    let mut manifest = Manifest::load(&args.dir)?
        .ok_or_else(|| nothing().hint("name the directory that `pubsub backup` wrote"))?;
    if manifest.finished.is_none() {
        let text = format!("the backup in {} was cut off", args.dir.display());
        return Err(Failure::local(text).hint(format!("`pubsub backup {}` finishes it", args.dir.display())));
    }
    manifest.only(&args.topics)?;
    check_files(&args, &manifest)?;
    if args.dry_run {
        args.output.print(&manifest, shown);
        return Ok(());
    }
    let client = args.connection.client(PATIENCE)?;
    let admin = client.admin();
    for topic in &manifest.topics {
        create(&admin, topic, args.rf).await?;
    }
    // Before the records: a group that begins with new ones would pass over them.
    for group in &manifest.groups {
        for settings in &group.work {
            admin.set_group(group.group.as_str(), settings).await?;
        }
    }
    let again = || format!("`pubsub restore {}` goes on where it was", args.dir.display());
    fill_all(&client, &args, &manifest).await.map_err(|failure| failure.hint(again()))?;
    for topic in &manifest.topics {
        bound(&admin, topic).await?;
    }
    for group in &manifest.groups {
        set_positions(&admin, &manifest, group).await?;
    }
    args.output.print(&outcome(&manifest), restored_table);
    Ok(())
}

fn check_files(args: &RestoreArgs, manifest: &Manifest) -> Result<(), Failure> {
    let bytes = manifest.logs().map(|(_, log)| log.bytes).sum();
    let bar = progress(args.quiet, Some(bytes), "{bar:30} checking {bytes} of {total_bytes}, {eta} left");
    let checked = manifest.logs().try_for_each(|(_, log)| verify(&args.dir, log, |read| bar.inc(read)));
    bar.finish_and_clear();
    checked
}

/// Creates a topic without the bounds that would refuse or delete some of its records at once.
async fn create(admin: &Admin, topic: &SavedTopic, rf: Option<u32>) -> Result<(), Failure> {
    match admin.topic(&topic.name).await {
        Ok(found) if found.partitions.len() == topic.logs.len() => return Ok(()),
        Ok(found) => {
            let (has, wants) = (found.partitions.len(), topic.logs.len());
            let text = format!("topic {} is there with {has} partition(s) instead of {wants}", topic.name);
            return Err(Failure::local(text).hint("restore into a cluster without these topics"));
        }
        Err(error) if error.code() == Some(ErrorCode::TopicNotFound) => {}
        Err(error) => return Err(error.into()),
    }
    let request = CreateTopicRequest {
        name: topic.name.clone(),
        partitions: Some(topic.partitions),
        replication_factor: Some(rf.unwrap_or(topic.config.replication_factor)),
        // That of other copies may be more than there are.
        min_isr: rf.is_none().then_some(topic.config.min_isr),
        ..CreateTopicRequest::default()
    };
    match admin.create_topic(&request).await {
        Ok(_) => Ok(()),
        Err(error) => {
            let few = error.code() == Some(ErrorCode::TooFewBrokers);
            let failure = Failure::from(error);
            Err(if few { failure.hint("--rf makes fewer copies") } else { failure })
        }
    }
}

async fn fill_all(client: &Client, args: &RestoreArgs, manifest: &Manifest) -> Result<(), Failure> {
    let records = manifest.logs().map(|(_, log)| log.end - log.start).sum();
    let bar = progress(
        args.quiet,
        Some(records),
        "{bar:30} {pos} of {len} records restored, {per_sec}, {eta} left",
    );
    let fills = manifest.logs().map(|(topic, log)| {
        let to = client.partition_log(&topic.name, log.partition);
        Fill::new(&args.dir, (topic, log), to, &bar).run()
    });
    let filled =
        futures::stream::iter(fills).buffer_unordered(AT_ONCE).try_for_each(|()| ready(Ok(()))).await;
    bar.finish_and_clear();
    filled
}

/// Gives a topic the settings that it was created without.
async fn bound(admin: &Admin, topic: &SavedTopic) -> Result<(), Failure> {
    let change =
        TopicSettings { replication_factor: None, min_isr: None, ..TopicSettings::like(&topic.config) };
    if change != TopicSettings::default() {
        admin.alter_topic(&topic.name, &change).await?;
    }
    Ok(())
}

/// Has a group go on where it was, unless it has gone on already.
async fn set_positions(admin: &Admin, manifest: &Manifest, saved: &SavedGroup) -> Result<(), Failure> {
    let group = &saved.group;
    let before = match admin.group(group.as_str()).await {
        Ok(found) => found.partitions,
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    for SavedPosition { topic, partition, committed } in &saved.positions {
        let meant = manifest.logs().find(|(of, log)| of.name == *topic && log.partition == *partition);
        let Some((_, log)) = meant else { continue };
        let offset = moved(*committed, log);
        let same = before.iter().find(|at| at.topic == *topic && at.partition == *partition);
        if same.is_some_and(|at| at.committed >= offset) {
            continue;
        }
        let position = CommitRequest {
            topic: topic.clone(),
            partition: Some(*partition),
            offset: Some(offset),
            next_offset: None,
            group_id: Some(group.clone()),
            consumer_id: None,
            member_epoch: None,
            instance: None,
        };
        if let Err(error) = admin.set_position(&position).await {
            let is_read = error.code() == Some(ErrorCode::MemberFenced);
            let failure = Failure::from(error);
            let hint = format!("stop the consumers of group {group}, and run the same command again");
            return Err(if is_read { failure.hint(hint) } else { failure });
        }
    }
    Ok(())
}

fn outcome(manifest: &Manifest) -> Restored {
    let topics = manifest.topics.iter().map(|topic| RestoredTopic {
        topic: topic.name.clone(),
        partitions: topic.partitions,
        records: topic.logs.iter().map(|log| log.end - log.start).sum(),
        moved: topic
            .logs
            .iter()
            .filter(|log| log.start > 0)
            .map(|log| MovedPartition { partition: log.partition, by: log.start })
            .collect(),
    });
    Restored { topics: topics.collect(), groups: manifest.groups.len() }
}

fn restored_table(restored: &Restored) -> String {
    let mut rows = table(&["topic", "partitions", "records", "offsets"]);
    for topic in &restored.topics {
        let moved = topic.moved.iter().map(|part| format!("partition {}: {} less", part.partition, part.by));
        let offsets = if topic.moved.is_empty() {
            "as they were".to_owned()
        } else {
            moved.collect::<Vec<_>>().join("; ")
        };
        rows.add_row([topic.topic.clone(), topic.partitions.to_string(), topic.records.to_string(), offsets]);
    }
    format!("{rows}\n\nand {} consumer group(s), which go on where they were", restored.groups)
}
