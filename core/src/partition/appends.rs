//! The leader's append path. The leader collects the publishes that it accepts, merges them into
//! batches, assigns offsets and writes the batches.

use super::leader::{Lag, Waiting};
use super::producers::{Original, Verdict};
use super::receipts::{claim_of, issue};
use super::replica::Replica;
use super::{Acks, Action, AppendError, Appended, Replicas};
use crate::backup::OFFSET_END;
use crate::control::Ticket;
use crate::dedup::KeyHash;
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, GATHER_BYTES_MAX};
use crate::record::{Batch, BatchBuilder, HEADER_BYTES};
use std::collections::BTreeSet;

/// An expected offset that no log reaches. An append with it is never stored, but is acknowledged
/// if it repeats a stored one.
pub const ONLY_IF_DUPLICATE: Offset = OFFSET_END + 1;

/// The appends of one partition that are waiting for the next flush.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) appends: Vec<Append>,
    bytes: usize,
    /// Whether any of these publishes is acknowledged without waiting for followers.
    is_urgent: bool,
}

/// The minimum size of a batch that is compressed, in bytes. Compressing smaller batches saves no
/// space.
const COMPRESSED_FROM_BYTES: usize = 400;
/// The size up to which publishes are merged in a topic with `index_keys`. A history reads a whole
/// batch for each of its records.
const INDEXED_MERGE_BYTES_MAX: usize = 32 << 10;

/// One publisher's records.
#[derive(Debug)]
pub(super) struct Append {
    pub(super) ticket: Ticket,
    pub(super) batch: Batch,
    pub(super) acks: Acks,
    /// If set, the append is rejected unless the log ends at this offset.
    pub(super) expected_offset: Option<Offset>,
    /// Whether the batch comes from a backup, and so keeps its timestamps.
    pub(super) restored: bool,
    /// The generation of the mirror's worker that sent the batch.
    pub(super) generation: Option<u64>,
}

/// What to do with one publisher's records.
enum Decision {
    Place,
    /// The records are a duplicate. Nothing is appended, and the response has their original
    /// offset.
    Duplicate(Original),
    Refuse(AppendError),
}

/// Appends that will be merged into one batch.
///
/// Two kinds of batch are never merged with others. An idempotent producer's batch has sequence
/// numbers that must cover exactly its own records. A compressed batch must be stored unchanged.
#[derive(Default)]
struct Group {
    appends: Vec<Append>,
    records: usize,
    bytes: usize,
    /// Whether the group holds a batch that must not be merged.
    is_closed: bool,
    /// The idempotency keys of the appends in this group. An append that repeats one of these keys
    /// must start a new group, because it can be detected as a duplicate only after the original is
    /// in the log.
    keys: BTreeSet<KeyHash>,
}

impl Group {
    fn accepts(&self, append: &Append, bytes_max: usize) -> bool {
        if self.appends.is_empty() {
            return true;
        }

        let can_merge = append.is_mergeable() && !self.is_closed;
        let fits = self.records + append.records() <= BATCH_RECORDS_MAX
            && self.bytes + append.record_bytes() + HEADER_BYTES <= bytes_max;
        let repeats_key =
            claim_of(&append.batch).is_some_and(|claim| self.keys.contains(&claim.key));
        can_merge && fits && !repeats_key
    }

    fn push(&mut self, append: Append) {
        self.records += append.records();
        self.bytes += append.record_bytes();
        self.is_closed = !append.is_mergeable();
        if let Some(claim) = claim_of(&append.batch) {
            self.keys.insert(claim.key);
        }
        self.appends.push(append);
    }
}

impl Append {
    fn is_mergeable(&self) -> bool {
        self.batch.producer_id().is_nil() && self.batch.is_plain() && !self.restored
    }

    fn records(&self) -> usize {
        usize::try_from(self.batch.count()).unwrap_or(usize::MAX)
    }

    /// Returns the size of the batch without its header.
    fn record_bytes(&self) -> usize {
        self.batch.bytes().len() - HEADER_BYTES
    }
}

