//! The main loop of a record stream to one client. It produces one chunk of events at a time, at
//! the rate at which the client consumes them.
//!
//! A stream without a group takes its records from the shared tails while it is near the end of its
//! topics. Any other stream reads from the log.

mod at_tail;
mod by_time;
pub(crate) mod format;
mod from_log;
pub(super) mod gaps;
pub(crate) mod lanes;
mod member;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::groups::patterns::first_matches;
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{beyond, is_beyond, is_offline};
use crate::service::read::formats::{allow_formats, current_formats};
use crate::service::read::history::LastRecords;
use crate::service::read::offsets::end_of;
use crate::service::read::overwritten::{Doubt, KnownLosses};
use crate::service::read::reader::{Identity, ReaderSession, Selecting};
use crate::service::read::tails::Encode;
use crate::service::topics::Topic;
use at_tail::AtTail;
use format::{Format, Ids};
use from_log::LastRead;
use lanes::{Lane, Lanes};
use pubsub_core::feature::Feature;
use pubsub_core::filter::Filter;
use pubsub_core::group::Reader;
use pubsub_core::group::selectors::Matches;
use pubsub_core::group::stream::order::TimeOrder;
use pubsub_core::group::stream::{Commits, EventId, Rebalanced, Stream};
use pubsub_core::ids::TopicId;
use pubsub_core::ids::TopicPartition;
use pubsub_core::limits::POLL_BYTES_MAX;
use pubsub_core::limits::PUBLISH_TIMEOUT_MS_DEFAULT;
use pubsub_core::peer::Start;
use pubsub_core::position::Position;
use pubsub_core::quota::Rate;
use pubsub_core::selector::Selector;
use pubsub_core::tail::Entry;
use pubsub_core::wire::formats::Formats;
use pubsub_core::wire::gap::GapReason;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between control events, in milliseconds. A control event informs the client of its
/// current offsets. The interval is random, so that streams that were opened together drift apart.
const CONTROL_EVERY_MS: RangeInclusive<u64> = 4_500..=5_000;
/// The delay before the first control event, in milliseconds.
const FIRST_CONTROL_MS: RangeInclusive<u64> = 2_500..=5_000;
/// The timeout for joining the consumer group when a stream is opened. It is long enough for a
/// failed coordinator to be replaced.
const OPEN_WAIT: Duration = Duration::from_millis(PUBLISH_TIMEOUT_MS_DEFAULT);
/// This many keys of a token need about as much memory as an idle stream.
const KEYS_PER_SLOT: usize = 128;

/// What a stream reads, and the id of the last event that its client received.
pub(crate) enum Source {
    Topic(Topic, Option<EventId>),
    Selector(Selector, Option<Position>),
}

/// The parameters of a stream.
pub(crate) struct StreamOptions {
    pub(crate) who: Identity,
    /// Restricts the stream to this partition. If `None`, it covers all partitions that the reader
    /// may read.
    pub(crate) only: Option<u32>,
    pub(crate) start: Start,
    /// Instead of `start`: how many of the newest matching records a new stream begins with.
    pub(crate) last: Option<usize>,
    pub(crate) commits: Commits,
    pub(crate) filter: Arc<Filter>,
    /// The limits for one chunk, which is a group of events that are written to the client
    /// together. The first value is the maximum number of records. The second is the approximate
    /// maximum number of bytes.
    pub(crate) limits: (u32, usize),
    /// Encodes the records of [`Event::Shared`].
    pub(crate) encode: Encode,
    pub(crate) format: Format,
    /// The formats of keys and values that the client has requested.
    pub(crate) formats: Formats,
}

