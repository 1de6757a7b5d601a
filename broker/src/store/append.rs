//! Appending batches to segments. Busy topics have their own segments, so that deleting their
//! records deletes whole files. The other topics share one segment.

use super::catalog::{Extent, PLAINTEXT, Usage};
use super::error::{StoreError, is_corruption};
use super::numbers::{integer, unsigned};
use super::row::Row;
use super::schema;
use super::segment::SegmentFile;
use super::shared::Shared;

use pubsub_core::ids::{TopicId, TopicPartition};
use rusqlite::{Connection, ErrorCode, OptionalExtension, params};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of topics that have their own open segment in one `Appender`.
const OWNERS_MAX: usize = 8;
/// If a topic has had no appends for this long, its open segment may be closed so that another
/// topic can get its own segment.
const IDLE: Duration = Duration::from_secs(60);

/// Consecutive batches of one replica.
pub(super) struct Run<'a> {
    pub(super) partition: TopicPartition,
    pub(super) part: i64,
    pub(super) rows: Vec<&'a Row>,
}

/// The result of an append, which the catalog must record.
#[derive(Default)]
pub(super) struct Appended {
    /// For each `Run` of batches that was appended, the extents that locate those batches in the
    /// segments.
    pub(super) extents: Vec<Vec<Extent>>,
    pub(super) usage: Vec<Usage>,
}

/// Appends batches to a set of open segments. The store has three appenders: one for large writes
/// that bypass the head, one for batches that are flushed from the head, and one for batches that
/// are rewritten. Once a segment is closed, it is never appended to again.
#[derive(Default)]
pub(super) struct Appender {
    /// The open segments, keyed by the topic that owns the segment. The key `None` is for the
    /// segment that all other topics share.
    open: BTreeMap<Option<TopicId>, OpenSegment>,
}

impl Appender {
    /// Opens the segments for an append. `topics` maps each topic to whether it should have its own
    /// segment.
    pub(super) fn prepare(
        &mut self,
        shared: &Shared,
        topics: &BTreeMap<TopicId, bool>,
        mut register: impl FnMut() -> Result<i64, StoreError>,
    ) -> Result<(), StoreError> {
        let bytes_max = shared.tuning.segment_bytes;

        // Dropping a segment closes it.
        self.open
            .retain(|_, segment| segment.usage.bytes < bytes_max);

        for (&topic, &is_busy) in topics {
            let needs_own = is_busy && !self.open.contains_key(&Some(topic));
            if needs_own && self.make_space(topics, bytes_max) {
                let segment = OpenSegment::create(shared, register()?)?;
                self.open.insert(Some(topic), segment);
            }
        }

        let needs_shared = topics
            .keys()
            .any(|topic| !self.open.contains_key(&Some(*topic)));
        if needs_shared && !self.open.contains_key(&None) {
            let segment = OpenSegment::create(shared, register()?)?;
            self.open.insert(None, segment);
        }
        Ok(())
    }

    /// Returns whether one more topic can have its own segment. May close another topic's segment
    /// to make that possible.
    ///
    /// A small, recently used segment is never closed. Otherwise, more than `OWNERS_MAX` busy
    /// topics would keep evicting each other, and every append would create a new file.
    fn make_space(&mut self, needed: &BTreeMap<TopicId, bool>, bytes_max: u64) -> bool {
        let owners = self.open.keys().flatten().count();
        debug_assert!(
            owners <= OWNERS_MAX,
            "the number of open segments is bounded"
        );
        if owners < OWNERS_MAX {
            return true;
        }

        let closable = self.open.iter().filter(|(owner, segment)| {
            let is_unneeded = owner.is_some_and(|topic| !needed.contains_key(&topic));
            let is_large = segment.usage.bytes >= bytes_max / 8;
            is_unneeded && (is_large || segment.used.elapsed() >= IDLE)
        });
        let oldest = closable
            .min_by_key(|(_, segment)| segment.used)
            .map(|(owner, _)| *owner);
        oldest.is_some_and(|owner| self.open.remove(&owner).is_some())
    }

