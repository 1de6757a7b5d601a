//! `pubsub backup`: backs up a running cluster to a directory or a bucket.

mod bucket;
pub(crate) mod catalog;
mod delayed;
mod destination;
mod encryption;
mod failures;
mod files;
mod format;
mod groups;
mod growth;
mod manifest;
mod missing;
mod origin;
mod outage;
mod partition;
mod pending;
mod private;
mod prune;
mod records;
mod s3;
mod salvage;
mod spool;
mod state;
mod transactions;
mod upload;

pub(crate) use bucket::Bucket;
pub(crate) use failures::Failures;
pub(crate) use format::FORMAT_PLAIN;
pub(crate) use manifest::{Manifest, SavedFile, SavedGroup, SavedLog, SavedTopic};
pub(crate) use missing::Missing;
pub(crate) use origin::{Origin, Verifier};
pub(crate) use records::AT_ONCE;
pub(crate) use s3::StorageArgs;
pub(crate) use salvage::salvage;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use catalog::{Summary, shown_pruned};
use clap::Args;
use destination::Destination;
use format::{
    FORMAT_STORED, chunked, is_extended_queue, is_extended_topic, needs_level_11,
    needs_queue_format,
};
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use manifest::{at_path, now};
use outage::Outage;
use partition::Source;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::backup::CURSOR_MAX;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::control::kafka_settings;
use pubsub_core::ids::TopicId;
use pubsub_core::limits::{DELAY_PARTITIONS, DELAY_TOPIC};
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;
use records::Partitions;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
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

Only an administrator can back up a whole cluster: with another token, use --topic. If anything is left out, the \
command lists it and exits with 1. Files in a directory are not encrypted, so restrict access to it as you do to the cluster.

Credentials for S3 come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the AWS credentials file, or the role \
of the pod, container or instance. Set AWS_REGION to the bucket's region.";

/// Describes the data that is missing from a backup in the original format (`FORMAT_PLAIN`), which
/// is used if a broker is older than 0.3.0.
const OLD_BROKERS: &str = "grants, delayed records, offsets of consumers without a group, out-of-order work queue acknowledgements, \
and the exact bytes and timestamps of Kafka records. These are missing because a broker is older than 0.3.0: \
take a new backup after you upgrade the brokers";
/// What a backup of named topics may omit without an administrator's token. It cannot tell.
const HIDDEN_GROUPS: &str = "groups that your token is not allowed to read. To back up everything, use an administrator's token";
/// The subdirectory for the backup that replaces an incomplete one. It is deleted before each
/// attempt, so its name must not be one that a user would choose.
const RETRY_DIR: &str = "pubsub-backup-replacement";

/// Arguments of `pubsub backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// A new or empty local directory, or s3://BUCKET/PREFIX; to resume an interrupted backup, give the same again
    #[arg(value_name = "DESTINATION")]
    dir: PathBuf,
    /// Back up only this topic, or those that match a pattern with *, and their dead-letter topics. Repeat the option for more.
    /// With this option, grants (access rules) and tenants are not backed up [default: all topics]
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
    /// How long to wait for an unavailable broker or partition, or for an open transaction. After that, the backup is incomplete
    #[arg(long, value_name = "DURATION", env = "PUBSUB_BACKUP_WAIT_FOR", default_value = "1m", value_parser = s3::duration)]
    wait_for: Duration,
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
struct BucketBackup {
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
    let client = args.connection.client(args.wait_for).await?;
    let outage = Outage::new(&client);
    let manifest = match &bucket {
        Some(bucket) => to_bucket(&outage, &args, bucket).await?,
        None if args.full || args.keep.is_some() => {
            return Err(Failure::usage("--full and --keep apply only to s3:// URLs"));
        }
        None => to_directory(&outage, &args).await?,
    };

