//! Restores one partition by importing its records from the backup file. The records keep their
//! original offsets and timestamps.

use crate::backup::{Origin, SavedLog};
use crate::exit::Failure;
use crate::signals::say;
use indicatif::ProgressBar;
use pubsub_client::backup::{Backup, ExportPage};
use pubsub_client::transport::CallError;
use pubsub_core::backup::IMPORT_BATCHES_MAX;
use pubsub_core::ids::Offset;
use pubsub_core::record::{Batch, BatchBuilder, Record};
use pubsub_core::wire::error::ProblemCode;
use std::ops::Range;
use std::time::Duration;

/// An import request is sent once it reaches this many bytes. Requests are large because each one
/// costs a disk sync on every replica, regardless of its size.
const REQUEST_BYTES: usize = 1 << 20;
/// The maximum number of consecutive attempts without progress.
const ATTEMPTS_MAX: u32 = 5;
/// How many times to check whether the records that an earlier attempt imported have been
/// committed. The checks are `COMMIT_WAIT` apart.
const COMMIT_WAITS_MAX: u32 = 300;
const COMMIT_WAIT: Duration = Duration::from_millis(200);

/// The import of one partition. Every request includes the expected log end, so nothing is stored
/// twice.
pub(super) struct Import<'a> {
    pub(super) origin: Origin<'a>,
    pub(super) topic: &'a str,
    pub(super) log: &'a SavedLog,
    pub(super) backup: Backup,
    pub(super) bar: &'a ProgressBar,
    /// The number of offsets that the progress bar has counted.
    pub(super) shown: u64,
}

/// Why an attempt ended early.
enum Interruption {
    /// A request may have been applied. The next attempt reads the log end and continues from
    /// there.
    Uncertain(CallError),
    Failed(Failure),
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Import<'_> {
    /// Imports the records after the partition's end. Returns how many of the backup's records the
    /// partition still lacks.
    pub(super) async fn run(mut self) -> Result<u64, Failure> {
        let mut may_lack = false;
        let mut reached = 0;
        let mut attempts = 0;
        loop {
            let state = self.committed().await?;
            self.check_existing(&state).await?;
            if attempts == 0 {
                // An import only appends, so it cannot add what is missing below the log end.
                let is_complete = state.log_end >= self.log.end;
                may_lack = is_complete || state.log_start > self.log.start;
            }
            attempts = if state.log_end > reached {
                1
            } else {
                attempts + 1
            };
            reached = reached.max(state.log_end);
            match self.send_from(&state).await {
                Ok(()) if may_lack => return self.warn_of_absent(state.log_start).await,
                Ok(()) => return Ok(0),
                Err(Interruption::Uncertain(_)) if attempts < ATTEMPTS_MAX => {}
                Err(Interruption::Uncertain(error)) => return Err(error.into()),
                Err(Interruption::Failed(failure)) => return Err(failure),
            }
        }
    }

    async fn page(&self, from: Offset) -> Result<ExportPage, CallError> {
        let partition = self.log.partition;
        self.backup.export(self.topic, partition, from).await
    }

    /// Waits until the records that have been restored to the partition so far are committed.
    /// Returns the partition's offsets, with the log end lowered to the high watermark.
    async fn committed(&self) -> Result<ExportPage, Failure> {
        let mut first_end = None;
        for _ in 0..COMMIT_WAITS_MAX {
            let mut state = self.page(Offset::MAX).await?;
            // Wait only until the records from the backup are committed, not the whole log. If an
            // earlier restore has completed, producers may already be writing to the partition.
            // Their records or a transaction marker could keep the log end ahead of the high
            // watermark indefinitely.
            let enough = state
                .log_end
                .min(*first_end.get_or_insert(state.log_end))
                .min(self.log.end);
            if state.high_watermark >= enough {
                state.log_end = state.high_watermark;
                return Ok(state);
            }
            tokio::time::sleep(COMMIT_WAIT).await;
        }
        let text = format!(
            "the records restored to partition {} were not replicated in time",
            self.log.partition
        );
        Err(Failure::local(text).hint("`pubsub cluster status` shows which brokers are missing"))
    }

