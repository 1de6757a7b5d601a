//! Checks the invariants R1 to R6 and T1, which cover committed records, leadership, reads and
//! deletion.

use super::{Checked, ensure};
use crate::sim::clients::ticket_of;
use crate::sim::disk::{Disk, Log};
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, StorageId, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::{ReplicaView, ReplicaWrite, Role};
use pubsub_core::record::Batch;
use std::collections::{BTreeMap, BTreeSet};

/// The checker's state for one partition.
#[derive(Debug, Default)]
struct Known {
    /// The committed batches, taken from the first leader that committed them.
    committed: Vec<Batch>,
    /// The broker and process that led each epoch.
    leaders: BTreeMap<LeaderEpoch, (BrokerId, u64)>,
    /// The highest log start offset that any leader has reported. Records below it may be deleted.
    start: Offset,
    /// How many of this partition's replicas may have lost their records because a broker lost its
    /// volume.
    losses: u32,
    /// Whether this partition is permanently exempt from the checks, for example because it lost
    /// `min_isr` replicas. Its committed records may then be missing.
    excused: bool,
}

impl Known {
    fn end(&self) -> Offset {
        self.committed.last().map_or(0, Batch::end_offset)
    }

    fn range(&self, from: Offset, end: Offset) -> &[Batch] {
        let first = self
            .committed
            .partition_point(|batch| batch.end_offset() <= from);
        let last = self
            .committed
            .partition_point(|batch| batch.base_offset() < end);
        &self.committed[first.min(last)..last]
    }
}

/// The state of one replica as last reported by one process.
#[derive(Clone, Copy, Debug)]
struct Shown {
    process: u64,
    role: Role,
    epoch: LeaderEpoch,
    high_watermark: Offset,
    log_end: Offset,
    /// The offset up to which the replica's log was compared with the committed records.
    verified: Offset,
}

/// The history of all partitions.
#[derive(Debug, Default)]
pub struct LogChecks {
    partitions: BTreeMap<TopicPartition, Known>,
    shown: BTreeMap<(BrokerId, TopicPartition), Shown>,
    durable: BTreeMap<(BrokerId, StorageId, TopicPartition), Offset>,
    dead: BTreeSet<TopicPartition>,
}

/// Newly committed batches of a partition, to be checked against the responses to publishers.
pub struct Extended {
    pub partition: TopicPartition,
    pub batches: Vec<Batch>,
}

impl LogChecks {
    /// Returns the committed batches of a partition in `[from, end)`.
    pub fn committed(&self, partition: TopicPartition, from: Offset, end: Offset) -> &[Batch] {
        self.partitions
            .get(&partition)
            .map_or(&[], |known| known.range(from, end))
    }

    /// Returns the ticket (the simulator's id of a publish) of the record that is committed at
    /// `offset`.
    pub fn publish_at(&self, partition: TopicPartition, offset: Offset) -> Option<u64> {
        let batch = self
            .committed(partition, offset, offset + 1)
            .first()
            .filter(|batch| batch.is_plain())?;
        batch
            .records()
            .find(|record| record.offset == offset)
            .and_then(|record| ticket_of(record.value))
    }

    /// Returns the offset below which records of a partition may be deleted.
    pub fn start(&self, partition: TopicPartition) -> Offset {
        self.partitions
            .get(&partition)
            .map_or(0, |known| known.start)
    }

    /// Returns the end of the committed records of a partition.
    pub fn committed_end(&self, partition: TopicPartition) -> Offset {
        self.partitions.get(&partition).map_or(0, Known::end)
    }

    /// Returns the number of committed batches of all partitions.
    pub fn committed_batches(&self) -> u64 {
        let count: usize = self
            .partitions
            .values()
            .map(|known| known.committed.len())
            .sum();
        u64::try_from(count).expect("a count fits 64 bits")
    }

