//! Moving the files of a corrupt volume into a subdirectory, so that the broker starts as if on a
//! new volume, and deleting them later.

use super::Store;
use super::error::OpenError;
use super::identity::peek_storage_id;
use super::meta::Copies;
use super::volume::{self, Paths, SQLITE_FILES, VolumeLock, io, suffixed, sync_directory};
use pubsub_core::control::Hard;
use pubsub_core::ids::StorageId;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// The name prefix of a quarantine directory. A timestamp follows it.
const PREFIX: &str = "corrupt-";
/// The name of the quarantine directory while files are being moved into it. Once this directory
/// exists, the move is always completed. After a crash, the next startup finishes it.
const UNFINISHED: &str = "corrupt.partial";

/// A volume that cannot be opened. It stays locked, so that no other process can use it.
pub(crate) struct CorruptVolume {
    pub(crate) storage_id: StorageId,
    /// The volume's election state, unless both copies of it are corrupt.
    pub(crate) hard: Option<Hard>,
    paths: Paths,
    _lock: VolumeLock,
}

impl CorruptVolume {
    /// Locks the volume in `dir` and reads its identity. Returns `None` if either step fails,
    /// because nothing then proves which broker the volume belongs to.
    pub(crate) fn open(dir: &Path) -> Option<Self> {
        let paths = Paths::new(dir);
        if !paths.meta.exists() && !paths.meta_copy.exists() {
            return None;
        }
        let lock = volume::take(&paths).ok()?;
        let (storage_id, hard) = match Copies::open(&paths) {
            Ok(copies) => {
                let (hard, _) = copies.newest(None)?;
                (hard.storage_id, Some(hard))
            }
            Err(error) if error.is_corruption() => (peek_storage_id(&paths)?, None),
            Err(_) => return None,
        };
        Some(Self {
            storage_id,
            hard,
            paths,
            _lock: lock,
        })
    }

    /// Moves the files into a quarantine directory, and returns its path.
    ///
    /// # Errors
    /// An operating system error. The next startup resumes the move.
    pub(crate) fn quarantine(self) -> Result<PathBuf, OpenError> {
        let dir = &self.paths.dir;
        let unfinished = self.paths.dir.join(UNFINISHED);
        std::fs::create_dir(&unfinished).map_err(io("create", &unfinished))?;
        sync_directory(dir).map_err(io("sync", dir))?;
        move_files(&self.paths)
    }
}

/// Finishes moving the volume's files into the quarantine directory, if an earlier attempt was
/// interrupted.
pub(super) fn resume(paths: &Paths) -> Result<(), OpenError> {
    if paths.dir.join(UNFINISHED).exists() {
        move_files(paths)?;
    }
    Ok(())
}

fn move_files(paths: &Paths) -> Result<PathBuf, OpenError> {
    let unfinished = paths.dir.join(UNFINISHED);
    let databases = [
        &paths.records,
        &paths.meta,
        &paths.meta_copy,
        &paths.key_index,
        &paths.key_history,
    ];
    let files = databases
        .into_iter()
        .flat_map(|path| SQLITE_FILES.iter().map(|suffix| suffixed(path, suffix)));
    for from in files.chain([paths.segments.clone()]) {
        let to = unfinished.join(from.file_name().expect("the store's paths end in names"));
        if from.exists() && !to.exists() {
            std::fs::rename(&from, &to).map_err(io("move", &from))?;
        }
    }
    std::fs::create_dir_all(&paths.segments).map_err(io("create", &paths.segments))?;

    let sync = |dir: &Path| sync_directory(dir).map_err(io("sync", dir));
    sync(&unfinished)?;
    sync(&paths.dir)?;
    let finished = paths
        .dir
        .join(format!("{PREFIX}{}", crate::clock::wall_ms()));
    std::fs::rename(&unfinished, &finished).map_err(io("rename", &unfinished))?;
    sync(&paths.dir).map(|()| finished)
}

impl Store {
    /// Returns the size of the files of corrupt volumes, as last measured.
    pub(crate) fn quarantined_bytes(&self) -> u64 {
        self.space.quarantined_bytes.load(Ordering::Relaxed)
    }

    /// Measures the files of corrupt volumes, and returns the number of those volumes. This call
    /// blocks the thread on disk access.
    pub(crate) fn measure_quarantine(&self) -> usize {
        let directories = directories(&self.shared.segments.paths);
        let bytes = directories.iter().map(|dir| size(dir)).sum();
        self.space.quarantined_bytes.store(bytes, Ordering::Relaxed);
        directories.len()
    }

    /// Returns whether the files of corrupt volumes leave too little space for a copy of their size.
    pub(crate) fn is_crowded_by_quarantine(&self) -> bool {
        let old_bytes = self.quarantined_bytes();
        let fits = || {
            let to_copy = old_bytes.saturating_sub(self.stats().file_bytes);
            self.free_bytes() >= to_copy.saturating_add(self.space.free_bytes_min())
        };
        old_bytes > 0 && (self.storage_full() || !fits())
    }

    /// Deletes the files of corrupt volumes.
    ///
    /// # Errors
    /// An operating system error. Some files may have been deleted.
    pub(crate) async fn delete_quarantine(&self) -> std::io::Result<()> {
        let store = self.clone();
        let deleting = tokio::task::spawn_blocking(move || {
            for dir in directories(&store.shared.segments.paths) {
                delete(&dir)?;
                tracing::warn!(directory = %dir.display(), "the files of a corrupt volume were deleted");
            }
            // Readiness must not see a disk that is still full, but no longer has these files.
            store.space.ask();
            store.measure_quarantine();
            Ok(())
        });
        deleting.await?
    }
}

/// Returns the quarantine directories, except those that an administrator has renamed.
fn directories(paths: &Paths) -> Vec<PathBuf> {
    let is_ours = |entry: &std::fs::DirEntry| {
        let name = entry.file_name();
        let time = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        time.is_some_and(|time| time.parse::<i64>().is_ok())
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
    };
    let entries = paths.dir.read_dir().into_iter().flatten().flatten();
    entries.filter(is_ours).map(|entry| entry.path()).collect()
}

fn size(dir: &Path) -> u64 {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => size(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    });
    sizes.sum()
}

/// Deletes a directory with its contents. The simulation does not see what `remove_dir_all` frees.
fn delete(dir: &Path) -> std::io::Result<()> {
    for entry in dir.read_dir()? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => delete(&entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    sync_directory(dir)?;
    std::fs::remove_dir(dir)
}
