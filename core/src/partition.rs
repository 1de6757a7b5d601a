//! Partition replication: the leader and follower rules, with all replicas of one broker combined
//! into one state machine.
//!
//! Leaders push records with requests like Raft's AppendEntries, and use the same path for steady
//! state and catch-up. A request has one *item* for each partition that it covers.
//!
//! The commit point is the high watermark, which is the minimum log end over the *maximal ISR*. The
//! maximal ISR is the ISR that the controller has committed, plus any replicas that the leader has
//! asked to add. The high watermark advances only while the committed ISR has at least `min_isr`
//! members.
//!
//! Sources: KIP-101 and KIP-279 (truncation by leader epoch), KIP-497 and KIP-903 (ISR changes
//! through the controller, bound to registrations), KIP-966 (strict minimum ISR).

mod appends;
mod compare;
mod confirm;
mod discard;
mod epochs;
mod expiry;
mod follower;
mod isr;
mod keep_alive;
mod leader;
mod link;
mod loads;
mod log;
mod modes;
mod outcome;
mod producers;
mod receipts;
mod replica;
mod replies;
mod retention;
mod roles;
mod rounds;
mod step;
pub mod summary;
mod tail;
#[cfg(test)]
mod tests;
mod throttle;
mod timers;
mod transactions;
mod turns;
mod window;
mod writes;

use crate::Mono;
use crate::control::image::Image;
use crate::dedup::StoredReceipts;
use crate::health::assessment::Assessment;
use crate::ids::{At, BrokerEpoch, BrokerId, LeaderEpoch, Offset, RunId, TopicPartition};
use crate::limits::GROUPS_TOPIC;
use crate::record::Batch;
use crate::rules::Rules;
pub use appends::ONLY_IF_DUPLICATE;
pub use epochs::Epochs;
pub use outcome::{AppendError, Appended};
pub use producers::ProducerBatch;
pub use pubsub_api::record::Acks;
pub use receipts::KeyCounts;
use replica::Replica;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
pub use step::{Action, Input};
pub use summary::Verified;
use timers::Timer;
pub use transactions::{OpenTransaction, TransactionBatch, TransactionsView};
pub use writes::Unfinished;

/// The initial backoff before a request to an unresponsive broker is retried, in milliseconds. It
/// doubles up to `BACKOFF_MS_MAX`.
const BACKOFF_MS: u64 = 50;
const BACKOFF_MS_MAX: u64 = 500;
/// The delay in milliseconds before a partition's records are sent again to a follower that could
/// not accept them.
const RETRY_MS: u64 = 100;
/// The interval at which a pending ISR change request is resent, in milliseconds.
const ISR_RESEND_MS: u64 = 500;
/// A follower that has lagged behind the leader for this many milliseconds is removed from the ISR.
const LAG_MS: u64 = 2_000;
const LAG_CHECK_MS: u64 = 500;
/// If more than this many milliseconds pass between two steps, this broker is assumed to have been
/// paused. The time beyond this limit is not counted as follower lag.
const STALL_MS: u64 = 1_000;
/// The interval at which the high watermarks of idle partitions are written to disk, in
/// milliseconds.
const PERSIST_MS: u64 = 1_000;

/// The maximum time between two ticks, in milliseconds.
const IDLE_MS: u64 = 60_000;

/// The configuration for [`Replicas::new`].
#[derive(Clone, Debug)]
pub struct ReplicasConfig {
    /// This broker.
    pub me: BrokerId,
    /// The id of this run of the broker process. If an image lists a different run id for this
    /// broker, the process does not lead or follow any partition under that image.
    pub run_id: RunId,
    /// The factor by which every timeout is multiplied.
    pub timeout_scale: u32,
    /// The safety rules that are enabled. Only tests disable any of them.
    pub rules: Rules,
}

