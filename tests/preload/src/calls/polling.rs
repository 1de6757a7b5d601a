//! Waiting for descriptors, both simulated and real.

use super::{checked, file_type, new_descriptor, object, slice_mut, sockets, time};
use crate::turn::{block, with};
use crate::world::descriptors::{Object, is_simulated};
use crate::world::threads::Event;
use crate::world::{MILLISECOND, Outcome, World};
use libc::{EPOLLERR, EPOLLHUP, c_int, c_void, epoll_event, pollfd, timespec};

replace! {
    fn eventfd(count: u32, flags: c_int) -> c_int = eventfd;
    fn epoll_create1(flags: c_int) -> c_int = epoll_create;
    fn epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, interest: *mut epoll_event)
        -> c_int = epoll_ctl;
    fn epoll_wait(epoll: c_int, events: *mut epoll_event, most: c_int, timeout_ms: c_int)
        -> c_int = epoll_wait;
    fn poll(fds: *mut pollfd, count: usize, timeout_ms: c_int) -> c_int = poll;
    fn ppoll(fds: *mut pollfd, count: usize, timeout: *const timespec, signals: *const c_void)
        -> c_int = ppoll;
}

fn eventfd(_count: u32, _flags: c_int) -> c_int {
    new_descriptor(with(|world| world.polling.create_waker()))
}

unsafe fn epoll_create(flags: c_int) -> Outcome<c_int> {
    let kernel_fd = checked(real::epoll_create1(flags))?;
    let process = with(|world| world.threads.current().process);
    let epoll = with(|world| world.polling.create_epoll(process, kernel_fd));
    Ok(new_descriptor(epoll))
}

unsafe fn epoll_ctl(
    epoll: c_int,
    operation: c_int,
    fd: c_int,
    interest: *mut epoll_event,
) -> Outcome<c_int> {
    let epoll = object(epoll).ok_or(libc::EBADF)?;
    let watched = object(fd);
    with(|world| {
        match watched {
            Some(object) if operation == libc::EPOLL_CTL_DEL => {
                world.polling.unwatch(epoll, object)
            }
            Some(object) => {
                world.polling.watch(epoll, object, *interest);
                world.notify(object);
            }
            None => {
                let state = world.polling.epoll(epoll);
                checked(real::epoll_ctl(state.kernel_fd, operation, fd, interest))?;
                // The only real sockets are the pairs through which tokio's signal handler reports.
                state.is_shared |= file_type(fd) != libc::S_IFSOCK;
                state.has_kernel_changed = true;
                world.notify(epoll);
            }
        }
        Ok(0)
    })
}

unsafe fn epoll_wait(
    epoll: c_int,
    events: *mut epoll_event,
    most: c_int,
    timeout_ms: c_int,
) -> Outcome<c_int> {
    let epoll = object(epoll).ok_or(libc::EBADF)?;
    let until = time::after_ms(timeout_ms);
    loop {
        let is_ready = with(|world| world.polling.epoll(epoll).may_have_events());
        block(
            Some(Event::Changed(epoll)),
            if is_ready { 0 } else { until },
        );

        let count = with(|world| collect(world, epoll, events, most))?;
        if count > 0 || time::now() >= until {
            return Ok(count);
        }
    }
}

unsafe fn collect(
    world: &mut World,
    epoll: Object,
    events: *mut epoll_event,
    most: c_int,
) -> Outcome<c_int> {
    let mut count = 0;
    let state = world.polling.epoll(epoll);
    if state.has_kernel_changed {
        count = checked(real::epoll_wait(state.kernel_fd, events, most, 0))?;
        state.has_kernel_changed = count == most;
    }

    while count < most
        && let Some((object, mut event)) = world.polling.next_ready(epoll)
    {
        let readiness = match object {
            Object::Socket(id) => world.network.sockets[id].readiness(),
            Object::Epoll(_) | Object::Waker(_) | Object::Entropy => libc::EPOLLIN,
        };
        event.events = (event.events | (EPOLLHUP | EPOLLERR) as u32) & readiness as u32;
        if event.events != 0 {
            events.add(count as usize).write(event);
            count += 1;
        }
    }
    Ok(count)
}

pub(super) unsafe fn poll(fds: *mut pollfd, count: usize, timeout_ms: c_int) -> Outcome<c_int> {
    let until = time::after_ms(timeout_ms);
    loop {
        checked(real::poll(fds, count, 0))?;
        let entries = slice_mut(fds, count);
        let mut next_check = until;
        for entry in entries.iter_mut().filter(|entry| is_simulated(entry.fd)) {
            // The events of poll and epoll have the same values.
            let readiness = sockets::with_socket(entry.fd, |socket| socket.readiness())?;
            entry.revents = (entry.events | libc::POLLHUP | libc::POLLERR) & readiness as i16;
            // A thread waits for one event, and sockets are rarely polled in this way.
            next_check = until.min(time::now() + MILLISECOND);
        }

        let ready = entries.iter().filter(|entry| entry.revents != 0).count();
        if ready > 0 || time::now() >= until {
            return Ok(ready as c_int);
        }
        block(Some(Event::Kernel), next_check);
    }
}

unsafe fn ppoll(
    fds: *mut pollfd,
    count: usize,
    timeout: *const timespec,
    _signals: *const c_void,
) -> Outcome<c_int> {
    let timeout_ms = timeout.as_ref().map_or(-1, |timeout| {
        let ms = (time::after(timeout) - time::now()).div_ceil(MILLISECOND);
        c_int::try_from(ms).unwrap_or(-1)
    });
    poll(fds, count, timeout_ms)
}
