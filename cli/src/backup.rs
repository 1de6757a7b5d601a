//! `pubsub backup`: backs up a running cluster to a directory or a bucket.

mod bucket;
pub(crate) mod catalog;
mod delayed;
mod destination;
mod encryption;
mod failures;
mod files;
mod format;
mod manifest;
mod origin;
mod partition;
mod prune;
mod s3;
mod spool;
mod state;
mod upload;

pub(crate) use bucket::Bucket;
pub(crate) use failures::Failures;
pub(crate) use format::{EXTENDED_FEATURE_LEVEL, FORMAT_PLAIN};
pub(crate) use manifest::{Manifest, SavedFile, SavedGroup, SavedLog, SavedTopic};
pub(crate) use origin::{Origin, Verifier};
pub(crate) use s3::StorageArgs;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use catalog::{Summary, shown_pruned};
use clap::Args;
use destination::Destination;
use format::{
    FORMAT_CHUNKED, FORMAT_CHUNKED_EXTENDED, FORMAT_STORED, is_extended_queue, is_extended_topic,
};
use futures::StreamExt;
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use manifest::{SavedPosition, at_path, now};
use partition::Source;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::backup::CURSOR_MAX;
use pubsub_core::ids::{GroupId, TopicId};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::{SelectorStatus, WorkSettings, WorkStatus};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;
use upload::Upload;

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub backup backup-monday                    all topics, consumer offsets, work queues and access rules
  pubsub backup /mnt/backups/monday --topic orders --topic events
  pubsub backup s3://backups/prod --keep 30d     upload what is new, then delete old backups
  pubsub restore backup-monday --brokers http://new-cluster:8081

The cluster keeps running during a backup. Each partition is saved as it was at one point in time, so records
that are published later are not in the backup. That point in time is written to the backup's manifest.json.
To resume an interrupted backup, run the same command again.

Only an administrator can back up grants (access rules) and tenants. If anything is left out of the backup, the \
command lists it. Files in a directory are not encrypted, so restrict access to it as you do to the cluster.

Credentials for S3 come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the AWS credentials file, or the role \
of the pod, container or instance. Set AWS_REGION to the bucket's region.";

/// Describes the data that is missing from a backup in the original format (`FORMAT_PLAIN`), which
/// is used if a broker is older than 0.3.0.
const OLD_BROKERS: &str = "grants, delayed records, offsets of consumers without a group, out-of-order work queue acknowledgements, \
and the exact bytes and timestamps of Kafka records. These are missing because a broker is older than 0.3.0: \
take a new backup after you upgrade the brokers";
/// How long a command keeps trying to reach a broker. It is long enough for the cluster to recover
/// from the failure of some brokers.
const RETRY_DEADLINE: Duration = Duration::from_secs(60);
/// Maximum number of partitions that are copied concurrently. Each uses a few MiB of memory.
pub(crate) const AT_ONCE: usize = 4;
/// How often progress is saved to the manifest.
const STORE_EVERY: Duration = Duration::from_secs(1);

/// Arguments of `pubsub backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// A new or empty local directory, or s3://BUCKET/PREFIX; to resume an interrupted backup, give the same again
    #[arg(value_name = "DESTINATION")]
    dir: PathBuf,
    /// Back up only this topic. Repeat the option for more topics. With this option, grants (access rules) and tenants are not backed up
    /// [default: all topics]
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// With s3://: upload everything, even if earlier backups have it
    #[arg(long)]
    full: bool,
    /// With s3://: afterwards, delete the backups that are older than this, such as 30d [default: delete none]
    #[arg(long, value_name = "DURATION", value_parser = s3::duration)]
    keep: Option<Duration>,
    /// Report the success to the brokers, which export its time as a metric. Only an administrator can do this
    #[arg(long)]
    report: bool,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    storage: StorageArgs,
}

/// The result of a backup into a bucket.
#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    backup: Summary,
    uploaded_bytes: u64,
    omitted: Vec<String>,
}

