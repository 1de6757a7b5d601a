//! Finds out whether a stream may have missed records.
//!
//! Invariant F3: a client learns of a gap before it gets an id that lies past the gap.

use super::{Event, Follower};
use crate::clock::trusted_ms;
use crate::service::Service;
use crate::service::error::{ServiceResult, unreadable};
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, nobody};
use crate::service::read::offsets::{ask_replicas, end_of};
use crate::service::read::overwritten::Overwritten;
use crate::service::router::Operation;
use crate::service::router::attempts::Destination;
use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::compaction::expiry::Expiry;
use pubsub_core::feature::Feature;
use pubsub_core::group::stream::Commits;
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::peer::Start;
use pubsub_core::peer::request::LacksTombstones;
use pubsub_core::record::Batch;
use pubsub_core::wire::gap::GapReason;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest time between the checks of a running stream for expired tombstones.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How much of a log is searched for traces of compaction, in bytes. The rest is assumed to have some.
const SEARCH_BYTES_MAX: usize = 1 << 20;

impl Follower {
    /// Notes a gap if a doubted id is past the end of a log, or may cover a newer record.
    pub(super) async fn verify_resumed_id(&mut self) {
        let Some(doubt) = &mut self.doubt else {
            return;
        };
        let topics = Vec::from_iter(self.lanes.iter().map(|lane| lane.topic.clone()));
        let overwritten = Box::pin(doubt.verify(&self.service, &topics)).await;
        let is_announced = doubt.is_announced;
        self.lanes.ids.doubted_ms = doubt.written_ms();
        if self.lanes.ids.doubted_ms.is_none() {
            self.doubt = None;
        }

        for Overwritten { at, resume } in overwritten {
            let Some(lane) = self.lanes.index_of(at.topic) else {
                continue;
            };
            if !is_announced {
                self.lanes.note_gap(lane, GapReason::Truncated);
            }
            if self.wanted.commits != Commits::Never {
                self.return_to_commit(lane, at.partition);
            } else if self.lanes[lane].stream.next_offset(at.partition) > Some(resume) {
                self.lanes[lane].stream.truncated_to(at.partition, resume);
            }
        }
    }

    /// Notes a gap in each topic that has had an unclean election since the last call. Returns the
    /// event to send, which is `event` unless that has records from a position that is now in doubt.
    pub(super) fn announce_losses(&mut self, event: Event) -> Event {
        let topics = self.lanes.iter().map(|lane| lane.topic.id);
        let mut has_losses = false;
        for topic in self.losses.take_new(topics) {
            let Some(lane) = self.lanes.index_of(topic) else {
                continue;
            };
            has_losses = true;
            self.lanes.note_gap(lane, GapReason::Truncated);
            if self.wanted.commits == Commits::Never {
                self.doubt_positions(lane);
            } else {
                for partition in 0..self.lanes[lane].topic.partitions() {
                    self.return_to_commit(lane, partition);
                }
            }
        }

        match event {
            Event::Records(_) | Event::Shared { .. } if has_losses => Event::Nothing,
            event => event,
        }
    }

    /// Has a lane's positions verified before they are used again.
    fn doubt_positions(&mut self, lane: usize) {
        self.abandon_tails();
        let (topic, quiet_ms) = (self.lanes[lane].topic.id, self.losses.quiet_ms());
        let timed = |(partition, next)| (TopicPartition { topic, partition }, (next, quiet_ms));
        let offsets = self.lanes[lane].positions().into_iter().map(timed);

        if let Some(mut doubt) = self.losses.doubt_offsets(offsets) {
            doubt.is_announced = true;
            if let Some(earlier) = self.doubt.take() {
                doubt.include(*earlier);
            }
            self.lanes.ids.doubted_ms = doubt.written_ms();
            self.doubt = Some(doubt);
        }
    }

    fn return_to_commit(&mut self, lane: usize, partition: u32) {
        self.lanes.return_to_commit(lane, partition);
        self.abandon_tails();
    }

    /// Compares the stream's positions with the bounds of the logs that it has just read.
    pub(super) async fn check_bounds(&mut self, filled: &mut Filled) {
        for (cursor, page) in &mut filled.pages {
            let Some(lane) = self.lanes.index_of(cursor.at.topic) else {
                continue;
            };
            let log_start = page.log_start.min(page.from);
            if self.lanes[lane]
                .stream
                .deleted_below(page.partition, log_start)
            {
                self.lanes.note_gap(lane, GapReason::Deleted);
            }

            // A reader may choose to wait for a future offset.
            let is_chosen = self.wanted.start == Start::Offset(cursor.from);
            if cursor.from <= page.log_end || is_chosen {
                continue;
            }
            let topic = &self.lanes[lane].topic;
            let confirmed = end_of(&self.service, topic, cursor.at, |end| cursor.from <= end);
            if let Ok(end) = Box::pin(confirmed).await
                && end < cursor.from
            {
                self.lanes[lane].stream.truncated_to(page.partition, end);
                page.from = end;
                self.lanes.note_gap(lane, GapReason::Truncated);
            }
        }
    }