    /// Returns whether a partition is exempt from the checks. A partition is exempt if its topic
    /// was deleted, or if it has lost more replicas than its `min_isr` tolerates.
    pub fn is_excused(&self, partition: TopicPartition, min_isr: u32) -> bool {
        self.dead.contains(&partition)
            || self
                .partitions
                .get(&partition)
                .is_some_and(|known| known.excused || known.losses >= min_isr.max(1))
    }

    /// Permanently exempts a partition from the checks. Call this when a replica reports its state
    /// while `is_excused` is true. The checker skips that report, so it cannot resume checking
    /// later, even if `min_isr` is raised.
    pub fn excuse(&mut self, partition: TopicPartition) {
        self.partitions.entry(partition).or_default().excused = true;
    }

    /// Records that a partition's topic was deleted, so no guarantees apply to it any more.
    pub fn buried(&mut self, partition: TopicPartition) {
        self.dead.insert(partition);
    }

    /// Records the loss of a broker's volume, including every replica that was stored on it or
    /// assigned to it.
    pub fn volume_lost(&mut self, broker: BrokerId, disk: &Disk, image: Option<&Image>) {
        let mut lost: BTreeSet<_> = disk
            .written
            .keys()
            .chain(disk.durable.keys())
            .copied()
            .collect();
        let placed = image
            .into_iter()
            .flat_map(partitions)
            .filter(|(_, _, entry)| entry.replicas.contains(&broker));
        lost.extend(placed.map(|(partition, _, _)| partition));
        let floors: BTreeMap<_, _> = image
            .into_iter()
            .flat_map(partitions)
            .map(|(partition, floor, _)| (partition, floor))
            .collect();
        for partition in lost {
            let known = self.partitions.entry(partition).or_default();
            known.losses += 1;
            // Once `min_isr` replicas are lost, exempt the partition from the checks permanently.
            // Otherwise a later increase of `min_isr` would re-enable the checks, although records
            // may already be lost.
            known.excused |= floors
                .get(&partition)
                .is_some_and(|floor| known.losses >= *floor);
        }
        self.process_gone(broker);
    }

    /// Records that a volume was rolled back to an older state, so its contents must be checked
    /// again.
    pub fn rolled_back(&mut self, broker: BrokerId, storage: StorageId) {
        self.durable
            .retain(|(id, volume, _), _| (*id, *volume) != (broker, storage));
    }

    /// Records that a broker's process exited. Discards the replica states that the process
    /// reported, so that the broker's next process is not checked against them.
    pub fn process_gone(&mut self, broker: BrokerId) {
        self.shown.retain(|(id, _), _| *id != broker);
    }

    /// Checks that a write to a replica removes only data that may be removed. Call this before the
    /// write is applied. `tombstoned` is whether the topic has been deleted.
    ///
    /// # Errors
    /// Fails if:
    /// - the write deletes the log of a topic that still exists (T1),
    /// - the high watermark is not between the log start and the log end (T1), or
    /// - the write truncates the log below the replica's high watermark (R5).
    pub fn written(
        &mut self,
        broker: BrokerId,
        storage: StorageId,
        write: &ReplicaWrite,
        tombstoned: bool,
    ) -> Checked {
        let key = (broker, storage, write.partition);
        if write.delete {
            self.durable.remove(&key);
            return ensure(tombstoned, Invariant::T1, || {
                format!("broker {broker} deleted {} for nothing", write.partition)
            });
        }
        if write.reset_to == Some(0) && write.log_end == 0 {
            // The write empties the log because the replica was moved to another broker, so discard
            // the replica's last reported state. If the ISR still depends on the deleted records,
            // the check of R1 detects that.
            self.shown.remove(&(broker, write.partition));
        }
        if write.reset_to.is_some() {
            self.durable.remove(&key);
        }
        ensure(
            write.log_start <= write.high_watermark && write.high_watermark <= write.log_end,
            Invariant::T1,
            || format!("broker {broker} wrote {write:?}: start <= watermark <= end does not hold"),
        )?;
        let Some(to) = write.truncate_to else {
            return Ok(());
        };
        if let Some(verified) = self.durable.get_mut(&key) {
            *verified = to.min(*verified);
        }
        let Some(shown) = self.shown.get_mut(&(broker, write.partition)) else {
            return Ok(());
        };
        shown.verified = to.min(shown.verified);
        ensure(to >= shown.high_watermark, Invariant::R5, || {
            format!(
                "broker {broker} truncates {} to {to}, below its {}",
                write.partition, shown.high_watermark
            )
        })
    }

