//! Scrubbing: reading stored data only to find corruption.

use super::catalog::{self, Extent};
use super::rewriter::Request;
use super::scan::Scan;
use super::shared::Shared;
use super::{OpenError, Store, StoreError, recover, schema};
use bytes::Bytes;
use pubsub_core::ids::{Offset, TopicPartition};
use rusqlite::Connection;
use std::ops::Range;
use tokio::sync::oneshot;

/// The number of bytes that one scrubbing step verifies.
const STEP_BYTES: u64 = 1 << 20;
/// The maximum number of reads in one search for the end of a corrupt range.
const PROBES_MAX: usize = 20_000;

/// The result of one scrubbing step, which verifies about `STEP_BYTES` bytes of a replica's
/// batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scrubbed {
    /// The offset at which the next scrubbing step begins.
    pub(crate) next: Offset,
    pub(crate) bytes: u64,
    pub(super) is_corrupt: bool,
}

impl Store {
    /// Returns each replica's offset range, from its log start to its log end.
    pub(crate) fn ranges(&self) -> Vec<(TopicPartition, Range<Offset>)> {
        self.shared
            .logs()
            .iter()
            .map(|(partition, log)| (*partition, log.part.log_start..log.part.log_end))
            .collect()
    }

    /// Verifies the first batches of a range, and adds corrupt ones to [`Store::corruption`].
    /// Returns `None` if there are no batches.
    ///
    /// # Errors
    /// [`StoreError::Closed`], or an SQLite error.
    pub(crate) async fn scrub(
        &self,
        partition: TopicPartition,
        wanted: Range<Offset>,
    ) -> Result<Option<Scrubbed>, StoreError> {
        let _turn = self.background_turn().await;
        match self
            .readers
            .with(move |shared, sql| step(shared, sql, partition, wanted))
            .await
        {
            Err(StoreError::UnknownPartition { .. }) => Ok(None),
            scrubbed => scrubbed,
        }
    }

    /// Returns an offset up to which nothing from `from` on can be read. That is `from` itself if
    /// its batch is intact. More corrupt batches may follow.
    ///
    /// # Errors
    /// Fails like [`Store::read`], except for a corrupt batch.
    pub(crate) async fn corrupt_end(
        &self,
        partition: TopicPartition,
        from: Offset,
    ) -> Result<Offset, StoreError> {
        let _turn = self.background_turn().await;
        self.readers
            .with(move |shared, sql| corrupt_end(shared, sql, partition, from))
            .await
    }

    /// Scrubs all batches of a segment.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::scrub`].
    pub(crate) async fn scrub_segment(&self, segment: i64) -> Result<(), StoreError> {
        let extents = self
            .readers
            .with(move |_, sql| Ok(catalog::extents_in(sql, segment, usize::MAX)?))
            .await?;
        for (partition, Extent { mut start, end, .. }) in extents {
            while let Some(scrubbed) = self.scrub(partition, start..end).await? {
                start = scrubbed.next;
            }
        }
        Ok(())
    }

    /// Repeats the checks of `pubsub.sqlite` that run at startup. If the file is corrupt, the store
    /// stops.
    ///
    /// # Errors
    /// [`StoreError::CorruptCatalog`], [`StoreError::Closed`], or an SQLite error.
    pub(crate) async fn scrub_catalog(&self) -> Result<(), StoreError> {
        let _turn = self.background_turn().await;
        let is_head_intact = self
            .readers
            .with(|shared, _| verify_catalog(shared))
            .await?;
        if !is_head_intact {
            tracing::warn!("a batch in pubsub.sqlite is corrupt, and is written again from memory");
            self.flush_head().await?;
        }
        Ok(())
    }

    /// Moves the head's batches into segments, if there is space.
    pub(super) async fn flush_head(&self) -> Result<(), StoreError> {
        let (done, flushed) = oneshot::channel();
        self.request(Request::Flush(done)).await?;
        flushed.await.map_err(|_| StoreError::Closed)
    }
}

