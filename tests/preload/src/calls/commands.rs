//! Executes the test's commands, which arrive as calls of `readlink`.

use super::{checked, processes, slice_mut};
use crate::protocol::{COMMAND_PREFIX, Command, MachineId};
use crate::turn::with;
use crate::world::threads::Event;
use crate::world::{Outcome, Process};
use libc::c_char;
use std::ffi::CStr;

replace! {
    fn readlink(path: *const c_char, buffer: *mut u8, size: usize) -> isize = readlink;
}

unsafe fn readlink(path: *const c_char, buffer: *mut u8, size: usize) -> Outcome<isize> {
    let text = CStr::from_ptr(path).to_bytes();
    let Some(json) = text.strip_prefix(COMMAND_PREFIX.as_bytes()) else {
        return checked(real::readlink(path, buffer, size));
    };

    let reply = execute(serde_json::from_slice(json).or(Err(libc::EINVAL))?).unwrap_or_default();
    slice_mut(buffer, size)[..reply.len()].copy_from_slice(reply.as_bytes());
    Ok(reply.len() as isize)
}

fn execute(command: Command) -> Option<String> {
    match command {
        Command::Hashes => return Some(with(|world| world.hashes())),
        Command::ProcessOfPort(port) => {
            return with(|world| {
                let machine = *world.network.hosts.get(&port)?;
                let process = world.running_process(|it| it.machine == machine)?;
                Some(world.processes[process].pid.to_string())
            });
        }
        Command::SplitPackets => with(|world| world.network.splits_packets = true),
        Command::Congest(is_on) => with(|world| world.network.is_congested = is_on),
        Command::Link(from, to, link) => with(|world| world.network.set_link(from, to, link)),
        Command::ClockOffset(machine, ms) => {
            with(|world| world.machine(machine).clock_offset_ms = ms);
        }
        Command::LosePower(machine) => lose_power(machine),
        Command::Disk(machine, command) => with(|world| {
            world.machine(machine).disk.apply(command);
            world.threads.wake_all(Event::Disk);
        }),
    }
    None
}

fn lose_power(machine: MachineId) {
    with(|world| world.network.lose_power(machine));
    let caller = with(|world| world.process().pid);
    let is_victim = |process: &Process| process.machine == machine && process.pid != caller;
    while let Some(process) = with(|world| world.running_process(is_victim)) {
        processes::kill_now(process);
    }
    with(|world| world.machine(machine).disk.lose_power());
}