    /// Appends `runs` to segments and syncs the segments. `prepare` must have been called for the
    /// topics of `runs`. `names` is a connection to `pubsub.sqlite`, from which topic names are
    /// read.
    ///
    /// # Errors
    /// Returns an SQLite error if a segment cannot be written. That segment is then closed, so that
    /// a retry uses a new segment.
    pub(super) fn append(
        &mut self,
        shared: &Shared,
        names: &Connection,
        runs: &[Run<'_>],
    ) -> Result<Appended, StoreError> {
        let mut by_owner = BTreeMap::<_, Vec<usize>>::new();
        for (index, run) in runs.iter().enumerate() {
            if run.rows.is_empty() {
                continue;
            }
            let topic = run.partition.topic;
            let owner = self.open.contains_key(&Some(topic)).then_some(topic);
            by_owner.entry(owner).or_default().push(index);
        }

        let mut appended = Appended {
            extents: vec![Vec::new(); runs.len()],
            usage: Vec::new(),
        };
        for (owner, indices) in by_owner {
            // Remove the segment from `self.open`, and reinsert it only after a successful commit.
            // On any error, the segment is therefore dropped, which closes it.
            let mut segment = self.open.remove(&owner).expect("the topics were prepared");
            let id = segment.usage.segment;

            let written = shared.segments.with(id, |sql| {
                let transaction = sql.unchecked_transaction()?;
                for index in indices {
                    let run = &runs[index];
                    segment.register_replica(sql, names, run)?;
                    appended.extents[index] =
                        segment.insert(sql, run, shared.tuning.extent_bytes())?;
                }

                let pages = sql
                    .prepare_cached("PRAGMA page_count")?
                    .query_row([], |row| unsigned(row, 0))?;
                segment.usage.file_bytes = pages * schema::SEGMENT_PAGE_BYTES;
                transaction.commit()
            });

            if let Err(error) = written {
                let is_corrupt = is_corruption(&error)
                    || shared.segments.is_missing(id)
                    || error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation);
                if !is_corrupt {
                    return Err(error.into());
                }
                shared.suspect_segment(names, id)?;
                return Err(StoreError::CorruptSegment(id, error));
            }

            segment.used = Instant::now();
            appended.usage.push(segment.usage.clone());
            self.open.insert(owner, segment);
        }
        Ok(appended)
    }

    /// Like [`Appender::append`], but syncs after every `step_bytes`, so that commits need not wait
    /// long for the disk. After a failure, also returns how the earlier steps changed the segments.
    pub(super) fn append_in_steps(
        &mut self,
        shared: &Shared,
        names: &Connection,
        runs: &[Run<'_>],
        step_bytes: u64,
    ) -> Result<Appended, (StoreError, Vec<Usage>)> {
        let mut appended = Appended {
            extents: vec![Vec::new(); runs.len()],
            usage: Vec::new(),
        };

        for Step {
            indices, pieces, ..
        } in steps(runs, step_bytes)
        {
            let Appended { extents, usage } = match self.append(shared, names, &pieces) {
                Ok(step) => step,
                Err(error) => return Err((error, appended.usage)),
            };
            for (index, extents) in indices.into_iter().zip(extents) {
                appended.extents[index].extend(extents);
            }
            appended.usage.extend(usage);
        }
        Ok(appended)
    }

    pub(super) fn close(&mut self, id: i64) {
        self.open.retain(|_, segment| segment.usage.segment != id);
    }

    /// Frees the SQLite page caches of the open segments. This is worthwhile for an appender that
    /// is rarely used.
    pub(super) fn release_memory(&self) {
        for segment in self.open.values() {
            // A failure only means that the memory is not freed.
            let _ = segment
                .file
                .lock()
                .as_ref()
                .map(|sql| sql.execute_batch("PRAGMA shrink_memory"));
        }
    }
}

/// The pieces of some runs that are appended with one sync.
#[derive(Default)]
struct Step<'a> {
    pieces: Vec<Run<'a>>,
    /// For each piece, the index of the run from which it was cut.
    indices: Vec<usize>,
    bytes: u64,
}

/// Cuts runs into steps of about `step_bytes`.
fn steps<'a>(runs: &[Run<'a>], step_bytes: u64) -> Vec<Step<'a>> {
    debug_assert!(step_bytes > 0, "every step has space for a row");

    let mut steps = Vec::new();
    let mut step = Step::default();

    for (index, run) in runs.iter().enumerate() {
        let mut rows = run.rows.iter().copied().peekable();
        while rows.peek().is_some() {
            let mut piece = Run {
                rows: Vec::new(),
                ..*run
            };
            while let Some(row) = rows.next_if(|_| step.bytes < step_bytes) {
                step.bytes += row.bytes;
                piece.rows.push(row);
            }

            step.pieces.push(piece);
            step.indices.push(index);
            if step.bytes >= step_bytes {
                steps.push(std::mem::take(&mut step));
            }
        }
    }

    steps.push(step);
    debug_assert_eq!(
        steps
            .iter()
            .flat_map(|step| &step.pieces)
            .map(|piece| piece.rows.len())
            .sum::<usize>(),
        runs.iter().map(|run| run.rows.len()).sum::<usize>(),
        "every row is in exactly one step"
    );
    steps
}

/// Returns the parts of `extents` that hold `rows`. The rows must be consecutive, and must be among
/// those from which the extents were made.
pub(super) fn covering<'a>(extents: &[Extent], rows: impl Iterator<Item = &'a Row>) -> Vec<Extent> {
    let mut rows = rows.peekable();
    let mut kept = Vec::new();

    for extent in extents {
        let Some(start) = rows.peek().map(|row| row.header.base) else {
            break;
        };
        let mut end = start;
        let mut bytes = 0;
        while let Some(row) = rows.next_if(|row| row.header.end() <= extent.end) {
            end = row.header.end();
            bytes += row.bytes;
        }
        debug_assert!(
            start == end || start >= extent.start,
            "an extent is narrowed only to rows that it holds"
        );
        kept.extend((start < end).then(|| extent.narrowed(start..end, bytes)));
    }

    assert!(rows.next().is_none(), "all rows were appended");
    kept
}

