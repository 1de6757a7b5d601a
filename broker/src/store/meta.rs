//! The file `meta.sqlite`, which holds the broker's election state and recent cluster events. The
//! election state includes the promises (votes) that the broker has given in controller elections.
//! The file is separate from the records, so that storing a promise never waits for record writes.
//!
//! Invariant E2: a promise is synced before any message reports it, and is never revoked.
//!
//! The election state is also written to `meta-copy.sqlite`, because SQLite silently drops the end
//! of a corrupt write-ahead log.

mod copies;
mod file;

use super::error::{io_error, is_full};
use super::volume::{Paths, VolumeLock, drop_ballast, has_ballast, lay_ballast};
use super::{OpenError, StoreError, checkpoint};
pub(super) use copies::Copies;
pub(crate) use file::peek_election_state;
pub(super) use file::verify;
use file::{MetaFile, State};
use pubsub_core::control::{Event, Hard};
use std::sync::Arc;

/// A broker's durable election state. The control task is its only owner.
pub struct MetaStore {
    /// The two copies of the election state: `meta.sqlite` and `meta-copy.sqlite`. Events are
    /// stored only in the first file.
    files: [MetaFile; 2],
    paths: Paths,
    stored: State,
    /// Whether a fatal error occurred. The process then exits, and leaves the files untouched.
    failed: bool,
    /// Whether a write has failed because the disk was full. While this is set, events are not
    /// stored, so that the remaining space is kept for the election state.
    short: bool,
    _lock: Arc<VolumeLock>,
}

impl std::fmt::Debug for MetaStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MetaStore")
            .field("paths", &self.paths)
            .finish_non_exhaustive()
    }
}

impl MetaStore {
    /// Creates the store from both copies of the election state. Counts this startup by
    /// incrementing `hard.boot`, and syncs the result.
    ///
    /// `hard` is the newer of the two stored states, or the initial state of a new volume.
    /// `counted` is the number of startups recorded in `pubsub.sqlite`, and is saved together with
    /// `hard`.
    pub(super) fn start(
        copies: Copies,
        paths: Paths,
        mut hard: Hard,
        counted: Option<i64>,
        lock: Arc<VolumeLock>,
    ) -> Result<Self, OpenError> {
        hard.boot += 1;
        let files = copies.into_files(&paths, hard.storage_id)?;
        let stored = State {
            hard,
            counted,
            generation: 0,
        };
        let mut meta = Self {
            files,
            stored: stored.clone(),
            failed: false,
            short: false,
            paths,
            _lock: lock,
        };
        meta.write(&stored)
            .and_then(|()| meta.keep_log_short())
            .map_err(|error| OpenError::of_store(&meta.paths.meta, error))?;
        if !meta.short {
            lay_ballast(&meta.paths);
            meta.short = !has_ballast(&meta.paths);
        }
        Ok(meta)
    }

    /// Returns the election state as last synced.
    pub fn hard(&self) -> &Hard {
        &self.stored.hard
    }

    /// Writes the parts of `hard` that have changed since the last call, and syncs them before
    /// returning. Blocks the thread for about the duration of one sync.
    ///
    /// # Errors
    /// Every error is fatal. The process must stop, and must not send any message that depends on
    /// `hard`. [`StoreError::Regress`] means that `hard` would revoke an election promise; nothing
    /// was written.
    pub fn persist(&mut self, hard: &Hard) -> Result<(), StoreError> {
        check_forward(self.hard(), hard)?;
        let place = |hard: &Hard| hard.accepted.as_ref().map(|image| (image.at, image.hash));
        let image_changed = place(self.hard()) != place(hard);
        let volume_changed = without_image(self.hard()) != without_image(hard);
        if !image_changed && !volume_changed {
            return Ok(());
        }

        let state = State {
            hard: hard.clone(),
            counted: self.stored.counted,
            generation: self.stored.generation + 1,
        };
        self.write(&state)?;
        self.stored = state;
        self.keep_log_short()
    }

    /// Recreates the ballast file if it was deleted and there is disk space again. The ballast file
    /// reserves space that can be freed when the disk is full.
    pub fn room_again(&mut self) {
        lay_ballast(&self.paths);
        self.short = !has_ballast(&self.paths);
    }

    /// Stores events, deletes the oldest ones in excess of
    /// [`EVENTS_MAX`](pubsub_core::limits::EVENTS_MAX), and returns the id of the newest. Does not
    /// sync, so a crash may lose the last events.
    ///
    /// # Errors
    /// After a transient error ([`StoreError::is_passing`]), nothing was stored and the broker may
    /// continue. Any other error is fatal, because the election state is in the same file.
    pub fn append_events(&mut self, at_ms: i64, events: &[Event]) -> Result<u64, StoreError> {
        if self.short {
            return Err(StoreError::DiskFull);
        }
        let texts = events
            .iter()
            .map(serde_json::to_string)
            .collect::<Result<Vec<_>, _>>();
        let texts = texts.map_err(StoreError::Image)?;
        let connection = &mut self.files[0].connection;
        connection.execute_batch("PRAGMA synchronous=NORMAL")?;
        let kept = super::events::keep(connection, at_ms, &texts);
        // Restore full syncing even if storing the events failed, because this connection also
        // writes the election state, which must always be synced.
        connection.execute_batch("PRAGMA synchronous=FULL")?;
        let newest = self.watched(kept.map_err(StoreError::from))?;
        self.keep_log_short()?;
        Ok(newest)
    }

