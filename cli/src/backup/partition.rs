//! Saves one partition while its records are concurrently published, expired and compacted.

use super::manifest::{Manifest, SavedLog, SavedTopic, now};
use super::upload::Upload;
use super::writers::LogWriter;
use crate::exit::Failure;
use crate::snapshot::{Outage, is_unavailable};
use futures::StreamExt;
use indicatif::ProgressBar;
use pubsub_client::Client;
use pubsub_client::backup::{Backup, ExportPage};
use pubsub_client::transport::CallError;
use pubsub_core::backup::chunks::Extent;
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::record::Batch;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// Saving a partition fails after this many consecutive read requests that make no progress.
const STALLED_MAX: u32 = 60;
/// Pause after a read request that made no progress.
const STALLED_PAUSE: Duration = Duration::from_millis(500);

/// Maximum number of partitions that are asked for their offsets concurrently.
pub(super) const ENDS_AT_ONCE: usize = 32;

/// How far partitions can be exported, by topic index and partition; `None` if the lookup failed.
pub(super) type Ends = BTreeMap<(usize, u32), Option<Offset>>;

pub(super) async fn ends(
    outage: &Outage<'_>,
    manifest: &Manifest,
    partitions: impl IntoIterator<Item = (usize, u32)>,
) -> Ends {
    let ends = partitions.into_iter().map(|(index, partition)| async move {
        let topic = &manifest.topics[index];
        let source = Source::new(outage.client, topic, partition);
        // Ignore a failed lookup, so that one failing topic does not stop the backup of other
        // topics. The same error occurs again, and is reported, when the partition is saved.
        let end = outage.read(&topic.name, partition, source.end()).await;
        ((index, partition), end.ok().flatten())
    });
    futures::stream::iter(ends)
        .buffer_unordered(ENDS_AT_ONCE)
        .collect()
        .await
}

/// A partition to back up.
pub(super) struct Source {
    topic: String,
    id: TopicId,
    partition: u32,
    compacted: bool,
    backup: Backup,
}

impl Source {
    pub(super) fn new(client: &Client, topic: &SavedTopic, partition: u32) -> Self {
        Self {
            topic: topic.name.clone(),
            id: topic.id,
            partition,
            compacted: topic.config.compact,
            backup: Backup::new(client),
        }
    }

    /// Returns the high watermark, or the start of the oldest open transaction.
    pub(super) async fn end(&self) -> Result<Offset, CallError> {
        Ok(self.page(Offset::MAX).await?.high_watermark)
    }

    async fn page(&self, from: Offset) -> Result<ExportPage, CallError> {
        self.backup.export(&self.topic, self.partition, from).await
    }

    /// Like [`Source::page`], but if no replica can read the first records, returns an empty page
    /// that ends after them, and their offsets.
    async fn page_or_gap(
        &self,
        from: Offset,
    ) -> Result<(ExportPage, Option<Range<Offset>>), CallError> {
        let error = match self.page(from).await {
            Err(error) if error.problem_code() == Some(ProblemCode::CorruptRecord) => error,
            page => return Ok((page?, None)),
        };
        let Some(next) = error.problem().and_then(|problem| problem.log_end) else {
            return Err(error);
        };

        let mut page = self.page(Offset::MAX).await?;
        page.next = next;
        let gap = from.max(page.log_start)..next;
        Ok((page, Some(gap).filter(|gap| !gap.is_empty())))
    }

    /// Returns whether the broker's log still contains the last batch of `saved`, which proves that
    /// all earlier saved batches match too. Also returns true if retention has deleted all of
    /// `saved` from the log. A corrupt batch proves nothing.
    async fn still_has(&self, saved: &Extent) -> Result<bool, CallError> {
        let (page, _) = self.page_or_gap(saved.end - 1).await?;
        Ok(page.log_start >= saved.end
            || page
                .batches
                .first()
                .is_some_and(|batch| saved.ends_with(batch)))
    }

