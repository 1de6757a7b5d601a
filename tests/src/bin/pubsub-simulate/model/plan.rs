//! Everything that determines a run, and its file format: one line of JSON for the setup, and one
//! for each operation. Lines that start with `#` are comments.

use super::operation::Operation;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::path::Path;

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) setup: Setup,
    pub(crate) operations: Vec<Operation>,
}

/// The settings of a run. A field that a file leaves out has its default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Setup {
    /// Decides the order of threads, the latencies, and what a power loss destroys.
    pub(crate) seed: u64,
    pub(crate) brokers: u32,
    pub(crate) worker_threads: u32,
    pub(crate) segment_bytes: u64,
    /// `delete.retention.ms` and `max.compaction.lag.ms` of compacted topics.
    pub(crate) tombstone_ms: Option<u64>,
    pub(crate) compaction_lag_ms: Option<u64>,
    pub(crate) is_encrypted: bool,
    pub(crate) is_authenticated: bool,
    pub(crate) is_balanced: bool,
    pub(crate) scrubs_often: bool,
    /// Whether a new volume gets its vote after 3 s instead of 30 s.
    pub(crate) votes_early: bool,
    pub(crate) splits_packets: bool,
    pub(crate) has_concurrent_clients: bool,
    /// Whether a second cluster mirrors the topics, and is promoted at the end.
    pub(crate) has_standby: bool,
    /// Whether that promotion uses `--force`, unless the source was rolled back.
    pub(crate) forces_promotion: bool,
    pub(crate) has_sqs: bool,
    /// Whether backups and mirrors copy each retry and each acknowledged range as a part of its own,
    /// which takes 100 ms.
    pub(crate) has_small_parts: bool,
    /// What happens to the first writes of each background task, after each start of a broker.
    pub(crate) setbacks: Vec<Setback>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Setback {
    Pass,
    Fail,
    /// The write is made, but reported as failed.
    LoseResponse,
    Hold,
    HoldResponse,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            seed: 0,
            brokers: 3,
            worker_threads: 1,
            segment_bytes: 32_768,
            tombstone_ms: None,
            compaction_lag_ms: None,
            is_encrypted: false,
            is_authenticated: false,
            is_balanced: false,
            scrubs_often: false,
            votes_early: false,
            splits_packets: false,
            has_concurrent_clients: false,
            has_standby: false,
            forces_promotion: false,
            has_sqs: false,
            has_small_parts: false,
            setbacks: Vec::new(),
        }
    }
}

impl Plan {
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
        let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let place = |number: usize| format!("{}:{number}", path.display());

        let (number, first) = lines
            .next()
            .with_context(|| format!("{} is empty", path.display()))?;
        let setup: Setup = serde_json::from_str(first).context(place(number))?;
        anyhow::ensure!(
            setup.brokers > 0 && setup.worker_threads > 0,
            "{}: brokers and worker_threads must be at least 1",
            place(number)
        );

        let mut operations = Vec::new();
        for (number, line) in lines {
            let operation: Operation = serde_json::from_str(line).context(place(number))?;
            anyhow::ensure!(
                operation.topic < super::run::TOPICS
                    && (1..=setup.brokers).contains(&operation.via),
                "{}: there is no such topic or broker",
                place(number)
            );
            operations.push(operation);
        }
        Ok(Self { setup, operations })
    }
}

impl std::fmt::Display for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let line = |json: serde_json::Result<String>| json.or(Err(std::fmt::Error));
        writeln!(f, "{}", line(serde_json::to_string(&self.setup))?)?;
        for operation in &self.operations {
            writeln!(f, "{}", line(serde_json::to_string(operation))?)?;
        }
        Ok(())
    }
}
