//! The head, which holds the newest batches of all partitions. Batches are appended in arrival
//! order to one of two tables, and are also kept in memory.
//!
//! While one table is flushed to segments, the other table receives new batches. Two tables are
//! used because SQLite can empty a whole table without writing its pages, but cannot delete a range
//! of rows that cheaply.
//!
//! Each commit stores the file's [digest](super::digest). If the commit inserts head rows, the
//! digest goes into the last of those rows, so that no additional page has to be written. Otherwise
//! the digest goes into the table `volume`.

use super::digest;
use super::error::corrupt;
use super::numbers::{integer, unsigned};
use super::row::{HEADER_COLUMNS, Row};
use bytes::Bytes;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params};

/// Overhead of a row in memory and in its table, in addition to its data, in bytes.
const ROW_BYTES: u64 = 160;

/// A batch in the head.
#[derive(Debug)]
pub(super) struct HeadRow {
    /// The row id. Its lowest bit indicates whether the row is in the table `head_0` or `head_1`.
    pub(super) id: i64,
    pub(super) row: Row,
    /// The encoded changes that this batch makes to the state of idempotent producers.
    /// [`super::producers`] defines the encoding.
    pub(super) producers: Box<[u8]>,
    /// The hash of this row. The digest (checksum) of `pubsub.sqlite` is the XOR of the hashes of
    /// all its rows.
    hash: i64,
}

/// The information needed to delete a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeadRow {
    pub(super) id: i64,
    weight: u64,
    hash: i64,
}

impl HeadRow {
    fn new(id: i64, part: i64, row: Row, producers: Box<[u8]>) -> Self {
        // The hash does not cover the batch's data or its CRC. If either is corrupt, the CRC check
        // detects it, and that single batch can be repaired from another replica.
        let numbers = [
            id,
            part,
            integer(row.header.base),
            row.header.count.into(),
            row.header.leader_epoch.into(),
            row.header.base_ts,
            row.header.max_ts,
            row.producer_ts,
            row.flags.into(),
            integer(row.bytes),
        ];
        let others = [
            row.seal.map_or(ValueRef::Null, ValueRef::Integer),
            ValueRef::Blob(&producers),
        ];
        let hash = digest::hash(numbers.map(ValueRef::Integer).into_iter().chain(others));

        Self {
            id,
            row,
            producers,
            hash,
        }
    }

    pub(super) fn dead(&self) -> DeadRow {
        DeadRow {
            id: self.id,
            weight: self.weight(),
            hash: self.hash,
        }
    }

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

/// The state of the head's two tables, `head_0` and `head_1`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    /// The index (0 or 1) of the head table that receives new batches.
    pub(super) active: usize,
    /// An even number that is higher than all existing row ids. The next row's id is this number
    /// plus the index of the active table.
    pub(super) next_id: i64,
    /// For each of the two head tables, the total size of its rows in bytes, including the overhead
    /// of each row. Obsolete rows count until they are deleted from the table.
    pub(super) bytes: [u64; 2],
    digests: [i64; 2],
}

impl Head {
    /// Reads both head tables, and calls `found` with the replica id and the contents of each row.
    /// Returns the head's state, and the expected digest (checksum) of the other tables in
    /// `pubsub.sqlite`.
    pub(super) fn load(
        sql: &Connection,
        mut found: impl FnMut(i64, HeadRow),
    ) -> rusqlite::Result<(Self, i64)> {
        let volume = "SELECT head, coalesce(next_head_id, 0), coalesce(digest, 0) FROM volume";
        let (active, next_id, saved): (i64, i64, i64) =
            sql.query_row(volume, [], |row| row.try_into())?;

        let mut head = Self {
            active: table_of(active),
            next_id,
            ..Self::default()
        };
        let mut newest_digest = saved ^ next_id;

        for table in 0..2 {
            let columns = format!(
                "base_offset, {HEADER_COLUMNS}, data, id, part, producer_ts, producers, coalesce(digest, 0)"
            );
            let mut statement = sql.prepare(&format!("SELECT {columns} FROM head_{table}"))?;
            let mut rows = statement.query([])?;

            while let Some(stored) = rows.next()? {
                let id = stored.get(10)?;
                let part = stored.get(11)?;
                if table_of(id) != table {
                    return Err(corrupt(format!(
                        "row {id} does not belong in the table head_{table}"
                    )));
                }

                // Find the digest of the most recent commit. Each commit stores its digest either
                // in the table `volume` or in its last new head row. A row with an id of at least
                // `next_id` is newer than every digest seen so far.
                if id >= head.next_id {
                    head.next_id = (id | 1).saturating_add(1);
                    newest_digest = stored.get(14)?;
                }

                let row = Row::read(unsigned(stored, 0)?, stored.get(12)?, stored)?;
                let producers: Vec<u8> = stored.get(13)?;
                let row = HeadRow::new(id, part, row, producers.into());
                head.bytes[table] += row.weight();
                head.digests[table] ^= row.hash;
                found(part, row);
            }
        }

        Ok((head, newest_digest ^ head.digest()))
    }

