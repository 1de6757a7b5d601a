//! Fills one response from a reader's partitions, without reading more data than fits into the
//! response.
//!
//! First, the watermarks of all partitions are fetched, which needs no memory reservation. Then
//! memory is reserved, and the partitions that have records are read in turn until the response is
//! full. A batch that does not fit is cached for the reader's next request. Each step sends one
//! request per broker, regardless of how many partitions that broker serves.

mod stale;

use super::{Cursor, Fetched, Patience, Reading, is_beyond, nobody};
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::limits::memory::{Lease, no_memory};
use crate::service::read::fetch::{fetch_at, read_bytes};
use crate::service::read::page::{Indexed, Page};
use crate::service::router::attempts::PAUSE_MAX;
use crate::service::topics::Topic;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::peer::{Fetch, FetchPartition};
use pubsub_core::search::Keys;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time limit for filling a response. After this time, a response that already contains records
/// is sent, even if other partitions have not been read yet.
pub(super) const FILL_TIME_MAX: Duration = Duration::from_millis(1_000);
/// The maximum duration of a single wait for records. A longer wait is split into several, and the
/// caller's grants and the choice of replicas are checked again between them.
pub(super) const SLICE: Duration = Duration::from_millis(2_000);
/// The minimum duration of a wait that ends without new records. A broker that is stopping responds
/// to waiting requests immediately, so without this minimum the reader would query it in a busy
/// loop.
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

/// Specifies whether a read reserves its own memory or leaves that to the caller.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Memory {
    /// The read reserves memory once it knows that there are records.
    Reserve,
    /// The read reserves no memory, because the caller has already reserved it or reads only a
    /// small amount.
    Provided,
}

/// A range of committed records in one partition that `Slot::skip_to_end` has skipped. These
/// records no longer end a wait for new records.
pub(super) struct Skipped {
    pub(super) replica: BrokerId,
    pub(super) at: TopicPartition,
    pub(super) offsets: Range<Offset>,
}

/// The state of one partition while a response is being filled.
pub(super) struct Slot {
    cursor: Cursor,
    /// The partition's watermarks and the records read so far.
    page: Option<Page>,
    /// Why the last attempt failed.
    error: Option<ServiceError>,
    /// The replicas that have failed to serve this partition. Once all candidates have failed, the
    /// list is cleared after a pause, so that they are tried again.
    failed_at: Vec<BrokerId>,
    /// Whether the replica that is being tried is the last candidate, and seems to be reachable.
    is_last_replica: bool,
    /// Whether all candidate replicas have failed.
    is_exhausted: bool,
    /// Whether this partition's result is final, which means that waiting longer would not change
    /// `page` or `error`.
    is_final: bool,
    /// The reader has nothing to read between its start offset and this offset, for example because
    /// compaction removed the records. It is 0 until a read returns no records or `skip_to_end` is
    /// called.
    empty_below: Offset,
    /// The sort key for this partition's position in the response. The partition that was read last
    /// has the highest rank. The rank is 0 if nothing has been read from this partition.
    rank: usize,
}

