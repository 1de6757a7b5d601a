//! The changes to a volume that a power loss can undo.
//!
//! An edit is durable once its file is synced. Until then, each sector of it may survive or not. A
//! change to a directory is durable once that directory is synced. As with a journal, the changes
//! to directories that survive are the oldest.

use super::random::Random;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The unit that a disk writes whole or not at all.
const SECTOR_BYTES: u64 = 512;

type Inode = u64;

/// A change to the content of a file.
pub(crate) enum Edit {
    Write(u64, Vec<u8>),
    Resize(u64),
}

/// A change to a directory. Deleted and replaced files are kept outside the volume.
pub(super) enum EntryChange {
    Created(PathBuf),
    Deleted {
        path: PathBuf,
        kept: PathBuf,
    },
    Renamed {
        from: PathBuf,
        to: PathBuf,
        replaced: Option<PathBuf>,
    },
}

struct UnsyncedEdit {
    number: u64,
    edit: Edit,
    old_size: u64,
    old_offset: u64,
    old_bytes: Vec<u8>,
}

struct UnsyncedEntry {
    number: u64,
    directory: Inode,
    change: EntryChange,
}

#[derive(Default)]
pub(crate) struct Unsynced {
    /// The number of the latest change. A sync covers only the changes before its start.
    pub(crate) latest: u64,
    edits: BTreeMap<Inode, Vec<UnsyncedEdit>>,
    entries: Vec<UnsyncedEntry>,
}

impl Unsynced {
    pub(super) fn record_edit(&mut self, file: &File, metadata: &Metadata, edit: Edit) {
        let old_size = metadata.len();
        let (start, end) = match &edit {
            Edit::Write(offset, bytes) => (*offset, old_size.min(offset + bytes.len() as u64)),
            Edit::Resize(size) => (*size, old_size),
        };

        let mut old_bytes = vec![0; end.saturating_sub(start) as usize];
        if file.read_exact_at(&mut old_bytes, start).is_err() {
            // The program has opened it only for writing.
            File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
                .and_then(|file| file.read_exact_at(&mut old_bytes, start))
                .expect("an open file can be read");
        }

        self.latest += 1;
        let edits = self.edits.entry(metadata.ino()).or_default();
        edits.push(UnsyncedEdit {
            number: self.latest,
            edit,
            old_size,
            old_offset: start,
            old_bytes,
        });
    }

    pub(super) fn record_entry(&mut self, path: &Path, change: EntryChange) {
        let directory = path.parent().and_then(|parent| parent.metadata().ok());
        self.latest += 1;
        self.entries.push(UnsyncedEntry {
            number: self.latest,
            directory: directory.expect("the entry has a directory").ino(),
            change,
        });
    }

    /// Makes the changes to a file or a directory durable, up to the number `last`.
    pub(crate) fn sync(&mut self, file: &File, last: u64) -> io::Result<()> {
        let inode = file.metadata()?.ino();
        if let Some(edits) = self.edits.get_mut(&inode) {
            edits.retain(|edit| edit.number > last);
        }

        let is_synced = |it: &mut UnsyncedEntry| it.directory == inode && it.number <= last;
        for entry in self.entries.extract_if(.., is_synced) {
            let kept = match entry.change {
                EntryChange::Created(_) => None,
                EntryChange::Deleted { kept, .. } => Some(kept),
                EntryChange::Renamed { replaced, .. } => replaced,
            };
            if let Some(kept) = kept {
                self.edits.remove(&kept.metadata()?.ino());
                std::fs::remove_file(kept)?;
            }
        }
        Ok(())
    }

    pub(super) fn lose_some(mut self, volume: &Path, random: &mut Random) -> io::Result<()> {
        let survivors = random.index(self.entries.len() + 1);
        for entry in self.entries.drain(survivors..).rev() {
            match entry.change.undo() {
                // A durable change has moved or removed the entry since.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                outcome => outcome?,
            }
        }

        for path in files_below(volume)? {
            if let Some(edits) = self.edits.remove(&path.metadata()?.ino()) {
                lose_edits(&File::options().write(true).open(path)?, &edits, random)?;
            }
        }
        Ok(())
    }
}

impl EntryChange {
    fn undo(self) -> io::Result<()> {
        match self {
            Self::Created(path) if path.is_dir() => std::fs::remove_dir_all(path),
            Self::Created(path) => std::fs::remove_file(path),
            Self::Deleted { path, kept } => std::fs::rename(kept, path),
            Self::Renamed { from, to, replaced } => {
                std::fs::rename(&to, from)?;
                replaced.map_or(Ok(()), |kept| std::fs::rename(kept, to))
            }
        }
    }
}

/// Undoes all edits of a file, and repeats a random part of them.
fn lose_edits(file: &File, edits: &[UnsyncedEdit], random: &mut Random) -> io::Result<()> {
    for edit in edits.iter().rev() {
        file.write_all_at(&edit.old_bytes, edit.old_offset)?;
        file.set_len(edit.old_size)?;
    }

    let survival_percent = [0, 50, 95, 100][random.index(4)];
    let mut survives = || random.below(100) < survival_percent;
    for UnsyncedEdit { edit, .. } in edits {
        match edit {
            Edit::Resize(size) if survives() => file.set_len(*size)?,
            Edit::Resize(_) => {}
            Edit::Write(offset, bytes) => {
                let (mut offset, mut rest) = (*offset, bytes.as_slice());
                while !rest.is_empty() {
                    let in_sector = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
                    let (sector, after) = rest.split_at(in_sector.min(rest.len()));
                    if survives() {
                        file.write_all_at(sector, offset)?;
                    }
                    offset += sector.len() as u64;
                    rest = after;
                }
            }
        }
    }
    Ok(())
}

/// Returns the files in the order of their paths. Inode numbers would differ from run to run.
fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
