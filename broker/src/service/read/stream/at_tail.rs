//! A stream that takes its records from the shared tails. While it waits, it holds no buffer and
//! sends no request.

use super::from_log::LastRead;
use super::lanes::Lane;
use super::{Event, Follower};
use crate::service::error::ServiceResult;
use crate::service::read::selection::await_image_after;
use crate::service::read::tails::{Audience, Joining, Subscription, subscribe_to_tail};
use pubsub_core::group::stream::Commits;
use pubsub_core::ids::Offset;
use pubsub_core::quota::Rate;
use pubsub_core::tail::Entry;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

/// The maximum size of a chunk that is sent without a memory reservation, in bytes. A stream has
/// one such chunk at a time, so stalled clients take nothing from the budget of other readers.
const CHUNK_BYTES: usize = 16 << 10;
/// The approximate size of an event without its data, and what each partition adds to its id.
const EVENT_BYTES: usize = 48;
const ID_BYTES_PER_PARTITION: usize = 12;
/// A stream that has at most this many offsets left to read may start a tail.
const NEAR_END_OFFSETS: Offset = 500;
/// The shortest time between a stream's attempts to subscribe at the end of its topics. It also
/// follows a success, because a tail can end at once, such as on a broker without contact.
const SUBSCRIBE_PAUSE: Duration = Duration::from_secs(1);
/// The pause before a commit that has failed is repeated.
const COMMIT_EVERY: Duration = Duration::from_secs(1);

/// A stream's subscriptions to the tails of all its topics.
pub(super) struct AtTail {
    /// One for each lane, in the same order.
    subscriptions: Vec<Subscription>,
    waker: Arc<Notify>,
    /// Fires when a control event or a commit is due. It is kept, so that a delivery does not restart a timer.
    timer: Pin<Box<Sleep>>,
    may_have_records: bool,
    /// The lane that is asked first, so that a busy topic cannot starve the others.
    next_lane: usize,
}

impl AtTail {
    pub(super) fn may_have_records(&self) -> bool {
        self.may_have_records
    }
}

impl Follower {
    /// Waits until [`Self::next`] may have an event, if the stream is at the tails.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn idle(&mut self) {
        let until = self.upkeep_at();
        let Some(at_tail) = self.at_tail.as_mut().filter(|it| !it.may_have_records) else {
            return;
        };
        let (waker, timer) = (&at_tail.waker, &mut at_tail.timer);

