//! The file that stores one kind of key index. The file exists only while there is an
//! index to store. A crash may lose the file's last transactions, in which case the missing entries
//! are rebuilt from the logs.

use crate::store::digest::{self, Tables};
use crate::store::error::{OpenError, StoreError, corrupt, io_error, is_passing};
use crate::store::numbers::{integer, unsigned};
use crate::store::parts::partition_at;
use crate::store::schema::open_reader;
use crate::store::volume::{Paths, SQLITE_FILES, remove, suffixed};
use pubsub_core::ids::{LeaderEpoch, Offset, TopicPartition};
use pubsub_core::lookup::{Entry, Progress};
use pubsub_core::search::windows::{bucket_key, window_of};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags, OptionalExtension, params};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Mutex, OnceCell};

/// The number of index entries that one transaction examines when it removes the entries of deleted
/// records.
const SWEEP_ENTRIES: u32 = 20_000;
/// The number of buckets that one transaction deletes.
const SWEEP_BUCKETS: u32 = 4_096;

const SCHEMA: &str = "
PRAGMA page_size=4096; PRAGMA auto_vacuum=FULL; PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;
BEGIN;
CREATE TABLE identity(check_value BLOB NOT NULL, digest INTEGER NOT NULL);
CREATE TABLE log(id INTEGER PRIMARY KEY, topic_id BLOB NOT NULL, no INTEGER NOT NULL, part INTEGER NOT NULL,
    stable_end INTEGER NOT NULL, last_offset INTEGER NOT NULL, last_epoch INTEGER NOT NULL);
";
const NEWEST_SCHEMA: &str = "
CREATE TABLE entry(log INTEGER NOT NULL, hash BLOB NOT NULL, record INTEGER NOT NULL, is_tombstone INTEGER NOT NULL,
    checksum INTEGER NOT NULL, PRIMARY KEY(log, hash)) WITHOUT ROWID;
";
const HISTORY_SCHEMA: &str = "
CREATE TABLE entry(log INTEGER NOT NULL, hash BLOB NOT NULL, postings BLOB NOT NULL,
    checksum INTEGER NOT NULL, PRIMARY KEY(log, hash)) WITHOUT ROWID;
";
const LOG_COLUMNS: &str = "id, topic_id, no, part, stable_end, last_offset, last_epoch";
const SETTINGS: &str = "
PRAGMA busy_timeout=1000; PRAGMA synchronous=NORMAL; PRAGMA cache_size=-2048; PRAGMA mmap_size=0;
PRAGMA temp_store=MEMORY; PRAGMA journal_size_limit=8388608; PRAGMA fullfsync=ON;
";

/// What an index lists for each key. Each kind has its own file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The newest record, in compacted topics.
    Newest,
    /// All records, in topics with `index_keys`.
    History,
}

impl Kind {
    pub(crate) const ALL: [Self; 2] = [Self::Newest, Self::History];

    pub(super) fn path(self, paths: &Paths) -> &Path {
        match self {
            Self::Newest => &paths.key_index,
            Self::History => &paths.key_history,
        }
    }

    /// Identifies the format of the file. The file stores a keyed hash of this value, so changing
    /// the value makes brokers rebuild their indexes.
    pub(super) fn format(self) -> &'static [u8] {
        match self {
            Self::Newest => b"key index 2",
            Self::History => b"key history 1",
        }
    }

    fn schema(self) -> &'static str {
        match self {
            Self::Newest => NEWEST_SCHEMA,
            Self::History => HISTORY_SCHEMA,
        }
    }

    fn tables(self) -> &'static Tables {
        match self {
            Self::Newest => &[
                ("log", LOG_COLUMNS),
                ("entry", "log, hash, record, is_tombstone, checksum"),
            ],
            Self::History => &[
                ("log", LOG_COLUMNS),
                ("entry", "log, hash, postings, checksum"),
            ],
        }
    }
}

/// The hash that represents a key. At this length, collisions do not occur in practice.
pub(super) type Hash = [u8; 16];

/// A row of the table `log`, which has one row for each replica whose keys are indexed.
#[derive(Clone, Copy)]
pub(super) struct SavedLog {
    pub(super) id: i64,
    pub(super) partition: TopicPartition,
    pub(super) part: i64,
    pub(super) progress: Progress,
}

type Slot = Arc<Mutex<Option<Connection>>>;

/// The key index file, with one connection for the task that writes it and one for lookups.
pub(super) struct IndexFile {
    pub(super) kind: Kind,
    path: PathBuf,
    /// A hash that identifies the index's volume, storage key and file format. The file stores it
    /// too, so a mismatch shows that the file belongs to another volume, key or format.
    check: Hash,
    writer: Slot,
    reader: Slot,
    is_broken: AtomicBool,
    /// Set once the file that existed at startup has been read and verified completely. Startup
    /// does not wait for this verification, but lookups do.
    verified: OnceCell<()>,
}

