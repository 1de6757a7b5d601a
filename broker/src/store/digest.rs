//! Row checksums and whole-file digests, which detect corruption. SQLite provides neither.
//!
//! A file's *digest* is the XOR of the hashes of all its rows, and each commit stores the new
//! digest. The digest reveals any changed, missing or outdated row, but verifying it requires
//! reading the whole file. A running broker therefore uses two cheaper checks. Rows that are read
//! individually have their own *checksum*. Rows that are read for one replica at a time are
//! compared with a per-replica digest in memory.
//!
//! Temporary SQL triggers update the digest, so no statement can omit the update. When a row is
//! overwritten or deleted, the trigger removes the hash of the row as it was actually stored. If
//! that row was corrupt, the digest stays wrong, so the corruption can still be detected.

use super::error::corrupt;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};

/// A list of SQL tables. Each entry is a table's name and a comma-separated list of the columns
/// that are included in the hash of each row.
pub(super) type Tables = [(&'static str, &'static str)];

/// Hashes the values of a row. The hash function is part of the file format.
///
/// A digest combines row hashes with XOR. With a linear function such as a CRC, the same change to
/// two rows would cancel out in the digest. This function is not linear, so it avoids that problem.
pub(super) fn hash<'a>(values: impl IntoIterator<Item = ValueRef<'a>>) -> i64 {
    let mut state = 0;
    for value in values {
        state = match value {
            ValueRef::Null => mix(state, 1),
            ValueRef::Integer(number) => mix(mix(state, 2), number.cast_unsigned()),
            ValueRef::Real(number) => mix(mix(state, 3), number.to_bits()),
            ValueRef::Text(bytes) => mix_bytes(mix(state, 4), bytes),
            ValueRef::Blob(bytes) => mix_bytes(mix(state, 5), bytes),
        };
    }
    state.cast_signed()
}

fn mix_bytes(state: u64, bytes: &[u8]) -> u64 {
    bytes
        .chunks(8)
        .fold(mix(state, bytes.len() as u64), |state, chunk| {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            mix(state, u64::from_le_bytes(word))
        })
}

/// Mixes one word into the hash state. Every step is reversible, so a change within one word always
/// changes the hash.
fn mix(state: u64, word: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let state = (state ^ word).wrapping_mul(ODD);
    let state = (state ^ (state >> 32)).wrapping_mul(ODD);
    state ^ (state >> 29)
}

/// Returns a row's checksum. It uses only 32 of the 64 bits of the row's hash, to keep rows small.
fn checksum<'a>(values: impl IntoIterator<Item = ValueRef<'a>>) -> i64 {
    hash(values) >> 32
}

/// Defines two SQL functions: `checksum(values…)`, and `toggle(digest, values…)`, which adds a
/// row's hash to a digest or removes it.
pub(super) fn define_functions(sql: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    sql.create_scalar_function("checksum", -1, flags, |call: &mut Context<'_>| {
        Ok(checksum((0..call.len()).map(|index| call.get_raw(index))))
    })?;
    sql.create_scalar_function("toggle", -1, flags, |call: &mut Context<'_>| {
        Ok(call.get::<i64>(0)? ^ hash((1..call.len()).map(|index| call.get_raw(index))))
    })
}

/// Verifies a row whose last column is the checksum of the others.
pub(super) fn verify_row(table: &str, row: &Row<'_>) -> rusqlite::Result<()> {
    let last = row.as_ref().column_count() - 1;
    let expected = checksum((0..last).map(|index| row.get_ref_unwrap(index)));
    if row.get_ref(last)? != ValueRef::Integer(expected) {
        return Err(corrupt(format!(
            "a row of the table {table} does not match its checksum"
        )));
    }
    Ok(())
}

/// Returns the digest of `tables`, computed from their definitions and all of their rows.
pub(super) fn compute(sql: &Connection, tables: &Tables) -> rusqlite::Result<i64> {
    let mut digest = 0;
    for (table, columns) in tables {
        digest ^= of_definition(sql, table)?;

        let mut statement = sql.prepare(&format!("SELECT '{table}', {columns} FROM {table}"))?;
        let count = statement.column_count();
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            digest ^= hash((0..count).map(|index| row.get_ref_unwrap(index)));
        }
    }
    Ok(digest)
}

fn of_definition(sql: &Connection, table: &str) -> rusqlite::Result<i64> {
    sql.query_row(
        "SELECT sql FROM sqlite_schema WHERE name = ?1",
        [table],
        |row| Ok(hash([row.get_ref(0)?])),
    )
}

/// Compares a computed digest with the stored one.
pub(super) fn verify(computed: i64, stored: i64) -> rusqlite::Result<()> {
    if computed != stored {
        return Err(corrupt(
            "its rows do not match the digest of its last commit",
        ));
    }
    Ok(())
}

