//! One run of `pubsub backup`.
//!
//! Concurrent runs cannot conflict, because each run writes only objects whose names contain its
//! own id. They therefore need neither a lock nor conditional writes, which not every server
//! supports.
//!
//! Until a run writes its manifest, it keeps a checkpoint object in the repository. The checkpoint
//! prevents pruning from deleting the run's own chunks, and the chunks that the run reuses
//! (inherits) from earlier runs.

use super::manifest::{Manifest, checksum};
use super::repository::{BACKUPS, DATA, Listing, RUNS, Repository, Unread, json, new_id};
use crate::exit::Failure;
use crate::signals::say;
use pubsub_core::backup::chunks::{Chunk, Extent, Uploaded};
use pubsub_core::ids::{Offset, TopicId};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// If a run's checkpoint has not been updated for this long, the run counts as abandoned, and
/// pruning deletes the checkpoint.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3_600);
/// Bounds of the time between checkpoints.
const CHECKPOINT_PAUSE_MIN: Duration = Duration::from_secs(1);
const CHECKPOINT_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Maximum number of manifests and checkpoints that are searched for chunks that can be reused.
const SOURCES_MAX: usize = 16;
/// Maximum number of attempts to start a backup run. A new run reuses chunks from earlier runs. If
/// one of those runs is deleted while the new run starts, the start is retried.
const STARTS_MAX: usize = 5;

/// The progress of an unfinished backup run, stored as the object `runs/ID`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The names of all chunks from earlier runs that this run may reuse. Pruning does not delete
    /// them. The set never changes during the run, so pruning is safe even if it reads an outdated
    /// checkpoint.
    pub(crate) pinned: BTreeSet<String>,
    logs: BTreeMap<TopicId, BTreeMap<u32, Uploaded>>,
    /// The reusable chunks of the backup's JSON Lines files, such as `grants.jsonl`.
    lines: Vec<Chunk>,
}

impl Checkpoint {
    /// Reads the checkpoint of a run.
    pub(crate) async fn load(repository: &Repository, id: &str) -> Result<Self, Unread> {
        repository.document(RUNS, id).await
    }

    fn of(manifest: &Manifest) -> Self {
        let mut logs = BTreeMap::<_, BTreeMap<_, _>>::new();
        let missing = manifest.missing();
        for (topic, log) in manifest.logs() {
            // Unread chunks would pass a gap on to a backup that does not list it.
            let has_gap = missing.iter().any(|it| {
                it.topic.as_ref() == Some(&topic.name) && it.partition == Some(log.partition)
            });
            let uploaded =
                Uploaded::new(log.start, &log.chunks, &[], topic.config.compact || has_gap);
            logs.entry(topic.id)
                .or_default()
                .insert(log.partition, uploaded);
        }
        let lines = manifest
            .chunks()
            .filter(|chunk| chunk.extent == Extent::default())
            .cloned()
            .collect();
        Self {
            pinned: BTreeSet::new(),
            logs,
            lines,
        }
    }