    /// Returns a writer that reuses the chunks of earlier runs. If there are any, also returns the
    /// partition's log start and the extent of the last one.
    async fn writer<'a>(
        &self,
        upload: &'a Upload<'a>,
    ) -> Result<(LogWriter<'a>, Option<(Offset, Extent)>), Stop> {
        let start = self.page(Offset::MAX).await?.log_start;
        let mut known = upload.inherited(self.id, self.partition, start);
        let mut saved = known.chunks[..known.complete]
            .last()
            .map(|last| last.extent);
        if let Some(last) = saved
            && (self.compacted || !self.still_has(&last).await?)
        {
            saved = None;
            known.complete = 0;
        }
        let writer = LogWriter::new(upload, (self.id, self.partition), self.compacted, known);
        Ok((writer, saved.map(|saved| (start, saved))))
    }

    /// Checks that `batch` continues the part of the log that is already saved. An unclean leader
    /// election may have truncated saved records, and the backup must not mix two versions of the
    /// log. The check is therefore needed only if the leader epoch has changed.
    async fn check_continues(&self, last: Option<Extent>, batch: &Batch) -> Result<(), Stop> {
        match last.filter(|last| !self.compacted && last.epoch != batch.leader_epoch()) {
            Some(last) if !self.still_has(&last).await? => {
                let text = format!(
                    "partition {} lost records in an unclean election while it was saved",
                    self.partition
                );
                Err(Failure::local(text).into())
            }
            _ => Ok(()),
        }
    }

    /// Saves the partition up to the offset `end`, or up to its current end if `end` is `None`.
    /// Also returns the offsets that were skipped because they are corrupt.
    pub(super) async fn save(
        &self,
        upload: &Upload<'_>,
        file: PathBuf,
        end: Option<Offset>,
        bar: &ProgressBar,
    ) -> Result<(SavedLog, Vec<Range<Offset>>), Stop> {
        let (mut writer, saved) = self.writer(upload).await?;
        let (start, next) = saved.map_or((0, 0), |(start, saved)| (start, saved.end));
        let mut span = None::<Span>;
        let mut last = saved.map(|(_, saved)| saved);
        let mut at = now();
        let mut stalled = 0;
        let mut corrupt = Vec::<Range<Offset>>::new();
        loop {
            let (page, gap) = self
                .page_or_gap(span.map_or(next, |span| span.next))
                .await?;
            let span = span.get_or_insert(Span {
                start,
                next,
                end: end.unwrap_or(page.high_watermark).max(next),
            });
            let before = *span;
            if span.skip_expired(page.log_start) {
                writer.restart(span.start);
                last = None;
                corrupt.clear();
            }
            if let Some(gap) = gap.filter(|gap| gap.start < span.end) {
                writer.is_provisional = true;
                // Unlike a gap from compaction, this one must not move the end.
                span.next = gap.end.min(span.end);
                match corrupt.last_mut().filter(|last| last.end == gap.start) {
                    Some(last) => last.end = span.next,
                    None => corrupt.push(gap.start..span.next),
                }
            }
            let batches = span.take(&page);
            if let Some(first) = batches.first() {
                self.check_continues(last, first).await?;
            }
            for batch in batches {
                let count = records_in(batch)?;
                writer.write(batch, count).await?;
                last = Some(Extent::of(batch, count));
                bar.inc(count);
            }
            if span.end != before.end {
                at = now();
            }
            if span.next >= span.end {
                let partition = self.partition;
                let Span { start, end, .. } = *span;
                let log = writer
                    .finish(SavedLog {
                        partition,
                        file,
                        at,
                        start,
                        end,
                        ..SavedLog::default()
                    })
                    .await?;
                return Ok((log, corrupt));
            }
            stalled = if span.next == before.next {
                stalled + 1
            } else {
                0
            };
            if stalled >= STALLED_MAX {
                let text = format!(
                    "partition {} cannot be read from offset {}",
                    self.partition, span.next
                );
                let hint = "`pubsub cluster status` shows which brokers are missing";
                return Err(Stop::Unavailable(Failure::local(text).hint(hint)));
            }
            if stalled > 0 {
                tokio::time::sleep(STALLED_PAUSE).await;
            }
        }
    }
}

