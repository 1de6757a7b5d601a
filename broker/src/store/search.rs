//! Searches a log for the records of some keys, in either direction. The rules are in
//! [`pubsub_core::search`].

use super::key_index::Mark;
use super::{IndexKind, Store, StoreError};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::ReplicaView;
use pubsub_core::record::{Batch, Record};
use pubsub_core::search::summaries::{Summaries, Summary};
use pubsub_core::search::{Direction, HashedKeys, Keys, Knowledge, Unsearched, batch_of};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The most that one step reads, in bytes. A step is matched without yielding to other tasks.
const STEP_BYTES: usize = 1 << 20;
/// A smaller step is not summarized.
const SUMMARIZED_BYTES_MIN: usize = 32 << 10;
/// Candidates that are at most this far apart are read together.
const NEAR_OFFSETS: Offset = 8;
/// A search that has at most this many offsets to scan does not wait for other searches.
const UNSHARED_OFFSETS_MAX: Offset = 64;
/// A search returns after reading this many times the size that it may return.
const SEARCHED_BYTES_FACTOR: usize = 8;
/// A search returns after this time.
pub(crate) const SEARCH_TIME_MAX: Duration = Duration::from_millis(200);

/// A partition and its [`Store::history`].
type Log = (TopicPartition, (i64, u64));

/// What the searches on one volume share.
#[derive(Default)]
pub(super) struct Searches {
    summaries: Mutex<Summaries<Log>>,
    /// Held during each step of a scan, so that concurrent searches read a range only once.
    scanning: tokio::sync::Mutex<()>,
}

impl Searches {
    fn summaries(&self) -> MutexGuard<'_, Summaries<Log>> {
        self.summaries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The parameters of a search.
#[derive(Clone, Copy)]
pub(crate) struct Search<'a> {
    pub(crate) partition: TopicPartition,
    pub(crate) view: &'a ReplicaView,
    pub(crate) keys: &'a Keys,
    pub(crate) records_max: u64,
    /// The first match is returned even if it is larger.
    pub(crate) bytes_max: usize,
}

/// The result of a search.
pub(crate) struct Matches {
    /// One batch for each record, in the order of the search.
    pub(crate) batches: Vec<Batch>,
    pub(crate) left: Unsearched,
    /// The time of a record between the last match and the offsets that are left, inclusive. It is
    /// known if any are left.
    pub(crate) reached_ms: Option<i64>,
    /// The size of all batches that were read.
    pub(crate) searched_bytes: usize,
}

impl Store {
    /// Searches committed offsets until it reaches a limit. It always makes progress.
    ///
    /// # Errors
    /// Fails if the store is closed or the data cannot be read, as [`Store::read`] does.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub(crate) async fn search(
        &self,
        wanted: Search<'_>,
        left: Unsearched,
    ) -> Result<Matches, StoreError> {
        let partition = wanted.partition;
        let offsets = left.offsets.clone();
        // A log that was truncated since the view was taken must not be summarized as empty.
        let history = self.history(partition);
        let is_whole = (self.shared.part(partition)).is_some_and(|it| offsets.end <= it.log_end);

        let mut searcher = Searcher {
            store: self,
            wanted,
            until: Instant::now() + SEARCH_TIME_MAX,
            stride: wanted.records_max.max(1),
            matched_bytes: 0,
            found: Matches {
                batches: Vec::new(),
                left,
                reached_ms: None,
                searched_bytes: 0,
            },
        };
        match searcher.run(history.filter(|_| is_whole)).await {
            // The next search starts at the corrupt batch, and gets the error.
            Err(error) if error.is_damage() && searcher.found.reached_ms.is_some() => {}
            result => result?,
        }
        Ok(searcher.found)
    }
}

struct Searcher<'a> {
    store: &'a Store,
    wanted: Search<'a>,
    until: Instant,
    /// How many offsets the next backward step reads.
    stride: Offset,
    matched_bytes: usize,
    found: Matches,
}

