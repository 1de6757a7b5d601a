//! TCP sockets over IPv4. No call reaches a real network or a name server.

use super::{new_descriptor, object, time};
use crate::turn::{block, with};
use crate::world::descriptors::Object;
use crate::world::network::{Network, Socket, SocketId};
use crate::world::threads::Event;
use crate::world::{MICROSECOND, MILLISECOND, NEVER, Outcome, SECOND, Time};
use libc::{IPPROTO_TCP, SOL_SOCKET, addrinfo, c_char, c_int, c_void, sockaddr_in};
use std::ffi::CStr;

replace! {
    fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int = socket;
    fn bind(fd: c_int, address: *const sockaddr_in, size: u32) -> c_int = bind;
    fn listen(fd: c_int, backlog: c_int) -> c_int = listen;
    fn connect(fd: c_int, address: *const sockaddr_in, size: u32) -> c_int = connect;
    fn accept4(fd: c_int, address: *mut sockaddr_in, size: *mut u32, flags: c_int)
        -> c_int = accept;
    fn shutdown(fd: c_int, how: c_int) -> c_int = shutdown;
    fn getsockname(fd: c_int, address: *mut sockaddr_in, size: *mut u32) -> c_int = getsockname;
    fn getpeername(fd: c_int, address: *mut sockaddr_in, size: *mut u32) -> c_int = getpeername;
    fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_void, size: u32)
        -> c_int = setsockopt;
    fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_int, size: *mut u32)
        -> c_int = getsockopt;
    fn getaddrinfo(host: *const c_char, service: *const c_char, hints: *const addrinfo,
        found: *mut *mut addrinfo) -> c_int = getaddrinfo;
}

fn socket(family: c_int, kind: c_int, _protocol: c_int) -> Outcome<c_int> {
    let flags = kind & (libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC);
    if family != libc::AF_INET || kind - flags != libc::SOCK_STREAM {
        return Err(libc::EAFNOSUPPORT);
    }

    let machine = with(|world| world.process().machine);
    Ok(adopt(with(|world| world.network.open(machine)), flags))
}

unsafe fn bind(fd: c_int, address: *const sockaddr_in, _size: u32) -> Outcome<c_int> {
    let (id, port) = (id_of(fd)?, port_of(&*address).ok_or(libc::EADDRNOTAVAIL)?);
    with(|world| world.network.bind(id, port)).and(Ok(0))
}

fn listen(fd: c_int, _backlog: c_int) -> Outcome<c_int> {
    let id = id_of(fd)?;
    with(|world| world.network.listen(id));
    Ok(0)
}

unsafe fn connect(fd: c_int, address: *const sockaddr_in, _size: u32) -> Outcome<c_int> {
    let (id, port) = (id_of(fd)?, port_of(&*address).ok_or(libc::ENETUNREACH)?);
    with(|world| world.network.connect(id, port))?;
    match blocking(id, |network| network.sockets[id].connection()) {
        Err(libc::EAGAIN) => Err(libc::EINPROGRESS),
        outcome => outcome.and(Ok(0)),
    }
}

unsafe fn accept(
    fd: c_int,
    address: *mut sockaddr_in,
    size: *mut u32,
    flags: c_int,
) -> Outcome<c_int> {
    let listener = id_of(fd)?;
    let id = blocking(listener, |network| network.sockets[listener].accept())?;
    let accepted = adopt(id, flags);
    getpeername(accepted, address, size).and(Ok(accepted))
}

fn shutdown(fd: c_int, how: c_int) -> Outcome<c_int> {
    let id = id_of(fd)?;
    if how != libc::SHUT_RD {
        with(|world| world.network.end_writes(id))?;
    }
    Ok(0)
}

unsafe fn getsockname(fd: c_int, address: *mut sockaddr_in, size: *mut u32) -> Outcome<c_int> {
    write_address(with_socket(fd, |it| it.local.port)?, address, size);
    Ok(0)
}

unsafe fn getpeername(fd: c_int, address: *mut sockaddr_in, size: *mut u32) -> Outcome<c_int> {
    write_address(with_socket(fd, |it| it.remote.port)?, address, size);
    Ok(0)
}

