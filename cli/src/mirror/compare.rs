//! Reads what a [`Comparison`] of a mirror with its source needs. That is usually one record.

use super::cluster::Cluster;
use super::content::{Page, only};
use super::plan::Link;
use super::source::Source;
use futures::future::try_join;
use pubsub_core::ids::Offset;
use pubsub_core::mirror::comparison::Comparison;
use pubsub_core::mirror::wire::ItemResult;
use std::ops::Range;
use std::time::Duration;

/// How many offsets of a Kafka source are compared at least. Without an append time, one record
/// that was published again can equal the original.
const KAFKA_OFFSETS_MIN: u64 = 16;

/// A read cannot name its last offset, so its size limits how far it overshoots.
const BYTES_PER_OFFSET: usize = 1 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// One partition in both clusters.
pub(super) struct Logs<'a> {
    pub(super) source: &'a Source,
    pub(super) target: &'a Cluster,
    pub(super) link: &'a Link,
    pub(super) partition: u32,
}

impl Logs<'_> {
    /// Returns an offset below the mirror's `end` at which the logs differ. Fails if that cannot be
    /// decided yet.
    pub(super) async fn difference(&self, mut end: Offset) -> ItemResult<Option<Offset>> {
        let now_ms = jiff::Timestamp::now().as_millisecond();
        let expired_ms = self.link.tombstone_ms.map(|ms| now_ms.saturating_sub(ms));
        let expired_ms = expired_ms.max(self.link.tombstones_expired_ms);
        let is_kafka = self.source.is_kafka();
        let mut comparison = Comparison::new(!is_kafka, expired_ms);

        let mut width = if is_kafka { KAFKA_OFFSETS_MIN } else { 1 };
        let mut log_start = 0;
        while log_start < end && comparison.needs_earlier() {
            let start = end.saturating_sub(width);
            log_start = self.compare(&mut comparison, start..end).await?;
            end = start;
            width = width.saturating_mul(4);
        }

        if let Some(offset) = comparison.needs_date() {
            let page = self.source_page(offset, 1).await?;
            check_start(&page, offset)?;
            advanced(offset, page.next)?;
            if let Some(began_ms) = page.began_ms {
                comparison.date(began_ms);
            }
        }
        self.explain(&mut comparison).await?;
        Ok(comparison.difference())
    }

    /// Returns the later of the two log starts.
    async fn compare(
        &self,
        comparison: &mut Comparison,
        offsets: Range<Offset>,
    ) -> ItemResult<Offset> {
        let mut from = offsets.start;
        loop {
            let count = usize::try_from(offsets.end - from).unwrap_or(usize::MAX);
            let bytes = count.saturating_mul(BYTES_PER_OFFSET).min(READ_BYTES_MAX);
            let ours = self
                .target
                .page(&self.link.name, self.partition, from, bytes);
            let (theirs, ours) = try_join(self.source_page(from, bytes), ours).await?;
            check_end(&theirs, offsets.end)?;

            let log_start = theirs.log_start.max(ours.log_start);
            let start = from.max(log_start);
            let next = theirs.next.min(ours.next).min(offsets.end).max(start);
            comparison
                .compare(start..next, &theirs.batches, &ours.batches)
                .map_err(|error| error.to_string())?;

            if next >= offsets.end {
                return Ok(log_start);
            }
            from = advanced(from, next)?;
        }
    }

    /// Reads the source towards its end, until every unmatched record is superseded.
    async fn explain(&self, comparison: &mut Comparison) -> ItemResult<()> {
        let Some(mut from) = comparison.needs_later() else {
            return Ok(());
        };
        loop {
            let page = self.source_page(from, READ_BYTES_MAX).await?;
            check_start(&page, from)?;
            for batch in &page.batches {
                comparison
                    .explain(batch)
                    .map_err(|error| error.to_string())?;
            }

            if comparison.needs_later().is_none() || page.next >= page.end {
                return Ok(());
            }
            from = advanced(from, page.next)?;
        }
    }

    pub(super) async fn source_page(&self, from: Offset, bytes_max: usize) -> ItemResult<Page> {
        let positions = vec![self.link.position(self.partition, from)];
        only(self.source.read(positions, bytes_max, Duration::ZERO).await)
    }
}

/// A new leader or an open transaction holds records back, which must not count as missing.
pub(super) fn advanced(from: Offset, next: Offset) -> ItemResult<Offset> {
    if next > from {
        return Ok(next);
    }
    Err(format!(
        "offset {from} cannot be compared with the source yet"
    ))
}

fn check_start(page: &Page, from: Offset) -> ItemResult<()> {
    if page.log_start > from {
        return Err("the source deleted records while they were compared".to_owned());
    }
    Ok(())
}

/// A shorter source is not taken as a difference at once, because a former leader may have
/// responded. If the source has lost records, the comparison fails once it has grown again.
pub(super) fn check_end(page: &Page, mirror_end: Offset) -> ItemResult<()> {
    if page.end < mirror_end {
        return Err(format!(
            "the source ends at offset {}, before the mirror's {mirror_end}",
            page.end
        ));
    }
    Ok(())
}
