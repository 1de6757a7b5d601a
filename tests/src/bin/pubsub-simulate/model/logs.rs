//! Follows the brokers' logs for failed assertions, and for situations that no client can see.

use super::run::Run;
use anyhow::{Result, bail};
use pubsub_tests::simulation::protocol::BUSY_LOOP_REPORT;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

const ALARMS: [&str; 3] = ["panicked at", "an invariant was broken", BUSY_LOOP_REPORT];
/// A part of a log line, and the situation that it shows.
const SITUATIONS: &[(&str, &str)] = &[
    (
        "corrupt batches were repaired",
        "a corrupt batch is repaired",
    ),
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

/// The open logs, each positioned after what has been read.
#[derive(Default)]
pub(super) struct Logs(BTreeMap<PathBuf, File>);

impl Logs {
    fn read_more(&mut self, path: &Path) -> Result<String> {
        if !self.0.contains_key(path) {
            self.0.insert(path.to_owned(), File::open(path)?);
        }
        let mut bytes = Vec::new();
        (&self.0[path]).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Run {
    pub(super) fn check_brokers(&mut self) -> Result<()> {
        for (name, path) in self.log_files() {
            let text = self.logs.read_more(&path)?;
            for (part, situation) in SITUATIONS {
                self.reach(situation, text.contains(part));
            }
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