impl IndexFile {
    /// Opens the index file. The file holds one index for each indexed replica. Also returns the
    /// saved state of these indexes, ordered by id. This call blocks the thread on disk access.
    pub(super) fn open(paths: &Paths, kind: Kind, check: Hash) -> (Self, Vec<SavedLog>) {
        let path = kind.path(paths).to_owned();
        let loaded = path.exists().then(|| load(&path, kind, check));
        let is_broken = matches!(loaded, Some(Err(_)));
        if let Some(Err(error)) = &loaded {
            tracing::warn!(%error, path = %path.display(), "the key index cannot be used, and is rebuilt");
        }
        let (writer, reader, logs) = match loaded {
            Some(Ok((writer, reader, logs))) => (Some(writer), Some(reader), logs),
            Some(Err(_)) | None => (None, None, Vec::new()),
        };
        // An index file that failed to load is deleted, so that it can be rebuilt. If the deletion
        // fails, the file stays marked as broken. The background task then retries the deletion and
        // reports the error.
        let is_broken = AtomicBool::new(is_broken && remove(&path, SQLITE_FILES).is_err());
        let [writer, reader] = [writer, reader].map(|connection| Arc::new(Mutex::new(connection)));
        (
            Self {
                kind,
                path,
                check,
                writer,
                reader,
                is_broken,
                verified: OnceCell::new(),
            },
            logs,
        )
    }

    pub(super) fn bytes(&self) -> u64 {
        let length =
            |suffix| std::fs::metadata(suffixed(&self.path, suffix)).map_or(0, |found| found.len());
        length("") + length("-wal")
    }

