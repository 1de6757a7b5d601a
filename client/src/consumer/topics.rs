//! The consumer of all topics that a selector matches.

use super::batch::log_gaps;
use super::heartbeat::Heartbeat;
use super::reader::{Reader, read_ms_of, with_read_ms};
use super::{ConsumeError, ConsumerConfig};
use crate::filtering::with_filter;
use crate::transport::{CallError, Request, Transport};
use futures::future::join_all;
use pubsub_api::filter::Filter;
use pubsub_api::ids::{Offset, TopicId};
use pubsub_api::wire::error::ProblemCode;
use pubsub_api::wire::selected::{PolledTopics, SelectedTopic, SubscribedTopics};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time that a poll may take beyond its wait for records. The broker may first have to join
/// topics, and to look up and commit their start offsets.
const RESPONSE_SLACK: Duration = Duration::from_secs(10);
/// How many commits are in flight at once.
const COMMITS_MAX: usize = 32;

/// Reads the topics that a selector such as `orders.*` matches, including those that are created
/// later. Created by [`crate::Client::topics_consumer`].
pub struct TopicsConsumer {
    transport: Transport,
    config: ConsumerConfig,
    filter: Filter,
    reader: Reader,
    heartbeat: Heartbeat,
    /// Where the next poll continues. Any broker understands it.
    position: Option<String>,
    /// The response of the poll that fixed the start, until the caller gets it.
    first: Option<PolledTopics>,
    /// The topics of the last poll, by name.
    topics: BTreeMap<String, SelectedTopic>,
    /// The topic, partition and offset of each record of the last poll.
    returned: Vec<(String, u32, Offset)>,
    /// The time of the last response, and of the one that `returned` is from.
    read_ms: Option<i64>,
    returned_ms: Option<i64>,
    /// How many of `returned` count as processed.
    processed: usize,
    /// For each partition, the commit of its last processed record, until that is stored.
    due: BTreeMap<(TopicId, u32), Request>,
}

