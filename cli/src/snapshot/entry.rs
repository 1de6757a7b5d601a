//! Holds the progress of millions of jobs in little memory.

use pubsub_core::backup::Progress;
use std::mem::take;

/// A [`Progress`] whose jobs are compressed.
#[derive(Debug)]
pub(crate) struct Entry {
    /// All but `acknowledged` and `retries`.
    pub(crate) head: Progress,
    jobs: Box<[u8]>,
}

impl From<Progress> for Entry {
    fn from(mut head: Progress) -> Self {
        let mut jobs = Vec::new();
        if !head.acknowledged.is_empty() || !head.retries.is_empty() {
            let lists = (take(&mut head.acknowledged), take(&mut head.retries));
            let json = serde_json::to_vec(&lists).expect("plain data");
            jobs = lz4_flex::block::compress_prepend_size(&json);
        }
        Self {
            head,
            jobs: jobs.as_slice().into(),
        }
    }
}

impl Entry {
    pub(crate) fn unpack(&self) -> Progress {
        let mut progress = self.head.clone();
        if !self.jobs.is_empty() {
            let json =
                lz4_flex::block::decompress_size_prepended(&self.jobs).expect("packed above");
            (progress.acknowledged, progress.retries) =
                serde_json::from_slice(&json).expect("packed above");
        }
        progress
    }

    /// Returns whether the entry is one of several that must take effect together.
    pub(crate) fn needs_others(&self) -> bool {
        self.head.part > 0 || self.head.redriven.is_some()
    }

    /// See [`Progress::has_redriven_jobs`].
    pub(crate) fn has_redriven_jobs(&self) -> bool {
        self.head.has_redriven_jobs() || (self.head.redriven.is_some() && !self.jobs.is_empty())
    }
}
