//! The single definition of a group's lag, used for metrics and for group descriptions.
//!
//! Lag is the number of offsets below the high watermark that a group has not processed and that
//! retention has not deleted. In a work queue, jobs that were acknowledged out of order count as
//! processed, and jobs in flight and unfinished redriven jobs always count as lag.

use super::Groups;
use crate::Mono;
use crate::control::image::Image;
use crate::group::GroupDescription;
use crate::group::work::{OpenRecords, WorkingOn};
use crate::ids::{GroupId, Offset, TopicId, TopicPartition};
use crate::peer::messages::PartitionEnds;
use std::collections::{BTreeMap, BTreeSet};

/// The progress of each group in every partition that it reads or has read.
pub type Places = BTreeMap<GroupId, BTreeMap<TopicPartition, Standing>>;

/// A group's progress in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The offset up to and including which the group has processed every record, or −1 if there is
    /// no such offset.
    pub committed: i64,
    /// The state of the jobs, if the group uses the topic as a work queue.
    pub queue: Option<OpenRecords>,
    /// Whether the group's work queue for this topic is paused.
    pub paused: bool,
    /// The pending dead letters of that queue, in all partitions, if they have been counted.
    pub dead_letters: Option<u64>,
}

impl Standing {
    const UNREAD: Self = Self {
        committed: -1,
        queue: None,
        paused: false,
        dead_letters: None,
    };

    /// Returns the group's lag, given the partition's log start and high watermark in `ends`.
    pub fn lag(&self, ends: &PartitionEnds) -> u64 {
        let OpenRecords {
            finished,
            finished_end,
            out,
            redriven,
            ..
        } = self.queue.unwrap_or_default();
        // Count the unfinished offsets: the end of the log minus `finished`, the number of finished
        // offsets. The end is normally the high watermark. But the queue may have finished offsets
        // beyond it, such as markers and aborted records after the last job. The end is then
        // `finished_end`, the offset after the highest finished one.
        let unfinished = ends
            .high_watermark
            .max(finished_end)
            .saturating_sub(finished);
        // Jobs in flight count even if retention has deleted their records, so that an autoscaler
        // does not remove a busy worker.
        (ends.lag(self.committed).min(unfinished) + redriven).max(out)
    }

    /// Returns a number that changes with each commit or finished job, if work waits for the group.
    /// Jobs that were delivered and wait for a worker's result or a retry are no such work.
    pub fn progress(&self, ends: &PartitionEnds) -> Option<u64> {
        let queue = self.queue.unwrap_or_default();
        let has_work = !self.paused && self.lag(ends) > queue.out + queue.waiting;
        let finished = self
            .committed
            .saturating_add(1)
            .unsigned_abs()
            .max(queue.finished);
        has_work.then(|| finished.wrapping_sub(queue.redriven))
    }

    /// Returns whether the lag counts finished jobs. That happens if deleted records precede them,
    /// until the queue learns the log start. Without a worker, no scan tells it.
    pub fn is_overstated(&self, ends: &PartitionEnds) -> bool {
        let first_unfinished = self.committed.saturating_add(1).unsigned_abs();
        let finished_end = self.queue.map_or(0, |queue| queue.finished_end);
        first_unfinished < ends.log_start && ends.log_start < finished_end
    }

    /// Returns the offset of the oldest unfinished job, if this is a work queue that has one.
    pub fn oldest_job(&self, ends: &PartitionEnds) -> Option<Offset> {
        let retained = ends.lag(self.committed);
        (self.queue.is_some() && retained > 0 && self.lag(ends) > 0)
            .then(|| ends.high_watermark - retained)
    }
}

impl GroupDescription {
    /// Returns the group's progress in its assigned partitions, and in all partitions of the topics
    /// in which it has a committed offset or a work queue.
    pub fn places(&self, image: &Image) -> BTreeMap<TopicPartition, Standing> {
        let assigned = self
            .members
            .iter()
            .flat_map(|member| member.assigned.iter().copied());
        standings(assigned, &self.committed, &self.working_on, Some(image))
    }