/// Reads a topic's name from `pubsub.sqlite`. The name is only informational, so a failure must
/// neither stop an append nor count as corruption of the segment.
fn topic_name(names: &Connection, topic: TopicId) -> Option<String> {
    let name = names
        .prepare_cached("SELECT name FROM topic_name WHERE topic_id = ?1")
        .and_then(|mut select| select.query_row([topic.0.as_bytes()], |row| row.get(0)));

    name.optional().unwrap_or_else(|error| {
        tracing::warn!(%error, %topic, "a topic's name is unreadable in pubsub.sqlite: check the disk");
        None
    })
}

struct OpenSegment {
    file: Arc<SegmentFile>,
    usage: Usage,
    next_row: i64,
    /// The ids of the replicas that are listed in the segment's SQLite table `part`.
    parts: HashSet<i64>,
    used: Instant,
}

impl OpenSegment {
    fn create(shared: &Shared, id: i64) -> Result<Self, StoreError> {
        let segments = &shared.segments;
        let connection =
            schema::create_segment(&segments.paths.segment(id), id, segments.storage_id)?;
        segments.create_journal(id)?;

        let file = segments.file(id);
        *file.lock() = Some(connection);

        let usage = Usage {
            segment: id,
            ..Usage::default()
        };
        Ok(Self {
            file,
            usage,
            next_row: 0,
            parts: HashSet::new(),
            used: Instant::now(),
        })
    }

    /// Adds a replica and its topic name to the segment's table `part`. The segment's
    /// human-readable SQL views use that table.
    fn register_replica(
        &mut self,
        sql: &Connection,
        names: &Connection,
        run: &Run<'_>,
    ) -> rusqlite::Result<()> {
        let is_new = self.parts.insert(run.part);
        if !is_new {
            return Ok(());
        }

        let topic = run.partition.topic.0;
        let name = topic_name(names, run.partition.topic).unwrap_or_else(|| topic.to_string());

        sql.prepare_cached("INSERT INTO part VALUES (?, ?, ?, ?)")?
            .execute(params![
                run.part,
                topic.as_bytes(),
                run.partition.partition,
                name
            ])?;
        Ok(())
    }

    /// Inserts the batches of a run, and returns the extents that cover them. Consecutive batches
    /// share an extent as long as its size stays within `extent_bytes`.
    fn insert(
        &mut self,
        sql: &Connection,
        run: &Run<'_>,
        extent_bytes: u64,
    ) -> rusqlite::Result<Vec<Extent>> {
        let mut insert =
            sql.prepare_cached("INSERT INTO batch VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)")?;
        let mut extents = Vec::<Extent>::new();

        for row in &run.rows {
            let header = row.header;
            insert.execute(params![
                self.next_row,
                run.part,
                integer(header.base),
                header.count,
                header.leader_epoch,
                header.base_ts,
                header.max_ts,
                header.crc,
                row.flags,
                row.seal,
                &row.data[..],
            ])?;

            let new = Extent {
                part: run.part,
                start: header.base,
                end: header.end(),
                segment: self.usage.segment,
                first_row: self.next_row,
                bytes: row.bytes,
                min_ts: header.base_ts,
                max_ts: header.max_ts,
                producer_ts: row.producer_ts,
            };
            match extents.last_mut() {
                Some(last) if last.end == new.start && last.bytes + new.bytes <= extent_bytes => {
                    extend(last, &new);
                }
                Some(_) | None => extents.push(new),
            }

            self.next_row += i64::from(header.count);
            self.usage.bytes += row.bytes;
        }

        debug_assert_eq!(
            extents.iter().map(|extent| extent.bytes).sum::<u64>(),
            run.rows.iter().map(|row| row.bytes).sum::<u64>(),
            "the extents account for every appended byte"
        );
        let seals = run.rows.iter().map(|row| row.seal.unwrap_or(PLAINTEXT));
        self.usage.seals.extend(seals.collect::<BTreeSet<_>>());
        Ok(extents)
    }
}

fn extend(extent: &mut Extent, next: &Extent) {
    debug_assert_eq!(
        (extent.part, extent.segment, extent.end),
        (next.part, next.segment, next.start),
        "an extent holds consecutive batches of one log in one segment"
    );
    debug_assert_eq!(
        extent.row_of(extent.end),
        next.first_row,
        "an extent's row ids follow from its offsets"
    );

    extent.end = next.end;
    extent.bytes += next.bytes;
    extent.min_ts = extent.min_ts.min(next.min_ts);
    extent.max_ts = extent.max_ts.max(next.max_ts);
    extent.producer_ts = extent.producer_ts.max(next.producer_ts);
}

impl Drop for OpenSegment {
    fn drop(&mut self) {
        // If this fails, the leftover journal is removed at the next startup.
        let _ = self.file.lock().as_ref().map(schema::finish_segment);
    }
}
