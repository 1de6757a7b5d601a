//! Transaction workloads, which use Kafka's Java client. The same JVM is used for every system and
//! round, so that all measurements benefit equally from JIT compilation of the client.

use super::figures::Outcome;
use super::target::Target;
use anyhow::{Context, bail, ensure};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// Records in each transaction.
const RECORDS: u32 = 100;

/// A handle to the running Java program `Transactions.java`, which hosts the transactional
/// producers.
pub(crate) struct Producers {
    commands: ChildStdin,
    responses: BufReader<ChildStdout>,
    _java: Child,
    _source: TempDir,
}

impl Producers {
    /// Starts the Java program `Transactions.java`, with the JAR files in the directory `jars` on
    /// its class path.
    ///
    /// # Errors
    /// Fails if Java cannot be run.
    pub(crate) fn start(jars: &Path) -> anyhow::Result<Self> {
        let source = tempfile::Builder::new().prefix("pubsub-bench-").tempdir()?;
        let file = source.path().join("Transactions.java");
        std::fs::write(&file, include_str!("Transactions.java"))?;
        let mut command = Command::new("java");
        // Turn off the Java client's log, which would otherwise be mixed with the responses on
        // standard output.
        command
            .args(["-Xmx1g", "-Dlog4j2.level=OFF", "-cp"])
            .arg(jars.join("*"))
            .arg(file);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut java = command.spawn().context("run java")?;
        let (commands, responses) = java
            .stdin
            .take()
            .zip(java.stdout.take())
            .context("no pipes")?;
        Ok(Self {
            commands,
            responses: BufReader::new(responses),
            _java: java,
            _source: source,
        })
    }

    /// Runs `producers` producers, each committing one transaction after another. Only the records
    /// of committed transactions are counted.
    ///
    /// # Errors
    /// Fails if a transaction fails.
    pub(crate) async fn run(
        &mut self,
        target: &Target,
        producers: u32,
        bytes: usize,
        time: Duration,
    ) -> anyhow::Result<Outcome> {
        let arguments = format!("{producers} {RECORDS} {bytes} {}", time.as_millis());
        let [records, took, ref latencies @ ..] = self.call("run", target, &arguments).await?[..]
        else {
            bail!("the response has no figures");
        };
        let latencies = latencies
            .iter()
            .copied()
            .map(Duration::from_nanos)
            .collect();
        Ok(Outcome::new(records, latencies, Duration::from_nanos(took)))
    }

    /// Closes the producers of a target, and reads its topic with `read_committed`.
    ///
    /// # Errors
    /// When the topic has more or fewer records than were counted.
    pub(crate) async fn finish(&mut self, target: &Target) -> anyhow::Result<()> {
        let system = target.system.name;
        let counted = target.records;
        let read = self
            .call("finish", target, &counted.to_string())
            .await
            .context(system)?;
        ensure!(
            read == [counted],
            "{system} committed {counted} records, but a consumer read {read:?}"
        );
        eprintln!("{system}: a read_committed consumer read all {counted} records");
        Ok(())
    }

    async fn call(
        &mut self,
        command: &str,
        target: &Target,
        arguments: &str,
    ) -> anyhow::Result<Vec<u64>> {
        let address = target.cluster.kafka_address(0);
        let topic = &target.topic;
        let partitions = target.partitions;
        let command = format!("{command} {address} {topic} {partitions} {arguments}\n");
        self.commands
            .write_all(command.as_bytes())
            .await
            .context("the Java client has exited")?;
        let mut response = String::new();
        ensure!(
            self.responses.read_line(&mut response).await? > 0,
            "the Java client has exited"
        );
        let numbers = response
            .strip_prefix("ok ")
            .with_context(|| response.trim_end().to_owned())?;
        Ok(numbers
            .split_whitespace()
            .map(str::parse)
            .collect::<Result<_, _>>()?)
    }
}
