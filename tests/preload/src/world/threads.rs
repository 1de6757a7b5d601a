//! The scheduler: what each thread waits for, and which one runs next.

use super::descriptors::Object;
use super::random::{Hash, Random};
use super::{NEVER, ProcessId, Time};
use crate::turn::Gate;
use std::collections::VecDeque;

/// Something that a thread can wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// A wake-up at an address of a process.
    Futex(ProcessId, usize),
    Changed(Object),
    ThreadEnded(u64),
    /// A real pipe has changed, or a process has ended.
    Kernel,
    /// The test has changed a disk.
    Disk,
}

pub(crate) struct Thread {
    pub(crate) id: u64,
    pub(crate) process: ProcessId,
    pub(crate) handle: libc::pthread_t,
    /// Never freed, because the thread that opens it may use it after this one has ended.
    pub(crate) gate: &'static Gate,
    /// What this thread gets from the operating system's random number generator.
    pub(crate) entropy: Random,
    /// The signals that this thread must handle at its next turn.
    pub(crate) signals: VecDeque<libc::c_int>,
    awaited: Option<Event>,
    until: Time,
    is_woken: bool,
    is_paused: bool,
}

impl Thread {
    pub(crate) fn wait_for(&mut self, event: Option<Event>, until: Time) {
        self.awaited = event;
        self.until = until;
        self.is_woken = false;
    }

    /// Returns whether the awaited event happened, or `None` if the wait is not over.
    pub(crate) fn end_wait(&mut self, now: Time) -> Option<bool> {
        if self.until > now {
            return None;
        }
        self.awaited = None;
        Some(self.is_woken)
    }

    fn ready_at(&self) -> Time {
        match (self.is_paused, self.signals.is_empty()) {
            (true, _) => NEVER,
            (false, true) => self.until,
            (false, false) => 0,
        }
    }
}

pub(crate) struct Threads {
    pub(crate) hash: Hash,
    all: Vec<Thread>,
    /// The index of the thread that holds the turn.
    current: usize,
    started: u64,
    random: Random,
}

impl Threads {
    pub(super) fn new(random: Random) -> Self {
        Self {
            hash: Hash::default(),
            all: Vec::new(),
            current: 0,
            started: 0,
            random,
        }
    }

    pub(crate) fn current(&mut self) -> &mut Thread {
        &mut self.all[self.current]
    }

    pub(crate) fn add(&mut self, process: ProcessId) -> &mut Thread {
        self.started += 1;
        self.all.push_mut(Thread {
            id: self.started,
            process,
            handle: 0,
            gate: Box::leak(Box::default()),
            entropy: self.random.fork(),
            signals: VecDeque::new(),
            awaited: None,
            until: 0,
            is_woken: false,
            is_paused: false,
        })
    }

    pub(crate) fn remove_current(&mut self) {
        let thread = self.all.remove(self.current);
        self.wake_all(Event::ThreadEnded(thread.id));
    }

    pub(super) fn remove_process(&mut self, process: ProcessId) {
        self.all.retain(|thread| thread.process != process);
    }

    /// Returns the threads of a process. The main thread is the first.
    pub(crate) fn of(&mut self, process: ProcessId) -> impl Iterator<Item = &mut Thread> {
        self.all.iter_mut().filter(move |it| it.process == process)
    }

    pub(crate) fn set_paused(&mut self, process: ProcessId, is_paused: bool) {
        for thread in self.of(process) {
            thread.is_paused = is_paused;
        }
    }

    /// Records that the main thread of `process` holds the turn.
    pub(crate) fn switch_to(&mut self, process: ProcessId) {
        let main = self.all.iter().position(|it| it.process == process);
        self.current = main.expect("a running process has a thread");
    }

    /// Wakes at most `most` of the threads that wait for `event`, and returns their number.
    pub(crate) fn wake(&mut self, event: Event, most: usize) -> usize {
        let waiting = self.all.iter_mut().filter(|it| it.awaited == Some(event));
        let mut count = 0;
        for thread in waiting.take(most) {
            thread.wait_for(None, 0);
            thread.is_woken = true;
            count += 1;
        }
        count
    }

    pub(crate) fn wake_all(&mut self, event: Event) {
        self.wake(event, usize::MAX);
    }

    pub(crate) fn should_preempt(&mut self) -> bool {
        self.random.one_in(8)
    }

    /// Gives the turn to one of the threads that can run.
    pub(super) fn choose(&mut self, now: Time) -> Option<&'static Gate> {
        let mut ready = 0;
        for (index, thread) in self.all.iter().enumerate() {
            if thread.ready_at() <= now {
                ready += 1;
                if self.random.one_in(ready) {
                    self.current = index;
                }
            }
        }
        if ready == 0 {
            return None;
        }

        let thread = &self.all[self.current];
        self.hash.add(now);
        self.hash.add(thread.id);
        Some(thread.gate)
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.all.iter().map(Thread::ready_at).min().unwrap_or(NEVER)
    }
}
