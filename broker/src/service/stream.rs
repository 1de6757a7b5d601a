//! The main loop of a record stream to one client. The loop renews the group membership, commits
//! offsets and reads records. It produces one chunk of events at a time, at the rate at which the
//! client consumes them.

mod member;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::coordinator::Identity;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::fetch::rotation::Filled;
use crate::service::fetch::{Cursor, Reading, beyond, is_beyond, sticky};
use crate::service::poll::{COORDINATOR_WAIT, STANDBY_PAUSE};

use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::group::Reader;
use pubsub_core::group::stream::{Commits, EventId, Rebalanced, Stream};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::limits::{GROUP_SESSION_MS, PUBLISH_TIMEOUT_MS_DEFAULT};
use pubsub_core::peer::Start;
use pubsub_core::quota::Rate;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between control events. A control event informs the client of its current offsets.
const CONTROL_EVERY: Duration = Duration::from_millis(5_000);
/// The interval between control events while sent records are waiting to be committed
/// automatically. A record counts as processed only after the client's connection has accepted a
/// later event. Sending the next control event sooner than `CONTROL_EVERY` therefore speeds up the
/// commit.
const CONTROL_SOON: Duration = Duration::from_millis(1_000);
const SESSION: Duration = Duration::from_millis(GROUP_SESSION_MS);
/// Interval at which the membership is renewed and new partitions are detected.
const RENEW_EVERY: Duration = Duration::from_millis(GROUP_SESSION_MS / 3);
/// The timeout for joining the consumer group when a stream is opened. It is long enough for a
/// failed coordinator to be replaced.
const OPEN_WAIT: Duration = Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT);
/// Pause before retrying partitions that are unavailable, or whose start offset could not be
/// resolved.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The parameters of a stream.
pub(crate) struct StreamOptions {
    pub(crate) who: Identity,
    /// Restricts the stream to this partition. If `None`, it covers all partitions that the reader
    /// may read.
    pub(crate) only: Option<u32>,
    pub(crate) start: Start,
    pub(crate) commits: Commits,
    /// The id of the last event that the client received.
    pub(crate) resumed: Option<EventId>,
    /// The limits for one chunk, which is a group of events that are written to the client
    /// together. The first value is the maximum number of records. The second is the approximate
    /// maximum number of bytes.
    pub(crate) limits: (u32, usize),
}

/// The next event to send to a stream's client.
pub(crate) enum Event {
    /// A member's partitions have changed.
    Rebalance(Rebalanced),
    /// A `control` event is due. That event periodically reports to the client its current offsets
    /// in each partition.
    Control,
    /// The result of a read: pages of records, each from one partition. The pages may be empty. The
    /// caller must update [`Follower::stream`] with the records that it sends to the client.
    Records(Filled),
}

/// The state of one stream.
pub(crate) struct Follower {
    service: Service,
    pub(crate) topic: Topic,
    pub(crate) wanted: StreamOptions,
    pub(crate) stream: Stream,
    cx: Context,
    pub(crate) high_watermarks: BTreeMap<u32, Offset>,
    renew_at: Instant,
    session_ends: Instant,
    /// When the stream last wrote a chunk of events to its client.
    pub(crate) written_at: Instant,
    /// When the last control event was sent.
    told_at: Instant,
}

