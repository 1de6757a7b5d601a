//! Shares the newest records of a topic among the streams or polls that follow it. One task per tail
//! reads and encodes each record once. The rules are in [`pubsub_core::tail`].

mod feed;
mod polls;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::read::formats::current_formats;
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use pubsub_core::Mono;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{Offset, TopicId, TopicPartition};
use pubsub_core::pool::{self, STREAMS_PERCENT_DEFAULT};
use pubsub_core::record::Record;
use pubsub_core::tail::{Behind, Entry, SubscriberId, Tail};
use pubsub_core::wire::formats::Formats;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The memory for the records of all tails, in bytes. See [`Tails::bytes_max`].
const BYTES_MAX: usize = 32 << 20;
/// The maximum number of tails. Streams of further topics read from the log themselves.
const TAILS_MAX: usize = 1_024;
/// What each offset that an end user's stream passes over in a tail adds to its scanned bytes.
const SCANNED_BYTES_PER_OFFSET: usize = 64;

/// Appends a record of a partition as subscribers receive it. Returns its size for the read quota.
pub(crate) type Encode = fn(&mut Vec<u8>, u32, &Record<'_>, Formats) -> usize;

/// A topic, the one partition that the tail covers if it does not cover all, and its subscribers.
type Key = (TopicId, Option<u32>, Audience);

/// The subscribers that can share an encoding.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::service) enum Audience {
    /// The streams that request these formats.
    Streams(Formats),
    Polls,
}

impl Audience {
    /// Returns the formats in which a topic's records must now be encoded.
    fn formats(self, service: &Service, topic: TopicId) -> Formats {
        match self {
            Self::Streams(requested) => current_formats(service, topic, requested),
            Self::Polls => Formats::default(),
        }
    }
}

/// This broker's tails.
#[derive(Default)]
pub(in crate::service) struct Tails {
    running: Mutex<HashMap<Key, Arc<Shared>>>,
    /// The number of running long polls that could share each tail.
    polls: Mutex<HashMap<Key, usize>>,
    bytes: AtomicUsize,
    subscribers: AtomicUsize,
}

/// One tail, which its task and its subscribers share.
struct Shared {
    key: Key,
    /// The tenant toward whose share of the tails this one counts.
    tenant: Option<String>,
    encode: Encode,
    /// The tail ends when its audience needs other formats.
    formats: Formats,
    started: Instant,
    state: Mutex<State>,
    /// Held while earlier records are loaded, so that a reconnect storm loads them once.
    rewinding: tokio::sync::Mutex<()>,
}

struct State {
    tail: Tail<Arc<Notify>>,
    /// Each partition's last page, without its records.
    watermarks: BTreeMap<u32, Page>,
    /// Whether the task has ended. Subscribers must then read from the log.
    is_closed: bool,
    /// Earlier records are not loaded before this time, because the last attempt failed.
    rewind_after: Instant,
    /// When the last subscriber left.
    left_at: Instant,
}

/// The numbers that metrics report about the tails.
pub(crate) struct TailUsage {
    pub(crate) tails: usize,
    pub(crate) bytes: usize,
    pub(crate) subscribers: usize,
}

/// A stream's request to follow one topic.
pub(in crate::service) struct Joining<'a> {
    pub(in crate::service) cx: &'a Context,
    pub(in crate::service) topic: &'a Topic,
    /// The only partition that the stream reads, if it does not read all.
    pub(in crate::service) only: Option<u32>,
    pub(in crate::service) audience: Audience,
    /// The stream's next offset in each partition.
    pub(in crate::service) positions: Vec<(u32, Offset)>,
    /// The ends that the stream has just read from the log, if it has.
    pub(in crate::service) seen_ends: Option<&'a BTreeMap<u32, Offset>>,
    /// Where a new tail starts. `None` if the stream is too far behind to start one.
    pub(in crate::service) starts: Option<Vec<(u32, Offset)>>,
    pub(in crate::service) filter: &'a Arc<Filter>,
    pub(in crate::service) waker: &'a Arc<Notify>,
    pub(in crate::service) encode: Encode,
}

