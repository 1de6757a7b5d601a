//! The consumer, which subscribes, long-polls, commits, and fails over to another broker when one
//! fails.
//!
//! A [`Consumer`] tracks its own position in every partition and always requests records from
//! there. Whichever broker responds, records therefore arrive in offset order, and no record is
//! returned twice in one session. Only committed offsets outlive a session.

mod batch;
mod config;
mod error;
mod heartbeat;
mod in_flight;
mod places;
mod reader;
mod start;
mod topics;

pub use batch::Batch;
pub use config::{ConsumerConfig, Start};
pub use error::ConsumeError;
pub use topics::TopicsConsumer;

use crate::filtering::{is_match, with_filter};
use crate::transport::{Answer, CallError, Transport};
use batch::log_gaps;
use futures::future::join_all;
use heartbeat::Heartbeat;
use in_flight::{Done, InFlight};
use places::{Beginning, Places};
use pubsub_api::filter::Filter;
use pubsub_api::ids::{Offset, TopicId};
use pubsub_api::wire::client::{Committed, Polled, Subscribed, SubscribedPartition, Unsubscribed};
use pubsub_api::wire::error::ProblemCode;
use pubsub_api::wire::gap::{Gap, GapReason};
use reader::{Reader, read_ms_of, with_read_ms};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The extra time that the client's timeout for a long poll allows beyond the broker's wait for
/// records.
const ANSWER_SLACK: Duration = Duration::from_secs(3);
/// How often a group member checks its assignment, so that it reacts within a second when another
/// member joins or leaves.
const SHARE_EVERY: Duration = Duration::from_millis(500);
/// How often a consumer without a group checks whether partitions were added or the topic was
/// recreated.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum total size of the buffered poll responses, in bytes. The limit is divided among the
/// assigned partitions. A response may exceed its share if a single record is larger than that.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The minimum number of rejections before a poll fails because its topic, partition or offset does
/// not exist. Until then, the poll is retried on other brokers, because the rejecting broker may
/// only be lagging.
const REFUSALS_MIN: usize = 3;