        let upkeep = async {
            let Some(selected) = self.lanes.selected() else {
                if timer.deadline() != until {
                    timer.as_mut().reset(until);
                }
                return timer.await;
            };
            let version = selected.version.unwrap_or_default();
            Box::pin(await_image_after(&self.service, version, until)).await;
        };
        at_tail.may_have_records = tokio::select! {
            biased;
            () = waker.notified() => true,
            () = upkeep => false,
        };
    }

    /// Returns whether this kind of stream can use the tails. A member cannot, because its
    /// partitions change.
    pub(super) fn can_use_tails(&self) -> bool {
        !self.is_member() && !self.lanes.is_empty()
    }

    /// Returns when a stream at the tails commits next, if it has anything to commit.
    fn next_commit_at(&self) -> Option<Instant> {
        let is_due = self.lanes.iter().any(|lane| !lane.stream.due().is_empty());
        is_due.then_some(self.commit_at)
    }

    fn upkeep_at(&self) -> Instant {
        if self.wanted.commits == Commits::Never {
            return self.control_at;
        }
        let at = self.control_at.min(self.renew_at);
        self.next_commit_at()
            .map_or(at, |commit_at| commit_at.min(at))
    }

    /// Commits and renews if that is due, for a stream with stored offsets.
    pub(super) async fn keep_offsets_at_tails(&mut self) -> ServiceResult<()> {
        let now = Instant::now();
        if self.next_commit_at().is_some_and(|at| at <= now) {
            let stored = Box::pin(self.commit()).await?;
            self.note_commits(stored);
            self.commit_at = Instant::now() + COMMIT_EVERY;
        }
        if self.renew_at <= now && !Box::pin(self.join()).await?.is_empty() {
            self.leave_tails();
        }
        Ok(())
    }

    /// Tries to subscribe to the tails of all topics. Returns whether that succeeded.
    pub(super) async fn join_tails(&mut self) -> bool {
        let is_ready = |lane: &Lane| {
            // Unless compaction is on, the tail's own check of the records that it loads is enough.
            let is_checked = lane.unchecked.is_empty() || !lane.topic.entry.config.compact;
            lane.stream.unplaced().is_empty() && is_checked
        };
        if !self.can_use_tails()
            || self.doubt.is_some()
            || Instant::now() < self.subscribe_at
            || !self.lanes.iter().all(is_ready)
            || self
                .service
                .quotas
                .admit_scan(&self.cx, Instant::now())
                .await
                .is_err()
        {
            return false;
        }

        let is_near_end = self.is_near_end();
        let waker = Arc::default();
        let mut subscriptions = Vec::with_capacity(self.lanes.len());
        for lane in self.lanes.iter() {
            let joining = Joining {
                cx: &self.cx,
                topic: &lane.topic,
                only: self.wanted.only,
                audience: Audience::Streams(self.wanted.formats),
                positions: lane.positions(),
                seen_ends: (self.last_read != LastRead::None).then_some(&lane.high_watermarks),
                starts: is_near_end.then(|| tail_starts(lane)),
                filter: &self.wanted.filter,
                waker: &waker,
                encode: self.wanted.encode,
            };
            match subscribe_to_tail(&self.service, joining).await {
                Some(subscription) => subscriptions.push(subscription),
                None => break,
            }
        }

        if is_near_end {
            self.subscribe_at = Instant::now() + SUBSCRIBE_PAUSE;
        }
        if subscriptions.len() == self.lanes.len() {
            self.order = Default::default();
            self.lanes
                .iter_mut()
                .for_each(|lane| lane.unchecked.clear());
            self.at_tail = Some(AtTail {
                subscriptions,
                waker,
                timer: Box::pin(tokio::time::sleep_until(self.control_at)),
                may_have_records: true,
                next_lane: 0,
            });
            self.note_progress_at_tails();
        }
        self.at_tail.is_some()
    }

    fn is_near_end(&self) -> bool {
        let unread = |lane: &Lane| -> Offset {
            let unread = |(partition, next): (u32, Offset)| {
                Some(lane.high_watermarks.get(&partition)?.saturating_sub(next))
            };
            lane.positions().into_iter().filter_map(unread).sum()
        };

        // A tail reads its partitions in turn, so it must not start with a backlog to merge.
        let unread_max = if self.merges_by_time() {
            0
        } else {
            NEAR_END_OFFSETS
        };
        match self.last_read {
            LastRead::None | LastRead::Failed => false,
            LastRead::Empty => true,
            LastRead::Records => self.lanes.iter().map(unread).sum::<Offset>() <= unread_max,
        }
    }

    /// Moves the stream past the records that did not match its filter. All records that it has
    /// taken must have been sent.
    pub(super) fn note_progress_at_tails(&mut self) {
        let Some(at_tail) = &self.at_tail else { return };

        for (lane, subscription) in self.lanes.iter_mut().zip(&at_tail.subscriptions) {
            lane.held_back = subscription.held_back();
            subscription.progress(|partition, left| {
                lane.stream.skipped_to(partition, left.start);
                lane.stream.readable(partition, left.end);
                lane.high_watermarks.insert(partition, left.end);
            });
        }
    }

    /// Makes the stream read from the log. All records that it has taken must have been sent.
    pub(super) fn leave_tails(&mut self) {
        self.note_progress_at_tails();
        self.abandon_tails();
    }

    /// Makes the stream read from the log, starting after the last record that it has sent.
    pub(super) fn abandon_tails(&mut self) {
        self.at_tail = None;
        self.last_read = LastRead::None;
        self.renew_at = Instant::now();
    }

    pub(super) async fn next_from_tails(&mut self) -> ServiceResult<Event> {
        if !self.at_tail.as_ref().is_some_and(AtTail::may_have_records) {
            return Ok(Event::Nothing);
        }

        let topics = self.lanes.iter().map(|lane| lane.topic.name.as_str());
        if let Some(exceeded) = self.service.quotas.throttle(&self.cx, topics, Rate::Read) {
            let allowed_at = Instant::now() + Duration::from_millis(exceeded.wait_ms);
            let until = allowed_at.min(self.control_at);
            Box::pin(self.service.quotas.wait_out(&exceeded, until)).await;
            if self.service.is_stopping() {
                self.leave_tails();
            }
            return Ok(Event::Nothing);
        }

        let Some((lane, entries, bytes)) = self.take() else {
            return Ok(Event::Nothing);
        };
        let mut lease = None;
        if bytes > CHUNK_BYTES {
            let (memory, connection) = (&self.service.memory, self.cx.connection.as_ref());
            let reserved = Box::pin(memory.reserve(connection, bytes, bytes, self.control_at));
            let Some((reserved, _)) = reserved.await else {
                self.abandon_tails();
                return Ok(Event::Nothing);
            };

            self.authorize()?;
            lease = Some(reserved);
        }

        Ok(Event::Shared {
            lane,
            entries,
            lease,
        })
    }

    /// Takes one chunk of records. Returns their lane and their approximate size as events.
    fn take(&mut self) -> Option<(usize, Vec<Arc<Entry>>, usize)> {
        let at_tail = self.at_tail.as_mut()?;
        let (records_max, bytes_max) = self.wanted.limits;
        let bytes_max = bytes_max.min(CHUNK_BYTES);
        let overhead = EVENT_BYTES + ID_BYTES_PER_PARTITION * self.lanes.partition_count();

        let lanes = self.lanes.len();
        for lane in (at_tail.next_lane..lanes).chain(0..at_tail.next_lane) {
            let (mut entries, mut records, mut bytes) = (Vec::new(), 0, 0);
            let has_more = at_tail.subscriptions[lane].take(&mut entries, |entry| {
                let size = entry.encoded.len() + overhead;
                let fits = records == 0 || (records < records_max && bytes + size <= bytes_max);
                if fits {
                    records += 1;
                    bytes += size;
                }
                fits
            });

            if !entries.is_empty() {
                at_tail.next_lane = (lane + 1) % lanes;
                at_tail.may_have_records = has_more != Ok(false) || lanes > 1;

                // The tail can be behind the position at which the stream started.
                let stream = &self.lanes[lane].stream;
                entries.retain(|entry| stream.next_offset(entry.partition) <= Some(entry.offset));
                return Some((lane, entries, bytes));
            }
            if has_more.is_err() {
                self.leave_tails();
                return None;
            }
        }

        at_tail.may_have_records = false;
        None
    }
}

/// Returns where a new tail starts for this lane. A client can claim a position past the end of the
/// log, and a tail that started there would be of no use to other streams.
fn tail_starts(lane: &Lane) -> Vec<(u32, Offset)> {
    let start = |(partition, next): (u32, Offset)| {
        let end = lane.high_watermarks.get(&partition).copied();
        (partition, end.unwrap_or(next).min(next))
    };
    lane.positions().into_iter().map(start).collect()
}