/// The next event to send to a stream's client. For records, the caller must update
/// [`Follower::lanes`] with those that it sends.
pub(crate) enum Event {
    /// There is nothing to send yet.
    Nothing,
    /// A member's partitions have changed in these lanes.
    Rebalance(Vec<(usize, Rebalanced)>),
    /// A `control` event is due. That event periodically reports to the client its current offsets
    /// in each partition.
    Control,
    /// The result of a read: pages of records, each from one partition. The pages may be empty. The
    /// caller must apply the filter, and may stop before the end.
    Records(Filled),
    /// Matching records of one lane from a shared tail. The caller must send all of them.
    Shared {
        lane: usize,
        entries: Vec<Arc<Entry>>,
        /// The memory for a chunk that is too large to be sent without a reservation.
        lease: Option<Lease>,
    },
}

/// The state of one stream.
pub(crate) struct Follower {
    service: Service,
    cx: Context,
    pub(crate) wanted: StreamOptions,
    pub(crate) lanes: Lanes,
    /// The stream's subscriptions while it takes its records from the shared tails.
    at_tail: Option<AtTail>,
    /// The stream does not try to subscribe to the tails before this time.
    subscribe_at: Instant,
    last_read: LastRead,
    order: TimeOrder,
    losses: KnownLosses,
    doubt: Option<Box<Doubt>>,
    /// Whether the client has had an id, on this connection or an earlier one.
    has_started: bool,
    renew_at: Instant,
    /// A stream at the tails does not commit before this time.
    commit_at: Instant,
    session_ends: Instant,
    /// When the next control event is due.
    control_at: Instant,
}

impl Follower {
    /// Returns a function that gives the formats of a topic's records.
    pub(crate) fn formats(&self) -> impl Fn(TopicId) -> Formats + use<> {
        let (service, requested) = (self.service.clone(), self.wanted.formats);
        move |topic| current_formats(&service, topic, requested)
    }

    /// Opens a stream: joins the reader's group, if any, and resolves the start offsets. Also
    /// returns the lanes in which the reader has got partitions.
    ///
    /// # Errors
    /// 401 or 403 if the caller is not authorized. 422 if the start offset is far past the end of
    /// the log. 404, 409 or 503 if joining fails; see [`Self::ask`].
    pub(crate) async fn open(
        service: Service,
        source: Source,
        wanted: StreamOptions,
        cx: Context,
    ) -> ServiceResult<(Box<Self>, Vec<(usize, Rebalanced)>)> {
        allow_formats(&service, wanted.formats).await?;
        let has_started = matches!(
            source,
            Source::Topic(_, Some(_)) | Source::Selector(_, Some(_))
        );
        let losses = KnownLosses::new(&service);
        let (mut lanes, doubt) = match source {
            Source::Topic(topic, resumed) => {
                cx.may_consume(topic.name.as_str(), wanted.who.reader.group())?;
                let doubt = resumed.as_ref().and_then(|id| losses.doubt_id(&topic, id));
                let lanes = open_topic(&service, &cx, topic, resumed, &wanted, doubt.is_some());
                (lanes.await?, doubt)
            }
            Source::Selector(selector, resumed) => {
                select_first(&service, &cx, selector, resumed, &wanted, &losses).await?
            }
        };

        lanes.ids = Ids::new(wanted.format, lanes.has_selector());
        lanes.ids.doubted_ms = doubt.as_ref().and_then(|doubt| doubt.written_ms());
        lanes.ids.has_time = !lanes.has_selector() || service.all_support(Feature::Release0_6);
        lanes.names_topics = lanes.has_selector() || wanted.commits != Commits::Never;

        let now = Instant::now();
        let mut follower = Box::new(Self {
            service,
            cx,
            wanted,
            lanes,
            at_tail: None,
            subscribe_at: now,
            last_read: LastRead::None,
            order: TimeOrder::default(),
            losses,
            doubt,
            has_started,
            renew_at: now,
            commit_at: now,
            session_ends: now + OPEN_WAIT,
            control_at: after(FIRST_CONTROL_MS),
        });
        if follower.service.is_excluded() {
            follower.require_contact()?;
        }

        let changes = follower.join().await?;
        follower.begin().await;
        follower.has_started = true;

        // From now on, joining a new topic must not take the name back from a newer instance.
        if follower.is_member() {
            follower.wanted.who.member_epoch.get_or_insert_default();
        }
        Ok((follower, changes))
    }

