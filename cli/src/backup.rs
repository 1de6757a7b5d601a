//! `pubsub backup`: records, settings and groups' positions of a running cluster, as files.

mod files;
mod manifest;

pub(crate) use files::{LogReader, verify};
pub(crate) use manifest::{Manifest, SavedGroup, SavedLog, SavedPosition, SavedTopic, at_path};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use clap::Args;
use files::LogWriter;
use futures::StreamExt;
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use manifest::now;
use pubsub_client::Client;
use pubsub_client::log::PartitionLog;
use pubsub_core::ids::{GroupId, Offset, TopicId};
use pubsub_core::wire::error::ErrorCode;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub backup backup-monday                    all topics, and how far consumer groups have come
  pubsub backup /mnt/backups/monday --topic orders --topic events
  pubsub restore backup-monday --brokers http://new-cluster:8081

The cluster goes on meanwhile. Each partition is saved as it was at one moment, which the manifest names: all
records that were committed then. If it is cut off, the same command goes on where it was. Records are saved
as consumers see them, not encrypted: keep the directory as safe as the cluster.";

/// How long a command looks for brokers that answer: longer than the loss of some.
const PATIENCE: Duration = Duration::from_secs(60);
/// Partitions that are copied at the same time; each takes some MiB of memory.
pub(crate) const AT_ONCE: usize = 4;
/// How often the manifest tells what is done.
const STORE_EVERY: Duration = Duration::from_secs(1);
/// Answers without records, a second each, after which a partition is given up that should have some.
const EMPTY_MAX: u32 = 60;

/// Arguments of `pubsub backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Where to: a new or empty directory, or one of a backup that was cut off
    dir: PathBuf,
    /// Only this topic; may be given more than once [default: all]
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

/// Saves what is not saved yet.
pub(crate) async fn run(args: BackupArgs) -> Result<(), Failure> {
    let dir = args.dir.as_path();
    let client = args.connection.client(PATIENCE)?;
    let mut manifest = match Manifest::load(dir)? {
        Some(Manifest { finished: Some(at), .. }) => {
            let text = format!("{} holds a backup, which was finished at {at}", dir.display());
            return Err(Failure::usage(text).hint("name another directory"));
        }
        Some(begun) => go_on(&client, &args, begun).await?,
        None => begin(&client, &args).await?,
    };
    let bar = progress(args.quiet, None, "{spinner} {pos} records saved, {per_sec}, {elapsed}");
    let saved = save_all(&client, dir, &mut manifest, &bar).await;
    bar.finish_and_clear();
    let again = || format!("`pubsub backup {}` goes on where it was", dir.display());
    saved.map_err(|failure| failure.hint(again()))?;
    leave_out_replaced(&client, &mut manifest).await.map_err(|failure| failure.hint(again()))?;
    manifest.finished = Some(now());
    manifest.store(dir)?;
    args.output.print(&manifest, shown);
    Ok(())
}

