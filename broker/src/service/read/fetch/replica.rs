//! Reading this broker's own replicas, for its clients and for other brokers.

use super::nobody;
use super::rotation::FILL_TIME_MAX;
use crate::service::Service;
use crate::service::error::{ServiceResult, internal, unreadable};
use crate::service::read::formats::marks_all_scalars;
use crate::service::read::page::Page;
use crate::service::router::Operation;
use crate::service::router::reply::WithBatches;
use crate::store::{SEARCH_TIME_MAX, Search, StoreError};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::isolation::{Aborted, Isolation};
use pubsub_core::locality::may_wait_at_follower;
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::peer::{Fetch, FetchPartition, FetchedPartition};
use pubsub_core::record::Batch;
use pubsub_core::search::{Direction, Unsearched, placeholder};
use std::time::Duration;
use tokio::time::Instant;

/// How much a read may return.
#[derive(Clone, Copy)]
struct Limit {
    records: u64,
    bytes: usize,
}

impl Operation for Fetch {
    /// The partitions that were read, and their batches in the same order.
    type Reply = WithBatches<Vec<FetchedPartition>>;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        if self.newest {
            // A publisher may get its acknowledgement before a follower learns the new high
            // watermark. Ask the leader for the high watermark, so that the read does not miss
            // records that were just acknowledged.
            let reaches_end = |wanted: &&FetchPartition| {
                let end = wanted.from.saturating_add(self.records_max.into());
                let view = service.broker.view(wanted.partition);
                view.is_some_and(|view| end >= self.readable_end(&view.borrow()))
            };
            let near_end = self.partitions.iter().filter(reaches_end);
            join_all(near_end.map(|wanted| service.broker.ends().catch_up(wanted.partition))).await;
        }

        if self.wait_ms > 0 {
            await_change(service, &self).await;
        }

        let mut left = Limit {
            records: u64::from(self.records_max),
            bytes: self.bytes_max,
        };
        let started = Instant::now();
        let time_max = match self.keys {
            Some(_) => SEARCH_TIME_MAX,
            None => FILL_TIME_MAX,
        };
        let mut heads = Vec::new();
        let mut batches = Vec::new();
        for (index, wanted) in self.partitions.iter().enumerate() {
            let mut result = watermarks(service, wanted, &self).await;
            if let Ok(page) = &mut result
                && left.bytes > 0
                && page.from < page.readable_end
            {
                let limit = Limit {
                    records: left.records,
                    bytes: left.bytes.min(wanted.bytes_max),
                };
                let read = read_page(service, &self, wanted.partition, page, limit).await;

                let (page_records, _) = page.size();
                let records = page_records.min(left.records);
                service.metrics.records_read.inc_by(records);
                left.records -= records;
                left.bytes = left.bytes.saturating_sub(page.bytes());

                if let Err(error) = read {
                    result = Err(error);
                }
            }
            let head = result.as_ref().map(Page::head);
            heads.push((index, head.map_err(|error| error.0.clone())));
            batches.extend(result.into_iter().flat_map(|page| page.batches));

            // Stop early only after records have been read. A request for watermarks alone reads no
            // records, so it always gets a result for every partition.
            let has_read = left.bytes < self.bytes_max;
            let is_full = left.records == 0 || left.bytes == 0;
            if has_read && (is_full || started.elapsed() > time_max) {
                break;
            }
        }
        Ok(WithBatches(heads, batches))
    }
}

/// Returns whether the local replica is online, and `offset` is readable in it at the given
/// isolation level.
pub(super) fn has_readable(
    service: &Service,
    at: TopicPartition,
    offset: Offset,
    isolation: Isolation,
) -> bool {
    service
        .broker
        .view(at)
        .is_some_and(|view| is_readable(&view.borrow(), offset, isolation))
}

/// Waits until one of the partitions has new records, changes its leader epoch or goes offline.
/// Also returns when `fetch.wait_ms` has passed or this broker stops.
async fn await_change(service: &Service, fetch: &Fetch) {
    let changes = fetch.partitions.iter().map(async |wanted| {
        let Some(mut view) = service.broker.view(wanted.partition) else {
            return;
        };

        let leader_epoch = view.borrow().leader_epoch;
        let changed = view.wait_for(|seen| {
            let has_records = fetch.readable_end(seen) > wanted.from.max(seen.log_start);
            has_records || seen.role == Role::Offline || seen.leader_epoch != leader_epoch
        });

        // An error means that the replica was removed. That should also end the wait, so the
        // error is ignored.
        let _ = changed.await;
    });
    let mut changes: FuturesUnordered<_> = changes.collect();

    tokio::select! {
        () = service.broker.stopping() => {}
        _ = changes.next() => {}
        () = tokio::time::sleep(Duration::from_millis(fetch.wait_ms)) => {}
    }
}

/// Returns a page that contains the partition's watermarks but no records.
async fn watermarks(
    service: &Service,
    wanted: &FetchPartition,
    fetch: &Fetch,
) -> ServiceResult<Page> {
    let at = wanted.partition;
    let from = wanted.from;

    let image = fetch.waits_at_follower.then(|| service.broker.image());
    let image = image.flatten();
    let may_wait = |seen: &ReplicaView| {
        let entry = image.as_ref().and_then(|image| image.partition(at));
        entry.is_some_and(|entry| may_wait_at_follower(entry, service.id, seen, from))
    };

    let page = service.broker.view(at).and_then(|view| {
        let seen = view.borrow();
        let may_serve = match seen.role {
            Role::Leader => true,
            Role::Follower if seen.may_start_over => false,
            Role::Follower => {
                !fetch.exact || is_readable(&seen, from, fetch.isolation) || may_wait(&seen)
            }
            Role::Offline => false,
        };
        may_serve.then(|| Page {
            partition: at.partition,
            from: from.max(seen.log_start),
            batches: vec![],
            log_start: seen.log_start,
            readable_end: fetch.readable_end(&seen),
            last_stable: seen.last_stable(),
            high_watermark: seen.high_watermark,
            aborted: vec![],
            omitted_bytes: None,
            log_end: seen.log_end,
            leader_epoch: seen.leader_epoch,
            replica: service.id,
        })
    });
    let page = page.ok_or_else(|| nobody(at.partition))?;

    // Confirm that this broker is still the leader before reporting that an offset is past the
    // end of the log. A former leader may lack newer records, and its report would make the
    // reader reset its offset unnecessarily.
    let is_past_end = fetch.exact && from > page.log_end;
    if is_past_end && !service.broker.leads(at, page.leader_epoch).await {
        return Err(nobody(at.partition));
    }
    Ok(page)
}

