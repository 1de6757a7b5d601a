//! Redrive: makes dead letters jobs of their queue again, each exactly once (W3).
//!
//! Nothing is copied. For each partition of the dead-letter topic, the queue gets a *redriven
//! partition*, whose jobs are the dead letters themselves. No other reader has it (W4). A *ledger*
//! remembers which dead letters have been redriven, also after their jobs are finished.

mod copies;
mod discard;
mod letter;
mod lost_end;
mod tally;

use crate::ids::{GroupId, Offset, TopicId, TopicName};
use crate::limits::{REDRIVE_JOBS_REMEMBERED, REDRIVE_RANGES_MAX};
use crate::loss::Losses;
pub use copies::with_backup_marks;
pub use discard::{Discards, Excluded, Exclusion};
pub use letter::{ADDED_HEADERS, Letter, as_job, queue_of};
use pubsub_api::backup::FailureHashes;
pub use pubsub_api::backup::{Marks, Span};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
pub use tally::{PendingLetters, Tallies, Tally};

/// The number of a queue's first redriven partition. No topic has that many partitions.
const FIRST_REDRIVEN_PARTITION: u32 = 1_000_000;

/// Returns the partition of a queue that has the jobs from this partition of its dead-letter topic.
pub fn redriven_partition(letter_partition: u32) -> u32 {
    FIRST_REDRIVEN_PARTITION.saturating_add(letter_partition)
}

/// Returns the partition of the dead-letter topic if a queue's `partition` is a redriven one.
pub fn letter_partition(partition: u32) -> Option<u32> {
    partition.checked_sub(FIRST_REDRIVEN_PARTITION)
}

/// Identifies a redrive ledger. A ledger tracks which dead letters have been redriven, for one work
/// queue and one dead-letter topic.
///
/// The queue's topic is identified by name, because dead letters refer to it by name and can
/// outlive it. If that topic is deleted and recreated, the same ledger is used.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LedgerId {
    /// The group in which the jobs failed.
    pub group: GroupId,
    /// The queue's topic.
    pub topic: TopicName,
    /// The topic that holds the dead letters.
    pub dead_letter_topic: TopicId,
}

/// A request to read or change a redrive ledger, which tracks the dead letters that have been
/// redriven. All operations are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Returns the offset ranges of the dead letters that have been redriven. The argument has the
    /// log start offset of each partition of the dead-letter topic. Ranges below those offsets are
    /// deleted first.
    Read(Vec<Offset>),
    /// Makes jobs of those dead letters in the plan that have not been redriven yet. Requires
    /// `Feature::Release0_6`.
    Return(Plan),
    /// A step of a redrive by a broker before 0.6.0, which would publish copies. It is refused.
    #[serde(rename = "begin", alias = "finish")]
    Publish(serde_json::Value),
    /// Returns the dead letters that a redrive leaves out unless they are selected. The coordinator
    /// must support `Feature::Discard`.
    ReadExcluded,
    /// Returns the dead letters in a partition that the queue no longer needs. Requires
    /// `Feature::Release0_6`.
    ReadSettled(u32),
    /// Discards dead letters, given by partition and offset. The caller must have checked that they
    /// are the queue's. Requires `Feature::Discard`.
    Discard(Vec<(u32, Offset)>),
    /// Undoes the discarding of these offsets of a partition, so that they can be redriven.
    Reinstate(u32, Vec<Offset>),
}

/// The response to an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RedriveReply {
    /// The response to `Read`: the redriven offset ranges of each partition that has any.
    Marks(Vec<(u32, Marks)>),
    /// The response to `Return`: the offsets of the dead letters that this request made jobs.
    Returned(Vec<Offset>),
    /// The response to `Return` if the queue has unfinished jobs from another dead-letter topic, or
    /// no memory for more.
    Occupied,
    /// The response to `Return` if the number of redriven offset ranges would exceed
    /// [`REDRIVE_RANGES_MAX`], and to `Discard` and `Reinstate` if the discarded ranges would exceed
    /// their limit.
    TooManyRanges,
    /// The response to `ReadExcluded`.
    Excluded(Excluded),
    /// The response to `ReadSettled`.
    Settled(Settled),
    /// The response to `Discard`.
    Discarded(Discards),
    /// The response to `Reinstate`.
    Reinstated,
}

/// A queue's dead letters in one partition that are neither pending nor unfinished jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// These ranges may also span records that are not the queue's.
    pub offsets: Marks,
    /// See [`crate::group::GroupDescription::followed_loss`].
    pub followed_loss: u64,
}

impl Settled {
    /// Returns whether the dead letter at `offset` is settled. Until the coordinator has followed the
    /// partition's `losses`, it may mean an earlier record at that offset (G4).
    pub fn contains(&self, offset: Offset, losses: &Losses) -> bool {
        let has_followed = !losses.is_suspected() && self.followed_loss >= losses.version();
        has_followed && self.offsets.contains(offset)
    }
}

