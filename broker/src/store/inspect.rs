//! Reads the files of a data directory for inspection, whether or not a broker is running on it.
//!
//! The list of replicas and the newest batches (the head) are read once, so records that arrive
//! later are not shown. Queries run on in-memory SQL views, which have the same names and columns
//! as the views in the files. The in-memory views call SQL functions that load one chunk of a log
//! at a time.

mod files;

use super::catalog;
use super::error::{OpenError, StoreError};
use super::numbers::{integer, unsigned};
use super::row::Row;
use super::scan::Scan;
use super::seal::StorageKey;
use super::shared::Shared;
use super::volume::Paths;
use super::{keys, recover, schema, transactions};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::TransactionBatch;
use pubsub_core::record::transaction::Part;
use pubsub_core::record::{Batch, RecordStart, ValueKind};
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::Value;
use rusqlite::{Connection, params};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const CHUNK_BYTES: u64 = 1 << 20;

const VIEWS: &str = r#"
CREATE TABLE v_partitions(topic TEXT, topic_id TEXT, "partition" INTEGER, leader_epoch INTEGER, log_start INTEGER,
    high_watermark INTEGER, log_end INTEGER, records INTEGER, bytes INTEGER);
CREATE TABLE v_keys(key_id TEXT, bytes INTEGER);
CREATE TABLE chunk(id INTEGER PRIMARY KEY, topic TEXT, "partition" INTEGER, high_watermark INTEGER);
CREATE VIEW v_topics AS SELECT topic, topic_id, count(*) AS partitions, sum(records) AS records, sum(bytes) AS bytes
    FROM v_partitions GROUP BY topic_id;
CREATE VIEW v_batches AS SELECT topic, "partition", b.value AS base_offset, b.value + batch(c.id, b.value, 0) AS end_offset,
    batch(c.id, b.value, 0) AS records, batch(c.id, b.value, 1) AS leader_epoch, batch(c.id, b.value, 2) AS base_timestamp_ms,
    batch(c.id, b.value, 3) AS max_timestamp_ms, batch(c.id, b.value, 4) AS bytes, batch(c.id, b.value, 5) AS sealed,
    'batch' AS kind, NULL AS file
    FROM chunk c CROSS JOIN json_each(batches(c.id)) b;
CREATE VIEW v_records AS SELECT topic, "partition", r.value AS "offset", record(c.id, r.value, 0) AS timestamp_ms,
    strftime('%Y-%m-%dT%H:%M:%fZ', record(c.id, r.value, 0) / 1000.0, 'unixepoch') AS time,
    record(c.id, r.value, 1) AS leader_epoch, r.value < high_watermark AND NOT uncommitted(c.id, r.value) AS committed,
    CAST(record(c.id, r.value, 2) AS TEXT) AS key, CAST(record(c.id, r.value, 3) AS TEXT) AS headers,
    record(c.id, r.value, 4) AS kind,
    iif(record(c.id, r.value, 4) = 'json', CAST(record(c.id, r.value, 5) AS TEXT), record(c.id, r.value, 5)) AS value
    FROM chunk c CROSS JOIN json_each(records(c.id)) r;
"#;

/// A value in the result of a query.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Cell<'a> {
    /// SQL's null.
    Null,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// Text. It may be invalid UTF-8 if it comes from a record's key.
    Text(&'a [u8]),
    /// Bytes.
    Blob(&'a [u8]),
}

/// What [`Inspector::verify`] found in one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Verified {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: u32,
    /// The number of intact batches.
    pub batches: u64,
    /// The number of batches that could not be checked, because they are encrypted with a storage
    /// key that was not provided.
    pub encrypted: u64,
    /// A message for each corrupt batch.
    pub problems: Vec<String>,
}

/// An open data directory.
pub struct Inspector {
    views: Connection,
    source: Arc<Mutex<Source>>,
}

struct Source {
    shared: Shared,
    sql: Connection,
    /// Each replica with its topic's name, in the order in which the SQL views list the replicas.
    replicas: Vec<(String, TopicPartition)>,
    /// The partition and offset range of each chunk. A chunk is a part of a log that is loaded into
    /// memory at once. A batch belongs to the chunk that contains its first offset.
    chunks: Vec<(TopicPartition, Range<Offset>)>,
    /// The offsets of open and aborted transactions' records, ascending.
    uncommitted: BTreeMap<TopicPartition, Vec<Range<Offset>>>,
    loaded: Loaded,
    /// Whether queries skip corrupt batches instead of failing, and whether a query has skipped
    /// one.
    skips_corrupt: bool,
    has_skipped: bool,
}

