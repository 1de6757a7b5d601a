//! Lets a crowd of long polls wait at a tail. A record then wakes only the polls that it matches,
//! and is read once for all of them.

use super::{Audience, Joining, Key, Subscription, subscribe_to_tail};
use crate::clock::trusted_ms;
use crate::service::Service;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::read::page::Page;
use bytes::Bytes;
use pubsub_core::compaction::expiry::Expiry;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{LeaderEpoch, Offset};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, HEADER_BYTES, Record};
use pubsub_core::search::batch_of;
use pubsub_core::tail::KEEP_MS;
use pubsub_core::wire::formats::Formats;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// This many polls of a topic read the log themselves, which is faster while they are few.
const UNSHARED_POLLS_MAX: usize = 8;
/// A larger response needs a memory reservation, so it is read from the log.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Counts a poll until it is dropped.
struct Counted<'a> {
    service: &'a Service,
    key: Key,
    is_crowded: bool,
}

impl<'a> Counted<'a> {
    fn new(service: &'a Service, key: Key) -> Self {
        let mut polls = service.tails.polls();
        let count = polls.entry(key).or_default();
        *count += 1;
        Self {
            service,
            key,
            is_crowded: *count > UNSHARED_POLLS_MAX,
        }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let mut polls = self.service.tails.polls();
        if let Some(count @ 2..) = polls.remove(&self.key) {
            polls.insert(self.key, count - 1);
        }
    }
}

