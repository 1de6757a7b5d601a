//! Clusters of three servers, or of one, on loopback. Each cluster has its own data directory, is
//! measured through `/proc`, and is killed when dropped.

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command as Program, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// The kind of system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Pubsub, as started by `pubsub local`.
    Pubsub,
    /// NATS JetStream. By default it acknowledges messages before they are synced to disk.
    Nats {
        /// Whether each message is synced before it is acknowledged.
        sync: bool,
    },
    /// Kafka. All in-sync replicas acknowledge each append. By default they do so before the append
    /// is synced to disk.
    Kafka {
        /// Whether each append is synced to disk. Kafka configures this per topic, so the same
        /// cluster is used for runs with and without syncing.
        sync: bool,
    },
}

/// A system under test: a server program with a specific configuration.
#[derive(Clone, Debug)]
pub(crate) struct System {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// The executable, or the directory of Kafka's jars.
    pub(crate) program: PathBuf,
    /// The first of the 100 ports that the system may use.
    pub(crate) port_base: u16,
}

/// How many servers a cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Three servers.
    Replicated,
    /// One Pubsub broker, or one NATS server without JetStream.
    Single,
}

impl Layout {
    fn servers(self) -> usize {
        match self {
            Self::Replicated => 3,
            Self::Single => 1,
        }
    }
}

/// Running servers.
pub(crate) struct Cluster {
    system: System,
    layout: Layout,
    // Declared before `data`, so that the servers are dropped before the directory that they write
    // to.
    children: Vec<Child>,
    data: TempDir,
}

/// The resource usage of one server since it started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) processor_us: u64,
    pub(crate) written_bytes: u64,
    pub(crate) memory_mib: u64,
}

/// Timeouts. `START` limits the wait for a cluster or topic to become ready, `ATTEMPT` limits a
/// single readiness check, and `EXIT` limits the wait for servers to exit.
const START: Duration = Duration::from_secs(90);
const ATTEMPT: Duration = Duration::from_secs(15);
const EXIT: Duration = Duration::from_secs(10);
const BETWEEN: Duration = Duration::from_millis(50);
/// A cluster is considered idle once it has written nothing to disk for the duration `QUIET`. If it
/// keeps writing, the benchmark stops waiting after `QUIET_PERIODS_MAX` periods of that length.
const QUIET: Duration = Duration::from_millis(150);
const QUIET_PERIODS_MAX: u32 = 40;

/// The offset from a Pubsub broker's HTTP port to its Kafka port.
const KAFKA_PORTS: u16 = 60;

fn spawn(command: &mut Command, log: &Path) -> anyhow::Result<Child> {
    let log = fs::File::create(log)?;
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true);
    command
        .spawn()
        .with_context(|| format!("start {:?}", command.as_std().get_program()))
}

/// Retries `attempt` until it succeeds.
///
/// # Errors
/// Returns the error of the last attempt once [`START`] has elapsed.
pub(crate) async fn until<T>(
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + START;
    loop {
        match tokio::time::timeout(ATTEMPT, attempt())
            .await
            .context("no response")
            .and_then(|done| done)
        {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(BETWEEN).await,
            other => return other,
        }
    }
}

impl System {
    /// Returns the client ports of the servers with the ids 1 to 3.
    fn ports(&self) -> [u16; 3] {
        [1, 2, 3].map(|id| self.port_base + id)
    }
}

impl Cluster {
    /// Starts three servers, without waiting until they are ready.
    ///
    /// # Errors
    /// Fails if a program cannot be run or a port is in use.
    pub(crate) fn start(system: &System) -> anyhow::Result<Self> {
        Self::start_with(system, Layout::Replicated, &[])
    }

