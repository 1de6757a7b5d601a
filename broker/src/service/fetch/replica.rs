//! Reading this broker's own replicas, for its clients and for other brokers.

use super::rotation::FILL_TIME_MAX;
use super::{Fetched, nobody};
use crate::service::Service;
use crate::service::error::{ServiceResult, unreadable};
use crate::service::page::Page;
use crate::store::StoreError;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::peer::{Fetch, FetchPartition};
use pubsub_core::record::Batch;
use std::time::Duration;
use tokio::time::Instant;

impl Service {
    /// Serves a fetch. Its caller has authorized it, and reserved its memory.
    ///
    /// # Cancel safety
    /// Safe: nothing is changed.
    pub(in crate::service) async fn fetch_here(&self, fetch: &Fetch) -> Fetched {
        if fetch.newest {
            let reaches_end = |wanted: &&FetchPartition| {
                let end = wanted.from.saturating_add(fetch.records_max.into());
                self.broker.view(wanted.partition).is_some_and(|view| end >= view.borrow().high_watermark)
            };
            let near_end = fetch.partitions.iter().filter(reaches_end);
            join_all(near_end.map(|wanted| self.broker.ends().catch_up(wanted.partition))).await;
        }
        if fetch.wait_ms > 0 {
            self.await_change(&fetch.partitions, Duration::from_millis(fetch.wait_ms)).await;
        }
        let (mut records, mut bytes) = (u64::from(fetch.records_max), fetch.bytes_max);
        let (began, mut fetched) = (Instant::now(), Vec::new());
        for (index, wanted) in fetch.partitions.iter().enumerate() {
            let mut result = self.watermarks(wanted, fetch.exact).await;
            if let Ok(page) = &mut result
                && bytes > 0
                && page.from < page.high_watermark
            {
                let (at, bytes_max) = (wanted.partition, bytes.min(wanted.bytes_max));
                let read = match fetch.exact {
                    true => self.read_stored(at, page, bytes_max).await,
                    false => self.read_plain(at, page, (records, bytes_max)).await,
                };
                let count = page.size().0.min(records);
                self.broker.count_read(count);
                (records, bytes) = (records - count, bytes.saturating_sub(page.bytes()));
                result = read.map_err(|error| unreadable(&error)).and(result);
            }
            fetched.push((index, result));
            if bytes < fetch.bytes_max && (records == 0 || bytes == 0 || began.elapsed() > FILL_TIME_MAX) {
                break;
            }
        }
        fetched
    }

    /// Returns whether the replica here has a committed record at this offset.
    pub(super) fn has_committed(&self, at: TopicPartition, offset: Offset) -> bool {
        self.broker.view(at).is_some_and(|view| is_committed(&view.borrow(), offset))
    }

    /// Waits until a partition has records or another leader, or this broker stops.
    async fn await_change(&self, partitions: &[FetchPartition], timeout: Duration) {
        let changes = partitions.iter().map(async |wanted| {
            let Some(mut view) = self.broker.view(wanted.partition) else { return };
            let leader_epoch = view.borrow().leader_epoch;
            let changed = view.wait_for(|seen| {
                let has_records = seen.high_watermark > wanted.from.max(seen.log_start);
                has_records || seen.role == Role::Offline || seen.leader_epoch != leader_epoch
            });
            // An error means that the replica was removed, which is a change too.
            let _ = changed.await;
        });
        let mut changes: FuturesUnordered<_> = changes.collect();
        tokio::select! {
            () = self.broker.stopping() => {}
            _ = changes.next() => {}
            () = tokio::time::sleep(timeout) => {}
        }
    }

    /// Returns a page without records.
    async fn watermarks(&self, wanted: &FetchPartition, exact: bool) -> ServiceResult<Page> {
        let (at, from) = (wanted.partition, wanted.from);
        let page = self.broker.view(at).and_then(|view| {
            let seen = view.borrow();
            let may_serve = match seen.role {
                Role::Leader => true,
                Role::Follower => !exact || is_committed(&seen, from),
                Role::Offline => false,
            };
            may_serve.then(|| Page {
                partition: at.partition,
                from: from.max(seen.log_start),
                batches: vec![],
                log_start: seen.log_start,
                high_watermark: seen.high_watermark,
                log_end: seen.log_end,
                leader_epoch: seen.leader_epoch,
                replica: self.id,
            })
        });
        match page {
            // A leader that was replaced may be behind, and a reader that is told that it is past the end starts over.
            Some(page)
                if !exact || from <= page.log_end || self.broker.leads(at, page.leader_epoch).await =>
            {
                Ok(page)
            }
            _ => Err(nobody(at.partition)),
        }
    }

    /// Fills a page with uncompressed batches.
    async fn read_plain(
        &self,
        at: TopicPartition,
        page: &mut Page,
        (records, bytes): (u64, usize),
    ) -> Result<(), StoreError> {
        // Offsets count records, so that no more batches are read than a response can hold.
        let end = page.from.saturating_add(records).min(page.high_watermark);
        page.batches = self.broker.read(at, page.from, end, bytes).await?;
        if page.is_empty() && end < page.high_watermark {
            // Compaction removed them, and the next record may be far.
            page.batches = self.broker.read(at, end, page.high_watermark, 1).await?;
            page.from = page.batches.first().map_or(page.high_watermark, Batch::base_offset);
        }
        Ok(())
    }

    /// Fills a page with batches as they are stored, without those that compaction has emptied: some clients never get past one.
    async fn read_stored(&self, at: TopicPartition, page: &mut Page, bytes: usize) -> Result<(), StoreError> {
        let mut from = page.from;
        while page.batches.is_empty() && from < page.high_watermark {
            let mut found = self.broker.inner.store.read(at, from, page.high_watermark, bytes).await?;
            let Some(end) = found.last().map(Batch::end_offset) else { break };
            found.retain(|batch| !batch.is_gap() && batch.end_offset() <= page.high_watermark);
            (from, page.batches) = (end, found);
        }
        Ok(())
    }
}

fn is_committed(view: &ReplicaView, offset: Offset) -> bool {
    view.role != Role::Offline && (view.log_start..view.high_watermark).contains(&offset)
}