impl Replicas {
    /// Holds an append until its partition's next batch is built, or rejects it.
    pub(super) fn gather(&mut self, partition: TopicPartition, append: Append) {
        if let Err(error) = self.admit(partition, append.acks) {
            self.out.rest.push(Action::Acked {
                ticket: append.ticket,
                result: Err(error),
            });
            return;
        }

        // An append whose publisher has to wait for followers anyway may be held back to form a
        // larger batch. Any other append is urgent, and is not held back.
        let leading = self.replicas.get(&partition).and_then(Replica::leading);
        let is_alone = leading.is_none_or(|leading| leading.isr.len() < 2);
        let is_urgent = append.acks != Acks::All || is_alone;
        let bytes = append.batch.bytes().len();
        self.rounds.arrived(bytes, is_urgent);

        let gathered = self.gathered.entry(partition).or_default();
        gathered.bytes += bytes;
        gathered.is_urgent |= is_urgent;
        gathered.appends.push(append);
    }

    /// Checks the conditions for an append that do not depend on the log's contents. If this
    /// returns an error, the records were definitely not stored.
    fn admit(&self, partition: TopicPartition, acks: Acks) -> Result<(), AppendError> {
        let Some(leading) = self.replicas.get(&partition).and_then(Replica::leading) else {
            return Err(AppendError::NotLeader {
                leader: self.leader_by_image(partition),
            });
        };
        // If this leader failed after an append, the next one would report the wrong end (G4).
        if leading.must_report_end {
            return Err(AppendError::NotLeader { leader: None });
        }
        if !self.has_space_for(partition) {
            return Err(AppendError::StorageFull);
        }
        if acks == Acks::All && leading.alive < leading.min_isr {
            return Err(AppendError::NotEnoughReplicas {
                alive: leading.alive,
                min_isr: leading.min_isr,
            });
        }
        Ok(())
    }

    /// Notes that the broker has passed all waiting inputs to the state machine. The publishes
    /// among those inputs may now be appended.
    pub(super) fn flush(&mut self, now_ms: i64) {
        self.wall = now_ms.checked_sub_unsigned(self.now).unwrap_or(now_ms);
        self.rounds.flushed();
    }

    /// Appends the collected publishes of every partition that is not busy with a previous batch
    /// (see `is_busy`). Adds the new batches to the next disk write, and schedules their
    /// replication. Call this whenever a partition may have stopped being busy.
    pub(super) fn place_gathered(&mut self) {
        let idle: Vec<_> = self
            .gathered
            .keys()
            .filter(|partition| !self.is_busy(**partition))
            .copied()
            .collect();

        for partition in idle {
            let Some(gathered) = self.gathered.remove(&partition) else {
                continue;
            };

            let now_ms = self.wall.saturating_add_unsigned(self.now);
            let end_before = self.log_end(partition);
            self.place_all(partition, gathered.appends, now_ms);
            self.touched.insert(partition);

            // The log does not grow if all the appends were duplicates or were rejected.
            if self.log_end(partition) != end_before {
                self.note_appended(partition);
                if !gathered.is_urgent {
                    self.rounds.started(self.now);
                }
            }
        }
    }

    fn log_end(&self, partition: TopicPartition) -> Option<Offset> {
        self.replicas.get(&partition).map(|replica| replica.log.end)
    }

    /// Appends a partition's collected publishes to its log, skipping duplicates and rejected
    /// publishes. The publishes are checked in order, because each check depends on the earlier
    /// ones.
    fn place_all(&mut self, partition: TopicPartition, appends: Vec<Append>, now_ms: i64) {
        let bytes_max = match self.replicas.get(&partition).and_then(Replica::leading) {
            Some(leading) if leading.indexes_keys => INDEXED_MERGE_BYTES_MAX,
            _ => BATCH_BYTES_MAX,
        };

        let mut group = Group::default();
        for append in appends {
            if !group.accepts(&append, bytes_max) {
                let full_group = std::mem::take(&mut group);
                self.place(partition, full_group.appends, now_ms);
            }

            match self.decide(partition, group.records, &append) {
                Decision::Place => group.push(append),
                Decision::Duplicate(original) => {
                    self.acknowledge_duplicate(partition, &append, original)
                }
                Decision::Refuse(error) => self.refuse(partition, append.ticket, error),
            }
        }
        self.place(partition, group.appends, now_ms);
    }

