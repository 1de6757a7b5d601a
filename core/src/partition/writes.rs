//! Collects the changes from one step of the replicas' state machine into one disk write. Also
//! holds back replication responses until their writes are synced.

use super::log::Log;
use super::{Action, ReplicaWrite, Replicas, RequestId, WriteId};
use crate::ids::TopicPartition;
use crate::peer::messages::ReplicateReply;
use std::collections::{BTreeMap, VecDeque};

/// The disk writes of the `Replicas` state machine. Writes complete in the order in which they were
/// issued.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The number of writes issued so far.
    issued: u64,
    staged: BTreeMap<TopicPartition, ReplicaWrite>,
    /// The writes that are issued but not synced, oldest first.
    outstanding: VecDeque<Outstanding>,
    synced: Option<WriteId>,
    /// For each write, the replication responses that must not be sent until that write is synced.
    responses: BTreeMap<WriteId, Vec<(RequestId, ReplicateReply)>>,
}

#[derive(Debug)]
struct Outstanding {
    id: WriteId,
    partitions: Vec<TopicPartition>,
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

    /// Holds a response until the write is synced.
    pub(super) fn respond_after(&mut self, id: WriteId, request: RequestId, reply: ReplicateReply) {
        self.responses.entry(id).or_default().push((request, reply));
    }

    /// Returns whether a write is synced.
    pub(super) fn is_synced(&self, id: WriteId) -> bool {
        self.synced.is_some_and(|synced| id <= synced)
    }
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
    /// Issues the staged changes as one write.
    pub(super) fn issue_write(&mut self) {
        if self.writes.staged.is_empty() {
            return;
        }

        // If the broker tracks too many idempotent producers, evict those that have been idle
        // longest. Do this first, so that the evictions become part of this write.
        self.expire_producers();
        let id = self.writes.id();
        self.writes.issued += 1;

        let mut staged = std::mem::take(&mut self.writes.staged);
        for (partition, write) in &mut staged {
            let Some(replica) = self.replicas.get_mut(partition).filter(|_| !write.delete) else {
                continue;
            };

            let log = &mut replica.log;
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

        let partitions = staged.keys().copied().collect();
        self.writes
            .outstanding
            .push_back(Outstanding { id, partitions });
        self.out.writes.push(Action::Write {
            id,
            writes: staged.into_values().collect(),
        });
    }

    /// Handles the notification that a write and all earlier writes are synced.
    pub(super) fn handle_written(&mut self, id: WriteId) {
        self.writes.synced = self.writes.synced.max(Some(id));

        // Mark the written partitions as changed. On a leader, the completed sync may allow the
        // high watermark to advance.
        while let Some(write) = self.writes.outstanding.pop_front_if(|write| write.id <= id) {
            for partition in write.partitions {
                let Some(replica) = self.replicas.get_mut(&partition) else {
                    continue;
                };
                replica.log.written(write.id);
                self.changed_views.insert(partition);
                self.touched.insert(partition);
            }
        }

        // Send the replication responses that were waiting for these writes. A follower may
        // acknowledge records to its leader only after they are synced.
        while let Some(oldest) = self.writes.responses.first_entry()
            && *oldest.key() <= id
        {
            let responses = oldest.remove().into_iter();
            let actions = responses.map(|(id, reply)| Action::Answer { id, reply });
            self.out.rest.extend(actions);
        }
    }
}
