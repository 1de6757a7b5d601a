//! Finds out whether a reader has passed offsets that other records now have (F3). That happens
//! after an unclean election, and after a restore of all volumes.

use crate::clock::trusted_ms;
use crate::cluster::losses::Losses;
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::{Cursor, Reading, nobody};
use crate::service::read::offsets::find_offset;
use crate::service::read::page::Page;
use crate::service::read::reader::IN_FLIGHT_MAX;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use pubsub_core::group::stream::EventId;
use pubsub_core::ids::{Offset, TopicId, TopicPartition};
use pubsub_core::peer::Start;
use pubsub_core::position::{Position, Resume};
use pubsub_core::record::Batch;
use pubsub_core::wire::gap::{Gap, GapReason};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The pause before a reader tries again to verify its position in an unavailable partition.
const VERIFY_PAUSE: Duration = Duration::from_secs(1);

/// The losses of which a reader knows.
pub(super) struct KnownLosses {
    known: Arc<Losses>,
    current: watch::Receiver<Arc<Losses>>,
    /// When [`Self::take_new`] last found nothing. The trusted clock would cost every event a lock.
    quiet_at: Instant,
}

/// A reader's offsets from before a possible loss. Until they are verified, its ids and positions
/// keep their time, so that a client which disconnects meanwhile is verified again.
pub(super) struct Doubt {
    /// The next offset and its time, in each partition that is left to verify.
    unverified: BTreeMap<TopicPartition, (Offset, i64)>,
    pub(super) verify_at: Instant,
    /// Whether the reader has already been told of the loss.
    pub(super) is_announced: bool,
}

/// A partition in which a reader may have passed records that are lost.
pub(super) struct Overwritten {
    pub(super) at: TopicPartition,
    /// The first offset that the reader has not read.
    pub(super) resume: Offset,
}

impl KnownLosses {
    pub(super) fn new(service: &Service) -> Self {
        let mut current = service.broker.losses();
        let known = Arc::clone(&current.borrow_and_update());
        Self {
            known,
            current,
            quiet_at: Instant::now(),
        }
    }

    /// Returns the last time at which no new loss was known, in milliseconds since 1970.
    pub(super) fn quiet_ms(&self) -> i64 {
        let since_ms = self.quiet_at.elapsed().as_millis();
        trusted_ms().saturating_sub(since_ms.try_into().unwrap_or(i64::MAX))
    }

    /// Returns what must be verified before a stream resumes from `id`.
    pub(super) fn doubt_id(&self, topic: &Topic, id: &EventId) -> Option<Box<Doubt>> {
        let written_ms = id.written_ms()?;
        // A promoted mirror does not know when its source has lost records.
        let inherited = topic.entry.mirroring.inherited.as_deref();
        let is_of_source = inherited.is_some_and(|it| id.is_inherited(it));
        let is_recent = written_ms > self.known.last_with_source_ms(topic.id);
        if !is_of_source && (is_recent || id.is_foreign_to(topic.id)) {
            return None;
        }

        let mut id = id.clone();
        if let Some(inherited) = inherited {
            id.inherit(topic.id, inherited);
        }
        let offsets = id.next_offsets().into_iter().filter(|(_, next)| *next > 0);
        let offsets = offsets.filter_map(|(partition, next)| {
            Some((topic.partition(partition).ok()?, (next, written_ms)))
        });
        Some(Doubt::new(offsets.collect()))
    }

