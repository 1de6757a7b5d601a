//! Determines which partitions a poll of several topics reads, and where it starts in each.

use super::Assignment;
use super::members::join_each;
use crate::service::error::ServiceResult;
use crate::service::groups::{behind, check_end, patterns};
use crate::service::read::fetch::{Cursor, is_offline, nobody};
use crate::service::read::offsets::find_offset;
use crate::service::read::reader::{Committing, IN_FLIGHT_MAX, ReaderSession, without_offsets};
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use pubsub_core::group::selectors::Matches;
use pubsub_core::group::{Joined, Reader};
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::peer::Start;
use pubsub_core::position::{Position, Resume};
use pubsub_core::selector::Selector;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long looking up start offsets, or committing them, may delay the partitions that can be read.
/// It is well below the session timeout.
const STEP_TIME_MAX: Duration = Duration::from_secs(3);

/// An assigned partition whose start must be looked up or committed before it is read.
struct Unstarted<'a> {
    topic: &'a Topic,
    partition: u32,
    /// The start offset, if the reader's position has one.
    offset: Option<Offset>,
}

/// A reader of the topics that a selector matches.
pub(super) struct SelectedReader<'a> {
    pub(super) session: ReaderSession<'a>,
    pub(super) selector: &'a Selector,
    pub(super) from: Start,
    /// Until when to wait for an unavailable coordinator.
    pub(super) deadline: Instant,
}

