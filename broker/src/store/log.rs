//! Applying one replica's write, after validating it against the stored log.

use super::catalog;
use super::error::StoreError;
use super::head::detached;
use super::numbers::integer;
use super::parts::Part;
use super::producers::{self, Update};
use super::receipts::{self, ReceiptRow};
use super::row::Row;
use super::schema::OFFSET_END;
use super::seal::Sealer;
use super::transaction::{Draft, Transaction};
use super::transactions;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::{ReplicaWrite, TransactionBatch};
use pubsub_core::record::Producer;
use rusqlite::{Connection, params};
use std::sync::Arc;

/// A [`ReplicaWrite`] whose batches are in their stored form.
#[derive(Debug)]
pub(super) struct SealedWrite {
    pub(super) write: ReplicaWrite,
    pub(super) rows: Vec<(Row, Option<Producer>)>,
    transactions: Vec<TransactionBatch>,
    receipts: Vec<ReceiptRow>,
}

impl SealedWrite {
    pub(super) fn new(mut write: ReplicaWrite, sealer: &Sealer) -> Self {
        let batches = std::mem::take(&mut write.batches);
        let rows = batches
            .iter()
            .map(|batch| (Row::new(write.partition, batch, sealer), batch.producer()));
        Self {
            rows: rows.collect(),
            transactions: batches.iter().filter_map(TransactionBatch::of).collect(),
            receipts: write
                .receipts
                .iter()
                .map(|row| ReceiptRow::new(write.partition, row, sealer))
                .collect(),
            write,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.rows.iter().map(|(row, _)| row.bytes).sum()
    }

    /// Applies the write. `is_direct` is set if the write's batches go directly into a segment
    /// instead of being stored in the head.
    ///
    /// # Errors
    /// [`StoreError::Misfit`] if the write conflicts with the stored log, or an SQLite error. The
    /// transaction must then be rolled back.
    pub(super) fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        is_direct: bool,
    ) -> Result<(), StoreError> {
        let write = &self.write;
        let sql = transaction.sql;
        let partition = write.partition;
        receipts::write(sql, &self.receipts, &write.removed_receipts)?;
        let stored = transaction.take(partition);
        if write.delete {
            if let Some(draft) = stored {
                drop_log(sql, draft.part.id)?;
                forget_topic(sql, partition)?;
            }
            transaction.put(partition, None);
            return if self.rows.is_empty() {
                Ok(())
            } else {
                misfit(partition, "batches in a deletion")
            };
        }
        if let Some(end) = [write.log_end, write.log_start]
            .into_iter()
            .find(|end| *end >= OFFSET_END)
        {
            return misfit(
                partition,
                &format!("offset {end} exceeds the file's limit of {OFFSET_END}"),
            );
        }
        let before = stored.as_ref().map(|draft| draft.part);
        if let Some(part) = before.filter(|part| write.leader_epoch < part.leader_epoch) {
            let text = format!(
                "leader epoch {} after {} was adopted",
                write.leader_epoch, part.leader_epoch
            );
            return misfit(partition, &text);
        }
        let mut draft =
            stored.unwrap_or_else(|| new_log(transaction, partition, write.reset_to.unwrap_or(0)));
        if let (Some(start), Some(_)) = (write.reset_to, before) {
            drop_log(sql, draft.part.id)?;
            draft = new_log(transaction, partition, start);
        } else if let (Some(end), None) = (write.truncate_to, write.reset_to) {
            truncate(transaction, &mut draft, end)?;
        }
        for (epoch, start) in &write.epoch_starts {
            sql.prepare_cached("INSERT OR REPLACE INTO epoch VALUES (?1, ?2, ?3)")?
                .execute(params![
                    draft.part.id,
                    epoch.0,
                    integer((*start).min(OFFSET_END))
                ])?;
        }
        self.append(transaction, &mut draft, is_direct)?;
        let Part {
            log_start, log_end, ..
        } = draft.part;
        if log_end != write.log_end {
            return misfit(
                partition,
                &format!("the log ends at {log_end}, not at {}", write.log_end),
            );
        }
        if !(log_start..=log_end).contains(&write.log_start) {
            return misfit(
                partition,
                &format!(
                    "log start {} outside [{log_start}, {log_end}]",
                    write.log_start
                ),
            );
        }
        transactions::write(sql, (draft.part.id, log_start), write, &self.transactions)?;
        let ReplicaWrite {
            leader_epoch,
            log_start,
            high_watermark,
            ..
        } = *write;
        let verified = write
            .verified
            .or(before.map(|part| part.verified))
            .unwrap_or_default();
        draft.part = Part {
            leader_epoch,
            log_start,
            high_watermark,
            verified,
            is_unsaved: true,
            ..draft.part
        };
        let essentials = |part: Part| (part.id, part.leader_epoch, part.log_start, part.verified);
        // `write.forgotten` lists the idempotent producer state to discard. This change is normally
        // stored in the head, together with one of the write's batches. If the write has no
        // batches, update the table `producer_batch` directly.
        let forgets = self.rows.is_empty() && !write.forgotten.is_empty();
        let removes = write.truncate_to.is_some() || forgets || !write.resolved.is_empty();
        if before.map(essentials) != Some(essentials(draft.part)) || removes {
            draft.save(sql)?;
        }
        if forgets {
            let mut update = Update::default();
            write
                .forgotten
                .iter()
                .for_each(|(producer, below)| update.forget(*producer, *below));
            update.write(sql, draft.part.id)?;
        }
        transaction.put(partition, Some(draft));
        Ok(())
    }

