//! The head: the newest batches of all partitions, appended in arrival order to one of two tables, and kept in memory.
//!
//! While one table is flushed to segments, the other takes new batches. SQLite empties a whole table without writing its pages,
//! which it cannot do for a range of rows.

use super::numbers::{integer, unsigned};
use super::row::{HEADER_COLUMNS, Row};
use bytes::Bytes;
use rusqlite::{Connection, params};

/// What a row takes in memory and in its table beside its data.
const ROW_BYTES: u64 = 160;

/// A batch in the head.
#[derive(Debug)]
pub(super) struct HeadRow {
    /// Its lowest bit is the number of its table.
    pub(super) id: i64,
    pub(super) row: Row,
    /// How it changes what is known of idempotent producers; see [`super::producers`].
    pub(super) producers: Box<[u8]>,
}

impl HeadRow {
    pub(super) fn table(&self) -> usize {
        table_of(self.id)
    }

    pub(super) fn weight(&self) -> u64 {
        self.row.bytes + self.producers.len() as u64 + ROW_BYTES
    }
}

pub(super) fn table_of(id: i64) -> usize {
    usize::from(id & 1 == 1)
}

/// The state of the two tables.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    /// The table that takes new batches.
    pub(super) active: usize,
    /// An even number above all ids.
    pub(super) next_id: i64,
    /// The weights of their rows, dead ones included.
    pub(super) bytes: [u64; 2],
}

impl Head {
    /// Reads both tables, and calls `found` with each row and the number of its replica.
    pub(super) fn load(sql: &Connection, mut found: impl FnMut(i64, HeadRow)) -> rusqlite::Result<Self> {
        let active = sql.query_row("SELECT head FROM volume", [], |row| row.get(0))?;
        let mut head = Self { active: table_of(active), ..Self::default() };
        for table in 0..2 {
            let columns = format!("base_offset, {HEADER_COLUMNS}, data, id, part, producer_ts, producers");
            let mut statement = sql.prepare(&format!("SELECT {columns} FROM head_{table}"))?;
            let mut rows = statement.query([])?;
            while let Some(stored) = rows.next()? {
                let row = Row::read(unsigned(stored, 0)?, stored.get(12)?, stored)?;
                let row =
                    HeadRow { id: stored.get(10)?, row, producers: stored.get::<_, Vec<u8>>(13)?.into() };
                head.next_id = head.next_id.max((row.id | 1) + 1);
                head.bytes[table] += row.weight();
                found(stored.get(11)?, row);
            }
        }
        Ok(head)
    }

    /// Returns whether the other table waits to be flushed.
    pub(super) fn has_frozen(&self) -> bool {
        self.bytes[1 - self.active] > 0
    }

    /// Gives a row its id. It is not inserted yet.
    pub(super) fn admit(&mut self, row: Row, producers: Box<[u8]>) -> HeadRow {
        let id = self.next_id + i64::from(self.active == 1);
        self.next_id += 2;
        HeadRow { id, row, producers }
    }

    pub(super) fn insert(&mut self, sql: &Connection, part: i64, new: &HeadRow) -> rusqlite::Result<()> {
        const INSERTS: [&str; 2] = [
            "INSERT INTO head_0 VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            "INSERT INTO head_1 VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        ];
        let Row { header, producer_ts, flags, seal, data, .. } = &new.row;
        sql.prepare_cached(INSERTS[new.table()])?.execute(params![
            new.id,
            part,
            integer(header.base),
            header.count,
            header.leader_epoch,
            header.base_ts,
            header.max_ts,
            producer_ts,
            header.crc,
            flags,
            seal,
            &new.producers[..],
            &data[..],
        ])?;
        self.bytes[new.table()] += new.weight();
        Ok(())
    }

    /// Deletes a row, if it was inserted.
    pub(super) fn delete(&mut self, sql: &Connection, id: i64, weight: u64) -> rusqlite::Result<()> {
        const DELETES: [&str; 2] = ["DELETE FROM head_0 WHERE id = ?1", "DELETE FROM head_1 WHERE id = ?1"];
        if sql.prepare_cached(DELETES[table_of(id)])?.execute([id])? > 0 {
            self.bytes[table_of(id)] -= weight;
        }
        Ok(())
    }

    /// Lets the other table, which is empty, take the new batches.
    pub(super) fn freeze(&mut self, sql: &Connection) -> rusqlite::Result<()> {
        self.active = 1 - self.active;
        sql.execute("UPDATE volume SET head = ?1", [self.active == 1]).map(drop)
    }

    /// Empties the other table. With `overwrites`, its content also leaves the pages, which costs writing them.
    pub(super) fn clear_frozen(&mut self, sql: &Connection, overwrites: bool) -> rusqlite::Result<()> {
        self.bytes[1 - self.active] = 0;
        sql.pragma_update(None, "secure_delete", overwrites)?;
        let cleared = sql.execute(&format!("DELETE FROM head_{}", 1 - self.active), []);
        sql.pragma_update(None, "secure_delete", false).and(cleared.map(drop))
    }
}

/// Returns a row that can be kept for long: its data may be a part of a large network buffer.
pub(super) fn detached(row: &Row) -> Row {
    Row { data: Bytes::copy_from_slice(&row.data), ..*row }
}
