//! The SQLite files: how they are opened, their schemas, and how an older schema is upgraded. A
//! newer schema is rejected.

pub(super) mod checksums;
mod views;

use super::{OpenError, checkpoint, digest};
use pubsub_core::ids::StorageId;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};
use std::path::Path;

/// The exclusive upper limit of offsets. Files migrated from releases without segments impose it,
/// because their row ids have only 40 bits for the offset.
pub(crate) const OFFSET_END: u64 = 1 << 40;
/// The number of the "migrated file". When a volume from a release without segments is upgraded,
/// its old `pubsub.sqlite` becomes the segment with this number.
pub(super) const MIGRATED: i64 = 0;
pub(super) const SEGMENT_PAGE_BYTES: u64 = 16 << 10;
const SEGMENT_APPLICATION_ID: i64 = 0x5053_4253;
const SEGMENT_VERSION: i64 = 1;
/// The last schema version in which `pubsub.sqlite` held all records, without segments.
const UNSEGMENTED: usize = 6;
/// The minimum SQLite version. In earlier versions, a checkpoint with several open connections
/// could lose committed pages of the WAL.
const SQLITE_MIN: i32 = 3_051_003;
/// Capacity of each connection's prepared statement cache. It exceeds the number of statements in
/// the store.
const STATEMENTS_MAX: usize = 80;

/// The application id and schema migrations of one kind of file.
pub(crate) struct FileKind {
    application_id: i64,
    /// One migration for each schema version, starting from an empty file.
    migrations: &'static [&'static str],
    /// The last schema version before a format change that cannot be applied in place. An older
    /// file is upgraded in place only up to this version. [`super::migrate`] then converts it to
    /// the new format.
    barrier: usize,
    /// Runs after the SQL of the last entry in `migrations`, in the same transaction, for upgrade
    /// steps that need Rust code.
    finish: fn(&Connection) -> rusqlite::Result<()>,
}

/// The application id and schema migrations of `pubsub.sqlite`, the main database file for records.
pub(crate) const RECORDS: FileKind = FileKind {
    application_id: 0x5053_4252,
    migrations: &[
        RECORDS_1, RECORDS_2, RECORDS_3, RECORDS_4, RECORDS_5, RECORDS_6, RECORDS_7, RECORDS_8,
    ],
    barrier: UNSEGMENTED,
    finish: |sql| {
        checksums::add_to_records(sql).and_then(|()| sql.execute_batch(&views::records()))
    },
};
/// The first schema of `pubsub.sqlite` that supports segments. It has no checksums yet. A file with
/// an older schema is converted to this one.
pub(super) const RECORDS_WITHOUT_CHECKSUMS: FileKind = FileKind {
    migrations: RECORDS.migrations.split_at(UNSEGMENTED + 1).0,
    finish: |_| Ok(()),
    ..RECORDS
};
/// The schema of `pubsub.sqlite` that a downgrade to release 0.2.0 writes. It is deliberately one
/// version older than the schema that 0.2.0 uses. Release 0.2.0 therefore upgrades the file when it
/// starts, and that upgrade creates the SQL views that 0.2.0 expects.
pub(super) const RECORDS_FOR_ROLLBACK: FileKind = FileKind {
    migrations: RECORDS.migrations.split_at(UNSEGMENTED - 1).0,
    barrier: 0,
    finish: |_| Ok(()),
    ..RECORDS
};
/// The application id and schema migrations of `meta.sqlite`, which stores the election state and
/// the cluster metadata. The broker keeps two copies of that file, and both use this schema.
pub(crate) const META: FileKind = FileKind {
    application_id: 0x5053_424d,
    migrations: &[META_1, META_2, META_3, META_4, META_5],
    barrier: 0,
    finish: checksums::add_to_meta,
};

