//! Fills one response from a reader's partitions, without reading more than fits into it.
//!
//! The watermarks of all partitions are probed first, which needs no memory. Then memory is
//! reserved, and the partitions that have records are read in rotation until the response is full.
//! A batch that does not fit is cached for the reader's next request. Each step sends one request
//! per broker, regardless of how many partitions that broker serves.

mod stale;

use super::{Cursor, Fetched, Reading, is_beyond, nobody};
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::memory::{Lease, no_memory};
use crate::service::page::{Indexed, Page};
use crate::service::topics::Topic;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::peer::{Fetch, FetchPartition};
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After this time, a response that has records is sent even if more partitions have records to
/// read.
pub(super) const FILL_TIME_MAX: Duration = Duration::from_millis(1_000);
/// The longest wait before grants and replicas are checked again.
pub(super) const SLICE: Duration = Duration::from_millis(2_000);
/// The delay before retrying a partition that no replica could serve.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The minimum duration of a wait that finds nothing. It prevents a busy loop, because a stopping
/// broker ends waits immediately.
const WAIT_MIN: Duration = Duration::from_millis(20);

/// The data that was read for one response.
#[derive(Default)]
pub(crate) struct Filled {
    /// The pages, in the order in which their records go into the response. Pages that do not fit
    /// into the response are empty.
    pub(crate) pages: Vec<(Cursor, Page)>,
    /// The partitions that could not be read.
    pub(crate) failed: Vec<(Cursor, ServiceError)>,
    /// The size limit of the response. It is lower than requested while memory is scarce.
    pub(crate) bytes_max: usize,
    pub(crate) lease: Lease,
    /// Whether there are records, but there was no memory for them.
    is_starved: bool,
}

/// The state of one partition while a response is being filled.
pub(super) struct Slot {
    cursor: Cursor,
    /// The partition's watermarks and the records read so far.
    page: Option<Page>,
    /// Why the last attempt failed.
    error: Option<ServiceError>,
    /// The replicas that have failed since the last pause.
    failed_at: Vec<BrokerId>,
    /// Whether all candidate replicas have failed.
    is_exhausted: bool,
    /// Whether waiting can no longer change the page or the error.
    is_final: bool,
    /// The offset below which a read found no records, because compaction had removed them. It is 0
    /// if no read has come back empty.
    empty_below: Offset,
    /// This slot's position in the response. Slots are ordered by when records were last added to
    /// them. It is 0 if none were added.
    rank: usize,
}

