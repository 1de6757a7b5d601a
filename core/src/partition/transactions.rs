//! A replica's view of the transactions in its log: the open transactions, the aborted records, and
//! the last stable offset.
//!
//! This state is derived from a list of the log's transactional batches, which the store persists.
//! Three kinds of entry are no longer needed, and are removed from that list: batches of committed
//! transactions, commit markers that are followed by a record that readers can see, and whatever
//! compaction has passed.

mod aborted;
mod admission;

use super::{ReplicaView, Replicas};
use crate::ids::{Offset, TopicPartition};
use crate::record::Batch;
use crate::record::transaction::{Part, ProducerEpoch};
use aborted::Aborted;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// The owner of the entries for gaps. No Kafka producer has this id.
const NO_PRODUCER: ProducerEpoch = ProducerEpoch {
    id: u64::MAX,
    epoch: 0,
};

/// Metadata that a replica keeps alongside its log for a transactional batch, a marker or a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionBatch {
    /// The producer that owns the transaction.
    pub producer: ProducerEpoch,
    /// Whether the batch holds records, a commit marker or an abort marker.
    pub part: Part,
    /// The offset of the batch's first record.
    pub base_offset: Offset,
    /// The offset after the batch's last record.
    pub end_offset: Offset,
}

impl TransactionBatch {
    /// Returns the metadata of a batch, or `None` if it holds records outside a transaction.
    pub fn of(batch: &Batch) -> Option<Self> {
        if batch.is_gap() {
            return Some(Self::gap(batch.base_offset()..batch.end_offset()));
        }

        let (producer, part) = batch.transaction()?;
        Some(Self {
            producer,
            part,
            base_offset: batch.base_offset(),
            end_offset: batch.end_offset(),
        })
    }

    /// Returns the entry for offsets that hold no records. They may have held aborted records and
    /// markers, so [`ReplicaView::visible_end`] must be able to pass them. The entry is tracked
    /// like a commit marker that ends no transaction.
    pub fn gap(offsets: Range<Offset>) -> Self {
        Self {
            producer: NO_PRODUCER,
            part: Part::Commit,
            base_offset: offsets.start,
            end_offset: offsets.end,
        }
    }
}

/// A transaction that has records in a log, and no marker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The producer that owns the transaction.
    pub producer: ProducerEpoch,
    /// The base offset of the transaction's first batch.
    pub first_offset: Offset,
}

/// A snapshot of the transaction state that readers of a log need. It is cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionsView(Option<Arc<Known>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Known {
    /// The base offset of the first batch whose transaction has no marker below the high watermark.
    unstable_from: Option<Offset>,
    /// The last range of consecutive offsets below `unstable_from` that holds only transaction
    /// markers, aborted records and gaps. Readers of committed records skip these offsets.
    hidden: Range<Offset>,
    hidden_ends_in_gap: bool,
    aborted: Aborted,
    /// How many batches were added to `aborted` since the replica was loaded.
    aborted_batches: u64,
    /// The open transactions, by producer id.
    open: Arc<BTreeMap<u64, OpenTransaction>>,
}

impl ReplicaView {
    /// Returns the offset below which every transaction is permanently committed or aborted.
    pub fn last_stable(&self) -> Offset {
        let known = self.transactions.0.as_ref();
        let unstable_from = known.and_then(|known| known.unstable_from);
        unstable_from.map_or(self.high_watermark, |from| {
            from.max(self.log_start).min(self.high_watermark)
        })
    }

    /// Returns the offset after the last record that is visible to readers of committed records.
    /// This is the last stable offset, minus any markers, aborted records and gaps directly before
    /// it.
    pub fn visible_end(&self) -> Offset {
        let stable = self.last_stable();
        let known = self.transactions.0.as_ref();
        let hidden = known.map(|known| &known.hidden);

        // If the offsets directly before the last stable offset hold only markers and aborted
        // records, the visible records end before those offsets.
        let last_run = hidden.filter(|run| run.end >= stable);
        last_run.map_or(stable, |run| run.start.max(self.log_start).min(stable))
    }

    /// Like [`Self::visible_end`], but includes a gap in which the log ends. A restore waits until
    /// an export shows the gaps that it has appended, and consumer offsets may lie within them.
    pub fn export_end(&self) -> Offset {
        let known = self.transactions.0.as_ref();
        match known.is_some_and(|known| known.hidden_ends_in_gap) {
            true => self.last_stable(),
            false => self.visible_end(),
        }
    }

