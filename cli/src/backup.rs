//! `pubsub backup`: backs up a running cluster to a directory or a bucket.

pub(crate) mod catalog;
mod delayed;
mod encryption;
mod failures;
pub(crate) mod files;
mod manifest;
mod missing;
mod origin;
mod partition;
mod pending;
mod plan;
mod prune;
mod records;
mod repository;
mod salvage;
mod spool;
mod storage;
mod transactions;
mod upload;
mod writers;

pub(crate) use failures::Failures;
pub(crate) use manifest::{Manifest, SavedFile, SavedGroup, SavedLog, SavedTopic};
pub(crate) use missing::Missing;
pub(crate) use origin::{Origin, Verifier};
pub(crate) use records::AT_ONCE;
pub(crate) use repository::Repository;
pub(crate) use salvage::salvage;
pub(crate) use storage::StorageArgs;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use crate::snapshot::{self, Outage};
use catalog::{Summary, shown_pruned};
use clap::Args;
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use manifest::now;
use plan::Plan;
use pubsub_core::mirror::wire::Listing;
use records::Partitions;
use repository::{BACKUPS, DATA, RUNS};
use serde::Serialize;
use spool::Spool;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use transactions::Transactions;
use upload::Upload;

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub backup backups                          all topics, consumer offsets, work queues and access rules
  pubsub backup /mnt/backups --topic orders --topic events --key-file backup.key
  pubsub backup s3://backups/prod --keep 30d     save what is new, then delete old backups
  pubsub restore backups --brokers http://new-cluster:8081

The cluster keeps running during a backup. A destination holds any number of backups, and each saves only what is
new. To resume an interrupted backup, run the same command again.

Only an administrator can back up a whole cluster: with another token, use --topic. If anything is left out, the \
command lists it and exits with 1.

Credentials come from the variables that start with AWS_, AZURE_ or GOOGLE_, from the usual files, or from the role \
of the pod or machine. For S3, set AWS_REGION. For Azure, set AZURE_STORAGE_ACCOUNT_NAME.";

/// Arguments of `pubsub backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// A local directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX
    destination: PathBuf,
    /// Back up only this topic, or those that match a pattern with *, and their dead-letter topics. Repeat the option for more.
    /// With this option, grants (access rules) and tenants are not backed up [default: all topics]
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// Save everything, even if earlier backups have it
    #[arg(long)]
    full: bool,
    /// Afterwards, delete the backups that are older than this, such as 30d [default: delete none]
    #[arg(long, value_name = "DURATION", value_parser = storage::duration)]
    keep: Option<Duration>,
    /// Back up without a key, although the cluster encrypts its records at rest
    #[arg(long)]
    allow_unencrypted: bool,
    /// Report the success to the brokers, which export its time as a metric. Only an administrator can do this
    #[arg(long)]
    report: bool,
    /// How long to wait for an unavailable broker or partition, or for an open transaction. After that, the backup is incomplete
    #[arg(long, value_name = "DURATION", env = "PUBSUB_BACKUP_WAIT_FOR", default_value = "1m", value_parser = storage::duration)]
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