fn step(
    shared: &Shared,
    sql: &Connection,
    partition: TopicPartition,
    wanted: Range<Offset>,
) -> Result<Option<Scrubbed>, StoreError> {
    let part = shared
        .part(partition)
        .ok_or(StoreError::UnknownPartition { partition })?;
    let from = wanted.start.max(part.log_start);
    if from >= wanted.end {
        return Ok(None);
    }

    let extent = catalog::extent_at(sql, part.id, from)?;
    let unreadable = || {
        shared.corruption.add(partition, from);
        let next = extent.map_or(wanted.end, |extent| extent.end);
        Ok(Some(Scrubbed {
            next,
            bytes: 0,
            is_corrupt: true,
        }))
    };
    if let Some(Extent { segment, .. }) = extent {
        shared.segments.drop_cache(segment);
        // Check explicitly that the segment file still exists. A read could miss the deletion,
        // because an SQLite connection that is open for appends can still read the deleted file.
        if shared.segments.is_missing(segment) && catalog::extent_at(sql, part.id, from)? == extent
        {
            return unreadable();
        }
    }
    let rows = match Scan::new(shared, sql, partition, from..wanted.end).next(STEP_BYTES, false) {
        Err(StoreError::Corrupt { .. }) => return unreadable(),
        rows => rows?,
    };

    let mut is_corrupt = false;
    for row in rows
        .iter()
        .filter(|row| row.open(partition, &shared.sealer).is_err())
    {
        shared.corruption.add(partition, row.header.base.max(from));
        is_corrupt = true;
    }
    let bytes = rows.iter().map(|row| row.bytes).sum();
    Ok(rows.last().map(|last| Scrubbed {
        next: last.header.end(),
        bytes,
        is_corrupt,
    }))
}

fn corrupt_end(
    shared: &Shared,
    sql: &Connection,
    partition: TopicPartition,
    from: Offset,
) -> Result<Offset, StoreError> {
    let part = shared
        .part(partition)
        .ok_or(StoreError::UnknownPartition { partition })?;
    // Without an extent, the batch is in the head.
    let extent = catalog::extent_at(sql, part.id, from)?;
    let end = extent.map_or(part.log_end, |it| it.end);
    let is_missing = || extent.is_some_and(|it| shared.segments.is_missing(it.segment));

    let mut at = from;
    for _ in 0..PROBES_MAX {
        match Scan::new(shared, sql, partition, at..end)
            .next(1, false)
            .map(|mut rows| rows.pop())
        {
            Ok(Some(row)) if row.open(partition, &shared.sealer).is_err() => at = row.header.end(),
            Ok(_) => break,
            Err(StoreError::Corrupt { .. }) if is_missing() => return Ok(end),
            // Only the unreadable page says where the next batch begins.
            Err(StoreError::Corrupt { .. }) => at += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(at)
}

/// Verifies `pubsub.sqlite`, and returns whether the data of the head's batches is also intact.
fn verify_catalog(shared: &Shared) -> Result<bool, StoreError> {
    let paths = &shared.segments.paths;
    let corrupt = |detail| StoreError::CorruptCatalog { detail };
    for path in [&paths.records, &paths.records_wal] {
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(corrupt(format!("{} was deleted", path.display())));
        }
    }
    // Open a new connection, so that the checks read from the file instead of from pages that
    // SQLite has cached.
    let sql = schema::open_reader(&paths.records).map_err(|error| match error {
        OpenError::Sqlite { source, .. } => source.into(),
        other => corrupt(other.to_string()),
    })?;

    let mut is_head_intact = true;
    let verified = recover::load_verified(&sql, |partition, row| {
        is_head_intact &= row.open(partition, &shared.sealer).is_ok();
        row.data = Bytes::new();
    });
    match verified {
        Err(StoreError::Misfit { partition, detail }) => {
            Err(corrupt(format!("{partition}: {detail}")))
        }
        other => other.map(|_| is_head_intact),
    }
}
