//! The data directory: its lock, its files and its free space.

use super::OpenError;
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Size of the ballast file, in bytes. The file reserves space, and is deleted so that election
/// state can be written when the disk is full.
const BALLAST_BYTES: u64 = 1 << 20;
/// Maximum age of a measurement of the free space.
const SPACE_AGE_MAX: Duration = Duration::from_millis(250);

/// The `f_type` of all FUSE file systems.
const FUSE: i128 = 0x6573_5546;
/// FUSE file systems that are known to store their files on other machines.
const NETWORK_FUSE: [&str; 29] = [
    "sshfs",
    "s3fs",
    "rclone",
    "glusterfs",
    "ceph-fuse",
    "juicefs",
    "JuiceFS",
    "gcsfuse",
    "goofys",
    "geesefs",
    "mountpoint-s3",
    "blobfuse",
    "blobfuse2",
    "ossfs",
    "cosfs",
    "seaweedfs",
    "gvfsd-fuse",
    "curlftpfs",
    "davfs",
    "smbnetfs",
    "fuse-nfs",
    "mfs",
    "mfsmount",
    "lizardfs",
    "fuse_dfs",
    "alluxio-fuse",
    "quobyte",
    "objectivefs",
    "vmhgfs-fuse",
];

/// The paths of a volume's files.
#[derive(Clone, Debug)]
pub(crate) struct Paths {
    pub(crate) dir: PathBuf,
    pub(crate) records: PathBuf,
    pub(crate) records_wal: PathBuf,
    pub(crate) segments: PathBuf,
    pub(crate) meta: PathBuf,
    pub(crate) meta_copy: PathBuf,
    pub(crate) key_index: PathBuf,
    pub(crate) key_history: PathBuf,
    pub(crate) lock: PathBuf,
    pub(crate) ballast: PathBuf,
}

impl Paths {
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            records: dir.join("pubsub.sqlite"),
            records_wal: dir.join("pubsub.sqlite-wal"),
            segments: dir.join("segments"),
            meta: dir.join("meta.sqlite"),
            meta_copy: dir.join("meta-copy.sqlite"),
            key_index: dir.join("key-index.sqlite"),
            key_history: dir.join("key-history.sqlite"),
            lock: dir.join("pubsub.lock"),
            ballast: dir.join("meta.ballast"),
        }
    }

    pub(super) fn segment(&self, id: i64) -> PathBuf {
        self.segments.join(format!("{id:08}.sqlite"))
    }

    pub(super) fn segment_journal(&self, id: i64) -> PathBuf {
        suffixed(&self.segment(id), "-journal")
    }

    /// Returns the numbers of the segment files.
    pub(super) fn segment_files(&self) -> Result<BTreeSet<i64>, OpenError> {
        let number = |name: &str| name.strip_suffix(".sqlite")?.parse().ok();
        let numbers = std::fs::read_dir(&self.segments).and_then(|entries| {
            entries
                .filter_map(|entry| {
                    entry
                        .map(|entry| number(entry.file_name().to_str()?))
                        .transpose()
                })
                .collect()
        });
        numbers.map_err(io("list", &self.segments))
    }

    /// Fails if one of these segments, which the catalog does not list, has content. `sqlite3` leaves
    /// an empty file for a mistyped name, which says nothing about the catalog.
    pub(super) fn require_empty(&self, segments: BTreeSet<i64>) -> Result<(), OpenError> {
        let mut files = segments.into_iter().map(|id| self.segment(id));
        let unknown = files.find(|path| match std::fs::metadata(path) {
            Ok(file) => file.len() > 0,
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
        });
        let Some(meta) = unknown else { return Ok(()) };
        let records = self.records.clone();
        Err(OpenError::OtherTimes { meta, records })
    }
}

pub(super) fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// The filename suffixes of the files of a database in WAL mode, in deletion order. The main
/// database file is deleted first. If the write-ahead log were deleted first, a crash could leave
/// an inconsistent database behind.
pub(super) const SQLITE_FILES: &[&str] = &["", "-wal", "-shm"];