    /// Like [`Self::start`], with a layout and with environment variables for Pubsub's brokers.
    pub(crate) fn start_with(
        system: &System,
        layout: Layout,
        environment: &[(&str, String)],
    ) -> anyhow::Result<Self> {
        eprintln!("starting {}", system.name);
        let program = &system.program;
        let ports = system.ports();
        for port in ports {
            // Check that the port is free. Otherwise the load would go to whichever program already
            // listens on it.
            std::net::TcpListener::bind(("127.0.0.1", port)).with_context(|| {
                format!("port {port} is not free; choose others with --port-base")
            })?;
        }
        let data = tempfile::Builder::new().prefix("pubsub-bench-").tempdir()?;
        let children = match (system.kind, layout) {
            (Kind::Pubsub, _) => vec![pubsub(system, data.path(), layout, environment)?],
            (Kind::Nats { sync }, Layout::Replicated) => nats(program, data.path(), ports, sync)?,
            (Kind::Nats { .. }, Layout::Single) => vec![core_nats(program, data.path(), ports[0])?],
            (Kind::Kafka { .. }, Layout::Replicated) => kafka(program, data.path(), ports)?,
            (Kind::Kafka { .. }, Layout::Single) => bail!("Kafka runs only as three brokers"),
        };
        Ok(Self {
            system: system.clone(),
            layout,
            children,
            data,
        })
    }

    /// Returns the address of the server with this index, for the system's own protocol.
    pub(crate) fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.system.ports()[index])
    }

    /// Returns the Kafka protocol address of the server with this index.
    pub(crate) fn kafka_address(&self, index: usize) -> String {
        let above = if matches!(self.system.kind, Kind::Pubsub) {
            KAFKA_PORTS
        } else {
            0
        };
        format!("127.0.0.1:{}", self.system.ports()[index] + above)
    }

    /// Returns the last lines that the servers logged.
    pub(crate) fn logs(&self) -> String {
        let logs =
            ["0.log", "1.log", "2.log"].map(|log| fs::read_to_string(self.data.path().join(log)));
        let tail = |log: String| {
            let lines: Vec<&str> = log.lines().collect();
            lines[lines.len().saturating_sub(20)..].join("\n") + "\n"
        };
        logs.into_iter().flatten().map(tail).collect()
    }

    /// Returns whether a Kafka broker still has a directory of this topic.
    pub(crate) fn has_files_of(&self, topic: &str) -> bool {
        let prefix = format!("{topic}-");
        let brokers = ["0", "1", "2"].map(|broker| fs::read_dir(self.data.path().join(broker)));
        let mut entries = brokers.into_iter().flatten().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
    }

    /// Returns the disk space that all servers use.
    pub(crate) fn disk_bytes(&self) -> u64 {
        disk_bytes(self.data.path())
    }

    /// Returns the process ids of the servers.
    ///
    /// # Errors
    /// Fails if a Pubsub broker has exited.
    pub(crate) fn pids(&self) -> anyhow::Result<Vec<u32>> {
        let mut pids: Vec<u32> = self.children.iter().filter_map(Child::id).collect();
        if let (Kind::Pubsub, &[parent]) = (self.system.kind, &pids[..]) {
            pids = self
                .system
                .ports()
                .into_iter()
                .take(self.layout.servers())
                .map(|port| listener(parent, port))
                .collect::<Result<_, _>>()?;
        }
        Ok(pids)
    }

    /// Reads a memory size from `/proc/PID/status` of the server with this index, e.g. `VmHWM:`.
    pub(crate) fn memory_kib(&self, index: usize, name: &str) -> anyhow::Result<u64> {
        let pid = self.pids()?[index];
        field(&fs::read_to_string(format!("/proc/{pid}/status"))?, name)
    }

    /// Sends SIGKILL to the server with this index. It is not restarted.
    pub(crate) fn kill(&self, index: usize) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.pids()?[index].cast_signed()).context("no process id")?;
        Ok(kill_process(pid, Signal::KILL)?)
    }

    /// Reads the current resource usage of each server.
    ///
    /// # Errors
    /// Fails if a server has exited.
    pub(crate) fn usage(&self) -> anyhow::Result<Vec<Usage>> {
        let usage = |pid: u32| {
            let read = |file: &str| {
                fs::read_to_string(format!("/proc/{pid}/{file}"))
                    .with_context(|| format!("a server of {} exited", self.system.name))
            };
            Ok(Usage {
                processor_us: processor_us(&read("stat")?)?,
                written_bytes: field(&read("io")?, "write_bytes:")?,
                memory_mib: field(&read("status")?, "VmRSS:")? / 1_024,
            })
        };
        self.pids()?.into_iter().map(usage).collect()
    }

    /// Waits until the servers have stopped writing and all data is flushed to disk, and returns
    /// their resource usage at that time. The wait ensures that deferred writes are attributed to
    /// this cluster, and do not slow down the next measurement.
    ///
    /// # Errors
    /// Fails if a server has exited, or if `sync` cannot be run.
    pub(crate) async fn settle(&self) -> anyhow::Result<Vec<Usage>> {
        let written = |usage: &[Usage]| usage.iter().map(|one| one.written_bytes).sum::<u64>();
        let mut usage = self.usage()?;
        for _ in 0..QUIET_PERIODS_MAX {
            tokio::time::sleep(QUIET).await;
            let earlier = std::mem::replace(&mut usage, self.usage()?);
            if written(&earlier) == written(&usage) {
                break;
            }
        }
        ensure!(
            Command::new("sync").status().await?.success(),
            "sync failed"
        );
        Ok(usage)
    }
}

