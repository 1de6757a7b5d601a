//! Volume faults: a broker's volume is lost, rolled back, swapped with another, full or slow.
//!
//! Outside the simulation, full and slow volumes are separate file systems on loop devices, which
//! requires root and the programs `mkfs.ext4`, `mount` and `fsfreeze`. A frozen file system blocks
//! every write and sync, like an unresponsive disk.

use super::syncs::HANG;
use super::{BrokerLayout, Cluster};
use crate::simulation::{self, DiskCommand, MachineId};
use anyhow::{Context, bail};
use std::fs::File;
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("start {program}"))?;
    if output.status.success() {
        return Ok(());
    }
    bail!(
        "{program} {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    )
}

fn text(path: &Path) -> &str {
    path.to_str().expect("paths of the harness are text")
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to).with_context(|| format!("make {}", to.display()))?;
    for entry in std::fs::read_dir(from).with_context(|| format!("list {}", from.display()))? {
        let path = entry?.path();
        let target = to.join(path.file_name().expect("an entry has a name"));
        if path.is_dir() {
            copy(&path, &target)?;
        } else {
            std::fs::copy(&path, target).with_context(|| format!("copy {}", path.display()))?;
        }
    }
    Ok(())
}

/// Appends zeros to `file` until the file system has no free space left.
fn append_to_the_last_byte(mut file: File) -> anyhow::Result<()> {
    file.seek(SeekFrom::End(0))
        .context("go to the end of the filler")?;
    let mut piece = vec![0; 64 << 10];
    while !piece.is_empty() {
        match file.write_all(&piece).and_then(|()| file.sync_data()) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::StorageFull => piece.truncate(piece.len() / 2),
            Err(error) => return Err(error).context("write the filler"),
        }
    }
    Ok(())
}

/// A broker's own disk, which can hang or fill up.
#[derive(Debug)]
pub enum Volume {
    /// The disk of a simulated machine. It has free space until it is filled.
    Simulated(MachineId),
    Mounted(Mount),
}

impl Volume {
    pub(super) fn of(broker: &BrokerLayout, mib: u64) -> anyhow::Result<Self> {
        if !simulation::is_active() {
            return Mount::new(&broker.data, mib).map(Self::Mounted);
        }
        simulation::disk(broker.machine(), DiskCommand::Mount(broker.data.clone()));
        Ok(Self::Simulated(broker.machine()))
    }

    /// Checks that volumes can be mounted and frozen on this machine.
    ///
    /// # Errors
    /// Returns the reason if they cannot.
    pub fn possible(directory: &Path) -> anyhow::Result<()> {
        if simulation::is_active() {
            return Ok(());
        }
        let mount = Mount::new(&directory.join("data-trial"), 8)?;
        mount.freeze()?;
        mount.thaw()
    }

    /// Blocks all writes.
    ///
    /// # Errors
    /// Fails if `fsfreeze` fails.
    pub fn freeze(&self) -> anyhow::Result<()> {
        self.change(DiskCommand::SyncDelay(HANG), Mount::freeze)
    }

    /// Unblocks writes.
    ///
    /// # Errors
    /// Fails if `fsfreeze` fails, for example because the volume is not frozen.
    pub fn thaw(&self) -> anyhow::Result<()> {
        self.change(DiskCommand::SyncDelay(Duration::ZERO), Mount::thaw)
    }

    /// Fills the volume until only `left` bytes are free.
    ///
    /// # Errors
    /// Fails if the volume has fewer than `left` free bytes to begin with.
    pub fn fill(&self, left: u64) -> anyhow::Result<()> {
        self.change(DiskCommand::FreeBytes(Some(left)), |mount| mount.fill(left))
    }

    /// Frees the space that `fill` used.
    ///
    /// # Errors
    /// Fails if the volume was not filled.
    pub fn clear(&self) -> anyhow::Result<()> {
        self.change(DiskCommand::FreeBytes(None), Mount::clear)
    }

    fn change(
        &self,
        simulated: DiskCommand,
        real: impl FnOnce(&Mount) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match self {
            Self::Simulated(machine) => simulation::disk(*machine, simulated),
            Self::Mounted(mount) => real(mount)?,
        }
        Ok(())
    }
}

/// A separate file system that is mounted at a broker's data directory. It is unmounted when
/// dropped.
#[derive(Debug)]
pub struct Mount {
    at: PathBuf,
    image: PathBuf,
}