impl Slot {
    pub(super) fn new(cursor: Cursor) -> Self {
        let (is_exhausted, is_final) = (false, false);
        Self {
            cursor,
            page: None,
            error: None,
            failed_at: vec![],
            is_exhausted,
            is_final,
            empty_below: 0,
            rank: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_exhausted && !self.is_final
    }

    fn next_offset(&self) -> Offset {
        self.page
            .as_ref()
            .map_or(self.cursor.from, |page| page.end().max(page.from))
    }

    fn may_have_more(&self) -> bool {
        let is_behind = |page: &Page| page.end().max(self.empty_below) < page.readable_end;
        self.is_open() && self.page.as_ref().is_none_or(is_behind)
    }

    /// Makes later waits ignore the records that are committed now. Returns the replica, partition
    /// and offsets of the newly ignored records.
    pub(super) fn skip_to_end(&mut self) -> Option<(BrokerId, TopicPartition, Range<Offset>)> {
        let page = self.page.as_ref()?;
        let offsets = page.from.max(self.empty_below)..page.readable_end;
        self.empty_below = self.empty_below.max(offsets.end);
        (!offsets.is_empty()).then_some((page.replica, self.cursor.at, offsets))
    }

    fn has_records(&self) -> bool {
        self.page
            .as_ref()
            .is_some_and(|page| !page.batches.is_empty())
    }

    fn fail(&mut self, replica: BrokerId, error: ServiceError) {
        self.failed_at.push(replica);
        // Keep a corruption error. If no other replica can serve the read, that is the error that
        // the consumer must get.
        if self
            .error
            .as_ref()
            .is_none_or(|earlier| earlier.code() != ProblemCode::CorruptRecord)
        {
            self.error = Some(error);
        }
    }
}

/// The remaining capacity of a response.
struct Space {
    records: u64,
    bytes: usize,
    additions: usize,
}

impl Space {
    fn is_full(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Appends a page that continues a slot's page.
    fn add(&mut self, slot: &mut Slot, mut more: Page) {
        slot.error = None;
        let (records, bytes) = more.size();
        if records == 0 {
            slot.empty_below = more.readable_end;
            more.batches.clear();
        }
        match &mut slot.page {
            Some(page) if !page.batches.is_empty() => {
                // Drop a page that overlaps the records read so far. That can happen because
                // replicas that were compacted differently have different batch boundaries.
                if more
                    .batches
                    .first()
                    .is_none_or(|first| first.base_offset() < page.end())
                {
                    return;
                }
                page.batches.append(&mut more.batches);
                debug_assert!(more.aborted.is_empty(), "an exact page is read at once");
                page.readable_end = page.readable_end.max(more.readable_end);
                page.log_end = page.log_end.max(more.log_end);
            }
            page => *page = Some(more),
        }
        self.records = self.records.saturating_sub(records);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.additions += 1;
        slot.rank = self.additions;
    }
}

/// A broker, and the indices of the slots to request from it.
type Share = (BrokerId, Vec<usize>);

impl Reading<'_> {
    /// Like [`Reading::each`], for a reader that can skip the partitions that cannot be read now.
    ///
    /// # Errors
    /// Fails if no partition could be read, or there was no memory.
    pub(crate) async fn pages(
        &self,
        cursors: Vec<Cursor>,
        until: Instant,
    ) -> ServiceResult<Filled> {
        self.each(cursors, until).await.unless_failed()
    }

    /// Like [`Reading::pages`], for one partition. Returns its page, the size limit of the
    /// response, and the lease.
    ///
    /// # Errors
    /// Fails if the partition could not be read, or there was no memory.
    pub(crate) async fn leased_page(
        &self,
        cursor: Cursor,
        until: Instant,
    ) -> ServiceResult<(Page, usize, Lease)> {
        let Filled {
            mut pages,
            bytes_max,
            lease,
            ..
        } = self.pages(vec![cursor], until).await?;
        let (_, page) = pages.pop().ok_or_else(|| nobody(cursor.at.partition))?;
        Ok((page, bytes_max, lease))
    }

    /// Returns the page of one partition, for a caller that needs little memory or has reserved it.
    ///
    /// # Errors
    /// 503 if no replica serves the partition after brief retries; 404 if the topic was deleted.
    pub(crate) async fn page(&self, cursor: Cursor, until: Instant) -> ServiceResult<Page> {
        let reading = Self {
            whole_batches: true,
            ..*self
        };
        let mut pages = reading
            .run(vec![cursor], until, false)
            .await
            .unless_failed()?
            .pages;
        pages
            .pop()
            .map(|(_, page)| page)
            .ok_or_else(|| nobody(cursor.at.partition))
    }