    /// Returns whether the file has failed in a way that requires recreating it.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    pub(super) async fn exists(&self) -> bool {
        self.writer.lock().await.is_some()
    }

    /// Creates the file, unless it exists.
    pub(super) async fn create(&self) -> Result<(), StoreError> {
        if self.exists().await {
            return Ok(());
        }
        let path = self.path.clone();
        let (kind, check) = (self.kind, self.check);
        let created = self.with(&self.writer, move |slot| {
            delete(&path)?;
            let new = Connection::open(&path)?;
            new.execute_batch(SCHEMA)?;
            new.execute_batch(kind.schema())?;
            new.execute(
                "INSERT INTO identity VALUES (?1, ?2)",
                (check, digest::compute(&new, kind.tables())?),
            )?;
            new.execute_batch("COMMIT")?;
            let (writer, reader, _) = load(&path, kind, check)?;
            *slot = Some(writer);
            Ok(reader)
        });
        let reader = created.await?;
        *self.reader.lock().await = Some(reader);
        Ok(())
    }

    pub(super) async fn delete(&self) -> Result<(), StoreError> {
        let reader = self.reader.lock().await.take();
        let path = self.path.clone();
        let deleted = self.with(&self.writer, move |writer| {
            drop((reader, writer.take()));
            delete(&path)
        });
        deleted.await?;
        self.is_broken.store(false, Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn scrub(&self) -> Result<(), StoreError> {
        let kind = self.kind;
        let scrubbed = self.with(&self.writer, move |writer| {
            let Some(sql) = writer else { return Ok(()) };
            sql.execute_batch("PRAGMA shrink_memory")?;
            verify_all(sql, kind)
        });
        scrubbed.await
    }

    pub(super) async fn await_verified(&self) -> Result<(), StoreError> {
        if self.is_broken() {
            return Err(corrupt("the key index has failed").into());
        }
        self.verified
            .get_or_try_init(|| self.scrub())
            .await
            .copied()
    }

    pub(super) async fn entry(&self, id: i64, hash: Hash) -> Result<Option<Entry>, StoreError> {
        self.await_verified().await?;
        self.with(&self.reader, move |reader| {
            reader.as_ref().map_or(Ok(None), |sql| find(sql, id, hash))
        })
        .await
    }

    /// Runs a query, for a caller that can do without the index and therefore does not wait for it.
    pub(super) async fn read_if_verified<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Option<T> {
        if self.is_broken() || !self.verified.initialized() {
            return None;
        }
        let read = self.with(&self.reader, |reader| {
            let snapshot = reader.as_mut().map(Connection::transaction).transpose()?;
            snapshot.as_deref().map(query).transpose()
        });
        read.await.ok()?
    }

    /// Writes the row of one replica in the table `log`, together with the given index entries, in
    /// one transaction.
    pub(super) async fn save(
        &self,
        log: SavedLog,
        entries: Vec<(Hash, Entry)>,
    ) -> Result<(), StoreError> {
        let id = log.id;
        let saved = self.write(move |sql| {
            write_log(sql, log)?;
            let mut insert = sql.prepare_cached(
                "INSERT INTO entry VALUES (?1, ?2, ?3, ?4, checksum(?1, ?2, ?3, ?4)) ON CONFLICT DO UPDATE
                 SET record = excluded.record, is_tombstone = excluded.is_tombstone, checksum = excluded.checksum
                 WHERE excluded.record > record",
            )?;
            for (hash, entry) in entries {
                insert.execute((id, hash, integer(entry.offset), entry.is_tombstone))?;
            }
            Ok(())
        });
        saved.await
    }

    /// Deletes a log's entries below `start`, and its tombstones below `tombstones_end`.
    pub(super) async fn sweep(
        &self,
        id: i64,
        start: Offset,
        tombstones_end: Offset,
    ) -> Result<(), StoreError> {
        if self.kind == Kind::History {
            while self.write(move |sql| sweep_windows(sql, id, start)).await? {}
            return Ok(());
        }

        let bounds =
            [start, tombstones_end].map(|offset| i64::try_from(offset).unwrap_or(i64::MAX));
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            next = self
                .write(move |sql| sweep_from(sql, id, &from, bounds))
                .await?;
        }
        Ok(())
    }

    /// Deletes the index of one replica's log: its row in the table `log`, and all its entries.
    pub(super) async fn remove(&self, id: i64) -> Result<(), StoreError> {
        // The removal takes several transactions. First set the log's replica id to -1, which no
        // replica has. If the broker restarts in the middle of the removal, the half-deleted index
        // then matches no replica and is discarded again.
        self.write(move |sql| sql.execute("UPDATE log SET part = -1 WHERE id = ?1", [id]))
            .await?;
        self.sweep(id, Offset::MAX, 0).await?;
        self.write(move |sql| sql.execute("DELETE FROM log WHERE id = ?1", [id]).map(drop))
            .await
    }

    /// Runs `work` in one write transaction. If the index file does not exist, skips `work` and
    /// returns `T::default()`.
    pub(super) async fn write<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let written = self.with(&self.writer, move |writer| {
            let Some(sql) = writer else {
                return Ok(T::default());
            };
            let transaction = sql.transaction()?;
            let result = work(&transaction)?;
            transaction.execute(
                "UPDATE identity SET digest = ?1",
                [digest::tracked(&transaction)?],
            )?;
            transaction.commit().map(|()| result)
        });
        written.await
    }

    async fn with<T: Send + 'static>(
        &self,
        slot: &Slot,
        work: impl FnOnce(&mut Option<Connection>) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut slot = Arc::clone(slot).lock_owned().await;
        let result = tokio::task::spawn_blocking(move || work(&mut slot))
            .await
            .map_err(|_| StoreError::Closed)?;
        if let Err(error) = &result
            && !is_passing(error)
            && !self.is_broken.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%error, path = %self.path.display(), "the key index failed, and is rebuilt");
        }
        Ok(result?)
    }
}

pub(super) fn write_log(sql: &Connection, log: SavedLog) -> rusqlite::Result<()> {
    let (last, epoch) = log.progress.last.unwrap_or_default();
    sql.prepare_cached("INSERT OR REPLACE INTO log VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)")?
        .execute(params![
            log.id,
            log.partition.topic.0.as_bytes(),
            log.partition.partition,
            log.part,
            integer(log.progress.stable_end),
            integer(last),
            epoch.0,
        ])
        .map(drop)
}