    /// Returns what must be verified before a reader of `topics` resumes from `position`. Removes
    /// from the position what a restore has undone, and returns the gaps that this leaves.
    pub(super) fn doubt_position(
        &self,
        topics: &[Topic],
        position: &mut Position,
    ) -> (Option<Box<Doubt>>, Vec<Gap>) {
        let mut gaps = Vec::new();
        let mut unverified = BTreeMap::new();
        let mut selected = Vec::new();
        let may_be_restored = position.predates(self.known.joined_ms());

        for topic in topics {
            let mut is_of_source = false;
            let mut is_truncated = false;
            if let Some(inherited) = &topic.entry.mirroring.inherited {
                is_of_source = position.start(inherited.source, 0) != Resume::New;
                is_truncated = position.is_ahead_of(inherited);
                position.inherit(topic.id, inherited);
            }
            if may_be_restored {
                is_truncated |= position.drop_partitions(topic.id, topic.partitions());
            }
            if is_truncated {
                gaps.push(topic.gap(GapReason::Truncated));
            }

            let lost_ms = self.known.last_with_source_ms(topic.id);
            for partition in 0..topic.partitions() {
                let at = TopicPartition {
                    topic: topic.id,
                    partition,
                };
                if let Resume::At(next @ 1..) = position.start(topic.id, partition)
                    && let Some(written_ms) = position.written_ms(at)
                    && (is_of_source || written_ms <= lost_ms)
                {
                    unverified.insert(at, (next, written_ms));
                }
            }
            selected.push(topic.id);
        }

        if may_be_restored {
            position.forget_version();
            if position.has_lost_topics(0, &selected) {
                gaps.push(Gap::new(None, GapReason::Replaced));
            }
        }
        let doubt = (!unverified.is_empty()).then(|| Doubt::new(unverified));
        (doubt, gaps)
    }

    /// Returns what must be verified of a reader's next offsets, each with the time when it got there.
    pub(super) fn doubt_offsets(
        &self,
        offsets: impl IntoIterator<Item = (TopicPartition, (Offset, i64))>,
    ) -> Option<Box<Doubt>> {
        let is_doubted = |(at, (next, read_ms)): &(TopicPartition, (Offset, i64))| {
            *next > 0 && *read_ms <= self.known.last_with_source_ms(at.topic)
        };
        let unverified = BTreeMap::from_iter(offsets.into_iter().filter(is_doubted));
        (!unverified.is_empty()).then(|| Doubt::new(unverified))
    }

    /// Returns those of `topics` that have had an unclean election since the last call.
    pub(super) fn take_new(&mut self, topics: impl Iterator<Item = TopicId>) -> Vec<TopicId> {
        if !self.current.has_changed().unwrap_or(false) {
            self.quiet_at = Instant::now();
            return Vec::new();
        }

        let current = Arc::clone(&self.current.borrow_and_update());
        let before = std::mem::replace(&mut self.known, current);
        topics
            .filter(|topic| self.known.last_ms(*topic) != before.last_ms(*topic))
            .collect()
    }
}

impl Doubt {
    fn new(unverified: BTreeMap<TopicPartition, (Offset, i64)>) -> Box<Self> {
        Box::new(Self {
            unverified,
            verify_at: Instant::now(),
            is_announced: false,
        })
    }

    /// Takes over what an earlier doubt has left to verify.
    pub(super) fn include(&mut self, earlier: Self) {
        self.unverified.extend(earlier.unverified);
        self.is_announced &= earlier.is_announced;
    }

    /// Returns whether the reader must not read a partition yet, because a gap may have to come
    /// first. A replica that cannot verify the offset may still serve records.
    pub(super) fn holds_back(&self, at: TopicPartition) -> bool {
        self.unverified.contains_key(&at)
    }

    pub(super) fn unverified(&self) -> Vec<TopicPartition> {
        self.unverified.keys().copied().collect()
    }

    /// Returns the earliest time that is left to verify, or `None` if the doubt is resolved.
    pub(super) fn written_ms(&self) -> Option<i64> {
        self.unverified.values().map(|(_, ms)| *ms).min()
    }