/// Runs SQLite's integrity check. It covers the structures that reading all rows does not verify:
/// search keys, indexes and the list of free pages.
pub(super) fn verify_pages(sql: &Connection) -> rusqlite::Result<()> {
    let report: String = sql.query_row("PRAGMA main.integrity_check(1)", [], |row| row.get(0))?;
    if report != "ok" {
        return Err(corrupt(report.lines().last().unwrap_or_default()));
    }
    Ok(())
}

/// Installs triggers that update the digest of `tables` whenever this connection changes a row. The
/// digest is kept in the temporary table `tracked`. `digest` must be the current digest of
/// `tables`.
pub(super) fn track(sql: &Connection, tables: &Tables, digest: i64) -> rusqlite::Result<()> {
    // Enable `recursive_triggers`. Without it, the `DELETE` trigger does not fire for a row that
    // `INSERT OR REPLACE` replaces.
    sql.execute_batch("PRAGMA recursive_triggers=ON; CREATE TEMP TABLE tracked(digest INTEGER)")?;
    sql.execute("INSERT INTO tracked VALUES (?1)", [digest])?;

    for (table, columns) in tables {
        let toggle = |digest: &str, row: &str| {
            format!(
                "toggle({digest}, '{table}', {row}.{})",
                columns.replace(", ", &format!(", {row}."))
            )
        };
        let events = [
            ("INSERT", toggle("digest", "new")),
            ("DELETE", toggle("digest", "old")),
            ("UPDATE", toggle(&toggle("digest", "old"), "new")),
        ];
        for (event, digest) in events {
            sql.execute_batch(&format!(
                "CREATE TEMP TRIGGER {table}_{event} AFTER {event} ON main.{table}
                 BEGIN UPDATE tracked SET digest = {digest}; END"
            ))?;
        }
    }
    Ok(())
}

/// Returns the digest of the tracked tables, including the changes of the current transaction.
pub(super) fn tracked(sql: &Connection) -> rusqlite::Result<i64> {
    sql.prepare_cached("SELECT digest FROM tracked")?
        .query_row([], |row| row.get(0))
}

/// Makes a connection keep a digest of each replica's rows, for [`rows_of`]. The tables must
/// already have been verified, and must never be changed with `UPDATE`.
pub(super) fn track_replicas(sql: &Connection, tables: &Tables) -> rusqlite::Result<()> {
    // Combines two digests with XOR. SQLite has no XOR operator, so it is computed as
    // `(a | b) & ~(a & b)`.
    const MERGE: &str = "ON CONFLICT DO UPDATE SET digest = (digest | excluded.digest) & ~(digest & excluded.digest)";
    sql.execute_batch(
        "CREATE TEMP TABLE tracked_replica(part, name, digest, PRIMARY KEY(part, name)) WITHOUT ROWID",
    )?;

    for (table, columns) in tables {
        sql.execute_batch(&format!(
            "INSERT INTO tracked_replica SELECT part, '{table}', toggle(0, {columns}) FROM {table} WHERE true {MERGE}"
        ))?;
        for (event, row) in [("INSERT", "new"), ("DELETE", "old")] {
            let values = columns.replace(", ", &format!(", {row}."));
            sql.execute_batch(&format!(
                "CREATE TEMP TRIGGER {table}_replica_{event} AFTER {event} ON main.{table} BEGIN
                 INSERT INTO tracked_replica VALUES ({row}.part, '{table}', toggle(0, {row}.{values})) {MERGE}; END"
            ))?;
        }
    }
    Ok(())
}

/// Reads a replica's rows from `table`, and verifies them against the replica's digest. `sql` must
/// be the connection that [tracks](track_replicas) those digests.
pub(super) fn rows_of<T>(
    sql: &Connection,
    table: &str,
    part: i64,
    read: impl Fn(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    let mut statement = sql.prepare_cached(&format!(
        "SELECT * FROM {table} WHERE part = ?1 ORDER BY 1, 2"
    ))?;
    let count = statement.column_count();
    let mut digest = 0;
    let rows = statement.query_map([part], |row| {
        digest ^= hash((0..count).map(|index| row.get_ref_unwrap(index)));
        read(row)
    })?;
    let rows = rows.collect::<rusqlite::Result<_>>()?;

    let tracked =
        "SELECT coalesce((SELECT digest FROM tracked_replica WHERE part = ?1 AND name = ?2), 0)";
    verify(
        digest,
        sql.prepare_cached(tracked)?
            .query_row((part, table), |row| row.get(0))?,
    )?;
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_the_stored_format() {
        let row = [
            ValueRef::Null,
            ValueRef::Integer(-7),
            ValueRef::Text(b"part"),
            ValueRef::Blob(b"123456789"),
        ];
        assert_eq!(hash(row), 8_179_327_574_271_622_156);
    }
}