/// One replica as read back from disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredReplica {
    pub partition: TopicPartition,
    /// The highest leader epoch that the replica has adopted.
    pub leader_epoch: LeaderEpoch,
    /// The first offset of the log.
    pub log_start: Offset,
    /// The offset that the next record gets.
    pub log_end: Offset,
    /// The last persisted high watermark. It may be lower than the true one.
    pub high_watermark: Offset,
    /// Start offset of each leader epoch in the log, ascending.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The batches of idempotent producers that are remembered in order to detect retries, in log
    /// order.
    pub producers: Vec<ProducerBatch>,
    /// The transactional batches that the store still tracks (see `ReplicaWrite::resolved`), in log
    /// order.
    pub transactions: Vec<TransactionBatch>,
    /// The stored results of publishes that had an idempotency key, which are used to detect
    /// retries.
    pub receipts: Vec<StoredReceipts>,
    /// How far this log is known to match a leader's log, as last persisted. It is
    /// `Verified::default()` if no value was persisted.
    pub verified: Verified,
}

/// Identifies an [`Action::Write`], and is returned in the [`Input::Written`] that completes the
/// write. It increases by one with each write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// Identifies an [`Input::Request`], and is returned in the [`Action::Answer`] that responds to the
/// request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Identifies an [`Action::Push`], and is returned in the [`Input::Reply`] with its outcome. It
/// increases by one with each request to any broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PushId(pub u64);

/// A change to one replica on disk. It is applied in one transaction, in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaWrite {
    pub partition: TopicPartition,
    /// Delete all data of the replica. Set only after the cluster metadata has marked the topic as
    /// deleted.
    pub delete: bool,
    /// Delete the batches and epoch starts at and above this offset.
    pub truncate_to: Option<Offset>,
    /// Delete the whole log and restart it at this offset, for a follower that fell behind the
    /// leader's log start.
    pub reset_to: Option<Offset>,
    /// The leader epochs that start in the appended batches, with their start offsets.
    pub epoch_starts: Vec<(LeaderEpoch, Offset)>,
    /// The batches to append, starting at the current log end.
    ///
    /// The store must also remember each batch of an idempotent producer ([`ProducerBatch::of`]),
    /// even after retention deletes the batch's records. It forgets such a batch only when the
    /// batch is truncated or listed in `forgotten`.
    pub batches: Vec<Batch>,
    /// The batches of idempotent producers that the store must forget. Each entry is a producer id
    /// and an offset, and covers that producer's batches below the offset.
    pub forgotten: Vec<(uuid::Uuid, Offset)>,
    /// The base offsets of the transactional batches that the store must stop tracking. The store
    /// tracks each transactional batch ([`TransactionBatch::of`]) until it is truncated, deleted or
    /// listed here.
    ///
    /// The high watermark must be stored in the same commit. Otherwise a restart could load an
    /// older high watermark, directly after an untracked transaction marker. The replica would then
    /// mistake that marker for its last readable record.
    pub resolved: Vec<Offset>,
    /// The idempotency key receipts to store. The store keeps a receipt until it is listed in
    /// `removed_receipts`, even if its batch or the whole replica is deleted.
    pub receipts: Vec<StoredReceipts>,
    /// The ids of the idempotency key receipts to delete. They may belong to any replica, not only
    /// to the one that this write changes.
    pub removed_receipts: Vec<u64>,
    /// If set, the new value of [`StoredReplica::verified`], which records how far this log is
    /// known to match a leader's log. The value must be stored in the same commit as the rest of
    /// this write. It is set about once per leader epoch.
    pub verified: Option<Verified>,
    /// The leader epoch after this write.
    pub leader_epoch: LeaderEpoch,
    /// The log start after this write. Whole batches below it are deleted.
    pub log_start: Offset,
    /// The log end after this write.
    pub log_end: Offset,
    /// The high watermark after this write.
    pub high_watermark: Offset,
}

impl ReplicaWrite {
    /// Updates `known` according to this write. `known` lists the batches of idempotent producers
    /// that a store remembers for the partition, in log order.
    pub fn remember(&self, known: &mut Vec<ProducerBatch>) {
        if self.delete || self.reset_to.is_some() {
            known.clear();
        }
        known.retain(|batch| self.truncate_to.is_none_or(|end| batch.base_offset < end));
        known.extend(self.batches.iter().filter_map(ProducerBatch::of));
        for (producer, below) in &self.forgotten {
            known.retain(|batch| batch.producer.id != *producer || batch.base_offset >= *below);
        }
    }

