//! Files and directories. Those on a machine's volume are subject to its disk's faults.

use super::{checked, new_descriptor, slice, time};
use crate::protocol::FileCall;
use crate::turn::{block, with};
use crate::world::Outcome;
use crate::world::descriptors::Object;
use crate::world::disk::{CAPACITY_BYTES, Disk, Edit, errno};
use crate::world::threads::Event;
use libc::{c_char, c_int};
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::Seek;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

replace! {
    fn open(path: *const c_char, flags: c_int, mode: u32) -> c_int = open;
    fn open64(path: *const c_char, flags: c_int, mode: u32) -> c_int = open;
    fn mkdir(path: *const c_char, mode: u32) -> c_int = mkdir;
    fn unlink(path: *const c_char) -> c_int = unlink;
    fn rename(from: *const c_char, to: *const c_char) -> c_int = rename;
    fn pread64(fd: c_int, buffer: *mut u8, size: usize, offset: u64) -> isize = pread;
    fn pwrite64(fd: c_int, bytes: *const u8, size: usize, offset: u64) -> isize = pwrite;
    fn ftruncate64(fd: c_int, size: u64) -> c_int = ftruncate;
    fn fallocate64(fd: c_int, mode: c_int, offset: u64, size: u64) -> c_int = fallocate;
    fn fsync(fd: c_int) -> c_int = fsync;
    fn fdatasync(fd: c_int) -> c_int = fsync;
    fn statvfs64(path: *const c_char, status: *mut libc::statvfs64) -> c_int = statvfs;
}

unsafe fn open(name: *const c_char, flags: c_int, mode: u32) -> Outcome<c_int> {
    let path = path_of(name);
    if path == "/dev/urandom" {
        return Ok(new_descriptor(Object::Entropy));
    }
    if !is_on_volume(path) {
        return checked(real::open64(name, flags, mode));
    }

    with_disk(|disk| disk.attempt(FileCall::Open))?;
    let is_new = flags & libc::O_CREAT != 0 && !path.exists();
    if is_new {
        with_disk(|disk| disk.attempt(FileCall::Create)).map_err(|_| libc::ENOSPC)?;
    }
    let fd = checked(real::open64(name, flags & !libc::O_TRUNC, mode))?;
    with(|world| world.process().volume_files.insert(fd));

    if is_new {
        with_disk(|disk| disk.after_creation(path));
    } else if flags & libc::O_TRUNC != 0 {
        ftruncate(fd, 0).inspect_err(|_| _ = libc::close(fd))?;
    }
    Ok(fd)
}

unsafe fn mkdir(name: *const c_char, mode: u32) -> Outcome<c_int> {
    checked(real::mkdir(name, mode))?;
    let path = path_of(name);
    if path.parent().is_some_and(is_on_volume) {
        with_disk(|disk| disk.after_creation(path));
    }
    Ok(0)
}

unsafe fn unlink(name: *const c_char) -> Outcome<c_int> {
    if !is_on_volume(path_of(name)) {
        return checked(real::unlink(name));
    }
    with_disk(|disk| disk.delete(path_of(name))).and(Ok(0))
}

unsafe fn rename(from: *const c_char, to: *const c_char) -> Outcome<c_int> {
    if !is_on_volume(path_of(to)) {
        return checked(real::rename(from, to));
    }
    with_disk(|disk| disk.rename(path_of(from), path_of(to))).and(Ok(0))
}

unsafe fn pread(fd: c_int, buffer: *mut u8, size: usize, offset: u64) -> Outcome<isize> {
    attempt(fd, FileCall::Read)?;
    checked(real::pread64(fd, buffer, size, offset))
}

unsafe fn pwrite(fd: c_int, bytes: *const u8, size: usize, offset: u64) -> Outcome<isize> {
    if_on_volume(fd, |disk, file| {
        disk.before_edit(file, Edit::Write(offset, slice(bytes, size).to_vec()))
    })?;
    checked(real::pwrite64(fd, bytes, size, offset))
}

/// Admits and records a write at a file's own position.
pub(super) unsafe fn before_write(fd: c_int, bytes: &[u8]) -> Outcome<()> {
    if_on_volume(fd, |disk, mut file| {
        let offset = match libc::fcntl(fd, libc::F_GETFL) & libc::O_APPEND {
            0 => file.stream_position(),
            _ => file.metadata().map(|metadata| metadata.len()),
        };
        disk.before_edit(file, Edit::Write(offset.map_err(errno)?, bytes.to_vec()))
    })
}

unsafe fn ftruncate(fd: c_int, size: u64) -> Outcome<c_int> {
    if_on_volume(fd, |disk, file| disk.before_edit(file, Edit::Resize(size)))?;
    checked(real::ftruncate64(fd, size))
}

unsafe fn fallocate(fd: c_int, mode: c_int, offset: u64, size: u64) -> Outcome<c_int> {
    if_on_volume(fd, |disk, file| {
        let old_size = file.metadata().map_err(errno)?.len();
        let hole_bytes = size.min(old_size.saturating_sub(offset));
        let edit = match mode & libc::FALLOC_FL_PUNCH_HOLE {
            0 => Edit::Resize(old_size.max(offset + size)),
            _ => Edit::Write(offset.min(old_size), vec![0; hole_bytes as usize]),
        };
        disk.before_edit(file, edit)
    })?;
    checked(real::fallocate64(fd, mode, offset, size))
}

unsafe fn fsync(fd: c_int) -> Outcome<c_int> {
    let last_change = with_disk(|disk| disk.unsynced.latest);
    let usual_end = time::now() + with_disk(Disk::sync_time);
    // The test may change the delay meanwhile.
    let end = || usual_end + with_disk(|disk| disk.sync_delay);
    while block(Some(Event::Disk), end()) {}

    if_on_volume(fd, |disk, file| {
        disk.attempt(FileCall::Sync)?;
        disk.unsynced.sync(file, last_change).map_err(errno)
    })?;
    Ok(0)
}

unsafe fn statvfs(name: *const c_char, status: *mut libc::statvfs64) -> Outcome<c_int> {
    checked(real::statvfs64(name, status))?;
    let status = &mut *status;
    status.f_blocks = CAPACITY_BYTES / status.f_frsize;
    status.f_bfree = with_disk(|disk| disk.free_bytes()) / status.f_frsize;
    status.f_bavail = status.f_bfree;
    Ok(0)
}

pub(super) unsafe fn attempt(fd: c_int, call: FileCall) -> Outcome<()> {
    if_on_volume(fd, |disk, _| disk.attempt(call))
}

unsafe fn if_on_volume(
    fd: c_int,
    act: impl FnOnce(&mut Disk, &File) -> Outcome<()>,
) -> Outcome<()> {
    if !with(|world| world.process().volume_files.contains(&fd)) {
        return Ok(());
    }
    with_disk(|disk| act(disk, &ManuallyDrop::new(File::from_raw_fd(fd))))
}

fn is_on_volume(path: &Path) -> bool {
    with_disk(|disk| disk.holds(path))
}

fn with_disk<T>(act: impl FnOnce(&mut Disk) -> T) -> T {
    with(|world| act(&mut world.own_machine().disk))
}

unsafe fn path_of<'a>(name: *const c_char) -> &'a Path {
    Path::new(OsStr::from_bytes(CStr::from_ptr(name).to_bytes()))
}
