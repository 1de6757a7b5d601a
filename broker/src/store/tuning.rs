//! The sizes that govern the head, segments and rewrites. All are derived from the segment size, so
//! that tests can shrink them together.

use std::time::{Duration, Instant};

const SEGMENT_BYTES: u64 = 64 << 20;
/// With slower syncs, a stream gets no lower threshold for direct commits. Their extra syncs would
/// bring followers close to the timeouts of replication.
const STREAM_SYNC_MAX: Duration = Duration::from_millis(20);
/// An environment variable that makes segments small, so that tests start new segments constantly.
const SEGMENT_BYTES_VARIABLE: &str = "PUBSUB_TEST_SEGMENT_BYTES";

/// The new batches of one topic that wait for a commit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    pub(super) bytes: u64,
    pub(super) partitions: u64,
    /// Whether the topic's writes arrive before the earlier ones are committed.
    pub(super) is_stream: bool,
}

/// An estimate of how long a disk sync takes. It is the duration of the fastest recent commit,
/// because such a commit spends most of its time syncing.
#[derive(Debug, Default)]
pub(super) struct SyncTime {
    estimate: Duration,
    last_started: Option<Instant>,
}

impl SyncTime {
    pub(super) fn estimate(&self) -> Duration {
        self.estimate
    }

    /// The estimate drops at once after a faster commit, but rises gradually, so that a few large
    /// commits do not make the disk appear slow. It also rises with time, because a disk that has
    /// become slow completes few commits.
    pub(super) fn record(&mut self, started: Instant, elapsed: Duration) {
        let previous = self.last_started.replace(started).unwrap_or(started);
        let seconds = started.duration_since(previous).as_secs_f64().min(1.0);
        let rise = self.estimate.mul_f64(1.0 / 64.0 + seconds) + Duration::from_micros(1);
        self.estimate = elapsed.min(self.estimate + rise);
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tuning {
    /// A segment of this size gets no more batches.
    pub(super) segment_bytes: u64,
}

impl Tuning {
    pub(super) fn from_environment() -> Self {
        let given = std::env::var(SEGMENT_BYTES_VARIABLE)
            .ok()
            .and_then(|text| text.parse().ok());
        Self {
            segment_bytes: given.unwrap_or(SEGMENT_BYTES).clamp(4_096, SEGMENT_BYTES),
        }
    }

    /// Returns the size in bytes at which one of the head's two tables is flushed into segments. If
    /// the whole head reaches twice this size, writes wait for the flush.
    pub(super) fn head_bytes(self) -> u64 {
        self.segment_bytes / 2
    }

    /// Returns the size in bytes at which an extent is full, so that further batches start a new
    /// extent. An extent is a catalog entry that maps a range of one replica's offsets to
    /// consecutive rows of one segment. The limit bounds the work needed to split an extent.
    pub(super) fn extent_bytes(self) -> u64 {
        self.segment_bytes / 64
    }

    /// Number of bytes that a rewrite copies between two pauses.
    pub(super) fn step_bytes(self) -> u64 {
        self.segment_bytes / 16
    }

    /// Returns the free disk space, in bytes, that background rewrites must leave for new writes.
    pub(super) fn spare_bytes(self) -> u64 {
        self.segment_bytes / 4
    }

    /// Returns the least size of a topic's batches that can go directly into a segment, in bytes.
    pub(super) fn direct_bytes_min(self) -> u64 {
        self.segment_bytes / 512
    }

    /// Returns whether a topic's new batches go directly into a segment instead of the head.
    ///
    /// A direct commit needs five extra syncs, so the threshold is higher on slow disks. That does
    /// not apply to a stream, whose publishers keep sending in the meantime. In the head, a stream
    /// would delay all other topics with long checkpoints. The threshold also grows with the number
    /// of partitions, because a direct commit changes a catalog page for each.
    pub(super) fn is_direct(self, share: Share, sync: Duration) -> bool {
        let least = self.direct_bytes_min();
        let slowness = u64::try_from(sync.as_micros() / 400)
            .unwrap_or(u64::MAX)
            .clamp(1, 16);
        let threshold = if share.is_stream && sync <= STREAM_SYNC_MAX {
            least
        } else {
            2 * least * slowness
        };
        share.bytes >= threshold.max(least / 4 * share.partitions)
    }

    /// Returns how many bytes a flush of the head writes between two syncs. Commits wait while the
    /// disk is busy with a sync, so each one must be short. On slow disks the steps are larger,
    /// because otherwise their syncs would make the flush too slow to keep up.
    pub(super) fn flush_step_bytes(self, sync: Duration) -> u64 {
        let slowness = u64::try_from(sync.as_millis() / 2).unwrap_or(u64::MAX);
        self.segment_bytes / 32 * slowness.clamp(1, 32)
    }

    /// Scales the interval of a background task to the segment size. If a test makes segments
    /// smaller than the default, `interval` shrinks by the same factor. The result is at least 50
    /// milliseconds.
    pub(super) fn scaled(self, interval: Duration) -> Duration {
        let ratio = u32::try_from(SEGMENT_BYTES / self.segment_bytes).unwrap_or(u32::MAX);
        (interval / ratio).max(Duration::from_millis(50))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_becomes_slow_is_noticed_within_seconds_but_one_slow_commit_is_not() {
        let (fast, slow) = (Duration::from_millis(1), Duration::from_millis(100));
        let mut sync_time = SyncTime::default();
        let mut now = Instant::now();
        let mut commit = |after: Duration, elapsed: Duration| {
            now += after;
            sync_time.record(now, elapsed);
            sync_time.estimate()
        };

        assert_eq!((0..500).map(|_| commit(fast, fast)).last(), Some(fast));
        assert!(commit(Duration::from_secs(3_600), slow) < 3 * fast);
        assert_eq!(commit(slow, fast), fast);
        assert_eq!((0..15).map(|_| commit(5 * slow, slow)).last(), Some(slow));
    }

    #[test]
    fn a_very_slow_disk_is_spared_the_extra_syncs_of_streams_and_flush_steps() {
        let tuning = Tuning {
            segment_bytes: SEGMENT_BYTES,
        };
        let stream = Share {
            bytes: 200 << 10,
            partitions: 1,
            is_stream: true,
        };
        let network_disk = Duration::from_millis(3);
        let very_slow = Duration::from_millis(300);

        assert!(tuning.is_direct(stream, network_disk));
        assert!(!tuning.is_direct(stream, very_slow));
        assert_eq!(tuning.flush_step_bytes(network_disk), 2 << 20);
        assert!(tuning.flush_step_bytes(very_slow) > tuning.head_bytes());
    }
}