    /// Updates `known` according to this write, like [`Self::remember`]. Here `known` lists the
    /// transactional batches that a store tracks for the partition.
    pub fn remember_transactions(&self, known: &mut Vec<TransactionBatch>) {
        if self.delete || self.reset_to.is_some() {
            known.clear();
        }
        known.retain(|batch| self.truncate_to.is_none_or(|end| batch.base_offset < end));
        known.extend(self.batches.iter().filter_map(TransactionBatch::of));
        known.retain(|batch| {
            batch.end_offset > self.log_start && !self.resolved.contains(&batch.base_offset)
        });
    }
}

/// The current role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Accepts writes.
    Leader,
    /// Replicates the leader's log.
    Follower,
    /// The replica exists on disk, but is not in use. Either the image does not assign the replica
    /// to this broker, or the controller has not registered this broker process yet.
    Offline,
}

/// The state of a replica that is visible to readers and to `/replicas`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaView {
    pub role: Role,
    /// The newest leader epoch that the replica knows.
    pub leader_epoch: LeaderEpoch,
    /// The first offset of the log.
    pub log_start: Offset,
    /// On the leader, the offset below which records are durably deleted on all relevant replicas:
    /// this broker, every live follower, and every replica that could become the next leader.
    #[serde(default)]
    pub low_watermark: Offset,
    /// Records below this offset are committed and may be read.
    pub high_watermark: Offset,
    /// Records below this offset may have been acknowledged to a producer, as far as this replica
    /// knows. At the start of a leader epoch, this offset can exceed the high watermark.
    pub acked_end: Offset,
    /// The offset that the next record gets. The records below this offset may not all be synced to
    /// disk yet.
    pub log_end: Offset,
    /// On the leader, the offset up to which each follower's log is known to match.
    pub followers: BTreeMap<BrokerId, Option<Offset>>,
    /// The state of the partition's transactions. [`ReplicaView::last_stable`] and
    /// [`ReplicaView::visible_end`] use it to compute how far readers of committed records may
    /// read.
    #[serde(skip)]
    pub transactions: TransactionsView,
    /// Whether this log may have records whose tombstones or markers the others have removed. A
    /// reader must not get those records, because it would never learn of their deletion (C1).
    #[serde(skip)]
    pub may_start_over: bool,
}

/// All replicas of one broker.
pub struct Replicas {
    config: ReplicasConfig,
    rules: Rules,
    now: Mono,
    /// A clock that does not advance while this process is paused.
    steady: u64,
    image: Option<Arc<Image>>,
    /// The broker epoch that the controller assigned to this process when it registered. `None`
    /// unless the current image lists this process as registered.
    registered: Option<BrokerEpoch>,
    storage_healthy: bool,
    reserve_available: bool,
    replicas: BTreeMap<TopicPartition, Replica>,
    comparisons: compare::Comparisons,
    health: Assessment,
    expiry: expiry::Expiry,
    receipts: receipts::Table,
    links: BTreeMap<BrokerId, link::Link>,
    keep_alive: keep_alive::KeepAlive,
    /// When this broker last appended newly published records, either as the partition's leader or
    /// as an in-sync follower.
    published_at: Option<Mono>,
    gathered: BTreeMap<TopicPartition, appends::Gathered>,
    rounds: rounds::Rounds,
    /// The wall-clock time at which `now` was 0, in milliseconds since the Unix epoch. Adding `now`
    /// gives the timestamp for new records. Each `Input::Flush` updates this value.
    wall: i64,
    /// The wall-clock time of the last replication request, from which its batches' age follows.
    received_ms: i64,
    writes: writes::Writes,
    timers: timers::Timers,
    lag_at: Option<Mono>,
    persist_at: Option<Mono>,
    /// The followers in the ISR whose lag timer is running, each with its partition. A follower
    /// that lags for too long is removed from the ISR.
    behind: BTreeSet<(TopicPartition, BrokerId)>,
    /// Partitions whose high watermark is ahead of the persisted one.
    moved: BTreeSet<TopicPartition>,
    /// The number of replication requests sent so far to all brokers, used to number them.
    pushed: u64,
    /// The total size in bytes of the recent batches that leaders keep in memory for their
    /// followers (the tails).
    tail_bytes: usize,
    /// The partitions that this broker leads and whose state changed in this step. Their high
    /// watermark, pending acknowledgements and ISR are updated at the end of the step.
    touched: BTreeSet<TopicPartition>,
    /// The brokers whose replication links may have data to send. These links are checked at the
    /// end of this step.
    busy: BTreeSet<BrokerId>,
    /// The replicas whose `ReplicaView` has changed, and must be published to readers at the end of
    /// this step.
    changed_views: BTreeSet<TopicPartition>,
    out: Out,
}

