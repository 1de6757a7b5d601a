//! Collects the changes from one step of the replicas' state machine into disk writes. Also
//! holds back replication responses until their writes are synced.

use super::log::Log;
use super::{Action, ReplicaWrite, Replicas, RequestId, WriteId};
use crate::ids::TopicPartition;
use crate::peer::messages::ReplicateReply;
use std::collections::{BTreeMap, BTreeSet};

/// From this many bytes of batches, a partition's change is kept apart from smaller ones, both on a
/// link and on the way to the disk. It may take several syncs, which the others should not wait for.
pub(super) const LARGE_BYTES: usize = 32 << 10;

/// The disk writes of the `Replicas` state machine.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The number of writes issued so far.
    issued: u64,
    staged: BTreeMap<TopicPartition, ReplicaWrite>,
    /// The writes that are issued but not synced, each with its partitions in ascending order.
    outstanding: BTreeMap<WriteId, Vec<TopicPartition>>,
    /// For each partition, the newest outstanding write in which its change is large.
    large: BTreeMap<TopicPartition, WriteId>,
    responses: Vec<Held>,
}

/// A replication response that must not be sent until some writes are synced.
#[derive(Debug)]
struct Held {
    awaited: Vec<(TopicPartition, WriteId)>,
    request: RequestId,
    reply: ReplicateReply,
}

/// What some unfinished writes change. A store may commit a later write before them only if that
/// write changes none of the same things.
#[derive(Debug, Default)]
pub struct Unfinished {
    partitions: BTreeSet<TopicPartition>,
    /// All receipts count as one thing, because a write may delete those of any partition.
    changes_receipts: bool,
}

impl Unfinished {
    pub fn add(&mut self, write: &ReplicaWrite) {
        self.partitions.insert(write.partition);
        self.changes_receipts |= changes_receipts(write);
    }

    /// Returns whether `later` must wait for the unfinished writes.
    pub fn blocks(&self, later: &ReplicaWrite) -> bool {
        self.partitions.contains(&later.partition)
            || (self.changes_receipts && changes_receipts(later))
    }
}

fn changes_receipts(write: &ReplicaWrite) -> bool {
    !write.receipts.is_empty() || !write.removed_receipts.is_empty()
}

impl Writes {
    /// Returns the id of the write that will contain the currently staged changes.
    pub(super) fn id(&self) -> WriteId {
        WriteId(self.issued)
    }

    /// Returns the partition's entry in the next disk write, and creates the entry if needed. The
    /// caller adds its changes to the entry. The log start, log end and high watermark are filled
    /// in when the write is issued.
    pub(super) fn stage(&mut self, partition: TopicPartition, log: &mut Log) -> &mut ReplicaWrite {
        log.touch(self.id());
        self.staged
            .entry(partition)
            .or_insert_with(|| blank(partition))
    }

    /// Stages the deletion of all of a partition's data.
    pub(super) fn stage_delete(&mut self, partition: TopicPartition) {
        let deletion = ReplicaWrite {
            delete: true,
            ..blank(partition)
        };
        self.staged.insert(partition, deletion);
    }

    pub(super) fn staged_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.staged.keys().copied()
    }

    /// Returns whether the next disk write already appends batches to the partition. A truncation
    /// must not be added to such a write, because the store would apply it before appending those
    /// batches.
    pub(super) fn appends(&self, partition: TopicPartition) -> bool {
        self.staged
            .get(&partition)
            .is_some_and(|write| !write.batches.is_empty())
    }

    /// Holds a response until, for each of the partitions in `awaited`, the given write is synced.
    pub(super) fn respond_after(
        &mut self,
        awaited: Vec<(TopicPartition, WriteId)>,
        request: RequestId,
        reply: ReplicateReply,
    ) {
        debug_assert!(!awaited.is_empty(), "a held response waits for a write");
        debug_assert!(
            awaited.iter().all(|(_, write)| *write <= self.id()),
            "a response waits only for staged or issued writes"
        );

        self.responses.push(Held {
            awaited,
            request,
            reply,
        });
    }

    /// Returns whether a partition's change is large, or must follow a large one.
    fn is_slow(&self, write: &ReplicaWrite) -> bool {
        is_large(write) || self.large.contains_key(&write.partition)
    }

    fn issue(&mut self, writes: Vec<ReplicaWrite>) -> Action {
        debug_assert!(
            writes.is_sorted_by(|one, next| one.partition < next.partition),
            "a write lists each partition once, in order"
        );

        let id = self.id();
        self.issued += 1;

        for write in writes.iter().filter(|write| is_large(write)) {
            self.large.insert(write.partition, id);
        }
        let partitions = writes.iter().map(|write| write.partition).collect();
        self.outstanding.insert(id, partitions);
        Action::Write { id, writes }
    }
}