    pub(super) async fn run(&self, cursors: Vec<Cursor>, until: Instant, reserves: bool) -> Filled {
        let mut slots: Vec<Slot> = cursors.into_iter().map(Slot::new).collect();
        let give_up = until.max(Instant::now() + self.retry_for);
        let mut filled = Filled {
            bytes_max: self.bytes_max,
            ..Filled::default()
        };
        loop {
            self.authorize(&mut slots);
            if reserves {
                if self.service.is_excluded() {
                    self.refuse_stale(&mut slots);
                }
                self.probe(&mut slots).await;
            }
            if slots.iter().any(Slot::may_have_more) {
                if reserves {
                    let reserved = self.reserve(&slots, until).await;
                    filled.is_starved = reserved.is_none();
                    (filled.lease, filled.bytes_max) = reserved.unwrap_or_default();
                }
                self.fill(&mut slots, filled.bytes_max).await;
            }
            if reserves {
                self.refuse_stale(&mut slots);
            }
            if filled.is_starved || slots.iter().any(Slot::has_records) {
                break;
            }

            filled.lease = Lease::default();
            let now = Instant::now();
            let failed = slots.iter().filter(|slot| slot.is_exhausted).count();
            let (is_over, wait_until) = match failed {
                0 => (now >= until, until.min(now + SLICE)),
                _ if failed < slots.len() => (now >= until, until.min(now + RETRY_PAUSE)),
                _ => (
                    now >= until && now + RETRY_PAUSE >= give_up,
                    give_up.min(now + RETRY_PAUSE),
                ),
            };
            // A slot is final when waiting can't change its result. An exact reader gets a separate
            // result for each partition, so it returns as soon as any slot is final. For other
            // readers, all slots must be final.
            let finals = slots.iter().filter(|slot| slot.is_final).count();
            if is_over
                || self.service.is_stopping()
                || (finals > 0 && (self.exact || finals == slots.len()))
            {
                break;
            }
            self.wait(&mut slots, wait_until).await;
            for slot in slots.iter_mut().filter(|slot| slot.is_exhausted) {
                (slot.is_exhausted, slot.failed_at) = (false, vec![]);
            }
        }
        self.authorize(&mut slots);
        filled.with(slots)
    }

    async fn reserve(&self, slots: &[Slot], until: Instant) -> Option<(Lease, usize)> {
        let unread = slots
            .iter()
            .filter(|slot| slot.may_have_more())
            .map(|slot| slot.cursor.at);
        let batch_bytes = self.service.read_bytes(unread);
        self.service
            .memory
            .reserve(
                self.cx.connection.as_ref(),
                batch_bytes,
                self.bytes_max,
                until,
            )
            .await
    }

    /// Fails the slots of topics that were deleted, or that the caller is not authorized to read.
    /// Grants may have changed since the last check.
    pub(super) fn authorize(&self, slots: &mut [Slot]) {
        let image = self.service.broker.image();
        let refusal = |topic: &Topic| {
            let is_gone = image
                .as_ref()
                .is_none_or(|image| !image.topics.contains_key(&topic.id));
            let denied = self.cx.may_consume(topic.name.as_str(), self.group).err();
            Some((
                topic.id,
                denied.or_else(|| is_gone.then(|| topic_not_found(topic.name.as_str())))?,
            ))
        };
        let refused: BTreeMap<_, _> = self.topics.iter().filter_map(refusal).collect();
        for slot in slots {
            if let Some(error) = refused.get(&slot.cursor.at.topic) {
                (slot.page, slot.error, slot.is_final) = (None, Some(error.clone()), true);
            }
        }
    }

    /// Fetches the missing watermarks, trying one replica after another.
    pub(super) async fn probe(&self, slots: &mut [Slot]) {
        loop {
            let shares = self.shares(slots, 0..slots.len(), |slot| slot.page.is_none());
            if shares.is_empty() {
                return;
            }
            let probes = shares.iter().map(|(replica, share)| {
                let fetch = Fetch {
                    newest: self.newest,
                    ..self.request(slots, share, Slot::next_offset)
                };
                self.service.fetch_at(*replica, fetch, false)
            });
            for (share, fetched) in shares.iter().zip(join_all(probes).await) {
                self.note_watermarks(slots, share, fetched);
            }
        }
    }

    /// Waits until a partition has records, or something else changes.
    pub(super) async fn wait(&self, slots: &mut [Slot], until: Instant) {
        let began = Instant::now();
        // Round up, so that the deadline has passed when the response arrives.
        let wait_ms = until
            .saturating_duration_since(began)
            .as_micros()
            .div_ceil(1_000);
        let wait_ms = u64::try_from(wait_ms).unwrap_or(u64::MAX);
        let mut waits = FuturesUnordered::new();
        for share in self.shares(slots, 0..slots.len(), |slot| slot.page.is_some()) {
            let after_known = |slot: &Slot| slot.next_offset().max(slot.empty_below);
            let fetch = Fetch {
                wait_ms,
                ..self.request(slots, &share.1, after_known)
            };
            waits.push(async move { (self.service.fetch_at(share.0, fetch, false).await, share) });
        }
        if waits.is_empty() {
            return tokio::time::sleep_until(until).await;
        }
        while let Some((fetched, share)) = waits.next().await {
            // A stopping broker gives up its replicas. Ignore the resulting errors, so that a
            // waiting reader does not see a failure.
            if self.service.is_stopping() {
                return;
            }
            self.note_watermarks(slots, &share, fetched);
            let is_early = Instant::now() < until;
            if share
                .1
                .iter()
                .any(|index| slots[*index].may_have_more() || slots[*index].is_final)
            {
                return;
            } else if is_early {
                return tokio::time::sleep_until(until.min(began + WAIT_MIN)).await;
            }
        }
    }