unsafe fn setsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    _size: u32,
) -> Outcome<c_int> {
    let unless_zero = |time: Time| (time > 0).then_some(time);
    let time_in = |unit: Time| unless_zero(Time::from(*value.cast::<u32>()) * unit);
    with_socket(fd, |socket| match (level, name) {
        (IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => socket.user_timeout = time_in(MILLISECOND),
        (IPPROTO_TCP, libc::TCP_KEEPIDLE) => socket.keepalive = time_in(SECOND),
        (SOL_SOCKET, libc::SO_RCVTIMEO) => {
            let libc::timeval { tv_sec, tv_usec } = *value.cast();
            socket.read_timeout =
                unless_zero(tv_sec as Time * SECOND + tv_usec as Time * MICROSECOND);
        }
        _ => {}
    })?;
    Ok(0)
}

unsafe fn getsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_int,
    _size: *mut u32,
) -> Outcome<c_int> {
    if (level, name) != (SOL_SOCKET, libc::SO_ERROR) {
        return Err(libc::ENOPROTOOPT);
    }
    *value = with_socket(fd, |socket| socket.error.unwrap_or(0))?;
    Ok(0)
}

unsafe fn getaddrinfo(
    mut host: *const c_char,
    service: *const c_char,
    _hints: *const addrinfo,
    found: *mut *mut addrinfo,
) -> c_int {
    if host.is_null() || CStr::from_ptr(host) == c"localhost" {
        host = c"127.0.0.1".as_ptr();
    }
    let numeric = addrinfo {
        ai_flags: libc::AI_NUMERICHOST,
        ai_family: libc::AF_INET,
        ai_socktype: libc::SOCK_STREAM,
        ..std::mem::zeroed()
    };
    real::getaddrinfo(host, service, &numeric, found)
}

/// Repeats `attempt` while it would block, unless the socket is nonblocking.
pub(super) fn blocking<T>(
    id: SocketId,
    mut attempt: impl FnMut(&mut Network) -> Outcome<T>,
) -> Outcome<T> {
    loop {
        match with(|world| attempt(&mut world.network)) {
            Err(libc::EAGAIN) => {}
            outcome => return outcome,
        }

        let (is_nonblocking, timeout) = with(|world| {
            let socket = &world.network.sockets[id];
            (socket.is_nonblocking, socket.read_timeout)
        });
        let until = timeout.map_or(NEVER, |timeout| time::now() + timeout);
        if is_nonblocking || !block(Some(Event::Changed(Object::Socket(id))), until) {
            return Err(libc::EAGAIN);
        }
    }
}

pub(super) fn with_socket<T>(fd: c_int, act: impl FnOnce(&mut Socket) -> T) -> Outcome<T> {
    let id = id_of(fd)?;
    Ok(with(|world| act(&mut world.network.sockets[id])))
}

fn id_of(fd: c_int) -> Outcome<SocketId> {
    match object(fd) {
        Some(Object::Socket(id)) => Ok(id),
        _ => Err(libc::ENOTSOCK),
    }
}

/// Gives the calling process a descriptor of a socket.
fn adopt(id: SocketId, flags: c_int) -> c_int {
    with(|world| world.network.sockets[id].is_nonblocking = flags & libc::SOCK_NONBLOCK != 0);
    new_descriptor(Object::Socket(id))
}

/// Returns the port of an address, unless its host is outside the simulation.
fn port_of(address: &sockaddr_in) -> Option<u16> {
    let host = std::net::Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr));
    (host.is_loopback() || host.is_unspecified()).then_some(u16::from_be(address.sin_port))
}

unsafe fn write_address(port: u16, address: *mut sockaddr_in, size: *mut u32) {
    if address.is_null() {
        return;
    }
    *size = size_of::<sockaddr_in>() as u32;
    *address = sockaddr_in {
        sin_family: libc::AF_INET as u16,
        sin_port: port.to_be(),
        sin_addr: libc::in_addr {
            s_addr: libc::INADDR_LOOPBACK.to_be(),
        },
        sin_zero: [0; 8],
    };
}
