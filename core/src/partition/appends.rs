//! The leader's append path: publishes are either rejected, or gathered, assigned offsets and
//! written in groups.

use super::leader::{Lag, Waiting};
use super::producers::Verdict;
use super::receipts::{claim_of, issue};
use super::replica::Replica;
use super::{Acks, Action, AppendError, Appended, Replicas};
use crate::backup::OFFSET_END;
use crate::control::Ticket;
use crate::dedup::KeyHash;
use crate::ids::{LeaderEpoch, Offset, TopicPartition};
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, GATHER_BYTES_MAX, TAILS_BYTES_MAX};
use crate::record::{Batch, BatchBuilder, HEADER_BYTES};
use std::collections::BTreeSet;

/// The appends of one partition that are waiting for the next flush.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) appends: Vec<Append>,
    bytes: usize,
    /// Whether any of these publishes is acknowledged without waiting for followers.
    hasty: bool,
}

/// The minimum size of a batch that is compressed. Smaller batches gain nothing.
const COMPRESSED_FROM_BYTES: usize = 400;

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
}

/// What to do with one publisher's records.
enum Decision {
    Place,
    /// The records are a duplicate. Nothing is appended, and the response has their original
    /// offset.
    Held {
        base_offset: Offset,
        timestamp_ms: i64,
    },
    Refuse(AppendError),
}

/// Appends that are merged into one batch. An idempotent producer's batch is never merged, because
/// its sequence numbers cover exactly its own records. Compressed batches are not merged either,
/// because they are stored unchanged.
#[derive(Default)]
struct Group {
    appends: Vec<Append>,
    records: usize,
    bytes: usize,
    closed: bool,
    /// The idempotency keys in the group. A repeated key starts a new group, because a duplicate
    /// can be detected only once the original is in the log.
    keys: BTreeSet<KeyHash>,
}

impl Group {
    fn takes(&self, append: &Append) -> bool {
        let plain = !stays_alone(append) && !self.closed;
        let fits = self.records + count(append) <= BATCH_RECORDS_MAX
            && self.bytes + frames(append) + HEADER_BYTES <= BATCH_BYTES_MAX;
        let repeats = claim_of(&append.batch).is_some_and(|claim| self.keys.contains(&claim.key));
        self.appends.is_empty() || (plain && fits && !repeats)
    }

    fn push(&mut self, append: Append) {
        self.records += count(&append);
        self.bytes += frames(&append);
        self.closed = stays_alone(&append);
        self.keys
            .extend(claim_of(&append.batch).map(|claim| claim.key));
        self.appends.push(append);
    }
}

fn stays_alone(append: &Append) -> bool {
    !append.batch.producer_id().is_nil() || !append.batch.is_plain() || append.restored
}

fn count(append: &Append) -> usize {
    usize::try_from(append.batch.count()).unwrap_or(usize::MAX)
}

fn frames(append: &Append) -> usize {
    append.batch.bytes().len() - HEADER_BYTES
}

impl Replicas {
    pub(super) fn gather(&mut self, partition: TopicPartition, append: Append) {
        if let Err(error) = self.admit(partition, append.acks) {
            self.out.rest.push(Action::Acked {
                ticket: append.ticket,
                result: Err(error),
            });
            return;
        }
        let leading = self.replicas.get(&partition).and_then(Replica::leading);
        let is_urgent =
            append.acks != Acks::All || leading.is_none_or(|leading| leading.isr.len() < 2);
        self.rounds.arrived(append.batch.bytes().len(), is_urgent);
        let gathered = self.gathered.entry(partition).or_default();
        gathered.bytes += append.batch.bytes().len();
        gathered.hasty |= is_urgent;
        gathered.appends.push(append);
    }

    /// Rejects an append for reasons that do not depend on the log's contents. All these errors are
    /// definite.
    fn admit(&self, partition: TopicPartition, acks: Acks) -> Result<(), AppendError> {
        let Some(leading) = self.replicas.get(&partition).and_then(Replica::leading) else {
            return Err(AppendError::NotLeader {
                leader: self.leader_by_image(partition),
            });
        };
        if !self.has_space_for(partition) {
            return Err(AppendError::StorageFull);
        }
        let (alive, min_isr) = (leading.alive, leading.min_isr);
        if acks == Acks::All && alive < min_isr {
            return Err(AppendError::NotEnoughReplicas { alive, min_isr });
        }
        Ok(())
    }