    fn session(&self) -> ReaderSession<'_> {
        ReaderSession::new(&self.service, &self.cx, &self.wanted.who)
    }

    /// Returns how many streams this one counts as in the broker's limit, by the memory it needs.
    pub(crate) fn weight(&self) -> usize {
        let keys = self
            .cx
            .principal
            .end_user()
            .map_or(0, |user| user.key_count());
        self.lanes.weight() + keys / KEYS_PER_SLOT
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self.wanted.who.reader, Reader::Group(_))
    }

    /// Counts the bytes of a lane's delivered or scanned records against the reader's quota.
    pub(crate) fn charge(&self, lane: usize, bytes: usize) {
        let topic = self.lanes[lane].topic.name.as_str();
        self.service
            .quotas
            .charge(&self.cx, topic, Rate::Read, bytes);
    }

    /// Returns the next event, or `None` when the broker stops. Call [`Self::idle`] before each call.
    ///
    /// The rarer steps are boxed, so that an idle stream does not hold the memory for them.
    ///
    /// # Errors
    /// Any error ends the stream.
    pub(crate) async fn next(&mut self) -> ServiceResult<Option<Event>> {
        // The tails close when the broker stops. Deliveries skip this check, which takes a lock.
        let is_delivery = self.at_tail.as_ref().is_some_and(AtTail::may_have_records);
        if !is_delivery && self.service.is_stopping() {
            return Ok(None);
        }
        if self.must_select_again() {
            Box::pin(self.select_again()).await?;
        }
        if self.at_tail.is_some() && self.wanted.commits != Commits::Never {
            self.keep_offsets_at_tails().await?;
        }
        self.authorize()?;

        let event = if self.at_tail.is_none() {
            Box::pin(self.next_from_log()).await?
        } else if self.is_control_due() {
            self.control()?
        } else {
            self.next_from_tails().await?
        };
        Ok(Some(self.announce_losses(event)))
    }

    fn authorize(&self) -> ServiceResult<()> {
        let group = self.wanted.who.reader.group();
        if self.lanes.is_empty() {
            return self.session().may_select();
        }

        let mut lanes = self.lanes.iter();
        lanes.try_for_each(|lane| self.cx.may_consume(lane.topic.name.as_str(), group))
    }

    fn must_select_again(&self) -> bool {
        self.lanes.selected().is_some_and(|selected| {
            let image = self.service.broker.image();
            image.is_some_and(|image| Some(image.at.version) != selected.version)
                || self.authorize().is_err()
        })
    }

    /// Adds the topics that have started to match the stream's selector, and drops those that no
    /// longer do.
    async fn select_again(&mut self) -> ServiceResult<()> {
        let Some(selected) = self.lanes.selected() else {
            return Ok(());
        };
        let how = Selecting {
            lacks_position: false,
            needs_event_ids: self.wanted.commits == Commits::Never,
        };
        let selection = self.session().select(&selected.selector, how).await?;

        if !self.lanes.have_layout_of(&selection.topics) {
            self.leave_tails();
            self.renew_at = Instant::now();
        }
        self.lanes.select(selection, self.wanted.commits);
        Ok(())
    }

    fn is_control_due(&self) -> bool {
        Instant::now() >= self.control_at
    }

    fn control(&mut self) -> ServiceResult<Event> {
        self.require_contact()?;
        self.note_progress_at_tails();
        self.forget_unavailable_ends();
        self.control_at = after(CONTROL_EVERY_MS);

        // A new grant can take effect later than the metadata that holds it.
        self.lanes.outdate_selection();
        Ok(Event::Control)
    }

    /// Makes the lag of unavailable partitions unknown. A tail keeps the last end that it has seen.
    fn forget_unavailable_ends(&mut self) {
        for lane in self.lanes.iter_mut() {
            let topic = lane.topic.id;
            lane.high_watermarks.retain(|&partition, _| {
                !is_offline(&self.service, TopicPartition { topic, partition })
            });
        }
    }

    /// Fails if this broker is cut off from the cluster, so that the stream ends. Otherwise the
    /// stream would stay open without delivering new records, and would wrongly report that the
    /// client has no lag.
    fn require_contact(&self) -> ServiceResult<()> {
        let only = self.wanted.only;
        let partitions = self.lanes.iter().flat_map(|lane| lane.partitions(only));
        self.service.require_contact(&self.cx, partitions)
    }
}

