//! Fills a tail from the log: with new records, and with earlier ones for streams that resume.

use super::{Audience, Shared};
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::read::page::Page;
use crate::service::read::stream::gaps::may_lack_tombstones;
use crate::service::topics::Topic;
use pubsub_core::access::GrantSpecs;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::tail::Entry;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The limits of one read, in records and in bytes.
const READ_RECORDS: u32 = 2_000;
const READ_BYTES: usize = 512 << 10;
/// How long one read waits for records. After each read, the task checks whether the topic or the
/// grants have changed, and whether any subscriber is left.
const READ_WAIT: Duration = Duration::from_secs(2);
/// The pause after a read that failed for a transient reason.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of earlier offsets that are loaded for a stream that resumes.
const REWIND_OFFSETS_MAX: Offset = 50_000;
/// The time limit for loading earlier records, including the wait for other streams' loads.
const REWIND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long no earlier records are loaded after an attempt failed.
const REWIND_PAUSE: Duration = Duration::from_secs(5);

/// Appends new records to a tail until nobody needs it, or until it cannot serve its subscribers.
/// They then read from the log themselves, and get the error if there is one.
pub(super) async fn run(service: Service, shared: Arc<Shared>, topic: Topic) {
    let mut feed = Feed {
        grants: current_grants(&service),
        service,
        shared,
        topic,
    };

    while feed.is_needed() {
        match feed.read().await {
            Ok(ControlFlow::Continue(())) => {}
            Ok(ControlFlow::Break(())) => break,
            Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
            Err(error) => {
                tracing::debug!(topic = %feed.topic.name, %error, "a shared tail could not be read");
                break;
            }
        }
        feed.evict();
        feed.announce_new_grants();
    }
}

struct Feed {
    service: Service,
    shared: Arc<Shared>,
    topic: Topic,
    grants: Option<Arc<GrantSpecs>>,
}

impl Feed {
    fn cursors(&self) -> Vec<Cursor> {
        let topic = self.topic.id;
        let cursor = |(partition, from)| Cursor::new(TopicPartition { topic, partition }, from);
        self.shared.state().tail.ends().map(cursor).collect()
    }

    /// Returns whether the topic still has the partitions and the formats of this tail.
    fn is_current(&self) -> bool {
        let (id, _, audience) = self.shared.key;
        let image = self.service.broker.image();
        let current = image.and_then(|image| Topic::of(&image, id));
        current.is_some_and(|topic| topic.partitions() == self.topic.partitions())
            && audience.formats(&self.service, id) == self.shared.formats
    }

    fn is_needed(&self) -> bool {
        let service = &self.service;
        let partitions = self.cursors().into_iter().map(|cursor| cursor.at);

        self.is_current()
            && !service.is_stopping()
            && service.require_contact(&SYSTEM, partitions).is_ok()
            && self.has_audience()
    }

    /// One record can end all polls at once, and they come back a moment later.
    fn has_audience(&self) -> bool {
        let state = self.shared.state();
        let awaits_polls =
            self.shared.key.2 == Audience::Polls && state.left_at.elapsed() < READ_WAIT;
        state.tail.subscribers() > 0 || awaits_polls
    }

    async fn read(&mut self) -> ServiceResult<ControlFlow<()>> {
        let until = Instant::now() + READ_WAIT;
        let reading = reading(&self.service, &self.topic);
        let filled = reading.pages(self.cursors(), until).await?;

        // The topic may have gained partitions during the wait, which hold older records of a key.
        if !self.is_current() {
            return Ok(ControlFlow::Break(()));
        }

        for (cursor, page) in &filled.pages {
            // A partition that was unavailable when the tail started can turn out to have a long
            // backlog. Streams at its end must not wait for that.
            let backlog = page.readable_end.saturating_sub(page.from);
            let is_first = || !self.shared.state().watermarks.contains_key(&page.partition);
            if backlog > REWIND_OFFSETS_MAX && is_first() {
                return Ok(ControlFlow::Break(()));
            }

            // Each stream finds out from the log what it has missed.
            if !cursor.is_in_log(page) {
                return Ok(ControlFlow::Break(()));
            }
            self.append(*cursor, page);
        }
        Ok(ControlFlow::Continue(()))
    }

    fn append(&self, cursor: Cursor, page: &Page) {
        let partition = page.partition;
        let (entries, end) = encode(page, Offset::MAX, &self.shared);

        let watermarks = Page::of(partition, page.replica, page.head(), Vec::new());

        let now = self.shared.now();
        let woken = self.service.tails.change(&self.shared, |state| {
            // After an unclean election, the log may have other records than the tail.
            let previous = state.watermarks.insert(partition, watermarks);
            if previous.is_some_and(|previous| previous.leader_epoch != page.leader_epoch) {
                state.tail.restart(partition, cursor.from);
            }
            state.tail.delete_below(partition, page.log_start);
            state.tail.append(now, partition, &entries, end)
        });
        woken.iter().for_each(|waker| waker.notify_one());
    }

    fn evict(&self) {
        let tails = &self.service.tails;
        let bytes = self.shared.state().tail.bytes();
        let (now, bytes_max) = (self.shared.now(), tails.bytes_max(bytes));
        tails.change(&self.shared, |state| state.tail.evict(now, bytes_max));
    }

