//! Reads the newest records that match a filter, in pages that lead further back. The rule is in
//! [`pubsub_core::search::history`].

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable, unreadable};
use crate::service::limits::memory::{Lease, no_memory};
use crate::service::read::fetch::{Cursor, Reading, nobody, read_bytes};
use crate::service::read::offsets::ask_replicas;
use crate::service::read::page::Page;
use crate::service::router::Operation;
use crate::service::router::attempts::Destination;
use crate::service::router::reply::WithBatches;
use crate::service::topics::Topic;
use crate::store::Search;
use pubsub_core::feature::Feature;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{BrokerId, Offset};
use pubsub_core::peer::request::{ReadLast, Searched};
use pubsub_core::quota::Rate;
use pubsub_core::record::Batch;
use pubsub_core::search::history::History;
use pubsub_core::search::{Direction, Keys, Unsearched};
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// After this time, a page is returned even if it is not full.
const SEARCH_FOR: Duration = Duration::from_secs(1);
/// How long a page waits for its quota, for memory, and for partitions that are unavailable.
const WAIT_MAX: Duration = Duration::from_secs(8);
/// How long a stream may search for its start.
const START_WITHIN: Duration = Duration::from_secs(8);
/// The partitions of a topic share this size limit for one search each, which also limits how much
/// those searches read.
const SEARCH_BYTES: usize = 1 << 20;
const SEARCH_BYTES_MIN: usize = 32 << 10;
/// How many records one search returns if conditions may still reject them.
const CONDITIONED_RECORDS: usize = 1_000;

/// An offset for each partition.
pub(crate) type Offsets = BTreeMap<u32, Offset>;

/// The parameters of a read. For an end user, they come from [`Context::for_filtered_read`].
#[derive(Clone, Copy)]
pub(crate) struct LastRecords<'a> {
    pub(crate) service: &'a Service,
    pub(crate) cx: &'a Context,
    pub(crate) topic: &'a Topic,
    pub(crate) only: Option<u32>,
    pub(crate) filter: &'a Filter,
    pub(crate) count: usize,
    pub(crate) bytes_max: usize,
}

pub(crate) struct HistoryPage {
    /// One batch for each record, oldest first, with its partition.
    pub(crate) records: Vec<(u32, Batch)>,
    /// Where the page ends.
    pub(crate) ends: Offsets,
    /// Where the next page ends, in the partitions that may have older matches.
    pub(crate) before: Offsets,
    pub(crate) lease: Lease,
}