    /// Returns how many offsets were deleted after a consumer group's committed offset, if any.
    pub fn missed(&self, standing: &Standing, ends: &PartitionEnds) -> Option<u64> {
        let TopicPartition { topic, partition } = ends.partition;
        let next = standing.committed.saturating_add(1).unsigned_abs();
        let has_commit = || {
            let mut committed = self.committed.iter();
            committed.any(|(id, index, _)| (*id, *index) == (topic, partition))
        };
        (standing.queue.is_none() && next < ends.log_start && has_commit())
            .then(|| ends.log_start - next)
    }

    /// Returns whether a partition has lag that no member or worker is reading. A paused queue is
    /// not stuck.
    pub fn is_stuck(&self, at: TopicPartition, standing: &Standing, lag: Option<u64>) -> bool {
        if standing.paused || lag.is_none_or(|lag| lag == 0) {
            return false;
        }

        let is_read = self
            .members
            .iter()
            .any(|member| member.assigned.contains(&(at.topic, at.partition)));
        let is_worked_on = self
            .working_on
            .iter()
            .any(|on| on.topic == at.topic && on.is_at_work());
        !is_read && !is_worked_on
    }

    /// Returns how long work has waited in a partition without any progress, if that is long.
    pub fn stalled_ms(&self, standing: &Standing, ends: &PartitionEnds) -> Option<u64> {
        let found = self
            .stalls
            .binary_search_by_key(&ends.partition, |it| it.at);
        let stall = self.stalls[found.ok()?];
        (standing.progress(ends) == Some(stall.progress)).then_some(stall.ms)
    }

    /// Returns the group's total lag in the partitions that `ends` lists, including partitions that
    /// the group has never read.
    pub fn lag<'a>(&self, ends: impl Iterator<Item = &'a PartitionEnds>) -> u64 {
        let known = standings(std::iter::empty(), &self.committed, &self.working_on, None);
        ends.map(|ends| {
            known
                .get(&ends.partition)
                .unwrap_or(&Standing::UNREAD)
                .lag(ends)
        })
        .sum()
    }
}

impl Groups {
    /// Returns each group's progress from this coordinator's state in memory. The result may be
    /// stale, because this broker does not first confirm that it is still the coordinator. Use the
    /// result only for metrics.
    pub fn places(&self) -> Places {
        let of_group = |group: GroupId| {
            let assigned = self.members.assigned(&group).into_iter();
            let committed = self.positions.of(&group);
            let queues = self.describe_queues(&group);
            let standings = standings(assigned, &committed, &queues, self.image.as_deref());
            (group, standings)
        };
        self.group_names().into_iter().map(of_group).collect()
    }

    /// Describes every group, without Kafka's annotations and pending offsets. Like
    /// [`Self::places`], the result may be stale. Use it only for display.
    pub fn descriptions(&self, now: Mono) -> Vec<(GroupId, GroupDescription)> {
        let of_group = |group: GroupId| {
            let description = GroupDescription {
                epoch: self.members.epoch(&group),
                members: self.members.describe(now, &group, false),
                committed: self.positions.of(&group),
                working_on: self.describe_queues(&group),
                summary: self.members.summary(&group),
                stalls: self.stalls.of(&group),
                ..GroupDescription::default()
            };
            (group, description)
        };
        self.group_names().into_iter().map(of_group).collect()
    }

    /// Returns the groups that have members, committed offsets or work queues.
    fn group_names(&self) -> BTreeSet<GroupId> {
        self.names_with_repeats().cloned().collect()
    }

    /// Returns the groups that have members, committed offsets or work queues, as a few sorted
    /// runs. A group may appear several times.
    pub fn names_with_repeats(&self) -> impl Iterator<Item = &GroupId> {
        self.positions
            .group_names()
            .chain(self.members.names())
            .chain(self.work.groups())
            .chain(self.selectors.groups())
            .chain(self.share_groups.names())
    }
}