    /// Decides whether an append is accepted, is a duplicate, or is rejected. `grouped` is the
    /// number of records that were accepted before this append but are not in the log yet.
    fn decide(&self, partition: TopicPartition, grouped: usize, append: &Append) -> Decision {
        let Some(log) = self.replicas.get(&partition).map(|replica| &replica.log) else {
            return Decision::Refuse(AppendError::NotLeader { leader: None });
        };

        let predates_topic = |producer_id| {
            let image = self.image.as_ref();
            image.is_some_and(|image| image.was_recreated_since(producer_id, partition.topic))
        };

        // Check for duplicates before checking `expected_offset`. The retry of a stored append must
        // succeed, even though the log has since grown past the offset that it expects.
        match log.check(&append.batch, &predates_topic, self.rules) {
            Verdict::New => {}
            Verdict::Duplicate(original) => return Decision::Duplicate(original),
            Verdict::Refused(error) => return Decision::Refuse(error),
        }
        if let Some(claim) = claim_of(&append.batch) {
            match self.check_claim(partition, claim) {
                Verdict::New => {}
                Verdict::Duplicate(original) => return Decision::Duplicate(original),
                Verdict::Refused(error) => return Decision::Refuse(error),
            }
        }

        // Only now, so that the retry of a stored append succeeds even if the topic is frozen.
        if let Err(error) = self.check_mode(partition, &append.batch, append.generation) {
            return Decision::Refuse(error);
        }

        let log_end = log.end + u64::try_from(grouped).unwrap_or(u64::MAX);
        if append
            .expected_offset
            .is_some_and(|expected| expected != log_end)
        {
            return Decision::Refuse(AppendError::UnexpectedEnd { log_end });
        }

        // Reject an append that would exceed the highest offset that the store supports, because
        // such a write would stop the broker. A log can really reach this limit, because a gap
        // batch (a placeholder for removed records) covers many offsets with few bytes.
        if log_end + u64::from(append.batch.count()) > OFFSET_END {
            return Decision::Refuse(AppendError::StorageFull);
        }
        Decision::Place
    }

    /// Acknowledges a duplicate append once the original records are as durable as the duplicate's
    /// `acks` setting requires.
    fn acknowledge_duplicate(
        &mut self,
        partition: TopicPartition,
        append: &Append,
        original: Original,
    ) {
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };

        let original_epoch = log.epochs.epoch_at(original.base_offset);
        let waiting = Waiting {
            end: original.base_offset + u64::from(append.batch.count()),
            since: self.now,
            ticket: append.ticket,
            appended: Appended {
                base_offset: original.base_offset,
                timestamp_ms: original.timestamp_ms,
                leader_epoch: original_epoch.unwrap_or(log.leader_epoch),
                isr: Vec::new(),
                duplicate: true,
            },
        };