impl Slot {
    pub(super) fn new(cursor: Cursor) -> Self {
        Self {
            cursor,
            page: None,
            error: None,
            failed_at: vec![],
            is_last_replica: false,
            is_exhausted: false,
            is_final: false,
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

    /// Skips the records that are currently committed, so that later waits end only when newer
    /// records arrive. Returns the range that this call skipped, if it is not empty.
    pub(super) fn skip_to_end(&mut self) -> Option<Skipped> {
        let page = self.page.as_ref()?;
        let offsets = page.from.max(self.empty_below)..page.readable_end;
        self.empty_below = self.empty_below.max(offsets.end);

        (!offsets.is_empty()).then_some(Skipped {
            replica: page.replica,
            at: self.cursor.at,
            offsets,
        })
    }

    fn has_records(&self) -> bool {
        self.page
            .as_ref()
            .is_some_and(|page| !page.batches.is_empty())
    }

    fn fail(&mut self, replica: BrokerId, error: ServiceError) {
        self.failed_at.push(replica);

        // Do not overwrite an earlier `CorruptRecord` error. If no other replica can serve the
        // read, the consumer must be informed of the corruption.
        let earlier_code = self.error.as_ref().map(ServiceError::code);
        if earlier_code != Some(ProblemCode::CorruptRecord) {
            self.error = Some(error);
        }
    }
}

/// The remaining capacity of a response.
struct Space {
    records: u64,
    bytes: usize,
    /// The number of pages added to the response so far. It is used to set `Slot::rank`, which
    /// orders the partitions in the response.
    additions: usize,
}

impl Space {
    fn is_full(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Appends the newly read page `more` to the page in `slot`, and reduces the remaining capacity
    /// accordingly.
    fn add(&mut self, slot: &mut Slot, mut more: Page) {
        slot.error = None;

        let (records, bytes) = more.size();
        if records == 0 {
            slot.empty_below = more.readable_end;
            more.batches.clear();
        }

        match &mut slot.page {
            Some(page) if !page.batches.is_empty() => {
                // Discard the new page if it overlaps the records read so far. An overlap is
                // possible if the pages come from different replicas, because compaction can leave
                // replicas with different batch boundaries.
                let first = more.batches.first();
                if first.is_none_or(|first| first.base_offset() < page.end()) {
                    return;
                }
                // Readers notice deleted records only at the start of a page.
                if more.log_start > page.end() {
                    return;
                }

                page.batches.append(&mut more.batches);
                debug_assert!(more.aborted.is_empty(), "an exact page is read at once");
                page.readable_end = page.readable_end.max(more.readable_end);
                page.log_end = page.log_end.max(more.log_end);
            }
            page => {
                more.keep_log_start_of(page.as_ref());
                *page = Some(more);
            }
        }

        self.records = self.records.saturating_sub(records);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.additions += 1;
        slot.rank = self.additions;
    }
}

/// The partitions to request from one broker.
struct Share {
    replica: BrokerId,
    /// Indices into the read's list of `Slot`s (one per partition), in the order in which the
    /// partitions appear in the request to the broker.
    slots: Vec<usize>,
}

impl Reading<'_> {
    /// Like [`Reading::each`], but fails if none of the partitions can be read.
    ///
    /// # Errors
    /// Fails if no partition could be read, or if no memory was available for the response.
    pub(crate) async fn pages(
        &self,
        cursors: Vec<Cursor>,
        until: Instant,
    ) -> ServiceResult<Filled> {
        self.each(cursors, until).await.unless_failed()
    }

    /// Like [`Reading::pages`], for one partition. Returns the partition's page, the size limit of
    /// the response, and the lease on the memory that is reserved for the response.
    ///
    /// # Errors
    /// Fails if the partition could not be read, or if no memory was available for the response.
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

    /// Returns the page of one partition, without reserving memory. The caller must either have
    /// reserved the memory or read only a small amount.
    ///
    /// # Errors
    /// 503 if no replica serves the partition after brief retries; 404 if the topic was deleted.
    pub(crate) async fn page(&self, cursor: Cursor, until: Instant) -> ServiceResult<Page> {
        let reading = Self {
            whole_batches: true,
            ..*self
        };
        let filled = reading.run(vec![cursor], until, Memory::Provided).await;

        let mut pages = filled.unless_failed()?.pages;
        let (_, page) = pages.pop().ok_or_else(|| nobody(cursor.at.partition))?;
        Ok(page)
    }

    /// Alternates between reading and waiting for new records. Returns when records were read, the
    /// deadline has passed, or further waiting cannot change the result.
    pub(super) async fn run(&self, cursors: Vec<Cursor>, until: Instant, memory: Memory) -> Filled {
        let reserves = memory == Memory::Reserve;
        let mut slots: Vec<Slot> = cursors.into_iter().map(Slot::new).collect();
        let retry_until = until.max(Instant::now() + self.retry_for);
        let mut filled = Filled {
            bytes_max: self.bytes_max,
            ..Filled::default()
        };

        loop {
            self.authorize(&mut slots);

            // Get the watermarks first, so that memory is reserved only if there are records.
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
                    let (lease, bytes_max) = reserved.unwrap_or_default();
                    filled.lease = lease;
                    filled.bytes_max = bytes_max;
                }
                self.fill(&mut slots, filled.bytes_max).await;
            }

            if reserves {
                self.refuse_stale(&mut slots);
            }
            if filled.is_starved || slots.iter().any(Slot::has_records) {
                break;
            }

            // Release the reserved memory, so that a reader does not hold memory while it waits.
            filled.lease = Lease::default();
            let Some(wait_end) = self.next_wait_end(&slots, until, retry_until) else {
                break;
            };
            self.wait(&mut slots, wait_end).await;

            // After the pause, the replicas that have failed are tried again.
            for slot in slots.iter_mut().filter(|slot| slot.is_exhausted) {
                slot.is_exhausted = false;
                slot.failed_at = vec![];
            }
        }

        // The caller may have lost its grant during the read.
        self.authorize(&mut slots);
        filled.with(slots)
    }

