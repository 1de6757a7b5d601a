//! Everything that is simulated: time, threads, processes, the network and the disks.

pub(crate) mod descriptors;
pub(crate) mod disk;
pub(crate) mod network;
pub(crate) mod polling;
mod random;
pub(crate) mod threads;
mod unsynced;

use crate::protocol::{BUSY_LOOP_REPORT, MachineId};
use crate::turn::Gate;
use descriptors::{Descriptors, Object};
use disk::Disk;
use libc::c_int;
use network::Network;
use polling::Polling;
use random::{Hash, Random};
use std::collections::{BTreeMap, BTreeSet};
use threads::{Event, Threads};

/// Nanoseconds since the simulation started.
pub(crate) type Time = u64;
pub(crate) const MICROSECOND: Time = 1_000;
pub(crate) const MILLISECOND: Time = 1_000_000;
pub(crate) const SECOND: Time = 1_000_000_000;
pub(crate) const NEVER: Time = Time::MAX;

/// A process that reads the clock this often while time stands still is in a busy loop.
const BUSY_LOOP_READS: u32 = 50_000;

/// The result of a system call. The error is a value of `errno`.
pub(crate) type Outcome<T> = Result<T, c_int>;
/// An index into [`World::processes`]. The test itself is process 0.
pub(crate) type ProcessId = usize;

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) threads: Threads,
    pub(crate) processes: Vec<Process>,
    pub(crate) network: Network,
    pub(crate) polling: Polling,
    /// The `NAME=value` pairs that make a child process join this world.
    pub(crate) inherited_variables: Vec<String>,
    machines: BTreeMap<MachineId, Machine>,
    random: Random,
}

#[derive(Default)]
pub(crate) struct Process {
    pub(crate) pid: libc::pid_t,
    pub(crate) machine: MachineId,
    pub(crate) has_ended: bool,
    /// How often it has read the clock since all threads last waited.
    clock_reads: u32,
    pub(crate) descriptors: Descriptors,
    /// The real descriptors of the files that it has open on its machine's volume.
    pub(crate) volume_files: BTreeSet<c_int>,
}

pub(crate) struct Machine {
    pub(crate) clock_offset_ms: i64,
    pub(crate) disk: Disk,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut world = Self {
            now: 0,
            threads: Threads::new(random.fork()),
            processes: Vec::new(),
            network: Network::new(random.fork()),
            polling: Polling::default(),
            inherited_variables: Vec::new(),
            machines: BTreeMap::new(),
            random,
        };
        world.start_process(0);
        world
    }

    /// Returns the process that holds the turn.
    pub(crate) fn process(&mut self) -> &mut Process {
        &mut self.processes[self.threads.current().process]
    }

    pub(crate) fn machine(&mut self, id: MachineId) -> &mut Machine {
        self.machines.entry(id).or_insert_with(|| Machine {
            clock_offset_ms: 0,
            disk: Disk::new(self.random.fork()),
        })
    }

    /// Returns the machine of the process that holds the turn.
    pub(crate) fn own_machine(&mut self) -> &mut Machine {
        let id = self.process().machine;
        self.machine(id)
    }

    /// Computation takes no time, so a loop that waits for a deadline would never end.
    pub(crate) fn read_clock(&mut self) -> Time {
        let process = self.process();
        process.clock_reads = process.clock_reads.saturating_add(1);
        if process.clock_reads == BUSY_LOOP_READS && process.machine != 0 {
            eprintln!("{BUSY_LOOP_REPORT}");
        }
        if process.clock_reads > BUSY_LOOP_READS {
            self.now += 100 * MICROSECOND;
        }
        self.now
    }

    /// Chooses the thread that runs next, and lets time pass until there is one.
    pub(crate) fn choose_thread(&mut self) -> &'static Gate {
        // Without this, a thread that polls for a deadline would never reach it.
        self.now += MICROSECOND;
        loop {
            self.network.deliver(self.now);
            while let Some(socket) = self.network.changed.pop() {
                self.notify(Object::Socket(socket));
            }
            if let Some(gate) = self.threads.choose(self.now) {
                return gate;
            }

            self.processes.iter_mut().for_each(|it| it.clock_reads = 0);
            self.now = self.threads.next_timeout().min(self.network.next_due());
            assert!(self.now != NEVER, "deadlock: every thread waits forever");
        }
    }

    /// Wakes whatever waits for a change of `object`.
    pub(crate) fn notify(&mut self, object: Object) {
        let awaited = self.polling.mark_ready(object).unwrap_or(object);
        self.threads.wake_all(Event::Changed(awaited));
    }

    /// Wakes whatever may wait for a real descriptor, such as a pipe, that `process` has changed.
    pub(crate) fn notify_of_kernel(&mut self, process: ProcessId) {
        self.threads.wake_all(Event::Kernel);
        for epoll in self.polling.mark_kernel_changed(process) {
            self.threads.wake_all(Event::Changed(epoll));
        }
    }

    /// Adds a process, and gives its main thread the turn.
    pub(crate) fn start_process(&mut self, machine: MachineId) -> ProcessId {
        let id = self.processes.len();
        self.processes.push(Process {
            machine,
            ..Process::default()
        });
        self.threads.add(id);
        self.threads.switch_to(id);
        id
    }

    pub(crate) fn running_process(
        &self,
        is_wanted: impl Fn(&Process) -> bool,
    ) -> Option<ProcessId> {
        let mut processes = self.processes.iter();
        processes.position(|process| !process.has_ended && is_wanted(process))
    }

    /// Releases what the process that held the turn has left behind.
    pub(crate) fn end_process(&mut self, id: ProcessId) {
        assert!(
            self.threads.current().process == id,
            "a process was killed from outside the simulation"
        );
        self.process().has_ended = true;
        for object in self.process().descriptors.remove_all() {
            self.release(object);
        }

        self.threads.remove_process(id);
        self.notify_of_kernel(id);
    }

    /// Closes an object that has no descriptor left.
    pub(crate) fn release(&mut self, object: Object) {
        self.polling.forget(object);
        if let Object::Socket(socket) = object {
            self.network.close(socket);
        }
    }

    pub(crate) fn hashes(&self) -> String {
        let mut disks = Hash::default();
        for machine in self.machines.values() {
            disks.add(machine.disk.hash.0);
        }
        format!(
            "schedule={:016x} network={:016x} disk={:016x}",
            self.threads.hash.0, self.network.hash.0, disks.0
        )
    }
}