const RECORDS_1: &str = "
CREATE TABLE volume(one INTEGER PRIMARY KEY CHECK(one = 1), storage_id BLOB NOT NULL);
CREATE TABLE part(id INTEGER PRIMARY KEY, topic_id BLOB NOT NULL, no INTEGER NOT NULL, leader_epoch INTEGER NOT NULL,
    log_start INTEGER NOT NULL, log_end INTEGER NOT NULL, hw INTEGER NOT NULL, bytes INTEGER NOT NULL, UNIQUE(topic_id, no));
CREATE TABLE batch(id INTEGER PRIMARY KEY, count INTEGER NOT NULL, leader_epoch INTEGER NOT NULL, base_ts INTEGER NOT NULL,
    max_ts INTEGER NOT NULL, producer BLOB, crc INTEGER NOT NULL, flags INTEGER NOT NULL, seal INTEGER, data BLOB NOT NULL);
CREATE TABLE epoch(part INTEGER NOT NULL, leader_epoch INTEGER NOT NULL, start_offset INTEGER NOT NULL,
    PRIMARY KEY(part, leader_epoch)) WITHOUT ROWID;
CREATE TABLE producer(part INTEGER NOT NULL, pid BLOB NOT NULL, pepoch INTEGER NOT NULL, last_seq INTEGER NOT NULL,
    last_offset INTEGER NOT NULL, ts INTEGER NOT NULL, PRIMARY KEY(part, pid)) WITHOUT ROWID;