    /// Decides whether a read that found no records should wait. Returns the time at which the wait
    /// ends, or `None` if the read should return now.
    ///
    /// `until` is the deadline for waiting for new records. `retry_until` is the deadline for
    /// finding a replica that can serve the read.
    fn next_wait_end(
        &self,
        slots: &[Slot],
        until: Instant,
        retry_until: Instant,
    ) -> Option<Instant> {
        let now = Instant::now();
        let exhausted = slots.iter().filter(|slot| slot.is_exhausted).count();
        let are_all_exhausted = exhausted > 0 && exhausted == slots.len();
        let may_retry = are_all_exhausted && now + PAUSE_MAX < retry_until;
        let is_out_of_time = now >= until && !may_retry;

        // A partition's result is final if waiting cannot change it. Kafka clients (`self.exact`)
        // get a separate result for each partition, so their read returns as soon as any result is
        // final. Other reads return only when all results are final.
        let finals = slots.iter().filter(|slot| slot.is_final).count();
        let is_decided = finals > 0 && (self.exact || finals == slots.len());

        if is_out_of_time || self.service.is_stopping() || is_decided {
            None
        } else if exhausted == 0 {
            Some(until.min(now + SLICE))
        } else if are_all_exhausted {
            Some(retry_until.min(now + PAUSE_MAX))
        } else {
            Some(until.min(now + PAUSE_MAX))
        }
    }

    /// Reserves memory for the response. Returns the lease and the size limit that it allows.
    async fn reserve(&self, slots: &[Slot], until: Instant) -> Option<(Lease, usize)> {
        let unread = slots.iter().filter(|slot| slot.may_have_more());
        let batch_bytes = read_bytes(self.service, unread.map(|slot| slot.cursor.at));

        let connection = self.cx.connection.as_ref();
        let memory = &self.service.memory;
        memory
            .reserve(connection, batch_bytes, self.bytes_max, until)
            .await
    }

    /// Fails the slots of topics that were deleted, or that the caller is not authorized to read.
    /// Grants may have changed since the last check.
    pub(super) fn authorize(&self, slots: &mut [Slot]) {
        let image = self.service.broker.image();
        let refusal = |topic: &Topic| {
            if let Err(denied) = self.cx.may_consume(topic.name.as_str(), self.group) {
                return Some((topic.id, denied));
            }
            let exists = image
                .as_ref()
                .is_some_and(|image| image.topics.contains_key(&topic.id));
            (!exists).then(|| (topic.id, topic_not_found(topic.name.as_str())))
        };
        let refused: BTreeMap<_, _> = self.topics.iter().filter_map(refusal).collect();

        for slot in slots {
            if let Some(error) = refused.get(&slot.cursor.at.topic) {
                slot.page = None;
                slot.error = Some(error.clone());
                slot.is_final = true;
            }
        }
    }