/// The actions of one step. Replication requests (`pushes`) come first, so that the followers sync
/// to disk at the same time as the leader.
#[derive(Debug, Default)]
struct Out {
    pushes: Vec<Action>,
    writes: Vec<Action>,
    rest: Vec<Action>,
}

impl Replicas {
    /// Creates the state machine from the replicas found on disk. All are offline until an image
    /// registers this process.
    pub fn new(now: Mono, config: ReplicasConfig, mut stored: Vec<StoredReplica>) -> Self {
        let mut receipts = receipts::Table::default();
        for replica in &mut stored {
            for row in replica.receipts.drain(..) {
                receipts.load(now, replica.partition, row);
            }
        }

        let mut replicas = stored
            .into_iter()
            .map(|stored| (stored.partition, Replica::new(log::Log::stored(stored))))
            .collect();
        let mut expiry = expiry::Expiry::default();
        expiry.load(&mut replicas);

        Self {
            rules: config.rules,
            config,
            now,
            steady: 0,
            image: None,
            registered: None,
            storage_healthy: true,
            reserve_available: true,
            replicas,
            comparisons: compare::Comparisons::default(),
            health: Assessment::default(),
            expiry,
            receipts,
            links: BTreeMap::new(),
            keep_alive: keep_alive::KeepAlive::default(),
            published_at: None,
            gathered: BTreeMap::new(),
            rounds: rounds::Rounds::default(),
            wall: 0,
            received_ms: 0,
            writes: writes::Writes::default(),
            timers: timers::Timers::default(),
            lag_at: None,
            persist_at: None,
            behind: BTreeSet::new(),
            moved: BTreeSet::new(),
            pushed: 0,
            tail_bytes: 0,
            touched: BTreeSet::new(),
            busy: BTreeSet::new(),
            changed_views: BTreeSet::new(),
            out: Out::default(),
        }
    }

    /// Handles one input and returns the actions to perform, in order.
    pub fn step(&mut self, now: Mono, input: Input) -> Vec<Action> {
        let passed = now.saturating_sub(self.now);
        self.steady += passed.min(self.ms(STALL_MS));
        self.now += passed;
        self.receipts.sweep(self.now);

        match input {
            Input::Image(image) => self.apply_image(image),
            Input::Append {
                ticket,
                partition,
                batch,
                acks,
                expected_offset,
            } => {
                let append = appends::Append {
                    ticket,
                    batch,
                    acks,
                    expected_offset,
                    restored: false,
                    generation: None,
                };
                self.gather(partition, append);
            }
            Input::Restore {
                ticket,
                partition,
                batch,
                generation,
            } => {
                let append = appends::Append {
                    ticket,
                    expected_offset: Some(batch.base_offset()),
                    batch,
                    acks: Acks::All,
                    restored: true,
                    generation,
                };
                self.gather(partition, append);
            }
            Input::Flush { now_ms } => self.flush(now_ms),
            Input::Written { id } => self.handle_written(id),
            Input::Request { id, from, request } => self.receive(id, from, &request),
            Input::Reply { id, from, reply } => self.handle_reply(id, from, reply),
            Input::Loaded {
                to,
                partition,
                from,
                batches,
            } => self.handle_loaded(to, partition, from, batches),
            Input::Trim {
                partition,
                leader_epoch,
                to,
            } => self.trim(partition, leader_epoch, to),
            Input::Compacted { partition, end } => self.forget_aborts(partition, end),
            Input::Confirm {
                ticket,
                partition,
                leader_epoch,
            } => {
                self.confirm(ticket, partition, leader_epoch);
            }
            Input::Storage { healthy } => self.storage_healthy = healthy,
            Input::Reserve { available } => self.reserve_available = available,
            Input::Compare { from, message } => self.receive_compare(from, message),
            Input::Health(health) => self.apply_health(health),
            Input::Tick => self.fire_timers(),
        }

        // Most inputs only mark partitions and links as changed. `finish` does the resulting work,
        // once per step.
        self.finish()
    }