/// Creates a progress bar. Without a length, it only shows a count.
pub(crate) fn progress(quiet: bool, length: Option<u64>, template: &str) -> ProgressBar {
    let target = if quiet {
        ProgressDrawTarget::hidden()
    } else {
        ProgressDrawTarget::stderr()
    };
    let bar = ProgressBar::with_draw_target(length, target);
    bar.set_style(
        ProgressStyle::with_template(template).expect("the templates are constant and right"),
    );
    bar
}

/// Returns whether a request was rejected because some brokers are too old to export or import.
pub(crate) fn is_unsupported(error: &CallError) -> bool {
    matches!(
        error.problem_code(),
        Some(ProblemCode::RouteNotFound | ProblemCode::Unsupported)
    )
}

/// Runs a backup, or resumes an interrupted one.
pub(crate) async fn run(args: BackupArgs) -> Result<(), Failure> {
    let bucket = Bucket::at(&args.dir, &args.storage)?;
    let client = args.connection.client(RETRY_DEADLINE).await?;
    match &bucket {
        Some(bucket) => to_bucket(&client, &args, bucket).await?,
        None if args.full || args.keep.is_some() => {
            return Err(Failure::usage("--full and --keep apply only to s3:// URLs"));
        }
        None => to_directory(&client, &args).await?,
    }
    let reported = if args.report {
        client.admin().record_backup().await
    } else {
        Ok(())
    };
    if let Some((bucket, keep)) = bucket.zip(args.keep) {
        let pruned = prune::prune(&bucket, keep).await;
        let pruned = pruned
            .map_err(|failure| failure.about("the backup is complete, but pruning failed"))?;
        if !args.quiet {
            say(&format!("[info] {}", shown_pruned(&pruned)));
        }
    }
    reported.map_err(|error| {
        Failure::from(error).about("the backup is complete, but could not be reported")
    })
}

async fn to_bucket(client: &Client, args: &BackupArgs, bucket: &Bucket) -> Result<(), Failure> {
    let mut manifest = plan(client, args).await?;
    if manifest.version == FORMAT_PLAIN {
        return Err(Failure::local(
            "a backup into object storage needs brokers of version 0.3.0 or later",
        )
        .hint("upgrade the brokers, or back up into a directory"));
    }
    // Fail if the backup would be empty only because the token may not read any topic, for example
    // after its grants were revoked. The empty backup would become the newest one, and would
    // supersede earlier backups that contain data.
    if manifest.topics.is_empty() && !manifest.omitted.is_empty() {
        return Err(Failure::refused(
            ProblemCode::Forbidden,
            "your token is not allowed to read any topic",
        ));
    }
    manifest.version = if manifest.is_extended() {
        FORMAT_CHUNKED_EXTENDED
    } else {
        FORMAT_CHUNKED
    };
    let upload = Upload::start(bucket, &manifest, args.full).await?;
    let saved = tokio::select! {
        saved = save(client, Destination::Bucket(&upload), &mut manifest, args.quiet) => saved,
        failure = upload.keep_checkpointing() => Err(failure),
    };
    if let Err(failure) = saved {
        if !bucket.has_failed() {
            // The error is ignored: without the checkpoint, the next run only uploads a little
            // more.
            let _ = upload.write_checkpoint().await;
        }
        return Err(failure.hint(
            "earlier backups are unaffected. To resume, run the command again, without --full",
        ));
    }
    upload.commit(&manifest).await?;
    warn_of_omissions(&manifest);
    let backup = Summary::of(&upload.id, &manifest);
    let uploaded_bytes = upload.bytes.get();
    args.output.print(
        &Outcome {
            backup,
            uploaded_bytes,
            omitted: manifest.omitted.clone(),
        },
        |_| {
            format!(
                "{}\nsaved as backup {}, {} uploaded",
                shown(&manifest),
                upload.id,
                HumanBytes(uploaded_bytes)
            )
        },
    );
    Ok(())
}