    /// Builds the initial checkpoint of a new backup run, which lists the chunks that the run can
    /// reuse. For each topic in `manifest`, the chunks come from the newest earlier run that saved
    /// the topic. Also returns the folder and id of each earlier run that was used.
    async fn inherit(
        repository: &Repository,
        manifest: &Manifest,
    ) -> Result<(Self, Vec<(&'static str, String)>), Failure> {
        let mut all: BTreeMap<_, _> = repository
            .list(RUNS)
            .await?
            .into_keys()
            .map(|id| (id, RUNS))
            .collect();
        let backups = repository.list(BACKUPS).await?;
        if let Some(newest) = backups.keys().next_back()
            && let Err(Unread::Other(failure)) = repository.manifest(newest).await
        {
            return Err(failure);
        }
        all.extend(backups.into_keys().map(|id| (id, BACKUPS)));
        let mut inherited = Self::default();
        let mut used = Vec::new();
        for (id, folder) in all.into_iter().rev().take(SOURCES_MAX) {
            let (earlier, is_predecessor) = match folder {
                RUNS => (Self::load(repository, &id).await, false),
                _ => {
                    let earlier = repository.manifest(&id).await;
                    let is_predecessor = earlier
                        .as_ref()
                        .is_ok_and(|it| it.series() == manifest.series());
                    (earlier.map(|it| Self::of(&it)), is_predecessor)
                }
            };
            let mut earlier = match earlier {
                Ok(earlier) => earlier,
                Err(unread) if repository.has_failed() => return Err(unread.into()),
                Err(_) => {
                    say(&format!(
                        "[WARN] {}/{folder}/{id} cannot be read and is not built upon",
                        repository.url
                    ));
                    continue;
                }
            };
            for topic in &manifest.topics {
                if let Some(logs) = earlier.logs.remove(&topic.id) {
                    inherited.logs.entry(topic.id).or_insert(logs);
                }
            }
            if used.is_empty() {
                inherited.lines = earlier.lines;
            }
            used.push((folder, id));
            if is_predecessor
                || manifest
                    .topics
                    .iter()
                    .all(|topic| inherited.logs.contains_key(&topic.id))
            {
                break;
            }
        }
        let chunks = inherited
            .logs
            .values()
            .flat_map(BTreeMap::values)
            .flat_map(|log| &log.chunks);
        inherited.pinned = chunks
            .chain(&inherited.lines)
            .map(|chunk| chunk.object.clone())
            .collect();
        Ok((inherited, used))
    }
}

/// A backup that is being uploaded.
pub(super) struct Upload<'a> {
    pub(super) repository: &'a Repository,
    pub(super) id: String,
    /// The listing of the repository's chunks, taken after this run's first checkpoint was written.
    /// That checkpoint protects the reused chunks from pruning, so their entries in the listing
    /// stay valid.
    data: Listing,
    checkpoint: RefCell<Checkpoint>,
    changed: Cell<bool>,
    /// When the upload of the last checkpoint began. This is not an `Instant`, because an `Instant`
    /// does not advance while the machine is suspended, and the checkpoint keeps aging during that
    /// time.
    renewed: Cell<SystemTime>,
    objects: Cell<u64>,
    /// Bytes of the chunks that this run has uploaded.
    pub(super) bytes: Cell<u64>,
}

impl<'a> Upload<'a> {
    /// Starts a backup run by writing its first checkpoint. If `full` is true, the run reuses no
    /// chunks from earlier runs.
    pub(super) async fn start(
        repository: &'a Repository,
        manifest: &Manifest,
        full: bool,
    ) -> Result<Self, Failure> {
        for _ in 0..STARTS_MAX {
            let (mut checkpoint, mut used) = Checkpoint::inherit(repository, manifest).await?;
            if full {
                checkpoint = Checkpoint::default();
                used = Vec::new();
            }
            // Give every topic an entry in the checkpoint, even if the entry is empty. If this run
            // is interrupted, the next run then continues from this checkpoint for every topic,
            // instead of reusing chunks from older runs.
            manifest
                .topics
                .iter()
                .for_each(|topic| _ = checkpoint.logs.entry(topic.id).or_default());
            let id = new_id();
            let renewed = SystemTime::now();
            repository
                .put_document(RUNS, &id, json(&checkpoint))
                .await?;
            // Check that the earlier runs still exist. If they do, pruning has not deleted their
            // chunks. From now on, the new checkpoint protects the chunks that this run reuses.
            let runs = repository.list(RUNS).await?;
            let backups = repository.list(BACKUPS).await?;
            if used
                .iter()
                .all(|(folder, id)| if *folder == RUNS { &runs } else { &backups }.contains_key(id))
            {
                return Ok(Self {
                    repository,
                    id,
                    data: repository.list(DATA).await?,
                    checkpoint: RefCell::new(checkpoint),
                    changed: Cell::new(false),
                    renewed: Cell::new(renewed),
                    objects: Cell::new(0),
                    bytes: Cell::new(0),
                });
            }
            repository.delete(RUNS, &[id]).await?;
        }
        Err(
            Failure::local(format!("other commands keep changing {}", repository.url))
                .hint("try again later"),
        )
    }

    /// Returns the chunks that earlier backup runs uploaded for a partition and that this run can
    /// reuse. `log_start` is the partition's current log start offset.
    pub(super) fn inherited(&self, topic: TopicId, partition: u32, log_start: Offset) -> Uploaded {
        let checkpoint = self.checkpoint.borrow();
        let log = checkpoint
            .logs
            .get(&topic)
            .and_then(|logs| logs.get(&partition))
            .cloned();
        log.unwrap_or_default()
            .usable(log_start, |chunk| self.exists(chunk))
    }