impl Drop for Cluster {
    /// Kills the servers and their child processes, and waits until their ports are free.
    fn drop(&mut self) {
        let started = self.children.iter().filter_map(Child::id);
        let pids: Vec<u32> = started
            .flat_map(|pid| [vec![pid], children(pid)].concat())
            .collect();
        // `kill` fails for a process that has already exited, which is harmless.
        let _ = Program::new("kill")
            .arg("-9")
            .args(pids.iter().map(u32::to_string))
            .stderr(Stdio::null())
            .status();
        let deadline = Instant::now() + EXIT;
        // A process holds its sockets until its last thread has exited. A zombie process therefore
        // counts as exited only if it has no other threads left.
        let exited =
            |status: &str| status.contains("State:\tZ") && status.contains("Threads:\t1\n");
        let runs = |pid: &u32| {
            fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|it| !exited(&it))
        };
        while pids.iter().any(runs) && Instant::now() < deadline {
            std::thread::sleep(BETWEEN);
        }
    }
}

/// Counts allocated blocks, because files may have holes. A file that is deleted meanwhile counts
/// as empty.
fn disk_bytes(directory: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(size)
        .sum()
}

fn field(text: &str, name: &str) -> anyhow::Result<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .with_context(|| format!("no {name}"))?;
    Ok(line
        .split_whitespace()
        .next()
        .context("an empty field")?
        .parse()?)
}

/// Parses a process's CPU time from its `stat` file. Linux reports it in hundredths of a second.
fn processor_us(stat: &str) -> anyhow::Result<u64> {
    let after_name = stat.rsplit_once(") ").context("no name")?.1;
    let ticks = after_name
        .split(' ')
        .skip(11)
        .take(2)
        .map(str::parse::<u64>)
        .sum::<Result<u64, _>>()?;
    Ok(ticks * 10_000)
}

fn pubsub(
    system: &System,
    data: &Path,
    layout: Layout,
    environment: &[(&str, String)],
) -> anyhow::Result<Child> {
    let base = system.port_base;
    let numbers = [
        ("--port-base", base),
        ("--election-port-base", base + 20),
        ("--discovery-port", base + 40),
        ("--kafka-port-base", base + KAFKA_PORTS),
    ];
    let mut command = Command::new(&system.program);
    command
        .envs(environment.iter().cloned())
        .args(["local", "--brokers"])
        .arg(layout.servers().to_string())
        .args(["--topic", "", "--no-restart", "--data"])
        .arg(data.join("data"));
    command.args(
        numbers
            .iter()
            .flat_map(|(name, port)| [(*name).to_owned(), port.to_string()]),
    );
    spawn(&mut command, &data.join("0.log"))
}