    /// Fetches the watermarks of the partitions that do not have them yet. If a replica fails, the
    /// next replica is tried.
    pub(super) async fn probe(&self, slots: &mut [Slot]) {
        loop {
            let shares = self.shares(slots, 0..slots.len(), |slot| slot.page.is_none());
            if shares.is_empty() {
                return;
            }

            let probes = shares.iter().map(|share| {
                let fetch = Fetch {
                    newest: self.newest,
                    ..self.watermarks_request(slots, share, Slot::next_offset)
                };
                fetch_at(self.service, share.replica, fetch, Patience::default())
            });
            let responses = join_all(probes).await;

            for (share, fetched) in shares.iter().zip(responses) {
                self.note_watermarks(slots, share, fetched);
            }
        }
    }

    /// Waits until a partition has new records or the deadline `until` passes. Also returns early
    /// after other changes, such as a new leader or a failed replica.
    pub(super) async fn wait(&self, slots: &mut [Slot], until: Instant) {
        let started = Instant::now();

        // Round up, so that the deadline has passed when the response arrives.
        let wait_us = until.saturating_duration_since(started).as_micros();
        let wait_ms = u64::try_from(wait_us.div_ceil(1_000)).unwrap_or(u64::MAX);

        let mut waits = FuturesUnordered::new();
        for share in self.shares(slots, 0..slots.len(), |slot| slot.page.is_some()) {
            let after_known = |slot: &Slot| slot.next_offset().max(slot.empty_below);
            let fetch = Fetch {
                wait_ms,
                ..self.watermarks_request(slots, &share, after_known)
            };
            waits.push(async move {
                let fetched =
                    fetch_at(self.service, share.replica, fetch, Patience::default()).await;
                (fetched, share)
            });
        }
        if waits.is_empty() {
            tokio::time::sleep_until(until).await;
            return;
        }

        while let Some((fetched, share)) = waits.next().await {
            // If this broker is stopping, its replicas go offline and the requests fail. Ignore
            // those errors, so that a waiting reader does not see a failure.
            if self.service.is_stopping() {
                return;
            }
            self.note_watermarks(slots, &share, fetched);

            let is_early = Instant::now() < until;
            let ends_wait = |index: &usize| slots[*index].may_have_more() || slots[*index].is_final;
            if share.slots.iter().any(ends_wait) {
                return;
            }
            if is_early {
                tokio::time::sleep_until(until.min(started + WAIT_MIN)).await;
                return;
            }
        }
    }

    fn note_watermarks(&self, slots: &mut [Slot], share: &Share, fetched: Fetched) {
        for (index, result) in fetched {
            let slot = &mut slots[share.slots[index]];
            let before = slot.page.take();

            match result {
                Ok(mut page) => {
                    page.keep_log_start_of(before.as_ref());

                    // The watermark request may have started at a later offset, to skip a range
                    // without records. Restore the reader's previous start offset, because only a
                    // request that reads records may advance the reader.
                    if let Some(before) = before.filter(|before| before.from < slot.empty_below) {
                        page.from = before.from;
                    }

                    slot.is_final = self.is_misplaced(slot.cursor, &page);
                    slot.page = Some(page);
                    slot.error = None;
                }
                Err(error) => slot.fail(share.replica, error),
            }
        }
    }

    /// Returns whether a cursor's offset or epoch is invalid, so that waiting for records is
    /// pointless.
    fn is_misplaced(&self, cursor: Cursor, page: &Page) -> bool {
        if !self.exact {
            return is_beyond(page.from, page.log_end);
        }

        let has_other_epoch = cursor
            .leader_epoch
            .is_some_and(|expected| expected != page.leader_epoch);
        !cursor.is_in_log(page) || has_other_epoch
    }

