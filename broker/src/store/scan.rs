//! Scans one log while the log may change. The scan reads the older batches from extents (ranges of
//! the log that are stored in segments), and the newest batches from the head.

use super::catalog;
use super::error::StoreError;
use super::row::Row;
use super::segment::Columns;
use super::shared::Shared;
use pubsub_core::ids::{Offset, TopicPartition};
use rusqlite::Connection;
use std::ops::Range;
use std::sync::atomic::Ordering;

pub(super) struct Scan<'a> {
    shared: &'a Shared,
    sql: &'a Connection,
    partition: TopicPartition,
    /// The offsets that remain to be read.
    wanted: Range<Offset>,
    /// The id of the replica's log in the store, and the value of [`Shared::truncations`], as of
    /// the previous read. If either has changed since, the log may have been recreated or
    /// truncated.
    history: (i64, u64),
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        sql: &'a Connection,
        partition: TopicPartition,
        wanted: Range<Offset>,
    ) -> Self {
        Self {
            shared,
            sql,
            partition,
            wanted,
            history: (0, 0),
        }
    }

    /// Returns the next batches, or an empty list at the end of the scan. Stops after the batch
    /// that brings the total size to `bytes_max` or more.
    ///
    /// Set `continues` if the result will be appended to batches from earlier calls. The scan then
    /// also ends if the new batches might not continue the earlier ones, for example after a
    /// truncation.
    ///
    /// # Errors
    /// [`StoreError::UnknownPartition`], [`StoreError::Corrupt`], or an SQLite error.
    pub(super) fn next(&mut self, bytes_max: u64, continues: bool) -> Result<Vec<Row>, StoreError> {
        let truncations = self.truncations();
        let (part, rows) = self.read(bytes_max)?;
        let is_same_history =
            self.history == (part, self.truncations()) && truncations.is_multiple_of(2);
        if continues
            && (!is_same_history
                || rows
                    .first()
                    .is_some_and(|row| row.header.base != self.wanted.start))
        {
            return Ok(Vec::new());
        }
        self.history = (part, truncations);
        self.wanted.start = rows
            .last()
            .map_or(self.wanted.start, |row| row.header.end());
        Ok(rows)
    }

    /// Skips ahead in the log. The function `to` receives the offset that the scan would read next,
    /// and returns the offset at which the scan continues.
    pub(super) fn skip(&mut self, to: impl FnOnce(Offset) -> Offset) {
        self.wanted.start = to(self.wanted.start);
    }

    fn truncations(&self) -> u64 {
        self.shared.truncations.load(Ordering::SeqCst)
    }

    fn read(&self, bytes_max: u64) -> Result<(i64, Vec<Row>), StoreError> {
        let partition = self.partition;
        let end = self.wanted.end;
        let mut failed = None;
        loop {
            let truncations = self.truncations();
            let (part, from) = {
                let logs = self.shared.logs();
                let log = logs
                    .get(&partition)
                    .ok_or(StoreError::UnknownPartition { partition })?;
                let from = self.wanted.start.max(log.part.log_start);
                if from >= log.head_start() || from >= end {
                    return Ok((log.part.id, log.head_rows(from..end, bytes_max)));
                }
                (log.part.id, from)
            };
            let extent =
                catalog::extent_at(self.sql, part, from)?.filter(|extent| extent.start <= from);
            // A concurrent rewrite, trim or deletion can make a read fail. Retry a failed read only
            // if the log or the extent has changed since that read. The extent is the catalog entry
            // that locates the records in a segment.
            let attempt = (part, from, extent, truncations);
            if let Some((_, error)) = failed.take_if(|(before, _)| *before == attempt) {
                // An odd `truncations` means that a truncation is in progress. A truncation removes
                // extents from the catalog before it updates the in-memory state. A missing extent
                // then means the end of the log, not an error.
                return if extent.is_none() && !truncations.is_multiple_of(2) {
                    Ok((part, Vec::new()))
                } else {
                    Err(error)
                };
            }
            let missing = || StoreError::Corrupt {
                partition,
                base_offset: from,
                detail: "it is missing from the catalog".to_owned(),
            };
            let read = |extent| {
                self.shared
                    .segments
                    .rows(partition, &extent, from..end, (Columns::All, bytes_max))
            };
            match extent.ok_or_else(missing).and_then(read) {
                Ok(rows) => return Ok((part, rows)),
                Err(error) => failed = Some((attempt, error)),
            }
        }
    }
}