impl std::fmt::Debug for TopicsConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TopicsConsumer")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl TopicsConsumer {
    pub(crate) async fn subscribe(
        transport: Transport,
        config: ConsumerConfig,
        filter: Filter,
    ) -> Result<Self, ConsumeError> {
        let mut consumer = Self {
            transport,
            reader: Reader::of(&config)?,
            heartbeat: Heartbeat::new(config.work_max),
            config,
            filter,
            position: None,
            first: None,
            topics: BTreeMap::new(),
            returned: Vec::new(),
            read_ms: None,
            returned_ms: None,
            processed: 0,
            due: BTreeMap::new(),
        };

        if let Some(takeover) = consumer.reader.topics_subscription() {
            consumer.transport.send(takeover).await?;
        }

        // Poll at once, so that `Start::Latest` means now and not the time of the caller's first
        // poll, and so that a poll whose response is lost is repeated from the same position.
        consumer.first = Some(consumer.request(Duration::ZERO).await?);
        Ok(consumer)
    }

    /// Waits up to [`ConsumerConfig::wait`] for records from any matching topic. They count as
    /// processed for the next [`TopicsConsumer::commit`]. The first call returns without waiting.
    ///
    /// In a group, commit before you poll again: a poll releases the partitions that are meant for
    /// other members. Between polls, the session is renewed in the background for up to
    /// [`ConsumerConfig::work_max`].
    ///
    /// If a broker fails, the consumer continues with another one, without gaps or duplicates. A
    /// topic that cannot be read has an `error` in [`PolledTopics::topics`]. If too many topics
    /// match, [`PolledTopics::warnings`] says which are left out. [`PolledTopics::gaps`] says where
    /// records may be missing; each gap is also logged as a warning.
    ///
    /// # Errors
    /// See [`ConsumeError`]. The position is kept.
    ///
    /// # Cancel safety
    /// Safe: the next call requests the same records again.
    pub async fn poll(&mut self) -> Result<PolledTopics, ConsumeError> {
        let polled = match self.first.take() {
            Some(polled) => polled,
            None => self.request(self.config.wait).await?,
        };

        log_gaps(&polled.gaps);
        self.mark_processed(usize::MAX);
        self.processed = 0;
        self.topics.clear();
        self.returned.clear();
        self.returned_ms = self.read_ms;
        if self.reader.has_offsets() {
            let topics = polled.topics.iter();
            self.topics
                .extend(topics.map(|topic| (topic.topic.clone(), topic.clone())));
            let records = polled.records.iter();
            self.returned.extend(
                records.map(|it| (it.topic.clone(), it.record.partition, it.record.offset)),
            );
        }
        self.heartbeat.work_begins();
        Ok(polled)
    }

    async fn request(&mut self, wait: Duration) -> Result<PolledTopics, ConsumeError> {
        self.heartbeat.require_id()?;

        let request = self
            .reader
            .topics_poll()
            .query(
                "from",
                self.config.start.to_parameter_by(self.transport.by_created),
            )
            .query_opt("position", self.position.as_ref())
            .query_opt("partition", self.config.partitions.first())
            .query_opt("prefer_replica", self.config.prefer_replica)
            .query("max_records", self.config.max_records)
            .query("timeout_ms", wait.as_millis())
            .formats(self.transport.formats)
            .patience(wait + RESPONSE_SLACK);
        let sent_at = Instant::now();
        let sent = self
            .transport
            .send(with_filter(request, &self.filter))
            .await;
        let response = sent.map_err(|error| self.heartbeat.failure(error))?;
        let polled: PolledTopics = response.json()?;

        // A broker that is stopping responds at once, without progress.
        let is_unchanged = self.position.as_ref() == Some(&polled.position);
        if is_unchanged && polled.records.is_empty() && sent_at.elapsed() < wait / 2 {
            self.transport.pass_over(&response.broker).await;
        }

        self.position = Some(polled.position.clone());
        self.read_ms = read_ms_of(&response);
        self.reader.member_epoch = Some(polled.member_epoch);
        if let Some(renewal) = self.reader.topics_subscription() {
            let session = Duration::from_millis(polled.session_timeout_ms);
            self.heartbeat.keep(&self.transport, renewal, session);
        }
        Ok(polled)
    }

    /// Commits all records that [`TopicsConsumer::poll`] has returned. Does nothing for a consumer
    /// with neither a group nor a consumer id, or in a topic that has been deleted.
    ///
    /// # Errors
    /// [`ConsumeError::Fenced`] if a partition now belongs to another consumer, which reads its
    /// uncommitted records again. After a rejection, the other partitions are still committed. The
    /// first failure is returned.
    ///
    /// # Cancel safety
    /// Dropping the future may leave only some partitions committed. The next call commits the
    /// others.
    pub async fn commit(&mut self) -> Result<(), ConsumeError> {
        self.commit_first(usize::MAX).await
    }

    /// Like [`TopicsConsumer::commit`], but of the last poll commits only the first `count`
    /// records.
    ///
    /// # Errors
    /// See [`TopicsConsumer::commit`].
    ///
    /// # Cancel safety
    /// See [`TopicsConsumer::commit`].
    pub async fn commit_first(&mut self, count: usize) -> Result<(), ConsumeError> {
        self.heartbeat.require_id()?;
        self.mark_processed(count);

        let mut outcome = Ok(());
        let partitions: Vec<(TopicId, u32)> = self.due.keys().copied().collect();
        for chunk in partitions.chunks(COMMITS_MAX) {
            let mut commits = Vec::new();
            for at in chunk {
                commits.push(self.transport.send(self.due[at].clone()));
            }
            let responses = join_all(commits).await;

            let mut is_unreachable = false;
            for (at, response) in chunk.iter().zip(responses) {
                let committed = self.settle(*at, response.err());
                is_unreachable |= committed.as_ref().is_err_and(|error| !error.is_refusal());
                outcome = outcome.and(committed);
            }
            if is_unreachable {
                break;
            }
        }
        outcome
    }

    /// Handles the outcome of one commit. It stays due only if repeating it may succeed.
    fn settle(&mut self, at: (TopicId, u32), error: Option<CallError>) -> Result<(), ConsumeError> {
        let code = error.as_ref().and_then(CallError::problem_code);
        let outcome = match error.map(|error| self.heartbeat.failure(error).of_commit(at.1)) {
            None => Ok(()),
            // The topic's offsets were deleted with it.
            Some(_) if code == Some(ProblemCode::TopicNotFound) => Ok(()),
            Some(error) if error.is_refusal() => Err(error),
            Some(error) => return Err(error),
        };
        self.due.remove(&at);
        outcome
    }

    /// Makes the first `count` records of the last poll due for a commit.
    fn mark_processed(&mut self, count: usize) {
        let end = count.clamp(self.processed, self.returned.len());
        let records = self.returned[self.processed..end].iter();
        let last: BTreeMap<(&str, u32), Offset> = records
            .map(|(topic, partition, offset)| ((topic.as_str(), *partition), *offset))
            .collect();

        for ((name, partition), offset) in last {
            if let Some(topic) = self.topics.get(name) {
                let commit = self.reader.topic_commit(topic, partition, offset);
                let commit = with_read_ms(commit, self.returned_ms);
                self.due.insert((topic.topic_id, partition), commit);
            }
        }
        self.processed = end;
    }

    /// Reports progress on the current records, which restarts the [`ConsumerConfig::work_max`]
    /// timer.
    pub fn keep_alive(&self) {
        self.heartbeat.work_begins();
    }

    /// Leaves the group, so that other members take over this consumer's partitions immediately.
    /// They read the uncommitted records again.
    ///
    /// # Errors
    /// Fails if the request fails. The memberships then end when their sessions expire.
    ///
    /// # Cancel safety
    /// If the future is dropped, it is unknown whether the consumer has left the group.
    pub async fn leave(mut self) -> Result<(), ConsumeError> {
        self.heartbeat.stop();
        if self.heartbeat.has_ended() {
            return Ok(());
        }

        // A cancelled poll may have joined topics in a later epoch than the last one received.
        // Those memberships end only if the request names the current epoch.
        if let Some(renewal) = self.reader.topics_subscription() {
            let renewed: SubscribedTopics = self.transport.json(renewal).await?;
            self.reader.member_epoch = self.reader.member_epoch.max(Some(renewed.member_epoch));
        }
        if let Some(request) = self.reader.topics_unsubscription() {
            self.transport.send(request).await?;
        }
        Ok(())
    }
}