#[derive(Default)]
struct Loaded {
    chunk: Option<usize>,
    rows: Vec<Row>,
    records: Option<Records>,
}

/// Records by offset. The value is `None` if the record is encrypted with a storage key that was
/// not provided.
type Records = BTreeMap<Offset, Option<(Batch, RecordStart)>>;

impl Inspector {
    /// Opens a broker's data directory. `keys` are the storage keys for encrypted records.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(dir: &Path, keys: &[StorageKey]) -> Result<Self, OpenError> {
        let paths = Paths::new(dir);
        let path = paths.records.clone();
        let failed = |source| OpenError::sqlite(&path, source);
        let sql = schema::open_current(&path)?;
        let shared = recover::for_reading(paths, &sql, keys).map_err(failed)?;
        let (replicas, chunks, uncommitted, loaded) = Default::default();
        let mut source = Source {
            shared,
            sql,
            replicas,
            chunks,
            uncommitted,
            loaded,
            skips_corrupt: false,
            has_skipped: false,
        };
        let views = Connection::open_in_memory().map_err(failed)?;
        source
            .describe(&views)
            .map_err(|error| OpenError::of_store(&path, error))?;
        let source = Arc::new(Mutex::new(source));
        define_functions(&views, &source).map_err(failed)?;
        Ok(Self { views, source })
    }

    /// Runs one read-only statement, and calls `row` with the column names and each row until it
    /// returns `Break`.
    ///
    /// # Errors
    /// The statement is invalid, or a batch that it needs cannot be read.
    pub fn query(
        &self,
        statement: &str,
        parameters: &[Option<String>],
        mut row: impl FnMut(&[String], &[Cell<'_>]) -> ControlFlow<()>,
    ) -> anyhow::Result<()> {
        use rusqlite::types::ValueRef;
        let mut statement = self.views.prepare(statement)?;
        anyhow::ensure!(
            statement.readonly(),
            "only statements that read are allowed"
        );
        let names: Vec<String> = statement.column_names().map(str::to_owned).collect();
        let mut rows = statement.query(rusqlite::params_from_iter(parameters))?;
        while let Some(found) = rows.next()? {
            let cell = |index| match found.get_ref_unwrap(index) {
                ValueRef::Null => Cell::Null,
                ValueRef::Integer(number) => Cell::Integer(number),
                ValueRef::Real(number) => Cell::Real(number),
                ValueRef::Text(text) => Cell::Text(text),
                ValueRef::Blob(bytes) => Cell::Blob(bytes),
            };
            if row(&names, &(0..names.len()).map(cell).collect::<Vec<_>>()).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Makes queries leave out corrupt batches instead of failing.
    pub fn skip_corrupt(&self) {
        lock(&self.source).skips_corrupt = true;
    }

    /// Returns whether a query has skipped a corrupt batch. Use [`Inspector::verify`] to list the
    /// corrupt batches.
    pub fn has_skipped(&self) -> bool {
        lock(&self.source).has_skipped
    }

    /// Verifies `pubsub.sqlite`, both copies of the election state and the key index. Returns a
    /// message for each corrupt file.
    pub fn verify_files(&self) -> Vec<String> {
        let source = lock(&self.source);
        let errors = files::verify(&source.shared.segments.paths, &source.sql);
        errors
            .into_iter()
            .map(|error| format!("{:#}", anyhow::Error::from(error)))
            .collect()
    }

    /// Reads and checks every batch of the selected replicas.
    ///
    /// # Errors
    /// An SQLite error from `pubsub.sqlite`.
    pub fn verify(&self, selects: impl Fn(&str, u32) -> bool) -> Result<Vec<Verified>, StoreError> {
        let source = lock(&self.source);
        let selected = source
            .replicas
            .iter()
            .filter(|(topic, at)| selects(topic, at.partition));
        selected
            .map(|(topic, partition)| source.verify(topic, *partition))
            .collect()
    }
}

fn lock(source: &Mutex<Source>) -> MutexGuard<'_, Source> {
    source.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Source {
    /// Creates the in-memory SQL views that queries use, and fills the tables on which those views
    /// are based.
    fn describe(&mut self, views: &Connection) -> Result<(), StoreError> {
        views.execute_batch(VIEWS)?;
        for (key, bytes) in keys::bytes_by_key(&self.shared, &self.sql)? {
            views.execute(
                "INSERT INTO v_keys VALUES (?1, ?2)",
                params![key, integer(bytes)],
            )?;
        }
        let logs = self.shared.logs();
        let mut name = self
            .sql
            .prepare("SELECT coalesce((SELECT name FROM topic_name WHERE topic_id = ?1), ?2)")?;
        for at in logs.keys() {
            let topic = name.query_row((at.topic.0.as_bytes(), at.topic.0.to_string()), |row| {
                row.get(0)
            })?;
            self.replicas.push((topic, *at));
        }
        self.replicas.sort();
        for (topic, at) in &self.replicas {
            let log = &logs[at];
            let part = logs[at].part;
            let numbers = [
                part.log_start,
                part.high_watermark,
                part.log_end,
                part.log_end - part.log_start,
                log.bytes(),
            ];
            let [start, watermark, end, records, bytes] = numbers.map(integer);
            views
                .prepare_cached("INSERT INTO v_partitions VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)")?
                .execute(params![
                    topic,
                    at.topic.0.to_string(),
                    at.partition,
                    part.leader_epoch.0,
                    start,
                    watermark,
                    end,
                    records,
                    bytes
                ])?;
            let batches = transactions::stored(&self.sql, part.id)?;
            self.uncommitted
                .insert(*at, uncommitted(&batches, part.high_watermark));
            let extents = catalog::extents(
                &self.sql,
                part.id,
                part.log_start..log.head_start(),
                usize::MAX,
            )?;
            let in_head = log.rows.iter().map(|stored| {
                (
                    stored.row.header.base..stored.row.header.end(),
                    stored.row.bytes,
                )
            });
            let pieces = extents
                .iter()
                .map(|extent| (extent.start..extent.end, extent.bytes))
                .chain(in_head);
            for range in chunks(part.log_end, pieces) {
                let id = integer(self.chunks.len() as u64);
                views
                    .prepare_cached("INSERT INTO chunk VALUES (?, ?, ?, ?)")?
                    .execute(params![id, topic, at.partition, watermark])?;
                self.chunks.push((*at, range));
            }
        }
        Ok(())
    }

    /// Returns the next batches in the range `wanted`, or an empty list at the end of the range.
    /// Skips batches that a running broker has deleted since the directory was opened.
    fn read(
        &self,
        partition: TopicPartition,
        wanted: Range<Offset>,
    ) -> Result<Vec<Row>, StoreError> {
        let mut from = wanted.start;
        loop {
            let read = Scan::new(&self.shared, &self.sql, partition, from..wanted.end)
                .next(CHUNK_BYTES, false);
            let (Err(StoreError::Corrupt { base_offset, .. }), Some(part)) =
                (&read, self.shared.part(partition))
            else {
                return read;
            };
            let now = "SELECT coalesce(max(log_start), 1 << 62), coalesce(max(log_end), 0) FROM part WHERE id = ?1";
            let (start, end) = self.sql.query_row(now, [part.id], |row| {
                Ok((unsigned(row, 0)?, unsigned(row, 1)?))
            })?;
            if end <= *base_offset {
                return Ok(Vec::new());
            } else if start <= from.max(*base_offset) {
                return read;
            }
            from = start;
        }
    }

    fn verify(&self, topic: &str, partition: TopicPartition) -> Result<Verified, StoreError> {
        let mut verified = Verified {
            topic: topic.to_owned(),
            partition: partition.partition,
            ..Verified::default()
        };
        let Some(part) = self.shared.part(partition) else {
            return Ok(verified);
        };
        let mut at = part.log_start;
        loop {
            let rows = match self.read(partition, at..part.log_end) {
                Err(StoreError::Corrupt {
                    base_offset,
                    detail,
                    ..
                }) => {
                    at = self.after_unreadable(partition, at)?;
                    verified
                        .problems
                        .push(format!("offsets {base_offset} to {}: {detail}", at - 1));
                    continue;
                }
                read => read?,
            };
            let Some(last) = rows.last() else {
                return Ok(verified);
            };
            at = last.header.end();
            for row in &rows {
                match self.open(partition, row) {
                    Ok(Some(_)) => verified.batches += 1,
                    Ok(None) => verified.encrypted += 1,
                    Err(StoreError::Corrupt {
                        base_offset,
                        detail,
                        ..
                    }) => {
                        verified.problems.push(format!(
                            "offsets {base_offset} to {}: {detail}",
                            row.header.end() - 1
                        ));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Returns the offset at which reading can continue when the stored batch at offset `at` is
    /// unreadable.
    fn after_unreadable(
        &self,
        partition: TopicPartition,
        at: Offset,
    ) -> Result<Offset, StoreError> {
        let log = &self.shared.logs()[&partition];
        let extent = catalog::extent_at(&self.sql, log.part.id, at)?;
        let next = extent.map(|extent| {
            if extent.start > at {
                extent.start
            } else {
                extent.end
            }
        });
        Ok(next.unwrap_or_else(|| log.head_start()).max(at + 1))
    }

    /// Decrypts and decompresses a row, and returns its records as batches. Returns `None` if the
    /// row is encrypted with a storage key that was not provided.
    fn open(&self, partition: TopicPartition, row: &Row) -> Result<Option<Vec<Batch>>, StoreError> {
        if !self.shared.sealer.can_open(row.seal) {
            return Ok(None);
        }
        let stored = row.open(partition, &self.shared.sealer)?;
        let dense = if stored.is_marker() {
            Ok(Vec::new())
        } else {
            stored.dense()
        };
        let base_offset = row.header.base;
        dense.map(Some).map_err(|error| StoreError::Corrupt {
            partition,
            base_offset,
            detail: error.to_string(),
        })
    }

    fn load(&mut self, chunk: usize) -> Result<(), StoreError> {
        if self.loaded.chunk != Some(chunk) {
            let (partition, range) = self.chunks[chunk].clone();
            let log_start = self.shared.part(partition).map_or(0, |part| part.log_start);
            let mut at = range.start;
            let mut rows = Vec::new();
            while at < range.end {
                let more = match self.read(partition, at..range.end) {
                    Err(StoreError::Corrupt { .. }) if self.skips_corrupt => {
                        (self.has_skipped, at) = (true, self.after_unreadable(partition, at)?);
                        continue;
                    }
                    read => read?,
                };
                let Some(last) = more.last() else { break };
                at = last.header.end();
                rows.extend(
                    more.into_iter()
                        .filter(|row| row.header.base.max(log_start) >= range.start),
                );
            }
            self.loaded = Loaded {
                chunk: Some(chunk),
                rows,
                records: None,
            };
        }
        Ok(())
    }

    fn load_records(&mut self, chunk: usize) -> Result<&Records, StoreError> {
        self.load(chunk)?;
        if self.loaded.records.is_none() {
            let partition = self.chunks[chunk].0;
            let mut records = BTreeMap::new();
            let log_start = self.shared.part(partition).map_or(0, |part| part.log_start);
            for row in &self.loaded.rows {
                let opened = self.open(partition, row);
                if self.skips_corrupt && matches!(opened, Err(StoreError::Corrupt { .. })) {
                    self.has_skipped = true;
                    continue;
                }
                let Some(batches) = opened? else {
                    records.insert(row.header.base.max(log_start), None);
                    continue;
                };
                for batch in batches {
                    records.extend(batch.starts().map(|start| {
                        (batch.record_at(start).offset, Some((batch.clone(), start)))
                    }));
                }
            }
            self.loaded.records = Some(records.split_off(&log_start));
        }
        Ok(self.loaded.records.get_or_insert_default())
    }

    fn batch_column(
        &mut self,
        chunk: usize,
        base: Offset,
        column: i64,
    ) -> Result<Value, StoreError> {
        self.load(chunk)?;
        let found = self
            .loaded
            .rows
            .binary_search_by_key(&base, |row| row.header.base);
        let Ok(row) = found.map(|index| &self.loaded.rows[index]) else {
            return Ok(Value::Null);
        };
        Ok(Value::Integer(match column {
            0 => row.header.count.into(),
            1 => row.header.leader_epoch.into(),
            2 => row.header.base_ts,
            3 => row.header.max_ts,
            4 => integer(row.bytes),
            _ => row.seal.is_some().into(),
        }))
    }

    fn is_uncommitted(&self, chunk: usize, offset: Offset) -> bool {
        let ranges = &self.uncommitted[&self.chunks[chunk].0];
        ranges
            .get(ranges.partition_point(|range| range.end <= offset))
            .is_some_and(|range| range.start <= offset)
    }

    fn record_column(
        &mut self,
        chunk: usize,
        offset: Offset,
        column: i64,
    ) -> Result<Value, StoreError> {
        let (batch, start) = match self.load_records(chunk)?.get(&offset) {
            Some(Some(found)) => found,
            Some(None) if column == 4 => return Ok(Value::Text("sealed".to_owned())),
            Some(None) | None => return Ok(Value::Null),
        };
        let record = batch.record_at(*start);
        Ok(match (column, record.kind) {
            (0, _) => record.timestamp_ms.into(),
            (1, _) => batch.leader_epoch().0.into(),
            (2, _) => record.key.map(<[u8]>::to_vec).into(),
            (3, _) if record.headers.is_empty() => b"{}".to_vec().into(),
            (3, _) => record.headers.to_vec().into(),
            (4, ValueKind::Json) => "json".to_owned().into(),
            (4, ValueKind::Bytes) => "bytes".to_owned().into(),
            (4, ValueKind::None) => "none".to_owned().into(),
            (_, ValueKind::None) => Value::Null,
            _ => record.value.to_vec().into(),
        })
    }
}

/// Returns the offset ranges of the transactional batches that have no commit marker below the high
/// watermark.
fn uncommitted(batches: &[TransactionBatch], high_watermark: Offset) -> Vec<Range<Offset>> {
    let mut commits = BTreeMap::new();
    let mut ranges = Vec::new();
    for batch in batches
        .iter()
        .rev()
        .filter(|batch| batch.base_offset < high_watermark)
    {
        if batch.part != Part::Records {
            commits.insert(batch.producer.id, batch.part == Part::Commit);
        } else if commits.get(&batch.producer.id) != Some(&true) {
            ranges.push(batch.base_offset..batch.end_offset);
        }
    }
    ranges.reverse();
    ranges
}

/// Divides the offsets below `end` into ranges that each hold about [`CHUNK_BYTES`] of data.
/// `pieces` lists consecutive offset ranges of the log with their sizes in bytes.
fn chunks(end: Offset, pieces: impl Iterator<Item = (Range<Offset>, u64)>) -> Vec<Range<Offset>> {
    let mut bounds = vec![0];
    let mut pending = 0;
    for (range, bytes) in pieces {
        pending += bytes;
        let count = pending / CHUNK_BYTES;
        pending %= CHUNK_BYTES;
        bounds.extend(
            (0..count)
                .rev()
                .map(|index| range.end - (range.end - range.start) / count * index),
        );
    }
    bounds.push(end);
    bounds
        .windows(2)
        .map(|pair| pair[0]..pair[1].min(end))
        .filter(|range| !range.is_empty())
        .collect()
}

fn define_functions(views: &Connection, source: &Arc<Mutex<Source>>) -> rusqlite::Result<()> {
    type Function = fn(&mut Source, usize, Offset, i64) -> Result<Value, StoreError>;
    fn list(offsets: impl Iterator<Item = Offset>) -> Value {
        Value::Text(serde_json::Value::from_iter(offsets).to_string())
    }
    let functions: [(&str, i32, Function); 5] = [
        ("batches", 1, |source, chunk, _, _| {
            source
                .load(chunk)
                .map(|()| list(source.loaded.rows.iter().map(|row| row.header.base)))
        }),
        ("records", 1, |source, chunk, _, _| {
            Ok(list(source.load_records(chunk)?.keys().copied()))
        }),
        ("uncommitted", 2, |source, chunk, offset, _| {
            Ok(source.is_uncommitted(chunk, offset).into())
        }),
        ("batch", 3, Source::batch_column),
        ("record", 3, Source::record_column),
    ];
    for (name, arguments, function) in functions {
        let source = Arc::clone(source);
        views.create_scalar_function(
            name,
            arguments,
            FunctionFlags::SQLITE_UTF8,
            move |call: &mut Context<'_>| {
                let argument = |index| {
                    if index < call.len() {
                        call.get::<i64>(index)
                    } else {
                        Ok(0)
                    }
                };
                let mut source = lock(&source);
                let Some(chunk) = usize::try_from(argument(0)?)
                    .ok()
                    .filter(|chunk| *chunk < source.chunks.len())
                else {
                    return Ok(Value::Null);
                };
                function(
                    &mut source,
                    chunk,
                    argument(1)?.unsigned_abs(),
                    argument(2)?,
                )
                .map_err(|error| rusqlite::Error::UserFunctionError(error.into()))
            },
        )?;
    }
    Ok(())
}