    let complete = check_complete(&manifest, &args);
    let reported = if args.report && complete.is_ok() {
        client.admin().record_backup().await
    } else {
        Ok(())
    };
    if let Some((bucket, keep)) = bucket.zip(args.keep) {
        match prune::prune(&bucket, keep).await {
            Ok(_) if args.quiet => {}
            Ok(pruned) => say(&format!("[info] {}", shown_pruned(&pruned))),
            Err(failure) if complete.is_err() => failure.warn("pruning failed"),
            Err(failure) => return Err(failure.about("the backup is complete, but pruning failed")),
        }
    }
    complete?;
    reported.map_err(|error| {
        Failure::from(error).about("the backup is complete, but could not be reported")
    })
}

/// Fails if a finished backup lacks something that was unavailable, or that its token may not read.
fn check_complete(manifest: &Manifest, args: &BackupArgs) -> Result<(), Failure> {
    let summary = "the backup is saved, but incomplete";
    Missing::check(&manifest.missing(), summary).map_err(|failure| {
        failure
            .hint("`pubsub cluster status` shows which brokers are missing or hold corrupt data. Back up again when that is fixed")
            .hint(format!(
                "`pubsub restore {} --allow-partial` restores what was saved",
                args.dir.display()
            ))
    })?;

    if manifest.omitted.iter().all(|what| what == HIDDEN_GROUPS) {
        return Ok(());
    }
    Err(Failure::local(format!("{summary}: see the warnings"))
        .hint("use an administrator's token, or select what your token may read with --topic"))
}

async fn to_bucket(
    outage: &Outage<'_>,
    args: &BackupArgs,
    bucket: &Bucket,
) -> Result<Manifest, Failure> {
    let mut manifest = plan(outage, &args.topics).await?;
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
    manifest.version = chunked(manifest.version);
    let upload = Upload::start(bucket, &manifest, args.full).await?;
    let saved = tokio::select! {
        saved = save(outage, Destination::Bucket(&upload), &mut manifest, args) => saved,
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
        &BucketBackup {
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
    Ok(manifest)
}

async fn to_directory(outage: &Outage<'_>, args: &BackupArgs) -> Result<Manifest, Failure> {
    let client = outage.client;
    let dir = args.dir.as_path();
    let mut manifest = match Manifest::load(dir)? {
        Some(earlier) if earlier.finished.is_some() && !earlier.is_complete() => {
            check_same(client, args, &earlier).await?;
            return replace(outage, args, &earlier).await;
        }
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
        None => begin(outage, args).await?,
    };
    let saved = save(outage, Destination::Directory(dir), &mut manifest, args).await;
    saved.map_err(|failure| {
        failure.hint(format!(
            "`pubsub backup {}` resumes the backup",
            dir.display()
        ))
    })?;
    manifest.store(dir)?;
    warn_of_omissions(&manifest);
    args.output.print(&manifest, shown);
    Ok(manifest)
}

/// Replaces an incomplete backup in a directory with a complete one. The new one starts from
/// nothing, because consumer progress must be saved before records, and records before schemas.
/// The earlier backup can be restored until the new one is complete.
async fn replace(
    outage: &Outage<'_>,
    args: &BackupArgs,
    earlier: &Manifest,
) -> Result<Manifest, Failure> {
    let dir = args.dir.as_path();
    let retry = dir.join(RETRY_DIR);
    let remove_retry = || match std::fs::remove_dir_all(&retry) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(at_path("remove", &retry, &error))
        }
        _ => Ok(()),
    };
    remove_retry()?;
    private::create_private_dir(&retry).map_err(|error| at_path("create", &retry, &error))?;

    let mut manifest = plan(outage, &earlier.selected).await?;
    let to = Destination::Directory(&retry);
    save(outage, to, &mut manifest, args).await?;
    let summary = "the new backup was discarded, because it is incomplete too";
    if let Err(failure) = Missing::check(&manifest.missing(), summary) {
        remove_retry()?;
        return Err(
            failure.hint("the earlier one is unchanged. To keep both, use another directory")
        );
    }
    manifest.move_up(dir, RETRY_DIR)?;

    for stored in earlier.files() {
        Destination::Directory(dir).discard(stored.file);
    }
    warn_of_omissions(&manifest);
    args.output.print(&manifest, shown);
    Ok(manifest)
}

