//! Finds out whether a stream has passed offsets that other records now have (F3). That happens
//! after an unclean election, and after a restore of all volumes.

use super::Follower;
use super::lanes::{Gap, Lanes};
use crate::cluster::losses::Losses;
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::{Cursor, Reading, nobody};
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use pubsub_core::group::stream::EventId;
use pubsub_core::ids::Offset;
use pubsub_core::record::Batch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The pause before a stream tries again to verify its position in an unavailable partition.
const VERIFY_PAUSE: Duration = Duration::from_secs(1);

/// The losses of which an open stream knows.
pub(super) struct KnownLosses {
    known: Arc<Losses>,
    current: watch::Receiver<Arc<Losses>>,
}

/// An id from before a possible loss. Until it is verified, the stream's own ids keep its time, so
/// that a client which disconnects meanwhile is verified again.
pub(super) struct Doubt {
    pub(super) written_ms: i64,
    /// The id's next offset in each partition that is left to verify.
    unverified: BTreeMap<u32, Offset>,
    pub(super) verify_at: Instant,
}

impl Doubt {
    /// Returns whether the stream must not read a partition yet, because a gap may have to come
    /// first. A replica that cannot verify the id may still serve records.
    pub(super) fn holds_back(&self, partition: u32) -> bool {
        self.unverified.contains_key(&partition)
    }
}

impl KnownLosses {
    pub(super) fn new(service: &Service) -> Self {
        let mut current = service.broker.losses();
        let known = Arc::clone(&current.borrow_and_update());
        Self { known, current }
    }

    pub(super) fn doubt(&self, topic: &Topic, id: &EventId) -> Option<Box<Doubt>> {
        let written_ms = id.written_ms()?;
        // A promoted mirror does not know when its source has lost records.
        let inherited = topic.entry.mirroring.inherited.as_deref();
        let is_of_source = inherited.is_some_and(|it| id.is_inherited(it));
        let is_recent = written_ms > self.known.last_with_source_ms(topic.id);
        if !is_of_source && (is_recent || id.is_foreign_to(topic.id)) {
            return None;
        }

        let mut unverified = id.next_offsets();
        unverified.retain(|partition, next| *next > 0 && *partition < topic.partitions());
        Some(Box::new(Doubt {
            written_ms,
            unverified,
            verify_at: Instant::now(),
        }))
    }

    /// Notes a gap in each topic that has had an unclean election since the last call.
    pub(super) fn announce_new(&mut self, lanes: &mut Lanes) {
        if !self.current.has_changed().unwrap_or(false) {
            return;
        }

        let current = Arc::clone(&self.current.borrow_and_update());
        for lane in 0..lanes.len() {
            let topic = lanes[lane].topic.id;
            if current.last_ms(topic) != self.known.last_ms(topic) {
                lanes.note_gap(lane, Gap::Truncated);
            }
        }
        self.known = current;
    }
}

impl Follower {
    /// Notes a gap if a doubted id is past the end of a log, or may cover a newer record.
    pub(super) async fn verify_resumed_id(&mut self) {
        let is_due = |doubt: &&mut Box<Doubt>| doubt.verify_at <= Instant::now();
        let Some(doubt) = self.doubt.as_mut().filter(is_due) else {
            return;
        };
        let topic = self.lanes[0].topic.clone();

        for (partition, next) in doubt.unverified.clone() {
            let found = inspect_log(&self.service, &topic, (partition, next), doubt.written_ms);
            let (log_end, may_be_overwritten) = match found.await {
                Ok(found) => found,
                Err(error) if error.is_transient() => continue,
                // Waiting would hide the error, or the records after a corrupt batch, for good.
                Err(_) => (next, true),
            };
            doubt.unverified.remove(&partition);

            if log_end < next || may_be_overwritten {
                self.lanes.note_gap(0, Gap::Truncated);
            }
            let is_past_end = |(at, from): (u32, Offset)| at == partition && from > log_end;
            if log_end < next && self.lanes[0].positions().into_iter().any(is_past_end) {
                self.lanes[0].stream.truncated_to(partition, log_end);
            }
        }

        doubt.verify_at = Instant::now() + VERIFY_PAUSE;
        if doubt.unverified.is_empty() {
            self.doubt = None;
            self.lanes.ids.doubted_ms = None;
        }
    }
}

/// Returns the end of a log, and whether the offsets before `next` may have been written after
/// `written_ms`.
async fn inspect_log(
    service: &Service,
    topic: &Topic,
    (partition, next): (u32, Offset),
    written_ms: i64,
) -> ServiceResult<(Offset, bool)> {
    let reading = Reading::exact(service, std::slice::from_ref(topic), &SYSTEM);
    let read = async |offset| -> ServiceResult<Page> {
        let cursor = Cursor::of_reader(topic.id, partition, offset, -1);
        Ok(reading.leased_page(cursor, Instant::now()).await?.0)
    };

    let mut page = read(next - 1).await?;
    if page.log_start == next {
        page = read(next).await?;
    }

    // A log that starts after `next` causes a gap of its own.
    if page.log_end < next || page.log_start > next {
        return Ok((page.log_end, false));
    }
    if page.readable_end < next {
        return Err(nobody(partition));
    }

    // Retention or compaction may have removed the last record that the stream had passed. Only a
    // later batch that is older than the id then proves that the record was older too.
    let is_newer = |batch: &Batch| batch.base_timestamp_ms() > written_ms;
    Ok((page.log_end, page.batches.first().is_none_or(is_newer)))
}