    /// Reads until the response is full. First adds the cached batches that the reader has only
    /// partly consumed, and then reads the partitions in turn.
    async fn fill(&self, slots: &mut [Slot], bytes_max: usize) {
        let mut space = Space {
            records: self.records_max.into(),
            bytes: bytes_max,
            additions: 0,
        };

        for slot in slots.iter_mut().filter(|slot| slot.is_open()) {
            if !space.is_full()
                && let Some(page) = &slot.page
                && let Some(cached) = self.remainder(slot.cursor)
                && let Some(rest) = cached.continuing(page)
            {
                let (records, _) = rest.size();
                self.service
                    .metrics
                    .records_read
                    .inc_by(records.min(space.records));
                space.add(slot, rest);
            }
        }

        let mut unread: Vec<usize> = (0..slots.len())
            .filter(|index| slots[*index].may_have_more())
            .collect();

        // Start with a different partition on each call, so that a busy partition cannot starve the
        // others. For Kafka clients (`self.exact`), the partitions must keep their order, so the
        // brokers are rotated below instead.
        if !self.exact && !self.keeps_order {
            self.rotate(&mut unread);
        }

        let started = Instant::now();
        while !unread.is_empty() {
            let mut shares = self.shares(slots, unread.drain(..), |_| true);
            if self.exact {
                self.rotate(&mut shares);
            }

            for share in shares {
                let has_records = space.bytes < bytes_max;
                if space.is_full() || (has_records && started.elapsed() > FILL_TIME_MAX) {
                    return;
                }
                let failed = self.read(slots, share, &mut space).await;
                unread.extend(failed);
            }
        }
    }

    /// Reads from one broker. Returns the indices of the slots whose read failed and must be
    /// retried on another broker.
    async fn read(&self, slots: &mut [Slot], share: Share, space: &mut Space) -> Vec<usize> {
        let first_page = slots[share.slots[0]].page.as_ref();
        let probed_replica = first_page.map(|page| page.replica);
        let patience = Patience {
            has_responded: probed_replica == Some(share.replica),
            is_last_replica: share
                .slots
                .iter()
                .all(|index| slots[*index].is_last_replica),
        };

        let fetch = Fetch {
            records_max: u32::try_from(space.records).unwrap_or(u32::MAX),
            bytes_max: space.bytes,
            // Do not ask the leader for its latest high watermark again if an earlier watermark
            // request already did.
            newest: self.newest && probed_replica.is_none(),
            keys: self.keys.map(Keys::of),
            ..self.watermarks_request(slots, &share, Slot::next_offset)
        };
        let fetched = fetch_at(self.service, share.replica, fetch, patience).await;

        let mut failed = Vec::new();
        for (index, result) in fetched {
            let slot_index = share.slots[index];
            let slot = &mut slots[slot_index];
            match result {
                Ok(more) => {
                    // Cache the last batch, because part of it may not fit into the response.
                    // Compare with half of the remaining bytes, because records grow when they are
                    // encoded as JSON.
                    let (records, bytes) = more.size();
                    let may_not_fit = records > space.records || bytes > space.bytes / 2;
                    if !self.whole_batches && may_not_fit {
                        self.service.pages.keep_last_batch(slot.cursor.at, &more);
                    }

                    slot.is_final = self.is_misplaced(slot.cursor, &more);
                    space.add(slot, more);
                }
                Err(error) => {
                    slot.fail(share.replica, error);
                    failed.push(slot_index);
                }
            }
        }
        failed
    }

    /// Groups the selected partitions by the broker to read from, which is each partition's most
    /// preferred replica that has not failed yet. The groups follow the order of their first
    /// partitions in `order`.
    fn shares(
        &self,
        slots: &mut [Slot],
        order: impl Iterator<Item = usize>,
        selects: impl Fn(&Slot) -> bool,
    ) -> Vec<Share> {
        let image = self.service.broker.image();

        let mut shares = Vec::<Share>::new();
        for index in order {
            let slot = &mut slots[index];
            if slot.is_open()
                && selects(slot)
                && let Some(replica) = self.route(image.as_deref(), slot)
            {
                match shares.iter_mut().find(|share| share.replica == replica) {
                    Some(share) => share.slots.push(index),
                    None => shares.push(Share {
                        replica,
                        slots: vec![index],
                    }),
                }
            }
        }
        shares
    }

