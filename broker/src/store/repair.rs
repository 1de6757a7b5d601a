//! Repairs a corrupt range of a log with batches from another replica.
//!
//! An extent is a run of consecutive batches in one segment. The catalog records which offsets an
//! extent has, and the leader epoch in which each offset was appended. Two logs with the same epoch
//! at an offset have the same record there (R2). Batches from another replica can therefore be
//! validated against the catalog, without reading the corrupt data.
//!
//! A replica knows only of the aborts whose records it holds. Where it holds a gap, another replica
//! may still have aborted records. A repair therefore asks that replica to apply the outcomes of
//! transactions to its copies (X1).

use super::catalog::{self, Extent};
use super::rewriter::{Request, Restore, Scope};
use super::row::Row;
use super::{Form, Store, StoreError, compaction, transactions};
use crate::setbacks::{self, Task};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::record::Batch;
use pubsub_core::record::transaction::Part;
use pubsub_core::repair::fitted;
use pubsub_core::rules::{Rules, Weakening};
use std::collections::VecDeque;
use std::ops::Range;
use tokio::sync::oneshot;

/// An extent (a run of consecutive batches in one segment) that is larger than this many bytes is
/// repaired in pieces of this size. Such large extents occur, for example, in a file that was
/// migrated from a release without segments.
const PIECE_BYTES: u64 = 4 << 20;

/// The location of a corrupt batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CorruptBatch {
    pub(crate) partition: TopicPartition,
    pub(crate) offset: Offset,
    pub(crate) high_watermark: Offset,
    /// Whether the partition's topic is compacted.
    pub(crate) is_compacted: bool,
    /// Whether the other replica is in the ISR. Otherwise it may have records whose tombstones or
    /// markers it never received, so its log is not copied.
    pub(crate) is_source_in_sync: bool,
    pub(crate) rules: Rules,
}

/// The form in which a repair requests another replica's batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    /// As they are stored.
    Stored,
    /// As [`pubsub_core::partition::ReplicaView::decided`] returns them. A broker of version 0.3.0
    /// returns stored batches instead.
    Decided,
}

/// The result of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repaired {
    /// The number of batches that could not be read locally.
    pub(crate) batches: u64,
    /// The segment that held the corrupt batches.
    pub(crate) segment: i64,
}

/// The batches that will replace an extent (a run of consecutive batches in one segment), or a part
/// of an extent.
struct Piece {
    extent: Extent,
    offsets: Range<Offset>,
    rows: Vec<Row>,
    /// The number of batches that came from the other replica.
    copied: u64,
    /// The end offset of the last compacted batch that was copied from the other replica, if any. A
    /// compacted batch is one from which compaction has removed records.
    compacted_end: Option<Offset>,
    /// The offsets of each copied batch that holds transactional records.
    transactional: Vec<Range<Offset>>,
}

impl Piece {
    /// Returns whether the batches have the size that the catalog gives for the extent.
    fn is_as_described(&self) -> bool {
        self.rows.iter().map(|row| row.bytes).sum::<u64>() == self.extent.bytes
    }
}

impl Store {
    /// Returns whether the batch at `offset` is still corrupt. If it is not, removes it from
    /// [`Store::corruption`].
    ///
    /// # Errors
    /// Fails like [`Store::scrub`], if the store is closed or SQLite reports an error.
    pub(crate) async fn recheck(
        &self,
        partition: TopicPartition,
        offset: Offset,
    ) -> Result<bool, StoreError> {
        // Start no earlier than the log start, because the corrupt batch may begin below it.
        let from = self
            .shared
            .part(partition)
            .map_or(offset, |part| offset.max(part.log_start));
        let is_corrupt = self
            .scrub(partition, from..from + 1)
            .await?
            .is_some_and(|found| found.is_corrupt);
        if !is_corrupt || from != offset {
            self.shared.corruption.remove(partition, offset);
        }
        Ok(is_corrupt && from == offset)
    }