    /// Returns whether the batch holds records of an aborted transaction. The batch must be below
    /// [`Self::last_stable`].
    pub fn is_aborted(&self, batch: &Batch) -> bool {
        self.after_aborted(batch.base_offset()) > batch.base_offset()
            && !batch.is_gap()
            && !batch.is_marker()
    }

    /// Returns the end of the run of aborted records and abort markers that contains `offset`. If
    /// `offset` is not in such a run, returns it unchanged.
    pub fn after_aborted(&self, offset: Offset) -> Offset {
        let known = self.transactions.0.as_ref();
        let run_end = known.and_then(|known| known.aborted.end_of(offset));
        run_end.unwrap_or(offset)
    }

    /// Returns how many aborted batches and abort markers the replica has loaded or appended.
    pub fn aborted_batches(&self) -> u64 {
        let known = self.transactions.0.as_ref();
        known.map_or(0, |known| known.aborted_batches)
    }

    /// Returns a form of the batch that is safe to read without knowing its transaction's outcome:
    /// an empty batch if it was aborted, and an ordinary one if it was committed. The batch is
    /// unchanged if this view does not know the outcome. It must have been read after this view was
    /// taken, because a later view may have forgotten the abort.
    pub fn decided(&self, batch: &Batch) -> Batch {
        let end = batch.end_offset();
        if end <= self.log_start || end > self.last_stable() {
            batch.clone()
        } else if self.is_aborted(batch) {
            batch.emptied()
        } else {
            batch.without_transaction()
        }
    }

    /// Returns whether readers of committed records must skip the batch. The batch must be below
    /// [`Self::last_stable`].
    pub fn hides(&self, batch: &Batch) -> bool {
        batch.is_marker() || self.is_aborted(batch)
    }

    /// Iterates over the transactions that are open at the log's end.
    pub fn open_transactions(&self) -> impl Iterator<Item = OpenTransaction> {
        self.transactions
            .0
            .iter()
            .flat_map(|known| known.open.values().copied())
    }

    /// Returns whether the producer has an open transaction in the producer epoch that `producer`
    /// specifies.
    pub fn has_open(&self, producer: ProducerEpoch) -> bool {
        let known = self.transactions.0.as_ref();
        let open = known.and_then(|known| known.open.get(&producer.id));
        open.is_some_and(|open| open.producer == producer)
    }
}

impl Replicas {
    /// Frees the memory for the aborted records that compaction has removed below `end`.
    pub(super) fn forget_aborts(&mut self, partition: TopicPartition, end: Offset) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        // The log may have started over since, and be about to get those records back.
        let end = end.min(replica.log.synced_end);
        if let Some(state) = &mut replica.log.producers.transactions.0 {
            state.known.aborted.forget_below(end);
            self.changed_views.insert(partition);
        }
    }
}

/// The transaction state of one log. It is allocated on first use, so a log without transactions
/// needs only the space of one pointer.
#[derive(Debug, Default)]
pub(super) struct Transactions(Option<Box<State>>);

#[derive(Debug, Default)]
struct State {
    known: Known,
    /// The transactional batches and markers from [`Known::unstable_from`] onward. That offset is
    /// the start of the first batch that still waits for its marker to be below the high watermark.
    unstable: VecDeque<TransactionBatch>,
    /// The markers in `unstable`, by producer id and offset.
    markers: BTreeMap<(u64, Offset), Part>,
    /// The offsets of the commit markers in [`Known::hidden`]. The store must keep tracking these
    /// markers, so that the hidden range can be rebuilt after a restart.
    hidden_commits: Vec<Offset>,
    /// The base offsets of the transactional batches that the store no longer needs to track.
    resolved: Vec<Offset>,
}

impl Transactions {
    /// Restores the state from the stored batches, which must be in log order.
    pub(super) fn stored(batches: Vec<TransactionBatch>) -> Self {
        let mut transactions = Self::default();
        for batch in batches {
            transactions.enter(batch);
        }
        transactions
    }

    /// Records an appended batch.
    pub(super) fn enter(&mut self, batch: TransactionBatch) {
        let state = self.0.get_or_insert_default();
        state.unstable.push_back(batch);
        state.index(batch);
    }

    pub(super) fn open(&self, producer_id: u64) -> Option<OpenTransaction> {
        self.0.as_ref()?.known.open.get(&producer_id).copied()
    }

