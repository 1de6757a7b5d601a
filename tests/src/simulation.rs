//! The test's side of the simulation of whole programs. `tests/preload` is the simulation itself.

pub mod launch;
#[path = "../preload/src/protocol.rs"]
pub mod protocol;

pub use protocol::{Command, DiskCommand, Failure, FileCall, Link, MACHINE_VARIABLE, MachineId};

/// Returns whether this process runs in the simulation.
pub fn is_active() -> bool {
    std::env::var_os(protocol::SEED_VARIABLE).is_some()
}

/// Executes a command, and returns its reply.
///
/// # Panics
/// Outside the simulation.
pub fn send(command: &Command) -> String {
    let json = serde_json::to_string(command).expect("a command is valid JSON");
    let reply = std::fs::read_link(format!("{}{json}", protocol::COMMAND_PREFIX));
    let reply = reply.expect("the simulation's library is preloaded");
    reply.display().to_string()
}

/// Changes a machine's disk.
pub fn disk(machine: MachineId, command: DiskCommand) {
    send(&Command::Disk(machine, command));
}

/// Returns the id of the broker process that connected from `port`.
pub fn process_of_port(port: u16) -> Option<u32> {
    send(&Command::ProcessOfPort(port)).parse().ok()
}
