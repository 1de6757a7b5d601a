//! The stored rows of replicas, and their in-memory state.

use super::digest::{rows_of, verify_row};
use super::head::HeadRow;
use super::numbers::{integer, unsigned};
use super::producers::Update;
use super::row::Row;
use super::schema::OFFSET_END;
use pubsub_core::ids::{LeaderEpoch, Offset, TopicId, TopicPartition};
use pubsub_core::partition::Verified;
use rusqlite::{Connection, OptionalExtension, params};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use uuid::Uuid;

/// One stored replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    /// The log's id. A log that is discarded and recreated gets a new id.
    pub(super) id: i64,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) log_start: Offset,
    pub(super) log_end: Offset,
    pub(super) high_watermark: Offset,
    pub(super) verified: Verified,
    /// The size of the replica's batches in segments, in bytes. It equals the total size of the
    /// replica's extents. An extent is a catalog entry that maps an offset range to a segment.
    pub(super) bytes: u64,
    /// The log end as last written to the replica's database row. Appends to the head do not update
    /// that row, because the update would add a page write to each commit.
    pub(super) saved_end: Offset,
    /// Whether this struct has changes that are not yet written to the replica's database row.
    pub(super) is_unsaved: bool,
}

/// A replica and its batches in the head. Those batches are the end of the log; all earlier ones
/// are in segments.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) part: Part,
    pub(super) rows: VecDeque<Arc<HeadRow>>,
    /// The total stored size of the batches in `rows`, in bytes.
    pub(super) head_bytes: u64,
}

pub(super) type Logs = BTreeMap<TopicPartition, Log>;

impl Log {
    pub(super) fn head_start(&self) -> Offset {
        self.rows
            .front()
            .map_or(self.part.log_end, |first| first.row.header.base)
    }

    /// Returns the changes to the state of idempotent producers that are not yet in the table
    /// `producer_batch`. So far, they are stored only with the batches in the head.
    pub(super) fn unsaved_producers(&self) -> Update {
        let unsaved = self
            .rows
            .iter()
            .filter(|stored| stored.row.header.base >= self.part.saved_end);
        Update::of(unsaved.map(|stored| &**stored))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.part.bytes + self.head_bytes
    }

    /// Iterates over the head's batches that overlap `wanted`.
    pub(super) fn overlapping(&self, wanted: Range<Offset>) -> impl Iterator<Item = &Row> {
        let first = self
            .rows
            .partition_point(|stored| stored.row.header.end() <= wanted.start);
        self.rows
            .range(first..)
            .map(|stored| &stored.row)
            .take_while(move |row| row.header.base < wanted.end)
    }

    /// Returns the head's batches that overlap `wanted`. Stops after the batch that brings the
    /// total size to `bytes_max` or more.
    pub(super) fn head_rows(&self, wanted: Range<Offset>, bytes_max: u64) -> Vec<Row> {
        let mut bytes = 0;
        let fits = |row: &&Row| {
            let has_space = bytes == 0 || bytes < bytes_max;
            bytes += row.bytes;
            has_space
        };
        self.overlapping(wanted).take_while(fits).cloned().collect()
    }
}

/// Writes the replica's state, `part`, to its row in the database table `part`.
pub(super) fn save(
    sql: &Connection,
    partition: TopicPartition,
    part: &mut Part,
) -> rusqlite::Result<()> {
    part.saved_end = part.log_end;
    part.is_unsaved = false;
    sql.prepare_cached(
        "INSERT INTO part VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, checksum(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10))
         ON CONFLICT(id) DO UPDATE SET leader_epoch = excluded.leader_epoch, log_start = excluded.log_start,
             log_end = excluded.log_end, hw = excluded.hw, bytes = excluded.bytes, verified_epoch = excluded.verified_epoch,
             verified_end = excluded.verified_end, checksum = excluded.checksum",
    )?
    .execute(params![
        part.id,
        partition.topic.0.as_bytes(),
        partition.partition,
        part.leader_epoch.0,
        integer(part.log_start),
        integer(part.log_end),
        integer(part.high_watermark.min(OFFSET_END)),
        integer(part.bytes),
        part.verified.epoch.0,
        part.verified.end.map(u64::cast_signed),
    ])?;
    Ok(())
}

/// Reads the rows of all replicas.
pub(super) fn load(sql: &Connection) -> rusqlite::Result<Logs> {
    let mut statement = sql.prepare("SELECT * FROM part")?;
    let rows = statement.query_map([], |row| {
        Ok((
            partition_at(row, 1)?,
            Log {
                part: read(row)?,
                ..Log::default()
            },
        ))
    })?;
    rows.collect()
}

/// Reads the row of one replica.
pub(super) fn saved(sql: &Connection, id: i64) -> rusqlite::Result<Option<(TopicPartition, Part)>> {
    sql.prepare_cached("SELECT * FROM part WHERE id = ?1")?
        .query_row([id], |row| Ok((partition_at(row, 1)?, read(row)?)))
        .optional()
}

fn read(row: &rusqlite::Row<'_>) -> rusqlite::Result<Part> {
    verify_row("part", row)?;
    Ok(Part {
        id: row.get(0)?,
        leader_epoch: LeaderEpoch(row.get(3)?),
        log_start: unsigned(row, 4)?,
        log_end: unsigned(row, 5)?,
        high_watermark: unsigned(row, 6)?,
        bytes: unsigned(row, 7)?,
        verified: Verified {
            epoch: LeaderEpoch(row.get::<_, Option<u32>>(8)?.unwrap_or(0)),
            end: row.get::<_, Option<i64>>(9)?.map(i64::cast_unsigned),
        },
        saved_end: unsigned(row, 5)?,
        is_unsaved: false,
    })
}

/// Reads a partition's identity from a row: the topic id from the column at `index`, and the
/// partition number from the next column.
pub(super) fn partition_at(
    row: &rusqlite::Row<'_>,
    index: usize,
) -> rusqlite::Result<TopicPartition> {
    Ok(TopicPartition {
        topic: TopicId(Uuid::from_bytes(row.get(index)?)),
        partition: row.get(index + 1)?,
    })
}

/// Reads the start offset of each leader epoch.
pub(super) fn epochs(sql: &Connection, part: i64) -> rusqlite::Result<Vec<(LeaderEpoch, Offset)>> {
    rows_of(sql, "epoch", part, |row| {
        Ok((LeaderEpoch(row.get(1)?), unsigned(row, 2)?))
    })
}
