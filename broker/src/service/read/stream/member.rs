//! A stream's requests to the coordinator. A stream joins, renews and commits in the same way as a
//! polling consumer, once for each of its topics.

use super::Follower;
use super::lanes::Lane;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::read::reader::{
    COORDINATOR_WAIT, Committing, IN_FLIGHT_MAX, Joining, RENEW_EVERY, STANDBY_PAUSE,
    without_offsets,
};
use crate::service::router::attempts::Destination;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::group::stream::{Readable, Rebalanced};
use pubsub_core::group::{Held, Reader};
use pubsub_core::ids::TopicPartition;
use pubsub_core::limits::GROUP_SESSION_MS;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

const SESSION: Duration = Duration::from_millis(GROUP_SESSION_MS);

/// An offset to commit: its lane, its partition and the offset.
type Commit = (usize, u32, i64);

impl Follower {
    /// Joins the stream's consumer group, or renews its membership in that group. Reloads the
    /// topics' metadata first. Returns the lanes whose partitions have changed.
    pub(super) async fn join(&mut self) -> ServiceResult<Vec<(usize, Rebalanced)>> {
        let asked = Instant::now();
        let requests = self.reload_topics().await?;

        // Send the request even if the session seems to have expired. Only the coordinator knows
        // whether the membership ended.
        let until = self.session_ends.max(asked + COORDINATOR_WAIT);
        let mut joins = Vec::with_capacity(requests.len());
        for (lane, held) in &requests {
            joins.push(self.ask(*lane, held.clone(), until));
        }
        let responses = concurrently(IN_FLIGHT_MAX, joins).await;

        let mut changes = Vec::new();
        let mut is_standby = self.lanes.len() == 1;
        for ((lane, held), response) in requests.into_iter().zip(responses) {
            let (member_epoch, mut standings) = match response {
                Err(error) if self.has_lost_topic(&error) => continue,
                Err(error) if held.is_none() && self.can_do_without(&error) => {
                    let Lane { topic, warning, .. } = &mut self.lanes[lane];
                    let (name, cause) = (&topic.name, &error.0.detail);
                    *warning = Some(format!("topic {name} is left out, because {cause}"));
                    continue;
                }
                response => response?,
            };
            self.lanes[lane].warning = None;
            standings.retain(|it| self.wanted.only.is_none_or(|only| only == it.partition));
            is_standby &= standings.is_empty();

            let change = self.lanes[lane].stream.joined(member_epoch, &standings);
            if change != Rebalanced::default() {
                changes.push((lane, change));
            }
        }

        let interval = if is_standby {
            STANDBY_PAUSE
        } else {
            RENEW_EVERY
        };
        self.renew_at = asked + interval;
        self.session_ends = asked + SESSION;
        Ok(changes)
    }

    /// Returns whether a stream continues although its group has refused a further topic. Only a
    /// member that was already running does.
    fn can_do_without(&self, error: &ServiceError) -> bool {
        self.lanes.has_selector()
            && self.wanted.who.member_epoch.is_some()
            && matches!(error.code(), ProblemCode::GroupBusy | ProblemCode::Conflict)
    }

    /// Updates each lane's metadata. Returns the lanes whose topics still exist, each with what it
    /// holds.
    ///
    /// # Errors
    /// 404 if the stream has no selector and its topic was deleted.
    async fn reload_topics(&mut self) -> ServiceResult<Vec<(usize, Option<Held>)>> {
        let image = self.service.image().await?;
        let has_selector = self.lanes.has_selector();

        let mut existing = Vec::with_capacity(self.lanes.len());
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            match Topic::of(&image, lane.topic.id) {
                Some(topic) => lane.topic = topic,
                None if has_selector => continue,
                None => return Err(topic_not_found(lane.topic.name.as_str())),
            }
            existing.push((index, lane.stream.held()));
        }
        Ok(existing)
    }

    /// Joins or renews a membership, or only looks up the committed offsets if the reader has no
    /// group. Returns the member epoch and the partitions that may be read. Retries until `until`.
    ///
    /// # Errors
    /// 409 if the membership ended; 503 if no coordinator responded in time.
    pub(super) async fn ask(
        &self,
        lane: usize,
        held: Option<Held>,
        until: Instant,
    ) -> ServiceResult<(u64, Vec<Readable>)> {
        let topic = &self.lanes[lane].topic;
        let how = Joining {
            is_selected: self.lanes.has_selector(),
            standby: true,
            anew: held.is_none(),
            held,
            is_optional: false,
        };
        let joined = if self.wanted.who.reader == Reader::Anonymous {
            without_offsets(topic)
        } else {
            // Joining is idempotent, so it is safe to retry.
            let is_unknown = |error: &ServiceError| error.code() == ProblemCode::OutcomeUnknown;
            let attempt = || self.session().join(topic, how.clone(), until);
            self.service
                .retry(Destination::Coordinator, until, is_unknown, attempt)
                .await?
        };

        let readable = |&(partition, committed): &(u32, i64)| Readable {
            partition,
            committed,
            by_other: joined.by_others.contains(&partition),
            is_set: joined.positioned.contains(&partition),
        };
        Ok((
            joined.member_epoch,
            joined.partitions.iter().map(readable).collect(),
        ))
    }

    /// Commits the offsets that are waiting to be committed, and returns the offsets that were
    /// stored. If a commit fails, the next call tries that offset again.
    ///
    /// # Errors
    /// 409 if the membership ended.
    pub(super) async fn commit(&self) -> ServiceResult<Vec<Commit>> {
        let due = self.lanes.iter().enumerate().flat_map(|(index, lane)| {
            let due = lane.stream.due().into_iter();
            due.map(move |(partition, offset)| (index, partition, offset))
        });
        let due: Vec<Commit> = due.collect();

        let until = Instant::now() + COORDINATOR_WAIT;
        let send = |commit: Commit| self.send_commit(commit, until);
        let outcomes = join_all(due.iter().copied().map(send)).await;

        let mut stored = vec![];
        for (commit, outcome) in due.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => stored.push(commit),
                Err(error) if error.code() == ProblemCode::MemberFenced => return Err(error),
                Err(error) => tracing::debug!(%error, "could not commit a stream's offset"),
            }
        }
        Ok(stored)
    }

    async fn send_commit(&self, commit: Commit, until: Instant) -> ServiceResult<()> {
        let (lane, partition, offset) = commit;
        let Lane { topic, stream, .. } = &self.lanes[lane];

        let at = TopicPartition {
            topic: topic.id,
            partition,
        };
        let epoch = stream.member_epoch().filter(|_| self.is_member());
        let commit = self
            .session()
            .commit(at, offset, epoch, Committing::Implied, until);
        commit.await.map(drop)
    }

    pub(super) fn note_commits(&mut self, stored: Vec<Commit>) {
        for (lane, partition, offset) in stored {
            self.lanes[lane].stream.committed(partition, offset);
        }
    }
}
