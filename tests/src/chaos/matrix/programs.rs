//! Real clients with their default settings, each in a process. Producers publish the lines of
//! their input, and consumers print each value. Every consumer must get every line of every
//! producer.

use super::RECOVERY;
use crate::chaos::world::{EXTERNAL, World, group_beside_readers};
use crate::cluster::await_condition::{scaled, within};
use crate::cluster::process::binary;
use anyhow::{Context, ensure};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinSet;

pub(super) const PARTITIONS: u32 = 3;
const LINE_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for the client programs to start. It is also the timeout for them to finish after
/// the fault has ended.
const DEADLINE: Duration = Duration::from_secs(120);

/// The request timeout of Pubsub's own clients, which is the duration of a long poll plus their
/// response timeout.
const PUBSUB_TIMEOUT: Duration = Duration::from_secs(25);
/// The Java client's default `request.timeout.ms`.
const JAVA_TIMEOUT: Duration = Duration::from_secs(30);
/// The default `socket.timeout.ms` of librdkafka.
const LIBRDKAFKA_TIMEOUT: Duration = Duration::from_secs(60);

/// Which clients run.
#[derive(Clone, Debug)]
pub enum Clients {
    /// `pubsub publish` and `pubsub subscribe`.
    Cli,
    /// The CLI, and also librdkafka, the Java client, and the streaming Python and JavaScript
    /// clients. The path is the directory that `scripts/kafka-clients.sh` prepares.
    All(PathBuf),
}

struct Program {
    name: &'static str,
    request_timeout: Duration,
    child: Child,
    output: PathBuf,
}

/// The running clients. They are killed when this is dropped.
#[derive(Default)]
pub(super) struct Programs {
    producers: Vec<Program>,
    consumers: Vec<Program>,
    /// How many lines each producer has been given.
    lines: Arc<AtomicU64>,
    feeder: JoinSet<std::io::Result<()>>,
}

impl Programs {
    /// Starts the client programs, and waits until they work. Broker `first` is the first entry in
    /// each client's list of brokers.
    pub(super) async fn start(
        world: &World,
        clients: &Clients,
        leader: u32,
        first: u32,
    ) -> anyhow::Result<Self> {
        world
            .create(
                EXTERNAL,
                &format!("rf=3&partitions={PARTITIONS}&owner_id={leader}"),
            )
            .await?;

        let cluster = &world.cluster;
        let ids = [vec![first], cluster.others(first)].concat();
        let http = Vec::from_iter(ids.iter().map(|id| cluster.url(*id))).join(",");
        let kafka =
            Vec::from_iter(ids.iter().map(|id| cluster.place(*id).kafka.to_string())).join(",");
        let spawn = |name, timeout, program: &Path, arguments: &[&str]| {
            Program::spawn(
                name,
                timeout,
                command(program, arguments).env("PUBSUB_BROKERS", &http),
                cluster.dir(),
            )
        };

        let mut programs = Self::default();
        let Self {
            producers,
            consumers,
            ..
        } = &mut programs;
        let pubsub = binary("pubsub");
        producers.push(spawn(
            "cli-producer",
            PUBSUB_TIMEOUT,
            &pubsub,
            &["publish", EXTERNAL],
        )?);
        consumers.push(spawn(
            "cli-consumer",
            PUBSUB_TIMEOUT,
            &pubsub,
            &["subscribe", EXTERNAL],
        )?);

        if let Clients::All(directory) = clients {
            let python = directory.join("venv/bin/python");
            let node = Path::new("node");
            let java = Path::new("java");
            consumers.push(spawn(
                "python-stream",
                PUBSUB_TIMEOUT,
                &python,
                &["faults/stream.py", &http, EXTERNAL],
            )?);
            consumers.push(spawn(
                "javascript-stream",
                PUBSUB_TIMEOUT,
                node,
                &["faults/stream.mjs", &http, EXTERNAL],
            )?);

            let classes = format!("{0}/programs/java:{0}/programs/java/*", directory.display());
            let jvm = [
                "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC",
                "-cp",
                &classes,
                "Client",
            ];
            for (producer, consumer, timeout, program, prefix) in [
                (
                    "librdkafka-producer",
                    "librdkafka-consumer",
                    LIBRDKAFKA_TIMEOUT,
                    &*python,
                    &["kafka/librdkafka.py"][..],
                ),
                (
                    "java-producer",
                    "java-consumer",
                    JAVA_TIMEOUT,
                    java,
                    &jvm[..],
                ),
            ] {
                let group = group_beside_readers(consumer);
                producers.push(spawn(
                    producer,
                    timeout,
                    program,
                    &[prefix, &[kafka.as_str(), EXTERNAL, "publish", "none"]].concat(),
                )?);
                consumers.push(spawn(
                    consumer,
                    timeout,
                    program,
                    &[prefix, &[kafka.as_str(), EXTERNAL, "read", &group]].concat(),
                )?);
            }
        }

        let inputs = producers
            .iter_mut()
            .map(|one| (one.name, one.child.stdin.take().expect("it is piped")))
            .collect();
        programs
            .feeder
            .spawn(feed(inputs, Arc::clone(&programs.lines)));
        programs
            .await_lines(10)
            .await
            .context("the clients start")?;
        Ok(programs)
    }