/// The dead letters that a broker found in one partition of the dead-letter topic and proposes to
/// redrive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The work queue's topic.
    pub topic: TopicId,
    /// The partition of the dead-letter topic that holds the plan's dead letters.
    pub partition: u32,
    /// The offset ranges of the dead-letter partition that the plan covers, in ascending order.
    /// `candidates` must list all dead letters in these ranges that this queue has to redrive.
    pub ranges: Vec<(Offset, Offset)>,
    /// The dead letters to redrive, in ascending offset order.
    pub candidates: Vec<Candidate>,
}

/// A dead letter that can be redriven.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The dead letter's offset in the dead-letter topic.
    pub offset: Offset,
    /// A hash that identifies the failed job. If the same dead letter was written twice, both
    /// records have the same hash.
    pub job: u64,
}

/// One step of a redrive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    /// The partition of the dead-letter topic.
    partition: u32,
    spans: Vec<Span>,
    jobs: Vec<u64>,
}

/// Tracks which dead letters have been redriven or discarded. It changes only through
/// [`Ledger::apply`], so replaying the log restores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    marks: BTreeMap<u32, Marks>,
    /// The hashes of the most recently redriven jobs, oldest first.
    recent: VecDeque<u64>,
    /// The step of a [`Change::Begin`]. It counts only if a [`Change::Finish`] follows in the log.
    #[serde(default, skip_serializing)]
    intent: Option<Step>,
    /// The discarded dead letters of each partition. These ranges span no other records. Requires
    /// `Feature::Discard`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    discarded: BTreeMap<u32, Marks>,
}

/// A change to a redrive ledger, as stored in the coordinator's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    Whole(Ledger),
    /// Requires `Feature::Release0_6`.
    Returned(Step),
    /// Releases before 0.6.0 logged a step before they published its copies, and then finished or
    /// abandoned it.
    Begin(Step),
    Finish,
    Abandon,
    Mark(u32, Vec<Span>),
    Trim(Vec<Offset>),
    Discard(Vec<(u32, Marks)>),
    Reinstate(u32, Marks),
}

/// The error that is returned if the number of redriven offset ranges would exceed
/// [`REDRIVE_RANGES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyRanges;

impl Ledger {
    /// Returns the response to an operation, and the resulting change to the ledger, if any. The
    /// caller must apply and commit the change before it sends the response.
    pub(super) fn decide(&self, operation: Operation) -> (RedriveReply, Option<Change>) {
        match operation {
            Operation::Read(log_starts) => {
                let mut marks = self.marks.clone();
                let mut discarded = self.discarded.clone();
                trim(&mut marks, &log_starts);
                trim(&mut discarded, &log_starts);

                let is_changed = marks != self.marks || discarded != self.discarded;
                let change = is_changed.then_some(Change::Trim(log_starts));
                (RedriveReply::Marks(marks.into_iter().collect()), change)
            }
            Operation::Return(plan) => self.redrive(&plan),
            Operation::Publish(_) => (RedriveReply::Returned(vec![]), None),
            Operation::ReadExcluded => {
                let excluded = Excluded {
                    discarded: self.discarded.clone().into_iter().collect(),
                    processed: vec![],
                };
                (RedriveReply::Excluded(excluded), None)
            }
            // Only the coordinator knows which jobs are finished, so it responds to this itself.
            Operation::ReadSettled(_) => (RedriveReply::Settled(Settled::default()), None),
            Operation::Discard(letters) => self.discard(letters),
            Operation::Reinstate(partition, offsets) => self.reinstate(partition, &offsets),
        }
    }

    fn redrive(&self, plan: &Plan) -> (RedriveReply, Option<Change>) {
        // A dead letter may have been discarded since the plan was made.
        let discarded = self.discarded_of(plan.partition);
        let marks = self.marks_of(plan.partition);
        let mut new: Vec<Candidate> = plan
            .candidates
            .iter()
            .copied()
            .filter(|one| !marks.contains(one.offset) && !discarded.contains(one.offset))
            .collect();
        let below = |offset: Offset| new.partition_point(|one| one.offset < offset) as u64;
        let spans: Vec<Span> = plan
            .ranges
            .iter()
            .flat_map(|&(start, end)| discarded.gaps(start..end))
            .map(|(start, end)| (start, end, below(end).saturating_sub(below(start))))
            .collect();

        let after = marks.with(&spans);
        if after == marks {
            return (RedriveReply::Returned(vec![]), None);
        }
        if !self.has_space(&marks, &after) {
            return (RedriveReply::TooManyRanges, None);
        }

        // The same failed job may have been written to the dead-letter topic twice. Skip such
        // duplicates, so that each job is redriven only once.
        let mut jobs: BTreeSet<u64> = new.iter().map(|one| one.job).collect();
        for job in &self.recent {
            jobs.remove(job);
        }
        new.retain(|one| jobs.remove(&one.job));

        let step = Step {
            partition: plan.partition,
            spans,
            jobs: new.iter().map(|one| one.job).collect(),
        };
        let offsets = new.iter().map(|one| one.offset).collect();
        (
            RedriveReply::Returned(offsets),
            Some(Change::Returned(step)),
        )
    }