async fn to_directory(client: &Client, args: &BackupArgs) -> Result<(), Failure> {
    let dir = args.dir.as_path();
    let mut manifest = match Manifest::load(dir)? {
        Some(Manifest {
            finished: Some(at), ..
        }) => {
            let text = format!(
                "directory {} already contains a backup, completed at {at}",
                dir.display()
            );
            return Err(Failure::usage(text).hint("choose another directory"));
        }
        Some(begun) => go_on(client, args, begun).await?,
        None => begin(client, args).await?,
    };
    let saved = save(
        client,
        Destination::Directory(dir),
        &mut manifest,
        args.quiet,
    )
    .await;
    saved.map_err(|failure| {
        failure.hint(format!(
            "`pubsub backup {}` resumes the backup",
            dir.display()
        ))
    })?;
    manifest.store(dir)?;
    warn_of_omissions(&manifest);
    args.output.print(&manifest, shown);
    Ok(())
}

/// Saves everything that the manifest does not list as saved yet, and marks the manifest as
/// finished.
async fn save(
    client: &Client,
    to: Destination<'_>,
    manifest: &mut Manifest,
    quiet: bool,
) -> Result<(), Failure> {
    if manifest.version != FORMAT_PLAIN && !manifest.state_saved {
        state::save(client, to, manifest).await?;
    }
    warn_of_transactions(client, manifest).await;
    let bar = progress(
        quiet,
        None,
        "{spinner} {pos} records saved, {per_sec}, {elapsed}",
    );
    let saved = save_all(client, to, manifest, &bar).await;
    bar.finish_and_clear();
    saved?;
    leave_out_replaced(client, manifest).await?;
    manifest.finished = Some(now());
    Ok(())
}

async fn go_on(client: &Client, args: &BackupArgs, begun: Manifest) -> Result<Manifest, Failure> {
    if begun.cluster_id.is_some() && client.admin().metadata().await?.cluster_id != begun.cluster_id
    {
        let text = format!(
            "directory {} holds an incomplete backup of another cluster",
            args.dir.display()
        );
        return Err(Failure::usage(text).hint("choose another directory"));
    }
    if !args.topics.is_empty() {
        return Err(Failure::usage(
            "the topics of an interrupted backup cannot be changed: to resume it, omit --topic",
        ));
    }
    if !args.quiet {
        say(&format!(
            "[info] resuming the backup that was started at {}",
            begun.started
        ));
    }
    Ok(begun)
}

/// Starts a backup in an empty directory.
async fn begin(client: &Client, args: &BackupArgs) -> Result<Manifest, Failure> {
    let dir = args.dir.as_path();
    let list = || {
        std::fs::create_dir_all(dir)?;
        Ok(std::fs::read_dir(dir)?.next().is_none())
    };
    if !list().map_err(|error| at_path("use", dir, &error))? {
        let text = format!(
            "directory {} is not empty, and holds no backup to resume",
            dir.display()
        );
        return Err(Failure::usage(text).hint("choose another directory"));
    }
    let manifest = plan(client, args).await?;
    // Write the manifest before any other file, because a directory with files and no manifest
    // could not be resumed.
    manifest.store(dir)?;
    Ok(manifest)
}

/// Determines what to save, and returns the initial manifest.
async fn plan(client: &Client, args: &BackupArgs) -> Result<Manifest, Failure> {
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
    let topics = admin
        .topics(false)
        .await?
        .topics
        .into_iter()
        .map(SavedTopic::from);
    let mut manifest = Manifest::begin(
        version,
        cluster_id,
        topics.collect(),
        groups(client, version, &mut omitted).await?,
    );
    manifest.omitted = omitted;
    manifest.only(&args.topics)?;
    manifest.selected.clone_from(&args.topics);
    manifest.selected.sort();
    manifest.selected.dedup();
    match admin.grant_specs().await {
        Ok(_) => manifest.with_grants = version == FORMAT_STORED && args.topics.is_empty(),
        Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
            leave_out_unreadable(client, &mut manifest, !args.topics.is_empty()).await?;
        }
        Err(error) if is_unsupported(&error) => {}
        Err(error) => return Err(error.into()),
    }

    let mut queues = manifest.groups.iter().flat_map(|group| &group.work);
    let mut configs = manifest.topics.iter().map(|topic| &topic.config);
    let has_selectors = manifest.groups.iter().any(|it| !it.selectors.is_empty());
    if has_selectors || queues.any(is_extended_queue) || configs.any(is_extended_topic) {
        manifest.extend_format();
    }
    Ok(manifest)
}

