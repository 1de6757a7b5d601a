//! Pages of a partition's committed records, and a cache of records that were read but not yet
//! delivered. The cache exists because readers often request less than a batch, and workers request
//! one record at a time.

use bytes::Bytes;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::isolation::Aborted;
use pubsub_core::peer::PageHead;
use pubsub_core::record::{
    Batch, BatchBuilder, BatchError, FRAME_BYTES, KafkaForm, Record, RecordStart, TypedValue,
};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum size of the cache, in bytes.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// While the cache holds fewer bytes than this, a page may exceed its partition's share. The
/// partitions of a topic share the rest of the cache.
const UNSHARED_BYTES: usize = CACHE_BYTES_MAX / 4;
/// Minimum size of a partition's share of the cache, in bytes.
const SHARE_BYTES_MIN: usize = 256 << 10;
/// Minimum size of the share of one key of a fair queue, in bytes.
const KEY_SHARE_BYTES_MIN: usize = 8 << 10;
/// Memory overhead of a cache entry in addition to its records, in bytes.
const CACHE_ENTRY_BYTES: usize = 512;
/// The minimum size of a batch that is worth caching, in bytes. Smaller batches are read from the
/// log again when they are needed.
const CACHED_BATCH_BYTES_MIN: usize = 8 << 10;
/// How long a page stays cached. This also limits how long a reader can keep receiving records from
/// a cached batch after they were deleted from the log.
const CACHED_FOR: Duration = Duration::from_secs(30);

/// Committed records of one partition. May be empty.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    pub(crate) partition: u32,
    /// The offset at which the page starts. It is the requested offset, or a later one if the
    /// offsets in between hold no records for this reader.
    pub(crate) from: Offset,
    /// The batches that contain the page's records. The first and last batch may also contain
    /// records outside the page's range. An `exact` read returns batches as they are stored,
    /// possibly compressed or in Kafka's format. The records of such batches cannot be iterated.
    pub(crate) batches: Vec<Batch>,
    /// The first retained offset.
    pub(crate) log_start: Offset,
    /// The offset below which this reader may read. All protocols except Kafka report this value to
    /// clients as the high watermark.
    pub(crate) readable_end: Offset,
    /// All transactions below this offset are committed or aborted.
    pub(crate) last_stable: Offset,
    /// All records below this offset are replicated.
    pub(crate) high_watermark: Offset,
    /// The aborted transactions among the batches, for a Kafka consumer of committed records.
    pub(crate) aborted: Vec<Aborted>,
    /// Next offset to be appended.
    pub(crate) log_end: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    /// The broker that served the page.
    pub(crate) replica: BrokerId,
    /// See [`PageHead::omitted_bytes`].
    pub(crate) omitted_bytes: Option<usize>,
}

impl Page {
    /// Builds a page from a replica's response. `head` has the page's start offset and the
    /// replica's state, such as its high watermark.
    pub(crate) fn of(
        partition: u32,
        replica: BrokerId,
        head: PageHead,
        batches: Vec<Batch>,
    ) -> Self {
        let PageHead {
            from,
            log_start,
            high_watermark,
            log_end,
            leader_epoch,
            aborted,
            ..
        } = head;
        Self {
            partition,
            from,
            batches,
            log_start,
            readable_end: head.readable_end.unwrap_or(high_watermark),
            last_stable: head.last_stable.unwrap_or(high_watermark),
            high_watermark,
            aborted,
            log_end,
            leader_epoch,
            replica,
            omitted_bytes: head.omitted_bytes,
        }
    }

    /// Returns the page's metadata, without its batches, for sending to another broker.
    pub(crate) fn head(&self) -> PageHead {
        let Self {
            from,
            log_start,
            high_watermark,
            log_end,
            leader_epoch,
            ..
        } = *self;
        let if_lower = |end| (end < high_watermark).then_some(end);
        PageHead {
            from,
            log_start,
            high_watermark,
            log_end,
            leader_epoch,
            bytes: self.bytes(),
            readable_end: if_lower(self.readable_end),
            last_stable: if_lower(self.last_stable),
            aborted: self.aborted.clone(),
            omitted_bytes: self.omitted_bytes,
        }
    }