impl Searcher<'_> {
    async fn run(&mut self, history: Option<(i64, u64)>) -> Result<(), StoreError> {
        let (store, partition) = (self.store, self.wanted.partition);
        let hasher = store.key_index.short_hasher(partition.topic);
        // Reading a few records costs less than looking up many keys.
        let Range { start, end } = self.found.left.offsets;
        let is_long =
            end.saturating_sub(start) >= self.wanted.keys.count().min(UNSHARED_OFFSETS_MAX);
        let keys = is_long.then(|| self.wanted.keys.hashed(hasher)).flatten();

        while let Some(next) = self.found.left.next() {
            let history = history.filter(|_| store.history(partition) == history);
            match keys.as_ref().zip(history) {
                Some((keys, history)) => self.step((partition, history), keys, next).await?,
                None => drop(self.scan(&(0..Offset::MAX)).await?),
            }
            if self.is_spent() {
                break;
            }
        }

        if let (None, Some(next)) = (self.found.reached_ms, self.found.left.next()) {
            let batches = store.read(partition, next, next + 1, 1).await?;
            self.found.reached_ms = batches
                .first()
                .map(|batch| match self.found.left.direction {
                    Direction::Forward => batch.base_timestamp_ms(),
                    Direction::Backward => batch.max_timestamp_ms(),
                });
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.found.batches.len() as u64 >= self.wanted.records_max
            || self.matched_bytes >= self.wanted.bytes_max
    }

    fn is_spent(&self) -> bool {
        self.is_full()
            || self.found.searched_bytes / SEARCHED_BYTES_FACTOR >= self.wanted.bytes_max
            || Instant::now() >= self.until
    }

    async fn step(&mut self, log: Log, keys: &HashedKeys, next: Offset) -> Result<(), StoreError> {
        if let Some(index) = self.index(log, keys).await
            && let Some(Knowledge::Candidates(range, candidates)) = (self.store.key_history)
                .candidates(log.0, index.id, &keys.hashes, next)
                .await
        {
            return self.visit(&range, candidates).await;
        }

        let searches = &self.store.searches;
        let summarized = || searches.summaries().look_up(log, keys, next);
        let mut knowledge = summarized();

        let mut turn = None;
        if let Knowledge::Nothing(range) = &knowledge {
            let unknown = self.found.left.within(range);
            if unknown.end - unknown.start > UNSHARED_OFFSETS_MAX {
                turn = Some(searches.scanning.lock().await);
                knowledge = summarized();
            }
        }

        match knowledge {
            Knowledge::Candidates(range, candidates) => {
                drop(turn);
                self.visit(&range, candidates).await
            }
            Knowledge::Nothing(range) => {
                let (read, batches) = self.scan(&range).await?;
                let read = read.start.max(range.start)..read.end.min(range.end);
                if size_of_all(&batches) >= SUMMARIZED_BYTES_MIN
                    && let Some(summary) = Summary::new(read, &batches, keys)
                {
                    searches.summaries().insert(log, keys, summary);
                }
                Ok(())
            }
        }
    }

    /// Returns the log's index, if it has one that can serve this search.
    async fn index(&self, (partition, history): Log, keys: &HashedKeys) -> Option<Mark> {
        if !keys.prefix_lengths.is_empty() || !self.store.key_history.has(partition).await {
            return None;
        }
        self.store
            .verified_index(IndexKind::History, partition, history)
            .await
            .ok()
    }

    /// Reads the candidates, and passes over the rest of `range`.
    async fn visit(
        &mut self,
        range: &Range<Offset>,
        candidates: BTreeSet<Offset>,
    ) -> Result<(), StoreError> {
        let candidates = Vec::from_iter(candidates);
        let runs = candidates.chunk_by(|a, b| b - a <= NEAR_OFFSETS);
        let runs = runs.map(|run| run[0]..run[run.len() - 1] + 1);

        for run in self.found.left.ordered(runs) {
            while !self.found.left.within(&run).is_empty() {
                self.found.left.skip_to(&run);
                self.scan(&run).await?;
                if self.is_spent() {
                    return Ok(());
                }
            }
        }
        self.found.left.pass(range);
        Ok(())
    }

    /// Reads the next part of `range`, and keeps its matches. Returns what it has read.
    async fn scan(&mut self, range: &Range<Offset>) -> Result<Read, StoreError> {
        let range = self.found.left.within(range);
        let (read, batches) = match self.found.left.direction {
            Direction::Forward => self.read(range).await?,
            Direction::Backward => self.read_end(range).await?,
        };

        let records = batches.iter().flat_map(Batch::records);
        let records = records.filter(|record| read.contains(&record.offset));
        let mut records = self.found.left.ordered(records).into_iter();
        match records.find(|record| !self.accept(record)) {
            Some(Record { offset, .. }) => self.found.left.skip_to(&(offset..offset + 1)),
            None => self.found.left.pass(&read),
        }
        Ok((read, batches))
    }

    /// Keeps a record if it matches. Returns false if there is no room for it.
    fn accept(&mut self, record: &Record<'_>) -> bool {
        self.found.reached_ms = Some(record.timestamp_ms);
        if !self.wanted.keys.matches(record) {
            return true;
        }
        if self.is_full() && !self.found.batches.is_empty() {
            return false;
        }

        let batch = batch_of(record, self.wanted.view.leader_epoch);
        self.matched_bytes += batch.bytes().len();
        self.found.batches.push(batch);
        true
    }

    /// Reads from the start of `range`. The first and the last batch can extend the result.
    async fn read(&mut self, range: Range<Offset>) -> Result<Read, StoreError> {
        let Search {
            partition,
            view,
            bytes_max,
            ..
        } = self.wanted;
        let bytes_max = STEP_BYTES.min(bytes_max.saturating_mul(SEARCHED_BYTES_FACTOR));
        let batches = self
            .store
            .read_visible(partition, view, range.clone(), bytes_max)
            .await?;
        self.found.searched_bytes += size_of_all(&batches);

        let start = batches.first().map_or(range.start, Batch::base_offset);
        let end = batches.last().map_or(range.end, Batch::end_offset);
        debug_assert!(
            end > range.start,
            "a read returns no batch before its start"
        );
        Ok((
            self.found.left.within(&(start.min(range.start)..end)),
            batches,
        ))
    }

    /// Reads up to the end of `range`. Logs can be read only forward, so the start is estimated.
    async fn read_end(&mut self, mut range: Range<Offset>) -> Result<Read, StoreError> {
        loop {
            range.start = range.start.max(range.end.saturating_sub(self.stride));
            let (read, batches) = self.read(range.clone()).await?;

            let length = read.end - read.start;
            if read.end < range.end {
                self.stride = length.div_ceil(2);
                range.start = read.end;
                continue;
            }
            if size_of_all(&batches) < STEP_BYTES / 3 {
                self.stride = self.stride.max(length.saturating_mul(2));
            }
            return Ok((read, batches));
        }
    }
}

/// A range of offsets, and batches that hold all its visible records.
type Read = (Range<Offset>, Vec<Batch>);

fn size_of_all(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| batch.bytes().len()).sum()
}
