//! A stream that reads from the log itself, within the memory budget.

use super::lanes::Lane;
use super::{Event, Follower};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, beyond, is_beyond};
use crate::service::read::offsets::{end_of, find_offset, log_start_here};
use crate::service::read::reader::is_gone;
use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::group::stream::Commits;
use pubsub_core::ids::Offset;
use pubsub_core::peer::Start;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::gap::GapReason;
use std::time::Duration;
use tokio::time::Instant;

/// Pause before retrying partitions that are unavailable, or whose start offset could not be
/// resolved.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest that a stream of a selector waits for records before it looks for new topics.
const SELECT_EVERY: Duration = Duration::from_secs(1);
/// The limits of one read with conditions, in records and in bytes. Few of the records are sent.
const SCAN_LIMITS: (u32, usize) = (5_000, 512 << 10);

/// The result of a stream's last read from the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LastRead {
    /// The stream has just been opened, or has just left the tails.
    None,
    Failed,
    Empty,
    Records,
}

impl Follower {
    pub(super) async fn next_from_log(&mut self) -> ServiceResult<Event> {
        if Instant::now() >= self.renew_at {
            let stored = self.commit().await?;
            self.note_commits(stored);

            let changes = self.join().await?;
            self.begin().await;
            if self.is_member() && !changes.is_empty() {
                return Ok(Event::Rebalance(changes));
            }
        }

        self.begin().await;
        self.verify_resumed_id().await;
        if !self.lanes.gaps.is_empty() {
            return Ok(Event::Nothing);
        }
        if self.is_control_due() {
            return self.control();
        }
        if self.join_tails().await {
            return Ok(Event::Nothing);
        }

        // Read the next records while the start or the confirmed id is being committed.
        let (filled, stored) = tokio::join!(self.read(), self.commit());
        self.note_commits(stored?);

        let mut filled = filled?;
        self.note_read(&filled)?;
        self.check_bounds(&mut filled).await;
        self.check_tombstones(&filled).await;
        if self.lacks_partitions() {
            // A key's older record may be in a partition that this read did not cover.
            self.renew_at = Instant::now();
            return Ok(Event::Nothing);
        }
        if self.merges_by_time() {
            self.merge(&mut filled.pages);
        }
        Ok(Event::Records(filled))
    }

    fn lacks_partitions(&self) -> bool {
        let image = self.service.broker.image();
        self.lanes.iter().any(|Lane { topic, .. }| {
            let current = image.as_ref().and_then(|image| image.topics.get(&topic.id));
            current.is_some_and(|entry| entry.partitions.len() > topic.entry.partitions.len())
        })
    }

    /// Resolves the start offsets of partitions that have no committed offset. Lookups that fail
    /// are retried later.
    pub(super) async fn begin(&mut self) {
        let unplaced = self.lanes.iter().enumerate().flat_map(|(index, lane)| {
            let partitions = lane.stream.unplaced().into_iter();
            partitions.map(move |partition| (index, partition))
        });
        let unplaced: Vec<(usize, u32)> = unplaced.collect();

        let find = |(index, partition): &(usize, u32)| self.find_start(*index, *partition);
        let found = join_all(unplaced.iter().map(find)).await;

        for ((index, partition), found) in unplaced.into_iter().zip(found) {
            // A reader with stored offsets has no claim to a partition before its first commit.
            let is_late = self.has_started && self.wanted.commits == Commits::Never;
            let Lane { topic, stream, .. } = &mut self.lanes[index];
            match found {
                Ok((0, false)) if !is_late => {
                    // A stream that resumed from an id below the log start would announce a gap.
                    let at = topic.partition(partition).ok();
                    let known = at.and_then(|at| log_start_here(&self.service, at));
                    stream.begin_at_log_start(partition, known.unwrap_or(0));
                }
                Ok((from, keep)) => {
                    stream.begin(partition, from, keep);
                    if is_late && from > 0 && self.wanted.start == Start::Latest {
                        self.lanes.note_gap(index, GapReason::LateStart);
                    }
                }
                Err(error) => tracing::debug!(%error, "could not look up where a stream starts"),
            }
        }
        self.schedule_tombstone_checks();
    }

    /// Returns a partition's start offset, and whether it must be committed.
    async fn find_start(&self, lane: usize, partition: u32) -> ServiceResult<(Offset, bool)> {
        let Lane { topic, stream, .. } = &self.lanes[lane];
        let offset = match self.wanted.start {
            _ if stream.is_newer(partition) => return Ok((0, false)),
            Start::Earliest => return Ok((0, false)),
            // Clamp to the log end. An offset committed past the end would make the reader miss
            // future records.
            Start::Offset(offset) if self.wanted.commits != Commits::Never => {
                let at = topic.partition(partition)?;
                let end = end_of(&self.service, topic, at, |end| offset <= end);
                end.await?.min(offset)
            }
            start => find_offset(&self.service, topic, partition, start).await?,
        };
        Ok((offset, true))
    }

