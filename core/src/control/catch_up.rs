//! Decides how long a newly started broker reports itself as not ready while its replicas catch up.

use crate::Mono;
use crate::ids::{Offset, TopicPartition};
use std::collections::BTreeMap;

/// How long a starting broker keeps reporting "not ready" without any progress of its lagging
/// replicas, in milliseconds. A broker may be unable to catch up, for example because of a corrupt
/// file. It must still become ready eventually, because other brokers may need its data.
const STALL_MS_MAX: Mono = 600_000;

/// Tracks whether a newly started broker's out-of-sync replicas are still making progress.
#[derive(Debug, Default)]
pub struct CatchUp {
    log_ends: BTreeMap<TopicPartition, Offset>,
    progressed_at: Mono,
}

impl CatchUp {
    /// Returns whether this newly started broker should keep reporting itself as not ready.
    /// `log_ends` has the log end of each of its replicas that is not in sync. The wait ends when
    /// `log_ends` is empty, or has not changed for `STALL_MS_MAX`.
    pub fn waits(&mut self, now: Mono, log_ends: BTreeMap<TopicPartition, Offset>) -> bool {
        if log_ends != self.log_ends {
            self.log_ends = log_ends;
            self.progressed_at = now;
        }
        !self.log_ends.is_empty() && now < self.progressed_at + STALL_MS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::TopicId;

    fn behind(log_ends: &[Offset]) -> BTreeMap<TopicPartition, Offset> {
        let partitions = (0..).map(|partition| TopicPartition {
            topic: TopicId(uuid::Uuid::nil()),
            partition,
        });
        partitions.zip(log_ends.iter().copied()).collect()
    }

    #[test]
    fn the_wait_lasts_for_hours_while_any_replica_copies_records() {
        let mut catch_up = CatchUp::default();
        for minute in 0..300 {
            assert!(
                catch_up.waits(minute * 60_000, behind(&[7, minute])),
                "minute {minute}"
            );
        }
        assert!(
            !catch_up.waits(300 * 60_000, behind(&[])),
            "all are in sync"
        );
    }

    #[test]
    fn the_wait_ends_ten_minutes_after_the_last_progress() {
        let mut catch_up = CatchUp::default();
        let start = 2 * STALL_MS_MAX;
        assert!(
            catch_up.waits(start, behind(&[7, 0])),
            "the time before the first check does not count"
        );
        assert!(
            catch_up.waits(start + 1_000, behind(&[7])),
            "a replica joined its ISR"
        );
        assert!(catch_up.waits(start + 999 + STALL_MS_MAX, behind(&[7])));
        assert!(!catch_up.waits(start + 1_000 + STALL_MS_MAX, behind(&[7])));
    }
}