fn is_large(write: &ReplicaWrite) -> bool {
    let sizes = write.batches.iter().map(|batch| batch.bytes().len());
    sizes.sum::<usize>() >= LARGE_BYTES
}

pub(super) fn blank(partition: TopicPartition) -> ReplicaWrite {
    ReplicaWrite {
        partition,
        delete: false,
        truncate_to: None,
        reset_to: None,
        epoch_starts: Vec::new(),
        batches: Vec::new(),
        forgotten: Vec::new(),
        resolved: Vec::new(),
        receipts: Vec::new(),
        removed_receipts: Vec::new(),
        verified: None,
        leader_epoch: crate::ids::LeaderEpoch::default(),
        log_start: 0,
        log_end: 0,
        high_watermark: 0,
    }
}

impl Replicas {
    /// Issues the staged changes, in one write or two.
    pub(super) fn issue_write(&mut self) {
        if self.writes.staged.is_empty() {
            return;
        }

        // If the broker tracks too many idempotent producers, evict those that have been idle
        // longest. Do this first, so that the evictions become part of this write.
        self.expire_producers();

        let mut staged = std::mem::take(&mut self.writes.staged);
        for (partition, write) in &mut staged {
            let Some(replica) = self.replicas.get_mut(partition).filter(|_| !write.delete) else {
                continue;
            };

            let log = &mut replica.log;
            debug_assert!(
                write
                    .batches
                    .last()
                    .is_none_or(|last| last.end_offset() == log.end),
                "a write's last batch ends at the log end"
            );
            write.resolved = log.producers.transactions.take_resolved();
            write.leader_epoch = log.leader_epoch;
            write.log_start = log.start;
            write.log_end = log.end;
            write.high_watermark = log.high_watermark;

            log.high_watermark_written = log.high_watermark;
            self.moved.remove(partition);
        }

        // This write also deletes some receipts (stored entries for idempotency keys). The store
        // must add all new receipts first, and it applies the partitions' entries in order. So put
        // the deletions in the last entry.
        if let Some(last) = staged.values_mut().next_back() {
            last.removed_receipts = std::mem::take(&mut self.receipts.removed);
        }

        // Issue large changes as a write of their own, so that the store can commit the others
        // first. A log that waits for the id of the first write is also satisfied by the second,
        // because it takes part in only one of the two. Receipts must be deleted in the same commit
        // as the change that made them obsolete, so a write that deletes some stays whole.
        let is_whole = staged
            .values()
            .any(|write| !write.removed_receipts.is_empty());
        let (slow, fast): (Vec<_>, Vec<_>) = staged
            .into_values()
            .partition(|write| is_whole || self.writes.is_slow(write));

        for writes in [fast, slow].into_iter().filter(|writes| !writes.is_empty()) {
            self.out.writes.push(self.writes.issue(writes));
        }
    }

    /// Handles the notification that a write is synced.
    pub(super) fn handle_written(&mut self, id: WriteId) {
        let Some(partitions) = self.writes.outstanding.remove(&id) else {
            return;
        };

        // Mark the written partitions as changed. On a leader, the completed sync may allow the
        // high watermark to advance.
        for partition in &partitions {
            if self.writes.large.get(partition) == Some(&id) {
                self.writes.large.remove(partition);
            }
            if let Some(replica) = self.replicas.get_mut(partition) {
                replica.log.written(id);
                self.changed_views.insert(*partition);
                self.touched.insert(*partition);
            }
        }

        // Send the replication responses that were waiting only for this write. A follower may
        // acknowledge records to its leader only after they are synced.
        let is_synced = |(partition, write): &(TopicPartition, WriteId)| {
            *write <= id && partitions.binary_search(partition).is_ok()
        };
        let complete = self.writes.responses.extract_if(.., |held| {
            held.awaited.retain(|awaited| !is_synced(awaited));
            held.awaited.is_empty()
        });
        self.out.rest.extend(complete.map(|held| Action::Answer {
            id: held.request,
            reply: held.reply,
        }));
    }
}