    /// Checks the state that a broker's process reports for a replica, and records the batches that
    /// a leader commits. Returns the newly committed batches.
    ///
    /// # Errors
    /// Fails if:
    /// - a leader lacks committed records (R1),
    /// - the log differs from the committed records below its high watermark (R2),
    /// - the high watermark or a leader's log end decreases within a leader epoch (R3),
    /// - two processes lead in the same leader epoch (R4), or
    /// - a follower's high watermark is above the end of the committed records (R6).
    pub fn shows(
        &mut self,
        broker: BrokerId,
        process: u64,
        partition: TopicPartition,
        view: &ReplicaView,
        log: &Log,
    ) -> Result<Option<Extended>, super::Broken> {
        let known = self.partitions.entry(partition).or_default();
        let before = self
            .shown
            .get(&(broker, partition))
            .filter(|shown| shown.process == process)
            .copied();
        let says = || format!("broker {broker} on {partition}: {view:?} after {before:?}");
        if let Some(before) = before.filter(|before| before.epoch == view.leader_epoch) {
            ensure(
                view.high_watermark >= before.high_watermark,
                Invariant::R3,
                says,
            )?;
            let led = before.role == Role::Leader && view.role == Role::Leader;
            ensure(!led || view.log_end >= before.log_end, Invariant::R3, says)?;
        }
        let mut verified = before.map_or(0, |before| before.verified);
        if view.role == Role::Leader {
            known.start = known.start.max(view.log_start);
            let first = *known
                .leaders
                .entry(view.leader_epoch)
                .or_insert((broker, process));
            ensure(first == (broker, process), Invariant::R4, || {
                format!("{}; led by broker {} before", says(), first.0)
            })?;
            let newest = known
                .leaders
                .last_key_value()
                .is_some_and(|(epoch, _)| *epoch == view.leader_epoch);
            if newest
                && before.is_none_or(|before| {
                    before.role != Role::Leader || before.epoch != view.leader_epoch
                })
            {
                matches(known, log, verified, known.end()).map_err(|why| {
                    (
                        Invariant::R1,
                        format!(
                            "the new leader {broker} of {partition} lacks committed records: {why}"
                        ),
                    )
                })?;
            }
        }
        let end = known.end();
        let reached = view.high_watermark.min(end);
        matches(known, log, verified, reached)
            .map_err(|why| (Invariant::R2, format!("{}: {why}", says())))?;
        verified = verified.max(reached);
        let mut extended = None;
        if view.high_watermark > end {
            ensure(view.role == Role::Leader, Invariant::R6, || {
                format!("{}; committed end {end}", says())
            })?;
            let batches = log.range(end, view.high_watermark).to_vec();
            let complete = batches.last().map(Batch::end_offset) == Some(view.high_watermark)
                && batches.first().map(Batch::base_offset) == Some(end);
            ensure(complete, Invariant::R1, || {
                format!("{}: commits what it has not written", says())
            })?;
            known.committed.extend(batches.iter().cloned());
            verified = view.high_watermark;
            extended = Some(Extended { partition, batches });
        }
        let now = Shown {
            process,
            role: view.role,
            epoch: view.leader_epoch,
            high_watermark: view.high_watermark,
            log_end: view.log_end,
            verified,
        };
        self.shown.insert((broker, partition), now);
        Ok(extended)
    }

    /// Discards the last reported state of a replica. Call this when the broker's process no longer
    /// reports the replica.
    pub fn hidden(&mut self, broker: BrokerId, partition: TopicPartition) {
        self.shown.remove(&(broker, partition));
    }