/// The result of a backup.
#[derive(Serialize)]
struct Saved {
    #[serde(flatten)]
    backup: Summary,
    uploaded_bytes: u64,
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

/// Runs a backup, or resumes an interrupted one.
pub(crate) async fn run(args: BackupArgs) -> Result<(), Failure> {
    if storage::parse(&args.destination)?.is_none() {
        prepare_directory(&args.destination)?;
    }
    let repository = Repository::at(&args.destination, &args.storage)?;
    let client = args.connection.client(args.wait_for).await?;
    let manifest = back_up(&Outage::tolerated(&client), &args, &repository).await?;

    let complete = check_complete(&manifest, &repository);
    let reported = if args.report && complete.is_ok() {
        client.admin().record_backup().await
    } else {
        Ok(())
    };
    if let Some(keep) = args.keep {
        match prune::prune(&repository, keep).await {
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

/// Creates the directory, or checks that it holds nothing but backups.
fn prepare_directory(dir: &Path) -> Result<(), Failure> {
    // A backup has all records, so only its owner may read it.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let names = || -> std::io::Result<Vec<_>> {
        std::fs::create_dir_all(dir)?;
        let entries = std::fs::read_dir(dir)?;
        entries.map(|entry| Ok(entry?.file_name())).collect()
    };
    let names = names().map_err(|error| files::at_path("use", dir, &error))?;

    let ours = [BACKUPS, RUNS, DATA, "lost+found"];
    let is_other = |name: &&std::ffi::OsString| {
        !ours.iter().any(|own| name == own) && !name.as_encoded_bytes().starts_with(b".")
    };
    let other = names.iter().find(is_other);
    let Some(other) = other.filter(|_| !dir.join(BACKUPS).is_dir()) else {
        return Ok(());
    };
    let text = format!(
        "directory {} holds other files, such as {}",
        dir.display(),
        other.display()
    );
    Err(Failure::usage(text).hint("choose another directory"))
}

/// Fails if a finished backup lacks something that was unavailable, or that its token may not read.
fn check_complete(manifest: &Manifest, repository: &Repository) -> Result<(), Failure> {
    let summary = "the backup is saved, but incomplete";
    Missing::check(&manifest.missing(), summary).map_err(|failure| {
        failure
            .hint("`pubsub cluster status` shows which brokers are missing or hold corrupt data. Back up again when that is fixed")
            .hint(format!(
                "`pubsub restore {} --allow-partial` restores what was saved",
                repository.url
            ))
    })?;

    if manifest.omitted.is_empty() {
        return Ok(());
    }
    Err(Failure::local(format!("{summary}: see the warnings"))
        .hint("use an administrator's token, or select what your token may read with --topic"))
}

async fn back_up(
    outage: &Outage<'_>,
    args: &BackupArgs,
    repository: &Repository,
) -> Result<Manifest, Failure> {
    let may_copy_secrets = repository.is_encrypted() || args.allow_unencrypted;
    let plan = Plan::read(outage, &args.topics, may_copy_secrets).await?;
    let upload = Upload::start(repository, &plan.manifest, args.full).await?;
    let saved = tokio::select! {
        saved = save(outage, &upload, plan, args) => saved,
        failure = upload.keep_checkpointing() => Err(failure),
    };
    if saved.is_err() && !repository.has_failed() {
        // The error is ignored: without the checkpoint, the next run only uploads a little more.
        let _ = upload.write_checkpoint().await;
    }
    let resume = "earlier backups are unaffected. To resume, run the command again, without --full";
    let manifest = saved.map_err(|failure| failure.hint(resume))?;
    upload.commit(&manifest).await?;

    warn_of_omissions(&manifest);
    let saved = Saved {
        backup: Summary::of(&upload.id, &manifest),
        uploaded_bytes: upload.bytes.get(),
    };
    let text = || {
        let (contents, bytes) = (shown(&manifest), HumanBytes(saved.uploaded_bytes));
        format!(
            "{contents}\nsaved as backup {}, {bytes} uploaded",
            upload.id
        )
    };
    match storage::parse(&args.destination)? {
        Some(_) => args.output.print(&saved, |_| text()),
        None => args.output.print(&manifest, |_| text()),
    }
    Ok(manifest)
}

/// Saves the progress and the delayed records before the records, so that they never refer to
/// records that the backup lacks.
async fn save(
    outage: &Outage<'_>,
    upload: &Upload<'_>,
    plan: Plan,
    args: &BackupArgs,
) -> Result<Manifest, Failure> {
    let mut manifest = plan.write(upload).await?;
    let about_transactions = |failure: Failure| failure.about("transactions");
    let transactions = Transactions::await_open(outage, &manifest, args.wait_for, args.quiet);
    let transactions = transactions.await.map_err(about_transactions)?;
    let mut spool = Spool::new(upload);
    let pending = delayed::collect(outage, &mut manifest, &mut spool).await;
    let mut pending = pending.map_err(|failure| failure.about("delayed records"))?;

    let template = "{spinner} {pos} records saved, {per_sec}, {elapsed}";
    let bar = progress(args.quiet, None, template);
    let saved = tokio::select! {
        saved = records::save(outage, upload, &mut manifest, &bar) => saved,
        never = pending.follow(outage) => match never {},
    };
    bar.finish_and_clear();
    let unavailable = saved?;
    pending.finish(outage, spool, &mut manifest).await?;

    let listing = snapshot::topics(outage.client, true).await?;
    leave_out_replaced(&mut manifest, &listing, &unavailable);
    let marked = transactions.mark_torn(&mut manifest, &listing).await;
    marked.map_err(about_transactions)?;
    manifest.unavailable = outage.skipped();
    manifest.finished = Some(now());
    Ok(manifest)
}

/// Omits topics that were deleted during the backup, even if they have been recreated with the same
/// name.
fn leave_out_replaced(manifest: &mut Manifest, listing: &Listing, unavailable: &Partitions) {
    let existing = BTreeSet::from_iter(listing.topics.iter().map(|topic| topic.id));
    manifest.topics.retain(|topic| {
        // Keep a topic only if it still exists and all of its available partitions were saved. The
        // first check alone is not enough, because a broker with stale metadata may still list a
        // topic that was deleted partway through the backup.
        let is_unavailable = |partition| unavailable.contains(&(topic.id, partition));
        let stays = existing.contains(&topic.id) && topic.unsaved().into_iter().all(is_unavailable);
        if !stays {
            say(&format!(
                "[WARN] topic {} was deleted during the backup and is skipped",
                topic.name
            ));
        }
        stays
    });
    manifest.drop_lost_positions();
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
    let access = [&manifest.tenants, &manifest.grants].map(entries);
    let rest = shown_rest(manifest.groups.len(), 0, access);
    format!("{rows}\n\n{rest}, started at {}", manifest.started)
}

/// Names what was saved or restored besides the topics.
pub(crate) fn shown_rest(groups: usize, delayed: u64, [tenants, grants]: [u64; 2]) -> String {
    let if_any = |count, what| match count {
        0 => String::new(),
        _ => format!(", {count} {what}(s)"),
    };
    let (delayed, tenants) = (if_any(delayed, "delayed record"), if_any(tenants, "tenant"));
    format!("and {groups} consumer group(s){delayed}{tenants} and {grants} grant(s)")
}
