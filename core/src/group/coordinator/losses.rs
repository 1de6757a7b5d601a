//! Makes all that a coordinator stores follow the logs that have lost their ends (G4), and keeps
//! commits from before such a [loss](crate::loss) from skipping the records that came after it.
//!
//! The log has the version of the image up to which losses were followed. A coordinator that was
//! down therefore catches up before it serves a request, and no loss is followed twice.
//!
//! | A late report from | Is recognized by |
//! |---|---|
//! | A worker | Its receipt's delivery number |
//! | A member | Its membership, which the loss ends |
//! | A Kafka client | The leader epoch in its commit |
//! | Any other consumer | Not having looked up its committed offset since the loss |

use super::Groups;
use crate::Mono;
use crate::control::image::Image;
use crate::group::records::{self, Finished, Position, Record};
use crate::group::{CommitOffset, GroupError, JoinTopic, Reader};
use crate::ids::{ConsumerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use crate::loss::Losses;
use crate::rules::Weakening;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// For how long after a loss a consumer must look up its committed offset before it commits past
/// the loss, in milliseconds. The limit spares later consumers, which never saw the lost records.
const LATE_COMMITS_MS: u64 = 3_600_000;
/// The number of such lookups that are remembered. A forgotten consumer only has to repeat its own.
const RESUMED_MAX: usize = 50_000;

/// The offset to which positions go back, in each partition that has lost its end.
pub(super) type LostEnds = BTreeMap<TopicPartition, Offset>;

/// How far a coordinator has dealt with losses, in versions of the image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Versions {
    /// The stored positions have followed all losses up to this version.
    followed: u64,
    /// No more late commits are expected from before the losses up to this version.
    settled: u64,
}

#[derive(Debug, Default)]
pub(super) struct FollowedLosses {
    versions: Versions,
    /// When the last loss was followed, or this broker became the coordinator.
    since: Mono,
    /// The consumers that have looked up their committed offsets since their topic's last loss.
    resumed: BTreeSet<(TopicId, Reader, Option<ConsumerId>)>,
}

impl FollowedLosses {
    pub(super) fn replay(&mut self, versions: Option<Versions>) {
        self.versions = versions.unwrap_or_default();
    }

    pub(super) fn begin(&mut self, now: Mono) {
        self.since = now;
    }

    pub(super) fn version(&self) -> u64 {
        self.versions.followed
    }

    pub(super) fn record(&self) -> Option<Record> {
        (self.versions.followed > 0).then(|| records::of_losses(&self.versions))
    }

    /// Stops expecting late commits once their time is over, and returns the record of that.
    pub(super) fn settle(&mut self, now: Mono) -> Option<Record> {
        if !self.expects_late_commits() || now < self.since + LATE_COMMITS_MS {
            return None;
        }
        self.versions.settled = self.versions.followed;
        self.resumed.clear();
        self.record()
    }

    /// Notes that a consumer learns its committed offsets, which it does not from a heartbeat.
    pub(super) fn note_join(&mut self, join: &JoinTopic) {
        let is_heartbeat = join.held.as_ref().is_some_and(|held| held.owned.is_none());
        if is_heartbeat || !self.expects_late_commits() {
            return;
        }

        if self.resumed.len() >= RESUMED_MAX {
            self.resumed.pop_first();
        }
        let consumer = (join.topic, join.reader.clone(), join.consumer.clone());
        self.resumed.insert(consumer);
    }

    /// A commit that names no consumer may be from any consumer of its group.
    fn has_resumed(&self, topic: TopicId, reader: &Reader, consumer: Option<&ConsumerId>) -> bool {
        let wanted = (topic, reader.clone(), consumer.cloned());
        let first = self.resumed.range(&wanted..).next();
        first.is_some_and(|found| {
            (found.0, &found.1) == (topic, reader) && (consumer.is_none() || *found == wanted)
        })
    }

    fn expects_late_commits(&self) -> bool {
        self.versions.settled < self.versions.followed
    }
}

impl Groups {
    /// Follows the losses that `image` has and this coordinator's log has not.
    pub(super) fn follow_losses(&mut self, now: Mono, image: &Image) {
        let followed = self.losses.version();
        if image.last_loss <= followed || self.rules.without(Weakening::LossesNotFollowed) {
            return;
        }
        let ends: LostEnds = image
            .partitions()
            .filter_map(|(place, _, entry)| Some((place, entry.losses.end_since(followed)?)))
            .collect();

        self.work.rewind(&ends);
        self.work
            .log_changes(now, &mut self.positions, &mut self.next);
        self.rewind_offsets(&ends);
        self.next.records.extend(self.pending.rewind(&ends));
        self.next.records.extend(self.redrives.rewind(&ends));
        self.members.remove_owners(now, &ends, &mut self.next);

        let topics: BTreeSet<TopicId> = ends.keys().map(|place| place.topic).collect();
        let losses = &mut self.losses;
        losses.resumed.retain(|(topic, ..)| !topics.contains(topic));
        losses.since = now;

        // This record comes last, so that a failover repeats what only partly reached the log.
        losses.versions.followed = image.last_loss;
        self.next.records.extend(losses.record());
    }

    fn rewind_offsets(&mut self, ends: &LostEnds) {
        let changed: Vec<(Position, Finished)> = self
            .positions
            .iter()
            .filter_map(|(position, finished)| {
                let rewound = finished.rewound_to(*ends.get(&position.place())?);
                (rewound != *finished).then(|| (position.clone(), rewound))
            })
            .collect();

        for (position, finished) in changed {
            let record = self.positions.set(position, finished);
            self.next.records.push(record);
        }
    }

    /// Returns what to store for a commit that may be from before a loss.
    ///
    /// # Errors
    /// [`GroupError::Truncated`] if that cannot be told, and the commit would skip new records.
    pub(super) fn check_late_commit(
        &self,
        commit: &CommitOffset,
        finished: Finished,
    ) -> Result<Finished, GroupError> {
        let place = TopicPartition {
            topic: commit.topic,
            partition: commit.partition,
        };
        let entry = self.image.as_ref().and_then(|image| image.partition(place));
        let Some(entry) = entry else {
            return Ok(finished);
        };

        // Kafka clients never join to look up offsets. Some send epoch 0 to say that they have none.
        if let Some(annotation) = &commit.annotation {
            let epoch = annotation.leader_epoch.filter(|epoch| *epoch > 0);
            let end = epoch.and_then(|it| entry.losses.end_after(LeaderEpoch(it.unsigned_abs())));
            return Ok(match end {
                Some(end) => finished.rewound_to(end),
                None => finished,
            });
        }

        let is_member = finished.member_epoch > 0;
        if !is_member && self.passes_loss_unaware(commit, &entry.losses) {
            return Err(GroupError::Truncated);
        }
        Ok(finished)
    }

    /// Returns whether a commit is its reader's first beyond a recent loss, and comes from a consumer
    /// that has not looked up its committed offset since.
    fn passes_loss_unaware(&self, commit: &CommitOffset, losses: &Losses) -> bool {
        let CommitOffset {
            reader,
            consumer,
            topic,
            partition,
            offset,
            ..
        } = commit;
        let newly_finished = self.positions.get(reader, *topic, *partition) + 1..=*offset;

        let mut recent = losses.since(self.losses.versions.settled);
        recent.any(|loss| newly_finished.contains(&loss.end.cast_signed()))
            && !self.losses.has_resumed(*topic, reader, consumer.as_ref())
    }
}