impl Reading<'_> {
    /// Like [`Reading::scan`], but shares the wait with other polls if there are many.
    pub(crate) async fn poll(
        &self,
        mut cursors: Vec<Cursor>,
        filter: &Filter,
        until: Instant,
    ) -> ServiceResult<Filled> {
        // Tails match records by their keys and headers only.
        let may_share = Instant::now() < until && filter.values.is_empty();
        let key = self.tail_key(&cursors).filter(|_| may_share);
        let counted = key.map(|key| Counted::new(self.service, key));
        if let Some(crowd) = counted.as_ref().filter(|it| it.is_crowded)
            && let Some(filled) =
                Box::pin(self.wait_at_tail(crowd.key, &mut cursors, filter, until)).await?
        {
            return Ok(filled);
        }

        // Only the log can show that there is no record, because a tail may be slightly behind.
        self.scan(cursors, filter, until).await
    }

    fn tail_key(&self, cursors: &[Cursor]) -> Option<Key> {
        let [topic] = self.topics else { return None };
        // The next poll may read the log, which must still have the tombstones of a tail's keys (C1).
        let now_ms = trusted_ms();
        if Expiry::of(&topic.entry).outdates(now_ms - KEEP_MS.cast_signed(), now_ms) {
            return None;
        }

        let only = match cursors {
            _ if self.only_here || self.whole_batches => return None,
            all if all.len() == topic.entry.partitions.len() => None,
            [one] => Some(one.at.partition),
            _ => return None,
        };
        Some((topic.id, only, Audience::Polls))
    }

    /// Returns `None` if the poll must continue in the log. `cursors` have then moved past the
    /// records that do not match.
    async fn wait_at_tail(
        &self,
        (_, only, audience): Key,
        cursors: &mut [Cursor],
        filter: &Filter,
        until: Instant,
    ) -> ServiceResult<Option<Filled>> {
        let topic = &self.topics[0];
        self.cx.may_consume(topic.name.as_str(), self.group)?;
        self.admit(until).await?;

        cursors.sort_by_key(|cursor| cursor.at.partition);
        let (shared_filter, waker) = (Arc::new(filter.clone()), Arc::<Notify>::default());
        let joining = |cursors: &[Cursor]| Joining {
            cx: self.cx,
            topic,
            only,
            audience,
            positions: cursors
                .iter()
                .map(|it| (it.at.partition, it.from))
                .collect(),
            seen_ends: None,
            starts: None,
            filter: &shared_filter,
            waker: &waker,
            encode,
        };

        let mut subscription = subscribe_to_tail(self.service, joining(cursors)).await;
        if subscription.is_none() {
            let filled = self.scan(cursors.to_vec(), filter, Instant::now()).await?;
            let pages = || filled.pages.iter().map(|(_, page)| page);
            if pages().any(|page| page.from < page.readable_end) {
                return Ok(Some(filled));
            }
            if !filled.failed.is_empty() {
                return Ok(None);
            }

            let ends = BTreeMap::from_iter(pages().map(|it| (it.partition, it.readable_end)));
            drop(filled);
            advance(cursors, &ends);
            let joining = Joining {
                seen_ends: Some(&ends),
                starts: Some(ends.clone().into_iter().collect()),
                ..joining(cursors)
            };
            subscription = subscribe_to_tail(self.service, joining).await;
        }
        let Some(subscription) = subscription else {
            return Ok(None);
        };

        loop {
            self.cx.may_consume(topic.name.as_str(), self.group)?;
            let Some(pages) = self.take(&subscription, cursors) else {
                return Ok(None);
            };
            if !pages.is_empty() {
                return Ok(Some(self.respond(pages, filter)));
            }
            if Instant::now() >= until {
                return Ok(None);
            }
            let _ = tokio::time::timeout_at(until, waker.notified()).await;
        }
    }

    /// Returns a page for each cursor if there are records, and otherwise no pages. Returns `None`
    /// if the tail cannot serve the poll.
    fn take(
        &self,
        subscription: &Subscription,
        cursors: &mut [Cursor],
    ) -> Option<Vec<(Cursor, Page)>> {
        let mut starts = BTreeMap::new();
        subscription.progress(|partition, left| starts.extend([(partition, left.start)]));
        advance(cursors, &starts);

        let (mut entries, mut bytes) = (Vec::new(), 0);
        let has_more = subscription.take(&mut entries, |entry| {
            bytes += entry.encoded.len();
            bytes <= RESPONSE_BYTES_MAX
        });
        if has_more != Ok(false) {
            return None;
        }
        if entries.is_empty() {
            return Some(Vec::new());
        }

        let mut watermarks = subscription.shared.state().watermarks.clone();
        for entry in entries {
            let batch = Batch::decode_header(Bytes::copy_from_slice(&entry.encoded)).ok()?;
            let page = watermarks.get_mut(&entry.partition)?;
            page.readable_end = page.readable_end.max(batch.end_offset());
            page.batches.push(batch);
        }
        let mut pages = Vec::new();
        for cursor in cursors {
            let page = watermarks.remove(&cursor.at.partition)?;
            pages.push((
                *cursor,
                Page {
                    from: cursor.from,
                    ..page
                },
            ));
        }

        // The tail can be behind the position at which the poll started.
        if pages.iter().all(|(_, page)| page.is_empty()) {
            pages.clear();
        }
        Some(pages)
    }

    fn respond(&self, pages: Vec<(Cursor, Page)>, filter: &Filter) -> Filled {
        if !filter.is_empty() {
            let bytes = pages.iter().map(|(_, page)| page.bytes()).sum();
            self.service
                .quotas
                .charge(self.cx, self.topics[0].name.as_str(), Rate::Read, bytes);
        }

        let mut filled = Filled::default();
        filled.pages = pages;
        filled.bytes_max = self.bytes_max;
        filled
    }
}

fn advance(cursors: &mut [Cursor], offsets: &BTreeMap<u32, Offset>) {
    for cursor in cursors {
        let offset = offsets.get(&cursor.at.partition).copied();
        cursor.from = cursor.from.max(offset.unwrap_or(0));
    }
}

/// Polls have several formats, so their tails keep each record as a batch.
fn encode(out: &mut Vec<u8>, _partition: u32, record: &Record<'_>, _: Formats) -> usize {
    let batch = batch_of(record, LeaderEpoch::default());
    out.extend_from_slice(batch.bytes());
    batch.bytes().len() - HEADER_BYTES
}
