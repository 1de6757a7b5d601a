//! Moving the files of a corrupt volume into a subdirectory, so that the broker starts as if on a
//! new volume.

use super::error::OpenError;
use super::meta::Copies;
use super::volume::{self, Paths, SQLITE_FILES, VolumeLock, io, suffixed, sync_directory};
use pubsub_core::control::Hard;
use std::path::{Path, PathBuf};

/// The name prefix of a quarantine directory. A timestamp follows it.
const PREFIX: &str = "corrupt-";
/// The name of the quarantine directory while files are being moved into it. Once this directory
/// exists, the move is always completed. After a crash, the next startup finishes it.
const UNFINISHED: &str = "corrupt.partial";

/// A volume whose records cannot be opened. It stays locked, so that no other process can use it.
pub(crate) struct CorruptVolume {
    /// The volume's election state, which is intact.
    pub(crate) hard: Hard,
    paths: Paths,
    _lock: VolumeLock,
}

impl CorruptVolume {
    /// Locks the volume in `dir` and reads its election state. Returns `None` if either step fails,
    /// because only the election state proves which broker the volume belongs to.
    pub(crate) fn open(dir: &Path) -> Option<Self> {
        let paths = Paths::new(dir);
        if !paths.meta.exists() && !paths.meta_copy.exists() {
            return None;
        }
        let lock = volume::take(&paths).ok()?;
        let (hard, _) = Copies::open(&paths).ok()?.newest(None)?;
        Some(Self {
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

/// Counts the directories with the files of corrupt volumes.
pub(super) fn count(paths: &Paths) -> usize {
    let entries = std::fs::read_dir(&paths.dir)
        .into_iter()
        .flatten()
        .flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .count()
}