/// Why a partition was not saved.
pub(super) enum Stop {
    Deleted,
    /// The partition is known to have no leader.
    Skipped,
    Unavailable(Failure),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<CallError> for Stop {
    fn from(error: CallError) -> Self {
        if error.problem_code() == Some(ProblemCode::TopicNotFound) {
            Self::Deleted
        } else if is_unavailable(&error) {
            Self::Unavailable(error.into())
        } else {
            Self::Failed(error.into())
        }
    }
}

pub(super) fn records_in(batch: &Batch) -> Result<u64, Failure> {
    if !batch.is_sparse() {
        return Ok(batch.count().into());
    }
    let counted = batch.thinned(|_| true).map(|(_, count)| count.into());
    counted.map_err(|error| Failure::local(format!("{batch:?} is corrupt: {error}")))
}

/// The offsets to save, and the progress so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    start: Offset,
    next: Offset,
    end: Offset,
}

impl Span {
    /// If retention has deleted records before they could be saved, restarts the span at the new
    /// log start. Otherwise the backup would have a gap in its offsets. Returns whether the span
    /// was restarted.
    fn skip_expired(&mut self, log_start: Offset) -> bool {
        let overtaken = log_start > self.next;
        if overtaken {
            self.start = log_start.min(self.end);
            self.next = self.start;
        }
        overtaken
    }

    /// Returns the batches of a page that are to be saved.
    fn take<'a>(&mut self, page: &'a ExportPage) -> Vec<&'a Batch> {
        let mut taken = Vec::new();
        for batch in &page.batches {
            if batch.end_offset() <= self.next || self.next >= self.end {
                continue;
            }
            // Compaction has removed a record here, because a newer record has the same key. That
            // newer record may lie beyond the planned end, so extend the end to the high watermark.
            // Otherwise the backup could lack the key entirely.
            if batch.base_offset() > self.next || batch.is_sparse() {
                self.end = self.end.max(page.high_watermark);
            }
            self.next = batch.end_offset();
            self.end = self.end.max(self.next);
            taken.push(batch);
        }
        if self.next < self.end && self.next < page.next {
            self.next = page.next;
            self.end = self.end.max(page.high_watermark).max(page.next);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::LeaderEpoch;
    use pubsub_core::record::{BatchBuilder, ValueKind};

    /// Builds a page that has one single-record batch at each of `offsets`, and returns how many of
    /// these batches `span` selects for saving.
    fn take(span: &mut Span, offsets: &[Offset], next: Offset, high_watermark: Offset) -> usize {
        let mut page = ExportPage::default();
        for offset in offsets {
            let mut builder = BatchBuilder::new();
            builder.push(None, b"", ValueKind::None, b"");
            page.batches
                .push(builder.build(*offset, LeaderEpoch(1), 0).unwrap());
        }
        page.next = next;
        page.high_watermark = high_watermark;
        span.take(&page).len()
    }

    #[test]
    fn a_partition_is_saved_up_to_its_end_and_starts_over_when_retention_overtakes() {
        let mut span = Span {
            start: 0,
            next: 0,
            end: 8,
        };
        assert_eq!(take(&mut span, &[0, 1], 2, 50), 2);
        assert!(!span.skip_expired(2) && span.skip_expired(6));
        assert_eq!(take(&mut span, &[5, 6, 7, 8, 9], 10, 50), 2);
        assert_eq!(
            span,
            Span {
                start: 6,
                next: 8,
                end: 8
            }
        );
        let mut gone = Span {
            start: 0,
            next: 2,
            end: 8,
        };
        assert!(gone.skip_expired(20));
        assert_eq!(
            (take(&mut gone, &[20], 21, 50), gone),
            (
                0,
                Span {
                    start: 8,
                    next: 8,
                    end: 8
                }
            )
        );
    }

    #[test]
    fn the_record_that_replaced_a_compacted_one_is_saved_too() {
        for (offsets, next) in [(&[0, 2][..], 3), (&[0], 3)] {
            let mut span = Span {
                start: 0,
                next: 0,
                end: 3,
            };
            take(&mut span, offsets, next, 5);
            assert_eq!((span.next, span.end), (3, 5));
            assert_eq!((take(&mut span, &[3, 4, 5], 6, 9), span.end), (2, 5));
        }
    }
}
