//! The calls that apply to every kind of descriptor: sockets, pipes and files.

use super::sockets::{blocking, with_socket};
use super::{
    checked, file_type, files, new_descriptor, object, polling, slice, slice_mut, threads,
};
use crate::protocol::FileCall;
use crate::turn::{maybe_yield, with};
use crate::world::Outcome;
use crate::world::descriptors::{Object, is_simulated};
use libc::{O_NONBLOCK, c_int, c_ulong, iovec, msghdr};

replace! {
    fn read(fd: c_int, buffer: *mut u8, size: usize) -> isize = read;
    fn recv(fd: c_int, buffer: *mut u8, size: usize, flags: c_int) -> isize = recv;
    fn write(fd: c_int, bytes: *const u8, size: usize) -> isize = write;
    fn writev(fd: c_int, parts: *const iovec, count: c_int) -> isize = writev;
    fn send(fd: c_int, bytes: *const u8, size: usize, flags: c_int) -> isize = send;
    fn sendmsg(fd: c_int, message: *const msghdr, flags: c_int) -> isize = sendmsg;
    fn close(fd: c_int) -> c_int = close;
    fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int = fcntl;
    fn fcntl64(fd: c_int, command: c_int, argument: usize) -> c_int = fcntl;
    fn ioctl(fd: c_int, command: c_ulong, argument: *mut c_int) -> c_int = ioctl;
}

unsafe fn read(fd: c_int, buffer: *mut u8, size: usize) -> Outcome<isize> {
    recv(fd, buffer, size, 0)
}

unsafe fn recv(fd: c_int, buffer: *mut u8, size: usize, flags: c_int) -> Outcome<isize> {
    match object(fd) {
        Some(Object::Socket(id)) => {
            let buffer = slice_mut(buffer, size);
            let count = blocking(id, |network| match flags & libc::MSG_PEEK {
                0 => network.receive(id, buffer),
                _ => network.sockets[id].peek(buffer),
            });
            Ok(count? as isize)
        }
        Some(Object::Entropy) => Ok(threads::getrandom(buffer, size, 0)),
        Some(Object::Epoll(_) | Object::Waker(_)) => Err(libc::EINVAL),
        None if is_pipe(fd) => use_pipe(fd, libc::POLLIN, || real::read(fd, buffer, size)),
        None => {
            files::attempt(fd, FileCall::Read)?;
            checked(real::read(fd, buffer, size))
        }
    }
}

unsafe fn write(fd: c_int, bytes: *const u8, size: usize) -> Outcome<isize> {
    write_parts(fd, &[slice(bytes, size)])
}

unsafe fn send(fd: c_int, bytes: *const u8, size: usize, _flags: c_int) -> Outcome<isize> {
    write(fd, bytes, size)
}

unsafe fn writev(fd: c_int, parts: *const iovec, count: c_int) -> Outcome<isize> {
    let parts = slice(parts, count as usize).iter();
    let parts: Vec<&[u8]> = parts
        .map(|part| slice(part.iov_base.cast(), part.iov_len))
        .collect();
    write_parts(fd, &parts)
}

unsafe fn sendmsg(fd: c_int, message: *const msghdr, _flags: c_int) -> Outcome<isize> {
    writev(fd, (*message).msg_iov, (*message).msg_iovlen as c_int)
}

unsafe fn write_parts(fd: c_int, parts: &[&[u8]]) -> Outcome<isize> {
    // A call may write less than it was given.
    let first = parts.iter().copied().find(|part| !part.is_empty());
    let first = first.unwrap_or_default();

    match object(fd) {
        Some(Object::Socket(id)) => Ok(blocking(id, |network| network.send(id, parts))? as isize),
        Some(waker @ Object::Waker(_)) => {
            with(|world| world.notify(waker));
            maybe_yield();
            Ok(first.len() as isize)
        }
        Some(Object::Epoll(_) | Object::Entropy) => Err(libc::EINVAL),
        None if is_pipe(fd) => {
            // Only this much is sure to fit into a writable pipe. Tokio would take a short write
            // to mean that the pipe is full, but it never blocks.
            let size = match is_blocking(fd) {
                true => first.len().min(libc::PIPE_BUF),
                false => first.len(),
            };
            use_pipe(fd, libc::POLLOUT, || real::write(fd, first.as_ptr(), size))
        }
        None => {
            files::before_write(fd, first)?;
            checked(real::write(fd, first.as_ptr(), first.len()))
        }
    }
}

unsafe fn close(fd: c_int) -> Outcome<c_int> {
    if !is_simulated(fd) {
        let is_file = with(|world| world.process().volume_files.remove(&fd));
        if !is_file && is_pipe(fd) {
            notify_of_pipe();
        }
        return checked(real::close(fd));
    }

    with(|world| {
        if let Some(object) = world.process().descriptors.remove(fd) {
            if let Object::Epoll(_) = object {
                real::close(world.polling.epoll(object).kernel_fd);
            }
            world.release(object);
        }
    });
    Ok(0)
}

unsafe fn fcntl(fd: c_int, command: c_int, argument: usize) -> Outcome<c_int> {
    let Some(object) = object(fd) else {
        return checked(real::fcntl(fd, command, argument));
    };
    match command {
        libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => Ok(new_descriptor(object)),
        libc::F_SETFL => set_nonblocking(fd, argument as c_int & O_NONBLOCK != 0),
        libc::F_GETFL if with_socket(fd, |it| it.is_nonblocking)? => Ok(libc::O_RDWR | O_NONBLOCK),
        libc::F_GETFL => Ok(libc::O_RDWR),
        _ => Ok(0),
    }
}

unsafe fn ioctl(fd: c_int, command: c_ulong, argument: *mut c_int) -> Outcome<c_int> {
    match command {
        _ if !is_simulated(fd) => checked(real::ioctl(fd, command, argument)),
        libc::FIONBIO => set_nonblocking(fd, *argument != 0),
        _ => Err(libc::ENOTTY),
    }
}

fn set_nonblocking(fd: c_int, is_nonblocking: bool) -> Outcome<c_int> {
    with_socket(fd, |socket| socket.is_nonblocking = is_nonblocking).and(Ok(0))
}

/// Returns whether a real descriptor is a pipe or one of a pair of sockets.
unsafe fn is_pipe(fd: c_int) -> bool {
    matches!(file_type(fd), libc::S_IFIFO | libc::S_IFSOCK)
}

unsafe fn is_blocking(fd: c_int) -> bool {
    real::fcntl(fd, libc::F_GETFL, 0) & O_NONBLOCK == 0
}

/// Waits in the simulation until `call` cannot block, because the other end needs the turn.
unsafe fn use_pipe(fd: c_int, events: i16, call: impl FnOnce() -> isize) -> Outcome<isize> {
    if is_blocking(fd) {
        let mut entry = libc::pollfd {
            fd,
            events,
            revents: 0,
        };
        polling::poll(&mut entry, 1, -1)?;
    }

    let count = checked(call())?;
    notify_of_pipe();
    Ok(count)
}

fn notify_of_pipe() {
    with(|world| {
        let process = world.threads.current().process;
        world.notify_of_kernel(process);
    });
}