    /// If the partition already has records, checks that they come from an earlier attempt to
    /// restore this backup. Compares only one record: the backup's last record below the
    /// partition's log end.
    async fn check_existing(&self, state: &ExportPage) -> Result<(), Failure> {
        let complete = state.log_end >= self.log.end;
        let expired = state.log_start == self.log.end && state.log_end == self.log.end;
        if state.log_end == 0 || expired {
            return Ok(());
        }
        let end = state.log_end.min(self.log.end);
        let expected = self.last_saved_before(end).await?;
        let mut from = expected.as_ref().map_or(0, |(offset, _)| *offset);
        let wanted = from..end;
        let mut found = Vec::new();
        while from < end && found.len() < 2 {
            let page = self.page(from).await?;
            for batch in page.batches.iter().take(2) {
                found.extend(contents(batch, &wanted)?);
            }
            from = page.next.max(from + 1);
        }
        if found == Vec::from_iter(expected) || (complete && self.log.start == self.log.end) {
            return Ok(());
        }
        Err(self.other_records())
    }

    /// Counts the backup's records that the partition lacks, and warns of them. This is not an
    /// error, because an earlier run may have restored them before retention deleted them.
    async fn warn_of_absent(&self, log_start: Offset) -> Result<u64, Failure> {
        if self.log.start == self.log.end {
            return Ok(0);
        }

        // The manifest's count can be too high, so a difference is checked against the file.
        let present = self.count_present().await?;
        if self.log.records.is_some_and(|saved| saved <= present) {
            return Ok(0);
        }
        let absent = self.count_saved().await?.saturating_sub(present);
        if absent == 0 {
            return Ok(0);
        }

        let deleted_end = log_start.min(self.log.end);
        let removed = if deleted_end > self.log.start {
            format!("the records before offset {deleted_end} were deleted in the cluster")
        } else {
            "records were deleted or compacted in the cluster".to_owned()
        };
        say(&format!(
            "[WARN] topic {}, partition {}: {removed}, or an earlier restore with --allow-partial left them out. \
             {absent} record(s) of the backup are not restored. To get them back, delete the topic and restore it \
             again, or restore it under another name with --topic and --as",
            self.topic, self.log.partition
        ));
        Ok(absent)
    }

    async fn count_saved(&self) -> Result<u64, Failure> {
        let mut file = self.origin.log(self.log, self.log.start)?;
        let mut count = 0;
        while let Some(batch) = file.batch().await? {
            count += contents(&batch, &(self.log.start..self.log.end))?.len() as u64;
        }
        Ok(count)
    }

    /// Counts the partition's records at the backup's offsets.
    async fn count_present(&self) -> Result<u64, Failure> {
        let mut count = 0;
        let mut from = self.log.start;
        while from < self.log.end {
            let page = self.page(from).await?;
            for batch in &page.batches {
                count += contents(batch, &(from..self.log.end))?.len() as u64;
            }
            if page.next <= from {
                break;
            }
            from = page.next;
        }
        Ok(count)
    }

    async fn last_saved_before(&self, end: Offset) -> Result<Option<(Offset, Content)>, Failure> {
        let mut file = self.origin.log(self.log, end)?;
        let mut last = None;
        while let Some(batch) = file
            .batch()
            .await?
            .filter(|batch| batch.base_offset() < end)
        {
            last = Some(batch);
        }
        last.map_or(Ok(None), |batch| Ok(contents(&batch, &(0..end))?.pop()))
    }

    fn other_records(&self) -> Failure {
        let text = format!(
            "partition {} contains records that differ from the backup",
            self.log.partition
        );
        Failure::local(text).hint("restore into a cluster without this topic")
    }