impl LastRecords<'_> {
    /// Reads the newest page, or the one that precedes another.
    ///
    /// # Errors
    /// 503 if any partition is unavailable; `UNSUPPORTED` during an upgrade; 401, 403, 404 or 429.
    pub(crate) async fn page(self, before: Option<&Offsets>) -> ServiceResult<HistoryPage> {
        let Self {
            service, cx, topic, ..
        } = self;
        let until = Instant::now() + WAIT_MAX;
        let watermarks = self.watermarks(until).await?;
        if !service.all_support(Feature::Histories) {
            let detail = "the cluster does not support `last` yet: all brokers must be upgraded";
            return Err(ServiceError::new(ProblemCode::Unsupported, detail));
        }

        let mut ends = Offsets::new();
        let mut offsets = BTreeMap::new();
        for (partition, page) in &watermarks {
            let wanted = before.map_or(Offset::MAX, |it| it.get(partition).copied().unwrap_or(0));
            let end = wanted.min(page.readable_end);
            ends.insert(*partition, end);
            offsets.insert(*partition, page.log_start..end);
        }

        let batch_bytes = read_bytes(service, topic.partition(0));
        let reserved =
            service
                .memory
                .reserve(cx.connection.as_ref(), batch_bytes, self.bytes_max, until);
        let (lease, bytes_max) = reserved.await.ok_or_else(no_memory)?;

        let keys = Keys::of(self.filter);
        let mut history = History::new(offsets, self.count, bytes_max);
        let until = Instant::now() + SEARCH_FOR;
        while let Some(next @ (partition, ..)) = history.next_search() {
            if history.has_progress() && !self.may_continue(until).await {
                break;
            }
            self.search(&mut history, &keys, next, watermarks[&partition].replica)
                .await?;
        }

        cx.may_consume(topic.name.as_str(), None)?;
        let (records, before) = history.finish();
        Ok(HistoryPage {
            records,
            ends,
            before,
            lease,
        })
    }

    /// Returns the offsets from which a stream delivers these records first.
    ///
    /// # Errors
    /// As [`Self::page`], and 503 if the search takes too long.
    pub(in crate::service) async fn starts(mut self) -> ServiceResult<Offsets> {
        let until = Instant::now() + START_WITHIN;
        let mut page = self.page(None).await?;
        let mut starts = std::mem::take(&mut page.ends);
        loop {
            self.count -= page.records.len();
            let oldest_last = page.records.drain(..).rev();
            starts.extend(oldest_last.map(|(partition, batch)| (partition, batch.base_offset())));
            if self.count == 0 || page.before.is_empty() {
                return Ok(starts);
            }
            if Instant::now() >= until {
                return Err(unavailable(format!(
                    "the last records were not found within {START_WITHIN:?}: select whole keys in a topic \
                     with index_keys, or read them in pages from /records"
                )));
            }

            drop(page.lease);
            page = self.page(Some(&page.before)).await?;
        }
    }

    /// Authorizes the caller, and returns an empty page for each partition.
    async fn watermarks(self, until: Instant) -> ServiceResult<BTreeMap<u32, Page>> {
        let mut cursors = Vec::new();
        for partition in self
            .only
            .map_or(0..=self.topic.partitions() - 1, |only| only..=only)
        {
            cursors.push(Cursor::new(self.topic.partition(partition)?, Offset::MAX));
        }

        let reading = Reading {
            sticky: self.service.turn(),
            ..Reading::of(self.service, self.topic, self.cx)
        };
        let mut filled = reading.each(cursors, until).await;
        if let Some((_, error)) = filled.failed.pop() {
            return Err(error);
        }
        Ok(filled
            .pages
            .into_iter()
            .map(|(_, page)| (page.partition, page))
            .collect())
    }

    async fn may_continue(self, until: Instant) -> bool {
        let reading = Reading::of(self.service, self.topic, self.cx);
        let now = Instant::now();
        now < until && reading.admit(now).await.is_ok()
    }

    async fn search(
        self,
        history: &mut History,
        keys: &Keys,
        (partition, end, count): (u32, Offset, usize),
        replica: BrokerId,
    ) -> ServiceResult<()> {
        let Self {
            service,
            cx,
            topic,
            filter,
            ..
        } = self;
        let at = topic.partition(partition)?;
        let count = if filter.has_conditions() {
            CONDITIONED_RECORDS
        } else {
            count
        };
        let request = ReadLast {
            partition: at,
            end,
            keys: keys.clone(),
            records_max: count as u64,
            bytes_max: SEARCH_BYTES_MIN.max(SEARCH_BYTES / topic.entry.partitions.len()),
        };
        let reply = ask_replicas(service, topic, at, Destination::Any, Some(replica), request);
        let (WithBatches(searched, mut records), _) = reply.await?;

        let name = topic.name.as_str();
        let bytes = records.iter().map(|batch| batch.bytes().len()).sum();
        service.quotas.charge(cx, name, Rate::Read, bytes);
        service
            .quotas
            .charge_omitted(cx, name, searched.bytes.saturating_sub(bytes));

        records.retain(|batch| batch.records().all(|it| filter.matches_record(&it)));
        history.add(partition, records, searched.left, searched.reached_ms);
        Ok(())
    }
}

impl Operation for ReadLast {
    /// One batch for each record, newest first.
    type Reply = WithBatches<Searched>;
    const TIMEOUT: Duration = Duration::from_secs(5);

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let partition = self.partition;
        let view = service.broker.online_view(partition);
        let view = view.filter(|view| !view.may_start_over && view.last_stable() >= self.end);
        let view = view.ok_or_else(|| nobody(partition.partition))?;

        let search = Search {
            partition,
            view: &view,
            keys: &self.keys,
            records_max: self.records_max,
            bytes_max: self.bytes_max,
        };
        let left = Unsearched {
            offsets: view.log_start.min(self.end)..self.end,
            direction: Direction::Backward,
        };
        let found = service.store.search(search, left).await;
        let found = found.map_err(|error| unreadable(&error))?;

        service
            .metrics
            .records_read
            .inc_by(found.batches.len() as u64);
        let searched = Searched {
            left: found.left.offsets,
            reached_ms: found.reached_ms.unwrap_or(i64::MIN),
            bytes: found.searched_bytes,
        };
        Ok(WithBatches(searched, found.batches))
    }
}
