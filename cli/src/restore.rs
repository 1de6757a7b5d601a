//! `pubsub restore`: restores a backup from `pubsub backup` into another cluster.

mod import;
mod owners;
mod progress;
mod queues;
mod state;
mod topics;

use crate::backup::{
    AT_ONCE, Failures, Manifest, Missing, Origin, Repository, SavedGroup, SavedTopic, StorageArgs,
    Verifier, catalog, files, progress as progress_bar, salvage, shown, shown_rest,
    warn_of_omissions,
};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use clap::Args;
use futures::StreamExt;
use import::Import;
use owners::Namespaces;
use progress::ProgressImport;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::feature::Feature;
use pubsub_core::ids::TopicName;
use pubsub_core::limits::REPLICATION_FACTOR_MAX;
use pubsub_core::wire::error::ProblemCode;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use topics::Found;

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub restore backups --dry-run               verify the files and list their contents
  pubsub restore backups --brokers http://new-cluster:8081
  pubsub restore backups --topic orders --rf 1
  pubsub restore s3://backups/prod --topic orders --as orders-copy

Restore into a cluster that does not have the backup's topics yet. Start producers and consumers only after
the restore has finished.

Records keep their contents, offsets and timestamps. Their retention period starts again at the time of the
restore. Consumer offsets, work queues, delayed records and grants (access rules) are restored too. Only an
administrator can restore grants. Grants that already exist in the cluster are not changed.

If one topic cannot be restored, the command continues with the other topics. To resume after an error or an
interruption, run the same command again.";

const RETRY_DEADLINE: Duration = Duration::from_secs(60);
const PARTIAL_HINT: &str = "add --allow-partial to restore everything that is intact. The gaps that this leaves \
cannot be filled later, so prefer a complete and intact backup";

/// Arguments of `pubsub restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The directory or URL that `pubsub backup` wrote
    #[arg(value_name = "SOURCE")]
    dir: PathBuf,
    /// Restore this backup, as `pubsub backups list` names it [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Restore only this topic, or those that match a pattern with *, and their dead-letter topics. Repeat the option for more.
    /// With this option, grants (access rules) and tenants are not restored [default: all topics]
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// Restore the one topic that --topic names under this name
    #[arg(long = "as", value_name = "NAME", requires = "topics", value_parser = topic_name)]
    rename: Option<String>,
    /// Replication factor of the restored topics; use this option if the new cluster has fewer brokers [default: each topic's
    /// replication factor in the backup]
    #[arg(long, visible_alias = "replication-factor", value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_FACTOR_MAX)))]
    rf: Option<u32>,
    /// Do not restore grants (access rules) and tenants
    #[arg(long)]
    no_grants: bool,
    /// Restore what is intact of an incomplete or corrupt backup. List what is missing, and exit with 1 if anything is
    #[arg(long)]
    allow_partial: bool,
    /// Only verify the files and list their contents, without contacting a broker
    #[arg(long)]
    dry_run: bool,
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

