//! Passes the turn between real threads. The thread that holds it is the only one that runs, in
//! any process, and the only one that may touch the world.

use crate::memory;
use crate::world::threads::Event;
use crate::world::{Time, World};
use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};

thread_local! {
    /// Whether this thread runs a program's code with the turn. Otherwise, and inside [`with`],
    /// its calls reach the real C library.
    static IS_HELD: Cell<bool> = const { Cell::new(false) };
}

/// What a thread sleeps on until it gets the turn.
#[derive(Default)]
pub(crate) struct Gate(AtomicU32);

impl Gate {
    pub(crate) fn open(&self) {
        self.0.store(1, Ordering::Release);
        self.futex(libc::FUTEX_WAKE, 1);
    }

    pub(crate) fn wait(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            self.futex(libc::FUTEX_WAIT, 0);
        }
    }

    fn futex(&self, operation: libc::c_int, value: u32) {
        // SAFETY: The address is valid, and there is no timeout.
        unsafe { libc::syscall(libc::SYS_futex, self.0.as_ptr(), operation, value, 0_usize) };
    }
}

pub(crate) fn is_held() -> bool {
    IS_HELD.get()
}

/// Declares that this thread has received the turn.
///
/// # Safety
/// No other thread may hold it.
pub(crate) unsafe fn take() {
    IS_HELD.set(true);
}

/// Gives access to the world.
pub(crate) fn with<T>(act: impl FnOnce(&mut World) -> T) -> T {
    assert!(IS_HELD.replace(false), "the world needs the turn");
    // SAFETY: This thread holds the turn, and the assertion excludes a nested call.
    let result = act(unsafe { &mut *memory::world() });
    IS_HELD.set(true);
    result
}

/// Lets other threads run until `event` happens or the time is `until`. Returns whether it happened.
pub(crate) fn block(event: Option<Event>, until: Time) -> bool {
    with(|world| world.threads.current().wait_for(event, until));
    loop {
        let (own, next) = with(|world| (world.threads.current().gate, world.choose_thread()));
        if !std::ptr::eq(own, next) {
            lend(own, || next.open());
        }

        while let Some(signal) = with(|world| world.threads.current().signals.pop_front()) {
            // SAFETY: The handler runs in this thread, before `raise` returns.
            unsafe { libc::raise(signal) };
        }
        if let Some(is_woken) = with(|world| world.threads.current().end_wait(world.now)) {
            return is_woken;
        }
    }
}

pub(crate) fn yield_now() {
    block(None, 0);
}

/// Sometimes lets a thread that was just woken overtake the one that woke it.
pub(crate) fn maybe_yield() {
    if with(|world| world.threads.should_preempt()) {
        yield_now();
    }
}

/// Calls `give`, which must pass the turn on, and waits until it returns through the gate `own`.
pub(crate) fn lend(own: &Gate, give: impl FnOnce()) {
    IS_HELD.set(false);
    give();
    own.wait();
    IS_HELD.set(true);
}

/// Passes the turn on for good. The world must have forgotten this thread.
pub(crate) fn leave() {
    let next = with(World::choose_thread);
    IS_HELD.set(false);
    next.open();
}