    /// Records that the inbox is drained, so that the gathered records may be appended.
    pub(super) fn flush(&mut self, now_ms: i64) {
        self.wall = now_ms.checked_sub_unsigned(self.now).unwrap_or(now_ms);
        self.rounds.flushed();
    }

    /// Appends the gathered records of all partitions that are not busy, stages one write for them,
    /// and wakes the links to the followers. Must be called after anything that can end a
    /// partition's busy state.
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
            let log_end = |machine: &Self| {
                machine
                    .replicas
                    .get(&partition)
                    .map(|replica| replica.log.end)
            };
            let before = log_end(self);
            self.place_all(partition, gathered.appends, now_ms);
            self.touched.insert(partition);
            if log_end(self) != before {
                self.note_appended(partition);
                if !gathered.hasty {
                    self.rounds.started(self.now);
                }
            }
        }
    }

    /// Decides on each append in order, because each decision depends on the appends before it.
    fn place_all(&mut self, partition: TopicPartition, appends: Vec<Append>, now_ms: i64) {
        let mut group = Group::default();
        for append in appends {
            if !group.takes(&append) {
                self.place(partition, std::mem::take(&mut group).appends, now_ms);
            }
            match self.decide(partition, group.records, &append) {
                Decision::Place => group.push(append),
                Decision::Held {
                    base_offset,
                    timestamp_ms,
                } => {
                    self.repeat(partition, &append, base_offset, timestamp_ms);
                }
                Decision::Refuse(error) => self.refuse(partition, append.ticket, error),
            }
        }
        self.place(partition, group.appends, now_ms);
    }

    /// Decides on one append. `grouped` is the number of records that precede it but are not in the
    /// log yet.
    fn decide(&self, partition: TopicPartition, grouped: usize, append: &Append) -> Decision {
        let Some(log) = self.replicas.get(&partition).map(|replica| &replica.log) else {
            return Decision::Refuse(AppendError::NotLeader { leader: None });
        };
        match log.judge(&append.batch, self.rules) {
            Verdict::Held {
                base_offset,
                timestamp_ms,
            } => {
                return Decision::Held {
                    base_offset,
                    timestamp_ms,
                };
            }
            Verdict::Refused(error) => return Decision::Refuse(error),
            Verdict::New => {}
        }
        match claim_of(&append.batch).map(|claim| self.judge_claim(partition, claim)) {
            Some(Ok(Some((base_offset, timestamp_ms)))) => {
                return Decision::Held {
                    base_offset,
                    timestamp_ms,
                };
            }
            Some(Err(error)) => return Decision::Refuse(error),
            Some(Ok(None)) | None => {}
        }
        let log_end = log.end + u64::try_from(grouped).unwrap_or(u64::MAX);
        match append.expected_offset {
            Some(expected) if expected != log_end => {
                Decision::Refuse(AppendError::UnexpectedEnd { log_end })
            }
            // A gap batch covers many offsets with few bytes, so a log can actually reach the
            // offset limit. Reject the append, because a write beyond the offsets that the store
            // supports would stop the broker.
            _ if log_end + u64::from(append.batch.count()) > OFFSET_END => {
                Decision::Refuse(AppendError::StorageFull)
            }
            Some(_) | None => Decision::Place,
        }
    }

    /// Acknowledges a duplicate once the original records are as durable as its `acks` setting
    /// requires.
    fn repeat(
        &mut self,
        partition: TopicPartition,
        append: &Append,
        base_offset: Offset,
        timestamp_ms: i64,
    ) {
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let leader_epoch = log.epochs.epoch_at(base_offset).unwrap_or(log.leader_epoch);
        let appended = Appended {
            base_offset,
            timestamp_ms,
            leader_epoch,
            isr: Vec::new(),
            duplicate: true,
        };
        let end = base_offset + u64::from(append.batch.count());
        let done = leading.wait(
            append.acks,
            Waiting {
                end,
                ticket: append.ticket,
                appended,
            },
        );
        self.answer_now(partition, done);
    }

    fn answer_now(&mut self, partition: TopicPartition, done: impl IntoIterator<Item = Waiting>) {
        let Some(leading) = self.replicas.get(&partition).and_then(Replica::leading) else {
            return;
        };
        for waiting in done {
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

    /// Returns whether the gathered records should wait for more records before they are appended.
    /// They wait while the previous batch is unsynced or an in-sync follower has not acknowledged
    /// it, because the next batch could not be sent yet anyway. Waiting merges several batches into
    /// one larger batch, which needs only one commit on each replica.
    fn is_busy(&self, partition: TopicPartition) -> bool {
        let led = self
            .replicas
            .get(&partition)
            .and_then(|mine| mine.leading().map(|leading| (mine, leading)));
        let (Some((replica, leading)), Some(gathered)) = (led, self.gathered.get(&partition))
        else {
            return false;
        };
        if gathered.hasty || gathered.bytes >= GATHER_BYTES_MAX || leading.isr.len() < 2 {
            return false;
        }
        let under_way = |id| {
            self.links
                .get(id)
                .is_some_and(|link| link.carries(partition))
        };
        replica.log.synced_end < replica.log.end || leading.isr.iter().any(under_way)
    }

    fn place(&mut self, partition: TopicPartition, group: Vec<Append>, now_ms: i64) {
        if group.is_empty() {
            return;
        }
        let id = self.writes.id();
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        let batch = merged(&group, log.end, log.leader_epoch, now_ms);
        let how = leading
            .compression
            .filter(|_| batch.bytes().len() >= COMPRESSED_FROM_BYTES);
        let batch = how.and_then(|how| batch.compressed(how)).unwrap_or(batch);
        let mut base_offset = log.end;
        let leader_epoch = log.leader_epoch;
        let write = self.writes.stage(partition, log);
        log.append(id, write, &batch);
        for receipts in issue(&batch, group.iter().map(|append| &append.batch)) {
            write
                .receipts
                .push(self.receipts.enter(self.now, partition, receipts));
        }
        self.published_at = Some(self.now);
        for id in leading
            .followers
            .keys()
            .filter(|id| leading.is_throttled(**id))
        {
            self.links
                .entry(*id)
                .or_default()
                .note_published(batch.bytes().len());
        }
        if !leading.followers.is_empty() {
            let before = leading.tail.bytes();
            leading.tail.push(batch);
            if self.tail_bytes - before + leading.tail.bytes() > TAILS_BYTES_MAX {
                leading.tail.clear();
            }
            self.tail_bytes = self.tail_bytes - before + leading.tail.bytes();
        }
        let mut done = Vec::new();
        for append in group {
            let end = base_offset + u64::from(append.batch.count());
            let (timestamp_ms, isr) = (now_ms, Vec::new());
            let appended = Appended {
                base_offset,
                timestamp_ms,
                leader_epoch,
                isr,
                duplicate: false,
            };
            base_offset = end;
            done.extend(leading.wait(
                append.acks,
                Waiting {
                    end,
                    ticket: append.ticket,
                    appended,
                },
            ));
        }
        self.answer_now(partition, done);
    }

    /// Starts the lag timers of the ISR members after an append, and wakes their links. The timers
    /// run until the members catch up.
    fn note_appended(&mut self, partition: TopicPartition) {
        let steady = self.steady;
        let Some((_, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };
        for (id, progress) in &mut leading.followers {
            if progress.lag.is_none() && leading.isr.contains(id) {
                progress.lag = Some(Lag {
                    before: 0,
                    since: Some(steady),
                });
                self.behind.insert((partition, *id));
            }
        }
        self.arm_lag();
        self.wake_followers(partition);
    }
}

fn merged(group: &[Append], base_offset: Offset, epoch: LeaderEpoch, now_ms: i64) -> Batch {
    if let [single] = group {
        if single.restored {
            return single.batch.restored(epoch, now_ms);
        }
        return single.batch.placed(base_offset, epoch, now_ms);
    }
    let mut builder = BatchBuilder::new();
    for append in group {
        builder.append(&append.batch);
    }
    builder
        .build(base_offset, epoch, now_ms)
        .expect("a group is made within the limits of a batch")
}
