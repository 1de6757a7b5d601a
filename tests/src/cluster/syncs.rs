//! Slow and hung disks without root privileges. Outside the simulation, a small preloaded library
//! delays a broker's disk syncs.

use super::Cluster;
use crate::simulation::{self, DiskCommand};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const LIBRARY: &str = "syncs.so";
/// The delay that simulates a hung disk. It is longer than any test runs.
pub(super) const HANG: Duration = Duration::from_secs(86_400);

impl Cluster {
    /// Delays every disk sync of a broker by `delay`. The delay stays in effect when the broker
    /// restarts.
    ///
    /// # Panics
    /// If the cluster was started without [`super::Settings::sync_delay`].
    pub fn slow_syncs(&self, id: u32, delay: Duration) {
        assert!(
            self.settings.sync_delay.is_some(),
            "the cluster was started without `sync_delay`"
        );
        if simulation::is_active() {
            return simulation::disk(self.place(id).machine(), DiskCommand::SyncDelay(delay));
        }

        let link = self.sync_delay_link(id);
        let staged = link.with_extension("new");

        std::os::unix::fs::symlink(delay.as_millis().to_string(), &staged)
            .expect("the link is created");
        std::fs::rename(staged, link).expect("the link is replaced");
    }

    /// Blocks every sync of a broker until [`Cluster::restore_syncs`].
    pub fn hang_syncs(&self, id: u32) {
        self.slow_syncs(id, HANG);
    }

    /// Removes a broker's sync delay. This also releases any syncs that are currently being
    /// delayed.
    pub fn restore_syncs(&self, id: u32) {
        self.slow_syncs(id, Duration::ZERO);
    }

    /// Sets a new broker's initial sync delay, and compiles the preloaded library if the cluster
    /// does not have it yet.
    pub(super) fn prepare_syncs(&self, id: u32) {
        let Some(delay) = self.settings.sync_delay else {
            return;
        };
        self.slow_syncs(id, delay);

        if !simulation::is_active() && !self.dir().join(LIBRARY).exists() {
            std::fs::write(self.dir().join("syncs.c"), include_str!("syncs.c"))
                .expect("the source is written");
            let mut cc = Command::new("cc");
            cc.args(["-shared", "-fPIC", "-o", LIBRARY, "syncs.c"])
                .current_dir(self.dir());
            assert!(
                cc.status().is_ok_and(|status| status.success()),
                "cc failed to compile syncs.c"
            );
        }
    }

    pub(super) fn sync_environment(&self, id: u32) -> Vec<(String, String)> {
        if self.settings.sync_delay.is_none() {
            return Vec::new();
        }

        [
            ("LD_PRELOAD", self.dir().join(LIBRARY)),
            ("SYNC_DELAY_LINK", self.sync_delay_link(id)),
        ]
        .map(|(name, path)| (name.to_owned(), path.display().to_string()))
        .into()
    }

    fn sync_delay_link(&self, id: u32) -> PathBuf {
        self.dir().join(format!("sync-delay{id}"))
    }
}
