//! Consuming: subscribe, long-poll, commit, and go on with another broker when one fails.
//!
//! A [`Consumer`] keeps its own place in every partition and always asks for records from there, so that whichever
//! broker answers, records come in order of offset and none comes twice in one session. What is kept beyond a session is
//! only what was committed.

mod batch;
mod config;
mod error;
mod heartbeat;
mod in_flight;
mod places;
mod reader;
mod start;

pub use batch::Batch;
pub use config::{ConsumerConfig, Start};
pub use error::ConsumeError;

use crate::transport::{Answer, CallError, Transport};
use futures::future::join_all;
use heartbeat::Heartbeat;
use in_flight::{Done, InFlight};
use places::{Beginning, Places};
use pubsub_core::ids::Offset;
use pubsub_core::wire::client::{Committed, Polled, Subscribed, SubscribedPartition, Unsubscribed};
use pubsub_core::wire::error::ErrorCode;
use reader::Reader;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How much longer than the long-poll itself an answer is waited for.
const ANSWER_SLACK: Duration = Duration::from_secs(3);
/// A group's member asks this often which partitions it may read by now: one that left or came is followed within a second.
const SHARE_EVERY: Duration = Duration::from_millis(500);
/// A reader without a group asks this often whether partitions were added, or the topic was made again.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// What answers may hold that wait for the caller, together. One record always fits into each.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Brokers that lag behind may not know a topic or an offset yet: so many refusals are taken for that.
const REFUSALS_MIN: usize = 3;