    /// Verifies the offsets in the available partitions, if that is due. Returns those that are past
    /// the end of their log, or may cover a newer record. Topics other than `topics` are given up.
    pub(super) async fn verify(&mut self, service: &Service, topics: &[Topic]) -> Vec<Overwritten> {
        if Instant::now() < self.verify_at {
            return Vec::new();
        }

        let mut offsets = Vec::new();
        let mut inspections = Vec::new();
        for (at, (next, written_ms)) in std::mem::take(&mut self.unverified) {
            if let Some(topic) = topics.iter().find(|topic| topic.id == at.topic) {
                offsets.push((at, next, written_ms));
                inspections.push(find_resume(
                    service,
                    topic,
                    (at.partition, next),
                    written_ms,
                ));
            }
        }
        let results = concurrently(IN_FLIGHT_MAX, inspections).await;

        let mut overwritten = Vec::new();
        for ((at, next, written_ms), found) in offsets.into_iter().zip(results) {
            match found {
                Ok(resume) => overwritten.extend(resume.map(|resume| Overwritten { at, resume })),
                Err(error) if error.is_transient() => {
                    self.unverified.insert(at, (next, written_ms));
                }
                // Waiting would hide the error, or the records after a corrupt batch, for good.
                Err(_) => overwritten.push(Overwritten { at, resume: next }),
            }
        }
        self.verify_at = Instant::now() + VERIFY_PAUSE;
        overwritten
    }
}

/// Lowers the offset after a reader's finished records, so that it passes none that were appended
/// after `read_ms`.
///
/// # Errors
/// 503 if that needs a partition which is unavailable.
pub(in crate::service) async fn within_read(
    service: &Service,
    topic: &Topic,
    at: TopicPartition,
    (next, read_ms): (Offset, i64),
) -> ServiceResult<Offset> {
    let Some(mut doubt) = KnownLosses::new(service).doubt_offsets([(at, (next, read_ms))]) else {
        return Ok(next);
    };
    let overwritten = doubt.verify(service, std::slice::from_ref(topic)).await;
    if doubt.holds_back(at) {
        return Err(nobody(at.partition));
    }
    Ok(overwritten.first().map_or(next, |it| it.resume))
}

/// Returns where a reader continues, if the offsets before `next` may have other records by now.
async fn find_resume(
    service: &Service,
    topic: &Topic,
    (partition, next): (u32, Offset),
    written_ms: i64,
) -> ServiceResult<Option<Offset>> {
    let (log_end, is_newer) = inspect_log(service, topic, (partition, next), written_ms).await?;
    if next <= log_end && !is_newer {
        return Ok(None);
    }
    let start = Start::Timestamp(written_ms.saturating_add(1));
    let first_new = find_offset(service, topic, partition, start).await?;
    // A reader that went back over compacted offsets would not be told of their expired tombstones.
    let cursor = Cursor::of_reader(topic.id, partition, first_new, -1);
    let reading = Reading::of(service, topic, &SYSTEM);
    let (page, ..) = reading.leased_page(cursor, Instant::now()).await?;
    let first_record = page.records().next().map_or(first_new, |it| it.offset);
    Ok(Some(first_record.min(log_end).min(next)))
}

async fn read(
    service: &Service,
    topic: &Topic,
    (partition, offset): (u32, Offset),
) -> ServiceResult<Page> {
    let reading = Reading::exact(service, std::slice::from_ref(topic), &SYSTEM);
    let cursor = Cursor::of_reader(topic.id, partition, offset, -1);
    Ok(reading.leased_page(cursor, Instant::now()).await?.0)
}

/// Returns the end of a log, and whether the offsets before `next` may have been written after
/// `written_ms`.
async fn inspect_log(
    service: &Service,
    topic: &Topic,
    (partition, next): (u32, Offset),
    written_ms: i64,
) -> ServiceResult<(Offset, bool)> {
    let mut page = read(service, topic, (partition, next - 1)).await?;
    if page.log_start == next {
        page = read(service, topic, (partition, next)).await?;
    }

    // A log that starts after `next` causes a gap of its own.
    if page.log_end < next || page.log_start > next {
        return Ok((page.log_end, false));
    }
    if page.readable_end < next {
        return Err(nobody(partition));
    }

    // Retention or compaction may have removed the last record that the reader had passed. Only a
    // later batch that is older than the id then proves that the record was older too.
    let is_newer = |batch: &Batch| batch.base_timestamp_ms() > written_ms;
    Ok((page.log_end, page.batches.first().is_none_or(is_newer)))
}