    /// Returns the replica to try next. If there is none, marks the slot as exhausted.
    fn route(&self, image: Option<&Image>, slot: &mut Slot) -> Option<BrokerId> {
        let at = slot.cursor.at;
        let previous = slot.page.as_ref().map(|page| page.replica);
        let candidates = image.and_then(|image| {
            let entry = image.partition(at)?;
            Some(self.candidates(image, entry, slot.cursor, previous))
        });

        // Choose the most preferred replica that has not failed yet. Replicas that this broker is
        // known to be unable to reach are tried last.
        let mut untried = candidates.unwrap_or_default();
        untried.retain(|replica| !slot.failed_at.contains(replica));
        let is_unreachable = |replica: &BrokerId| self.service.is_cut_from(*replica);
        slot.is_last_replica = matches!(&untried[..], [last] if !is_unreachable(last));
        let next = untried.into_iter().min_by_key(is_unreachable);

        if next.is_none() {
            let error = slot.error.get_or_insert_with(|| nobody(at.partition));
            // Every replica has failed. For a Kafka client (`self.exact`), stop retrying if the
            // client may read only from this broker, or if the error is not transient. A Kafka
            // client looks up the leader and retries by itself.
            slot.is_final = self.exact && (self.only_here || error.0.status != 503);
            slot.is_exhausted = true;
        }
        next
    }

    /// Returns a fetch request that asks only for watermarks. It does not wait and does not read
    /// records.
    fn watermarks_request(
        &self,
        slots: &[Slot],
        share: &Share,
        from: impl Fn(&Slot) -> Offset,
    ) -> Fetch {
        let partitions = share.slots.iter().map(|index| {
            let slot = &slots[*index];
            FetchPartition {
                partition: slot.cursor.at,
                from: from(slot),
                bytes_max: slot.cursor.bytes_max,
            }
        });

        Fetch {
            partitions: partitions.collect(),
            records_max: self.records_max,
            bytes_max: 0,
            wait_ms: 0,
            newest: false,
            exact: self.exact,
            isolation: self.isolation,
            waits_at_follower: self.waits_at_follower,
            keys: None,
            marks: !self.exact,
        }
    }

    /// Returns the cached batch that a reader has partly consumed.
    fn remainder(&self, cursor: Cursor) -> Option<Arc<Indexed>> {
        if self.whole_batches || self.keeps_order || self.keys.is_some() {
            return None;
        }

        let cached = self.cached(cursor.at, cursor.from)?;
        (cached.reach.start < cursor.from).then_some(cached)
    }

    fn rotate<T>(&self, choices: &mut [T]) {
        if choices.len() > 1 {
            let turn = usize::try_from(self.service.turn()).unwrap_or_default();
            choices.rotate_left(turn % choices.len());
        }
    }
}

impl Filled {
    /// Adds each partition's page or error, and resizes the memory reservation to the size of the
    /// pages.
    pub(super) fn with(mut self, mut slots: Vec<Slot>) -> Self {
        slots.sort_by_key(|slot| slot.rank);

        for slot in slots {
            let cursor = slot.cursor;
            match slot.page {
                // Records that were read are delivered even if a later attempt failed.
                Some(page) if slot.error.is_none() || !page.batches.is_empty() => {
                    self.pages.push((cursor, page));
                }
                Some(_) | None => {
                    let error = slot.error.unwrap_or_else(|| nobody(cursor.at.partition));
                    self.failed.push((cursor, error));
                }
            }
        }

        let used_bytes = self.pages.iter().map(|(_, page)| page.bytes()).sum();
        self.lease.resize(used_bytes);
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