/// Reads one topic. Made by [`crate::Client::consumer`].
pub struct Consumer {
    transport: Transport,
    config: ConsumerConfig,
    reader: Reader,
    places: Places,
    /// Where the group went on although a start was configured.
    resumed: BTreeMap<u32, Offset>,
    assigned: Vec<u32>,
    in_flight: InFlight,
    /// When the caller was last given something.
    returned_at: Instant,
    /// Partitions whose poll failed while the caller was busy, and which have not answered since.
    missed: BTreeSet<u32>,
    /// Renews the session while the caller works.
    heartbeat: Heartbeat,
    /// Milliseconds since 1970 on this machine's clock.
    began_ms: i64,
    /// Partitions that could not be taken up, as nobody knew where they begin. The configured start still counts there.
    put_off: Vec<u32>,
    subscribed_at: Instant,
    session: Duration,
    /// Partitions are to be given up: the coordinator does not know yet that this has stopped reading them.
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
    ) -> Result<Self, ConsumeError> {
        let mut consumer = Self {
            transport,
            reader: Reader::of(&config)?,
            places: Places::new(&config),
            resumed: BTreeMap::new(),
            heartbeat: Heartbeat::new(config.work_max),
            config,
            assigned: Vec::new(),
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

    /// Returns the partitions that this consumer may read now.
    pub fn partitions(&self) -> &[u32] {
        &self.assigned
    }

    /// Returns the offset that is read next in a partition.
    pub fn position(&self, partition: u32) -> Offset {
        self.places.next(partition)
    }

    /// Returns where the group went on, by partition, although [`ConsumerConfig::start`] names another place: that counts only
    /// where a group has no position.
    pub fn resumed(&self) -> &BTreeMap<u32, Offset> {
        &self.resumed
    }

    /// Asks where the partitions end that this consumer may read now: the offset behind the last record of each.
    ///
    /// # Errors
    /// As [`Consumer::poll`]; nothing is changed.
    ///
    /// # Cancel safety
    /// Safe: nothing is changed.
    pub async fn ends(&self) -> Result<BTreeMap<u32, Offset>, ConsumeError> {
        let deadline = self.transport.config().retry.deadline;
        let ends = self.assigned.iter().map(async |partition| {
            let of = (self.config.topic.as_str(), *partition);
            let end = start::find(&self.transport, of, Beginning::Latest, deadline).await?;
            Ok((*partition, end.unwrap_or_default()))
        });
        join_all(ends).await.into_iter().collect()
    }

    /// Returns the brokers known now, those that answers named included.
    pub fn brokers(&self) -> Vec<String> {
        self.transport.brokers()
    }

    /// Waits for records of any partition, at most [`ConsumerConfig::wait`], and takes them as finished for
    /// [`Consumer::commit`].
    ///
    /// A broker that fails is replaced by another one without a gap and without a repeated record. A membership that
    /// ended is renewed; places of partitions that stay are kept. When partitions are to go to other members, an empty batch
    /// is returned first: what was finished in them can be committed until the next call, which gives them up. Until then the
    /// partitions stay this consumer's, for at most [`ConsumerConfig::work_max`].
    ///
    /// # Errors
    /// See [`ConsumeError`]. The place is kept: calling again goes on behind the last record that was returned.
    ///
    /// # Cancel safety
    /// Safe: answers that were on their way are returned by the next call.
    pub async fn poll(&mut self) -> Result<Batch, ConsumeError> {
        let batch = self.next_batch().await;
        self.returned_at = Instant::now();
        self.heartbeat.work_begins();
        batch
    }

    async fn next_batch(&mut self) -> Result<Batch, ConsumeError> {
        let called_at = Instant::now();
        loop {
            if self.heartbeat.has_ended() {
                return Err(ConsumeError::TakenOver);
            }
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
                // Without a coordinator the partitions that are known can be read all the same.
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
                // The partition went elsewhere, or was sought, while the answer was on its way.
                continue;
            }
            match result {
                Ok(answer) => {
                    let polled: Polled = answer.json()?;
                    self.refusals = 0;
                    self.missed.remove(&partition);
                    if polled.records.is_empty() && asked_at.elapsed() < self.wait() / 2 {
                        // A broker that is stopping lets go of its readers.
                        self.transport.pass_over(&answer.broker).await;
                    }
                    return Ok(self.take(partition, polled, &answer));
                }
                // Its time may have run out while the caller was busy, which says nothing of now. The next time it does.
                Err(CallError::Unavailable { .. })
                    if asked_at < self.returned_at && self.missed.insert(partition) => {}
                Err(error) => self.refused(error).await?,
            }
        }
    }

    /// Commits the last record that [`Consumer::poll`] returned, in every partition where that is not done yet.
    ///
    /// # Errors
    /// [`ConsumeError::Fenced`] when a partition has another consumer by now: nothing was committed there, and what is not
    /// committed is read again by that one, or by this one if the partition comes back. The other partitions are committed
    /// all the same, as behind any other refusal. The first failure is returned.
    ///
    /// # Cancel safety
    /// Dropping the future may leave some partitions committed; the next call does the others, and repeats at most one.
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

    /// Commits `offset` as the last finished record of a partition.
    ///
    /// # Errors
    /// As [`Consumer::commit`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves it unknown whether the commit was made; making it again is harmless.
    pub async fn commit_to(&mut self, partition: u32, offset: Offset) -> Result<(), ConsumeError> {
        self.commit_at(partition, i64::try_from(offset).unwrap_or(i64::MAX))
            .await
    }

    /// Commits where reading begins, where that must be the same for whoever takes over.
    async fn commit_starts(&mut self) -> Result<(), ConsumeError> {
        for (partition, offset) in self.places.unkept_starts() {
            match self.commit_at(partition, offset).await {
                // The partition is another's by now, as the next renewal will tell.
                Ok(()) | Err(ConsumeError::Fenced { .. }) => {}
                // It does not reach that far yet, which no position can say.
                Err(ConsumeError::Call(error))
                    if error.code() == Some(ErrorCode::OffsetOutOfRange) =>
                {
                    self.places.forget_start(partition);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn commit_at(&mut self, partition: u32, offset: i64) -> Result<(), ConsumeError> {
        if self.heartbeat.has_ended() {
            return Err(ConsumeError::TakenOver);
        }
        self.places.committing(partition, offset);
        let sent = self
            .transport
            .json::<Committed>(self.reader.commit(partition, offset))
            .await;
        match sent {
            Ok(committed) => {
                self.places
                    .committed(partition, committed.committed.max(offset));
                Ok(())
            }
            Err(error) => {
                let fenced = error.code() == Some(ErrorCode::MemberFenced);
                Err(match self.failure(error) {
                    ConsumeError::Call(_) if fenced => {
                        self.places.fenced(partition);
                        self.assigned.retain(|assigned| *assigned != partition);
                        ConsumeError::Fenced { partition }
                    }
                    error => error,
                })
            }
        }
    }

    /// Reads on from `offset` in a partition; records before it may come again.
    pub fn seek(&mut self, partition: u32, offset: Offset) {
        self.places.seek(partition, offset);
    }

    fn renewal_due(&self) -> bool {
        let shares = self.config.group.is_some() || self.assigned.is_empty();
        self.releasing || (shares && Instant::now() >= self.renewal_at())
    }

    /// Returns when to ask for the partitions again. Those that can't be taken up cost the others time each time.
    fn renewal_at(&self) -> Instant {
        let put_off = if self.put_off.is_empty() {
            Duration::ZERO
        } else {
            self.session / 3
        };
        self.subscribed_at + SHARE_EVERY.max(put_off)
    }

    /// Leaves the group, so that others take its partitions over at once. What is not committed is read again by them.
    ///
    /// # Errors
    /// As [`Consumer::commit`]; the membership then ends with its session.
    ///
    /// # Cancel safety
    /// Dropping the future leaves it unknown whether the group was left.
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

    /// Asks for a membership or for its renewal. One that ended is begun anew, holding nothing.
    async fn subscribed(&mut self) -> Result<Subscribed, ConsumeError> {
        loop {
            let owned = self.reader.member_epoch.map(|_| self.assigned.clone());
            let error = match self.transport.json(self.reader.subscription(owned)).await {
                Ok(subscribed) => return Ok(subscribed),
                Err(error) => error,
            };
            let fenced =
                self.reader.member_epoch.is_some() && error.code() == Some(ErrorCode::MemberFenced);
            match self.failure(error) {
                ConsumeError::Call(_) if fenced => self.forget_membership(),
                error => return Err(error),
            }
        }
    }

    /// Returns what a failed request means. If another consumer has the name now, nothing is asked under it any more.
    fn failure(&mut self, error: CallError) -> ConsumeError {
        let error = ConsumeError::from(error);
        if let ConsumeError::TakenOver = error {
            self.in_flight = InFlight::default();
            self.heartbeat.end();
        }
        error
    }

    fn forget_membership(&mut self) {
        // They name the membership that ended, and would be refused.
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

    /// Takes note of what may be read now, and finds out where partitions begin that are new.
    async fn take_up(&mut self, subscribed: Subscribed, first: bool) -> Result<(), ConsumeError> {
        let grouped = self.config.group.is_some();
        self.transport
            .learn(subscribed.brokers.iter().map(|broker| &broker.api_base));
        if self.places.is_other_topic(subscribed.topic_id) {
            // What is on its way may be of the topic that is gone.
            self.in_flight = InFlight::default();
            self.assigned.clear();
        }
        let mut given = self.reader.wanted(&subscribed);
        self.reader.member_epoch = grouped.then_some(subscribed.member_epoch);
        self.session = if grouped {
            Duration::from_millis(subscribed.session_timeout_ms)
        } else {
            Duration::ZERO
        };
        if grouped {
            // Also while it is found out where to begin, which may take longer than the session.
            self.heartbeat.keep(
                &self.transport,
                self.reader.subscription(None),
                self.session,
            );
        }
        let found = self.starts(&given, first).await;
        // From here on nothing is waited for: a caller that goes away leaves everything as it was, or as it is to be.
        self.put_off.clear();
        let mut failed = None;
        for (partition, at) in found {
            match at {
                Ok(at) => {
                    if let Some(offset) = self.places.resumes(&partition) {
                        let (topic, partition) = (&self.config.topic, partition.partition);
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

    /// Finds out where the partitions begin that are new.
    async fn starts(
        &self,
        given: &[SubscribedPartition],
        first: bool,
    ) -> Vec<(SubscribedPartition, Result<Option<Offset>, CallError>)> {
        // Later on there are others to be read, which one that nobody serves must not hold up.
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

    /// Starts a long-poll for every partition that has none on its way.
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
                .patience(wait + ANSWER_SLACK);
            self.in_flight
                .poll(&self.transport, request, partition, from);
        }
    }

    fn take(&mut self, partition: u32, mut polled: Polled, answer: &Answer) -> Batch {
        let records = std::mem::take(&mut polled.records);
        polled.records = self.places.hand_out(partition, records, polled.next_offset);
        polled.next_offset = self.places.next(partition);
        Batch::of(partition, polled, answer)
    }

    /// Decides what a poll's failure means: `Ok` is to go on.
    async fn refused(&mut self, error: CallError) -> Result<(), ConsumeError> {
        let CallError::Refused { broker, problem } = &error else {
            return Err(error.into());
        };
        match problem.code {
            _ if problem.taken_over == Some(true) => Err(self.failure(error)),
            ErrorCode::MemberFenced | ErrorCode::GroupBusy if self.config.group.is_some() => {
                self.forget_membership();
                // A coordinator that is just taking over may fence and admit in turns.
                tokio::time::sleep(self.transport.config().retry.first).await;
                self.join(false).await
            }
            ErrorCode::TopicNotFound
            | ErrorCode::PartitionNotFound
            | ErrorCode::OffsetOutOfRange => {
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
