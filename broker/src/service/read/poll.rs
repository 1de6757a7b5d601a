//! The poll operation: joins a group or renews the membership, and waits for unread records.

mod gaps;
pub(crate) mod members;
mod starts;
pub(crate) mod topic;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, Reading, beyond, is_beyond, nobody};
use crate::service::read::overwritten::{Doubt, KnownLosses};
use crate::service::read::reader::{
    Identity, RENEW_EVERY, ReaderSession, STANDBY_PAUSE, Selecting, is_gone,
};
use crate::service::read::selection::await_image_after;
use crate::service::topics::Topic;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{BrokerId, TopicId, TopicPartition};
use pubsub_core::peer::Start;
use pubsub_core::position::Position;
use pubsub_core::selector::Selector;
use pubsub_core::wire::gap::Gap;
use starts::SelectedReader;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use topic::OneTopic;

/// What a poll reads.
pub(crate) enum Source {
    Topic(OneTopic),
    /// The topics that match, and where to start in those that matched when the reader began.
    Selector(Selector, Start),
}

/// The parameters of a poll.
pub(crate) struct PollOptions {
    pub(crate) source: Source,
    /// Where the previous poll of a selector ended.
    pub(crate) position: Option<Position>,
    pub(crate) who: Identity,
    /// Empty unless the reader has neither a group nor a consumer id.
    pub(crate) filter: Filter,
    pub(crate) records_max: u32,
    pub(crate) bytes_max: usize,
    pub(crate) timeout: Duration,
    pub(crate) prefer: Option<BrokerId>,
}

/// What a poll reads, until it selects its topics again.
#[derive(Default)]
pub(crate) struct Assignment {
    pub(crate) cursors: Vec<Cursor>,
    /// The partitions in which even offset 0 is a position that the reader had, and not a new start.
    resumed: BTreeSet<TopicPartition>,
    /// When a reader with committed offsets began to read each compacted partition.
    begun_ms: BTreeMap<TopicPartition, i64>,
    pub(crate) member_epochs: BTreeMap<TopicId, u64>,
    /// Why a topic, or one of its partitions, has no cursor.
    pub(crate) errors: BTreeMap<TopicId, ServiceError>,
}

impl Assignment {
    fn note_beginnings(&mut self, topic: TopicId, begun_ms: &[(u32, i64)]) {
        for &(partition, ms) in begun_ms {
            self.begun_ms
                .insert(TopicPartition { topic, partition }, ms);
        }
    }
}

/// A poll in progress, and then its result.
pub(crate) struct Poll<'a> {
    session: ReaderSession<'a>,
    wanted: &'a PollOptions,
    deadline: Instant,
    /// The version of the metadata in which a selector matched `topics`.
    version: u64,
    pub(crate) topics: Vec<Topic>,
    /// Says which matching topics are not among `topics`, if any.
    pub(crate) warning: Option<String>,
    pub(crate) assignment: Assignment,
    /// With a selector, the reader's position before the returned records.
    pub(crate) position: Option<Position>,
    pub(crate) gaps: BTreeSet<Gap>,
    losses: KnownLosses,
    /// Whether the position that the reader has sent is yet to be compared with `losses`.
    is_position_unchecked: bool,
    doubt: Option<Box<Doubt>>,
}

impl<'a> Poll<'a> {
    pub(crate) fn new(service: &'a Service, cx: &'a Context, wanted: &'a PollOptions) -> Self {
        Self {
            session: ReaderSession::new(service, cx, &wanted.who),
            wanted,
            deadline: Instant::now() + wanted.timeout,
            version: 0,
            topics: Vec::new(),
            warning: None,
            assignment: Assignment::default(),
            position: wanted.position.clone(),
            gaps: BTreeSet::new(),
            losses: KnownLosses::new(service),
            is_position_unchecked: wanted.position.is_some()
                || matches!(wanted.source, Source::Topic(_)),
            doubt: None,
        }
    }

    /// Waits until there are records that the reader has not read yet, and returns them.
    pub(crate) async fn run(&mut self) -> ServiceResult<Filled> {
        let service = self.session.service;
        if let Source::Topic(one) = &self.wanted.source {
            self.topics.push(one.find(self.session).await?);
        }

        loop {
            if let Err(error) = self.assign().await {
                return self.without_assignment(error);
            }
            if self.verify_offsets().await {
                return Ok(Filled::default());
            }

            let until = self.wait_end();
            let filled = tokio::select! {
                biased;
                read = self.read(until) => read?,
                () = self.await_other_topics(until) => continue,
            };
            if self.note_new_losses() {
                continue;
            }
            check_offsets(&self.topics, &filled)?;
            self.note_deleted(&filled);
            self.note_expired_tombstones(&filled).await;
            if let Some(position) = &mut self.position {
                for (cursor, page) in &filled.pages {
                    position.set(cursor.at.topic, page.partition, Some(page.from));
                }
                note_failures(&mut self.assignment, &filled);
            }

            let now = Instant::now();
            let has_records = filled.pages.iter().any(|(_, page)| !page.is_empty());
            // A scan returns even without a match, because its reader needs to know where it stopped.
            let is_scan_spent =
                !self.wanted.filter.is_empty() && !filled.pages.is_empty() && now < until;
            if has_records || is_scan_spent || now >= self.deadline || service.is_stopping() {
                self.stamp_position();
                return Ok(filled);
            }
        }
    }