    /// Iterates over the committed records from `from` on.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let wanted = self.from..self.readable_end;
        self.batches
            .iter()
            .flat_map(Batch::records)
            .filter(move |record| wanted.contains(&record.offset))
    }

    /// Returns the end offset of the page (exclusive).
    pub(crate) fn end(&self) -> Offset {
        self.batches
            .last()
            .map_or(self.from, Batch::end_offset)
            .min(self.readable_end)
    }

    /// Returns the number of records and their approximate size in bytes.
    pub(crate) fn size(&self) -> (u64, usize) {
        self.batches.iter().fold((0, 0), |(records, bytes), batch| {
            let wanted = batch
                .end_offset()
                .min(self.readable_end)
                .saturating_sub(batch.base_offset().max(self.from));
            let share = u64::try_from(batch.bytes().len()).unwrap_or_default() * wanted
                / u64::from(batch.count());
            (
                records + wanted,
                bytes + usize::try_from(share).unwrap_or_default(),
            )
        })
    }

    /// Returns the total size of the page's batches in bytes, including any records outside the
    /// page's range.
    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes().len()).sum()
    }

    /// Removes the records below the log start from the first batch. Readers that get whole batches
    /// would otherwise receive these deleted records.
    ///
    /// # Errors
    /// Fails if the first batch is corrupt.
    pub(crate) fn cut_at_log_start(&mut self) -> Result<(), BatchError> {
        if let Some(first) = self
            .batches
            .first()
            .filter(|first| first.base_offset() < self.log_start)
        {
            let rest = first.suffix(self.log_start)?;
            self.batches.splice(..1, rest);
        }
        Ok(())
    }

    /// Replaces the values. Drops the last batches once the others have grown by `bytes_max`.
    ///
    /// # Errors
    /// Fails if a record no longer fits into a batch.
    pub(crate) fn convert_values(
        &mut self,
        bytes_max: usize,
        value_of: impl for<'a> Fn(&Record<'a>) -> TypedValue<'a>,
    ) -> Result<(), BatchError> {
        let mut grown_bytes = 0;
        for batch in std::mem::take(&mut self.batches) {
            let parts = batch.with_values(&value_of)?;
            let bytes: usize = parts.iter().map(|part| part.bytes().len()).sum();
            grown_bytes += bytes.saturating_sub(batch.bytes().len());

            let from = self.from;
            let wanted = parts.into_iter().filter(|it| it.end_offset() > from);
            self.batches.extend(wanted);
            if grown_bytes >= bytes_max {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of offsets that wait for an open transaction.
    pub(crate) fn held_back(&self) -> u64 {
        self.high_watermark.saturating_sub(self.last_stable)
    }

    /// A read that has skipped to one replica's log start must still show that, even if it continues
    /// at a replica that has deleted less.
    pub(crate) fn keep_log_start_of(&mut self, earlier: Option<&Self>) {
        self.log_start = self.log_start.max(earlier.map_or(0, |page| page.log_start));
    }

    /// Returns whether there is nothing to read.
    pub(crate) fn is_empty(&self) -> bool {
        self.records().next().is_none()
    }
}

/// A page with an index of its records by offset. The index finds a record without scanning its
/// batch, which can hold thousands of records.
pub(crate) struct Indexed {
    /// The range of offsets that the page covers. If an offset in this range has no record in the
    /// page, that record has been removed from the log.
    pub(crate) reach: Range<Offset>,
    /// The leader epoch at the time of the read. It is used to detect an outdated page, because
    /// after an unclean leader election the same offsets may hold different records.
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) read_at: Instant,
    /// The details of Kafka records that only Kafka clients see. They are known only if the batches
    /// were read as they are stored.
    pub(crate) forms: BTreeMap<Offset, KafkaForm>,
    batches: Vec<Batch>,
    /// For each record: its offset, the index of its batch, and its position in that batch.
    starts: Vec<(Offset, usize, RecordStart)>,
}

impl From<Page> for Indexed {
    /// Includes the records of the first batch that precede the page, because failed jobs are
    /// redelivered in any order.
    fn from(page: Page) -> Self {
        let first = page.batches.first().map_or(page.from, Batch::base_offset);
        let start = first.max(page.log_start).min(page.from);
        Self::new(start..page.end(), page.leader_epoch, page.batches)
    }
}

impl Indexed {
    /// Indexes the records of plain batches whose offsets are in `reach`.
    pub(crate) fn new(
        reach: Range<Offset>,
        leader_epoch: LeaderEpoch,
        batches: Vec<Batch>,
    ) -> Self {
        let mut starts = Vec::new();
        for (index, batch) in batches.iter().enumerate() {
            let all = batch
                .starts()
                .map(|start| (batch.record_at(start).offset, index, start));
            starts.extend(all.filter(|(offset, ..)| reach.contains(offset)));
        }
        Self {
            reach,
            leader_epoch,
            read_at: Instant::now(),
            forms: BTreeMap::new(),
            batches,
            starts,
        }
    }

    /// Returns the record with this offset.
    pub(crate) fn record(&self, offset: Offset) -> Option<Record<'_>> {
        let found = self
            .starts
            .binary_search_by_key(&offset, |(offset, ..)| *offset)
            .ok()?;
        let (_, index, start) = self.starts[found];
        Some(self.batches[index].record_at(start))
    }

    /// Serves a read from this cached page. The argument `empty` must be a page with the
    /// partition's current watermarks and no batches. Returns a copy of `empty` with the cached
    /// batch that contains the offset `empty.from`. Returns `None` if this cached page has no such
    /// batch, or is outdated.
    pub(crate) fn continuing(&self, empty: &Page) -> Option<Page> {
        let is_valid =
            self.leader_epoch == empty.leader_epoch && self.reach.end <= empty.readable_end;
        let batch = self
            .batches
            .iter()
            .find(|batch| batch.end_offset() > empty.from)?;
        is_valid.then(|| Page {
            batches: vec![batch.clone()],
            ..empty.clone()
        })
    }

    /// Returns the memory that the page uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let batches: usize = self.batches.iter().map(|batch| batch.bytes().len()).sum();
        let form_bytes = |form: &KafkaForm| {
            let names = form.header_order.iter();
            let name_bytes: usize = names.map(|name| size_of::<String>() + name.len()).sum();
            size_of::<(Offset, KafkaForm)>() + name_bytes
        };
        CACHE_ENTRY_BYTES
            + batches
            + self.starts.capacity() * size_of::<(Offset, usize, RecordStart)>()
            + self.forms.values().map(form_bytes).sum::<usize>()
    }

    /// Returns a copy of about `bytes_max` bytes of records, starting at the offset `from`. Returns
    /// `None` if the page has no record from there on.
    pub(crate) fn part(&self, from: Offset, bytes_max: usize) -> Option<Self> {
        let skipped = self.starts.partition_point(|(offset, ..)| *offset < from);
        let mut records = Vec::new();
        let mut bytes = 0;
        for (_, index, start) in &self.starts[skipped..] {
            let record = self.batches[*index].record_at(*start);
            let key_bytes = record.key.map_or(0, <[u8]>::len);
            bytes += FRAME_BYTES + key_bytes + record.headers.len() + record.value.len();
            records.push((*index, record));
            if bytes >= bytes_max {
                break;
            }
        }
        let reach = from..records.last()?.1.offset + 1;

        // A new batch gives all its records the same timestamp.
        let runs = records.chunk_by(|a, b| a.0 == b.0 && a.1.timestamp_ms == b.1.timestamp_ms);
        let mut batches = Vec::new();
        for run in runs {
            let mut builder = BatchBuilder::new();
            for (_, record) in run {
                builder.push(record.key, record.headers, record.kind, record.value);
            }
            let (_, first) = run[0];
            let batch = builder.build(first.offset, self.leader_epoch, first.timestamp_ms);
            batches.push(batch.ok()?);
        }

        let mut part = Self::new(reach.clone(), self.leader_epoch, batches);
        for (offset, form) in self.forms.range(reach) {
            part.forms.insert(*offset, form.clone());
        }
        Some(part)
    }
}