impl SelectedReader<'_> {
    /// Joins `topics`, and returns a cursor for each assigned partition that has a start offset.
    /// Enters every partition into `position`. `is_first` means that the reader had no position.
    ///
    /// # Errors
    /// Fails if the coordinator is unavailable, or another instance has taken over.
    pub(super) async fn assign(
        &self,
        topics: &[Topic],
        version: u64,
        position: &mut Position,
        is_first: bool,
    ) -> ServiceResult<Assignment> {
        let replies = self.join_all(topics, position).await?;
        let first_matches = self.first_matches(topics).await?;

        let before = position.clone();
        let ids: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
        position.retain_selected(version, &ids);

        let mut assignment = Assignment::default();
        let mut unstarted = Vec::new();
        for (topic, reply) in replies {
            // A reader may have committed in a topic before it used this selector. The partitions
            // without a commit were added since then, and `from` would skip their first records.
            let has_begun = reply.as_ref().is_ok_and(|it| !it.positioned.is_empty());
            let first_count = first_matches.get(&topic.id).copied().unwrap_or(0);
            let from_applies = |partition: u32| partition < first_count && !(is_first && has_begun);
            let start_of = |partition: u32| match before.start(topic.id, partition) {
                Resume::At(offset) => Some(offset),
                Resume::Unresolved if from_applies(partition) => None,
                // A reader that has just begun knows no partition yet.
                Resume::New if from_applies(partition) && is_first => None,
                Resume::Unresolved | Resume::New => Some(0),
            };
            for partition in 0..topic.partitions() {
                position.set(topic.id, partition, start_of(partition));
            }

            let joined = match reply {
                Ok(joined) => joined,
                Err(error) => {
                    assignment.errors.insert(topic.id, error);
                    continue;
                }
            };
            assignment
                .member_epochs
                .insert(topic.id, joined.member_epoch);
            assignment.note_beginnings(topic.id, &joined.begun_ms);

            for &(partition, committed) in &joined.partitions {
                let offset = start_of(partition);
                let is_committed = joined.positioned.binary_search(&partition).is_ok();
                if is_committed || (offset.is_some() && !self.commits_starts()) {
                    let from = offset.unwrap_or(0).max(behind(committed));
                    assignment
                        .cursors
                        .push(Cursor::of_reader(topic.id, partition, from, committed));

                    let is_anonymous = self.session.who.reader == Reader::Anonymous;
                    if is_committed || (is_anonymous && !is_first) {
                        assignment.resumed.insert(topic.partition(partition)?);
                    }
                } else {
                    unstarted.push(Unstarted {
                        topic,
                        partition,
                        offset,
                    });
                }
            }
        }

        self.start_all(&unstarted, position, &mut assignment).await;
        Ok(assignment)
    }

    /// Returns whether start offsets are committed. They must be if a restart would determine
    /// later ones, and skip the records in between.
    fn commits_starts(&self) -> bool {
        self.session.who.reader != Reader::Anonymous && self.from != Start::Earliest
    }

    /// Returns the partitions to which `from` applies if they have no start offset yet.
    async fn first_matches(&self, topics: &[Topic]) -> ServiceResult<Matches> {
        if self.from == Start::Earliest {
            return Ok(Matches::new());
        }

        let reader = &self.session.who.reader;
        let ReaderSession { service, cx, .. } = self.session;
        patterns::first_matches(service, cx, reader, self.selector, topics).await
    }

    /// Joins the topics that the reader knows, and then the new ones. An instance that has been
    /// replaced fails at the former, and so never claims a new topic ahead of its successor.
    async fn join_all<'t>(
        &self,
        topics: &'t [Topic],
        position: &Position,
    ) -> ServiceResult<Vec<(&'t Topic, ServiceResult<Joined>)>> {
        if self.session.who.reader == Reader::Anonymous {
            let whole = |topic| (topic, Ok(without_offsets(topic)));
            return Ok(topics.iter().map(whole).collect());
        }

        let (new, known): (Vec<&Topic>, Vec<&Topic>) = topics
            .iter()
            .partition(|topic| matches!(position.start(topic.id, 0), Resume::New));
        let until = self.deadline.max(Instant::now() + STEP_TIME_MAX);
        let mut replies = join_each(self.session, known, false, until).await?;
        replies.extend(join_each(self.session, new, false, until).await?);
        Ok(replies)
    }

    /// Adds a cursor for each partition whose start can be determined and committed now. A start
    /// stays in `position` even if its commit fails, so that the next attempt uses the same one.
    async fn start_all(
        &self,
        unstarted: &[Unstarted<'_>],
        position: &mut Position,
        assignment: &mut Assignment,
    ) {
        let until = Instant::now() + STEP_TIME_MAX;
        let mut lookups = Vec::new();
        for one in unstarted {
            lookups.push(self.find_start(one, until));
        }
        let found = concurrently(IN_FLIGHT_MAX, lookups).await;

        let until = Instant::now() + STEP_TIME_MAX;
        let mut commits = Vec::new();
        for (one, offset) in unstarted.iter().zip(found) {
            let start = offset.as_ref().ok().copied();
            position.set(one.topic.id, one.partition, start);
            let member_epoch = assignment.member_epochs.get(&one.topic.id).copied();
            commits.push(self.commit_start(one, offset, member_epoch, until));
        }
        let started = concurrently(IN_FLIGHT_MAX, commits).await;

        for (one, result) in unstarted.iter().zip(started) {
            match result {
                Ok(cursor) => assignment.cursors.push(cursor),
                Err(error) => {
                    assignment.errors.insert(one.topic.id, error);
                }
            }
        }
    }

    async fn find_start(&self, one: &Unstarted<'_>, until: Instant) -> ServiceResult<Offset> {
        if let Some(offset) = one.offset {
            return Ok(offset);
        }
        // The lookup would retry, and so delay the other partitions in every poll.
        if is_offline(self.session.service, one.topic.partition(one.partition)?) {
            return Err(nobody(one.partition));
        }

        let lookup = find_offset(self.session.service, one.topic, one.partition, self.from);
        let found = timeout_at(until, lookup).await;
        found.unwrap_or_else(|_| Err(nobody(one.partition)))
    }

    async fn commit_start(
        &self,
        one: &Unstarted<'_>,
        start: ServiceResult<Offset>,
        member_epoch: Option<u64>,
        until: Instant,
    ) -> ServiceResult<Cursor> {
        let start = start?;
        let at = one.topic.partition(one.partition)?;
        if !self.commits_starts() {
            return Ok(Cursor::new(at, start));
        }

        let session = self.session;
        let offset = i64::try_from(start).unwrap_or(i64::MAX) - 1;
        if let Ok(last) = u64::try_from(offset)
            && one.offset.is_some()
        {
            // The offset comes from the client's position, so check it like any other commit.
            check_end(session.service, one.topic, at, last).await?;
        }

        let member_epoch = member_epoch.filter(|_| session.who.reader.group().is_some());
        let committed = session
            .commit(at, offset, member_epoch, Committing::Implied, until)
            .await?;
        Ok(Cursor::of_reader(at.topic, at.partition, start, committed))
    }
}