    /// Rewrites the extent (a run of consecutive batches in one segment) that contains a corrupt
    /// batch. `fetch` returns the batches of one other replica, starting at an offset, and
    /// `last_stable` this replica's current last stable offset. Returns `None` if the other replica
    /// has no matching copy, the disk is full, or the log changed in the meantime.
    ///
    /// # Errors
    /// Fails like [`Store::read`], for example if the partition is unknown, the store is closed or
    /// SQLite reports an error.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The corrupt batch is replaced last, so after a cancellation it
    /// is still corrupt, and the repair is repeated.
    pub(crate) async fn repair<F: Future<Output = Vec<Batch>>>(
        &self,
        corrupt: CorruptBatch,
        fetch: impl Fn(Offset, Copies) -> F,
        last_stable: impl Fn() -> Offset,
    ) -> Result<Option<Repaired>, StoreError> {
        let CorruptBatch {
            partition, offset, ..
        } = corrupt;
        let stored = |from: Offset| fetch(from, Copies::Stored);
        let decided = |from: Offset| fetch(from, Copies::Decided);

        let Some(mut piece) = self.collect(partition, offset, 0, &stored).await? else {
            return Ok(None);
        };
        let part = piece.extent.part;
        let clean = self
            .read_tracked(move |sql| compaction::saved(sql, part))
            .await?;
        let is_compacted = corrupt.is_compacted || piece.compacted_end.is_some() || clean.is_some();

        // Stored transactional batches are safe only if they are exactly what this replica had.
        let is_original = !is_compacted && piece.is_as_described();
        if !is_original && !piece.transactional.is_empty() {
            let collected = self.collect_decided(partition, offset, 0, &decided, &last_stable);
            let Some(safe) = collected.await? else {
                return Ok(None);
            };
            piece = safe;
        }
        let repaired = Repaired {
            batches: piece.copied,
            segment: piece.extent.segment,
        };

        // Replicas compact independently, so copying only this range could bring back a deleted
        // key. For example, one replica may still have the key's old value, while the other has
        // already removed the key's tombstone. Compare the total size of the replacement batches
        // with that of the local ones. If the sizes differ in a compacted log, copy the whole log
        // from the other replica. An earlier copy, which has reset the progress, may have stopped
        // halfway. The rest of the log then no longer fits even the original batches.
        let may_be_half_copied = clean.is_some_and(|clean| clean.end == 0);
        let needs_copy = may_be_half_copied || (is_compacted && !piece.is_as_described());
        let is_done = match needs_copy && !corrupt.rules.without(Weakening::RepairMixesLogs) {
            true if !corrupt.is_source_in_sync => false,
            true => {
                self.copy_log(corrupt, piece.offsets, &decided, &last_stable)
                    .await?
            }
            false => self.install(partition, piece, Scope::OnePiece).await?,
        };

        let is_done = is_done || corrupt.rules.without(Weakening::FailedRepairsCount);
        if is_done {
            self.shared.corruption.remove(partition, offset);
        }
        Ok(is_done.then_some(repaired))
    }

    /// Rewrites the extent that contains `offset` with whatever `fetch` returns for its corrupt
    /// batches, which may be gaps. The log must have neither compaction nor transactions. It gets a
    /// new [version](Store::version). Returns false in the cases in which a repair returns `None`.
    ///
    /// # Errors
    /// Fails like [`Store::repair`].
    pub(crate) async fn patch<F: Future<Output = Vec<Batch>>>(
        &self,
        partition: TopicPartition,
        offset: Offset,
        fetch: impl Fn(Offset) -> F,
    ) -> Result<bool, StoreError> {
        match self.collect(partition, offset, 0, &fetch).await? {
            Some(piece) => self.install(partition, piece, Scope::EndOfCopy).await,
            None => Ok(false),
        }
    }

