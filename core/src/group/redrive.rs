//! Redrive: publishes each dead letter to its original topic again, exactly once.
//!
//! A redrive works in steps, each with three parts:
//!
//! 1. The group's coordinator logs an [`Intent`], which lists the batches to publish.
//! 2. A broker appends these batches as an idempotent producer.
//! 3. The coordinator logs that the dead letters are redriven, which closes the intent.
//!
//! A queue has at most one open intent, and any broker that finds an open intent completes it.
//! Therefore neither failures nor concurrent requests can publish a dead letter twice (W3).

mod copies;
mod discard;
mod letter;
mod lost_end;
mod tally;

use crate::ids::{GroupId, Offset, TopicId, TopicName};
use crate::limits::{REDRIVE_BATCH_BYTES, REDRIVE_JOBS_REMEMBERED, REDRIVE_RANGES_MAX};
pub use copies::with_backup_marks;
pub use discard::{Discards, Excluded, Exclusion};
pub use letter::{ADDED_HEADERS, Letter};
use pubsub_api::backup::FailureHashes;
pub use pubsub_api::backup::{Marks, Span};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
pub use tally::{PendingLetters, Tallies, Tally};
use uuid::Uuid;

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
    /// Starts a redrive step by logging an intent, which lists the batches to publish. The intent
    /// covers those dead letters in the plan that have not been redriven yet.
    Begin(Plan),
    /// Finishes the redrive step whose intent has this id. The caller must first ensure that all
    /// batches of the intent are committed.
    Finish(Uuid),
    /// Returns the dead letters that a redrive leaves out unless they are selected. The coordinator
    /// must support `Feature::Discard`.
    ReadExcluded,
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
    /// The response to `Begin`: the intent whose batches the caller must publish. If the intent's
    /// id differs from the plan's id, the intent belongs to an earlier plan. The caller must then
    /// complete that intent, and send its own plan again.
    Open(Intent),
    /// There is nothing to do. In response to `Begin`, this means that all dead letters in the plan
    /// have already been redriven. In response to `Finish`, it means that the intent was already
    /// closed.
    Unneeded,
    /// The response to `Begin` if the number of redriven offset ranges would exceed
    /// [`REDRIVE_RANGES_MAX`], and to `Discard` and `Reinstate` if the discarded ranges would exceed
    /// their limit.
    TooManyRanges,
    /// The response to `Finish` if this request closed the intent.
    Finished,
    /// The response to `ReadExcluded`.
    Excluded(Excluded),
    /// The response to `Discard`.
    Discarded(Discards),
    /// The response to `Reinstate`.
    Reinstated,
}

/// The dead letters that a broker found in one partition of the dead-letter topic and proposes to
/// redrive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A random id that identifies this plan, and the intent that is created from it.
    pub id: Uuid,
    /// The work queue's topic, to which the dead letters are copied.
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
    /// The partition of the queue's topic to which the dead letter is copied.
    pub target: u32,
    /// Whether a Kafka client wrote the record. Records from Kafka clients cannot share a batch
    /// with records from other clients.
    pub is_kafka: bool,
    /// The size of the record that the redrive will publish for this dead letter, in bytes.
    pub bytes: usize,
}

/// One step of a redrive: the batches of dead letters that the coordinator has decided to publish.
/// The batches may not have been published yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The id of the `Plan` from which this intent was created.
    pub id: Uuid,
    /// The work queue's topic, to which the dead letters are copied.
    pub topic: TopicId,
    /// The partition of the dead-letter topic that holds the intent's dead letters.
    pub partition: u32,
    /// The producer id of the batches.
    pub producer: Uuid,
    /// The batches to append. Batches for the same target partition must be appended in this order,
    /// each after the previous one is committed.
    pub batches: Vec<PlannedBatch>,
    spans: Vec<Span>,
    jobs: Vec<u64>,
}

/// One batch of dead letters that a redrive step publishes.
///
/// Each batch has its own producer epoch, and starts with sequence number 0. This prevents a resent
/// batch from being stored twice. The partition either recognizes it as a duplicate or, if a later
/// batch was appended meanwhile, rejects its old epoch. That holds even if some of the batch's dead
/// letters were deleted between the two attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedBatch {
    /// The partition that receives the batch.
    pub target: u32,
    /// The batch's producer epoch.
    pub epoch: u16,
    /// The offsets of the batch's dead letters in the dead-letter topic, in ascending order.
    pub offsets: Vec<Offset>,
}