/// Reads one topic. Created by [`crate::Client::consumer`].
pub struct Consumer {
    transport: Transport,
    config: ConsumerConfig,
    filter: Filter,
    /// Since when the filter is applied here, because brokers refuse it. They do for a consumer
    /// with an id, and if they are older than filters.
    filters_since: Option<Instant>,
    reader: Reader,
    places: Places,
    /// The offset at which reading resumed, for each partition in which the group's committed
    /// offset overrode the configured start position.
    resumed: BTreeMap<u32, Offset>,
    assigned: Vec<u32>,
    /// For each partition, the topic that the last returned records came from.
    sources: BTreeMap<u32, TopicId>,
    /// Whether the topic was recreated, until a batch has reported that.
    is_replaced: bool,
    in_flight: InFlight,
    /// When `poll` last returned to the caller.
    returned_at: Instant,
    /// The partitions for which one possibly outdated poll error has been ignored. An error may be
    /// outdated if the poll failed while the application was processing records. A successful poll
    /// removes its partition from this set.
    missed: BTreeSet<u32>,
    /// Renews the session while the caller processes records.
    heartbeat: Heartbeat,
    /// When the consumer was created, in milliseconds since 1970 on this machine's clock.
    began_ms: i64,
    /// Assigned partitions that are not being read yet, because their start offset could not be
    /// determined. The configured start still applies to them.
    put_off: Vec<u32>,
    subscribed_at: Instant,
    session: Duration,
    /// Whether this consumer has lost partitions, but has not yet confirmed to the coordinator that
    /// it stopped reading them.
    releasing: bool,
    refusals: usize,
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Consumer {
    pub(crate) async fn subscribe(
        transport: Transport,
        config: ConsumerConfig,
        filter: Filter,
    ) -> Result<Self, ConsumeError> {
        let has_id = config.group.is_some() || config.consumer.is_some();
        let mut consumer = Self {
            transport,
            filters_since: (has_id && !filter.is_empty()).then(Instant::now),
            filter,
            reader: Reader::of(&config)?,
            places: Places::new(&config),
            resumed: BTreeMap::new(),
            heartbeat: Heartbeat::new(config.work_max),
            config,
            assigned: Vec::new(),
            sources: BTreeMap::new(),
            is_replaced: false,
            in_flight: InFlight::default(),
            returned_at: Instant::now(),
            missed: BTreeSet::new(),
            began_ms: start::now_ms(),
            put_off: Vec::new(),
            subscribed_at: Instant::now(),
            session: Duration::ZERO,
            releasing: false,
            refusals: 0,
        };
        consumer.join(true).await?;
        consumer.commit_starts().await?;
        Ok(consumer)
    }

    /// Returns the partitions that are currently assigned to this consumer.
    pub fn partitions(&self) -> &[u32] {
        &self.assigned
    }

    /// Returns the offset that is read next in a partition.
    pub fn position(&self, partition: u32) -> Offset {
        self.places.next(partition)
    }

    /// Returns the offset at which reading resumed, for each partition in which the group's
    /// committed offset overrode [`ConsumerConfig::start`]. That setting applies only to partitions
    /// without a committed offset.
    pub fn resumed(&self) -> &BTreeMap<u32, Offset> {
        &self.resumed
    }

    /// Fetches the end offset of each assigned partition, which is the offset after its last
    /// record.
    ///
    /// # Errors
    /// Fails if the request for any partition fails, with the same error type as
    /// [`Consumer::poll`]. The consumer's state is not changed.
    ///
    /// # Cancel safety
    /// Safe: the consumer's state is not changed.
    pub async fn ends(&self) -> Result<BTreeMap<u32, Offset>, ConsumeError> {
        let deadline = self.transport.config().retry.deadline;
        let ends = self.assigned.iter().map(async |partition| {
            let of = (self.config.topic.as_str(), *partition);
            let end = start::find(&self.transport, of, Beginning::Latest, deadline).await?;
            Ok((*partition, end.unwrap_or_default()))
        });
        join_all(ends).await.into_iter().collect()
    }

    /// Returns the currently known brokers, including those discovered from responses.
    pub fn brokers(&self) -> Vec<String> {
        self.transport.brokers()
    }

    /// Waits up to [`ConsumerConfig::wait`] for records from any partition. The returned records
    /// count as processed for the next [`Consumer::commit`].
    ///
    /// If a broker fails, the consumer continues with another broker, without gaps or duplicates.
    /// If the consumer's membership has expired, it rejoins the group and keeps its positions in
    /// the partitions that it retains.
    ///
    /// Before partitions move to other members, this method returns an empty batch. That gives the
    /// caller a chance to commit the records that it has processed from those partitions. The next
    /// call to `poll` releases the partitions. If that call does not come within
    /// [`ConsumerConfig::work_max`], other members may take them over.
    ///
    /// # Errors
    /// See [`ConsumeError`]. The position is kept, so the next call continues after the last record
    /// that was returned.
    ///
    /// # Cancel safety
    /// Safe: responses that were in flight are returned by the next call.
    pub async fn poll(&mut self) -> Result<Batch, ConsumeError> {
        let mut batch = self.next_batch().await;
        if let Ok(Batch { gaps, .. }) = &mut batch {
            if std::mem::take(&mut self.is_replaced) {
                let topic = Some(self.config.topic.clone());
                gaps.insert(0, Gap::new(topic, GapReason::Replaced));
            }
            log_gaps(gaps);
        }
        self.returned_at = Instant::now();
        self.heartbeat.work_begins();
        batch
    }

    async fn next_batch(&mut self) -> Result<Batch, ConsumeError> {
        let called_at = Instant::now();
        loop {
            self.heartbeat.require_id()?;
            if self.renewal_due() {
                self.join(false).await?;
                if self.releasing {
                    return Ok(Batch::default());
                }
            }
            if self.assigned.is_empty() {
                if called_at.elapsed() >= self.wait() {
                    return Ok(Batch::default());
                }
                tokio::time::sleep_until(self.renewal_at()).await;
                continue;
            }
            self.commit_starts().await?;
            self.ask();
            let renewal_at = self.renewal_at();
            let outcome = tokio::select! {
                outcome = self.in_flight.next() => outcome,
                () = tokio::time::sleep_until(renewal_at), if self.config.group.is_some() => continue,
            };
            let (partition, from, asked_at, result) = match outcome {
                None => continue,
                // Ignore a failure to refresh the list of partitions. The partitions that are
                // already known can still be read while the coordinator is unavailable.
                Some(Done::SubscriptionPolled(Err(_))) => continue,
                Some(Done::SubscriptionPolled(Ok(subscribed))) => {
                    self.take_up(subscribed, false).await?;
                    continue;
                }
                Some(Done::Polled {
                    partition,
                    from,
                    asked_at,
                    result,
                }) => (partition, from, asked_at, result),
            };
            if self.places.next(partition) != from || !self.assigned.contains(&partition) {
                // The partition was reassigned, or its position was changed by a seek, while the
                // request was in flight.
                continue;
            }
            match result {
                Ok(answer) => {
                    let polled: Polled = answer.json()?;
                    if self.is_other_topic(polled.topic_id) {
                        // The offset belongs to another topic of this name. Either that one was
                        // recreated, or this broker does not know yet that it was.
                        self.transport.pass_over(&answer.broker).await;
                        self.join(false).await?;
                        if self.releasing {
                            return Ok(Batch::default());
                        }
                        continue;
                    }
                    self.refusals = 0;
                    self.missed.remove(&partition);
                    let has_scanned = !self.filter.is_empty() && polled.next_offset > from;
                    let is_idle = polled.records.is_empty() && !has_scanned;
                    if is_idle && asked_at.elapsed() < self.wait() / 2 {
                        // The poll returned no records long before its wait was over. That suggests
                        // that the broker is shutting down, so switch to another broker.
                        self.transport.pass_over(&answer.broker).await;
                    }
                    return Ok(self.take(partition, polled, &answer));
                }
                // This request started before `poll` last returned. It may have failed while the
                // application was processing records, so the error may be out of date. Ignore the
                // first such error for each partition, and report the second.
                Err(CallError::Unavailable { .. })
                    if asked_at < self.returned_at && self.missed.insert(partition) => {}
                Err(error) if self.refuses_filter(&error, asked_at) => {
                    self.filters_since.get_or_insert_with(Instant::now);
                }
                Err(error) => self.refused(error).await?,
            }
        }
    }

    /// Returns whether `id` is known to differ from the id of the topic that is being read.
    fn is_other_topic(&self, id: Option<TopicId>) -> bool {
        id.zip(self.places.topic())
            .is_some_and(|(id, current)| id != current)
    }

    /// Returns whether a poll may have been rejected because it had a filter.
    fn refuses_filter(&self, error: &CallError, asked_at: Instant) -> bool {
        let had_filter =
            !self.filter.is_empty() && self.filters_since.is_none_or(|since| asked_at < since);
        had_filter && error.problem_code() == Some(ProblemCode::ValidationFailed)
    }

    /// Commits the last record that [`Consumer::poll`] returned, in every partition where it is not
    /// committed yet.
    ///
    /// # Errors
    /// [`ConsumeError::Fenced`] if a partition now belongs to another consumer. Nothing was
    /// committed in that partition. Its uncommitted records are read again by the new owner, or by
    /// this consumer if it gets the partition back. After this or any other rejection, the other
    /// partitions are still committed. The first failure is returned.
    ///
    /// # Cancel safety
    /// Dropping the future may leave only some partitions committed. The next call commits the
    /// others, and repeats at most one commit.
    pub async fn commit(&mut self) -> Result<(), ConsumeError> {
        let mut outcome = Ok(());
        for (partition, offset) in self.places.due() {
            let committed = self.commit_at(partition, offset).await;
            let goes_on = committed
                .as_ref()
                .err()
                .is_none_or(ConsumeError::is_refusal);
            outcome = outcome.and(committed);
            if !goes_on {
                break;
            }
        }
        outcome
    }

    /// Commits `offset` as the last processed record of a partition. Does nothing if the last
    /// records that were returned from that partition belong to a topic that has been recreated.
    ///
    /// # Errors
    /// Fails if the partition now belongs to another consumer, or if the request fails. See
    /// [`Consumer::commit`].
    ///
    /// # Cancel safety
    /// If the future is dropped, it is unknown whether the offset was committed. Repeating the
    /// commit is harmless.
    pub async fn commit_to(&mut self, partition: u32, offset: Offset) -> Result<(), ConsumeError> {
        if self.is_other_topic(self.sources.get(&partition).copied()) {
            return Ok(());
        }
        self.commit_at(partition, i64::try_from(offset).unwrap_or(i64::MAX))
            .await
    }

    /// Commits the start position in each partition that has no committed offset. A member that
    /// takes over the partition then starts at the same position.
    async fn commit_starts(&mut self) -> Result<(), ConsumeError> {
        for (partition, offset) in self.places.unkept_starts() {
            match self.commit_at(partition, offset).await {
                // `Fenced` is not an error here. The partition now belongs to another consumer, and
                // the next membership renewal will return the new assignment.
                Ok(()) | Err(ConsumeError::Fenced { .. }) => {}
                // The start offset is beyond the partition's current end, and brokers reject a
                // commit of such an offset. Give up on committing the start position.
                Err(ConsumeError::Call(error))
                    if error.problem_code() == Some(ProblemCode::OffsetOutOfRange) =>
                {
                    self.places.forget_start(partition);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn commit_at(&mut self, partition: u32, offset: i64) -> Result<(), ConsumeError> {
        self.heartbeat.require_id()?;
        self.places.committing(partition, offset);
        let commit = self.reader.commit(self.places.topic(), partition, offset);
        let commit = with_read_ms(commit, self.places.read_ms(partition));
        let sent = self.transport.json::<Committed>(commit).await;
        match sent {
            Ok(committed) => {
                self.places
                    .committed(partition, committed.committed.max(offset));
                Ok(())
            }
            Err(error) => {
                let error = self.failure(error).of_commit(partition);
                if let ConsumeError::Fenced { .. } = error {
                    self.places.fenced(partition);
                    self.assigned.retain(|assigned| *assigned != partition);
                }
                Err(error)
            }
        }
    }

    /// Continues reading a partition from `offset`. Records that were already returned may be
    /// returned again.
    pub fn seek(&mut self, partition: u32, offset: Offset) {
        self.places.seek(partition, offset);
    }

    fn renewal_due(&self) -> bool {
        let shares = self.config.group.is_some() || self.assigned.is_empty();
        self.releasing || (shares && Instant::now() >= self.renewal_at())
    }

    /// Returns when to request the partition assignment again. Each such request also repeats the
    /// failed start offset lookups of the partitions in `put_off`. Those lookups delay reading from
    /// all other partitions, so the interval is longer while `put_off` is not empty.
    fn renewal_at(&self) -> Instant {
        let put_off = if self.put_off.is_empty() {
            Duration::ZERO
        } else {
            self.session / 3
        };
        self.subscribed_at + SHARE_EVERY.max(put_off)
    }

    /// Leaves the group, so that other members take over this consumer's partitions immediately.
    /// They read the uncommitted records again.
    ///
    /// # Errors
    /// Fails if the request to leave fails, with the same error type as [`Consumer::commit`]. The
    /// membership then ends when its session expires.
    ///
    /// # Cancel safety
    /// If the future is dropped, it is unknown whether the consumer has left the group.
    pub async fn leave(mut self) -> Result<(), ConsumeError> {
        self.heartbeat.stop();
        self.in_flight = InFlight::default();
        if let Some(request) = self
            .reader
            .unsubscription()
            .filter(|_| !self.heartbeat.has_ended())
        {
            self.transport.json::<Unsubscribed>(request).await?;
        }
        Ok(())
    }

    /// Joins the group or renews the membership. If the membership has expired, rejoins without any
    /// partitions.
    async fn subscribed(&mut self) -> Result<Subscribed, ConsumeError> {
        loop {
            let owned = self.reader.member_epoch.map(|_| self.assigned.clone());
            let error = match self.transport.json(self.reader.subscription(owned)).await {
                Ok(subscribed) => return Ok(subscribed),
                Err(error) => error,
            };
            let fenced = self.reader.member_epoch.is_some()
                && error.problem_code() == Some(ProblemCode::MemberFenced);
            match self.failure(error) {
                ConsumeError::Call(_) if fenced => self.forget_membership(),
                error => return Err(error),
            }
        }
    }

    /// Converts the error of a failed request into a `ConsumeError`. If another consumer has taken
    /// over this consumer's id, also cancels the requests in flight and stops the heartbeats.
    fn failure(&mut self, error: CallError) -> ConsumeError {
        let error = self.heartbeat.failure(error);
        if let ConsumeError::TakenOver = error {
            self.in_flight = InFlight::default();
        }
        error
    }

    fn forget_membership(&mut self) {
        // Requests in flight refer to the expired membership, and would be rejected.
        self.in_flight = InFlight::default();
        self.heartbeat.stop();
        self.reader.member_epoch = None;
        self.releasing = false;
        self.assigned.clear();
        self.put_off.clear();
    }

    async fn join(&mut self, first: bool) -> Result<(), ConsumeError> {
        let subscribed = self.subscribed().await?;
        self.take_up(subscribed, first).await
    }

    /// Applies an assignment, and determines the start offsets of newly assigned partitions.
    async fn take_up(&mut self, subscribed: Subscribed, first: bool) -> Result<(), ConsumeError> {
        let grouped = self.config.group.is_some();
        self.transport
            .learn(subscribed.brokers.iter().map(|broker| &broker.api_base));
        if self.places.is_other_topic(subscribed.topic_id) {
            // The topic was deleted and recreated. Discard the requests in flight, because their
            // responses may contain records of the deleted topic.
            self.in_flight = InFlight::default();
            self.assigned.clear();
            self.is_replaced = true;
        }
        if self.places.follow(&subscribed.truncations) {
            // The requests in flight would wait at the old positions.
            self.in_flight = InFlight::default();
        }
        let mut given = self.reader.wanted(&subscribed);
        self.reader.member_epoch = grouped.then_some(subscribed.member_epoch);
        self.session = if grouped {
            Duration::from_millis(subscribed.session_timeout_ms)
        } else {
            Duration::ZERO
        };
        if grouped {
            // Send heartbeats during the lookup of start offsets too, because it may take longer
            // than the session timeout.
            self.heartbeat.keep(
                &self.transport,
                self.reader.subscription(None),
                self.session,
            );
        }
        let found = self.starts(&given, first).await;
        // There is no await from here on, so a cancelled call leaves either the old state or the
        // complete new state.
        self.put_off.clear();
        let mut failed = None;
        for (partition, at) in found {
            match at {
                Ok(at) => {
                    if let Some(offset) = self.places.resumes(&partition) {
                        let topic = &self.config.topic;
                        let partition = partition.partition;
                        tracing::info!(%topic, partition, offset, "the consumer resumed at the committed offset; the requested start position was ignored");
                        self.resumed.insert(partition, offset);
                    }
                    self.places.begin(&partition, at);
                }
                Err(error) => {
                    self.put_off.push(partition.partition);
                    failed = Some(error);
                }
            }
        }
        given.retain(|given| !self.put_off.contains(&given.partition));
        if let Some(error) = failed.filter(|_| first && given.is_empty()) {
            return Err(error.into());
        }
        let assigned = given.iter().map(|given| given.partition).collect();
        let before = std::mem::replace(&mut self.assigned, assigned);
        self.releasing = grouped
            && before
                .iter()
                .any(|partition| !self.assigned.contains(partition));
        self.subscribed_at = Instant::now();
        Ok(())
    }

    /// Determines the start offsets of newly assigned partitions.
    async fn starts(
        &self,
        given: &[SubscribedPartition],
        first: bool,
    ) -> Vec<(SubscribedPartition, Result<Option<Offset>, CallError>)> {
        // Retry failed lookups only during the first subscription. On later assignments, retrying
        // an unavailable partition would block reading from all other partitions.
        let deadline = if first {
            self.transport.config().retry.deadline
        } else {
            Duration::ZERO
        };
        let new = given
            .iter()
            .filter(|given| !self.assigned.contains(&given.partition));
        let starts = new.map(async |given| {
            let late = self.put_off.contains(&given.partition);
            let since = (!first && (late || self.config.commit_start)).then_some(self.began_ms);
            let beginning = self.places.beginning(given, first || late).late(since);
            let of = (self.config.topic.as_str(), given.partition);
            (
                *given,
                start::find(&self.transport, of, beginning, deadline).await,
            )
        });
        join_all(starts).await
    }

    /// Returns how long one poll waits for records.
    fn wait(&self) -> Duration {
        if self.session.is_zero() {
            self.config.wait
        } else {
            self.config.wait.min(self.session / 3)
        }
    }

    /// Starts a long-poll for every partition that has none in flight.
    fn ask(&mut self) {
        if self.config.group.is_none() {
            self.in_flight.poll_subscription(
                &self.transport,
                self.reader.subscription(None),
                POLL_INTERVAL,
            );
        }
        let wait = self.wait();
        let bytes_max = WAITING_BYTES_MAX / self.assigned.len().max(1);
        for partition in self.assigned.iter().copied() {
            if self.in_flight.polls(partition) {
                continue;
            }
            let from = self.places.next(partition);
            let request = self
                .reader
                .poll(partition)
                .query("from_offset", from)
                .query("max_records", self.config.max_records)
                .query("max_bytes", bytes_max)
                .query("timeout_ms", wait.as_millis())
                .query_opt("prefer_replica", self.config.prefer_replica)
                .formats(self.transport.formats)
                .patience(wait + ANSWER_SLACK);
            let request = with_read_ms(request, self.places.read_ms(partition));
            let request = match self.filters_since {
                None => with_filter(request, &self.filter),
                Some(_) => request,
            };
            self.in_flight
                .poll(&self.transport, request, partition, from);
        }
    }

    fn take(&mut self, partition: u32, mut polled: Polled, answer: &Answer) -> Batch {
        if polled
            .gaps
            .iter()
            .any(|it| it.reason == GapReason::Truncated)
        {
            self.places.rewind(partition, polled.next_offset);
        }
        if polled.high_watermark.is_some() {
            self.places.note_read(partition, read_ms_of(answer));
        }
        let records = std::mem::take(&mut polled.records);
        polled.records = self.places.hand_out(partition, records, polled.next_offset);
        if let Some(topic) = self.places.topic().filter(|_| !polled.records.is_empty()) {
            self.sources.insert(partition, topic);
        }
        if self.filters_since.is_some() {
            polled
                .records
                .retain(|record| is_match(&self.filter, record));
        }
        polled.next_offset = self.places.next(partition);
        Batch::of(partition, polled, answer)
    }

    /// Handles a failed poll. Returns `Ok` if polling should continue.
    async fn refused(&mut self, error: CallError) -> Result<(), ConsumeError> {
        let CallError::Refused { broker, problem } = &error else {
            return Err(error.into());
        };
        match problem.code() {
            _ if problem.taken_over == Some(true) => Err(self.failure(error)),
            ProblemCode::MemberFenced | ProblemCode::GroupBusy if self.config.group.is_some() => {
                self.forget_membership();
                // Pause before rejoining, to avoid a busy loop. A new coordinator that is still
                // starting up may repeatedly accept the member's join and then reject its polls.
                tokio::time::sleep(self.transport.config().retry.first).await;
                self.join(false).await
            }
            ProblemCode::TopicNotFound
            | ProblemCode::PartitionNotFound
            | ProblemCode::OffsetOutOfRange => {
                self.refusals += 1;
                if self.refusals >= REFUSALS_MIN.max(self.transport.brokers().len()) {
                    self.refusals = 0;
                    return Err(error.into());
                }
                self.transport.pass_over(broker).await;
                Ok(())
            }
            _ => Err(error.into()),
        }
    }
}