/// The page cache. A page is evicted as soon as a reader reaches its end. Otherwise, the oldest
/// pages are evicted first.
#[derive(Default)]
pub(crate) struct Pages(Mutex<Cache>);

/// A partition, and the first offset of a page.
type Key = (TopicPartition, Offset);

#[derive(Default)]
struct Cache {
    /// The cached pages. Each page is stored with its insertion number, which is its key in
    /// `order`.
    pages: BTreeMap<Key, (u64, Arc<Indexed>)>,
    order: BTreeMap<u64, Key>,
    last: u64,
    bytes: usize,
}

impl Pages {
    /// Returns a cached page that covers `offset`.
    pub(crate) fn find(&self, place: TopicPartition, offset: Offset) -> Option<Arc<Indexed>> {
        let mut cache = self.0.lock().expect("no holder of this lock panics");
        cache.trim();
        cache.find(place, offset)
    }

    /// Adds a page to the cache.
    pub(crate) fn keep(&self, place: TopicPartition, page: &Arc<Indexed>) {
        let mut cache = self.0.lock().expect("no holder of this lock panics");
        let key = (place, page.reach.start);

        // Remove the pages that start within the new page, because lookups would find them first.
        let end = (place, page.reach.end.max(page.reach.start + 1));
        while let Some(covered) = cache.pages.range(key..end).next().map(|(key, _)| *key) {
            cache.remove(covered);
        }

        // `find` is called only for its side effect: it evicts the cached page that ends where the
        // new page starts.
        cache.find(place, page.reach.start);
        cache.last += 1;
        cache.bytes += page.bytes();
        let number = cache.last;
        cache.order.insert(number, key);
        cache.pages.insert(key, (number, Arc::clone(page)));
        cache.trim();
    }