    /// Returns the change that adds the redriven offset ranges from a backup, or `None` if the
    /// ledger already has all of these ranges.
    pub(super) fn import(
        &self,
        partition: u32,
        saved: &Marks,
    ) -> Result<Option<Change>, TooManyRanges> {
        let marks = self.marks_of(partition);
        let missing = |&(start, end, count): &Span| {
            (start, end, count.saturating_sub(marks.count(start..end)))
        };
        let spans: Vec<Span> = saved.spans().iter().map(missing).collect();
        let after = marks.with(&spans);
        if !self.has_space(&marks, &after) {
            return Err(TooManyRanges);
        }
        Ok((after != marks).then_some(Change::Mark(partition, spans)))
    }

    /// Returns the change that adds the hashes of redriven failures from a backup, or `None` if it
    /// would add none. They count as older than the ledger's own, so an import never displaces one.
    pub(super) fn import_failures(&self, saved: &FailureHashes) -> Option<Change> {
        if saved.is_empty() {
            return None;
        }
        let mut known: BTreeSet<u64> = self.recent.iter().copied().collect();
        let space = REDRIVE_JOBS_REMEMBERED.saturating_sub(self.recent.len());
        let newest_first = saved.as_slice().iter().rev();

        let mut ledger = self.clone();
        for job in newest_first.filter(|job| known.insert(**job)).take(space) {
            ledger.recent.push_front(*job);
        }
        (ledger.recent != self.recent).then_some(Change::Whole(ledger))
    }

    /// Returns this ledger without the marks of some dead letters, if it has any of them.
    pub(super) fn unmarked(&self, partition: u32, letters: &Marks) -> Option<Self> {
        let before = self.marks_of(partition);
        let mut spans = Vec::new();
        for &(start, end, mut count) in before.spans() {
            for (start, end) in letters.gaps(start..end) {
                let share = count.min(end - start);
                spans.push((start, end, share));
                count -= share;
            }
        }
        let mut after = Marks::default().with(&spans);
        if after == before {
            return None;
        }
        // It is better to repeat finished jobs than to lose unfinished ones.
        if !self.has_space(&before, &after) {
            after = before;
            after.cut_at(letters.spans().first()?.0);
        }

        let mut ledger = self.clone();
        ledger.marks.insert(partition, after);
        ledger.marks.retain(|_, marks| !marks.is_empty());
        // The hashes would make a redrive take these letters for duplicates.
        ledger.recent.clear();
        Some(ledger)
    }

    pub(super) fn failures(&self) -> FailureHashes {
        self.recent.iter().copied().collect()
    }

    pub(super) fn marks_of(&self, partition: u32) -> Marks {
        self.marks.get(&partition).cloned().unwrap_or_default()
    }

    pub(super) fn redriven_or_discarded(&self, partition: u32) -> Marks {
        let discarded = self.discarded_of(partition);
        self.marks_of(partition).with(discarded.spans())
    }

    /// Returns whether the ledger stays within its limit on redriven offset ranges if one
    /// partition's ranges change from `before` to `after`.
    fn has_space(&self, before: &Marks, after: &Marks) -> bool {
        let before = before.spans().len();
        let after = after.spans().len();
        let total: usize = self.marks.values().map(|marks| marks.spans().len()).sum();
        after <= before || total + after - before <= REDRIVE_RANGES_MAX
    }

    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::Whole(ledger) => *self = ledger,
            Change::Returned(step) => {
                self.apply(Change::Mark(step.partition, step.spans));
                self.recent.extend(step.jobs);
                self.recent
                    .drain(..self.recent.len().saturating_sub(REDRIVE_JOBS_REMEMBERED));
            }
            Change::Begin(step) => self.intent = Some(step),
            Change::Finish => {
                if let Some(step) = self.intent.take() {
                    self.apply(Change::Returned(step));
                }
            }
            Change::Abandon => self.intent = None,
            Change::Mark(partition, spans) => {
                let marks = self.marks.entry(partition).or_default();
                *marks = marks.with(&spans);
            }
            Change::Trim(log_starts) => {
                trim(&mut self.marks, &log_starts);
                trim(&mut self.discarded, &log_starts);
            }
            Change::Discard(added) => {
                for (partition, added) in added {
                    let discarded = self.discarded.entry(partition).or_default();
                    *discarded = discarded.with(added.spans());
                }
            }
            Change::Reinstate(partition, removed) => {
                let left = self.discarded_of(partition).without(&removed);
                self.discarded.insert(partition, left);
                self.discarded.retain(|_, marks| !marks.is_empty());
            }
        }
    }

    /// Returns the partitions that have redriven or discarded dead letters.
    pub(super) fn partitions(&self) -> BTreeSet<u32> {
        let partitions = self.marks.keys().chain(self.discarded.keys());
        partitions.copied().collect()
    }
}

fn trim(all: &mut BTreeMap<u32, Marks>, log_starts: &[Offset]) {
    all.retain(|partition, marks| {
        marks.drop_below(
            log_starts
                .get(*partition as usize)
                .copied()
                .unwrap_or_default(),
        );
        !marks.is_empty()
    });
}

#[cfg(test)]
mod tests;