    /// Returns when the next [`Input::Tick`] is due.
    pub fn deadline(&self) -> Mono {
        let timer = self.timers.first();
        let round = self.rounds.deadline(!self.gathered.is_empty());

        let earliest = timer.into_iter().chain(round).min();
        earliest.unwrap_or(self.now + IDLE_MS)
    }

    /// Returns the state of this broker's replica of `partition`, as it is published to readers.
    /// Returns `None` if there is no such replica.
    pub fn view(&self, partition: TopicPartition) -> Option<ReplicaView> {
        self.replicas
            .get(&partition)
            .map(|replica| replica.view(self.rules, self.may_start_over(partition, replica)))
    }

    /// Returns the version of the applied image. Returns `None` until an applied image lists this
    /// broker process as registered.
    pub fn image_at(&self) -> Option<At> {
        self.image
            .as_ref()
            .filter(|_| self.registered.is_some())
            .map(|image| image.at)
    }

    /// Returns the last batch of each producer that a replica tracks.
    pub fn producers(&self, partition: TopicPartition) -> Vec<ProducerBatch> {
        self.replicas
            .get(&partition)
            .map(|replica| replica.log.producers.newest().collect())
            .unwrap_or_default()
    }

    /// Returns whether there is disk space for a partition to grow. The internal topic for groups
    /// may use the reserved disk space. Consumers can therefore still commit offsets and work off
    /// their backlog when the disks are full.
    fn has_space_for(&self, partition: TopicPartition) -> bool {
        if self.storage_healthy {
            return true;
        }

        let topic = || self.image.as_ref()?.topics.get(&partition.topic);
        self.reserve_available && topic().is_some_and(|topic| topic.name.as_str() == GROUPS_TOPIC)
    }

    fn fire_timers(&mut self) {
        while let Some((at, timer)) = self.timers.due(self.now) {
            match timer {
                Timer::KeepAlive => self.keep_alive_due(),
                Timer::Replaced => self.replaced_due(),
                Timer::Retry(id, partition) => self.wake(partition, id),
                Timer::Link(id) => {
                    self.busy.insert(id);
                }
                Timer::Lag => self.lag_due(at),
                Timer::IsrRequest(partition) => self.isr_request_due(at, partition),
                Timer::Compare => self.comparisons_due(),
                Timer::Persist => self.persist_due(at),
            }
        }
    }

    /// Updates the high watermark, the pending acknowledgements and the ISR of each partition that
    /// changed in this step. Returns the number of publishes that were acknowledged after waiting
    /// for followers.
    fn settle_touched(&mut self) -> usize {
        let mut acknowledged = 0;
        while let Some(partition) = self.touched.pop_first() {
            acknowledged += self.settle(partition);
        }
        acknowledged
    }

    /// Completes a step and returns its actions. The work that the step's input caused is done
    /// here, once for each changed partition and once for each link with data to send.
    fn finish(&mut self) -> Vec<Action> {
        // Update the high watermarks first, because new batches may be held back until the earlier
        // batches are committed. After appending, repeat the update for the partitions that
        // received new batches.
        let acknowledged = self.settle_touched();
        if self.rounds.is_open(self.now, acknowledged) {
            self.place_gathered();
        }
        self.settle_touched();

        self.wake_deferred();
        while let Some(id) = self.busy.pop_first() {
            self.send_pending(id);
        }

        self.issue_write();
        self.arm_persist();
        self.take_actions()
    }

    /// Returns the actions of this step, in the order in which the caller must perform them.
    fn take_actions(&mut self) -> Vec<Action> {
        let mut actions = std::mem::take(&mut self.out.pushes);
        actions.append(&mut self.out.writes);

        // Publish the new state of the replicas to readers before sending acknowledgements. A
        // client that receives an acknowledgement can then read its record immediately.
        for partition in std::mem::take(&mut self.changed_views) {
            if let Some(replica) = self.replicas.get_mut(&partition) {
                replica.log.advance_stable();
            }
            let view = self.view(partition);
            actions.push(Action::Visible { partition, view });
        }

        actions.append(&mut self.out.rest);
        actions
    }

    /// Multiplies a timeout in milliseconds by the configured `timeout_scale`.
    fn ms(&self, ms: u64) -> u64 {
        ms * u64::from(self.config.timeout_scale.max(1))
    }
}