    /// Limits the file's size, which makes SQLite behave as it does on a full disk.
    #[cfg(test)]
    pub(super) fn limit_pages(&mut self, pages: u32) {
        self.files[0]
            .connection
            .pragma_update(None, "max_page_count", pages)
            .expect("a pragma");
    }

    /// Writes both copies of the election state. If the disk is full, restarts the write-ahead log
    /// and retries. If that also fails, deletes the ballast file (a file that only reserves disk
    /// space) and retries once more.
    ///
    /// Retrying after a disk-full error is safe, because that error occurs before the sync, so
    /// nothing was written. A failed sync is never retried.
    fn write(&mut self, state: &State) -> Result<(), StoreError> {
        let no_room = |written: &Result<(), StoreError>| matches!(written, Err(StoreError::Sqlite(error)) if is_full(error));
        let mut written = self.write_concurrently(state);
        if no_room(&written) {
            self.short = true;
            written = self
                .reuse_log()
                .and_then(|()| self.write_concurrently(state));
        }
        if no_room(&written) && drop_ballast(&self.paths) {
            tracing::error!(
                "the disk is full; the ballast file was removed to store election state"
            );
            written = self
                .reuse_log()
                .and_then(|()| self.write_concurrently(state));
        }
        self.watched(written)
    }

    /// Writes both copies of the election state concurrently. Elections wait for this write, and
    /// running the two syncs in parallel takes only about as long as one sync.
    fn write_concurrently(&mut self, state: &State) -> Result<(), StoreError> {
        let [first, second] = &mut self.files;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("store-meta-copy".to_owned());
            let copying = thread
                .spawn_scoped(scope, || second.write(state))
                .map_err(|error| io_error(&error))?;
            let written = first.write(state);
            match copying.join().unwrap_or(Err(StoreError::Panicked)) {
                // A fatal error from the second file takes precedence over any error from the first
                // file. Otherwise a disk-full error from the first file could hide a failed sync of
                // the second file, and the caller would retry that sync.
                Err(error) if !error.is_passing() => Err(error),
                copied => written.and(copied),
            }
        })
    }

    /// Returns `result` unchanged, and sets `failed` if it is an error that leaves the state of the
    /// disk unknown.
    fn watched<T>(&mut self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.failed |= result.as_ref().is_err_and(|error| !error.is_passing());
        result
    }

    fn keep_log_short(&mut self) -> Result<(), StoreError> {
        let kept = if self.short {
            self.reuse_log()
        } else {
            self.files
                .iter_mut()
                .zip([&self.paths.meta, &self.paths.meta_copy])
                .try_for_each(|(file, path)| {
                    checkpoint::grow_file(&file.connection, path)?;
                    Ok(file.log.after_commit(&file.connection)?)
                })
        };
        self.watched(kept)
    }

    /// Checkpoints the write-ahead log and restarts it from its beginning. The next write reuses
    /// the same disk space, so the log does not grow.
    fn reuse_log(&self) -> Result<(), StoreError> {
        for file in &self.files {
            if !checkpoint::restart_log(&file.connection)? {
                tracing::debug!("the write-ahead log of the election state could not be reset");
            }
        }
        Ok(())
    }
}

impl Drop for MetaStore {
    fn drop(&mut self) {
        if !self.failed
            && let Err(error) = self
                .files
                .iter()
                .zip([&self.paths.meta, &self.paths.meta_copy])
                .try_for_each(|(file, path)| {
                    checkpoint::finish_with_reserve(&file.connection, path)
                })
        {
            // Logging the error is enough, because the next startup recovers the election state
            // from the write-ahead log.
            tracing::error!(%error, "the write-ahead log of the election state could not be checkpointed");
        }
    }
}

/// Returns a copy of the election state without its accepted image, so that the remaining fields of
/// two states can be compared.
fn without_image(hard: &Hard) -> Hard {
    Hard {
        accepted: None,
        ..hard.clone()
    }
}

fn check_forward(old: &Hard, new: &Hard) -> Result<(), StoreError> {
    let refuse = |detail: String| Err(StoreError::Regress { detail });
    if (new.broker_id, new.storage_id, new.boot) != (old.broker_id, old.storage_id, old.boot) {
        return refuse("broker, volume or boot are not those of this process".to_owned());
    }
    if old.cluster_id.is_some() && new.cluster_id != old.cluster_id {
        return refuse("the volume belongs to another cluster".to_owned());
    }
    if new.epoch < old.epoch || new.committed < old.committed {
        return refuse(format!(
            "{} at {} after {} at {}",
            new.epoch, new.committed, old.epoch, old.committed
        ));
    }
    let place = |hard: &Hard| hard.accepted.as_ref().map(|image| image.at);
    // A vote may change within an epoch in only one case: a broker that voted for a losing
    // candidate switches to the winner. Accepting an image from the epoch shows that the winner is
    // known. An epoch has only one winner, so the vote is final from then on.
    let settled = new.voted_for.is_none() || place(old).is_some_and(|at| at.epoch == old.epoch);
    let same = match (old.voted_for, new.voted_for) {
        // The old vote was stored without the candidate's storage id, so compare only the broker
        // ids.
        (Some(old), Some(new)) if old.storage_id.0.is_nil() => old.id == new.id,
        (old, new) => old.is_none() || old == new,
    };
    if new.epoch == old.epoch && !same && settled {
        return refuse(format!(
            "epoch {} was promised to another broker",
            new.epoch
        ));
    }
    if place(new) < place(old) {
        refuse("an older image would replace a newer one".to_owned())
    } else {
        Ok(())
    }
}