    fn digest(&self) -> i64 {
        self.digests[0] ^ self.digests[1] ^ i64::from(self.active == 1)
    }

    /// Stores the digest (checksum) of `pubsub.sqlite` for a commit that inserts no head row.
    /// `others` is the digest of all tables outside the head.
    pub(super) fn save_digest(&self, sql: &Connection, others: i64) -> rusqlite::Result<()> {
        sql.prepare_cached("UPDATE volume SET digest = ?1, next_head_id = ?2")?
            .execute([others ^ self.digest() ^ self.next_id, self.next_id])?;
        Ok(())
    }

    /// Runs `change` in a transaction, and commits it together with the file's new digest. `change`
    /// must not modify the head or the logs.
    pub(super) fn commit<T>(
        &self,
        sql: &Connection,
        change: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let transaction = sql.unchecked_transaction()?;
        let result = change(sql)?;
        self.save_digest(sql, digest::tracked(sql)?)?;
        transaction.commit()?;
        Ok(result)
    }

    /// Returns the total size of the rows in both head tables in bytes, including the overhead of
    /// each row.
    pub(super) fn total_bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }

    /// Returns whether the inactive head table (the one that receives no new batches) still has
    /// rows that must be flushed to segments.
    pub(super) fn has_frozen(&self) -> bool {
        self.bytes[1 - self.active] > 0
    }

    /// Assigns an id to a row, without inserting it yet.
    pub(super) fn admit(&mut self, part: i64, row: Row, producers: Box<[u8]>) -> HeadRow {
        let id = self.next_id + i64::from(self.active == 1);
        self.next_id += 2;
        HeadRow::new(id, part, row, producers)
    }

    /// Inserts a row. If `is_last` is set, the row is the last one of its commit, and the file's
    /// digest is stored in it.
    pub(super) fn insert(
        &mut self,
        sql: &Connection,
        part: i64,
        new: &HeadRow,
        is_last: bool,
    ) -> rusqlite::Result<()> {
        const INSERTS: [&str; 2] = [
            "INSERT INTO head_0 VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            "INSERT INTO head_1 VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        ];

        debug_assert!(
            new.id < self.next_id,
            "a row is admitted before it is inserted"
        );
        self.digests[new.table()] ^= new.hash;
        let digest = if is_last {
            Some(digest::tracked(sql)? ^ self.digest())
        } else {
            None
        };

        let Row {
            header,
            producer_ts,
            flags,
            seal,
            data,
            ..
        } = &new.row;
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
            digest,
        ])?;

        self.bytes[new.table()] += new.weight();
        Ok(())
    }

    /// Deletes a row from its head table, and updates that table's size and digest. Does nothing if
    /// the table does not contain the row.
    pub(super) fn delete(&mut self, sql: &Connection, row: DeadRow) -> rusqlite::Result<()> {
        const DELETES: [&str; 2] = [
            "DELETE FROM head_0 WHERE id = ?1",
            "DELETE FROM head_1 WHERE id = ?1",
        ];

        let table = table_of(row.id);
        let deleted = sql.prepare_cached(DELETES[table])?.execute([row.id])?;
        if deleted > 0 {
            self.bytes[table] -= row.weight;
            self.digests[table] ^= row.hash;
        }
        Ok(())
    }

    /// Directs new batches to the other table, which must be empty.
    pub(super) fn freeze(&mut self, sql: &Connection) -> rusqlite::Result<()> {
        debug_assert!(
            !self.has_frozen(),
            "a table is empty when it becomes active"
        );

        self.active = 1 - self.active;
        sql.execute("UPDATE volume SET head = ?1", [self.active == 1])?;
        Ok(())
    }

    /// Empties the inactive table. If `overwrites` is set, the deleted data is also erased from the
    /// file. That is slower, because the freed pages must be written.
    pub(super) fn clear_frozen(
        &mut self,
        sql: &Connection,
        overwrites: bool,
    ) -> rusqlite::Result<()> {
        let frozen = 1 - self.active;
        self.bytes[frozen] = 0;
        self.digests[frozen] = 0;

        // `secure_delete` applies to the whole connection, so turn it off again even if the
        // deletion fails.
        sql.pragma_update(None, "secure_delete", overwrites)?;
        let cleared = sql.execute(&format!("DELETE FROM head_{frozen}"), []);
        sql.pragma_update(None, "secure_delete", false)?;
        cleared.map(drop)
    }
}

/// Returns a copy of a row with its data in a separate allocation. The original's data may be a
/// slice of a large network buffer, and keeping the original would keep that whole buffer in
/// memory.
pub(super) fn detached(row: &Row) -> Row {
    Row {
        data: Bytes::copy_from_slice(&row.data),
        ..*row
    }
}
