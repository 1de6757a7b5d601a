//! `meta.sqlite`: what the broker has promised, and recent cluster events. An own file, so that a promise never queues
//! behind records. Invariant E2: a promise is synced before anything is said about it, and is never taken back.
//!
//! SQLite silently drops the end of a corrupt write-ahead log, so promises are also written to `meta-copy.sqlite`.

mod copies;
mod file;

use super::error::{io_error, is_full};
use super::volume::{Paths, VolumeLock, drop_ballast, has_ballast, lay_ballast};
use super::{OpenError, StoreError, checkpoint};
pub(super) use copies::Copies;
pub(super) use file::verify;
use file::{MetaFile, State};
use pubsub_core::control::{Event, Hard};
use std::sync::Arc;

/// A broker's promises. One owner: the control task.
pub struct MetaStore {
    /// Only the first has events.
    files: [MetaFile; 2],
    paths: Paths,
    stored: State,
    /// Something failed, and the process ends: the files are left as they are.
    failed: bool,
    /// The ballast was given up: what room there is belongs to promises.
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
    /// Takes over the copies, whose newer state was read (or founded) as `hard`; raises and syncs its `boot`, and
    /// with it which start the records' file has `counted`.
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
            .map_err(|error| OpenError::of_store(&meta.paths.meta, error))?;
        if !meta.short {
            lay_ballast(&meta.paths);
        }
        Ok(meta)
    }

    /// Returns the promises as last synced.
    pub fn hard(&self) -> &Hard {
        &self.stored.hard
    }

    /// Writes what changed since the last time, and syncs it before it returns. Blocks for about one sync.
    ///
    /// # Errors
    /// Every error is fatal: the process must stop, and nothing of `hard` may be told to anyone.
    /// [`StoreError::Regress`]: `hard` forgets a promise; nothing was written.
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

    /// Lays the ballast anew once there is room for it again.
    pub fn room_again(&mut self) {
        if self.short {
            lay_ballast(&self.paths);
            self.short = !has_ballast(&self.paths);
        }
    }

    /// Keeps events, drops the oldest past [`EVENTS_MAX`](pubsub_core::limits::EVENTS_MAX), and returns the number of the
    /// newest. Not synced by itself: a crash may lose the last ones.
    ///
    /// # Errors
    /// The broker may go on after those that pass by themselves ([`StoreError::is_passing`]); nothing is kept then. Every other one
    /// is fatal: promises lie in the same file.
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
        // Must not be left out after a failure either: promises are only promises when synced.
        connection.execute_batch("PRAGMA synchronous=FULL")?;
        let newest = self.watched(kept.map_err(StoreError::from))?;
        self.keep_log_short()?;
        Ok(newest)
    }

    /// Lets the file grow no further: what SQLite does then is what it does on a full disk.
    #[cfg(test)]
    pub(super) fn limit_pages(&mut self, pages: u32) {
        self.files[0]
            .connection
            .pragma_update(None, "max_page_count", pages)
            .expect("a pragma");
    }

    /// Writes both copies; if the disk is full, again in the log's own room, and again without the ballast. A full disk is met
    /// before the sync, so the outcome of a try is known; a failed sync is never tried again.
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

    /// Elections wait for this, so it takes the time of one sync.
    fn write_concurrently(&mut self, state: &State) -> Result<(), StoreError> {
        let [first, second] = &mut self.files;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("store-meta-copy".to_owned());
            let copying = thread
                .spawn_scoped(scope, || second.write(state))
                .map_err(|error| io_error(&error))?;
            let written = first.write(state);
            match copying.join().unwrap_or(Err(StoreError::Panicked)) {
                // A full disk in the other file must not cause a failed sync to be retried.
                Err(error) if !error.is_passing() => Err(error),
                copied => written.and(copied),
            }
        })
    }

    /// Notes a failure after which nobody knows what is on disk.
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
                .try_for_each(|file| Ok(file.log.after_commit(&file.connection)?))
        };
        self.watched(kept)
    }

    /// Brings everything from the write-ahead log into the file, so that the log is written from its start again and does not
    /// grow: many promises then need no more room than one.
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
                .try_for_each(|file| checkpoint::finish(&file.connection).map(drop))
        {
            // The next start finds all promises in the log.
            tracing::error!(%error, "the write-ahead log of the election state could not be checkpointed");
        }
    }
}

/// Everything but the image, for comparison.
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
    // A voter that promised an epoch to who did not win it is bound to the winner when that one is heard. There is one
    // winner: whose image was accepted in this epoch keeps the promise.
    let settled = new.voted_for.is_none() || place(old).is_some_and(|at| at.epoch == old.epoch);
    let same = match (old.voted_for, new.voted_for) {
        // The volume was not written down yet when this promise was made.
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
