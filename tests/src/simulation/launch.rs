//! Starts a program as the first process of a new simulation.

use super::protocol::SEED_VARIABLE;
use crate::cluster::process::binary;
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Set this variable to test with the real clock, network and disks.
pub const REAL_VARIABLE: &str = "PUBSUB_TEST_REAL";
/// Ends a simulation in which a thread never gives up its turn.
const REAL_TIME_MAX: Duration = Duration::from_secs(900);
const MEMORY_DIRECTORY: &str = "/dev/shm";
const MEMORY_DIRECTORY_BYTES_MIN: u64 = 2 << 30;

/// Returns why tests cannot be simulated here, if they cannot.
pub fn obstacle() -> Option<String> {
    if std::env::var_os(REAL_VARIABLE).is_some_and(|value| !value.is_empty()) {
        return Some(format!("{REAL_VARIABLE} is set"));
    }
    let is_supported = cfg!(all(
        target_os = "linux",
        target_arch = "x86_64",
        target_env = "gnu"
    ));
    (!is_supported).then(|| "the simulation needs Linux with glibc on x86-64".to_owned())
}

/// The temporary directory of one simulation, which is removed when this is dropped.
#[derive(Debug)]
pub struct Launch {
    seed: u64,
    directory: PathBuf,
}

impl Launch {
    /// Creates the directory. Paths can appear in messages, so its name depends only on the seed,
    /// unless another run has that name.
    ///
    /// # Errors
    /// Fails if no directory can be created.
    pub fn new(seed: u64) -> Result<Self> {
        let has_memory = rustix::fs::statvfs(MEMORY_DIRECTORY)
            .is_ok_and(|it| it.f_blocks * it.f_frsize >= MEMORY_DIRECTORY_BYTES_MIN);
        let parent = match has_memory {
            true => MEMORY_DIRECTORY.into(),
            false => std::env::temp_dir(),
        };

        for attempt in 0..1_000 {
            let directory = parent.join(format!("pubsub-simulation-{seed}-{attempt:03}"));
            match std::fs::create_dir(&directory) {
                Ok(()) => return Ok(Self { seed, directory }),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error).context(directory.display().to_string()),
            }
        }
        bail!("remove {}/pubsub-simulation-*", parent.display())
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Runs a program, in the simulation unless there is an [`obstacle`]. Returns its exit status
    /// and its output.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn run(&self, command: &mut Command) -> Result<(ExitStatus, String)> {
        if obstacle().is_none() {
            command
                .env("LD_PRELOAD", binary("libpubsub_preload.so"))
                .env(SEED_VARIABLE, self.seed.to_string())
                .env_remove("PUBSUB_TEST_TIMEOUT_SCALE");
        }

        // A pipe would make the run depend on how fast this process reads.
        let path = self.directory.join("output.log");
        let output = File::create(&path)?;
        command.env("TMPDIR", &self.directory).stdin(Stdio::null());
        let mut child = command.stdout(output.try_clone()?).stderr(output).spawn()?;

        let started = Instant::now();
        let mut note = String::new();
        while child.try_wait()?.is_none() {
            if started.elapsed() > REAL_TIME_MAX {
                note = format!("\nkilled after {REAL_TIME_MAX:?} of real time\n");
                child.kill()?;
            }
            std::thread::sleep(Duration::from_millis(10));
        }

        let text = String::from_utf8_lossy(&std::fs::read(path)?).into_owned();
        Ok((child.wait()?, text + &note))
    }
}

impl Drop for Launch {
    fn drop(&mut self) {
        // A leftover directory only takes space.
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// Calls `work` with every item, on one thread for each core. A simulation stays on the core on
/// which it starts, so two must not start on the same one.
///
/// # Errors
/// Fails if `work` fails.
pub fn on_every_core<T>(
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items);
    let next = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = &|core| {
        if obstacle().is_none() {
            move_to_core(core)?;
        }
        std::iter::from_fn(next).try_for_each(&work)
    };

    let cores = 0..std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| {
        let threads: Vec<_> = cores.map(|core| scope.spawn(move || run(core))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the work does not panic"))
    })
}

#[cfg(target_os = "linux")]
fn move_to_core(index: usize) -> Result<()> {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

    let allowed = sched_getaffinity(None)?;
    let mut cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core));
    let mut only = CpuSet::new();
    only.set(cores.nth(index).context("too few cores")?);
    Ok(sched_setaffinity(None, &only)?)
}

#[cfg(not(target_os = "linux"))]
fn move_to_core(_index: usize) -> Result<()> {
    Ok(())
}