fn after(milliseconds: RangeInclusive<u64>) -> Instant {
    Instant::now() + Duration::from_millis(rand::random_range(milliseconds))
}

/// Returns the lane with which a stream of one topic starts.
async fn open_topic(
    service: &Service,
    cx: &Context,
    topic: Topic,
    resumed: Option<EventId>,
    wanted: &StreamOptions,
    is_doubted: bool,
) -> ServiceResult<Lanes> {
    let is_new = resumed.is_none();
    if is_new {
        check_start(service, &topic, wanted).await?;
    }
    let mut lanes = Lanes::of_topic(topic, resumed, wanted, is_doubted);

    let is_replaced = lanes
        .gaps
        .iter()
        .any(|gap| gap.reason == GapReason::Replaced);
    if let Some(count) = wanted.last.filter(|_| is_new || is_replaced) {
        let Lane { topic, stream, .. } = &mut lanes[0];
        let last = LastRecords {
            service,
            cx,
            topic,
            only: wanted.only,
            filter: &wanted.filter,
            count,
            bytes_max: POLL_BYTES_MAX,
        };
        *stream = Stream::starting_at(topic.id, topic.partitions(), &last.starts().await?);
    }
    Ok(lanes)
}

/// Rejects a start offset that is far past the end of the log.
async fn check_start(
    service: &Service,
    topic: &Topic,
    wanted: &StreamOptions,
) -> ServiceResult<()> {
    // An offset that is acceptable for an empty log is acceptable for any log.
    if let (Start::Offset(offset), Commits::Never) = (wanted.start, wanted.commits)
        && is_beyond(offset, 0)
    {
        let partition = wanted.only.unwrap_or_default();
        let at = TopicPartition {
            topic: topic.id,
            partition,
        };

        let end = end_of(service, topic, at, |end| !is_beyond(offset, end)).await?;
        if is_beyond(offset, end) {
            return Err(beyond(&topic.name, partition, offset, end));
        }
    }
    Ok(())
}

/// Returns the lanes with which a stream of a selector starts, and what it must verify.
async fn select_first(
    service: &Service,
    cx: &Context,
    selector: Selector,
    resumed: Option<Position>,
    wanted: &StreamOptions,
    losses: &KnownLosses,
) -> ServiceResult<(Lanes, Option<Box<Doubt>>)> {
    let reader = &wanted.who.reader;
    let session = ReaderSession::new(service, cx, &wanted.who);
    let how = Selecting {
        lacks_position: resumed.is_none(),
        needs_event_ids: wanted.commits == Commits::Never,
    };
    let selection = session.select(&selector, how).await?;
    let topics = &selection.topics;

    let first_topics = match reader {
        _ if wanted.start == Start::Earliest => Matches::new(),
        Reader::Anonymous if resumed.is_some() => Matches::new(),
        _ => first_matches(service, cx, reader, &selector, topics).await?,
    };

    let mut resumed = resumed.unwrap_or_default();
    let (doubt, gaps) = losses.doubt_position(topics, &mut resumed);
    // The stream's ids get their time when they are sent.
    resumed.stamp(None, &[]);

    let mut lanes = Lanes::of_selector(selector, resumed, first_topics);
    lanes.gaps.extend(gaps);
    lanes.select(selection, wanted.commits);
    Ok((lanes, doubt))
}