/// Saves everything that the manifest does not list as saved yet, and marks the manifest as
/// finished.
async fn save(
    outage: &Outage<'_>,
    to: Destination<'_>,
    manifest: &mut Manifest,
    args: &BackupArgs,
) -> Result<(), Failure> {
    let client = outage.client;
    let mut pending = if manifest.version != FORMAT_PLAIN && !manifest.state_saved {
        state::save(outage, to, manifest, args).await?
    } else {
        delayed::reload(to, manifest).await?
    };

    let bar = progress(
        args.quiet,
        None,
        "{spinner} {pos} records saved, {per_sec}, {elapsed}",
    );

    let saved = tokio::select! {
        saved = records::save(outage, to, manifest, &bar) => saved,
        never = pending.follow(outage) => match never {},
    };
    bar.finish_and_clear();
    let unavailable = saved?;
    pending.finish(outage, to, manifest).await?;
    leave_out_replaced(client, manifest, &unavailable).await?;
    if !manifest.is_complete() {
        manifest.mark_incomplete();
    }
    manifest.finished = Some(now());
    Ok(())
}

/// Checks that the command continues the backup that its directory holds.
async fn check_same(client: &Client, args: &BackupArgs, begun: &Manifest) -> Result<(), Failure> {
    if begun.cluster_id.is_some() && client.admin().metadata().await?.cluster_id != begun.cluster_id
    {
        let text = format!(
            "directory {} holds an incomplete backup of another cluster",
            args.dir.display()
        );
        return Err(Failure::usage(text).hint("choose another directory"));
    }
    let named: std::collections::BTreeSet<_> = args.topics.iter().collect();
    if !named.is_empty() && !named.into_iter().eq(&begun.selected) {
        return Err(Failure::usage(
            "the topics of an interrupted backup cannot be changed: to resume it, omit --topic",
        ));
    }
    Ok(())
}

async fn go_on(client: &Client, args: &BackupArgs, begun: Manifest) -> Result<Manifest, Failure> {
    check_same(client, args, &begun).await?;
    if !args.quiet {
        say(&format!(
            "[info] resuming the backup that was started at {}",
            begun.started
        ));
    }
    Ok(begun)
}

/// Starts a backup in an empty directory.
async fn begin(outage: &Outage<'_>, args: &BackupArgs) -> Result<Manifest, Failure> {
    let dir = args.dir.as_path();
    let list = || {
        private::create_private_dir(dir)?;
        Ok(std::fs::read_dir(dir)?.next().is_none())
    };
    if !list().map_err(|error| at_path("use", dir, &error))? {
        let text = format!(
            "directory {} is not empty, and holds no backup to resume",
            dir.display()
        );
        return Err(Failure::usage(text).hint("choose another directory"));
    }
    let manifest = plan(outage, &args.topics).await?;
    // Write the manifest before any other file, because a directory with files and no manifest
    // could not be resumed.
    manifest.store(dir)?;
    Ok(manifest)
}

