//! Choosing between the two copies of the election state, and replacing one that is corrupt.

use super::file::{MetaFile, State};
use crate::store::volume::{Paths, SQLITE_FILES, io, remove, sync_directory};
use crate::store::{OpenError, checkpoint, confirmed, events};
use pubsub_core::control::Hard;
use pubsub_core::ids::StorageId;
use std::path::Path;

/// `meta.sqlite` and `meta-copy.sqlite` as found at startup. One of them may be corrupt.
pub(in crate::store) struct Copies([Result<MetaFile, OpenError>; 2]);

impl Copies {
    /// Opens both copies of the election state.
    ///
    /// # Errors
    /// Fails if either copy cannot be opened. The exception is a corrupt copy, which is tolerated
    /// if the other copy has an intact state that can replace it.
    pub(in crate::store) fn open(paths: &Paths) -> Result<Self, OpenError> {
        let open = |path: &Path| match confirmed(|| MetaFile::open(path)) {
            Err(error) if !error.is_corruption() => Err(error),
            found => Ok(found),
        };
        let copies = Self([open(&paths.meta)?, open(&paths.meta_copy)?]);
        if copies.states().next().is_some() {
            return Ok(copies);
        }
        let [first, second] = copies.0;
        Ok(Self([Ok(first?), Ok(second?)]))
    }

    fn states(&self) -> impl Iterator<Item = &State> {
        self.0
            .iter()
            .flatten()
            .filter_map(|file| file.state.as_ref())
    }

    /// Returns the newer of the two stored election states, with the boot count that
    /// `pubsub.sqlite` had when the state was written. A state that belongs to `volume` is always
    /// preferred.
    ///
    /// Earlier releases update only `meta.sqlite`. They also increment its boot count on every
    /// start, so the outdated `meta-copy.sqlite` is recognized as older.
    pub(in crate::store) fn newest(
        &self,
        volume: Option<StorageId>,
    ) -> Option<(Hard, Option<i64>)> {
        let rank = |state: &&State| {
            (
                Some(state.hard.storage_id) == volume,
                state.hard.boot,
                state.generation,
            )
        };
        self.states()
            .max_by_key(rank)
            .map(|state| (state.hard.clone(), state.counted))
    }

    /// Returns the two files that hold the election state: `meta.sqlite` and `meta-copy.sqlite`. A
    /// file that is corrupt or belongs to another volume is first replaced by an empty one.
    pub(super) fn into_files(
        self,
        paths: &Paths,
        volume: StorageId,
    ) -> Result<[MetaFile; 2], OpenError> {
        let is_founded = self.states().next().is_some();
        let sync = || sync_directory(&paths.dir).map_err(io("sync", &paths.dir));
        let usable = |found: Result<MetaFile, OpenError>, path: &Path| {
            match found {
                Ok(file)
                    if file
                        .state
                        .as_ref()
                        .is_none_or(|state| state.hard.storage_id == volume) =>
                {
                    return Ok(file);
                }
                unusable => drop(unusable),
            }
            tracing::error!(file = %path.display(), "a corrupt copy of the election state is replaced by the other one");
            remove(path, SQLITE_FILES)?;
            sync()?;
            let file = MetaFile::open(path)?;
            sync().map(|()| file)
        };

        let [first, second] = self.0;
        let files = [
            usable(first, &paths.meta)?,
            usable(second, &paths.meta_copy)?,
        ];
        if is_founded && files[0].state.is_none() {
            events::skip_lost(&files[0].connection)
                .map_err(|source| OpenError::sqlite(&paths.meta, source))?;
        }
        Ok(files)
    }

    /// Converts the election state to the format of earlier releases, which keep only one copy of
    /// it. Writes the newer of the two stored states to `meta.sqlite`, deletes `meta-copy.sqlite`,
    /// and converts `meta.sqlite` to schema version 4.
    pub(in crate::store) fn downgrade(self, paths: &Paths) -> Result<(), OpenError> {
        let torn = || OpenError::Torn {
            meta: paths.meta.clone(),
            records: paths.records.clone(),
        };
        let state = self
            .states()
            .max_by_key(|state| (state.hard.boot, state.generation))
            .cloned()
            .ok_or_else(torn)?;
        if self
            .states()
            .any(|other| other.hard.storage_id != state.hard.storage_id)
        {
            return Err(torn());
        }

        let [mut file, copy] = self.into_files(paths, state.hard.storage_id)?;
        file.write(&state)
            .map_err(|error| OpenError::of_store(&paths.meta, error))?;
        drop(copy);
        remove(&paths.meta_copy, SQLITE_FILES)?;
        sync_directory(&paths.dir).map_err(io("sync", &paths.dir))?;

        let lowered = file
            .connection
            .execute_batch("BEGIN; DROP TABLE last_write; PRAGMA user_version=4; COMMIT");
        lowered
            .and_then(|()| checkpoint::finish(&file.connection))
            .map_err(|source| OpenError::sqlite(&paths.meta, source))?;
        Ok(())
    }
}