/// Returns the groups with their committed offsets and queue settings.
async fn groups(
    client: &Client,
    version: u32,
    omitted: &mut Vec<String>,
) -> Result<Vec<SavedGroup>, Failure> {
    let admin = client.admin();
    let mut groups = Vec::new();
    for group in admin.groups().await?.groups {
        let (positions, work, selectors) = match admin.group_status(&group.group_id).await {
            Ok(found) => (found.partitions, found.work, found.selectors),
            // The group was deleted after it was listed.
            Err(error) if error.problem_code() == Some(ProblemCode::GroupNotFound) => continue,
            Err(error) if error.problem_code() == Some(ProblemCode::ValidationFailed) => {
                omitted.push(format!(
                    "group {:?}: brokers before 0.3.0 do not accept this group's name in a URL",
                    group.group_id
                ));
                continue;
            }
            Err(error) => {
                return Err(Failure::from(error).about(&format!("group {}", group.group_id)));
            }
        };
        let positions = positions.into_iter().map(|place| SavedPosition {
            topic: place.topic,
            partition: place.partition,
            committed: place.committed,
        });
        let name = GroupId::try_from(group.group_id.as_str());
        let name = name.map_err(|error| Failure::local(error.to_string()))?;
        let selectors = selectors.iter().map(SelectorStatus::settings);
        let selectors = selectors.collect::<Result<_, _>>().map_err(|error| {
            Failure::local(format!(
                "group {name} has settings that this program can't save: {error}"
            ))
            .hint("use the `pubsub` version of the brokers")
        })?;
        groups.push(SavedGroup {
            selectors,
            group: name,
            positions: positions.collect(),
            work: work
                .into_iter()
                .map(|queue| saved_settings(queue, version))
                .collect(),
        });
    }
    Ok(groups)
}

/// Returns the settings to save for a queue, including who chose its dead-letter topic.
fn saved_settings(mut queue: WorkStatus, version: u32) -> WorkSettings {
    let principal = queue.dead_letter_principal.take();
    let mut settings = WorkSettings::from(queue);
    // The plain format has no extended version.
    settings.dead_letter_principal = principal.filter(|_| version != FORMAT_PLAIN);
    settings
}

/// Removes from the manifest the topics that the token may not read, and records them as omitted.
/// Used if the token is not an administrator's. If `named` is true, the user selected the topics
/// explicitly, so an unreadable topic is an error instead.
async fn leave_out_unreadable(
    client: &Client,
    manifest: &mut Manifest,
    named: bool,
) -> Result<(), Failure> {
    for topic in std::mem::take(&mut manifest.topics) {
        match Source::new(client, manifest.version, &topic, 0).end().await {
            Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) && named => {
                return Err(error.into());
            }
            Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
                manifest.omitted.push(format!(
                    "topic {}: your token is not allowed to read it",
                    topic.name
                ));
            }
            // Keep the topic despite any other error. The error will recur, and be reported, when
            // the topic is saved.
            Ok(_) | Err(_) => manifest.topics.push(topic),
        }
    }
    manifest.drop_lost_positions();
    let what = if named {
        "groups"
    } else {
        "grants, tenants, and any other topics and groups"
    };
    manifest.omitted.push(format!(
        "{what} that your token is not allowed to read. To back up everything, use an administrator's token"
    ));
    Ok(())
}

