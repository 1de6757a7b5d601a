//! The stored state of idempotent producers.
//!
//! The table `producer_batch` is sorted by partition. Updating it for every batch would make each
//! commit write one more page per partition. Instead, each batch in the head is stored together
//! with its change to the producer state. The table is updated later, when the replica's row in the
//! table `part` is saved.

use super::head::HeadRow;
use super::numbers::{integer, unsigned};
use bytes::{Buf, BufMut};
use pubsub_core::ids::Offset;
use pubsub_core::partition::ProducerBatch;
use pubsub_core::record::Producer;
use rusqlite::{Connection, params};
use std::collections::BTreeMap;
use uuid::Uuid;

const PRODUCER_BYTES: usize = 22;
const FORGOTTEN_BYTES: usize = 24;

/// Encodes a batch's change to the producer state. The result has two parts:
///
/// 1. The batch's producer: id (nil if there is none), epoch and first sequence.
/// 2. `forgotten`: pairs of a producer id and an offset. That producer's batches below the offset
///    are no longer remembered for deduplication.
///
/// The result is empty if there is no producer and `forgotten` is empty.
pub(super) fn encode(producer: Option<Producer>, forgotten: &[(Uuid, Offset)]) -> Box<[u8]> {
    if producer.is_none() && forgotten.is_empty() {
        return Box::default();
    }
    let producer = producer.unwrap_or(Producer {
        id: Uuid::nil(),
        epoch: 0,
        first_sequence: 0,
    });
    let mut bytes = Vec::with_capacity(PRODUCER_BYTES + FORGOTTEN_BYTES * forgotten.len());
    bytes.put_u128(producer.id.as_u128());
    bytes.put_u16(producer.epoch);
    bytes.put_u32(producer.first_sequence);
    for (id, below) in forgotten {
        bytes.put_u128(id.as_u128());
        bytes.put_u64(*below);
    }
    bytes.into()
}

/// The combined changes that a sequence of batches makes to the table `producer_batch`.
#[derive(Default)]
pub(super) struct Update {
    forgotten: BTreeMap<Uuid, Offset>,
    added: BTreeMap<(Uuid, Offset), ProducerBatch>,
}

impl Update {
    /// Combines the changes of batches, given in the order of the log.
    pub(super) fn of<'a>(rows: impl Iterator<Item = &'a HeadRow>) -> Self {
        let mut update = Self::default();
        for stored in rows.filter(|stored| stored.producers.len() >= PRODUCER_BYTES) {
            let header = stored.row.header;
            let mut bytes = &stored.producers[..];
            let id = Uuid::from_u128(bytes.get_u128());
            let producer = Producer {
                id,
                epoch: bytes.get_u16(),
                first_sequence: bytes.get_u32(),
            };
            if !id.is_nil() {
                let count = header.count;
                let base_offset = header.base;
                let timestamp_ms = header.max_ts;
                update.added.insert(
                    (id, base_offset),
                    ProducerBatch {
                        producer,
                        count,
                        base_offset,
                        timestamp_ms,
                    },
                );
            }
            while bytes.len() >= FORGOTTEN_BYTES {
                update.forget(Uuid::from_u128(bytes.get_u128()), bytes.get_u64());
            }
        }
        update
    }

    pub(super) fn forget(&mut self, producer: Uuid, below: Offset) {
        self.added
            .extract_if((producer, 0)..(producer, below), |_, _| true)
            .for_each(drop);
        let known = self.forgotten.entry(producer).or_default();
        *known = below.max(*known);
    }

    pub(super) fn write(self, sql: &Connection, part: i64) -> rusqlite::Result<()> {
        for (producer, below) in self.forgotten {
            sql.prepare_cached(
                "DELETE FROM producer_batch WHERE part = ?1 AND pid = ?2 AND base_offset < ?3",
            )?
            .execute(params![
                part,
                producer.as_bytes(),
                i64::try_from(below).unwrap_or(i64::MAX)
            ])?;
        }
        for batch in self.added.into_values() {
            sql.prepare_cached(
                "INSERT INTO producer_batch(part, pid, base_offset, pepoch, first_seq, count, ts) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
            )?
            .execute(params![
                part,
                batch.producer.id.as_bytes(),
                integer(batch.base_offset),
                batch.producer.epoch,
                batch.producer.first_sequence,
                batch.count,
                batch.timestamp_ms,
            ])?;
        }
        Ok(())
    }

    /// Returns the rows that the table `producer_batch` would hold for the replica `part` after
    /// this update, sorted by offset. Does not change the table.
    pub(super) fn stored(
        self,
        sql: &Connection,
        part: i64,
    ) -> rusqlite::Result<Vec<ProducerBatch>> {
        let mut statement = sql.prepare_cached(
            "SELECT pid, pepoch, first_seq, count, base_offset, ts FROM producer_batch WHERE part = ?1",
        )?;
        let rows = statement.query_map([part], |row| {
            let producer = Producer {
                id: Uuid::from_bytes(row.get(0)?),
                epoch: row.get(1)?,
                first_sequence: row.get(2)?,
            };
            Ok(ProducerBatch {
                producer,
                count: row.get(3)?,
                base_offset: unsigned(row, 4)?,
                timestamp_ms: row.get(5)?,
            })
        })?;
        let mut batches = rows.collect::<rusqlite::Result<Vec<_>>>()?;
        batches.retain(|batch| {
            self.forgotten
                .get(&batch.producer.id)
                .is_none_or(|below| batch.base_offset >= *below)
        });
        batches.extend(self.added.into_values());
        batches.sort_unstable_by_key(|batch| batch.base_offset);
        Ok(batches)
    }
}

/// Deletes the producer batches that begin at or above a truncated log's new end.
pub(super) fn truncate(sql: &Connection, part: i64, end: Offset) -> rusqlite::Result<()> {
    sql.prepare_cached("DELETE FROM producer_batch WHERE part = ?1 AND base_offset >= ?2")?
        .execute(params![part, integer(end)])?;
    Ok(())
}