fn topic_name(text: &str) -> Result<String, String> {
    match TopicName::try_from(text) {
        Ok(name) if name.is_internal() => Err("the name is reserved".to_owned()),
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// The result of restoring one topic.
#[derive(Debug, Serialize)]
struct RestoredTopic {
    topic: String,
    partitions: u32,
    records: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed_records: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Restored {
    topics: Vec<RestoredTopic>,
    groups: usize,
    grants: u64,
    tenants: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<Missing>,
}

/// A topic that is ready to receive its records.
#[derive(Clone, Copy)]
struct Target<'a> {
    topic: &'a SavedTopic,
    found: Found,
}

/// The state of one run of `pubsub restore`.
struct Restore<'a> {
    args: &'a RestoreArgs,
    origin: Origin<'a>,
    manifest: &'a Manifest,
    missing: &'a [Missing],
    /// The topics to restore, including those that verification has removed from `manifest`.
    topic_names: &'a [String],
    client: Client,
}

/// Restores the parts of the backup that the cluster does not have yet.
pub(crate) async fn run(args: RestoreArgs) -> Result<(), Failure> {
    if args.rename.is_some() && args.topics.len() != 1 {
        return Err(Failure::usage("--as needs exactly one --topic"));
    }
    let is_repository = !files::holds_backup(&args.dir);
    let repository = Repository::at(&args.dir, &args.storage)?;
    let mut again = "to resume the restore, run the same command again".to_owned();
    let (origin, mut manifest) = if is_repository {
        let (id, manifest) = catalog::choose(&repository, args.backup.as_deref()).await?;
        if args.backup.is_none() {
            again = format!("{again} with --backup {id}");
        }
        if !args.quiet {
            say(&format!("[info] reading backup {id}"));
        }
        (Origin::Repository(&repository), manifest)
    } else if args.backup.is_some() || repository.is_encrypted() {
        let text = "the directory holds one unencrypted backup from before 0.6.0";
        return Err(Failure::usage(text).hint("restore it without --backup and without a key"));
    } else {
        (Origin::Files(&args.dir), files::manifest(&args.dir)?)
    };
    let selected = manifest.matching(&args.topics)?;
    match &args.rename {
        None => manifest.only(&manifest.with_dead_letters(selected)),
        Some(name) if selected.len() == 1 => {
            manifest.only(&selected);
            manifest.rename(name);
        }
        Some(_) => return Err(Failure::usage("--as needs exactly one topic")),
    }
    if args.no_grants {
        manifest.grants = None;
        manifest.tenants = None;
    }
    warn_of_omissions(&manifest);
    let mut missing = manifest.missing();
    if !args.allow_partial && !args.dry_run {
        Missing::check(
            &missing,
            "nothing was restored, because the backup is incomplete",
        )
        .map_err(|failure| failure.hint(PARTIAL_HINT))?;
    }

    let topic_names: Vec<_> = manifest.topics.iter().map(|it| it.name.clone()).collect();
    let bytes = manifest.files().map(|file| file.bytes).sum();
    let bar = progress_bar(
        args.quiet,
        Some(bytes),
        "{bar:30} checking {bytes} of {total_bytes}, {eta} left",
    );
    let mut failures = if args.allow_partial {
        missing.extend(salvage(origin, &mut manifest, &bar).await?);
        Failures::default()
    } else {
        let verifier = Verifier::new(origin, args.dry_run).await?;
        verifier.check(&mut manifest, &bar).await?
    };
    bar.finish_and_clear();
    let has_faults = !failures.is_empty();

    let summary = if args.dry_run {
        args.output.print(&manifest, shown);
        "the backup can be restored only in part"
    } else {
        let restore = Restore {
            args: &args,
            origin,
            manifest: &manifest,
            missing: &missing,
            topic_names: &topic_names,
            client: args.connection.client(RETRY_DEADLINE).await?,
        };
        if let Some(restored) = restore.all(&mut failures).await {
            args.output.print(&restored, restored_table);
        }
        "the restore is partial"
    };

    let is_damaged = repository.is_damaged();
    let with_remedy = |failure: Failure| {
        if is_damaged {
            failure.hint(catalog::FULL_HINT)
        } else {
            failure
        }
    };
    let complete = Missing::check(&missing, summary);
    let Err(mut failure) = failures.into_result() else {
        return complete.map_err(with_remedy);
    };
    if let Err(partial) = complete {
        partial.print();
    }
    if !args.dry_run {
        failure = failure.hint(again);
    }
    if !args.allow_partial && (has_faults || is_damaged) {
        failure = failure.hint(PARTIAL_HINT);
    }
    Err(with_remedy(failure))
}

impl<'a> Restore<'a> {
    /// Returns whether the cluster and the storage still respond.
    async fn can_continue(&self) -> bool {
        !matches!(self.origin, Origin::Repository(it) if it.has_failed())
            && Failures::can_continue(&self.client).await
    }

    /// Restores everything, and returns a summary of the parts that completed. Returns `None` if
    /// the cluster cannot take the backup, or stopped responding.
    async fn all(&self, failures: &mut Failures) -> Option<Restored> {
        let admin = self.client.admin();
        let is_copy = self.args.rename.is_some();
        let namespaces = &match Namespaces::read(&admin, &self.manifest.topics, is_copy).await {
            Ok(namespaces) => namespaces,
            Err(failure) => {
                failures.add_about("topics".to_owned(), failure);
                return None;
            }
        };

        let mut targets = self.prepare(failures).await?;
        let progress = &match ProgressImport::new(&self.client, self.origin, is_copy).await {
            Ok(progress) => progress,
            Err(error) => {
                failures.add_about("import".to_owned(), error.into());
                return None;
            }
        };
        let absent = self.fill(&targets, failures).await?;
        targets.retain(|target| !failures.has(&target.topic.name));
        let mut groups_of: BTreeMap<&str, Vec<&SavedGroup>> = BTreeMap::new();
        for group in &self.manifest.groups {
            let topics = group
                .positions
                .iter()
                .map(|at| &at.topic)
                .chain(group.work.iter().map(|work| &work.topic));
            for topic in topics.collect::<BTreeSet<_>>() {
                groups_of.entry(topic).or_default().push(group);
            }
        }
        let finishing = targets.iter().map(|target| {
            let groups = groups_of
                .get(target.topic.name.as_str())
                .map_or(&[][..], Vec::as_slice);
            async move {
                (
                    target,
                    groups,
                    self.finish(*target, groups, progress, namespaces).await,
                )
            }
        });
        let mut finishing = futures::stream::iter(finishing).buffered(AT_ONCE);
        let mut topics = Vec::new();
        let mut restored_groups = BTreeSet::new();
        while let Some((target, groups, failed)) = finishing.next().await {
            if failed.is_empty() {
                let name = target.topic.name.as_str();
                let lacking = absent.get(name).copied().unwrap_or(0);
                // In another topic, an earlier run has restored them.
                if lacking > 0 && target.found.is_original {
                    let text = format!("{lacking} deleted record(s) were not restored");
                    failures.add(name, Failure::local(text));
                }
                topics.push(outcome(*target, lacking));
                restored_groups.extend(groups.iter().map(|group| &group.group));
                continue;
            }
            failures.extend(failed);
            self.can_continue().await.then_some(())?;
        }
        // Only now, because a queue that is being restored would otherwise get their defaults.
        queues::store_selectors(&admin, self.manifest, failures).await;

        // Restore tenants and grants last. If grants were restored earlier, applications could
        // publish to a topic that is still being restored. If tenants were restored earlier, their
        // quotas could reject the restored records.
        let mut restored = Restored {
            topics,
            groups: restored_groups.len(),
            grants: 0,
            tenants: 0,
            missing: self.missing.to_vec(),
        };
        if let Some(file) = &self.manifest.tenants {
            let names = self.topic_names.iter().map(String::as_str);
            let unfinished: Vec<_> = names.filter(|name| failures.has(name)).collect();
            match state::create_tenants(&admin, self.origin, file, &unfinished, failures).await {
                Ok(count) => restored.tenants = count,
                Err(failure) => failures.add_about("tenants".to_owned(), failure),
            }
        }
        if let Some(file) = &self.manifest.grants {
            match state::create_grants(&admin, self.origin, file).await {
                Ok(count) => restored.grants = count,
                Err(failure) => failures.add_about("grants".to_owned(), failure),
            }
        }
        Some(restored)
    }

    /// Creates the topics, unless the cluster cannot store everything that the backup holds.
    async fn prepare(&self, failures: &mut Failures) -> Option<Vec<Target<'a>>> {
        let backup = Backup::new(&self.client);
        let level = self.manifest.feature_level.unwrap_or(0);
        let level = level.max(Feature::Snapshots.level());
        let mut targets = Vec::new();
        let dead_letter_topics = self
            .manifest
            .dead_letter_topics(&self.manifest.topic_names());
        for topic in &self.manifest.topics {
            let holds_dead_letters = dead_letter_topics.contains(&topic.name);
            // This also shows whether the token may import. A quota does not matter yet, because an
            // earlier run may have restored all records.
            let harmless = [
                ProblemCode::TopicNotFound,
                ProblemCode::UnexpectedEnd,
                ProblemCode::QuotaExceeded,
            ];
            let too_old = [ProblemCode::ValidationFailed, ProblemCode::Unsupported];
            let is_among = |error: &CallError, codes: &[ProblemCode]| {
                error.problem_code().is_some_and(|it| codes.contains(&it))
            };
            let created = match backup.require_feature_level(&topic.name, level).await {
                Err(error) if is_among(&error, &too_old) => {
                    let hint = format!(
                        "nothing was restored: this backup needs feature level {level}. Upgrade all \
                         brokers to a version that has it, and retry ten minutes later"
                    );
                    failures.add_about("import".to_owned(), Failure::from(error).hint(hint));
                    return None;
                }
                // The cluster may never have responded, and asking it again would take as long.
                Err(error @ CallError::Unavailable { .. }) if targets.is_empty() => {
                    failures.add(&topic.name, error.into());
                    return None;
                }
                Err(error) if !is_among(&error, &harmless) => Err(error.into()),
                _ => topics::create(&self.client, topic, self.args.rf, holds_dead_letters).await,
            };
            match created {
                Ok(found) => targets.push(Target { topic, found }),
                Err(failure) => {
                    failures.add(&topic.name, failure);
                    self.can_continue().await.then_some(())?;
                }
            }
        }
        Some(targets)
    }

    /// Restores the records. Returns how many of the backup's records each topic still lacks.
    async fn fill(
        &self,
        targets: &[Target<'a>],
        failures: &mut Failures,
    ) -> Option<BTreeMap<String, u64>> {
        let logs = || {
            targets
                .iter()
                .flat_map(|target| target.topic.logs.iter().map(move |log| (target, log)))
        };
        let offsets = logs().map(|(_, log)| log.end - log.start).sum();
        let template = "{bar:30} {pos} of {len} offsets restored, {per_sec}, {eta} left";
        let origin = self.origin;
        let bar = &progress_bar(self.args.quiet, Some(offsets), template);
        let fills = logs().map(|(&Target { topic, .. }, log)| async move {
            let import = Import {
                origin,
                topic: &topic.name,
                log,
                backup: Backup::new(&self.client),
                bar,
                shown: 0,
            };
            (topic, import.run().await)
        });
        let mut fills = futures::stream::iter(fills).buffer_unordered(AT_ONCE);
        let mut responds = true;
        let mut absent: BTreeMap<String, u64> = BTreeMap::new();
        while responds && let Some((topic, filled)) = fills.next().await {
            match filled {
                Ok(count) => *absent.entry(topic.name.clone()).or_default() += count,
                Err(failure) => {
                    failures.add(&topic.name, failure);
                    responds = self.can_continue().await;
                }
            }
        }
        bar.finish_and_clear();
        responds.then_some(absent)
    }

    /// Restores the parts of a topic that must come after its records: consumer progress, work
    /// queue settings, delayed records, and the topic's remaining settings.
    async fn finish(
        &self,
        Target { topic, found }: Target<'a>,
        groups: &[&SavedGroup],
        progress: &ProgressImport<'_>,
        namespaces: &Namespaces,
    ) -> Failures {
        let backup = Backup::new(&self.client);
        let admin = self.client.admin();
        let mut failures = Failures::default();
        // The manifest has the groups' offsets too, which stand in for lost progress. Version 1 has
        // nothing else.
        let lacks_progress = self.manifest.version == 1
            || self
                .missing
                .iter()
                .any(|it| it.may_be_progress_of(&topic.name));
        let finished = async {
            let mut kept_queues = BTreeSet::new();
            if found.is_in_use {
                say(&format!(
                    "[WARN] topic {} is in use: it and its queues keep their settings",
                    topic.name
                ));
                kept_queues = queues::existing(&admin, &topic.name, groups).await?;
            }
            let stand_ins = if lacks_progress { groups } else { &[] };
            progress.run(topic, stand_ins, &mut failures).await?;
            for group in groups {
                let name = group.group.as_str();
                if failures.has_of_group(&topic.name, name) || kept_queues.contains(name) {
                    continue;
                }
                // Only after the offsets: the settings may make a group without offsets start at the
                // latest one, which would skip all restored records.
                for settings in group.work.iter().filter(|work| work.topic == topic.name) {
                    match queues::configure(&admin, self.manifest, name, settings).await {
                        Err(error @ CallError::Refused { .. }) => {
                            progress::add_group_failure(&mut failures, &topic.name, name, error);
                        }
                        configured => configured?,
                    }
                }
            }
            // Import delayed records only after the regular records, because the brokers publish
            // overdue delayed records to the topic immediately. That must not happen while its
            // partitions are still being restored.
            if !found.is_original {
                state::import_delayed(&backup, self.origin, topic).await?;
            }
            if found.is_in_use {
                Ok(())
            } else if found.is_owned {
                topics::complete_retention(&admin, topic).await
            } else {
                topics::bound(&admin, topic, namespaces.owner_of(topic)).await
            }
        };
        if let Err(failure) = finished.await {
            failures.add(&topic.name, failure);
        }
        failures
    }
}

fn outcome(Target { topic, found }: Target<'_>, absent: u64) -> RestoredTopic {
    RestoredTopic {
        topic: topic.name.clone(),
        partitions: topic.partitions,
        records: topic.records().saturating_sub(absent),
        delayed_records: topic.delayed_records.filter(|_| !found.is_original),
    }
}

fn restored_table(restored: &Restored) -> String {
    let mut rows = table(&["topic", "partitions", "records"]);
    for topic in &restored.topics {
        rows.add_row([
            topic.topic.clone(),
            topic.partitions.to_string(),
            topic.records.to_string(),
        ]);
    }
    let delayed = restored.topics.iter().filter_map(|it| it.delayed_records);
    let access = [restored.tenants, restored.grants];
    let rest = shown_rest(restored.groups, delayed.sum(), access);
    format!("{rows}\n\n{rest}")
}