    /// Checks that an in-sync replica holds every committed record on its disk.
    ///
    /// # Errors
    /// Fails if a committed record is missing from the disk, or differs there (R1).
    pub fn in_sync(
        &mut self,
        broker: BrokerId,
        storage: StorageId,
        partition: TopicPartition,
        disk: &Disk,
    ) -> Checked {
        let Some(known) = self.partitions.get(&partition) else {
            return Ok(());
        };
        let verified = self
            .durable
            .entry((broker, storage, partition))
            .or_default();
        let end = known.end();
        if *verified >= end {
            return Ok(());
        }
        let empty = Log::default();
        let log = disk.durable.get(&partition).unwrap_or(&empty);
        matches(known, log, *verified, end).map_err(|why| {
            (
                Invariant::R1,
                format!(
                    "broker {broker} is in sync on {partition} without its committed records: {why}"
                ),
            )
        })?;
        *verified = end;
        Ok(())
    }

    /// Returns the broker and the process that led the partition in its newest leader epoch.
    pub fn newest_leader(&self, partition: TopicPartition) -> Option<(BrokerId, u64)> {
        self.partitions
            .get(&partition)?
            .leaders
            .last_key_value()
            .map(|(_, leader)| *leader)
    }

    /// Checks that the partition's newest leader has the batches that were just committed. An
    /// earlier leader that is still running may have committed them.
    ///
    /// # Errors
    /// Fails if `log`, which is the newest leader's log, lacks one of the batches (R1).
    pub fn leader_has(&self, partition: TopicPartition, batches: &[Batch], log: &Log) -> Checked {
        let held = batches
            .iter()
            .all(|batch| log.range(batch.base_offset(), batch.end_offset()) == [batch.clone()]);
        ensure(held, Invariant::R1, || {
            format!("records committed on {partition} are not on its newest leader")
        })
    }

    /// Checks the batches that were returned to a reader.
    ///
    /// # Errors
    /// Fails if the batches differ from the committed batches that start at `from` (R6).
    pub fn read(&self, partition: TopicPartition, from: Offset, batches: &[Batch]) -> Checked {
        let Some(last) = batches.last() else {
            return Ok(());
        };
        let committed = self.committed(partition, from, last.end_offset());
        ensure(committed == batches, Invariant::R6, || {
            format!(
                "a reader of {partition} at {from} got {batches:?}, committed are {committed:?}"
            )
        })
    }
}

/// Returns the partitions of an image with their topics' `min_isr`.
pub fn partitions(image: &Image) -> impl Iterator<Item = (TopicPartition, u32, &PartitionEntry)> {
    image.topics.iter().flat_map(|(topic, entry)| {
        entry
            .partitions
            .iter()
            .zip(0_u32..)
            .map(|(partition, index)| {
                (
                    TopicPartition {
                        topic: *topic,
                        partition: index,
                    },
                    partition.floor(&entry.config),
                    partition,
                )
            })
    })
}

/// Compares a log with the committed records in `[from, end)`.
fn matches(known: &Known, log: &Log, from: Offset, end: Offset) -> Result<(), String> {
    let from = from.max(log.log_start);
    if from >= end {
        return Ok(());
    }
    let mut wanted = known.range(from, end);
    let mut found = log.range(from, end);
    // Retention may have deleted the oldest expected batches from the log. Skip those, and compare
    // the remaining batches in full.
    if wanted.len() > found.len() && log.log_start > 0 {
        wanted = &wanted[wanted.len() - found.len()..];
    } else if found.len() > wanted.len() {
        found = &found[..wanted.len()];
    }
    if wanted == found {
        return Ok(());
    }
    let at = wanted
        .iter()
        .zip(found)
        .find(|(wanted, found)| wanted != found);
    Err(format!(
        "in {from}..{end} {} batches are committed, {} are here, first difference {at:?}",
        wanted.len(),
        found.len()
    ))
}
