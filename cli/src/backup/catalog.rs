//! `pubsub backups`: the backups in a repository. No command here contacts a broker.

use super::manifest::{Manifest, SavedTopic};
use super::missing::Missing;
use super::origin::{Origin, Verifier};
use super::prune::{Pruned, prune};
use super::repository::{BACKUPS, Repository, Unread};
use super::storage::{StorageArgs, duration};
use super::{Failures, files, progress};
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use crate::signals::say;
use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use pubsub_core::ids::ClusterId;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The remedy for a corrupt chunk, which a backup does not notice unless its length has changed.
pub(crate) const FULL_HINT: &str = "later backups can reuse a corrupt object. If the original cluster still runs, \
`pubsub backup --full` takes a backup that does not depend on earlier ones";

const LIST_EXAMPLES: &str = "\
Examples:
  pubsub backups list s3://backups/prod";
const VERIFY_EXAMPLES: &str = "\
Examples:
  pubsub backups verify s3://backups/prod
  pubsub backups verify s3://backups/prod --backup 20260105T030000.214Z-5f0c9a1e";
const PRUNE_EXAMPLES: &str = "\
Examples:
  pubsub backups prune s3://backups/prod --keep 30d";
const DELETE_EXAMPLES: &str = "\
Examples:
  pubsub backups delete s3://backups/prod 20260105T030000.214Z-5f0c9a1e";

/// Subcommands of `pubsub backups`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupsCommand {
    /// List the backups, oldest first
    #[command(after_help = LIST_EXAMPLES)]
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        place: CatalogArgs,
    },
    /// Download the backups and verify their checksums
    #[command(after_help = VERIFY_EXAMPLES)]
    Verify {
        /// Verify only this backup [default: all backups]
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        #[command(flatten)]
        place: CatalogArgs,
    },
    /// Delete old backups, except the newest one of each cluster, and the data that only they use
    #[command(after_help = PRUNE_EXAMPLES)]
    Prune {
        /// Keep the backups that are younger than this, such as 30d
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        keep: Duration,
        #[command(flatten)]
        place: CatalogArgs,
    },
    /// Delete one backup, unless it is the only one. The next pruning deletes its data
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        #[command(flatten)]
        place: CatalogArgs,
        /// The backup's id
        #[arg(help_heading = None)]
        id: String,
    },
}

/// Where the backups are.
#[derive(Debug, Args)]
pub(crate) struct CatalogArgs {
    /// The directory or URL that `pubsub backup` wrote
    #[arg(value_name = "LOCATION")]
    url: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    storage: StorageArgs,
}

impl CatalogArgs {
    fn repository(&self) -> Result<Repository, Failure> {
        if files::holds_backup(&self.url) {
            return Err(
                Failure::usage("the directory holds a backup from before 0.6.0")
                    .hint("`pubsub restore DIR --dry-run` verifies and lists it"),
            );
        }
        Repository::at(&self.url, &self.storage)
    }
}

/// A backup's entry in a listing.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    id: String,
    cluster_id: Option<ClusterId>,
    started: String,
    finished: Option<String>,
    /// The topics selected with `--topic`; empty if all topics were saved.
    selected: Vec<String>,
    topics: usize,
    records: u64,
    bytes: u64,
    /// What was unavailable during the backup.
    missing: Vec<Missing>,
    /// What its token could not read.
    omitted: Vec<String>,
}

impl Summary {
    pub(super) fn of(id: &str, manifest: &Manifest) -> Self {
        Self {
            id: id.to_owned(),
            cluster_id: manifest.cluster_id,
            started: manifest.started.clone(),
            finished: manifest.finished.clone(),
            selected: manifest.selected.clone(),
            topics: manifest.topics.len(),
            records: manifest.topics.iter().map(SavedTopic::records).sum(),
            bytes: manifest.chunks().map(|chunk| chunk.bytes).sum(),
            missing: manifest.missing(),
            omitted: manifest.omitted.clone(),
        }
    }
}

fn shown(all: &[Summary]) -> String {
    let mut rows = table(&["id", "cluster", "topics", "records", "size", "state"]);
    for one in all {
        let only = if one.selected.is_empty() {
            ""
        } else {
            " selected"
        };
        let state = if one.missing.is_empty() && one.omitted.is_empty() {
            "complete"
        } else {
            "incomplete"
        };
        rows.add_row([
            one.id.clone(),
            one.cluster_id
                .map(|id| id.0.to_string())
                .unwrap_or_default(),
            format!("{}{only}", one.topics),
            one.records.to_string(),
            HumanBytes(one.bytes).to_string(),
            state.to_owned(),
        ]);
    }
    rows.to_string()
}