    /// Waits for `RECOVERY`, the time that the cluster may take to recover from a fault. Then
    /// checks that every consumer receives every line given to the producers so far. The clients'
    /// request timeouts limit this second wait.
    pub(super) async fn follow(&self, world: &World) -> anyhow::Result<()> {
        world.lasts(RECOVERY).await;
        let recovered = Instant::now();
        let lines = self.lines.load(Ordering::Relaxed);

        let timeout = |(producer, consumer): &(&Program, &Program)| {
            scaled(producer.request_timeout.max(consumer.request_timeout))
        };
        let mut pairs = Vec::from_iter(self.pairs());
        pairs.sort_by_key(timeout);

        for pair @ (producer, consumer) in &pairs {
            let left = timeout(pair).saturating_sub(recovered.elapsed());
            within("the clients follow", left, async || {
                consumer.has_printed(producer, lines)
            })
            .await?;
        }

        world.note(format!(
            "all clients were current {:.1?} after the time allowed for recovery",
            recovered.elapsed()
        ));
        Ok(())
    }

    /// Ends the producers' input, and checks that every line was acknowledged and delivered.
    pub(super) async fn finish(mut self) -> anyhow::Result<()> {
        self.feeder.shutdown().await;

        for producer in &mut self.producers {
            let status = tokio::time::timeout(scaled(DEADLINE), producer.child.wait()).await;
            let status = status.with_context(|| format!("{} did not exit", producer.name))??;
            ensure!(status.success(), "{} ended with {status}", producer.name);
        }

        self.await_lines(self.lines.load(Ordering::Relaxed)).await
    }

    async fn await_lines(&self, lines: u64) -> anyhow::Result<()> {
        within(
            "every consumer gets every line",
            scaled(DEADLINE),
            async || {
                self.pairs()
                    .try_for_each(|(producer, consumer)| consumer.has_printed(producer, lines))
            },
        )
        .await
    }

    fn pairs(&self) -> impl Iterator<Item = (&Program, &Program)> {
        self.producers.iter().flat_map(|producer| {
            self.consumers
                .iter()
                .map(move |consumer| (producer, consumer))
        })
    }
}

impl Program {
    fn spawn(
        name: &'static str,
        request_timeout: Duration,
        command: &mut Command,
        logs: &Path,
    ) -> anyhow::Result<Self> {
        let output = logs.join(format!("{name}.out"));
        command
            .stdout(File::create(&output)?)
            .stderr(File::create(output.with_extension("log"))?);

        let child = command.spawn().with_context(|| format!("start {name}"))?;
        Ok(Self {
            name,
            request_timeout,
            child,
            output,
        })
    }

    fn has_printed(&self, producer: &Self, lines: u64) -> anyhow::Result<()> {
        let output = std::fs::read_to_string(&self.output)?;
        // Strip the quotes around a value. The CLI publishes each line as a JSON string, and Kafka
        // consumers print that string with its quotes.
        let values = output.lines().map(|line| line.trim_matches('"'));
        let numbers =
            values.filter_map(|line| line.strip_prefix(producer.name)?.trim().parse().ok());
        let printed: BTreeSet<u64> = numbers.collect();

        for line in 0..lines {
            ensure!(
                printed.contains(&line),
                "{} lacks line {line} of {lines} from {}",
                self.name,
                producer.name
            );
        }
        Ok(())
    }
}

fn command(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .stdin(Stdio::piped())
        .kill_on_drop(true);
    command
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
        .env("PYTHONPATH", "../clients/python/src")
        .env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

async fn feed(
    mut inputs: Vec<(&'static str, ChildStdin)>,
    lines: Arc<AtomicU64>,
) -> std::io::Result<()> {
    loop {
        let line = lines.load(Ordering::Relaxed);
        for (name, input) in &mut inputs {
            input
                .write_all(format!("{name} {line}\n").as_bytes())
                .await?;
        }

        lines.store(line + 1, Ordering::Relaxed);
        tokio::time::sleep(LINE_INTERVAL).await;
    }
}