/// Returns the progress in every partition that is assigned to a member, or that belongs to a topic
/// with a committed offset or a work queue.
fn standings(
    assigned: impl Iterator<Item = (TopicId, u32)>,
    committed: &[(TopicId, u32, i64)],
    queues: &[WorkingOn],
    image: Option<&Image>,
) -> BTreeMap<TopicPartition, Standing> {
    let partitions_of = |topic: TopicId| {
        (0..).take(
            image
                .and_then(|image| image.topics.get(&topic))
                .map_or(0, |entry| entry.partitions.len()),
        )
    };
    // Include every partition of each topic in which the group has committed an offset. A consumer
    // may have stopped before it committed in all partitions, and the remaining partitions have lag
    // too.
    let topics: BTreeSet<TopicId> = committed.iter().map(|(topic, ..)| *topic).collect();
    let unread = topics
        .into_iter()
        .flat_map(|topic| partitions_of(topic).map(move |partition| (topic, partition)));
    let mut all: BTreeMap<_, _> = assigned
        .chain(unread)
        .map(|(topic, partition)| (TopicPartition { topic, partition }, Standing::UNREAD))
        .collect();
    for &(topic, partition, committed) in committed {
        all.insert(
            TopicPartition { topic, partition },
            Standing {
                committed,
                ..Standing::UNREAD
            },
        );
    }
    for WorkingOn {
        topic,
        partitions,
        settings,
        dead_letters,
        ..
    } in queues
    {
        // Include every partition of the queue's topic. A partition from which no worker has
        // requested jobs yet has no queue state, but its records still count as waiting jobs.
        let untouched = partitions_of(*topic).map(|partition| OpenRecords {
            partition,
            ..OpenRecords::default()
        });
        for queue in untouched.chain(partitions.iter().copied()) {
            let place = TopicPartition {
                topic: *topic,
                partition: queue.partition,
            };
            let standing = all.entry(place).or_insert(Standing::UNREAD);
            standing.queue = Some(queue);
            standing.paused = settings.paused;
            standing.dead_letters = dead_letters.map(|pending| pending.count);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LeaderEpoch;

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(1));

    fn ends(log_start: Offset, high_watermark: Offset) -> PartitionEnds {
        let partition = TopicPartition {
            topic: TOPIC,
            partition: 0,
        };
        PartitionEnds {
            partition,
            leader_epoch: LeaderEpoch(1),
            log_start,
            high_watermark,
            acked_end: high_watermark,
        }
    }

    #[test]
    fn lag_excludes_what_is_committed_acknowledged_or_deleted() {
        for (committed, finished, log_start, lag, oldest_job) in [
            (-1, None, 0, 100, None),
            (39, None, 70, 30, None),
            (-1, Some(99), 0, 1, Some(0)),
            (9, Some(50), 80, 20, Some(80)),
            (99, Some(100), 0, 0, None),
            // The queue has finished jobs beyond the high watermark of 100. This happens if the
            // high watermark was read before the last jobs were published.
            (119, Some(120), 0, 0, None),
            // Even if the queue counts no job as finished, the lag includes only the records after
            // the committed offset.
            (39, Some(0), 0, 60, Some(40)),
        ] {
            let queue = finished.map(|finished| OpenRecords {
                finished,
                ..OpenRecords::default()
            });
            let standing = Standing {
                committed,
                queue,
                ..Standing::UNREAD
            };
            let ends = ends(log_start, 100);
            assert_eq!(
                (standing.lag(&ends), standing.oldest_job(&ends)),
                (lag, oldest_job),
                "{standing:?}"
            );
        }
    }

    #[test]
    fn markers_after_the_last_job_do_not_hide_an_unfinished_one() {
        let queue = Some(OpenRecords {
            finished: 102,
            finished_end: 103,
            ..OpenRecords::default()
        });
        assert_eq!(
            Standing {
                committed: 49,
                queue,
                ..Standing::UNREAD
            }
            .lag(&ends(0, 100)),
            1
        );
    }

    #[test]
    fn a_job_in_flight_counts_after_its_record_is_deleted_and_a_waiting_one_does_not() {
        let queue = Some(OpenRecords {
            out: 2,
            waiting: 3,
            ..OpenRecords::default()
        });
        let standing = Standing {
            queue,
            ..Standing::UNREAD
        };
        let ends = ends(100, 100);
        assert_eq!((standing.lag(&ends), standing.oldest_job(&ends)), (2, None));
    }

    #[test]
    fn a_partition_that_is_assigned_and_committed_appears_once_with_its_offset() {
        let all = standings(
            [(TOPIC, 0), (TOPIC, 1)].into_iter(),
            &[(TOPIC, 1, 7), (TOPIC, 2, 3)],
            &[],
            None,
        );
        let shown: Vec<_> = all
            .iter()
            .map(|(place, at)| (place.partition, at.committed))
            .collect();
        assert_eq!(shown, [(0, -1), (1, 7), (2, 3)]);
    }
}