    /// Adds a page to the cache, or only the part from the offset `next` on that fits into the
    /// partition's share. Workers take jobs from all `partitions` of a topic in turn. If whole
    /// batches did not fit, each would be evicted before its next job is needed.
    pub(crate) fn keep_share(
        &self,
        place: TopicPartition,
        page: &Arc<Indexed>,
        next: Offset,
        partitions: u32,
    ) {
        let used = self.0.lock().expect("no holder of this lock panics").bytes;
        let share = (CACHE_BYTES_MAX - UNSHARED_BYTES) / partitions.max(1) as usize;
        let unshared = UNSHARED_BYTES.saturating_sub(used);
        self.keep_up_to(place, page, next, share.max(unshared).max(SHARE_BYTES_MIN));
    }

    /// Like [`Self::keep_share`], for a fair queue in which `keys` keys read in different places.
    pub(crate) fn keep_share_of_key(
        &self,
        place: TopicPartition,
        page: &Arc<Indexed>,
        next: Offset,
        keys: u32,
    ) {
        let share = (CACHE_BYTES_MAX - UNSHARED_BYTES) / keys.max(1) as usize;
        self.keep_up_to(place, page, next, share.max(KEY_SHARE_BYTES_MIN));
    }

    fn keep_up_to(
        &self,
        place: TopicPartition,
        page: &Arc<Indexed>,
        next: Offset,
        bytes_max: usize,
    ) {
        if page.bytes() <= bytes_max {
            self.keep(place, page);
        } else if let Some(part) = page.part(next, bytes_max) {
            self.keep(place, &Arc::new(part));
        }
    }

    /// Removes the pages that have expired. Lookups do this too.
    pub(crate) fn drop_expired(&self) {
        self.0.lock().expect("no holder of this lock panics").trim();
    }

    /// Removes all pages of a partition.
    pub(crate) fn drop_partition(&self, place: TopicPartition) {
        let mut cache = self.0.lock().expect("no holder of this lock panics");
        let keys: Vec<_> = cache
            .pages
            .range((place, 0)..=(place, Offset::MAX))
            .map(|(key, _)| *key)
            .collect();
        keys.into_iter().for_each(|key| cache.remove(key));
    }

    /// Caches the last batch of a page, unless it is cheap to read again.
    pub(crate) fn keep_last_batch(&self, place: TopicPartition, page: &Page) {
        let Some(last) = page.batches.last() else {
            return;
        };
        if last.count() == 1 || last.bytes().len() < CACHED_BATCH_BYTES_MIN {
            return;
        }
        // Copy the batch. A batch from another broker shares its allocation with the whole
        // response, which the cache would otherwise keep in memory.
        let Ok(copy) = Batch::decode(Bytes::copy_from_slice(last.bytes())) else {
            return;
        };
        let reach = page.from.max(last.base_offset())..page.end();
        let rest = Indexed::new(reach, page.leader_epoch, vec![copy]);
        self.keep(place, &Arc::new(rest));
    }
}