/// Removes the files with these suffixes in order, skipping those that do not exist.
pub(super) fn remove(path: &Path, suffixes: &[&str]) -> Result<(), OpenError> {
    let mut existing = suffixes
        .iter()
        .map(|suffix| suffixed(path, suffix))
        .filter(|path| path.exists());
    existing.try_for_each(|path| std::fs::remove_file(&path).map_err(io("remove", &path)))
}

pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> OpenError {
    move |source| OpenError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

/// An exclusive lock on a data directory. It is released when dropped, or when the process exits.
#[derive(Debug)]
pub(crate) struct VolumeLock {
    _file: File,
}

/// Creates the directory if necessary, and locks it for this process.
///
/// # Errors
/// [`OpenError::Locked`], [`OpenError::NetworkFileSystem`], or an operating system error.
pub(crate) fn take(paths: &Paths) -> Result<VolumeLock, OpenError> {
    let missing = paths
        .dir
        .ancestors()
        .take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists())
        .count();
    std::fs::create_dir_all(&paths.dir).map_err(io("create", &paths.dir))?;
    for parent in paths.dir.ancestors().skip(1).take(missing) {
        sync_directory(&Path::new(".").join(parent)).map_err(io("sync", parent))?;
    }
    let stat_failed = |errno: rustix::io::Errno| io("look at", &paths.dir)(errno.into());
    let file_system = rustix::fs::statfs(&paths.dir).map_err(stat_failed)?;
    let magic = i128::from(file_system.f_type);
    let kind = if magic & 0xffff_ffff == FUSE {
        let device = rustix::fs::stat(&paths.dir).map_err(stat_failed)?.st_dev;
        // If the mount table is unavailable, a FUSE file system is treated as local.
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        network_fuse(
            &mounts,
            &format!(
                "{}:{}",
                rustix::fs::major(device),
                rustix::fs::minor(device)
            ),
        )
    } else {
        network_file_system(magic)
    };
    #[cfg(target_os = "macos")]
    let kind = kind.or(macos_network_file_system(&file_system));
    if let Some(kind) = kind {
        return Err(OpenError::NetworkFileSystem {
            path: paths.dir.clone(),
            kind,
        });
    }
    let mut options = OpenOptions::new();
    let file = options
        .create(true)
        .truncate(false)
        .write(true)
        .open(&paths.lock)
        .map_err(io("open", &paths.lock))?;
    match file.try_lock() {
        Ok(()) => {
            std::fs::create_dir_all(&paths.segments).map_err(io("create", &paths.segments))?;
            Ok(VolumeLock { _file: file })
        }
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked {
            path: paths.lock.clone(),
        }),
        Err(TryLockError::Error(source)) => Err(io("lock", &paths.lock)(source)),
    }
}

/// Returns the file system's name if it is a network file system. `magic` is `f_type`, whose width
/// and sign differ between platforms; only its lower 32 bits are used.
fn network_file_system(magic: i128) -> Option<&'static str> {
    match magic & 0xffff_ffff {
        0x6969 => Some("nfs"),
        0x517b | 0xff53_4d42 | 0xfe53_4d42 => Some("smb"),
        0x5346_414f | 0x6b41_4653 => Some("afs"),
        0x00c3_6400 => Some("ceph"),
        0x0bd0_0bd0 => Some("lustre"),
        0x4750_4653 => Some("gpfs"),
        0x0102_1997 => Some("9p"),
        0x7375_7245 => Some("coda"),
        _ => None,
    }
}

/// Returns the name of a network file system on macOS, which identifies file systems by name and
/// not by number.
#[cfg(target_os = "macos")]
fn macos_network_file_system(file_system: &rustix::fs::StatFs) -> Option<&'static str> {
    let padded = file_system.f_fstypename.map(i8::cast_unsigned);
    let name = padded.split(|byte| *byte == 0).next()?;
    ["nfs", "smbfs", "afpfs", "webdav"]
        .into_iter()
        .find(|known| known.as_bytes() == name)
}