impl Mount {
    /// Creates and mounts a file system of `mib` MiB. A failure leaves nothing behind.
    fn new(at: &Path, mib: u64) -> anyhow::Result<Self> {
        std::fs::create_dir_all(at).context("make the place of the volume")?;
        let volume = Self {
            at: at.to_owned(),
            image: at.with_extension("img"),
        };
        File::create(&volume.image)
            .and_then(|file| file.set_len(mib << 20))
            .context("make the volume")?;
        run("mkfs.ext4", &["-q", "-F", "-m", "0", text(&volume.image)])?;
        run(
            "mount",
            &["-o", "loop", text(&volume.image), text(&volume.at)],
        )?;
        Ok(volume)
    }

    fn freeze(&self) -> anyhow::Result<()> {
        run("fsfreeze", &["-f", text(&self.at)])
    }

    fn thaw(&self) -> anyhow::Result<()> {
        run("fsfreeze", &["-u", text(&self.at)])
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    fn fill(&self, left: u64) -> anyhow::Result<()> {
        let free = rustix::fs::statvfs(&self.at).context("ask for the room left")?;
        let bytes = (free.f_bavail * free.f_frsize)
            .checked_sub(left)
            .context("there is less room already")?;
        let filler = File::create(self.filler()).context("make the filler")?;
        // Allocate 1 MiB less than computed. The file system needs some space for its own metadata,
        // so allocating all the space that it reports as free could fail.
        let most = bytes.saturating_sub(1 << 20);
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, most.max(1))
            .context("take the room")?;
        if left == 0 {
            append_to_the_last_byte(filler)?;
        }
        Ok(())
    }

    fn clear(&self) -> anyhow::Result<()> {
        std::fs::remove_file(self.filler()).context("remove the filler")
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Ignore errors, because the volume may not be frozen, mounted or present any more.
        let _ = self.thaw();
        let _ = run("umount", &["-l", text(&self.at)]);
        let _ = std::fs::remove_file(&self.image);
    }
}

impl Cluster {
    /// Calls `act` with a broker's volume.
    ///
    /// # Errors
    /// Fails if `act` fails, or if the settings did not enable separate volumes.
    pub fn volume(
        &self,
        id: u32,
        act: impl FnOnce(&Volume) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let brokers = self.lock();
        act(brokers
            .get(&id)
            .and_then(|broker| broker.volume.as_ref())
            .context("a volume of its own")?)
    }

    /// Makes all changes to a simulated volume durable, so that no power loss undoes what the test
    /// then does to its files.
    pub fn sync_volume(&self, id: u32) {
        if simulation::is_active() {
            simulation::disk(self.place(id).machine(), DiskCommand::SyncAll);
        }
    }

    fn aside(&self, id: u32) -> PathBuf {
        self.dir().join(format!("copy-of-data{id}"))
    }

    /// Copies the volume of a stopped broker.
    ///
    /// # Errors
    /// Fails if the volume cannot be copied.
    ///
    /// # Panics
    /// If the broker is running.
    pub fn copy_volume(&self, id: u32) -> anyhow::Result<()> {
        assert!(!self.is_running(id), "a volume in use is not copied");
        copy(&self.place(id).data, &self.aside(id))
    }

    /// Replaces the volume of a stopped broker with the copy that was made earlier.
    ///
    /// # Errors
    /// Fails if the copy cannot be moved into place.
    pub fn roll_volume_back(&self, id: u32) -> anyhow::Result<()> {
        self.wipe(id);
        std::fs::rename(self.aside(id), self.place(id).data).context("put the copy in place")
    }

    /// Swaps the volumes of two stopped brokers.
    ///
    /// # Errors
    /// Fails if a volume cannot be moved.
    ///
    /// # Panics
    /// If either broker is running.
    pub fn swap_volumes(&self, one: u32, other: u32) -> anyhow::Result<()> {
        assert!(
            !self.is_running(one) && !self.is_running(other),
            "volumes in use are not exchanged"
        );
        let first = self.place(one).data;
        let second = self.place(other).data;
        let between = self.aside(one);
        std::fs::rename(&first, &between).context("move the first volume aside")?;
        std::fs::rename(&second, &first).context("move the second volume")?;
        std::fs::rename(&between, &second).context("move the first volume")
    }

    /// Kills all processes and copies the cluster's directory to `to`, so that it outlives the
    /// harness.
    ///
    /// # Errors
    /// Fails if the directory cannot be copied.
    pub fn keep(&self, to: &Path) -> anyhow::Result<()> {
        for id in self.ids().into_iter().filter(|id| self.is_running(*id)) {
            self.kill9(id);
        }
        self.kill_discovery();
        std::fs::create_dir_all(to.parent().unwrap_or(to))
            .context("make the place to keep things")?;
        run("cp", &["-r", "--sparse=always", text(self.dir()), text(to)])
    }
}