CREATE TABLE dropped(part INTEGER PRIMARY KEY);
CREATE TABLE topic_name(topic_id BLOB PRIMARY KEY, name TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE key(seal INTEGER PRIMARY KEY, key_id TEXT NOT NULL, salt BLOB NOT NULL, check_value BLOB NOT NULL);
";

/// Adds the table `producer_batch`, which stores the state of idempotent producers with one row per
/// batch. Also drops the table `producer`. This loses no data, because no release wrote to that
/// table.
const RECORDS_2: &str = "
DROP TABLE producer;
CREATE TABLE producer_batch(part INTEGER NOT NULL, pid BLOB NOT NULL, base_offset INTEGER NOT NULL, pepoch INTEGER NOT NULL,
    first_seq INTEGER NOT NULL, count INTEGER NOT NULL, ts INTEGER NOT NULL, PRIMARY KEY(part, pid, base_offset)) WITHOUT ROWID;
";

/// Adds the column `boot`: the broker's boot count (the number of times it has started) when it
/// last opened this file. The column is null in a file that was just upgraded.
const RECORDS_3: &str = "
ALTER TABLE volume ADD COLUMN boot INTEGER;
";

/// Changes only the views, which now show whether a batch is compressed.
const RECORDS_4: &str = "";

/// Changes no table. From this version on, a replica's row in `part` may lag behind its newest
/// batches. Earlier releases would treat that as corruption, so the version number is raised to
/// make them reject the file.
const RECORDS_5: &str = "";

/// Adds the compaction progress of logs.
const RECORDS_6: &str = "
CREATE TABLE compaction(part INTEGER PRIMARY KEY, clean_end INTEGER NOT NULL, records INTEGER NOT NULL,
    settling_end INTEGER, settling_since INTEGER);
";

/// Adds the tables for the head (the staging area for new batches), for the catalog of segments and
/// for transactions. This migration runs only when a new file is created. A file with an older
/// schema is converted instead of being upgraded in place.
const RECORDS_7: &str = "
DROP TABLE batch;
ALTER TABLE volume ADD COLUMN head INTEGER NOT NULL DEFAULT 0;
CREATE TABLE head_0(id INTEGER PRIMARY KEY, part INTEGER NOT NULL, base_offset INTEGER NOT NULL, count INTEGER NOT NULL,
    leader_epoch INTEGER NOT NULL, base_ts INTEGER NOT NULL, max_ts INTEGER NOT NULL, producer_ts INTEGER NOT NULL,
    crc INTEGER NOT NULL, flags INTEGER NOT NULL, seal INTEGER, producers BLOB NOT NULL, data BLOB NOT NULL);
CREATE TABLE head_1(id INTEGER PRIMARY KEY, part INTEGER NOT NULL, base_offset INTEGER NOT NULL, count INTEGER NOT NULL,
    leader_epoch INTEGER NOT NULL, base_ts INTEGER NOT NULL, max_ts INTEGER NOT NULL, producer_ts INTEGER NOT NULL,
    crc INTEGER NOT NULL, flags INTEGER NOT NULL, seal INTEGER, producers BLOB NOT NULL, data BLOB NOT NULL);
CREATE TABLE segment(id INTEGER PRIMARY KEY AUTOINCREMENT, file_bytes INTEGER NOT NULL DEFAULT 0, bytes INTEGER NOT NULL DEFAULT 0,
    live_bytes INTEGER NOT NULL DEFAULT 0, dead_since INTEGER);
CREATE TABLE segment_seal(segment INTEGER NOT NULL, seal INTEGER NOT NULL, PRIMARY KEY(segment, seal)) WITHOUT ROWID;
CREATE TABLE extent(part INTEGER NOT NULL, end_offset INTEGER NOT NULL, start_offset INTEGER NOT NULL, segment INTEGER NOT NULL,
    first_row INTEGER NOT NULL, bytes INTEGER NOT NULL, min_ts INTEGER NOT NULL, max_ts INTEGER NOT NULL,
    producer_ts INTEGER NOT NULL, PRIMARY KEY(part, end_offset)) WITHOUT ROWID;
CREATE INDEX extent_by_segment ON extent(segment);
CREATE TABLE receipt(id INTEGER PRIMARY KEY, topic_id BLOB NOT NULL, no INTEGER NOT NULL, until_ms INTEGER NOT NULL, seal INTEGER,
    data BLOB NOT NULL);
CREATE TABLE transaction_batch(part INTEGER NOT NULL, base_offset INTEGER NOT NULL, end_offset INTEGER NOT NULL,
    pid INTEGER NOT NULL, pepoch INTEGER NOT NULL, kind INTEGER NOT NULL, PRIMARY KEY(part, base_offset)) WITHOUT ROWID;
";

/// Adds checksums. [`checksums::add_to_records`] does the work.
const RECORDS_8: &str = "";

/// The schema of a segment file. The broker looks up batches only by the column `id`. The column
/// `base_offset` exists only for the SQL views.
const SEGMENT_1: &str = "
CREATE TABLE volume(storage_id BLOB NOT NULL, segment INTEGER NOT NULL);
CREATE TABLE part(id INTEGER PRIMARY KEY, topic_id BLOB NOT NULL, no INTEGER NOT NULL, topic TEXT NOT NULL);
CREATE TABLE batch(id INTEGER PRIMARY KEY, part INTEGER NOT NULL, base_offset INTEGER NOT NULL, count INTEGER NOT NULL,
    leader_epoch INTEGER NOT NULL, base_ts INTEGER NOT NULL, max_ts INTEGER NOT NULL, crc INTEGER NOT NULL, flags INTEGER NOT NULL,
    seal INTEGER, data BLOB NOT NULL);
";

const META_1: &str = "
CREATE TABLE volume(one INTEGER PRIMARY KEY CHECK(one = 1), cluster_id BLOB, broker_id INTEGER NOT NULL,
    storage_id BLOB NOT NULL, boot INTEGER NOT NULL, epoch INTEGER NOT NULL, voted_for INTEGER,
    committed_epoch INTEGER NOT NULL, committed_version INTEGER NOT NULL);
CREATE TABLE accepted(one INTEGER PRIMARY KEY CHECK(one = 1), epoch INTEGER NOT NULL, version INTEGER NOT NULL,
    sha256 BLOB NOT NULL, image BLOB NOT NULL);
CREATE TABLE event(id INTEGER PRIMARY KEY AUTOINCREMENT, at_ms INTEGER NOT NULL, event TEXT NOT NULL);
";

/// Adds the storage id (volume identity) of the candidate that this broker voted for. Votes stored
/// by older versions have no storage id. Such a vote still prevents a vote for another broker in
/// the same epoch.
const META_2: &str = "
ALTER TABLE volume ADD COLUMN voted_storage BLOB;
";

/// Adds a table for the boot count (the number of times the broker has started) that was last
/// written to `pubsub.sqlite`. At startup, the broker uses it to check that `pubsub.sqlite` matches
/// `meta.sqlite`.
const META_3: &str = "
CREATE TABLE records_file(one INTEGER PRIMARY KEY CHECK(one = 1), boot INTEGER);
";

/// Stores each topic of the accepted image in its own row, so that a metadata change writes only
/// the affected topics. The column `accepted.topics` holds the number of those rows, or null if the
/// image is still stored as a single text.
const META_4: &str = "
CREATE TABLE topic(id BLOB PRIMARY KEY, sha256 BLOB NOT NULL, entry BLOB NOT NULL) WITHOUT ROWID;
ALTER TABLE accepted ADD COLUMN topics INTEGER;
";

/// Adds a digest and a write counter. The broker keeps two copies of `meta.sqlite`. The digest
/// shows whether a copy is intact, and the counter shows which copy is newer.
const META_5: &str = "
CREATE TABLE last_write(generation INTEGER NOT NULL, digest INTEGER NOT NULL);
";

/// Rejects an SQLite library that is known to lose committed data.
///
/// # Errors
/// [`OpenError::OldSqlite`].
pub(crate) fn check_sqlite() -> Result<(), OpenError> {
    let found = rusqlite::version_number();
    if found < SQLITE_MIN {
        Err(OpenError::OldSqlite {
            found: rusqlite::version(),
        })
    } else {
        Ok(())
    }
}

/// Opens a file for its single writer, and creates or upgrades its schema. Another application's
/// file is left untouched.
///
/// # Errors
/// [`OpenError::NotOurs`], [`OpenError::Newer`], or an SQLite error.
pub(crate) fn open_writer(path: &Path, kind: &FileKind) -> Result<Connection, OpenError> {
    let failed = |source| OpenError::sqlite(path, source);
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(path, flags).map_err(failed)?;
    checkpoint::keep_log_on_close(&connection, true).map_err(failed)?;
    let version = check_identity(&connection, path, kind)?;
    configure_writer(&connection).map_err(failed)?;
    digest::define_functions(&connection).map_err(failed)?;
    migrate(&mut connection, kind, version).map_err(failed)?;
    Ok(connection)
}

/// Opens `pubsub.sqlite` for reading only.
///
/// # Errors
/// An SQLite error.
pub(crate) fn open_reader(path: &Path) -> Result<Connection, OpenError> {
    let open = || -> rusqlite::Result<Connection> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags)?;
        // Do not use mmap. With it, an unreadable sector raises a signal that kills the process,
        // instead of returning an error.
        connection.execute_batch(
            "PRAGMA busy_timeout=5000; PRAGMA cache_size=-1024; PRAGMA mmap_size=0; PRAGMA temp_store=MEMORY;",
        )?;
        prepare_once(&connection)?;
        Ok(connection)
    };
    open().map_err(|source| OpenError::sqlite(path, source))
}