/// Returns the name of the FUSE file system on `device`, if that file system is remote. Many are
/// local, such as those that encrypt or merge directories. `mounts` is the text of
/// `/proc/self/mountinfo`.
fn network_fuse(mounts: &str, device: &str) -> Option<&'static str> {
    let mount = mounts
        .lines()
        .rfind(|line| line.split(' ').nth(2) == Some(device))?;
    // In a line of `mountinfo`, the fields after the dash are the type, the source and the options.
    // Check both the type and the source, because a FUSE program that does not set its own type
    // often puts its name in the source field.
    let (_, told) = mount.split_once(" - ")?;
    let mut told = told.split(' ');
    let kind = told.next()?.trim_start_matches("fuse.");
    let source = told.next().unwrap_or_default();
    let named = |name: &&str| {
        let begins = source
            .strip_prefix(*name)
            .is_some_and(|rest| !rest.starts_with(char::is_alphanumeric));
        kind == *name || begins
    };
    let of_host = source
        .split_once(':')
        .is_some_and(|(host, _)| host.contains('@') && !host.contains('/'));
    match NETWORK_FUSE.into_iter().find(named) {
        Some(name) => Some(name),
        None if of_host || source.contains("://") => Some("fuse"),
        None => None,
    }
}

/// Syncs the directory, so that newly created files in it survive a crash.
///
/// # Errors
/// An operating system error.
pub(super) fn sync_directory(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates the ballast file if it is missing. The file reserves disk space that can be released
/// when the disk is full. If there is no space to create it, the broker logs a warning and runs
/// without that reserve.
pub(crate) fn lay_ballast(paths: &Paths) {
    if has_ballast(paths) {
        return;
    }
    let bytes = vec![0xb5; usize::try_from(BALLAST_BYTES).expect("one MiB")];
    if let Err(error) = std::fs::write(&paths.ballast, bytes) {
        tracing::warn!(%error, path = %paths.ballast.display(), "no disk space for the ballast file (the reserve for a full disk)");
        // Remove the partly written file. A failure is ignored, because the next startup detects
        // that the file has the wrong size.
        let _ = std::fs::remove_file(&paths.ballast);
    }
}

/// Returns whether the ballast file exists with its full size. That file reserves disk space, which
/// the broker can release when the disk is full.
pub(crate) fn has_ballast(paths: &Paths) -> bool {
    std::fs::metadata(&paths.ballast).is_ok_and(|found| found.len() == BALLAST_BYTES)
}

/// Deletes the ballast file, to release the disk space that it reserved. Returns whether the file
/// existed.
pub(crate) fn drop_ballast(paths: &Paths) -> bool {
    std::fs::remove_file(&paths.ballast).is_ok()
}

/// Tracks the free disk space.
#[derive(Debug)]
pub(crate) struct Space {
    dir: PathBuf,
    started: Instant,
    /// When the file system was last queried, in milliseconds after `started`.
    asked: AtomicU64,
    free: AtomicU64,
    total: AtomicU64,
    /// The size in bytes of the free pages in `pubsub.sqlite` that remain after batches have moved
    /// from the head to segments. SQLite reuses these pages before it grows the file.
    reusable: AtomicU64,
    /// Whether the head is full and cannot be flushed to segments, for any reason. `is_blocked`
    /// covers only a lack of disk space.
    pub(super) is_backlogged: AtomicBool,
    /// Whether the head is full and cannot be flushed for lack of disk space.
    is_blocked: AtomicBool,
    /// The size of the files that remain of corrupt volumes.
    pub(super) quarantined_bytes: AtomicU64,
    free_bytes_min: Option<u64>,
}

/// The default free-space threshold for rejecting records is 5 % of the file system, but at least
/// this many bytes.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// The free disk space, in bytes, that is reserved for deletions and cluster metadata. As the disk
/// fills up, new records are rejected first. Consumer group state is rejected once only this
/// reserve is left.
const RESERVE_KEPT_BYTES: u64 = 16 << 20;

impl Space {
    pub(crate) fn new(paths: &Paths, free_bytes_min: Option<u64>) -> Self {
        let space = Self {
            dir: paths.dir.clone(),
            started: Instant::now(),
            asked: AtomicU64::new(0),
            free: AtomicU64::new(u64::MAX),
            total: AtomicU64::new(0),
            reusable: AtomicU64::new(0),
            is_backlogged: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
            quarantined_bytes: AtomicU64::new(0),
            free_bytes_min,
        };
        space.ask();
        space
    }

    pub(super) fn ask(&self) {
        // A failed query keeps the previous values. If the disk has a real problem, the next write
        // reports it.
        if let Ok(stat) = rustix::fs::statvfs(&self.dir) {
            self.free.store(
                stat.f_bavail.saturating_mul(stat.f_frsize),
                Ordering::Relaxed,
            );
            self.total.store(
                stat.f_blocks.saturating_mul(stat.f_frsize),
                Ordering::Relaxed,
            );
        }
    }

    fn refresh(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let asked = self.asked.load(Ordering::Relaxed);
        let age_max = u64::try_from(SPACE_AGE_MAX.as_millis()).unwrap_or(u64::MAX);
        let due = now.saturating_sub(asked) >= age_max;
        if due
            && self
                .asked
                .compare_exchange(asked, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            self.ask();
        }
    }

    pub(crate) fn set_reusable(&self, bytes: u64) {
        self.reusable.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Returns the bytes available on the file system.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.refresh();
        self.free.load(Ordering::Relaxed)
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns how many bytes must be free for new records.
    pub(crate) fn free_bytes_min(&self) -> u64 {
        self.free_bytes_min
            .unwrap_or_else(|| FREE_BYTES_MIN.max(self.total_bytes() / 20))
    }

    /// Returns whether new records must be rejected for lack of disk space.
    ///
    /// Free pages inside `pubsub.sqlite` count toward the required `free_bytes_min`. However, a
    /// write grows the write-ahead log before it can reuse those pages. So at least a quarter of
    /// `free_bytes_min` must be free on the file system itself.
    pub(crate) fn is_full(&self) -> bool {
        let free = self.free_bytes();
        let least = self.free_bytes_min();
        self.is_blocked.load(Ordering::Relaxed)
            || free < least / 4
            || free.saturating_add(self.reusable.load(Ordering::Relaxed)) < least
    }

    /// Returns whether there is enough disk space to write consumer group state. This can still be
    /// true when the disk is too full to accept new records.
    pub(crate) fn has_reserve(&self) -> bool {
        self.free_bytes() >= RESERVE_KEPT_BYTES.min(self.free_bytes_min() / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_file_systems_are_known_whatever_the_sign_of_their_number() {
        assert_eq!(network_file_system(0x6969), Some("nfs"));
        assert_eq!(
            network_file_system(i128::from(0xff53_4d42_u32.cast_signed())),
            Some("smb")
        );
        assert_eq!(network_file_system(0xef53), None);
    }

    #[test]
    fn fuse_file_systems_of_other_machines_are_told_by_their_mounts() {
        let kind = |told: &str| {
            let mounts = format!(
                "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
                 90 22 0:52 / /data rw,nosuid,nodev shared:7 master:3 - {told} rw,user_id=0,group_id=0\n"
            );
            network_fuse(&mounts, "0:52")
        };
        for (told, name) in [
            ("fuse.sshfs ann@host:/srv", "sshfs"),
            ("fuse.s3fs s3fs", "s3fs"),
            ("fuse.rclone remote:bucket", "rclone"),
            ("fuse.juicefs JuiceFS:volume", "juicefs"),
            ("fuse mountpoint-s3", "mountpoint-s3"),
            ("fuse blobfuse2", "blobfuse2"),
            ("fuse curlftpfs#ftp://host/", "curlftpfs"),
            ("fuse https://host/dav", "fuse"),
            ("fuse.new ann@host:", "fuse"),
        ] {
            assert_eq!(kind(told), Some(name), "{told}");
        }
        for told in [
            "fuseblk /dev/sdb1",
            "fuse.gocryptfs /home/ann@work/cipher",
            "fuse.mergerfs 1:2",
            "fuse.bindfs /srv/data",
            "fuse.encfs encfs",
            "fuse.fuse-overlayfs fuse-overlayfs",
        ] {
            assert_eq!(kind(told), None, "{told}");
        }
        assert_eq!(network_fuse("", "0:52"), None);
    }
}
