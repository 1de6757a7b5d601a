//! A machine's disk: how long its syncs take, when it fails, and when it is full.

use super::random::{Hash, Random};
use super::unsynced::{EntryChange, Unsynced};
use super::{MILLISECOND, Outcome, Time};
use crate::protocol::{DiskCommand, Failure, FileCall};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(crate) use super::unsynced::Edit;

pub(crate) const CAPACITY_BYTES: u64 = 16 << 30;

pub(crate) struct Disk {
    pub(crate) sync_delay: Time,
    pub(crate) unsynced: Unsynced,
    pub(super) hash: Hash,
    volume: Option<PathBuf>,
    free_bytes: Option<u64>,
    failure: Option<Failure>,
    deletions: u64,
    random: Random,
}

impl Disk {
    pub(super) fn new(random: Random) -> Self {
        Self {
            sync_delay: 0,
            unsynced: Unsynced::default(),
            hash: Hash::default(),
            volume: None,
            free_bytes: None,
            failure: None,
            deletions: 0,
            random,
        }
    }

    pub(crate) fn apply(&mut self, command: DiskCommand) {
        match command {
            DiskCommand::Mount(volume) => self.volume = Some(volume),
            DiskCommand::SyncDelay(delay) => self.sync_delay = delay.as_nanos() as Time,
            DiskCommand::FreeBytes(bytes) => self.free_bytes = bytes,
            DiskCommand::Fail(failure) => self.failure = failure,
            DiskCommand::SyncAll => self.unsynced = Unsynced::default(),
        }
    }

    pub(crate) fn holds(&self, path: &Path) -> bool {
        self.volume.as_ref().is_some_and(|it| path.starts_with(it))
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes.unwrap_or(CAPACITY_BYTES / 2)
    }

    /// Returns how long one sync takes without a delay. This is a cloud volume's time. On a faster
    /// disk, a test under load would do more work, and so take longer in real time.
    pub(crate) fn sync_time(&mut self) -> Time {
        MILLISECOND + self.random.below(4 * MILLISECOND)
    }

    /// Counts a call, and fails if an I/O error is due.
    pub(crate) fn attempt(&mut self, call: FileCall) -> Outcome<()> {
        let Some(failure) = self.failure.as_mut().filter(|it| it.call == call) else {
            return Ok(());
        };
        if failure.skip > 0 {
            failure.skip -= 1;
        } else if failure.count > 0 {
            failure.count -= 1;
            return Err(libc::EIO);
        }
        Ok(())
    }

    /// Admits and records an edit that the caller is about to make.
    pub(crate) fn before_edit(&mut self, file: &File, edit: Edit) -> Outcome<()> {
        self.attempt(FileCall::Write)?;
        let metadata = file.metadata().map_err(errno)?;
        let new_size = match &edit {
            Edit::Resize(size) => *size,
            Edit::Write(offset, bytes) => {
                self.hash.add(*offset);
                self.hash.add_bytes(bytes);
                metadata.len().max(offset + bytes.len() as u64)
            }
        };

        self.account(metadata.len(), new_size)?;
        self.unsynced.record_edit(file, &metadata, edit);
        Ok(())
    }

    pub(crate) fn after_creation(&mut self, path: &Path) {
        let change = EntryChange::Created(path.to_owned());
        self.unsynced.record_entry(path, change);
    }

    /// Deletes a file by moving it out of the volume, so that a power loss can bring it back.
    pub(crate) fn delete(&mut self, path: &Path) -> Outcome<()> {
        self.attempt(FileCall::Rename)?;
        let kept = self.keep(path)?;
        let path = path.to_owned();
        self.unsynced
            .record_entry(&path.clone(), EntryChange::Deleted { path, kept });
        Ok(())
    }

    pub(crate) fn rename(&mut self, from: &Path, to: &Path) -> Outcome<()> {
        self.attempt(FileCall::Rename)?;
        let replaces = from.is_file() && to.is_file();
        let replaced = replaces.then(|| self.keep(to)).transpose()?;
        std::fs::rename(from, to).map_err(errno)?;

        let change = EntryChange::Renamed {
            from: from.to_owned(),
            to: to.to_owned(),
            replaced,
        };
        self.unsynced.record_entry(to, change);
        Ok(())
    }

    pub(crate) fn lose_power(&mut self) {
        if let Some(volume) = self.volume.as_ref().filter(|it| it.exists()) {
            let lost = std::mem::take(&mut self.unsynced).lose_some(volume, &mut self.random);
            lost.expect("the volume's files can be changed");
        }
    }

    /// Moves a file out of the volume, and returns its new path.
    fn keep(&mut self, path: &Path) -> Outcome<PathBuf> {
        let metadata = path.symlink_metadata().map_err(errno)?;
        if metadata.is_dir() {
            return Err(libc::EISDIR);
        }

        let volume = self.volume.as_ref().expect("the file is on the volume");
        let directory = volume.with_extension("deleted");
        self.deletions += 1;
        let kept = directory.join(self.deletions.to_string());
        std::fs::create_dir_all(directory).map_err(errno)?;
        std::fs::rename(path, &kept).map_err(errno)?;

        self.account(metadata.size(), 0)?;
        Ok(kept)
    }

    fn account(&mut self, old_size: u64, new_size: u64) -> Outcome<()> {
        if let Some(free) = &mut self.free_bytes {
            let left = (*free + old_size).checked_sub(new_size);
            *free = left.ok_or(libc::ENOSPC)?;
        }
        Ok(())
    }
}

pub(crate) fn errno(error: std::io::Error) -> libc::c_int {
    error.raw_os_error().unwrap_or(libc::EIO)
}