    /// Replaces all committed batches with those of the other replica. The offset range `last` is
    /// replaced after all others.
    async fn copy_log<F: Future<Output = Vec<Batch>>>(
        &self,
        CorruptBatch {
            partition,
            high_watermark,
            ..
        }: CorruptBatch,
        last: Range<Offset>,
        fetch: &impl Fn(Offset) -> F,
        last_stable: &impl Fn() -> Offset,
    ) -> Result<bool, StoreError> {
        let part = self
            .shared
            .part(partition)
            .ok_or(StoreError::UnknownPartition { partition })?;
        let committed_end = high_watermark.max(part.high_watermark).min(part.log_end);
        let ranges = [
            (part.log_start..last.start, false),
            (last.end..committed_end, false),
            (last, true),
        ];
        for (mut range, is_last) in ranges {
            while !range.is_empty() {
                let Some(piece) = self
                    .collect_decided(partition, range.start, committed_end, fetch, last_stable)
                    .await?
                else {
                    return Ok(false);
                };
                range.start = piece.offsets.end;
                let scope = if is_last && range.is_empty() {
                    Scope::EndOfCopy
                } else {
                    Scope::PartOfCopy
                };
                if !self.install(partition, piece, scope).await? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Like [`Store::collect`], but accepts a copy of transactional records only if this replica
    /// still waits for their outcome. It will then hide them if they are aborted.
    async fn collect_decided<F: Future<Output = Vec<Batch>>>(
        &self,
        partition: TopicPartition,
        offset: Offset,
        local_start: Offset,
        fetch: &impl Fn(Offset) -> F,
        last_stable: &impl Fn() -> Offset,
    ) -> Result<Option<Piece>, StoreError> {
        let Some(piece) = self.collect(partition, offset, local_start, fetch).await? else {
            return Ok(None);
        };

        // Get the offset only now. Compaction cannot have passed it before the extent was looked
        // up. If compaction passes it later, the extent changes and the piece is not installed.
        let stable = last_stable();
        let part = piece.extent.part;
        let copied = piece.transactional.clone();
        let is_awaited = self.readers.with(move |_, sql| {
            for batch in copied {
                if batch.end <= stable || !transactions::has_records(sql, part, batch.start)? {
                    return Ok(false);
                }
            }
            Ok(true)
        });
        Ok(is_awaited.await?.then_some(piece))
    }

    /// Collects the batches that will replace the extent containing `offset`. Batches below the
    /// offset `local_start` are always fetched from the other replica. Later batches are fetched
    /// only if they are corrupt locally. Two replicas can therefore repair each other if each has
    /// different corrupt batches in the same extent.
    async fn collect<F: Future<Output = Vec<Batch>>>(
        &self,
        partition: TopicPartition,
        offset: Offset,
        local_start: Offset,
        fetch: &impl Fn(Offset) -> F,
    ) -> Result<Option<Piece>, StoreError> {
        let Some((extent, log_start)) = self.extent_with(partition, offset).await? else {
            return Ok(None);
        };
        let epochs = self.epochs(partition).await?;
        let start = if extent.bytes > PIECE_BYTES {
            offset
        } else {
            extent.start
        }
        .max(log_start);

        let mut piece = Piece {
            extent,
            offsets: start..start,
            rows: Vec::new(),
            copied: 0,
            compacted_end: None,
            transactional: Vec::new(),
        };
        let mut local = VecDeque::new();
        let mut copies = VecDeque::<Batch>::new();
        let mut bytes = 0;
        while piece.offsets.end < extent.end && bytes < PIECE_BYTES {
            let wanted = piece.offsets.end..extent.end;
            if local.is_empty() && wanted.start >= local_start {
                local = match self
                    .readers
                    .read(partition, wanted.clone(), (1 << 20, Form::Stored), None)
                    .await
                {
                    Err(StoreError::Corrupt { .. }) => VecDeque::new(),
                    read => read?.into(),
                };
            }
            while copies
                .pop_front_if(|copy| copy.end_offset() <= wanted.start)
                .is_some()
            {}
            let is_copy = local.is_empty();
            if is_copy && copies.is_empty() {
                copies = fetch(wanted.start).await.into();
            }

            let next = local.pop_front().or_else(|| copies.pop_front());
            let Some(batch) =
                next.and_then(|batch| fitted(batch, wanted.clone(), &epochs, Rules::default()))
            else {
                return Ok(None);
            };
            let may_begin_earlier =
                piece.rows.is_empty() && batch.base_offset().max(log_start) >= extent.start;
            if batch.base_offset() < wanted.start && !may_begin_earlier {
                return Ok(None);
            }

            piece.offsets = piece.offsets.start.min(batch.base_offset())..batch.end_offset();
            piece.copied += u64::from(is_copy);
            if is_copy && batch.is_sparse() {
                piece.compacted_end = Some(batch.end_offset());
            }
            if is_copy && matches!(batch.transaction(), Some((_, Part::Records))) {
                piece
                    .transactional
                    .push(batch.base_offset()..batch.end_offset());
            }
            piece
                .rows
                .push(Row::new(partition, &batch, &self.shared.sealer));
            bytes += batch.bytes().len() as u64;
            tokio::task::coop::consume_budget().await;
        }
        Ok(Some(piece))
    }

    /// Returns the extent (a run of consecutive batches in one segment) that holds `offset`, and
    /// the partition's log start. If the offset's batch is still in the head, it is first moved
    /// into a segment.
    async fn extent_with(
        &self,
        partition: TopicPartition,
        offset: Offset,
    ) -> Result<Option<(Extent, Offset)>, StoreError> {
        let is_in_head = || {
            self.shared
                .logs()
                .get(&partition)
                .is_some_and(|log| offset >= log.head_start())
        };
        if is_in_head() {
            self.flush_head().await?;
        }
        let Some(part) = self
            .shared
            .part(partition)
            .filter(|part| offset >= part.log_start && !is_in_head())
        else {
            return Ok(None);
        };

        let extent = self
            .readers
            .with(move |_, sql| Ok(catalog::extent_at(sql, part.id, offset)?))
            .await?;
        let extent = extent.filter(|extent| extent.start <= offset);
        if extent.is_none() {
            // No extent holds the offset. Either the log was just truncated, or the catalog has
            // lost a row. Verify the catalog to detect the second case.
            self.scrub_catalog().await?;
        }
        Ok(extent.map(|extent| (extent, part.log_start)))
    }

    async fn install(
        &self,
        partition: TopicPartition,
        piece: Piece,
        scope: Scope,
    ) -> Result<bool, StoreError> {
        let Piece {
            extent,
            offsets,
            rows,
            compacted_end,
            ..
        } = piece;
        let restore = Restore {
            partition,
            extent,
            offsets,
            rows,
            high_watermark: compacted_end.unwrap_or(0),
            scope,
        };
        let (done, installed) = oneshot::channel();
        let write = async {
            self.request(Request::Restore(restore, done)).await?;
            installed.await.map_err(|_| StoreError::Closed)
        };
        setbacks::step(Task::Repairs, write, || Ok(false)).await
    }
}
