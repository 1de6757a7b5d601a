//! Deletes old backups from a repository, and then the chunks that no backup references.
//!
//! A backup references chunks through its manifest, or through its checkpoint while it is
//! unfinished. A new backup reuses only chunks that are still referenced, and gives new chunks new
//! names. So an unreferenced chunk stays unreferenced, and may be deleted at any later time.

use super::missing::Missing;
use super::repository::{BACKUPS, DATA, RUNS, Repository, Unread};
use super::upload::{ABANDONED_AFTER, Checkpoint};
use crate::exit::Failure;
use pubsub_core::backup::expiry::{expired, last_copies};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of times that pruning lists the manifests and checkpoints to find the referenced
/// chunks. The listing is repeated if a backup started or finished in the meantime.
const PASSES_MAX: usize = 10;

/// The backups and the number of objects that pruning deleted.
#[derive(Debug, Serialize)]
pub(crate) struct Pruned {
    pub(crate) backups: Vec<String>,
    pub(crate) objects: usize,
}

fn ago(age: Duration) -> i64 {
    jiff::Timestamp::now()
        .as_millisecond()
        .saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX))
}

/// Converts a failure to read a manifest or checkpoint into the error that stops pruning. Pruning
/// must stop, because the unreadable object may reference any chunk.
fn stops(repository: &Repository, folder: &str, id: &str, unread: Unread) -> Failure {
    match unread {
        Unread::Corrupt(failure) if folder == BACKUPS => failure.hint(format!(
            "`pubsub backups delete {} {id}` removes this backup",
            repository.url
        )),
        other => other.into(),
    }
}

/// Deletes the backups that are older than `keep`, and then all unreferenced chunks. The newest
/// backup of each series (see `Manifest::series`) is always kept, and so are the last copies of
/// what it lacks.
pub(crate) async fn prune(repository: &Repository, keep: Duration) -> Result<Pruned, Failure> {
    let mut ids = Vec::new();
    let mut backups = Vec::new();
    let mut missing: Vec<BTreeSet<String>> = Vec::new();
    for id in repository.list(BACKUPS).await?.into_keys() {
        let manifest = match repository.manifest(&id).await {
            Ok(manifest) => manifest,
            Err(Unread::Missing(_)) => continue,
            Err(unread) => return Err(stops(repository, BACKUPS, &id, unread)),
        };
        let started = manifest
            .started
            .parse()
            .map_or(i64::MAX, jiff::Timestamp::as_millisecond);
        backups.push((started, manifest.series()));
        missing.push(manifest.missing().iter().map(Missing::to_string).collect());
        ids.push(id);
    }
    let needed = last_copies(&backups, &missing);
    let old: Vec<_> = expired(&backups, ago(keep))
        .into_iter()
        .filter(|index| !needed.contains(index))
        .map(|index| ids[index].clone())
        .collect();
    repository.delete(BACKUPS, &old).await?;
    let mut abandoned = repository.list(RUNS).await?;
    abandoned.retain(|_, run| run.modified_ms < ago(ABANDONED_AFTER));
    repository
        .delete(RUNS, &abandoned.into_keys().collect::<Vec<_>>())
        .await?;
    let unreferenced = unreferenced(repository).await?;
    repository.delete(DATA, &unreferenced).await?;
    Ok(Pruned {
        backups: old,
        objects: unreferenced.len(),
    })
}

async fn unreferenced(repository: &Repository) -> Result<Vec<String>, Failure> {
    // List the chunks first. A backup writes a checkpoint (a record of its progress) before it
    // uploads any chunk. So each listed chunk's backup already has a checkpoint or manifest, and
    // the loop below finds it unless it has been deleted.
    let mut chunks = repository.list(DATA).await?;
    let mut seen = BTreeSet::new();
    // A backup that finishes during one iteration replaces its checkpoint with a manifest, and the
    // iteration could miss both objects. So repeat until an iteration finds no new checkpoint or
    // manifest.
    for pass in 0..PASSES_MAX {
        let before = seen.len();
        for folder in [RUNS, BACKUPS] {
            for id in repository.list(folder).await?.into_keys() {
                if !seen.insert((folder, id.clone())) {
                    continue;
                }
                let referenced = if folder == RUNS {
                    chunks.retain(|name, _| !name.starts_with(&id));
                    Checkpoint::load(repository, &id)
                        .await
                        .map(|run| run.pinned)
                } else {
                    repository
                        .manifest(&id)
                        .await
                        .map(|it| it.chunks().map(|chunk| chunk.object.clone()).collect())
                };
                match referenced {
                    Ok(referenced) => referenced.iter().for_each(|name| _ = chunks.remove(name)),
                    Err(Unread::Missing(_)) => {}
                    Err(unread) => return Err(stops(repository, folder, &id, unread)),
                }
            }
        }
        if pass > 0 && seen.len() == before {
            return Ok(chunks.into_keys().collect());
        }
    }
    Err(
        Failure::local(format!("other commands keep changing {}", repository.url))
            .hint("try again later"),
    )
}