/// Returns whether `pubsub.sqlite` still has to be migrated to segments.
pub(super) fn is_unsegmented(records: &Connection) -> rusqlite::Result<bool> {
    records.query_row(
        "SELECT user_version <= ?1 FROM pragma_user_version",
        [UNSEGMENTED as u32],
        |row| row.get(0),
    )
}

/// Returns whether `pubsub.sqlite` has checksums.
pub(super) fn has_checksums(records: &Connection) -> rusqlite::Result<bool> {
    records.query_row(
        "SELECT user_version >= 8 FROM pragma_user_version",
        [],
        |row| row.get(0),
    )
}

/// Opens `pubsub.sqlite` for reading only, in order to inspect a data directory. Unlike
/// [`open_reader`], it checks the file's identity and schema version, because no broker in this
/// process has opened the file.
///
/// # Errors
/// Fails if the file is missing or unreadable, does not belong to Pubsub, is from a newer release,
/// or has not been migrated to segments yet.
pub(super) fn open_current(path: &Path) -> Result<Connection, OpenError> {
    let refused = |source| OpenError::Io {
        action: "read",
        path: path.to_owned(),
        source,
    };
    std::fs::metadata(path).map_err(refused)?;
    let connection = open_reader(path)?;
    match check_identity(&connection, path, &RECORDS)? {
        0 => Err(OpenError::NotOurs {
            path: path.to_owned(),
        }),
        1..=UNSEGMENTED => Err(refused(std::io::Error::other(
            "an earlier release wrote it: query it with sqlite3, or start a broker of this release on it first",
        ))),
        version if version < RECORDS.migrations.len() => {
            checksums::emulate(&connection).map_err(|source| OpenError::sqlite(path, source))?;
            Ok(connection)
        }
        _ => Ok(connection),
    }
}