/// Tracks which dead letters have been redriven or discarded. It changes only through
/// [`Ledger::apply`], so replaying the log restores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    marks: BTreeMap<u32, Marks>,
    /// The hashes of the most recently redriven jobs, oldest first.
    recent: VecDeque<u64>,
    /// The producer id under which dead letters are redriven, and the last producer epoch that was
    /// used with that id.
    producer: Option<(Uuid, u16)>,
    intent: Option<Intent>,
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
    Begin(Intent),
    Finish,
    /// Drops the open intent, because the topic that it publishes to was deleted. The intent's dead
    /// letters can then be redriven again.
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
            Operation::Begin(plan) => match &self.intent {
                Some(intent) => (RedriveReply::Open(intent.clone()), None),
                None => self.begin(&plan),
            },
            Operation::Finish(id) if self.intent.as_ref().is_some_and(|intent| intent.id == id) => {
                (RedriveReply::Finished, Some(Change::Finish))
            }
            Operation::Finish(_) => (RedriveReply::Unneeded, None),
            Operation::ReadExcluded => {
                let excluded = Excluded {
                    discarded: self.discarded.clone().into_iter().collect(),
                    processed: vec![],
                };
                (RedriveReply::Excluded(excluded), None)
            }
            Operation::Discard(letters) => self.discard(letters),
            Operation::Reinstate(partition, offsets) => self.reinstate(partition, &offsets),
        }
    }

    fn begin(&self, plan: &Plan) -> (RedriveReply, Option<Change>) {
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
            return (RedriveReply::Unneeded, None);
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
        if new.is_empty() {
            return (
                RedriveReply::Unneeded,
                Some(Change::Mark(plan.partition, spans)),
            );
        }

        // Each batch needs its own producer epoch. If the current producer id has too few epochs
        // left, switch to a new producer id.
        let has_epochs = |(_, last): &(Uuid, u16)| usize::from(u16::MAX - last) >= new.len();
        let (producer, last_epoch) = self.producer.filter(has_epochs).unwrap_or((plan.id, 0));
        let intent = Intent {
            id: plan.id,
            topic: plan.topic,
            partition: plan.partition,
            producer,
            batches: batches(&new, last_epoch),
            spans,
            jobs: new.iter().map(|one| one.job).collect(),
        };
        (
            RedriveReply::Open(intent.clone()),
            Some(Change::Begin(intent)),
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

    pub(super) fn failures(&self) -> FailureHashes {
        self.recent.iter().copied().collect()
    }

    pub(super) fn marks_of(&self, partition: u32) -> Marks {
        self.marks.get(&partition).cloned().unwrap_or_default()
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
            Change::Begin(intent) => {
                self.producer = intent
                    .batches
                    .last()
                    .map(|batch| (intent.producer, batch.epoch));
                self.intent = Some(intent);
            }
            Change::Finish => {
                let Some(intent) = self.intent.take() else {
                    return;
                };
                self.apply(Change::Mark(intent.partition, intent.spans));
                self.recent.extend(intent.jobs);
                self.recent
                    .drain(..self.recent.len().saturating_sub(REDRIVE_JOBS_REMEMBERED));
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

    pub(super) fn intent(&self) -> Option<&Intent> {
        self.intent.as_ref()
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

/// Packs dead letters into batches, and gives the batches consecutive epochs after `last_epoch`.
/// The dead letters for each target partition keep their order.
fn batches(candidates: &[Candidate], last_epoch: u16) -> Vec<PlannedBatch> {
    let mut all: Vec<PlannedBatch> = Vec::new();
    // For each target partition, the batch that is being filled: its index in `all`, whether it
    // holds records from Kafka clients, and its size in bytes.
    let mut open: BTreeMap<u32, (usize, bool, usize)> = BTreeMap::new();
    for one in candidates {
        match open.get_mut(&one.target) {
            Some((index, is_kafka, bytes))
                if *is_kafka == one.is_kafka && *bytes + one.bytes <= REDRIVE_BATCH_BYTES =>
            {
                all[*index].offsets.push(one.offset);
                *bytes += one.bytes;
            }
            _ => {
                open.insert(one.target, (all.len(), one.is_kafka, one.bytes));
                let epoch = all.last().map_or(last_epoch, |batch| batch.epoch) + 1;
                all.push(PlannedBatch {
                    target: one.target,
                    epoch,
                    offsets: vec![one.offset],
                });
            }
        }
    }
    all
}

#[cfg(test)]
mod tests;