/// Reads records from the local replica into `page`, the fetch result for one partition. On
/// entry, the page holds the partition's offsets, such as the high watermark, but no records.
async fn read_page(
    service: &Service,
    fetch: &Fetch,
    at: TopicPartition,
    page: &mut Page,
    limit: Limit,
) -> ServiceResult<()> {
    // `view` shows which transactions were aborted, but only below its own readable end. It
    // must therefore reach at least the page's readable end.
    let view = service
        .broker
        .online_view(at)
        .filter(|view| fetch.readable_end(view) >= page.readable_end);
    let view = view.ok_or_else(|| nobody(at.partition))?;

    let read = if fetch.exact {
        read_stored(service, at, page, limit.bytes).await
    } else if let Some(keys) = &fetch.keys {
        let search = Search {
            partition: at,
            view: &view,
            keys,
            records_max: limit.records,
            bytes_max: limit.bytes,
        };
        Box::pin(read_matching(service, search, page)).await
    } else {
        read_plain(service, at, &view, page, limit).await
    };

    // The read skips what was deleted since the watermarks were taken, and the reader must know.
    if !fetch.exact {
        page.log_start = page.log_start.max(service.store.log_start(at));
        page.from = page.from.max(page.log_start);
        page.batches
            .retain(|batch| batch.end_offset() > page.log_start);
    }
    if fetch.exact && fetch.isolation == Isolation::ReadCommitted {
        page.aborted = Aborted::among(&page.batches, |batch| view.is_aborted(batch));
    }
    if !fetch.exact && !fetch.marks {
        page.convert_values(usize::MAX, |it| (it.kind, it.unmarked_value().into()))
            .map_err(|error| internal("convert values", &error))?;
    } else if !fetch.exact && !marks_all_scalars(service) {
        page.convert_values(usize::MAX, |it| {
            (it.kind, it.value_with_string_marks().into())
        })
        .map_err(|error| internal("convert values", &error))?;
    }
    read.map_err(|error| unreadable(&error))
}

/// Fills `page`, the fetch result for one partition, with uncompressed batches.
async fn read_plain(
    service: &Service,
    at: TopicPartition,
    view: &ReplicaView,
    page: &mut Page,
    limit: Limit,
) -> Result<(), StoreError> {
    let store = &service.store;

    // The response holds at most `limit.records` records, and each record has its own offset.
    // Read only that many offsets, to avoid reading batches that cannot be returned.
    let end = page
        .from
        .saturating_add(limit.records)
        .min(page.readable_end);
    page.batches = store
        .read_visible(at, view, page.from..end, limit.bytes)
        .await?;

    if page.is_empty() && end < page.readable_end {
        // All records in the range that was just read were aborted or removed by compaction.
        // The next record may be far ahead, so search the rest of the log for it.
        page.batches = store
            .read_visible(at, view, end..page.readable_end, 1)
            .await?;
        page.from = page
            .batches
            .first()
            .map_or(page.readable_end, Batch::base_offset);
    }
    Ok(())
}

/// Fills a page with the records of some keys. The page ends where the search has stopped.
async fn read_matching(
    service: &Service,
    search: Search<'_>,
    page: &mut Page,
) -> Result<(), StoreError> {
    let left = Unsearched {
        offsets: page.from..page.readable_end,
        direction: Direction::Forward,
    };
    let found = service.store.search(search, left).await?;
    page.batches = found.batches;

    let reached = found.left.offsets.start;
    if page.end() < reached {
        let reached_ms = found.reached_ms.unwrap_or(0);
        page.batches
            .push(placeholder(reached - 1, reached_ms, page.leader_epoch));
    }
    page.omitted_bytes = Some(found.searched_bytes.saturating_sub(page.bytes()));
    Ok(())
}

/// Fills a page with batches as they are stored. Batches that compaction has emptied are
/// omitted, because some clients get stuck on an empty batch. The exception is a gap at the
/// end, as a restore or a mirror leaves it: without it, a consumer could never reach the end.
async fn read_stored(
    service: &Service,
    at: TopicPartition,
    page: &mut Page,
    bytes: usize,
) -> Result<(), StoreError> {
    let store = &service.store;

    let mut from = page.from;
    while page.batches.is_empty() && from < page.readable_end {
        let mut batches = store.read(at, from, page.readable_end, bytes).await?;
        let Some(end) = batches.last().map(Batch::end_offset) else {
            break;
        };

        batches.retain(|batch| match batch.is_gap() {
            true => batch.end_offset() == page.readable_end,
            false => batch.end_offset() <= page.readable_end,
        });
        page.batches = batches;
        from = end;
    }
    Ok(())
}

fn is_readable(view: &ReplicaView, offset: Offset, isolation: Isolation) -> bool {
    let end = isolation.end(view.high_watermark, view.last_stable());
    view.role != Role::Offline && !view.may_start_over && (view.log_start..end).contains(&offset)
}