/// A stream's place in a tail. Dropping it unsubscribes.
pub(in crate::service) struct Subscription {
    service: Service,
    shared: Arc<Shared>,
    id: SubscriberId,
}

impl Tails {
    fn running(&self) -> MutexGuard<'_, HashMap<Key, Arc<Shared>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn polls(&self) -> MutexGuard<'_, HashMap<Key, usize>> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops a partition's records after a purge, of which a broker without a replica would learn
    /// only with its next read.
    pub(in crate::service) fn drop_partition(&self, at: TopicPartition) {
        let running = Vec::from_iter(self.running().values().cloned());
        for shared in running.iter().filter(|shared| shared.key.0 == at.topic) {
            self.change(shared, |state| {
                state.tail.restart(at.partition, Offset::MAX)
            });
        }
    }

    /// Returns the memory that a tail may use if it now uses `own`. That is an equal share, or half
    /// of what the other tails leave if that is more. All tails therefore stay within twice
    /// [`BYTES_MAX`].
    fn bytes_max(&self, own: usize) -> usize {
        let others = self.bytes.load(Ordering::Relaxed).saturating_sub(own);
        let equal_share = BYTES_MAX / self.running().len().max(1);
        equal_share.max(BYTES_MAX.saturating_sub(others) / 2)
    }