/// Creates a segment file and returns a connection for appending to it. The file is not synced
/// here, so it becomes durable only with the first append.
pub(super) fn create_segment(
    path: &Path,
    id: i64,
    storage_id: StorageId,
) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    enable_full_syncs(&connection)?;
    connection.execute_batch(&format!(
        "PRAGMA page_size={SEGMENT_PAGE_BYTES}; PRAGMA journal_mode=MEMORY; PRAGMA synchronous=OFF; BEGIN;
         PRAGMA application_id={SEGMENT_APPLICATION_ID}; PRAGMA user_version={SEGMENT_VERSION}; {SEGMENT_1} {}",
        views::segment()
    ))?;
    connection.execute(
        "INSERT INTO volume VALUES (?1, ?2)",
        (storage_id.0.as_bytes(), id),
    )?;
    // The busy timeout is short. If another program is reading the file, writes go to another
    // segment instead of waiting.
    connection.execute_batch(
        "COMMIT; PRAGMA journal_mode=PERSIST; PRAGMA synchronous=FULL; PRAGMA cache_size=-2400; PRAGMA busy_timeout=20;
         PRAGMA mmap_size=0; PRAGMA temp_store=MEMORY;",
    )?;
    prepare_once(&connection)?;
    Ok(connection)
}

/// Removes the journal of a segment that gets no more appends.
pub(super) fn finish_segment(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(
        "PRAGMA journal_mode=PERSIST; PRAGMA journal_mode=DELETE; PRAGMA cache_size=-128; PRAGMA shrink_memory;
         PRAGMA busy_timeout=5000;",
    )
}

/// Opens a segment, and checks that its number and volume are the expected ones. The connection is
/// writable so that SQLite can roll back an interrupted append.
pub(super) fn open_segment(
    path: &Path,
    id: i64,
    storage_id: StorageId,
) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    connection.execute_batch(
        "PRAGMA busy_timeout=5000; PRAGMA synchronous=EXTRA; PRAGMA cache_size=-128; PRAGMA mmap_size=0; PRAGMA temp_store=MEMORY;",
    )?;
    enable_full_syncs(&connection)?;
    let number = if id == MIGRATED { "?2" } else { "segment" };
    let is_ours =
        format!("SELECT EXISTS(SELECT 1 FROM volume WHERE storage_id = ?1 AND {number} = ?2)");
    if !connection.query_row(&is_ours, (storage_id.0.as_bytes(), id), |row| row.get(0))? {
        let text = "it is another segment, or one of another volume".to_owned();
        return Err(rusqlite::Error::SqliteFailure(
            rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_NOTADB),
            Some(text),
        ));
    }
    prepare_once(&connection)?;
    Ok(connection)
}

