//! Threads, their locks and their random numbers.

use super::{checked, slice_mut, time};
use crate::turn::{self, Gate, block, with};
use crate::world::threads::Event;
use crate::world::{NEVER, Outcome};
use libc::{c_int, c_long, c_void, pthread_attr_t, pthread_t, timespec};
use std::sync::LazyLock;

/// How often the C library runs the destructors of thread-specific values that are set again.
const DESTRUCTOR_ROUNDS: usize = 4;

type Body = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

replace! {
    fn pthread_create(handle: *mut pthread_t, attributes: *const pthread_attr_t, body: Body,
        argument: *mut c_void) -> c_int = pthread_create;
    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int = pthread_join;
    fn sched_yield() -> c_int = sched_yield;
    fn getrandom(buffer: *mut u8, size: usize, flags: u32) -> isize = getrandom;
    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize)
        -> c_long = syscall;
}

struct Start {
    gate: &'static Gate,
    body: Body,
    argument: *mut c_void,
}

/// The key whose destructor ends a thread. Its value counts the rounds.
static END_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: The pointer is valid.
    unsafe { libc::pthread_key_create(&mut key, Some(end_thread)) };
    key
});

unsafe fn pthread_create(
    handle: *mut pthread_t,
    attributes: *const pthread_attr_t,
    body: Body,
    argument: *mut c_void,
) -> c_int {
    with(|world| {
        let process = world.threads.current().process;
        let thread = world.threads.add(process);
        let start = Box::into_raw(Box::new(Start {
            gate: thread.gate,
            body,
            argument,
        }));

        let error = real::pthread_create(handle, attributes, run_thread, start.cast());
        assert!(error == 0, "cannot start a thread: error {error}");
        thread.handle = *handle;
        0
    })
}

unsafe extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    let start = start.cast::<Start>();
    (*start).gate.wait();
    turn::take();

    let Start { body, argument, .. } = *Box::from_raw(start);
    libc::pthread_setspecific(*END_KEY, std::ptr::without_provenance(1));
    body(argument)
}

/// Keeps the turn until the last round, because other destructors are a part of the program.
unsafe extern "C" fn end_thread(round: *mut c_void) {
    if round.addr() < DESTRUCTOR_ROUNDS {
        libc::pthread_setspecific(*END_KEY, round.wrapping_byte_add(1));
        return;
    }
    with(|world| world.threads.remove_current());
    turn::leave();
}

unsafe fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
    let running = with(|world| {
        let process = world.threads.current().process;
        let thread = world.threads.of(process).find(|it| it.handle == handle);
        thread.map(|thread| thread.id)
    });
    if let Some(id) = running {
        block(Some(Event::ThreadEnded(id)), NEVER);
    }
    real::pthread_join(handle, result)
}

fn sched_yield() -> c_int {
    turn::yield_now();
    0
}

pub(super) unsafe fn getrandom(buffer: *mut u8, size: usize, _flags: u32) -> isize {
    let buffer = slice_mut(buffer, size);
    with(|world| world.threads.current().entropy.fill(buffer));
    size as isize
}

unsafe fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> Outcome<c_long> {
    match number {
        libc::SYS_getrandom => Ok(getrandom(a as *mut u8, b, 0) as c_long),
        libc::SYS_futex => futex(a as *const u32, b as c_int, c as u32, d as *const timespec),
        _ => checked(real::syscall(number, a, b, c, d, e, f)),
    }
}

unsafe fn futex(
    address: *const u32,
    operation: c_int,
    value: u32,
    timeout: *const timespec,
) -> Outcome<c_long> {
    let process = with(|world| world.threads.current().process);
    let event = Event::Futex(process, address.addr());
    let until = match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE => {
            let woken = with(|world| world.threads.wake(event, value as usize));
            if woken > 0 {
                turn::maybe_yield();
            }
            return Ok(woken as c_long);
        }
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if timeout.is_null() => NEVER,
        libc::FUTEX_WAIT => time::after(&*timeout),
        libc::FUTEX_WAIT_BITSET => time::when_shown(libc::CLOCK_MONOTONIC, &*timeout),
        other => panic!("the futex operation {other} is not simulated"),
    };

    if *address != value {
        Err(libc::EAGAIN)
    } else if block(Some(event), until) {
        Ok(0)
    } else {
        Err(libc::ETIMEDOUT)
    }
}
