//! Following one log through its extents and its head, while both change.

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
    /// What is left to read.
    wanted: Range<Offset>,
    /// The replica's id and [`Shared::truncations`] before the last rows were read.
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

    /// Returns the next batches, up to the one that reaches `bytes_max`; none at the end. If the caller `continues` what it got
    /// before, the scan also ends where the log no longer continues that.
    ///
    /// # Errors
    /// [`StoreError::UnknownPartition`], [`StoreError::Corrupt`], or SQLite's own.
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

    /// Continues at the offset that `to` returns for the next one.
    pub(super) fn skip(&mut self, to: impl FnOnce(Offset) -> Offset) {
        self.wanted.start = to(self.wanted.start);
    }

    fn truncations(&self) -> u64 {
        self.shared.truncations.load(Ordering::SeqCst)
    }

    fn read(&self, bytes_max: u64) -> Result<(i64, Vec<Row>), StoreError> {
        let (partition, end) = (self.partition, self.wanted.end);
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
            // A rewrite, a trim or a deletion explains a failure only if something has changed since.
            let attempt = (part, from, extent, truncations);
            if let Some((_, error)) = failed.take_if(|(before, _)| *before == attempt) {
                // A truncation that is committed, but not yet shown in memory, has removed the offset.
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
