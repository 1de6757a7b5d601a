//! Storage of receipts. A receipt records a publish that had an idempotency key, so that a retry of
//! the publish is recognized as a duplicate. One table holds the receipts of all replicas, in the
//! order of arrival.
//!
//! Receipts are encrypted like batches, because the hashes in them would let an attacker confirm a
//! guessed key or value.

use super::checkpoint;
use super::head::Head;
use super::numbers::{integer, unsigned};
use super::parts::partition_at;
use super::seal::Sealer;
use crate::clock::trusted_ms;
use bytes::Bytes;
use pubsub_core::dedup::{Receipts, StoredReceipts, codec};
use pubsub_core::ids::TopicPartition;
use rusqlite::{Connection, params};
use std::collections::BTreeMap;

/// The record count to use when encrypting receipts. Encryption authenticates a batch's record
/// count as associated data. No batch is empty, so a count of 0 ensures that encrypted receipts
/// cannot be mistaken for a batch.
const NO_BATCH: u32 = 0;

/// A row of the table `receipt`.
#[derive(Debug)]
pub(super) struct ReceiptRow {
    id: u64,
    partition: TopicPartition,
    /// When the deduplication window ends by this broker's clock, in milliseconds since 1970.
    until_ms: i64,
    seal: Option<i64>,
    data: Bytes,
}

impl ReceiptRow {
    pub(super) fn new(partition: TopicPartition, stored: &StoredReceipts, sealer: &Sealer) -> Self {
        let mut plain = Vec::with_capacity(codec::length(&stored.receipts));
        codec::put(&stored.receipts, &mut plain);
        let (data, seal) = sealer.seal_bytes(partition, stored.id, NO_BATCH, &plain.into());
        let until_ms = trusted_ms().saturating_add(stored.receipts.left_ms.into());
        Self {
            id: stored.id,
            partition,
            until_ms,
            seal,
            data,
        }
    }

    fn insert(&self, sql: &Connection) -> rusqlite::Result<()> {
        let Self {
            id,
            partition,
            until_ms,
            seal,
            data,
        } = self;
        sql.prepare_cached("INSERT OR REPLACE INTO receipt VALUES (?, ?, ?, ?, ?, ?)")?
            .execute(params![
                integer(*id),
                partition.topic.0.as_bytes(),
                partition.partition,
                until_ms,
                seal,
                &data[..],
            ])?;
        Ok(())
    }

    /// Decrypts and decodes the row's receipts, and sets the time that remains of their
    /// deduplication window. If the row cannot be read, its receipts are treated as expired.
    fn open(&self, sealer: &Sealer) -> StoredReceipts {
        let plain = match self.seal {
            None => Some(self.data.clone()),
            Some(seal) => sealer
                .open_batch(self.partition, self.id, NO_BATCH, seal, &self.data)
                .ok(),
        };
        let mut receipts = plain
            .and_then(|plain| codec::take(&mut &plain[..]))
            .unwrap_or_else(|| Receipts {
                topic: self.partition.topic,
                base_offset: 0,
                timestamp_ms: 0,
                left_ms: 0,
                list: [].into(),
            });
        let left_ms = self.until_ms.saturating_sub(trusted_ms()).max(0);
        receipts.left_ms = receipts
            .left_ms
            .min(u32::try_from(left_ms).unwrap_or(u32::MAX));
        StoredReceipts {
            id: self.id,
            receipts,
        }
    }
}

/// Inserts the rows in `added`, and then deletes the rows whose ids are in `removed`.
pub(super) fn write(
    sql: &Connection,
    added: &[ReceiptRow],
    removed: &[u64],
) -> rusqlite::Result<()> {
    added.iter().try_for_each(|row| row.insert(sql))?;
    for id in removed {
        sql.prepare_cached("DELETE FROM receipt WHERE id = ?1")?
            .execute([integer(*id)])?;
    }
    Ok(())
}

fn rows(sql: &Connection) -> rusqlite::Result<Vec<ReceiptRow>> {
    let mut statement =
        sql.prepare("SELECT id, topic_id, no, until_ms, seal, data FROM receipt")?;
    let rows = statement.query_map([], |row| {
        Ok(ReceiptRow {
            id: unsigned(row, 0)?,
            partition: partition_at(row, 1)?,
            until_ms: row.get(3)?,
            seal: row.get(4)?,
            data: row
                .get_ref(5)?
                .as_bytes()
                .map_or(Bytes::new(), Bytes::copy_from_slice),
        })
    })?;
    rows.collect()
}

/// Returns the stored receipts of each replica. A receipt records a publish that had an idempotency
/// key.
pub(super) fn stored(
    sql: &Connection,
    sealer: &Sealer,
) -> rusqlite::Result<BTreeMap<TopicPartition, Vec<StoredReceipts>>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for row in rows(sql)? {
        found
            .entry(row.partition)
            .or_default()
            .push(row.open(sealer));
    }
    Ok(found)
}

/// Re-encrypts the receipt rows that are not encrypted with the current storage key. Their previous
/// contents are overwritten on disk.
pub(super) fn reencrypt(sql: &Connection, head: &Head, sealer: &Sealer) -> rusqlite::Result<()> {
    let mut stale = rows(sql)?;
    stale.retain(|row| sealer.is_stale(row.seal));
    if stale.is_empty() {
        return Ok(());
    }
    let replace =
        |row: &ReceiptRow| ReceiptRow::new(row.partition, &row.open(sealer), sealer).insert(sql);
    sql.pragma_update(None, "secure_delete", true)?;
    let replaced = head.commit(sql, |_| stale.iter().try_for_each(replace));
    sql.pragma_update(None, "secure_delete", false)
        .and(replaced)?;
    checkpoint::finish(sql)?;
    checkpoint::keep_log_on_close(sql, true)
}