/// Opens an existing index file. Returns the write connection, the read connection, and the rows of
/// the table `log`, one for each indexed replica.
fn load(
    path: &Path,
    kind: Kind,
    check: Hash,
) -> rusqlite::Result<(Connection, Connection, Vec<SavedLog>)> {
    let connect = |flags: OpenFlags| -> rusqlite::Result<Connection> {
        let connection =
            Connection::open_with_flags(path, flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        connection.execute_batch(SETTINGS)?;
        Ok(connection)
    };
    let writer = connect(OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    if writer.query_row("SELECT check_value FROM identity", [], |row| {
        row.get::<_, Hash>(0)
    })? != check
    {
        return Err(io_error(&std::io::Error::other(
            "it belongs to another storage key, volume or version",
        )));
    }
    digest::define_functions(&writer)?;
    digest::track(&writer, kind.tables(), stored_digest(&writer)?)?;

    let saved = |row: &rusqlite::Row<'_>| -> rusqlite::Result<SavedLog> {
        let stable_end = unsigned(row, 4)?;
        let last = Some((unsigned(row, 5)?, LeaderEpoch(row.get(6)?)));
        let progress = Progress {
            stable_end,
            plain_end: stable_end,
            last,
        };
        Ok(SavedLog {
            id: row.get(0)?,
            partition: partition_at(row, 1)?,
            part: row.get(3)?,
            progress,
        })
    };
    let logs = writer
        .prepare("SELECT * FROM log ORDER BY id")?
        .query_map([], saved)?
        .collect::<Result<_, _>>()?;
    Ok((writer, connect(OpenFlags::SQLITE_OPEN_READ_ONLY)?, logs))
}

/// Verifies the file, if there is one, without changing it.
pub(in crate::store) fn verify(paths: &Paths, kind: Kind) -> Result<(), OpenError> {
    let path = kind.path(paths);
    if !path.exists() {
        return Ok(());
    }
    verify_all(&open_reader(path)?, kind).map_err(|source| OpenError::sqlite(path, source))
}

fn verify_all(sql: &Connection, kind: Kind) -> rusqlite::Result<()> {
    let sql = sql.unchecked_transaction()?;
    digest::verify_pages(&sql)?;
    digest::verify(digest::compute(&sql, kind.tables())?, stored_digest(&sql)?)
}

fn stored_digest(sql: &Connection) -> rusqlite::Result<i64> {
    sql.query_row("SELECT digest FROM identity", [], |row| row.get(0))
}

fn find(sql: &Connection, id: i64, hash: Hash) -> rusqlite::Result<Option<Entry>> {
    find_row(sql, id, &hash, |row| {
        Ok(Entry {
            offset: unsigned(row, 2)?,
            is_tombstone: row.get(3)?,
        })
    })
}

/// Looks up an entry, and verifies the checksums of the rows next to the search position.
///
/// A corrupt key can misdirect SQLite's B-tree search, so that an existing entry is not found. Such
/// a search ends next to the corrupt key. A result of "not found" is therefore trusted only if the
/// rows on both sides of the search position are intact.
pub(super) fn find_row<T>(
    sql: &Connection,
    id: i64,
    hash: &[u8],
    read: impl Fn(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Option<T>> {
    const NEIGHBORS: [&str; 2] = [
        "SELECT * FROM entry WHERE (log, hash) >= (?1, ?2) ORDER BY log, hash LIMIT 1",
        "SELECT * FROM entry WHERE (log, hash) < (?1, ?2) ORDER BY log DESC, hash DESC LIMIT 1",
    ];
    for query in NEIGHBORS {
        let found = sql.prepare_cached(query)?.query_row((id, hash), |row| {
            digest::verify_row("entry", row)?;
            let is_match = row.get::<_, i64>(0)? == id && row.get_ref(1)? == ValueRef::Blob(hash);
            is_match.then(|| read(row)).transpose()
        });
        if let Some(entry) = found.optional()?.flatten() {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

fn delete(path: &Path) -> rusqlite::Result<()> {
    remove(path, SQLITE_FILES).map_err(|error| io_error(&std::io::Error::other(error)))
}

/// Examines up to `SWEEP_ENTRIES` entries, starting at the hash `from`, and deletes those that
/// refer to deleted records. Returns the hash at which to continue, or `None` if no entries remain.
fn sweep_from(
    sql: &Connection,
    id: i64,
    from: &[u8],
    [start, tombstones_end]: [i64; 2],
) -> rusqlite::Result<Option<Vec<u8>>> {
    let next: Option<Vec<u8>> = sql
        .prepare_cached(
            "SELECT hash FROM entry WHERE log = ?1 AND hash >= ?2 ORDER BY hash LIMIT 1 OFFSET ?3",
        )?
        .query_row((id, from, SWEEP_ENTRIES), |row| row.get(0))
        .optional()?;
    let after_all = [u8::MAX; size_of::<Hash>() + 1];
    sql.prepare_cached(
        "DELETE FROM entry WHERE log = ?1 AND hash >= ?2 AND hash < ?3
         AND (record < ?4 OR (is_tombstone AND record < ?5))",
    )?
    .execute((
        id,
        from,
        next.as_deref().unwrap_or(&after_all),
        start,
        tombstones_end,
    ))?;
    Ok(next)
}

/// Deletes some buckets of the windows that lie wholly below `start`. Returns whether it found any.
fn sweep_windows(sql: &Connection, id: i64, start: Offset) -> rusqlite::Result<bool> {
    let mut delete = sql.prepare_cached(
        "DELETE FROM entry WHERE log = ?1 AND hash IN
         (SELECT hash FROM entry WHERE log = ?1 AND hash < ?2 ORDER BY hash LIMIT ?3)",
    )?;
    Ok(delete.execute((id, bucket_key(window_of(start).start, 0), SWEEP_BUCKETS))? > 0)
}