impl Follower {
    /// Opens a stream: joins the reader's group, if any, and resolves the start offsets. Returns
    /// the stream and the partitions assigned to it.
    ///
    /// # Errors
    /// 401 or 403 if the caller is not authorized. 422 if the start offset is far past the end of
    /// the log. 404, 409 or 503 if joining fails; see [`Self::ask`].
    pub(crate) async fn open(
        service: Service,
        topic: Topic,
        mut wanted: StreamOptions,
        cx: Context,
    ) -> ServiceResult<(Self, Rebalanced)> {
        cx.may_consume(topic.name.as_str(), wanted.who.reader.group())?;
        if let (Start::Offset(offset), Commits::Never, None) =
            (wanted.start, wanted.commits, &wanted.resumed)
        {
            let partition = wanted.only.unwrap_or_default();
            let tp = TopicPartition {
                topic: topic.id,
                partition,
            };
            // Reject a start offset that is far past the end of the log. Look up the log end only
            // if the offset would be too far for an empty log. A smaller offset is acceptable for
            // any log.
            if is_beyond(offset, 0) {
                let end = service.end_of(&topic, tp).await?;
                if is_beyond(offset, end) {
                    return Err(beyond(&topic.name, partition, offset, end));
                }
            }
        }
        let now = Instant::now();
        let id = wanted.resumed.take();
        let counted = id.as_ref().and_then(|id| id.partitions_of(topic.id));
        let mut resumed = id
            .map(|id| id.places_in(topic.id, topic.partitions()))
            .unwrap_or_default();
        resumed.retain(|partition, _| wanted.only.is_none_or(|only| only == *partition));
        // Determine how many partitions the topic had when the client received its last event. If
        // the reader has no group and reads all partitions, the event id lists every partition that
        // existed then. The count is therefore the highest listed partition plus one.
        let alone = !matches!(wanted.who.reader, Reader::Group(_)) && wanted.only.is_none();
        let known = resumed
            .last_key_value()
            .filter(|_| alone)
            .map(|(highest, _)| highest.saturating_add(1));
        let partitions = counted.or(known).unwrap_or(topic.partitions());
        let stream = Stream::new(topic.id, partitions, wanted.commits, resumed);
        let mut follower = Self {
            service,
            topic,
            wanted,
            stream,
            cx,
            high_watermarks: BTreeMap::new(),

            renew_at: now,
            session_ends: now + OPEN_WAIT,
            written_at: now,
            told_at: now,
        };
        if follower.service.is_excluded() {
            follower.require_contact()?;
        }

        let change = follower.join().await?;
        follower.begin().await;
        Ok((follower, change))
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self.wanted.who.reader, Reader::Group(_))
    }

    /// Counts the bytes of delivered records against the reader's quota.
    pub(crate) fn charge(&self, bytes: usize) {
        self.service
            .charge(&self.cx, self.topic.name.as_str(), Rate::Read, bytes);
    }

    /// Returns the next event, or `None` when the broker stops.
    ///
    /// # Errors
    /// Any error ends the stream.
    pub(crate) async fn next(&mut self) -> ServiceResult<Option<Event>> {
        if self.service.is_stopping() {
            return Ok(None);
        }
        self.cx
            .may_consume(self.topic.name.as_str(), self.wanted.who.reader.group())?;
        if Instant::now() >= self.renew_at || self.stream.is_giving_up() {
            let kept = self.commit().await?;
            self.note(kept);
            let change = self.join().await?;
            self.begin().await;
            if self.is_member() && change != Rebalanced::default() {
                return Ok(Some(Event::Rebalance(change)));
            }
        }
        self.begin().await;
        if Instant::now() >= self.tell_at() {
            self.require_contact()?;
            self.told_at = Instant::now();
            return Ok(Some(Event::Control));
        }
        // Read the next records while the previous ones are being committed.
        let (pages, kept) = tokio::join!(self.read(), self.commit());
        self.note(kept?);
        let filled = pages?;
        if filled.pages.is_empty() {
            self.require_contact()?;
        }
        if let Some((_, page)) = filled.pages.first()
            && filled
                .pages
                .iter()
                .all(|(_, page)| is_beyond(page.from, page.log_end))
        {
            return Err(beyond(
                &self.topic.name,
                page.partition,
                page.from,
                page.log_end,
            ));
        }
        self.high_watermarks.extend(
            filled
                .pages
                .iter()
                .map(|(_, page)| (page.partition, page.readable_end)),
        );
        Ok(Some(Event::Records(filled)))
    }

    /// Fails if this broker is cut off from the cluster, so that the stream ends. Otherwise the
    /// stream would stay open without delivering new records, and would wrongly report that the
    /// client has no lag.
    fn require_contact(&self) -> ServiceResult<()> {
        let placed = self
            .stream
            .cursors()
            .into_iter()
            .map(|(partition, ..)| partition);
        let mut partitions: Vec<u32> = placed.chain(self.stream.unplaced()).collect();
        if partitions.is_empty() {
            partitions = self
                .wanted
                .only
                .map_or_else(|| (0..self.topic.partitions()).collect(), |only| vec![only]);
        }

        let topic = self.topic.id;
        self.service.require_contact(
            &self.cx,
            partitions
                .into_iter()
                .map(|partition| TopicPartition { topic, partition }),
        )
    }

    fn tell_at(&self) -> Instant {
        let regular = self.told_at + CONTROL_EVERY;
        if self.stream.is_waiting_to_finish() {
            regular.min(self.written_at + CONTROL_SOON)
        } else {
            regular
        }
    }

    fn note(&mut self, kept: Vec<(u32, i64)>) {
        kept.into_iter()
            .for_each(|(partition, offset)| self.stream.committed(partition, offset));
    }

    /// Joins the stream's consumer group, or renews its membership in that group. Reloads the
    /// topic's metadata first.
    async fn join(&mut self) -> ServiceResult<Rebalanced> {
        let asked = Instant::now();
        let image = self.service.image().await?;
        self.topic = Topic::of(&image, self.topic.id)
            .ok_or_else(|| topic_not_found(self.topic.name.as_str()))?;
        let held = self.stream.held();
        // Send the request even if the session seems to have expired. Only the coordinator knows
        // whether the membership ended.
        let until = self.session_ends.max(asked + COORDINATOR_WAIT);
        let (member_epoch, mut standings) = self.ask(held, until).await?;
        standings.retain(|standing| {
            self.wanted
                .only
                .is_none_or(|only| only == standing.partition)
        });
        self.renew_at = asked
            + if standings.is_empty() {
                STANDBY_PAUSE
            } else {
                RENEW_EVERY
            };
        self.session_ends = asked + SESSION;
        Ok(self.stream.joined(member_epoch, &standings))
    }

    /// Resolves the start offsets of partitions that have no committed offset. Lookups that fail
    /// are retried later.
    async fn begin(&mut self) {
        let service = &self.service;
        let topic = &self.topic;
        let stream = &self.stream;
        let found = join_all(stream.unplaced().into_iter().map(async |partition| {
            let start = if stream.is_newer(partition) {
                Start::Earliest
            } else {
                self.wanted.start
            };
            let found = match start {
                Start::Earliest => Ok(0),
                // Clamp to the log end. An offset committed past the end would make the reader miss
                // future records.
                Start::Offset(offset) if self.wanted.commits != Commits::Never => service
                    .end_of(
                        topic,
                        TopicPartition {
                            topic: topic.id,
                            partition,
                        },
                    )
                    .await
                    .map(|end| end.min(offset)),
                Start::Latest | Start::Offset(_) | Start::Timestamp(_) => {
                    service.find_offset(topic, partition, start).await
                }
            };
            (partition, found, start != Start::Earliest)
        }));
        for (partition, found, keep) in found.await {
            match found {
                Ok(from) => self.stream.begin(partition, from, keep),
                Err(error) => {
                    tracing::debug!(%error, "could not look up the offset at which a client's \
                    record stream starts")
                }
            }
        }
    }

    /// Reads the available records, or waits for some until the next renewal, control event or
    /// retry is due.
    async fn read(&self) -> ServiceResult<Filled> {
        let mut until = self.renew_at.min(self.tell_at());
        if !self.stream.unplaced().is_empty() {
            until = until.min(Instant::now() + RETRY_PAUSE);
        }
        let cursor = |(partition, from, committed)| Cursor {
            committed,
            ..Cursor::new(
                TopicPartition {
                    topic: self.topic.id,
                    partition,
                },
                from,
            )
        };
        let cursors: Vec<Cursor> = self.stream.cursors().into_iter().map(cursor).collect();
        if cursors.is_empty() {
            self.pause(until).await;
            return Ok(Filled::default());
        }
        let reading = Reading {
            group: self.wanted.who.reader.group(),
            sticky: sticky(&self.wanted.who.reader, self.wanted.who.consumer.as_ref()),
            records_max: self.wanted.limits.0,
            bytes_max: self.wanted.limits.1,
            ..Reading::of(&self.service, &self.topic, &self.cx)
        };
        match reading.pages(cursors, until).await {
            Err(error) if error.code() == ProblemCode::RateLimited => {
                self.pause(until).await;
                Ok(Filled::default())
            }
            Err(error) if passes(&error) => {
                self.pause(until.min(Instant::now() + RETRY_PAUSE)).await;
                Ok(Filled::default())
            }
            read => read,
        }
    }

    async fn pause(&self, until: Instant) {
        tokio::select! {
            () = tokio::time::sleep_until(until) => {}
            () = self.service.stopping() => {}
        }
    }
}

/// Returns whether an error is transient, so that the stream can continue. A transient error stops
/// occurring once a partition gets a new leader, a broker becomes reachable again, or memory is
/// freed.
fn passes(error: &ServiceError) -> bool {
    [
        ProblemCode::Unavailable,
        ProblemCode::BrokerUnreachable,
        ProblemCode::NotLeader,
        ProblemCode::Overloaded,
    ]
    .contains(&error.code())
}