/// Determines what to save, and returns the initial manifest.
async fn plan(outage: &Outage<'_>, named: &[String]) -> Result<Manifest, Failure> {
    let client = outage.client;
    let admin = client.admin();
    let cluster_id = admin.metadata().await?.cluster_id;
    let mut omitted = Vec::new();
    let backup = Backup::new(client);
    let probe = backup.export_delayed(CURSOR_MAX);
    let version = match outage.read(DELAY_TOPIC, DELAY_PARTITIONS - 1, probe).await {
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
    let mut manifest = Manifest::begin(version, cluster_id, topics.collect(), Vec::new());
    manifest.omitted = omitted;
    groups::add(outage, &mut manifest).await?;
    manifest.only(&manifest.with_dead_letters(manifest.matching(named)?));
    manifest.selected = named.to_vec();
    manifest.selected.sort();
    manifest.selected.dedup();
    match admin.grant_specs().await {
        Ok(_) => manifest.with_grants = version == FORMAT_STORED && named.is_empty(),
        Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
            leave_out_unreadable(client, &mut manifest, named).await?;
        }
        Err(error) if is_unsupported(&error) => {}
        Err(error) => return Err(error.into()),
    }
    growth::add(client, &mut manifest).await?;

    let mut queues = manifest.groups.iter().flat_map(|group| &group.work);
    let mut configs = manifest.topics.iter().map(|topic| &topic.config);
    let has_selectors = manifest.groups.iter().any(|it| !it.selectors.is_empty());
    if has_selectors || queues.any(is_extended_queue) || configs.any(is_extended_topic) {
        manifest.extend_format();
    }
    let groups = manifest.groups.iter();
    let mut settings = groups.flat_map(|group| group.work.iter().chain(&group.selectors));
    let mut topics = manifest.topics.iter();
    if topics.any(|it| needs_level_10(&it.config)) || settings.any(needs_queue_format) {
        manifest.extend_format_for_queues();
    }
    if manifest.topics.iter().any(|it| needs_level_11(&it.config)) {
        manifest.extend_format_for_level_11();
    }
    Ok(manifest)
}

/// Returns whether an older release would restore a topic without some of its settings.
fn needs_level_10(config: &TopicConfig) -> bool {
    let settings = TopicPatch::like(config);
    let mut kafka_names = settings.kafka_settings.keys();
    config.index_keys()
        || settings.describes_values()
        || kafka_names.any(|name| kafka_settings::is_newer(name))
}

/// Returns whether a topic belongs to a schema registry. A tenant's has the tenant's prefix.
pub(crate) fn holds_schemas(topic: &str) -> bool {
    topic.ends_with("_schemas")
}

/// Removes from the manifest the topics that the token may not read, and records them as omitted.
/// Used if the token is not an administrator's. An unreadable topic that the user has `named` is an
/// error instead.
async fn leave_out_unreadable(
    client: &Client,
    manifest: &mut Manifest,
    named: &[String],
) -> Result<(), Failure> {
    for topic in std::mem::take(&mut manifest.topics) {
        match Source::new(client, manifest.version, &topic, 0).end().await {
            Err(error)
                if error.problem_code() == Some(ProblemCode::Forbidden)
                    && named.contains(&topic.name) =>
            {
                return Err(error.into());
            }
            Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
                manifest.omit_unreadable(&topic.name);
            }
            // Keep the topic despite any other error. The error will recur, and be reported, when
            // the topic is saved.
            Ok(_) | Err(_) => manifest.topics.push(topic),
        }
    }
    manifest.drop_lost_positions();
    manifest.omitted.push(if named.is_empty() {
        format!("grants, tenants, and any other topics and {HIDDEN_GROUPS}")
    } else {
        HIDDEN_GROUPS.to_owned()
    });
    Ok(())
}

/// Omits topics that were deleted during the backup, even if they have been recreated with the same
/// name.
async fn leave_out_replaced(
    client: &Client,
    manifest: &mut Manifest,
    unavailable: &Partitions,
) -> Result<(), Failure> {
    let there: BTreeMap<String, TopicId> = client
        .admin()
        .topics(false)
        .await?
        .topics
        .into_iter()
        .map(|topic| (topic.name, topic.id))
        .collect();
    manifest.topics.retain(|topic| {
        // Keep a topic only if it still exists and all of its available partitions were saved. The
        // first check alone is not enough, because a broker with stale metadata may still list a
        // topic that was deleted partway through the backup.
        let is_unavailable = |partition| unavailable.contains(&(topic.id, partition));
        let stays = there.get(&topic.name) == Some(&topic.id)
            && topic.unsaved().into_iter().all(is_unavailable);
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