    fn note_watermarks(&self, slots: &mut [Slot], (replica, share): &Share, fetched: Fetched) {
        for (index, result) in fetched {
            let slot = &mut slots[share[index]];
            let before = slot.page.take();
            match result {
                Ok(mut page) => {
                    // Keep the reader's position. Only an actual read, not a watermark update, may
                    // move it past offsets that have no records.
                    if let Some(before) = before.filter(|before| before.from < slot.empty_below) {
                        page.from = before.from;
                    }
                    slot.is_final = self.is_misplaced(slot.cursor, &page);
                    (slot.page, slot.error) = (Some(page), None);
                }
                Err(error) => slot.fail(*replica, error),
            }
        }
    }

    /// Returns whether a cursor's offset or epoch is invalid, so that waiting for records is
    /// pointless.
    fn is_misplaced(&self, cursor: Cursor, page: &Page) -> bool {
        if !self.exact {
            return is_beyond(page.from, page.log_end);
        }
        !cursor.is_in_log(page)
            || cursor
                .leader_epoch
                .is_some_and(|expected| expected != page.leader_epoch)
    }

    /// Reads until the response is full: first the cached remainders of batches, then the
    /// partitions in rotation.
    async fn fill(&self, slots: &mut [Slot], bytes_max: usize) {
        let mut space = Space {
            records: self.records_max.into(),
            bytes: bytes_max,
            additions: 0,
        };
        for slot in slots.iter_mut().filter(|slot| slot.is_open()) {
            if !space.is_full()
                && let Some(page) = &slot.page
                && let Some(rest) = self
                    .remainder(slot.cursor)
                    .and_then(|cached| cached.continuing(page))
            {
                self.service
                    .broker
                    .count_read(rest.size().0.min(space.records));
                space.add(slot, rest);
            }
        }
        let mut unread: Vec<usize> = (0..slots.len())
            .filter(|index| slots[*index].may_have_more())
            .collect();
        if !self.exact {
            self.rotate(&mut unread);
        }
        let began = Instant::now();
        while !unread.is_empty() {
            let mut shares = self.shares(slots, unread.drain(..), |_| true);
            if self.exact {
                self.rotate(&mut shares);
            }
            for share in shares {
                if space.is_full() || (space.bytes < bytes_max && began.elapsed() > FILL_TIME_MAX) {
                    return;
                }
                unread.extend(self.read(slots, share, &mut space).await);
            }
        }
    }

    /// Reads from one broker, and returns the slots that failed and must be requested from another.
    async fn read(
        &self,
        slots: &mut [Slot],
        (replica, share): Share,
        space: &mut Space,
    ) -> Vec<usize> {
        let known = slots[share[0]].page.as_ref().map(|page| page.replica);
        let fetch = Fetch {
            records_max: u32::try_from(space.records).unwrap_or(u32::MAX),
            bytes_max: space.bytes,
            newest: self.newest && known.is_none(),
            ..self.request(slots, &share, Slot::next_offset)
        };
        let mut failed = Vec::new();
        for (index, result) in self
            .service
            .fetch_at(replica, fetch, known == Some(replica))
            .await
        {
            let slot = &mut slots[share[index]];
            match result {
                Ok(more) => {
                    let (records, bytes) = more.size();
                    // Cache the last batch if the reader may consume only part of it. The size
                    // check uses half of the remaining space, because records are larger in JSON
                    // than in a batch.
                    if !self.whole_batches && (records > space.records || bytes > space.bytes / 2) {
                        self.service.pages.keep_last_batch(slot.cursor.at, &more);
                    }
                    slot.is_final = self.is_misplaced(slot.cursor, &more);
                    space.add(slot, more);
                }
                Err(error) => {
                    slot.fail(replica, error);
                    failed.push(share[index]);
                }
            }
        }
        failed
    }