    fn append(
        &self,
        transaction: &mut Transaction<'_>,
        draft: &mut Draft<'_>,
        is_direct: bool,
    ) -> Result<(), StoreError> {
        for (index, (row, producer)) in self.rows.iter().enumerate() {
            let header = row.header;
            let end = draft.part.log_end;
            if header.base != end || header.end() >= OFFSET_END {
                return misfit(
                    draft.partition,
                    &format!(
                        "the batch at {} does not follow the log end {end}",
                        header.base
                    ),
                );
            }
            let forgotten = if index + 1 == self.rows.len() {
                &self.write.forgotten[..]
            } else {
                &[]
            };
            let row = if is_direct {
                row.clone()
            } else {
                detached(row)
            };
            draft.added.push(Arc::new(transaction.head.admit(
                draft.part.id,
                row,
                producers::encode(*producer, forgotten),
            )));
            draft.part.log_end = header.end();
        }
        Ok(())
    }
}

fn misfit<T>(partition: TopicPartition, detail: &str) -> Result<T, StoreError> {
    Err(StoreError::Misfit {
        partition,
        detail: detail.to_owned(),
    })
}

fn new_log<'a>(
    transaction: &mut Transaction<'a>,
    partition: TopicPartition,
    start: Offset,
) -> Draft<'a> {
    let mut draft = Draft::empty(partition, transaction.next_part);
    transaction.next_part += 1;
    draft.part = Part {
        log_start: start,
        log_end: start,
        saved_end: start,
        ..draft.part
    };
    draft
}

/// Deletes a replica's metadata. The replica's batches become unreachable for readers immediately,
/// and are deleted later in the background.
fn drop_log(sql: &Connection, part: i64) -> rusqlite::Result<()> {
    let statements = [
        "DELETE FROM part WHERE id = ?1",
        "DELETE FROM epoch WHERE part = ?1",
        "DELETE FROM producer_batch WHERE part = ?1",
        "DELETE FROM transaction_batch WHERE part = ?1",
        "DELETE FROM compaction WHERE part = ?1",
        "DELETE FROM tracked_replica WHERE part = ?1",
        "INSERT OR IGNORE INTO dropped(part) VALUES (?1)",
    ];
    statements
        .into_iter()
        .try_for_each(|text| sql.prepare_cached(text)?.execute([part]).map(drop))
}

fn forget_topic(sql: &Connection, partition: TopicPartition) -> rusqlite::Result<()> {
    sql.prepare_cached(
        "DELETE FROM topic_name WHERE topic_id = ?1 AND NOT EXISTS(SELECT 1 FROM part WHERE topic_id = ?1)",
    )?
    .execute([partition.topic.0.as_bytes()])?;
    Ok(())
}

/// Truncates a log at `end`, which must lie between two batches. Removes the batches at and above
/// `end`, and the entries of the leader epochs that start at or above `end`.
fn truncate(
    transaction: &mut Transaction<'_>,
    draft: &mut Draft<'_>,
    end: Offset,
) -> Result<(), StoreError> {
    let sql = transaction.sql;
    let partition = draft.partition;
    let part = draft.part;
    sql.prepare_cached("DELETE FROM epoch WHERE part = ?1 AND start_offset >= ?2")?
        .execute([part.id, integer(end.min(OFFSET_END))])?;
    if end >= part.log_end {
        return Ok(());
    }
    if end < part.log_start {
        return misfit(
            partition,
            &format!("truncation to {end} below the log start {}", part.log_start),
        );
    }
    let inside = || misfit(partition, &format!("truncation to {end} inside a batch"));
    transaction.truncates = true;
    draft.save(sql)?;
    let mut rows = draft.take_rows();
    while let Some(last) = rows.pop_if(|last| last.row.header.end() > end) {
        if last.row.header.base < end {
            return inside();
        }
        transaction.delete_row(&last)?;
    }
    draft.added = rows;
    let old = catalog::extents(sql, part.id, end..Offset::MAX, usize::MAX)?;
    let mut kept = Vec::new();
    if let Some(first) = old.first().filter(|first| first.start < end) {
        kept.push(
            match transaction.shared.segments.split(partition, first, end) {
                Ok(Some([left, _])) => left,
                Ok(None) => return inside(),
                // The segment is corrupt, so the size of the remaining extent cannot be measured.
                // Estimate the size, and record the corruption for repair. Returning an error would
                // make the process exit. The same truncation would then fail after every restart,
                // before the batches could be repaired.
                Err(StoreError::Corrupt { .. }) => {
                    transaction.shared.corruption.add(partition, end - 1);
                    first.estimated(first.start..end)
                }
                Err(error) => return Err(error),
            },
        );
    }
    debug_assert!(
        kept.iter().all(|extent| extent.end == end),
        "a truncated extent ends at the new log end"
    );
    draft.swap(sql, &old, &kept)?;
    draft.part.log_end = end;
    draft.part.saved_end = end;
    Ok(producers::truncate(sql, part.id, end)?)
}