    async fn send_from(&mut self, state: &ExportPage) -> Result<(), Interruption> {
        let mut from = state.log_end;
        if from <= self.log.start && state.log_start < self.log.start {
            self.send(from..self.log.start, &[]).await?;
            from = self.log.start;
        }
        self.show(from);
        if from >= self.log.end {
            return Ok(());
        }
        let mut file = self.origin.log(self.log, from)?;
        let mut batches = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        while let Some(batch) = file.batch().await? {
            let Some(batch) = self.within(batch, next..self.log.end)? else {
                continue;
            };
            // Send the pending batches first if this batch is large, because a large batch may need
            // a whole request to itself.
            if batch.is_large() && !batches.is_empty() {
                self.send(from..next, &std::mem::take(&mut batches)).await?;
                from = next;
                bytes = 0;
            }
            bytes += batch.link_length();
            next = batch.end_offset();
            batches.push(batch);
            if bytes >= REQUEST_BYTES || batches.len() == IMPORT_BATCHES_MAX {
                self.send(from..next, &std::mem::take(&mut batches)).await?;
                from = next;
                bytes = 0;
            }
        }
        if from < self.log.end {
            self.send(from..self.log.end, &batches).await?;
        }
        Ok(())
    }

    /// Returns the part of a batch that lies within the offsets `wanted`, or `None` if there is
    /// none. Only a plain batch (one that needs no decompression or conversion) can be split. Other
    /// batches never need splitting: only backups of format version 1 have batches that extend
    /// beyond `wanted`, and all their batches are plain.
    fn within(&self, batch: Batch, wanted: Range<Offset>) -> Result<Option<Batch>, Failure> {
        let kept = batch.base_offset().max(wanted.start)..batch.end_offset().min(wanted.end);
        if kept.is_empty() || kept == (batch.base_offset()..batch.end_offset()) {
            return Ok((!kept.is_empty()).then_some(batch));
        }
        if !batch.is_plain() {
            return Err(self.other_records());
        }
        let mut part = BatchBuilder::new();
        for record in batch
            .records()
            .filter(|record| kept.contains(&record.offset))
        {
            part.push(record.key, record.headers, record.kind, record.value);
        }
        let part = part.build(kept.start, batch.leader_epoch(), batch.base_timestamp_ms());
        Ok(Some(part.expect("a part is smaller than its batch")))
    }

    async fn send(&mut self, span: Range<Offset>, batches: &[Batch]) -> Result<(), Interruption> {
        match self
            .backup
            .import(self.topic, self.log.partition, span.clone(), batches)
            .await
        {
            Ok(()) => {
                self.show(span.end);
                Ok(())
            }
            Err(error) if error.problem_code() == Some(ProblemCode::UnexpectedEnd) => {
                Err(Interruption::Uncertain(error))
            }
            Err(error @ CallError::Unknown { .. }) => Err(Interruption::Uncertain(error)),
            Err(error) => Err(Interruption::Failed(error.into())),
        }
    }

    fn show(&mut self, reached: Offset) {
        let done = reached
            .min(self.log.end)
            .saturating_sub(self.log.start)
            .max(self.shown);
        self.bar
            .inc(done - std::mem::replace(&mut self.shown, done));
    }
}

/// The key, headers and value of a record, without its offset.
#[derive(Debug, PartialEq, Eq)]
struct Content(Option<Vec<u8>>, Vec<u8>, Vec<u8>);

impl Content {
    fn of(record: &Record<'_>) -> Self {
        let key = record.key.map(<[u8]>::to_vec);
        Self(key, record.headers.to_vec(), record.value.to_vec())
    }
}

fn contents(batch: &Batch, wanted: &Range<Offset>) -> Result<Vec<(Offset, Content)>, Failure> {
    let dense = batch
        .dense()
        .map_err(|error| Failure::local(format!("{batch:?} is corrupt: {error}")))?;
    let records = dense
        .iter()
        .flat_map(Batch::records)
        .filter(|record| wanted.contains(&record.offset));
    Ok(records
        .map(|record| (record.offset, Content::of(&record)))
        .collect())
}