        let immediate = leading.wait(append.acks, waiting);
        self.acknowledge_now(partition, immediate);
    }

    /// Immediately acknowledges publishes that do not have to wait for a disk sync or for
    /// followers.
    fn acknowledge_now(
        &mut self,
        partition: TopicPartition,
        publishes: impl IntoIterator<Item = Waiting>,
    ) {
        let Some(leading) = self.replicas.get(&partition).and_then(Replica::leading) else {
            return;
        };

        for waiting in publishes {
            let appended = Appended {
                isr: leading.isr.clone(),
                ..waiting.appended
            };
            self.out.rest.push(Action::Acked {
                ticket: waiting.ticket,
                result: Ok(appended),
            });
        }
    }

    /// Returns whether a partition's new publishes should be held back instead of being appended
    /// now.
    ///
    /// Holding publishes back merges them into one larger batch, which needs only one commit on
    /// each replica. If commits overlap, publishes are held only while the link to an in-sync
    /// follower is full. Otherwise they are held until all in-sync replicas have synced the
    /// previous batch.
    fn is_busy(&self, partition: TopicPartition) -> bool {
        let Some(replica) = self.replicas.get(&partition) else {
            return false;
        };
        let Some(leading) = replica.leading() else {
            return false;
        };
        let Some(gathered) = self.gathered.get(&partition) else {
            return false;
        };
        if gathered.is_urgent || gathered.bytes >= GATHER_BYTES_MAX || leading.isr.len() < 2 {
            return false;
        }

        let mut links = leading.isr.iter().filter_map(|id| self.links.get(id));
        if self.rounds.overlaps() {
            return links.any(|link| !link.is_open() && !link.window.is_empty());
        }

        let is_syncing = replica.log.synced_end < replica.log.end;
        is_syncing || links.any(|link| link.window.has_batches(partition))
    }

    /// Merges the appends in `group` into one batch, and appends that batch to the log. Queues each
    /// append to be acknowledged.
    fn place(&mut self, partition: TopicPartition, group: Vec<Append>, now_ms: i64) {
        if group.is_empty() {
            return;
        }
        let write_id = self.writes.id();
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };

        // Build the batch in its final form, including compression. Followers store these bytes
        // unchanged, so that all replicas hold identical records (R2).
        let mut base_offset = log.end;
        let leader_epoch = log.leader_epoch;
        let mut batch = merged(&group, base_offset, leader_epoch, now_ms);
        if let Some(compression) = leading.compression
            && batch.bytes().len() >= COMPRESSED_FROM_BYTES
            && let Some(compressed) = batch.compressed(compression)
        {
            batch = compressed;
        }

        // The receipts of idempotency keys are stored in the same commit as their records.
        let write = self.writes.stage(partition, log);
        debug_assert_eq!(
            batch.leader_epoch(),
            leader_epoch,
            "R2: a leader appends only batches of its own epoch"
        );
        log.append(write_id, write, &batch);
        for receipts in issue(&batch, group.iter().map(|append| &append.batch)) {
            let stored = self.receipts.enter(self.now, partition, receipts);
            write.receipts.push(stored);
        }

        // Newly published bytes do not count against the throttle for followers that are catching
        // up. Add them to each throttled follower's allowance, so that it can copy them without
        // delay.
        self.published_at = Some(self.now);
        for id in leading.followers.keys() {
            if leading.is_throttled(*id) {
                let link = self.links.entry(*id).or_default();
                link.note_published(batch.bytes().len());
            }
        }

        // Keep the batch in the partition's in-memory buffer (its tail), from which it is sent to
        // the followers. Batches that do not fit are read from disk instead.
        if !leading.followers.is_empty() {
            let other_tails_bytes = self.tail_bytes - leading.tail.bytes();
            leading.tail.push(batch);
            leading.tail.evict(log.high_watermark, other_tails_bytes);
            self.tail_bytes = other_tails_bytes + leading.tail.bytes();
        }

        let mut immediate = Vec::new();
        for append in group {
            let end = base_offset + u64::from(append.batch.count());
            let waiting = Waiting {
                end,
                since: self.now,
                ticket: append.ticket,
                appended: Appended {
                    base_offset,
                    timestamp_ms: now_ms,
                    leader_epoch,
                    // The ISR is filled in when the publish is acknowledged.
                    isr: Vec::new(),
                    duplicate: false,
                },
            };
            immediate.extend(leading.wait(append.acks, waiting));
            base_offset = end;
        }
        debug_assert_eq!(
            base_offset, log.end,
            "the publishes of a batch cover exactly its offsets"
        );
        self.acknowledge_now(partition, immediate);
    }

    /// Called after an append. Starts a lag timer for each in-sync follower that has none running,
    /// and schedules replication to the followers. A follower's timer runs until the follower
    /// catches up.
    fn note_appended(&mut self, partition: TopicPartition) {
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };

        for (id, progress) in &mut leading.followers {
            if progress.lag.is_none() && leading.isr.contains(id) {
                progress.lag = Some(Lag::running_since(self.steady));
                self.behind.insert((partition, *id));
            }
        }

        self.arm_lag();
        self.wake_followers(partition);
    }
}

/// Merges the appends in `group` into one batch, and sets the batch's offsets, leader epoch and
/// timestamp.
fn merged(group: &[Append], base_offset: Offset, epoch: LeaderEpoch, now_ms: i64) -> Batch {
    if let [single] = group {
        if single.restored {
            // A mirror's records age as in the source. Its gaps have no time there.
            let keeps_age = single.generation.is_some() && !single.batch.is_gap();
            let appended_ms = if keeps_age {
                single.batch.max_timestamp_ms().clamp(0, i64::MAX / 2)
            } else {
                now_ms
            };
            return single.batch.restored(epoch, appended_ms);
        }
        return single.batch.placed(base_offset, epoch, now_ms);
    }

    debug_assert!(
        group.iter().all(Append::is_mergeable),
        "P1: only plain batches without a producer are merged"
    );
    let mut builder = BatchBuilder::new();
    for append in group {
        builder.append(&append.batch);
    }
    builder
        .build(base_offset, epoch, now_ms)
        .expect("a group is made within the limits of a batch")
}
