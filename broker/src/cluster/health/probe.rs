//! Measures the duration of a small synced write every second. Unlike the broker's regular writes,
//! this probe is the same on all brokers regardless of their load. It also shows when an otherwise
//! idle disk has recovered.

use crate::cluster::watchdog::WriteCounts;
use pubsub_core::health::SAMPLE_MS;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Starts probing the volume of `dir`, and returns a receiver of the measured durations. Probing
/// stops when that receiver is dropped.
pub(super) fn start(
    dir: PathBuf,
    counts: WriteCounts,
) -> std::io::Result<watch::Receiver<Duration>> {
    let (durations, receiver) = watch::channel(Duration::ZERO);
    let probe = move || {
        let mut file = None;
        while !durations.is_closed() {
            let started = Instant::now();
            let number = counts.start();
            let synced = write_and_sync(&mut file, &dir);
            counts.finish(number);

            match synced {
                Ok(()) => drop(durations.send_replace(started.elapsed())),
                // A debug message is enough, because the store already reports a full or failing
                // disk.
                Err(error) => tracing::debug!(%error, "the disk could not be probed"),
            }
            std::thread::sleep(Duration::from_millis(SAMPLE_MS).saturating_sub(started.elapsed()));
        }
    };
    std::thread::Builder::new()
        .name("pubsub-disk-probe".to_owned())
        .spawn(probe)?;
    Ok(receiver)
}

fn write_and_sync(file: &mut Option<File>, dir: &Path) -> std::io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => file.insert(tempfile::tempfile_in(dir)?),
    };
    file.write_all_at(&[1; 512], 0)?;
    file.sync_data()
}