    fn exists(&self, chunk: &Chunk) -> bool {
        self.repository.check_listed(&self.data, chunk).is_ok()
    }

    /// Records a partition's progress for the next checkpoint.
    pub(super) fn note(&self, topic: TopicId, partition: u32, uploaded: Uploaded) {
        self.checkpoint
            .borrow_mut()
            .logs
            .entry(topic)
            .or_default()
            .insert(partition, uploaded);
        self.changed.set(true);
    }

    /// Uploads `content` as a new chunk, and returns that chunk. If the previously uploaded chunk
    /// `known` has the same content, returns `known` without uploading.
    pub(super) async fn add(
        &self,
        content: Vec<u8>,
        extent: Extent,
        known: Option<&Chunk>,
    ) -> Result<Chunk, Failure> {
        let sha256 = checksum(&content);
        if let Some(known) = known.filter(|known| known.sha256 == sha256) {
            return Ok(known.clone());
        }
        let number = self.objects.replace(self.objects.get() + 1);
        let chunk = Chunk::new(
            format!("{}/{number}", self.id),
            content.len() as u64,
            sha256,
            extent,
        );
        self.repository.put_chunk(&chunk, content).await?;
        self.bytes.set(self.bytes.get() + chunk.bytes);
        Ok(chunk)
    }

    /// Uploads a chunk of a JSON lines file, unless a chunk with the same content was already
    /// uploaded.
    pub(super) async fn add_lines(&self, content: Vec<u8>) -> Result<Chunk, Failure> {
        let sha256 = checksum(&content);
        let is_same = |chunk: &&Chunk| chunk.sha256 == sha256 && self.exists(chunk);
        let known = self.checkpoint.borrow().lines.iter().find(is_same).cloned();
        let chunk = self.add(content, Extent::default(), known.as_ref()).await?;
        if known.is_none() {
            self.checkpoint.borrow_mut().lines.push(chunk.clone());
        }
        Ok(chunk)
    }

    /// Writes checkpoints periodically until a write fails.
    pub(super) async fn keep_checkpointing(&self) -> Failure {
        let mut pause = CHECKPOINT_PAUSE_MIN;
        let mut last = Instant::now();
        loop {
            tokio::time::sleep(pause).await;
            if self.changed.get() || last.elapsed() >= CHECKPOINT_PAUSE_MAX {
                let began = Instant::now();
                if let Err(failure) = self.write_checkpoint().await {
                    return failure;
                }
                // Spend at most a twentieth of the time on writing checkpoints.
                pause = (began.elapsed() * 20).clamp(CHECKPOINT_PAUSE_MIN, CHECKPOINT_PAUSE_MAX);
                last = Instant::now();
            }
        }
    }

    /// Saves the run's progress by writing its checkpoint to the repository.
    pub(super) async fn write_checkpoint(&self) -> Result<(), Failure> {
        self.check_protected()?;
        self.changed.set(false);
        let sent = SystemTime::now();
        let content = json(&*self.checkpoint.borrow());
        self.repository
            .put_document(RUNS, &self.id, content)
            .await?;
        self.renewed.set(sent);
        Ok(())
    }

    fn check_protected(&self) -> Result<(), Failure> {
        if self.renewed.get().elapsed().unwrap_or_default() < ABANDONED_AFTER / 2 {
            return Ok(());
        }
        Err(Failure::local(
            "the backup was paused for so long that its objects may have been pruned",
        ))
    }

    /// Writes the manifest, which turns the run into a finished backup.
    pub(super) async fn commit(&self, manifest: &Manifest) -> Result<(), Failure> {
        self.check_protected()?;
        self.repository
            .put_document(BACKUPS, &self.id, json(manifest))
            .await?;
        if self
            .repository
            .delete(RUNS, std::slice::from_ref(&self.id))
            .await
            .is_err()
        {
            say(
                "[WARN] the backup is complete, but its checkpoint could not be deleted: pruning removes it after a day",
            );
        }
        Ok(())
    }
}