async fn go_on(client: &Client, args: &BackupArgs, begun: Manifest) -> Result<Manifest, Failure> {
    if begun.cluster_id.is_some() && client.admin().metadata().await?.cluster_id != begun.cluster_id {
        let text = format!("{} holds the beginning of another cluster's backup", args.dir.display());
        return Err(Failure::usage(text).hint("name another directory"));
    }
    if !args.topics.is_empty() {
        return Err(Failure::usage("a backup that was begun goes on with its topics: leave out --topic"));
    }
    if !args.quiet {
        say(&format!("[info] goes on with the backup that was begun at {}", begun.started));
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
        let text = format!("{} is not empty, and holds no backup", dir.display());
        return Err(Failure::usage(text).hint("name another directory"));
    }
    let admin = client.admin();
    let cluster_id = admin.metadata().await?.cluster_id;
    let topics = admin.topics(false).await?.topics.into_iter().map(|topic| SavedTopic {
        name: topic.name,
        id: topic.id,
        partitions: u32::try_from(topic.partition_count).unwrap_or(u32::MAX),
        config: topic.config,
        logs: Vec::new(),
    });
    let topics = topics.collect();
    let mut groups = Vec::new();
    for group in admin.groups().await?.groups {
        let (positions, work) = match admin.group(&group.group_id).await {
            Ok(found) => (found.partitions, found.work.into_iter().map(Into::into).collect()),
            // It ended since.
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => continue,
            Err(error) => return Err(error.into()),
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
    let mut manifest = Manifest::begin(cluster_id, topics, groups);
    manifest.only(&args.topics)?;
    manifest.store(dir)?;
    Ok(manifest)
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
            missing.push((
                index,
                partition,
                topic.file(partition),
                (client.partition_log(&topic.name, partition), topic.config.compact),
            ));
        }
    }
    let save = |(index, partition, file, source): (usize, u32, PathBuf, (PartitionLog, bool))| async move {
        let saved = save((&source.0, source.1), dir, file, partition, bar).await;
        saved.map(|log| (index, log))
    };
    let mut saving = futures::stream::iter(missing).map(save).buffer_unordered(AT_ONCE);
    let mut stored = Instant::now();
    while let Some(saved) = saving.next().await {
        match saved {
            Ok((index, Some(log))) => manifest.topics[index].logs.push(log),
            // Deleted meanwhile: it is left out at the end.
            Ok((_, None)) => {}
            Err(failure) => {
                manifest.store(dir)?;
                return Err(failure);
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
    Ok(())
}

/// Saves one partition up to where it ends now; `None` if its topic is gone.
async fn save(
    (source, compacted): (&PartitionLog, bool),
    dir: &Path,
    file: PathBuf,
    partition: u32,
    bar: &ProgressBar,
) -> Result<Option<SavedLog>, Failure> {
    let path = dir.join(&file);
    let mut writer = LogWriter::create(path.clone())?;
    let (mut span, mut at, mut empty): (Option<Span>, String, u32) = (None, String::new(), 0);
    loop {
        let page = match source.read(span.map(|span| span.next)).await {
            Ok(page) => page,
            Err(error) if error.code() == Some(ErrorCode::TopicNotFound) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let span = span.get_or_insert_with(|| {
            at = now();
            let end = page.high_watermark;
            let first = page.batches.first().map_or(end, |batch| batch.base_offset());
            Span { start: first, next: first, end, compacted }
        });
        let before = span.next;
        for batch in &page.batches {
            match span.take(batch.base_offset(), batch.end_offset()) {
                Taken::Next => {}
                Taken::First => {
                    // First, since what it still holds would be written into the new file.
                    drop(writer);
                    writer = LogWriter::create(path.clone())?;
                }
                Taken::No => continue,
            }
            writer.write(batch)?;
            bar.inc(u64::from(batch.count()));
        }
        if span.next >= span.end {
            let (bytes, sha256) = writer.finish()?;
            return Ok(Some(SavedLog {
                partition,
                file,
                at,
                start: span.start,
                end: span.end,
                bytes,
                sha256,
            }));
        }
        empty = if span.next == before { empty + 1 } else { 0 };
        if empty >= EMPTY_MAX {
            let text = format!("{} can't be read from offset {} on", file.display(), span.next);
            return Err(Failure::local(text).hint("`pubsub cluster status` shows which brokers are missing"));
        }
    }
}

/// What of a partition is saved, and where it is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    start: Offset,
    next: Offset,
    end: Offset,
    /// Whether records may be missing in between.
    compacted: bool,
}

/// What to do with a batch.
#[derive(Debug, PartialEq, Eq)]
enum Taken {
    Next,
    /// What was saved before is to go: records between it and this one were deleted meanwhile, and so were all before them.
    First,
    No,
}

impl Span {
    fn take(&mut self, base: Offset, end: Offset) -> Taken {
        if end <= self.next || self.next >= self.end {
            return Taken::No;
        }
        let follows = base <= self.next || self.compacted;
        if !follows {
            self.start = base.min(self.end);
        }
        self.next = end;
        match (follows, base < self.end) {
            (true, _) => Taken::Next,
            (false, _) => Taken::First,
        }
    }
}

/// Leaves out topics that were deleted while they were saved, also if others of their names are there now.
async fn leave_out_replaced(client: &Client, manifest: &mut Manifest) -> Result<(), Failure> {
    let there: BTreeMap<String, TopicId> =
        client.admin().topics(false).await?.topics.into_iter().map(|topic| (topic.name, topic.id)).collect();
    manifest.topics.retain(|topic| {
        let stays = there.get(&topic.name) == Some(&topic.id) && !topic.logs.is_empty();
        if !stays {
            say(&format!("[WARN] topic {} was deleted meanwhile and is left out", topic.name));
        }
        stays
    });
    manifest.drop_lost_positions();
    Ok(())
}

/// Lists what a backup holds.
pub(crate) fn shown(manifest: &Manifest) -> String {
    let mut rows = table(&["topic", "partitions", "records", "size"]);
    for topic in &manifest.topics {
        rows.add_row([
            topic.name.clone(),
            topic.partitions.to_string(),
            topic.logs.iter().map(|log| log.end - log.start).sum::<u64>().to_string(),
            HumanBytes(topic.logs.iter().map(|log| log.bytes).sum()).to_string(),
        ]);
    }
    let groups = manifest.groups.len();
    format!("{rows}\n\nand the positions of {groups} consumer group(s), begun at {}", manifest.started)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_saved_without_gaps_even_while_its_oldest_records_are_deleted() {
        let mut span = Span { start: 10, next: 10, end: 40, compacted: false };
        assert_eq!(span.take(10, 15), Taken::Next);
        assert_eq!(span.take(10, 15), Taken::No, "read twice");
        assert_eq!(span.take(15, 20), Taken::Next);
        assert_eq!(span.take(30, 35), Taken::First);
        assert_eq!(span, Span { start: 30, next: 35, end: 40, compacted: false });
        assert_eq!(span.take(35, 45), Taken::Next, "a batch is kept whole");
        assert_eq!(span.take(45, 50), Taken::No);
        let mut gone = Span { start: 10, next: 20, end: 40, compacted: false };
        assert_eq!(gone.take(60, 70), Taken::First);
        assert_eq!((gone.start, gone.end), (40, 40), "nothing is left of what was there");
        let mut compacted = Span { start: 10, next: 10, end: 40, compacted: true };
        assert_eq!(compacted.take(30, 35), Taken::Next);
        assert_eq!((compacted.start, compacted.next), (10, 35));
    }
}