    /// Groups the selected slots by the replica to read from, which is the best one that has not
    /// failed. The groups are ordered by their first slot.
    fn shares(
        &self,
        slots: &mut [Slot],
        order: impl Iterator<Item = usize>,
        selects: impl Fn(&Slot) -> bool,
    ) -> Vec<Share> {
        let (image, mut shares) = (self.service.broker.image(), Vec::<Share>::new());
        for index in order {
            let slot = &mut slots[index];
            if slot.is_open()
                && selects(slot)
                && let Some(replica) = self.route(image.as_deref(), slot)
            {
                match shares.iter_mut().find(|(known, _)| *known == replica) {
                    Some((_, share)) => share.push(index),
                    None => shares.push((replica, vec![index])),
                }
            }
        }
        shares
    }

    /// Returns the replica to try next. If there is none, marks the slot as exhausted.
    fn route(&self, image: Option<&Image>, slot: &mut Slot) -> Option<BrokerId> {
        let at = slot.cursor.at;
        let last = slot.page.as_ref().map(|page| page.replica);
        let candidates = image.and_then(|image| {
            Some(self.candidates(image, image.partition(at)?, slot.cursor, last))
        });
        let untried = candidates
            .into_iter()
            .flatten()
            .filter(|replica| !slot.failed_at.contains(replica));
        let next = untried.min_by_key(|replica| self.service.is_cut_from(*replica));
        if next.is_none() {
            let error = slot.error.get_or_insert_with(|| nobody(at.partition));
            // Do not retry for an exact reader that is restricted to this broker. That client looks
            // up the leader itself.
            slot.is_final = self.exact && (self.only_here || error.0.status != 503);
            slot.is_exhausted = true;
        }
        next
    }

    /// Returns a request for watermarks.
    fn request(&self, slots: &[Slot], share: &[usize], from: impl Fn(&Slot) -> Offset) -> Fetch {
        let partitions = share
            .iter()
            .map(|index| &slots[*index])
            .map(|slot| FetchPartition {
                partition: slot.cursor.at,
                from: from(slot),
                bytes_max: slot.cursor.bytes_max,
            });
        let Self {
            records_max,
            exact,
            isolation,
            ..
        } = *self;
        Fetch {
            partitions: partitions.collect(),
            records_max,
            bytes_max: 0,
            wait_ms: 0,
            newest: false,
            exact,
            isolation,
        }
    }

    /// Returns the cached batch that a reader has partly consumed.
    fn remainder(&self, cursor: Cursor) -> Option<Arc<Indexed>> {
        let cached =
            (!self.whole_batches).then(|| self.service.pages.find(cursor.at, cursor.from))??;
        (cached.reach.start < cursor.from).then_some(cached)
    }

    fn rotate<T>(&self, choices: &mut [T]) {
        if choices.len() > 1 {
            choices.rotate_left(
                usize::try_from(self.service.turn()).unwrap_or_default() % choices.len(),
            );
        }
    }
}

impl Filled {
    pub(super) fn with(mut self, mut slots: Vec<Slot>) -> Self {
        slots.sort_by_key(|slot| slot.rank);
        for Slot {
            cursor,
            page,
            error,
            ..
        } in slots
        {
            match (page, error) {
                (Some(page), error) if error.is_none() || !page.batches.is_empty() => {
                    self.pages.push((cursor, page))
                }
                (_, error) => self
                    .failed
                    .push((cursor, error.unwrap_or_else(|| nobody(cursor.at.partition)))),
            }
        }
        self.lease
            .resize(self.pages.iter().map(|(_, page)| page.bytes()).sum());
        self
    }

    fn unless_failed(mut self) -> ServiceResult<Self> {
        match self.failed.pop() {
            Some((_, error)) if self.pages.is_empty() => Err(error),
            _ if self.is_starved => Err(no_memory()),
            _ => Ok(self),
        }
    }
}
