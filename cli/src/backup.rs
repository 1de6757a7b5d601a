//! `pubsub backup`: saves a running cluster as files.

mod failures;
mod files;
mod manifest;
mod partition;
mod state;

pub(crate) use failures::Failures;
pub(crate) use files::{LogReader, read_lines, verify};
pub(crate) use manifest::{FORMAT_PLAIN, Manifest, SavedFile, SavedGroup, SavedLog, SavedTopic};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use clap::Args;
use futures::StreamExt;
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use manifest::{FORMAT_STORED, SavedPosition, at_path, now};
use partition::Source;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::backup::CURSOR_MAX;
use pubsub_core::ids::{GroupId, TopicId};
use pubsub_core::wire::error::ErrorCode;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub backup backup-monday                    all topics, consumer offsets, work queues and access rules
  pubsub backup /mnt/backups/monday --topic orders --topic events
  pubsub restore backup-monday --brokers http://new-cluster:8081

The cluster keeps running during a backup. Each partition is saved as it was at one point in time, so records
that are published later are not in the backup. That point in time is written to the backup's manifest.json.
To resume an interrupted backup, run the same command again.

Only an administrator can back up grants (access rules). If anything is left out of the backup, the command
lists it. The backup files are not encrypted, so restrict access to the directory as you do to the cluster.";

/// What a backup in the first format lacks.
const OLD_BROKERS: &str = "grants, delayed records, offsets of consumers without a group, out-of-order work queue acknowledgements, \
and the exact bytes and timestamps of Kafka records. These are missing because a broker is older than 0.3.0: \
take a new backup after you upgrade the brokers";
/// How long a command looks for brokers that answer: longer than the loss of some.
const PATIENCE: Duration = Duration::from_secs(60);
/// Partitions that are copied at the same time; each takes some MiB of memory.
pub(crate) const AT_ONCE: usize = 4;
/// How often the manifest tells what is done.
const STORE_EVERY: Duration = Duration::from_secs(1);

/// Arguments of `pubsub backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// A new or empty local directory; to resume an interrupted backup, give its directory
    dir: PathBuf,
    /// Back up only this topic. Repeat the option for more topics. With this option, grants (access rules) are not backed up
    /// [default: all topics]
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Makes a progress bar; without a length it only counts.
pub(crate) fn progress(quiet: bool, length: Option<u64>, template: &str) -> ProgressBar {
    let target = if quiet { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
    let bar = ProgressBar::with_draw_target(length, target);
    bar.set_style(ProgressStyle::with_template(template).expect("the templates are constant and right"));
    bar
}

/// Refuses a URL, which would otherwise name a local directory such as `s3:`.
pub(crate) fn require_local(dir: &Path) -> Result<(), Failure> {
    let text = dir.to_string_lossy();
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|one| one.is_ascii_alphanumeric() || "+.-".contains(one))
    };
    // The rest of a URL may hold a password, and is not repeated.
    match text.split_once("://").filter(|(scheme, _)| is_scheme(scheme)) {
        Some((scheme, _)) => Err(Failure::usage(format!("{scheme}:// URLs are not supported"))
            .hint("use a local directory, and copy it to or from remote storage with another tool")),
        None => Ok(()),
    }
}

/// Returns whether brokers refused because some of them are too old to export or import.
pub(crate) fn is_unsupported(error: &CallError) -> bool {
    matches!(error.code(), Some(ErrorCode::RouteNotFound | ErrorCode::Unsupported))
}

/// Saves what is not saved yet.
pub(crate) async fn run(args: BackupArgs) -> Result<(), Failure> {
    let dir = args.dir.as_path();
    require_local(dir)?;
    let client = args.connection.client(PATIENCE)?;
    let mut manifest = match Manifest::load(dir)? {
        Some(Manifest { finished: Some(at), .. }) => {
            let text = format!("directory {} already contains a backup, completed at {at}", dir.display());
            return Err(Failure::usage(text).hint("choose another directory"));
        }
        Some(begun) => go_on(&client, &args, begun).await?,
        None => begin(&client, &args).await?,
    };
    let again = || format!("`pubsub backup {}` resumes the backup", dir.display());
    if manifest.version == FORMAT_STORED && !manifest.state_saved {
        state::save(&client, dir, &mut manifest).await.map_err(|failure| failure.hint(again()))?;
    }
    warn_of_transactions(&client, &manifest).await;
    let bar = progress(args.quiet, None, "{spinner} {pos} records saved, {per_sec}, {elapsed}");
    let saved = save_all(&client, dir, &mut manifest, &bar).await;
    bar.finish_and_clear();
    saved.map_err(|failure| failure.hint(again()))?;
    leave_out_replaced(&client, &mut manifest).await.map_err(|failure| failure.hint(again()))?;
    manifest.finished = Some(now());
    manifest.store(dir)?;
    warn_of_omissions(&manifest);
    args.output.print(&manifest, shown);
    Ok(())
}

