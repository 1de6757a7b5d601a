//! What a test can ask of the simulation. The harness compiles this file too.
//!
//! A test reads the symbolic link [`COMMAND_PREFIX`] followed by a [`Command`] in JSON, so it needs
//! neither unsafe code nor a link to this library.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The start of every path that is a command.
pub const COMMAND_PREFIX: &str = "/simulation/";
/// The variable that holds the seed of the first process.
pub const SEED_VARIABLE: &str = "PUBSUB_SIMULATION_SEED";
/// The variable that places a new process on a machine. The default is the test's machine, 0.
pub const MACHINE_VARIABLE: &str = "PUBSUB_SIMULATION_MACHINE";
/// What the simulation writes into the log of a broker that waits without sleeping.
pub const BUSY_LOOP_REPORT: &str = "simulation: this process is in a busy loop";

/// A machine keeps its disk, its clock and its links when its processes restart.
pub type MachineId = u16;

/// A fault or a question.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    /// Returns the hashes of all scheduling decisions, packets and disk writes so far.
    Hashes,
    /// Returns the id of a process on the machine that uses this port.
    ProcessOfPort(u16),
    /// Delivers the bytes of one write in several packets.
    SplitPackets,
    /// Slows down bulk data between brokers, or ends that. Small messages keep their speed.
    Congest(bool),
    /// Changes one direction of the link between two machines.
    Link(MachineId, MachineId, Link),
    /// Sets by how many milliseconds a machine's wall clock is wrong.
    ClockOffset(MachineId, i64),
    /// Kills a machine's processes, except the test, without closing their connections. Loses some
    /// of the changes that they have not synced.
    LosePower(MachineId),
    /// Changes a machine's disk.
    Disk(MachineId, DiskCommand),
}

/// The condition of a link in one direction. The default is healthy.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Link {
    /// Packets with at least this many bytes of data are dropped. Zero cuts the link.
    pub drops_from_bytes: Option<usize>,
    /// The time that each packet takes in addition to the usual.
    pub delay: Duration,
}

/// A change to a machine's disk.
#[derive(Debug, Serialize, Deserialize)]
pub enum DiskCommand {
    /// Names the directory whose files can fail, fill the disk and lose unsynced changes.
    Mount(PathBuf),
    /// Adds this time to every sync, including those in progress.
    SyncDelay(Duration),
    /// Leaves this many bytes free, or removes the limit.
    FreeBytes(Option<u64>),
    /// Starts or ends I/O errors.
    Fail(Option<Failure>),
    /// Makes every change durable, so that the test can change the files itself.
    SyncAll,
}

/// After `skip` successes, the next `count` calls fail with `EIO`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub call: FileCall,
    pub skip: u32,
    pub count: u32,
}

/// A kind of file operation that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCall {
    Open,
    /// The creation of a file, which fails as if no inode were free.
    Create,
    Read,
    /// A write, a truncation or the punching of a hole.
    Write,
    Sync,
    /// A rename or a deletion.
    Rename,
}