impl Cache {
    fn find(&mut self, place: TopicPartition, offset: Offset) -> Option<Arc<Indexed>> {
        let (key, (_, page)) = self.pages.range((place, 0)..=(place, offset)).next_back()?;
        if page.reach.end == offset {
            self.remove(*key);
            return None;
        }
        page.reach.contains(&offset).then(|| Arc::clone(page))
    }

    fn remove(&mut self, key: Key) {
        if let Some((number, page)) = self.pages.remove(&key) {
            self.order.remove(&number);
            self.bytes -= page.bytes();
        }
    }

    fn trim(&mut self) {
        while let Some((_, &oldest)) = self.order.first_key_value()
            && (self.bytes > CACHE_BYTES_MAX
                || self.pages[&oldest].1.read_at.elapsed() > CACHED_FOR)
        {
            self.remove(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::TopicId;
    use pubsub_core::record::ValueKind;

    const PLACE: TopicPartition = TopicPartition {
        topic: TopicId(uuid::Uuid::nil()),
        partition: 0,
    };

    /// Returns a page with one batch of ten records and about 1 MiB.
    fn page(from: Offset) -> Page {
        let mut builder = BatchBuilder::new();
        for _ in 0..10 {
            builder.push(None, b"", ValueKind::Bytes, &vec![0; 100 << 10]);
        }
        let leader_epoch = LeaderEpoch(1);
        let replica = BrokerId(1);
        let batches = vec![builder.build(from, leader_epoch, 0).unwrap()];
        let head = PageHead {
            from,
            high_watermark: 9_000,
            log_end: 9_000,
            leader_epoch,
            ..PageHead::default()
        };
        Page::of(0, replica, head, batches)
    }

    #[test]
    fn the_rest_of_a_batch_is_served_until_its_end_and_under_the_same_leader_only() {
        let pages = Pages::default();
        pages.keep_last_batch(PLACE, &page(10));
        let mut empty = Page {
            from: 16,
            batches: vec![],
            ..page(0)
        };
        let cached = pages.find(PLACE, 16).unwrap();
        assert_eq!(cached.continuing(&empty).unwrap().size().0, 4);
        empty.leader_epoch = LeaderEpoch(2);
        assert!(cached.continuing(&empty).is_none());
        assert!(pages.find(PLACE, 9).is_none() && pages.find(PLACE, 20).is_none());
        assert_eq!(pages.0.lock().unwrap().bytes, 0);
    }

    #[test]
    fn a_page_that_was_read_from_the_middle_of_a_batch_serves_the_whole_batch() {
        let pages = Pages::default();
        let from = |from| Page { from, ..page(10) };
        pages.keep_last_batch(PLACE, &from(17));
        let whole = Arc::new(Indexed::from(from(15)));
        pages.keep(PLACE, &whole);

        for offset in [10, 19] {
            let found = pages.find(PLACE, offset).unwrap();
            assert!(Arc::ptr_eq(&found, &whole) && found.record(offset).is_some());
        }
    }

    #[test]
    fn partitions_that_are_read_in_turn_do_not_evict_each_other() {
        const PARTITIONS: u32 = 48;
        let pages = Pages::default();
        let whole = Arc::new(Indexed::from(page(0)));

        let mut reads = 0;
        for offset in 0..10 {
            for partition in 0..PARTITIONS {
                let place = TopicPartition { partition, ..PLACE };
                if let Some(found) = pages.find(place, offset) {
                    assert_eq!(found.record(offset), whole.record(offset));
                } else {
                    reads += 1;
                    pages.keep_share(place, &whole, offset + 1, PARTITIONS);
                }
            }
        }
        assert!(reads <= 3 * PARTITIONS, "{reads} reads");
    }

    #[tokio::test(start_paused = true)]
    async fn the_cache_is_bounded_in_size_and_time() {
        let pages = Pages::default();
        (0..40).for_each(|number| pages.keep_last_batch(PLACE, &page(number * 100)));
        assert!(pages.0.lock().unwrap().bytes <= CACHE_BYTES_MAX);
        assert!(pages.find(PLACE, 1).is_none() && pages.find(PLACE, 3_901).is_some());
        tokio::time::advance(2 * CACHED_FOR).await;
        assert!(pages.find(PLACE, 3_901).is_none());
    }
}