    /// Joins or renews, and determines where to read.
    async fn assign(&mut self) -> ServiceResult<()> {
        let Self {
            session, deadline, ..
        } = *self;
        match &self.wanted.source {
            Source::Topic(one) => {
                self.assignment = one.assign(session, &self.topics[0], deadline).await?;
            }
            Source::Selector(selector, from) => {
                let is_first = self.position.is_none();
                let how = Selecting {
                    lacks_position: is_first,
                    ..Selecting::default()
                };
                let selection = session.select(selector, how).await?;
                let mut position = self.position.clone().unwrap_or_default();
                self.topics.clone_from(&selection.topics);
                Box::pin(self.verify(&mut position)).await;
                selection.inherit(&mut position);
                self.version = selection.version;
                self.warning = selection.warning;

                let reader = SelectedReader {
                    session,
                    selector,
                    from: *from,
                    deadline,
                };
                let assigned = reader.assign(&self.topics, self.version, &mut position, is_first);
                self.assignment = Box::pin(assigned).await?;
                self.position = Some(position);
                self.hold_back_unverified();
            }
        }
        Ok(())
    }

    /// A stopping broker responds without records, and the reader continues at another. A reader of
    /// a selector needs a position for that, or it would lose its start. A poll of one partition
    /// fails, as it does whenever that partition cannot be read.
    fn without_assignment(&mut self, error: ServiceError) -> ServiceResult<Filled> {
        let may_be_empty = match &self.wanted.source {
            Source::Topic(one) => one.partition.is_none(),
            Source::Selector(..) => self.position.is_some(),
        };
        let is_stopping = error.0.status == 503 && self.session.service.is_stopping();
        if !is_stopping || !may_be_empty || self.topics.is_empty() {
            return Err(error);
        }

        let errors = self.topics.iter().map(|topic| (topic.id, error.clone()));
        self.assignment.errors = errors.collect();
        Ok(Filled::default())
    }

    /// Returns when to stop waiting for records, in order to renew the session or to try again for
    /// partitions that the reader does not have.
    fn wait_end(&self) -> Instant {
        let is_standby = self.assignment.cursors.is_empty() && !self.topics.is_empty();
        let pause = if is_standby || !self.assignment.errors.is_empty() {
            STANDBY_PAUSE
        } else if self.wanted.who.reader.group().is_some() {
            RENEW_EVERY
        } else {
            return self.deadline;
        };
        self.deadline.min(Instant::now() + pause)
    }

    async fn read(&self, until: Instant) -> ServiceResult<Filled> {
        let Self {
            session, wanted, ..
        } = *self;
        let cursors = self.assignment.cursors.clone();
        if cursors.is_empty() {
            session.pause(until).await;
            return Ok(Filled::default());
        }

        let reading = Reading {
            prefer: wanted.prefer,
            newest: wanted.prefer.is_none(),
            ..session.reading(&self.topics, (wanted.records_max, wanted.bytes_max))
        };
        let read = match wanted.prefer {
            Some(_) => Box::pin(reading.scan(cursors, &wanted.filter, until)).await,
            None => reading.poll(cursors, &wanted.filter, until).await,
        };
        match read {
            Err(error) if is_gone(&error) && matches!(wanted.source, Source::Selector(..)) => {
                session
                    .pause(until.min(Instant::now() + STANDBY_PAUSE))
                    .await;
                Ok(Filled::default())
            }
            read => read,
        }
    }

    /// Returns when the selector matches other topics or partitions. Never returns after `until`,
    /// so that it cannot cancel a read that is about to end.
    async fn await_other_topics(&self, until: Instant) {
        let Source::Selector(selector, _) = &self.wanted.source else {
            return std::future::pending().await;
        };
        let service = self.session.service;
        let known = shape(&self.topics);
        let mut version = self.version;
        loop {
            await_image_after(service, version, until).await;
            if Instant::now() >= until || service.is_stopping() {
                return std::future::pending().await;
            }

            match self.session.select(selector, Selecting::default()).await {
                Ok(selection) if shape(&selection.topics) == known => version = selection.version,
                Ok(_) | Err(_) => return,
            }
        }
    }
}

/// Returns each topic's id and number of partitions.
fn shape(topics: &[Topic]) -> Vec<(TopicId, u32)> {
    let shape_of = |topic: &Topic| (topic.id, topic.partitions());
    topics.iter().map(shape_of).collect()
}

/// Rejects a position that is far past the end of a partition.
fn check_offsets(topics: &[Topic], filled: &Filled) -> ServiceResult<()> {
    for (cursor, page) in &filled.pages {
        if is_beyond(page.from, page.log_end)
            && let Some(topic) = topics.iter().find(|topic| topic.id == cursor.at.topic)
        {
            return Err(beyond(&topic.name, page.partition, page.from, page.log_end));
        }
    }
    Ok(())
}

/// Records an error for each topic with an assigned partition that was not read.
fn note_failures(assignment: &mut Assignment, filled: &Filled) {
    for (cursor, error) in &filled.failed {
        assignment.errors.insert(cursor.at.topic, error.clone());
    }

    let pages = filled.pages.iter();
    let read: BTreeSet<TopicPartition> = pages.map(|(cursor, _)| cursor.at).collect();
    for cursor in &assignment.cursors {
        if !read.contains(&cursor.at) {
            let error = assignment.errors.entry(cursor.at.topic);
            error.or_insert_with(|| nobody(cursor.at.partition));
        }
    }
}