    /// Notes the partitions that have resumed, because any topic may have been compacted once. Also
    /// notes those in which a slow stream could have missed a tombstone since their last check,
    /// because it was long ago or relied on other settings.
    pub(super) fn schedule_tombstone_checks(&mut self) {
        for lane in self.lanes.iter_mut() {
            let resumed = lane.stream.take_resumed();
            if !self.service.all_support(Feature::TombstoneChecks) {
                continue;
            }

            lane.unchecked.extend(resumed);
            let expiry = Expiry::of(&lane.topic.entry);
            let interval = Duration::from_millis(expiry.safe_age_ms.unsigned_abs());
            let is_old = lane.checked_at.elapsed() >= interval.max(CHECK_INTERVAL_MIN);
            if (expiry.is_compacted && is_old) || expiry != lane.checked_expiry {
                lane.checked_at = Instant::now();
                lane.checked_expiry = expiry;
                let positions = lane.positions().into_iter();
                lane.unchecked
                    .extend(positions.map(|(partition, _)| partition));
            }
        }
    }

    /// Runs the checks that are due in the partitions that were just read.
    pub(super) async fn check_tombstones(&mut self, filled: &Filled) {
        let mut due = Vec::new();
        for (cursor, page) in &filled.pages {
            if let Some(lane) = self.lanes.index_of(cursor.at.topic)
                && self.lanes[lane].unchecked.remove(&page.partition)
                && (1..page.readable_end).contains(&cursor.from)
            {
                due.push((lane, *cursor, page.replica));
            }
        }

        let check = |(lane, cursor, replica): (usize, Cursor, BrokerId)| {
            may_lack_tombstones(
                &self.service,
                &self.lanes[lane].topic,
                cursor,
                Some(replica),
            )
        };
        let checks = join_all(due.clone().into_iter().map(check)).await;
        for ((lane, ..), lacks) in due.into_iter().zip(checks) {
            if lacks {
                self.lanes.note_gap(lane, GapReason::Compacted);
            }
        }
    }
}

pub(in crate::service::read) async fn may_lack_tombstones(
    service: &Service,
    topic: &Topic,
    Cursor { at, from, .. }: Cursor,
    prefer: Option<BrokerId>,
) -> bool {
    let expiry = Expiry::of(&topic.entry);
    let request = LacksTombstones {
        partition: at,
        from,
        expired_ms: expiry.expired_ms(trusted_ms()),
    };
    let reply = ask_replicas(service, topic, at, Destination::Any, prefer, request).await;
    reply.map_or(expiry.was_ever_compacted(), |(lacks, _)| lacks)
}

impl Operation for LacksTombstones {
    type Reply = bool;

    async fn run(self, service: &Service) -> ServiceResult<bool> {
        let Self {
            partition,
            from,
            expired_ms,
        } = self;
        let view = service.broker.online_view(partition);
        let view = view.ok_or_else(|| nobody(partition.partition))?;
        if !(view.log_start..view.visible_end()).contains(&from) {
            return Ok(false);
        }

        // No replica removes a tombstone before this one has compacted past it (C1). But a new
        // replica or a mirror may have copied what was left, without compacting it again.
        let store = &service.store;
        let end = store.compacted_end(partition).await;
        let is_compacted_here = end.map_err(|error| unreadable(&error))? > from;
        let image = service.image().await?;
        let topic = image.topics.get(&partition.topic);
        let expired_ms = match topic.and_then(|it| Expiry::of(it).removable_until_ms()) {
            _ if is_compacted_here => expired_ms,
            Some(removable_ms) => expired_ms.min(removable_ms),
            None => return Ok(false),
        };

        // What compaction leaves of removed records has the time of the oldest.
        let is_old = |batch: &Batch| batch.base_timestamp_ms() <= expired_ms;
        let end = view.visible_end();
        let read = async |bytes_max| {
            let batches = store.read(partition, from, end, bytes_max).await;
            batches.map_err(|error| unreadable(&error))
        };
        let _turn = store.background_turn().await;
        let begins_old = read(1).await?.iter().any(is_old);
        if !begins_old || is_compacted_here {
            return Ok(begins_old);
        }

        let batches = read(SEARCH_BYTES_MAX).await?;
        let last = batches.last();
        let has_more = last.is_some_and(|it| is_old(it) && it.end_offset() < end);
        Ok(has_more || batches.iter().any(|it| is_old(it) && it.is_sparse()))
    }
}
