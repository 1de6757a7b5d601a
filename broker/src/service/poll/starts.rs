//! Determines which partitions a poll of several topics reads, and where it starts in each.

use super::members::{IN_FLIGHT_MAX, concerns_all_topics, join};
use crate::service::Service;
use crate::service::concurrency::concurrently;
use crate::service::context::Context;
use crate::service::coordinator::Identity;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::fetch::{Cursor, candidates, nobody};
use crate::service::groups::{behind, check_end};
use crate::service::topics::Topic;
use pubsub_core::group::selectors::Matches;
use pubsub_core::group::{CommitOffset, Joined, Reader};
use pubsub_core::ids::{Offset, TopicId, TopicPartition};
use pubsub_core::peer::Start;
use pubsub_core::position::{Position, Resume};
use pubsub_core::selector::Selector;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long looking up start offsets, or committing them, may delay the partitions that can be read.
/// It is well below the session timeout.
const STEP_TIME_MAX: Duration = Duration::from_secs(3);

/// What a poll reads, until it selects its topics again.
#[derive(Default)]
pub(super) struct Assignment {
    pub(super) cursors: Vec<Cursor>,
    pub(super) member_epochs: BTreeMap<TopicId, u64>,
    /// Why a topic, or one of its partitions, has no cursor.
    pub(super) errors: BTreeMap<TopicId, ServiceError>,
}

/// An assigned partition whose start must be looked up or committed before it is read.
struct Unstarted<'a> {
    topic: &'a Topic,
    partition: u32,
    /// The start offset, if the reader's position has one.
    offset: Option<Offset>,
}

/// A reader of the topics that a selector matches.
pub(super) struct SelectedReader<'a> {
    pub(super) service: &'a Service,
    pub(super) cx: &'a Context,
    pub(super) who: &'a Identity,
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

            for &(partition, committed) in &joined.partitions {
                let offset = start_of(partition);
                let is_committed = joined.positioned.binary_search(&partition).is_ok();
                if is_committed || (offset.is_some() && !self.commits_starts()) {
                    let from = offset.unwrap_or(0).max(behind(committed));
                    assignment
                        .cursors
                        .push(cursor(topic, partition, from, committed));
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
        self.who.reader != Reader::Anonymous && self.from != Start::Earliest
    }

    /// Returns the partitions to which `from` applies if they have no start offset yet.
    async fn first_matches(&self, topics: &[Topic]) -> ServiceResult<Matches> {
        if self.from == Start::Earliest {
            return Ok(Matches::new());
        }

        let reader = &self.who.reader;
        self.service
            .first_matches(self.cx, reader, self.selector, topics)
            .await
    }

    /// Joins the topics that the reader knows, and then the new ones. An instance that has been
    /// replaced fails at the former, and so never claims a new topic ahead of its successor.
    async fn join_all<'t>(
        &self,
        topics: &'t [Topic],
        position: &Position,
    ) -> ServiceResult<Vec<(&'t Topic, ServiceResult<Joined>)>> {
        let who = self.who;
        let mut replies = Vec::new();
        if who.reader == Reader::Anonymous {
            for topic in topics {
                replies.push((topic, Ok(without_offsets(topic))));
            }
            return Ok(replies);
        }

        let (new, known): (Vec<&Topic>, Vec<&Topic>) = topics
            .iter()
            .partition(|topic| matches!(position.start(topic.id, 0), Resume::New));
        let until = self.deadline.max(Instant::now() + STEP_TIME_MAX);
        for topics in [known, new] {
            let mut joins = Vec::new();
            for &topic in &topics {
                joins.push(join(self.service, self.cx, who, topic, false, until));
            }
            let joined = concurrently(IN_FLIGHT_MAX, joins).await;

            for (topic, reply) in topics.into_iter().zip(joined) {
                match reply {
                    Err(error) if concerns_all_topics(&error) => return Err(error),
                    reply => replies.push((topic, reply)),
                }
            }
        }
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
        if self.is_offline(one) {
            return Err(nobody(one.partition));
        }

        let lookup = self
            .service
            .find_offset(one.topic, one.partition, self.from);
        let found = timeout_at(until, lookup).await;
        found.unwrap_or_else(|_| Err(nobody(one.partition)))
    }

    /// Returns whether the metadata shows that no live replica can serve a partition.
    fn is_offline(&self, one: &Unstarted<'_>) -> bool {
        let at = TopicPartition {
            topic: one.topic.id,
            partition: one.partition,
        };
        self.service.broker.image().is_some_and(|image| {
            image.partition(at).is_some_and(|entry| {
                candidates(&image, entry, self.service.id, entry.leader, 0).is_empty()
            })
        })
    }

    async fn commit_start(
        &self,
        one: &Unstarted<'_>,
        start: ServiceResult<Offset>,
        member_epoch: Option<u64>,
        until: Instant,
    ) -> ServiceResult<Cursor> {
        let start = start?;
        if !self.commits_starts() {
            return Ok(cursor(one.topic, one.partition, start, -1));
        }

        let who = self.who;
        let commit = CommitOffset {
            reader: who.reader.clone(),
            consumer: who.consumer.clone(),
            topic: one.topic.id,
            partition: one.partition,
            offset: i64::try_from(start).unwrap_or(i64::MAX) - 1,
            member_epoch: member_epoch.filter(|_| who.reader.group().is_some()),
            // A start must never undo a commit that has arrived since the join.
            again: true,
            instance: who.instance.clone(),
            annotation: None,
            transaction: None,
        };
        if let Ok(last) = u64::try_from(commit.offset)
            && one.offset.is_some()
        {
            // The offset comes from the client's position, so check it like any other commit.
            let at = cursor(one.topic, one.partition, start, -1).at;
            check_end(self.service, one.topic, at, last).await?;
        }

        let request = self.cx.own_commit(commit)?;
        let committed = self.service.group(request, until).await?;
        Ok(cursor(one.topic, one.partition, start, committed))
    }
}

fn cursor(topic: &Topic, partition: u32, from: Offset, committed: i64) -> Cursor {
    let at = TopicPartition {
        topic: topic.id,
        partition,
    };
    Cursor {
        committed,
        ..Cursor::new(at, from)
    }
}

/// Returns the assignment of a reader that has no stored offsets: every partition.
fn without_offsets(topic: &Topic) -> Joined {
    Joined {
        member_epoch: 0,
        partitions: (0..topic.partitions()).map(|no| (no, -1)).collect(),
        by_others: Vec::new(),
        positioned: Vec::new(),
        session_timeout_ms: 0,
        is_waiting: false,
    }
}