    /// Applies a change to a tail, and keeps the total of all tails' bytes up to date.
    fn change<T>(&self, shared: &Shared, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = shared.state();
        let before = state.tail.bytes();
        let result = change(&mut state);

        self.bytes.fetch_add(state.tail.bytes(), Ordering::Relaxed);
        self.bytes.fetch_sub(before, Ordering::Relaxed);
        result
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Mono {
        Mono::try_from(self.started.elapsed().as_millis()).unwrap_or(Mono::MAX)
    }
}

pub(crate) fn tail_usage(service: &Service) -> TailUsage {
    TailUsage {
        tails: service.tails.running().len(),
        bytes: service.tails.bytes.load(Ordering::Relaxed),
        subscribers: service.tails.subscribers.load(Ordering::Relaxed),
    }
}

/// Subscribes to a topic's tail, and starts the tail if necessary. Returns `None` if the stream
/// must read from the log for now. The caller is responsible for authorization.
pub(in crate::service) async fn subscribe_to_tail(
    service: &Service,
    joining: Joining<'_>,
) -> Option<Subscription> {
    let key = (joining.topic.id, joining.only, joining.audience);
    let running = service.tails.running().get(&key).cloned();
    let Some(shared) = running else {
        return start_tail(service, &joining);
    };
    if shared.formats != joining.audience.formats(service, joining.topic.id) {
        return None;
    }

    if let Some(subscription) = subscribe(service, &shared, &joining) {
        return Some(subscription);
    }
    if joining.audience == Audience::Polls {
        // A poll that is behind returns at once, so there is no wait to share.
        return None;
    }
    feed::rewind(service, &shared, joining.topic, &joining.positions).await;
    subscribe(service, &shared, &joining)
}

fn start_tail(service: &Service, joining: &Joining<'_>) -> Option<Subscription> {
    let starts = joining.starts.as_ref()?;
    let key = (joining.topic.id, joining.only, joining.audience);

    let tenant = service
        .quotas
        .charged_tenant(joining.cx, joining.topic.name.as_str());
    let percent = tenant
        .as_deref()
        .map(|name| service.quotas.pool_percent(name));
    let percent = percent.map(|percent| percent.unwrap_or(STREAMS_PERCENT_DEFAULT));

    let mut running = service.tails.running();
    if let Some(shared) = running.get(&key) {
        return subscribe(service, shared, joining);
    }
    let own = || running.values().filter(|it| it.tenant == tenant).count();
    if !pool::admits(TAILS_MAX, running.len(), percent, own) {
        return None;
    }

    let shared = Arc::new(Shared {
        key,
        tenant,
        encode: joining.encode,
        formats: joining.audience.formats(service, joining.topic.id),
        started: Instant::now(),
        state: Mutex::new(State {
            tail: Tail::new(starts.iter().copied()),
            is_closed: false,
            watermarks: BTreeMap::new(),
            rewind_after: Instant::now(),
            left_at: Instant::now(),
        }),
        rewinding: tokio::sync::Mutex::default(),
    });
    let subscription = subscribe(service, &shared, joining)?;

    running.insert(key, Arc::clone(&shared));
    tokio::spawn(feed::run(service.clone(), shared, joining.topic.clone()));
    Some(subscription)
}

fn subscribe(
    service: &Service,
    shared: &Arc<Shared>,
    joining: &Joining<'_>,
) -> Option<Subscription> {
    let local = local_logs(service, joining);
    let id = service.tails.change(shared, |state| {
        // Only a read can tell whether a position is past the end of the log.
        let is_proven = |(&(partition, next), (_, tail_end)): (&(u32, Offset), (u32, Offset))| {
            let seen_end = joining
                .seen_ends
                .and_then(|ends| ends.get(&partition).copied());
            let local_end = local.get(&partition).map(|log| log.end);
            next <= tail_end || Some(next) <= seen_end.max(local_end)
        };
        if state.is_closed
            || !joining
                .positions
                .iter()
                .zip(state.tail.ends())
                .all(is_proven)
        {
            return None;
        }

        for (partition, log) in &local {
            state.tail.delete_below(*partition, log.start);
        }
        let (filter, waker) = (Arc::clone(joining.filter), Arc::clone(joining.waker));
        state.tail.subscribe(&joining.positions, filter, waker).ok()
    })?;

    service.tails.subscribers.fetch_add(1, Ordering::Relaxed);
    let subscription = Subscription {
        service: service.clone(),
        shared: Arc::clone(shared),
        id,
    };

    let mut backlog = 0;
    subscription.progress(|_, left| backlog += left.count());
    service
        .quotas
        .charge_scan(joining.cx, backlog * SCANNED_BYTES_PER_OFFSET);
    Some(subscription)
}

/// Returns the offsets that this broker's replicas have. The tail's task learns of a purge only with
/// its next read.
fn local_logs(service: &Service, joining: &Joining<'_>) -> BTreeMap<u32, Range<Offset>> {
    let offsets = |&(partition, _): &(u32, Offset)| {
        let view = service
            .broker
            .view(joining.topic.partition(partition).ok()?)?;
        let view = view.borrow();
        Some((partition, view.log_start..view.log_end))
    };
    joining.positions.iter().filter_map(offsets).collect()
}

impl Subscription {
    /// Appends the next records to `taken` while `fits` accepts them. Returns whether more records
    /// are pending.
    ///
    /// # Errors
    /// Fails if the stream must continue from the log. The records in `taken` are still valid.
    pub(in crate::service) fn take(
        &self,
        taken: &mut Vec<Arc<Entry>>,
        fits: impl FnMut(&Entry) -> bool,
    ) -> Result<bool, Behind> {
        let mut state = self.shared.state();
        if state.is_closed {
            return Err(Behind);
        }
        state.tail.take(self.id, taken, fits)
    }

    /// Returns the number of offsets that wait for an open transaction.
    pub(in crate::service) fn held_back(&self) -> u64 {
        self.shared
            .state()
            .watermarks
            .values()
            .map(Page::held_back)
            .sum()
    }

    /// Calls `visit` for each partition, with the range from the first record that may still be
    /// pending to the tail's end.
    pub(in crate::service) fn progress(&self, mut visit: impl FnMut(u32, Range<Offset>)) {
        let state = self.shared.state();
        let progress = state.tail.progress(self.id);
        progress.for_each(|(partition, left)| visit(partition, left));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state.tail.unsubscribe(self.id);
        state.left_at = Instant::now();

        let subscribers = &self.service.tails.subscribers;
        subscribers.fetch_sub(1, Ordering::Relaxed);
    }
}