async fn save_all(
    client: &Client,
    to: Destination<'_>,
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
    let saving =
        missing
            .into_iter()
            .map(|(index, source, file, end)| async move {
                (index, source.save(to, file, end, bar).await)
            });
    let mut saving = futures::stream::iter(saving).buffer_unordered(AT_ONCE);
    let mut stored = Instant::now();
    let mut failures = Failures::default();
    while let Some((index, saved)) = saving.next().await {
        let topic = &mut manifest.topics[index];
        match saved {
            // `log` is `None` if the topic was deleted during the backup. `leave_out_replaced`
            // later removes such a topic from the manifest.
            Ok(log) => topic.logs.extend(log),
            Err(failure) => {
                failures.add(&topic.name, failure);
                if to.has_failed() || !Failures::can_continue(client).await {
                    break;
                }
            }
        }
        if stored.elapsed() >= STORE_EVERY {
            to.save_progress(manifest)?;
            stored = Instant::now();
        }
    }
    for topic in &mut manifest.topics {
        topic.logs.sort_by_key(|log| log.partition);
    }
    to.save_progress(manifest)?;
    failures.into_result()
}

/// Omits topics that were deleted during the backup, even if they have been recreated with the same
/// name.
async fn leave_out_replaced(client: &Client, manifest: &mut Manifest) -> Result<(), Failure> {
    let there: BTreeMap<String, TopicId> = client
        .admin()
        .topics(false)
        .await?
        .topics
        .into_iter()
        .map(|topic| (topic.name, topic.id))
        .collect();
    manifest.topics.retain(|topic| {
        // Keep a topic only if it still exists and all of its partitions were saved. The first
        // check alone is not enough, because a broker with stale metadata may still list a topic
        // that was deleted partway through the backup.
        let stays = there.get(&topic.name) == Some(&topic.id) && topic.is_complete();
        if !stays {
            say(&format!(
                "[WARN] topic {} was deleted during the backup and is skipped",
                topic.name
            ));
        }
        stays
    });
    manifest.drop_lost_positions();
    Ok(())
}

/// Warns about topics that have an open transaction. While a transaction is open, the backup omits
/// the later records in its partitions, even if they were acknowledged.
async fn warn_of_transactions(client: &Client, manifest: &Manifest) {
    // Ignore a failed request. Brokers of version 0.2.0 do not have this API, and do not support
    // transactions either.
    let Ok(all) = client.admin().transactions(None).await else {
        return;
    };
    let open = all
        .transactions
        .iter()
        .flat_map(|it| &it.topics)
        .map(|it| &it.topic);
    let open: std::collections::BTreeSet<_> =
        open.chain(all.hanging.iter().map(|it| &it.topic)).collect();
    for topic in manifest
        .topics
        .iter()
        .filter(|topic| open.contains(&topic.name))
    {
        say(&format!(
            "[WARN] topic {} has an open transaction: while it stays open, the records behind it are not saved",
            topic.name
        ));
    }
}

/// Prints what a backup omits.
pub(crate) fn warn_of_omissions(manifest: &Manifest) {
    manifest
        .omitted
        .iter()
        .for_each(|omitted| say(&format!("[WARN] not in the backup: {omitted}")));
}

/// Formats a table of a backup's contents.
pub(crate) fn shown(manifest: &Manifest) -> String {
    let entries = |file: &Option<SavedFile>| file.as_ref().map_or(0, |file| file.entries);
    let mut rows = table(&["topic", "partitions", "records", "size", "delayed"]);
    for topic in &manifest.topics {
        rows.add_row([
            topic.name.clone(),
            topic.partitions.to_string(),
            topic.records().to_string(),
            HumanBytes(topic.files().map(|file| file.bytes).sum()).to_string(),
            topic
                .delayed_records
                .unwrap_or_else(|| entries(&topic.delayed))
                .to_string(),
        ]);
    }
    let groups = manifest.groups.len();
    let grants = entries(&manifest.grants);
    let tenants = entries(&manifest.tenants);
    let tenants = if tenants == 0 {
        String::new()
    } else {
        format!(", {tenants} tenant(s)")
    };
    format!(
        "{rows}\n\nand {groups} consumer group(s){tenants} and {grants} grant(s), started at {}",
        manifest.started
    )
}