    /// Wakes all subscribers if the grants have changed, so that they check their authorization.
    fn announce_new_grants(&mut self) {
        let grants = current_grants(&self.service);
        let previous = std::mem::replace(&mut self.grants, grants);
        if previous != self.grants {
            let wakers = self.shared.state().tail.wakers();
            wakers.iter().for_each(|waker| waker.notify_one());
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let (tails, shared) = (&self.service.tails, &self.shared);
        tails.running().remove(&shared.key);

        let wakers = tails.change(shared, |state| {
            state.is_closed = true;
            state.tail.evict(shared.now(), 0);
            state.tail.wakers()
        });
        wakers.iter().for_each(|waker| waker.notify_one());
    }
}

fn current_grants(service: &Service) -> Option<Arc<GrantSpecs>> {
    let image = service.broker.image()?;
    Some(Arc::clone(&image.grants))
}

fn reading<'a>(service: &'a Service, topic: &'a Topic) -> Reading<'a> {
    Reading {
        sticky: service.id.0,
        newest: false,
        records_max: READ_RECORDS,
        bytes_max: READ_BYTES,
        ..Reading::of(service, topic, &SYSTEM)
    }
}

/// Encodes the first records of a page that are below `below`. Also returns the offset at which the
/// next read starts.
fn encode(page: &Page, below: Offset, shared: &Shared) -> (Vec<Arc<Entry>>, Offset) {
    let mut entries = Vec::new();
    let mut next = page.from;
    let mut encoded = Vec::new();

    for record in page.records().take(READ_RECORDS as usize) {
        if record.offset >= below {
            return (entries, below);
        }

        encoded.clear();
        let charged = (shared.encode)(&mut encoded, page.partition, &record, shared.formats);
        let entry = Entry::new(page.partition, &record, &encoded, charged);
        entries.push(Arc::new(entry));
        next = record.offset + 1;
    }
    (entries, next)
}

/// Loads the records between `positions` and the start of a tail, if they are few enough. Streams
/// that resume after a broker has failed are close together, so they share these reads.
pub(super) async fn rewind(
    service: &Service,
    shared: &Arc<Shared>,
    topic: &Topic,
    positions: &[(u32, Offset)],
) {
    if loadable(shared, positions).is_empty() {
        return;
    }

    // A task holds the lock, so that other streams never wait for this stream's connection.
    let (service, shared) = (service.clone(), Arc::clone(shared));
    let (topic, positions) = (topic.clone(), positions.to_vec());
    let until = Instant::now() + REWIND_TIMEOUT;
    let task = tokio::spawn(tokio::time::timeout_at(until, async move {
        let _turn = shared.rewinding.lock().await;
        let missing = loadable(&shared, &positions);
        if missing.is_empty() {
            return;
        }

        // The pause also applies if the timeout cancels the load.
        let pause = RewindPause(&shared);
        if Box::pin(load(&service, &shared, &topic, missing)).await {
            std::mem::forget(pause);
        }
    }));

    // Whatever the outcome, the caller finds out from the tail whether it can subscribe.
    let _ = task.await;
}

/// Suspends rewinding when it is dropped.
struct RewindPause<'a>(&'a Shared);

impl Drop for RewindPause<'_> {
    fn drop(&mut self) {
        self.0.state().rewind_after = Instant::now() + REWIND_PAUSE;
    }
}

/// Returns the ranges that the tail lacks for a stream, or none if they must not be loaded.
fn loadable(shared: &Shared, positions: &[(u32, Offset)]) -> Vec<(u32, Range<Offset>)> {
    let state = shared.state();
    let missing = state.tail.missing(positions);
    let lengths = missing.iter().map(|(_, range)| range.end - range.start);

    let is_near = lengths.fold(0, Offset::saturating_add) <= REWIND_OFFSETS_MAX;
    let is_deleted = missing.iter().any(|(partition, range)| {
        state
            .watermarks
            .get(partition)
            .is_some_and(|page| range.start < page.log_start)
    });
    if is_near && !is_deleted && !state.is_closed && Instant::now() >= state.rewind_after {
        missing
    } else {
        Vec::new()
    }
}

/// Prepends these ranges to a tail. Returns whether they could all be read, and fit.
async fn load(
    service: &Service,
    shared: &Shared,
    topic: &Topic,
    missing: Vec<(u32, Range<Offset>)>,
) -> bool {
    for (partition, offsets) in missing {
        let bytes = shared.state().tail.bytes();
        let room = service.tails.bytes_max(bytes).saturating_sub(bytes);
        let at = TopicPartition {
            topic: topic.id,
            partition,
        };

        let first = Cursor::new(at, offsets.start);
        if service.all_support(Feature::TombstoneChecks)
            && may_lack_tombstones(service, topic, first, None).await
        {
            return false;
        }

        let reading = reading(service, topic);
        let read = read_range(reading, at, offsets.clone(), room, shared);
        let Some(entries) = read.await else {
            return false;
        };

        let now = shared.now();
        service.tails.change(shared, |state| {
            if !state.is_closed {
                state.tail.prepend(now, partition, &entries, offsets);
            }
        });
    }
    true
}

/// Reads all records in a range. Returns `None` if that fails, or if they exceed `room` bytes.
async fn read_range(
    reading: Reading<'_>,
    at: TopicPartition,
    offsets: Range<Offset>,
    mut room: usize,
    shared: &Shared,
) -> Option<Vec<Arc<Entry>>> {
    let mut all = Vec::new();
    let mut from = offsets.start;

    while from < offsets.end {
        let left = u32::try_from(offsets.end - from).unwrap_or(u32::MAX);
        let reading = Reading {
            records_max: left.min(READ_RECORDS),
            ..reading
        };
        let read = reading.leased_page(Cursor::new(at, from), Instant::now());
        let (page, _, _lease) = read.await.ok()?;

        let (entries, next) = encode(&page, offsets.end, shared);
        room = room.checked_sub(entries.iter().map(|entry| entry.bytes()).sum())?;
        if next <= from || from < page.log_start {
            return None;
        }

        all.extend(entries);
        from = next;
    }
    Some(all)
}
