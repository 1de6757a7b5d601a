//! The checksums that schema 8 of `pubsub.sqlite` and schema 5 of `meta.sqlite` add, and their
//! removal for a downgrade.

use crate::store::digest::{self, Tables};
use crate::store::head::Head;
use rusqlite::Connection;

/// The columns that schema 8 adds, as pairs of table and column name. SQLite adds a column without
/// rewriting existing rows, so the upgrade needs no disk space for a copy of the head.
pub(in crate::store) const ADDED_COLUMNS: [(&str, &str); 8] = [
    ("part", "verified_epoch"),
    ("part", "verified_end"),
    ("part", "checksum"),
    ("extent", "checksum"),
    ("head_0", "digest"),
    ("head_1", "digest"),
    ("volume", "digest"),
    ("volume", "next_head_id"),
];

/// The tables and columns that the digest (whole-file checksum) of `pubsub.sqlite` covers, in
/// addition to the head. Two tables are left out: `volume` is verified by comparing it with
/// `meta.sqlite`, and `topic_name` is informational only.
pub(in crate::store) const RECORDS_TABLES: &Tables = &[
    ("epoch", "part, leader_epoch, start_offset"),
    (
        "producer_batch",
        "part, pid, base_offset, pepoch, first_seq, count, ts",
    ),
    (
        "compaction",
        "part, clean_end, records, settling_end, settling_since",
    ),
    (
        "part",
        "id, topic_id, no, leader_epoch, log_start, log_end, hw, bytes, verified_epoch, verified_end, checksum",
    ),
    (
        "extent",
        "part, end_offset, start_offset, segment, first_row, bytes, min_ts, max_ts, producer_ts, checksum",
    ),
    ("segment", "id, file_bytes, bytes, live_bytes, dead_since"),
    ("segment_seal", "segment, seal"),
    ("dropped", "part"),
    ("key", "seal, key_id, salt, check_value"),
    ("receipt", "id, topic_id, no, until_ms, seal, data"),
    (
        "transaction_batch",
        "part, base_offset, end_offset, pid, pepoch, kind",
    ),
];

/// The subset of `RECORDS_TABLES` that a running broker reads for one replica at a time.
pub(in crate::store) const REPLICA_TABLES: &Tables = RECORDS_TABLES.split_at(3).0;

/// The tables and columns that the digest (whole-file checksum) of `meta.sqlite` covers. The
/// columns with the serialized image are left out, because each has its own SHA-256 hash. Events
/// are left out because they are informational only.
pub(in crate::store) const META_TABLES: &Tables = &[
    (
        "volume",
        "one, cluster_id, broker_id, storage_id, boot, epoch, voted_for, voted_storage, committed_epoch, committed_version",
    ),
    ("records_file", "one, boot"),
    ("accepted", "one, epoch, version, sha256, topics"),
    ("topic", "id, sha256"),
];

/// Upgrades `pubsub.sqlite` from schema 7 to schema 8, which adds the checksums.
pub(super) fn add_to_records(sql: &Connection) -> rusqlite::Result<()> {
    add_columns(sql, &ADDED_COLUMNS)?;
    for (table, columns) in RECORDS_TABLES {
        if let Some(covered) = columns.strip_suffix(", checksum") {
            sql.execute(
                &format!("UPDATE {table} SET checksum = checksum({covered})"),
                [],
            )?;
        }
    }

    // A newly created file has no row in the table `volume` yet. The digest (whole-file checksum)
    // of such a file is computed later, when that row is written.
    if sql.query_row("SELECT EXISTS(SELECT 1 FROM volume)", [], |row| row.get(0))? {
        reset_digest(sql)?;
    }
    Ok(())
}

/// Recomputes and stores the digest, so that the current content of `pubsub.sqlite` is accepted as
/// correct.
pub(in crate::store) fn reset_digest(sql: &Connection) -> rusqlite::Result<()> {
    let (head, _) = Head::load(sql, |_, _| {})?;
    head.save_digest(sql, digest::compute(sql, RECORDS_TABLES)?)
}

/// Computes and stores the initial digest (whole-file checksum) of `meta.sqlite`.
pub(super) fn add_to_meta(sql: &Connection) -> rusqlite::Result<()> {
    sql.execute(
        "INSERT INTO last_write VALUES (0, ?1)",
        [digest::compute(sql, META_TABLES)?],
    )
    .map(drop)
}

pub(in crate::store) fn add_columns(sql: &Connection, columns: &Tables) -> rusqlite::Result<()> {
    let add = |(table, column): &(&str, &str)| {
        sql.execute_batch(&format!("ALTER TABLE {table} ADD COLUMN {column} INTEGER"))
    };
    columns.iter().try_for_each(add)
}

pub(in crate::store) fn drop_columns(sql: &Connection, columns: &Tables) -> rusqlite::Result<()> {
    let remove = |(table, column): &(&str, &str)| {
        sql.execute_batch(&format!("ALTER TABLE {table} DROP COLUMN {column}"))
    };
    columns.iter().try_for_each(remove)
}

/// Makes a file of schema 7 appear as schema 8 to this connection, without changing the file. It
/// creates temporary views that shadow the tables and supply the columns that schema 8 adds.
pub(super) fn emulate(sql: &Connection) -> rusqlite::Result<()> {
    digest::define_functions(sql)?;
    for added in ADDED_COLUMNS.chunk_by(|one, other| one.0 == other.0) {
        let table = added[0].0;
        let covered = RECORDS_TABLES.iter().find(|(name, _)| *name == table);
        let covered = covered.and_then(|(_, columns)| columns.strip_suffix(", checksum"));

        let mut query = format!("SELECT * FROM main.{table}");
        for (_, column) in added {
            query = match covered.filter(|_| *column == "checksum") {
                Some(covered) => {
                    format!("SELECT *, checksum({covered}) AS checksum FROM ({query})")
                }
                None => format!("SELECT *, NULL AS {column} FROM ({query})"),
            };
        }
        sql.execute_batch(&format!("CREATE TEMP VIEW {table} AS {query}"))?;
    }
    Ok(())
}