async fn go_on(client: &Client, args: &BackupArgs, begun: Manifest) -> Result<Manifest, Failure> {
    if begun.cluster_id.is_some() && client.admin().metadata().await?.cluster_id != begun.cluster_id {
        let text = format!("directory {} holds an incomplete backup of another cluster", args.dir.display());
        return Err(Failure::usage(text).hint("choose another directory"));
    }
    if !args.topics.is_empty() {
        return Err(Failure::usage(
            "the topics of an interrupted backup cannot be changed: to resume it, omit --topic",
        ));
    }
    if !args.quiet {
        say(&format!("[info] resuming the backup that was started at {}", begun.started));
    }
    Ok(begun)
}

/// Looks up what there is to save.
async fn begin(client: &Client, args: &BackupArgs) -> Result<Manifest, Failure> {
    let dir = args.dir.as_path();
    let list = || {
        std::fs::create_dir_all(dir)?;
        Ok(std::fs::read_dir(dir)?.next().is_none())
    };
    if !list().map_err(|error| at_path("use", dir, &error))? {
        let text = format!("directory {} is not empty, and holds no backup to resume", dir.display());
        return Err(Failure::usage(text).hint("choose another directory"));
    }
    let admin = client.admin();
    let cluster_id = admin.metadata().await?.cluster_id;
    let mut omitted = Vec::new();
    let version = match Backup::new(client).export_delayed(CURSOR_MAX).await {
        Ok(_) => FORMAT_STORED,
        Err(error) if is_unsupported(&error) => {
            omitted.push(OLD_BROKERS.to_owned());
            FORMAT_PLAIN
        }
        Err(error) => return Err(error.into()),
    };
    let topics = admin.topics(false).await?.topics.into_iter().map(|topic| SavedTopic {
        name: topic.name,
        id: topic.id,
        partitions: u32::try_from(topic.partition_count).unwrap_or(u32::MAX),
        config: topic.config,
        logs: Vec::new(),
        progress: None,
        delayed: None,
        ends: BTreeMap::new(),
    });
    let mut manifest =
        Manifest::begin(version, cluster_id, topics.collect(), groups(client, &mut omitted).await?);
    manifest.omitted = omitted;
    manifest.only(&args.topics)?;
    match admin.grants().await {
        Ok(_) => manifest.with_grants = version == FORMAT_STORED && args.topics.is_empty(),
        Err(error) if error.code() == Some(ErrorCode::Forbidden) => {
            leave_out_unreadable(client, &mut manifest, !args.topics.is_empty()).await?;
        }
        Err(error) if is_unsupported(&error) => {}
        Err(error) => return Err(error.into()),
    }
    // Before any other file: a directory with files and no manifest could not be resumed.
    manifest.store(dir)?;
    Ok(manifest)
}

/// Returns the groups with their committed offsets and queue settings.
async fn groups(client: &Client, omitted: &mut Vec<String>) -> Result<Vec<SavedGroup>, Failure> {
    let (admin, mut groups) = (client.admin(), Vec::new());
    for group in admin.groups().await?.groups {
        let (positions, work) = match admin.group_status(&group.group_id).await {
            Ok(found) => (found.partitions, found.work.into_iter().map(Into::into).collect()),
            // It ended since.
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => continue,
            Err(error) if error.code() == Some(ErrorCode::ValidationFailed) => {
                omitted.push(format!(
                    "group {:?}: brokers before 0.3.0 do not accept this group's name in a URL",
                    group.group_id
                ));
                continue;
            }
            Err(error) => return Err(Failure::from(error).about(&format!("group {}", group.group_id))),
        };
        let positions = positions.into_iter().map(|place| SavedPosition {
            topic: place.topic,
            partition: place.partition,
            committed: place.committed,
        });
        let name = GroupId::try_from(group.group_id.as_str());
        let name = name.map_err(|error| Failure::local(error.to_string()))?;
        groups.push(SavedGroup { group: name, positions: positions.collect(), work });
    }
    Ok(groups)
}

/// Leaves out what a caller who is no administrator may not read, and records that. A topic that was `named` is an error.
async fn leave_out_unreadable(client: &Client, manifest: &mut Manifest, named: bool) -> Result<(), Failure> {
    for topic in std::mem::take(&mut manifest.topics) {
        match Source::new(client, manifest.version, &topic, 0).end().await {
            Err(error) if error.code() == Some(ErrorCode::Forbidden) && named => return Err(error.into()),
            Err(error) if error.code() == Some(ErrorCode::Forbidden) => {
                manifest.omitted.push(format!("topic {}: your token is not allowed to read it", topic.name));
            }
            // Any other error shows again when the topic is saved.
            Ok(_) | Err(_) => manifest.topics.push(topic),
        }
    }
    manifest.drop_lost_positions();
    let what = if named { "groups" } else { "grants, and any other topics and groups" };
    manifest.omitted.push(format!(
        "{what} that your token is not allowed to read. To back up everything, use an administrator's token"
    ));
    Ok(())
}

