//! Finds the partitions in which a group has work but makes no progress.

use crate::Mono;
use crate::group::Stall;
use crate::ids::{GroupId, TopicPartition};
use std::collections::BTreeMap;

/// Shorter pauses are normal, because clients commit at intervals.
const STALL_MS_MIN: u64 = 30_000;

/// Each group's [progress](super::Standing::progress) in the partitions where work waits for it.
pub type Backlogs = BTreeMap<GroupId, BTreeMap<TopicPartition, u64>>;

/// The last sample of the backlogs, with the time since which each has not moved.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    groups: BTreeMap<GroupId, BTreeMap<TopicPartition, (u64, Mono)>>,
    sampled: Mono,
}

impl Stalls {
    pub(super) fn sample(&mut self, now: Mono, backlogs: Backlogs) {
        let mut earlier = std::mem::take(&mut self.groups);
        for (group, places) in backlogs {
            let earlier = earlier.remove(&group).unwrap_or_default();
            let timed = |(at, progress)| match earlier.get(&at) {
                Some(&(before, since)) if before == progress => (at, (progress, since)),
                Some(_) | None => (at, (progress, now)),
            };
            self.groups
                .insert(group, places.into_iter().map(timed).collect());
        }
        self.sampled = now;
    }

    /// Returns a group's stalls, sorted by partition.
    pub(super) fn of(&self, group: &GroupId) -> Vec<Stall> {
        let places = self.groups.get(group).into_iter().flatten();
        let stalls = places.map(|(&at, &(progress, since))| Stall {
            at,
            progress,
            ms: self.sampled.saturating_sub(since),
        });
        stalls.filter(|stall| stall.ms >= STALL_MS_MIN).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::TopicId;

    #[test]
    fn a_stall_lasts_from_the_first_sample_with_work_until_any_progress() {
        let group = GroupId::try_from("mailers").unwrap();
        let at = TopicPartition {
            topic: TopicId(uuid::Uuid::nil()),
            partition: 0,
        };
        let mut stalls = Stalls::default();
        for (seconds, progress, stalled_ms) in [
            (0, None, None),
            (40, Some(5), None),
            (69, Some(5), None),
            (70, Some(5), Some(30_000)),
            (80, Some(6), None),
            (90, None, None),
            (120, Some(6), None),
        ] {
            let places = progress
                .map(|progress| (at, progress))
                .into_iter()
                .collect();
            stalls.sample(seconds * 1_000, [(group.clone(), places)].into());
            let found = stalls.of(&group).first().map(|stall| stall.ms);
            assert_eq!(found, stalled_ms, "after {seconds} s");
        }
    }
}
