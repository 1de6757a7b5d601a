//! Follows the brokers' logs for failed assertions, and for situations that no client can see.

use super::run::Run;
use anyhow::{Context, Result, bail, ensure};
use pubsub_tests::simulation::protocol::BUSY_LOOP_REPORT;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

const ALARMS: [&str; 3] = ["panicked at", "an invariant was broken", BUSY_LOOP_REPORT];
const REPAIRED: &str = "corrupt batches were repaired";
const STARTED: &str = "serving";
/// A part of a log line, and the situation that it shows.
const SITUATIONS: &[(&str, &str)] = &[
    (REPAIRED, "a corrupt batch is repaired"),
    ("the volume is corrupt", "a broker finds its volume corrupt"),
    ("lost records that it had synced", "a log has lost its end"),
    ("the key index does not match", "the key index is rebuilt"),
    (
        "the write is waiting for free space",
        "a write waits for disk space",
    ),
    ("the store's writer ended", "a write or a sync fails"),
    (
        "in contact with the cluster again",
        "a broker is cut off and returns",
    ),
    (
        "could not be dead-lettered yet",
        "a dead letter is postponed",
    ),
    ("are re-encrypted or deleted", "a storage key is retired"),
    ("the wall clock jumped", "a broker notices a clock jump"),
    ("leadership was not handed over", "a handover times out"),
];

#[derive(Default)]
pub(super) struct Logs {
    /// The open logs, each positioned after what has been read.
    files: BTreeMap<PathBuf, File>,
    /// The places that each broker has reported as repaired since it started.
    repairs: BTreeMap<String, Vec<String>>,
    pub(super) flipped_bits: usize,
}

impl Logs {
    fn read_more(&mut self, path: &Path) -> Result<String> {
        if !self.files.contains_key(path) {
            self.files.insert(path.to_owned(), File::open(path)?);
        }
        let mut bytes = Vec::new();
        (&self.files[path]).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// A batch that was repaired is intact, until another bit is flipped.
    fn check_repairs(&mut self, broker: &str, text: &str) -> Result<()> {
        let repairs = self.repairs.entry(broker.to_owned()).or_default();
        for line in text.lines() {
            if line.contains(STARTED) {
                repairs.clear();
            }
            let Some((_, fields)) = line.split_once(REPAIRED) else {
                continue;
            };
            let (place, _) = fields.split_once("batches").context(line.to_owned())?;
            repairs.push(place.to_owned());
            let count = repairs.iter().filter(|it| *it == place).count();
            ensure!(
                count <= self.flipped_bits.max(1),
                "{broker}: a repaired batch was still corrupt: {line}"
            );
        }
        Ok(())
    }
}

impl Run {
    pub(super) fn check_brokers(&mut self) -> Result<()> {
        for (name, path) in self.log_files() {
            let text = self.logs.read_more(&path)?;
            for (part, situation) in SITUATIONS {
                self.reach(situation, text.contains(part));
            }
            self.logs.check_repairs(&name, &text)?;
            if let Some(at) = ALARMS.iter().filter_map(|alarm| text.find(alarm)).min() {
                let lines: Vec<_> = text[at..].lines().take(2).collect();
                bail!("{name}: {}", lines.join(" "));
            }
        }
        self.callers().try_for_each(|caller| caller.faults.check())
    }

    pub(super) fn save_logs(&self, directory: &Path) -> Result<()> {
        for (name, path) in self.log_files() {
            std::fs::copy(path, directory.join(name).with_extension("log"))?;
        }
        Ok(())
    }

    fn log_files(&self) -> Vec<(String, PathBuf)> {
        let mut files = Vec::new();
        for (caller, role) in self.callers().zip(["broker", "other-broker"]) {
            for id in caller.cluster.ids() {
                files.push((format!("{role}{id}"), caller.cluster.place(id).log));
            }
        }
        files
    }
}