async fn save_all(
    client: &Client,
    dir: &Path,
    manifest: &mut Manifest,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let mut missing = Vec::new();
    for (index, topic) in manifest.topics.iter().enumerate() {
        let is_saved = |partition: &u32| topic.logs.iter().any(|log| log.partition == *partition);
        for partition in (0..topic.partitions).filter(|partition| !is_saved(partition)) {
            let source = Source::new(client, manifest.version, topic, partition);
            let file = topic.file(&format!("{partition}.batches"));
            missing.push((index, source, file, topic.ends.get(&partition).copied()));
        }
    }
    let saving = missing
        .into_iter()
        .map(|(index, source, file, end)| async move { (index, source.save(dir, file, end, bar).await) });
    let mut saving = futures::stream::iter(saving).buffer_unordered(AT_ONCE);
    let (mut stored, mut failures) = (Instant::now(), Failures::default());
    while let Some((index, saved)) = saving.next().await {
        let topic = &mut manifest.topics[index];
        match saved {
            // A topic that was deleted meanwhile has no log, and is left out at the end.
            Ok(log) => topic.logs.extend(log),
            Err(failure) => {
                failures.add(&topic.name, failure);
                if !Failures::can_continue(client).await {
                    break;
                }
            }
        }
        if stored.elapsed() >= STORE_EVERY {
            manifest.store(dir)?;
            stored = Instant::now();
        }
    }
    for topic in &mut manifest.topics {
        topic.logs.sort_by_key(|log| log.partition);
    }
    manifest.store(dir)?;
    failures.into_result()
}

/// Leaves out topics that were deleted while they were saved, also if others of their names are there now.
async fn leave_out_replaced(client: &Client, manifest: &mut Manifest) -> Result<(), Failure> {
    let there: BTreeMap<String, TopicId> =
        client.admin().topics(false).await?.topics.into_iter().map(|topic| (topic.name, topic.id)).collect();
    manifest.topics.retain(|topic| {
        let stays = there.get(&topic.name) == Some(&topic.id) && !topic.logs.is_empty();
        if !stays {
            say(&format!("[WARN] topic {} was deleted during the backup and is skipped", topic.name));
        }
        stays
    });
    manifest.drop_lost_positions();
    Ok(())
}

/// Names the topics in which an open transaction may keep acknowledged records out of the backup.
async fn warn_of_transactions(client: &Client, manifest: &Manifest) {
    // Brokers of 0.2.0 have no such route, and no transactions.
    let Ok(all) = client.admin().transactions(None).await else { return };
    let open = all.transactions.iter().flat_map(|it| &it.topics).map(|it| &it.topic);
    let open: std::collections::BTreeSet<_> = open.chain(all.hanging.iter().map(|it| &it.topic)).collect();
    for topic in manifest.topics.iter().filter(|topic| open.contains(&topic.name)) {
        say(&format!(
            "[WARN] topic {} has an open transaction: while it stays open, the records behind it are not saved",
            topic.name
        ));
    }
}

/// Prints what a backup lacks.
pub(crate) fn warn_of_omissions(manifest: &Manifest) {
    manifest.omitted.iter().for_each(|omitted| say(&format!("[WARN] not in the backup: {omitted}")));
}

/// Lists what a backup holds.
pub(crate) fn shown(manifest: &Manifest) -> String {
    let entries = |file: &Option<SavedFile>| file.as_ref().map_or(0, |file| file.entries);
    let mut rows = table(&["topic", "partitions", "records", "size", "delayed"]);
    for topic in &manifest.topics {
        rows.add_row([
            topic.name.clone(),
            topic.partitions.to_string(),
            topic.records().to_string(),
            HumanBytes(topic.files().map(|(_, bytes, _)| bytes).sum()).to_string(),
            entries(&topic.delayed).to_string(),
        ]);
    }
    let (groups, grants) = (manifest.groups.len(), entries(&manifest.grants));
    format!("{rows}\n\nand {groups} consumer group(s) and {grants} grant(s), started at {}", manifest.started)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_refused_and_paths_that_resemble_them_are_not() {
        for url in ["s3://b/x", "https://user:password@host/x", "git+ssh://h", "file:///tmp/x"] {
            assert!(require_local(Path::new(url)).is_err(), "{url}");
        }
        for path in ["backup", "monday-12:30", "./s3://b", "s3:/b/x", "/mnt/a://b"] {
            assert!(require_local(Path::new(path)).is_ok(), "{path}");
        }
    }
}