/// Checks that the file belongs to Pubsub and is not from a newer release. Returns its schema
/// version, or 0 if it is empty.
fn check_identity(
    connection: &Connection,
    path: &Path,
    kind: &FileKind,
) -> Result<usize, OpenError> {
    let read = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, i64>(0));
    let identity = || -> rusqlite::Result<(i64, i64, i64)> {
        connection.execute_batch("PRAGMA busy_timeout=5000")?;
        let objects = read("SELECT count(*) FROM sqlite_schema")?;
        Ok((
            objects,
            read("PRAGMA application_id")?,
            read("PRAGMA user_version")?,
        ))
    };
    let (objects, application_id, version) =
        identity().map_err(|source| match source.sqlite_error_code() {
            Some(rusqlite::ErrorCode::NotADatabase) => OpenError::NotOurs {
                path: path.to_owned(),
            },
            _ => OpenError::sqlite(path, source),
        })?;
    if objects == 0 && application_id == 0 && version == 0 {
        return Ok(0);
    }
    if application_id != kind.application_id {
        return Err(OpenError::NotOurs {
            path: path.to_owned(),
        });
    }
    match usize::try_from(version) {
        Ok(version) if version <= kind.migrations.len() => Ok(version),
        _ => Err(OpenError::Newer {
            path: path.to_owned(),
            found: version,
            known: kind.migrations.len(),
        }),
    }
}

fn configure_writer(connection: &Connection) -> rusqlite::Result<()> {
    enable_full_syncs(connection)?;
    connection.execute_batch(
        "PRAGMA page_size=8192; PRAGMA auto_vacuum=NONE; PRAGMA temp_store=MEMORY;",
    )?;
    // Use `query_one`, not `query_row`. Only `query_one` runs the statement to completion, which
    // commits the change and reports a failed sync.
    let mode: String = connection.query_one("PRAGMA journal_mode=WAL", [], |row| row.get(0))?;
    if mode != "wal" {
        // Fail if SQLite could not enable the write-ahead log, which happens on a file system that
        // does not support shared memory. Without a write-ahead log, readers would block the
        // writer.
        return Err(rusqlite::Error::InvalidParameterName(format!(
            "journal mode is {mode}, not wal"
        )));
    }
    // The write-ahead log keeps its disk space, because an already allocated file syncs faster.
    // `journal_size_limit` releases the space if a long read has made the log unusually large. The
    // writer runs checkpoints itself (see `checkpoint`).
    connection.execute_batch(
        "PRAGMA synchronous=FULL; PRAGMA wal_autocheckpoint=0; PRAGMA journal_size_limit=33554432;
         PRAGMA cache_size=-20480; PRAGMA busy_timeout=5000;",
    )?;
    prepare_once(connection)
}

/// Makes a sync flush the drive's cache on macOS, where `fsync` alone does not. Other systems
/// ignore the setting.
fn enable_full_syncs(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("PRAGMA fullfsync=ON")
}

/// Enables the statement cache and the query planner stability guarantee (QPSG). Without QPSG,
/// SQLite would plan a statement again whenever its bound values change.
fn prepare_once(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_prepared_statement_cache_capacity(STATEMENTS_MAX);
    connection
        .set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)
        .map(drop)
}

/// Runs the missing migrations and, if there were any, recreates the views, all in one transaction.
fn migrate(connection: &mut Connection, kind: &FileKind, version: usize) -> rusqlite::Result<()> {
    let target = if (1..=kind.barrier).contains(&version) {
        kind.barrier
    } else {
        kind.migrations.len()
    };
    if version == target {
        return Ok(());
    }
    let transaction = connection.transaction()?;
    for step in &kind.migrations[version..target] {
        transaction.execute_batch(step)?;
    }
    if target == kind.migrations.len() {
        (kind.finish)(&transaction)?;
    }
    transaction.pragma_update(None, "application_id", kind.application_id)?;
    let known = i64::try_from(target).expect("a handful of migrations");
    transaction.pragma_update(None, "user_version", known)?;
    transaction.commit()
}
