//! Searches partitions for the records that match a filter, within a bound on bytes and time.

use crate::service::error::ServiceResult;
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::read::page::Page;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::quota::Rate;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The most that one step reads, in bytes. A step is matched without yielding to other tasks.
const STEP_BYTES_MAX: usize = 1 << 20;
/// Each step reads this many times as many records as the one before. A filter that matches most
/// records therefore reads little more than it returns.
const STEP_GROWTH: u32 = 16;
/// A scan that has not reached the end of the log returns after reading this many bytes.
const SCAN_BYTES_MAX: usize = 64 << 20;
/// A scan that has not reached the end of the log returns after this time.
const SCAN_TIME_MAX: Duration = Duration::from_secs(1);

/// What one step of a scan has read.
#[derive(Default)]
struct Step {
    scanned_bytes: usize,
    matches: u32,
    matched_bytes: usize,
    /// Whether a partition has records after those that were read.
    has_more: bool,
}

impl Reading<'_> {
    /// Like [`Reading::pages`], but skips the records that do not match `filter`. Each page starts
    /// at its first match, or is empty and starts where the scan stopped. The caller must still
    /// filter the records after the first match.
    ///
    /// Returns when records match, when the scan reaches its bound, or at `until` if it has reached
    /// the end of the log. Unless the filter is empty, everything that was read is charged to the
    /// read quota, so the caller must not charge the response.
    ///
    /// # Errors
    /// See [`Reading::pages`].
    pub(crate) async fn scan(
        &self,
        cursors: Vec<Cursor>,
        filter: &Filter,
        until: Instant,
    ) -> ServiceResult<Filled> {
        if filter.is_empty() {
            return self.pages(cursors, until).await;
        }

        let mut filled = Box::pin(self.scan_in_steps(cursors, filter, until)).await?;
        filled.bytes_max = filled.bytes_max.min(self.bytes_max);
        Ok(filled)
    }

    async fn scan_in_steps(
        &self,
        mut cursors: Vec<Cursor>,
        filter: &Filter,
        until: Instant,
    ) -> ServiceResult<Filled> {
        let mut reading = Reading {
            bytes_max: STEP_BYTES_MAX,
            ..self.filtered_by(filter)
        };
        if reading.keys.is_some() {
            // Each partition can add a placeholder.
            let partitions = u32::try_from(cursors.len()).unwrap_or(u32::MAX);
            reading.records_max = reading.records_max.saturating_add(partitions);
        }
        let mut filled = reading.pages(cursors.clone(), until).await?;
        let mut backlog_bytes = 0;
        let mut backlog_since = None;

        loop {
            let step = self.skip_to_matches(&mut filled, filter);

            // The bounds apply to one backlog. A reader at the end of the log may wait until its
            // deadline, however many records pass by.
            backlog_bytes += step.scanned_bytes;
            let scanned_for = backlog_since.get_or_insert_with(Instant::now).elapsed();
            let is_spent = backlog_bytes >= SCAN_BYTES_MAX || scanned_for >= SCAN_TIME_MAX;
            if !step.has_more {
                backlog_bytes = 0;
                backlog_since = None;
            }

            let is_widest =
                reading.records_max == u32::MAX || step.scanned_bytes >= filled.bytes_max / 2;
            let is_full = step.matches >= self.records_max || step.matched_bytes >= self.bytes_max;
            let is_done = match (step.matches > 0, step.has_more) {
                (true, true) => is_spent || is_widest || is_full,
                (true, false) => true,
                (false, true) => is_spent,
                (false, false) => Instant::now() >= until,
            };
            if is_done || step.scanned_bytes == 0 || self.service.is_stopping() {
                return Ok(filled);
            }

            // Matches are returned now if the caller's limits would hold back the next step.
            if step.matches > 0 && self.admit(Instant::now()).await.is_err() {
                return Ok(filled);
            }

            // A reader holds one lease at a time. Matches are dropped with it, and the next, wider
            // step reads them again.
            release(&mut filled);
            advance(&mut cursors, &filled);
            reading.records_max = reading.records_max.saturating_mul(STEP_GROWTH);
            tokio::task::yield_now().await;

            match reading.pages(cursors.clone(), until).await {
                Ok(next) => filled = next,
                // Keep the progress if the quota or the memory ran out. Otherwise each retry could
                // scan the same records and fail again. The next request reports the error.
                Err(error) if matches!(error.0.status, 429 | 503) => return Ok(filled),
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves the start of each page to its first match, and charges what was read.
    fn skip_to_matches(&self, filled: &mut Filled, filter: &Filter) -> Step {
        let mut step = Step::default();

        for (cursor, page) in &mut filled.pages {
            let end = page.end().max(page.from);
            step.has_more |= end < page.readable_end;
            if page.batches.is_empty() {
                continue;
            }

            let (_, bytes) = page.size();
            step.scanned_bytes += bytes.max(1) + page.omitted_bytes.unwrap_or(0);
            if let Some(topic) = self.topics.iter().find(|topic| topic.id == cursor.at.topic) {
                self.service
                    .quotas
                    .charge(self.cx, topic.name.as_str(), Rate::Read, bytes);
            }

            let first = step.count_matches(page, filter);
            page.from = first.unwrap_or(end);
            if first.is_none() {
                page.batches.clear();
            }
        }
        step
    }
}

impl Step {
    /// Counts the matches in a page, and returns the offset of the first.
    fn count_matches(&mut self, page: &Page, filter: &Filter) -> Option<Offset> {
        let mut first = None;
        for record in page.records() {
            if filter.matches_record(&record) {
                first = first.or(Some(record.offset));
                self.matches = self.matches.saturating_add(1);
                self.matched_bytes += record.value.len();
            }
        }
        first
    }
}

/// Drops the records of a step and their memory, and keeps its offsets.
fn release(filled: &mut Filled) {
    for (_, page) in &mut filled.pages {
        page.batches.clear();
    }
    filled.lease = Lease::default();
}

/// Moves each cursor to the start of its page. A partition that failed keeps its cursor.
fn advance(cursors: &mut [Cursor], filled: &Filled) {
    let pages = filled.pages.iter();
    let starts: BTreeMap<TopicPartition, Offset> =
        pages.map(|(cursor, page)| (cursor.at, page.from)).collect();

    for cursor in cursors {
        cursor.from = starts.get(&cursor.at).copied().unwrap_or(cursor.from);
    }
}