    /// Returns when the next renewal, control event or retry is due.
    fn read_deadline(&self) -> Instant {
        let mut until = self.renew_at.min(self.control_at);
        if self.lanes.has_selector() {
            until = until.min(Instant::now() + SELECT_EVERY);
        }
        if self.lanes.iter().any(|it| !it.stream.unplaced().is_empty()) {
            until = until.min(Instant::now() + RETRY_PAUSE);
        }
        if let Some(doubt) = &self.doubt {
            until = until.min(doubt.verify_at);
        }
        until
    }

    fn cursors(&self) -> Vec<Cursor> {
        let of_lane = |lane: &Lane| {
            let topic = lane.topic.id;
            let cursors = lane.stream.cursors().into_iter();
            cursors.map(move |(partition, from, committed)| {
                Cursor::of_reader(topic, partition, from, committed)
            })
        };
        self.lanes.iter().flat_map(of_lane).collect()
    }

    /// Reads the available records, or waits for some.
    async fn read(&self) -> ServiceResult<Filled> {
        // A stream that turns out to be at the end waits at the tails instead.
        let is_probe = self.last_read == LastRead::None && self.can_use_tails();
        let until = if is_probe {
            Instant::now()
        } else {
            self.read_deadline()
        };

        let mut cursors = self.cursors();
        if let Some(doubt) = &self.doubt {
            cursors.retain(|cursor| !doubt.holds_back(cursor.at));
        }
        if cursors.is_empty() {
            self.session().pause(until).await;
            return Ok(Filled::default());
        }

        let topics: Vec<Topic> = self.lanes.iter().map(|lane| lane.topic.clone()).collect();
        let filter = &self.wanted.filter;
        let limits = if filter.conditions.is_empty() {
            self.wanted.limits
        } else {
            SCAN_LIMITS
        };
        let mut reading = self.session().reading(&topics, limits).filtered_by(filter);
        if self.merges_by_time() {
            self.put_oldest_first(&mut cursors, reading.bytes_max);
            reading.keeps_order = true;
            reading.records_max = u32::MAX;
        }

        let retry_at = match reading.pages(cursors, until).await {
            Err(error) if error.code() == ProblemCode::RateLimited => until,
            Err(error) if error.is_transient() || self.has_lost_topic(&error) => {
                until.min(Instant::now() + RETRY_PAUSE)
            }
            read => return read,
        };
        self.session().pause(retry_at).await;
        Ok(Filled::default())
    }

    /// Returns whether an error only means that a topic may no longer match the stream's selector.
    pub(super) fn has_lost_topic(&self, error: &ServiceError) -> bool {
        self.lanes.has_selector() && is_gone(error)
    }

    /// Notes the watermarks of a read.
    ///
    /// # Errors
    /// 422 if the stream is far past the end in all partitions; 503 if this broker is cut off.
    fn note_read(&mut self, filled: &Filled) -> ServiceResult<()> {
        let pages = &filled.pages;
        for (cursor, _) in &filled.failed {
            if let Some(lane) = self.lanes.index_of(cursor.at.topic) {
                let high_watermarks = &mut self.lanes[lane].high_watermarks;
                high_watermarks.remove(&cursor.at.partition);
            }
        }
        if pages.is_empty() {
            self.last_read = LastRead::Failed;
            for lane in self.lanes.iter_mut() {
                lane.high_watermarks.clear();
            }
            return self.require_contact();
        }

        let has_records = pages.iter().any(|(_, page)| !page.is_empty());
        self.last_read = if has_records {
            LastRead::Records
        } else {
            LastRead::Empty
        };

        self.lanes.iter_mut().for_each(|lane| lane.held_back = 0);
        let is_misplaced = pages.iter().all(|(_, it)| is_beyond(it.from, it.log_end));
        for (cursor, page) in pages {
            let Some(index) = self.lanes.index_of(cursor.at.topic) else {
                continue;
            };
            let lane = &mut self.lanes[index];
            if is_misplaced {
                let name = &lane.topic.name;
                return Err(beyond(name, page.partition, page.from, page.log_end));
            }
            lane.high_watermarks
                .insert(page.partition, page.readable_end);
            lane.held_back += page.held_back();
        }
        Ok(())
    }
}