/// Returns the child processes of a process; none if it has exited.
fn children(parent: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{parent}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let lists: String = threads
        .flat_map(|thread| fs::read_to_string(thread.path().join("children")))
        .collect();
    lists.split_whitespace().flat_map(str::parse).collect()
}

/// Returns the process id of the broker that listens on `port`. Only the child processes of
/// `parent` are searched.
fn listener(parent: u32, port: u16) -> anyhow::Result<u32> {
    let wanted = format!("BROKER_HTTP_PORT={port}");
    for pid in children(parent) {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        if environment
            .split(|byte| *byte == 0)
            .any(|variable| variable == wanted.as_bytes())
        {
            return Ok(pid);
        }
    }
    bail!("no broker on port {port}")
}

fn nats(program: &Path, data: &Path, ports: [u16; 3], sync: bool) -> anyhow::Result<Vec<Child>> {
    let routes = ports
        .map(|port| format!("\"nats://127.0.0.1:{}\"", port + 10))
        .join(", ");
    let interval = if sync { "sync_interval: always" } else { "" };
    let mut children = Vec::new();
    for (index, port) in ports.iter().enumerate() {
        let settings = format!(
            "server_name: n{index}\nlisten: \"127.0.0.1:{port}\"\n\
             jetstream {{ store_dir: \"{}\", {interval} }}\n\
             cluster {{ name: bench, listen: \"127.0.0.1:{}\", routes: [{routes}] }}\n",
            data.join(index.to_string()).display(),
            port + 10
        );
        let file = data.join(format!("{index}.conf"));
        fs::write(&file, settings)?;
        let log = data.join(format!("{index}.log"));
        children.push(spawn(Command::new(program).arg("-c").arg(&file), &log)?);
    }
    Ok(children)
}

fn core_nats(program: &Path, data: &Path, port: u16) -> anyhow::Result<Child> {
    let mut command = Command::new(program);
    command
        .args(["--addr", "127.0.0.1", "--port"])
        .arg(port.to_string());
    spawn(&mut command, &data.join("0.log"))
}

/// Starts three Kafka brokers. Two delay settings are shortened so that a deleted topic frees its
/// disk space immediately.
fn kafka(jars: &Path, data: &Path, ports: [u16; 3]) -> anyhow::Result<Vec<Child>> {
    let voters = [0, 1, 2]
        .map(|index| format!("{}@127.0.0.1:{}", index + 1, ports[index] + 10))
        .join(",");
    let classes = jars.join("*");
    let mut children = Vec::new();
    for (index, port) in ports.iter().enumerate() {
        let settings = format!(
            "process.roles=broker,controller\nnode.id={}\ncontroller.quorum.voters={voters}\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}\n\
             controller.listener.names=CONTROLLER\nlog.dirs={}\n\
             default.replication.factor=3\nmin.insync.replicas=2\n\
             log.segment.delete.delay.ms=500\nlog.initial.task.delay.ms=500\n",
            index + 1,
            port + 10,
            data.join(index.to_string()).display()
        );
        let file = data.join(format!("{index}.properties"));
        fs::write(&file, settings)?;
        let format = Program::new("java")
            .arg("-cp")
            .arg(&classes)
            .args([
                "kafka.tools.StorageTool",
                "format",
                "-t",
                "cHVic3ViLWJlbmNoLTAwMQ",
                "-c",
            ])
            .arg(&file)
            .output()
            .context("run java")?;
        ensure!(
            format.status.success(),
            "format: {}",
            String::from_utf8_lossy(&format.stderr)
        );
        let mut command = Command::new("java");
        command
            .arg("-cp")
            .arg(&classes)
            .args(["-Xms512m", "-Xmx1g", "kafka.Kafka"])
            .arg(&file);
        children.push(spawn(&mut command, &data.join(format!("{index}.log")))?);
    }
    Ok(children)
}