/// Returns a message that reports how many backups and unused objects were deleted by pruning.
pub(super) fn shown_pruned(pruned: &Pruned) -> String {
    format!(
        "deleted {} backup(s) and {} unused object(s)",
        pruned.backups.len(),
        pruned.objects
    )
}

/// Runs a subcommand of `pubsub backups`.
pub(crate) async fn run(command: BackupsCommand) -> Result<(), Failure> {
    match command {
        BackupsCommand::List { place } => {
            let repository = place.repository()?;
            let ids = repository.list(BACKUPS).await?.into_keys().collect();
            report(&repository, ids, None, place.output).await
        }
        BackupsCommand::Verify { backup, place } => {
            let repository = place.repository()?;
            let verifier = Verifier::new(Origin::Repository(&repository), true).await?;
            report(
                &repository,
                repository.ids(backup.as_deref()).await?,
                Some(verifier),
                place.output,
            )
            .await
        }
        BackupsCommand::Prune { keep, place } => {
            place
                .output
                .print(&prune(&place.repository()?, keep).await?, shown_pruned);
            Ok(())
        }
        BackupsCommand::Delete { place, id } => {
            let repository = place.repository()?;
            let backups = repository.ids(Some(&id)).await?;
            if repository.ids(None).await? == backups {
                return Err(Failure::usage(format!("{id} is the only backup"))
                    .hint("take another backup first"));
            }
            repository.delete(BACKUPS, &backups).await?;
            place.output.print(
                &Pruned {
                    backups,
                    objects: 0,
                },
                |_| format!("deleted backup {id}"),
            );
            Ok(())
        }
    }
}

/// Checks the backups with the given ids. Prints a summary of each intact backup, and reports an
/// error for each corrupt one.
async fn report(
    repository: &Repository,
    ids: Vec<String>,
    verifier: Option<Verifier<'_>>,
    output: OutputArgs,
) -> Result<(), Failure> {
    let bar = progress(
        verifier.is_none(),
        None,
        "{spinner} {bytes} verified, {elapsed}",
    );
    let mut sound = Vec::new();
    let mut failures = Failures::default();
    for id in ids {
        let checked = match (repository.manifest(&id).await, &verifier) {
            (Ok(mut manifest), Some(verifier)) => {
                let faults = verifier.check(&mut manifest, &bar).await?.into_result();
                faults
                    .map(|()| manifest)
                    .map_err(|failure| failure.hint(FULL_HINT))
            }
            (Ok(manifest), None) => Ok(manifest),
            (Err(Unread::Missing(_)), _) => continue,
            (Err(Unread::Corrupt(failure)), _) => Err(failure),
            (Err(Unread::Other(failure)), _) => return Err(failure),
        };
        match checked {
            Ok(manifest) => sound.push(Summary::of(&id, &manifest)),
            Err(failure) => failures.add_about(format!("backup {id}"), failure),
        }
    }
    bar.finish_and_clear();
    output.print(&sound, |all| shown(all));
    failures.into_result()
}

/// Returns the backup with the id `named`, or the newest backup if no id is given.
///
/// If no id is given, fails when the repository has backups of different clusters or of different
/// selections of topics. The newest backup might then not be the intended one. For example, it
/// could be a backup of a new, empty cluster.
pub(crate) async fn choose(
    repository: &Repository,
    named: Option<&str>,
) -> Result<(String, Manifest), Failure> {
    let mut ids = repository.ids(named).await?;
    let id = ids.pop().expect("there is at least one");
    let manifest = repository.manifest(&id).await?;
    let mut newest = BTreeMap::from([(manifest.series(), Summary::of(&id, &manifest))]);
    for older in ids.iter().rev() {
        match repository.manifest(older).await {
            Ok(other) => {
                _ = newest
                    .entry(other.series())
                    .or_insert_with(|| Summary::of(older, &other))
            }
            Err(Unread::Missing(_)) => {}
            Err(Unread::Corrupt(_)) => {
                say(&format!("[WARN] the manifest of backup {older} is corrupt"))
            }
            Err(Unread::Other(failure)) => return Err(failure),
        }
    }
    if newest.len() == 1 {
        return Ok((id, manifest));
    }
    let text = format!(
        "{} holds backups of different clusters or different selections of topics",
        repository.url
    );
    let newest = shown(&newest.into_values().collect::<Vec<_>>());
    Err(Failure::usage(text).hint(format!(
        "choose one with --backup ID. The newest of each kind are:\n{newest}"
    )))
}