    /// Forgets the transactional batches at and above `to`, the log's new end. Only `unstable` can
    /// contain such batches, because a log is never truncated below its high watermark.
    pub(super) fn truncate(&mut self, to: Offset) {
        let Some(state) = &mut self.0 else { return };
        state.unstable.retain(|batch| batch.base_offset < to);
        state.index_again();
        debug_assert!(
            state.known.open.values().all(|open| open.first_offset < to),
            "X5: truncated records keep no transaction open"
        );
    }

    /// Advances the last stable offset as far as possible. `committed` is the range from the log
    /// start to the high watermark.
    pub(super) fn advance(&mut self, committed: Range<Offset>) {
        let Some(state) = &mut self.0 else { return };

        state.known.aborted.forget_below(committed.start);
        let deleted = state
            .unstable
            .partition_point(|batch| batch.end_offset <= committed.start);
        if deleted > 0 {
            state.unstable.drain(..deleted);
            state.index_again();
        }

        // A batch becomes stable once its producer's next marker is below the high watermark.
        while let Some(first) = state.unstable.front().copied() {
            let id = first.producer.id;
            let marker = state
                .markers
                .range((id, first.base_offset)..=(id, Offset::MAX))
                .next();
            let Some((_, outcome)) = marker.filter(|((_, offset), _)| *offset < committed.end)
            else {
                break;
            };
            state.settle(first, *outcome);
        }
        debug_assert!(
            state.markers.len() <= state.unstable.len(),
            "X5: only the markers of unstable batches are indexed"
        );
    }

    /// Removes and returns the base offsets of the batches that the store may drop from its list of
    /// transactional batches.
    pub(super) fn take_resolved(&mut self) -> Vec<Offset> {
        self.0
            .as_mut()
            .map(|state| std::mem::take(&mut state.resolved))
            .unwrap_or_default()
    }

    /// Returns a snapshot for readers. `ignores_open` is set only by tests that deliberately let
    /// readers read past open transactions.
    pub(super) fn view(&self, ignores_open: bool) -> TransactionsView {
        TransactionsView(self.0.as_ref().map(|state| {
            let unstable_from = state
                .unstable
                .front()
                .map(|first| first.base_offset)
                .filter(|_| !ignores_open);
            Arc::new(Known {
                unstable_from,
                ..state.known.clone()
            })
        }))
    }
}

impl State {
    fn index(&mut self, batch: TransactionBatch) {
        let id = batch.producer.id;
        let open = &mut self.known.open;

        if batch.part != Part::Records {
            self.markers.insert((id, batch.base_offset), batch.part);
            Arc::make_mut(open).remove(&id);
        } else if !open.contains_key(&id) {
            let opened = OpenTransaction {
                producer: batch.producer,
                first_offset: batch.base_offset,
            };
            Arc::make_mut(open).insert(id, opened);
        }
    }

    fn index_again(&mut self) {
        self.markers = BTreeMap::new();
        self.known.open = Arc::default();

        let unstable = std::mem::take(&mut self.unstable);
        for batch in &unstable {
            self.index(*batch);
        }
        self.unstable = unstable;
    }

    /// Removes `batch`, the oldest batch in `unstable`, now that the marker of its transaction is
    /// below the high watermark. `outcome` is that marker's type, commit or abort. Unless the batch
    /// holds committed records, it is added to the offsets that readers skip.
    fn settle(&mut self, batch: TransactionBatch, outcome: Part) {
        debug_assert_eq!(
            self.unstable.front(),
            Some(&batch),
            "X5: batches become stable in log order"
        );
        debug_assert!(
            outcome != Part::Records,
            "X1: only a marker decides a transaction"
        );

        let start = batch.base_offset;
        let end = batch.end_offset;
        self.unstable.pop_front();
        self.markers.remove(&(batch.producer.id, start));

        if batch.part == Part::Records && outcome == Part::Commit {
            self.resolved.push(start);
            return;
        }

        // Readers must skip this batch, because it is a marker or holds aborted records. Extend the
        // `hidden` range, or start a new one if a visible record lies between the range and this
        // batch. In that case, the store can stop tracking the old range's commit markers.
        if self.known.hidden.end != start {
            self.resolved.append(&mut self.hidden_commits);
            self.known.hidden.start = start;
        }
        self.known.hidden.end = end;
        self.known.hidden_ends_in_gap = batch.producer == NO_PRODUCER;
        match outcome {
            Part::Commit => self.hidden_commits.push(start),
            _ => {
                self.known.aborted.push(start..end);
                self.known.aborted_batches += 1;
            }
        }
    }
}
