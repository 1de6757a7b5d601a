//! What all readers over HTTP have in common, whether they poll or stream, and whether they read one
//! topic or a selector: how they select topics, join, read and commit.

use crate::clock::trusted_ms;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, consumer_required, group as group_error};
use crate::service::read::fetch::{Reading, sticky};
use crate::service::read::selection::{Selection, note_use, select_topics};
use crate::service::topics::Topic;
use pubsub_core::feature::Feature;
use pubsub_core::group::selectors::Limit;
use pubsub_core::group::{CommitOffset, Held, JoinTopic, Joined, Reader, requests};
use pubsub_core::ids::{ConsumerId, GroupId, TopicPartition};
use pubsub_core::limits::{GROUP_SESSION_MS, INSTANCE_BYTES_MAX};
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// How often a standby (a group member without partitions) checks for a free partition.
pub(in crate::service) const STANDBY_PAUSE: Duration = Duration::from_millis(500);
/// How often a waiting member renews its session, without which it would lose its partitions.
pub(in crate::service) const RENEW_EVERY: Duration = Duration::from_millis(GROUP_SESSION_MS / 3);
/// How long the coordinator may be unavailable before the reader gets an error.
pub(in crate::service) const COORDINATOR_WAIT: Duration = Duration::from_secs(1);
/// How many requests to coordinators or replicas one reader has in flight.
pub(in crate::service) const IN_FLIGHT_MAX: usize = 64;

/// Determines the kind of reader from a request's `group_id` and `consumer_id`.
///
/// # Errors
/// 400 if `group_id` is set without `consumer_id`.
pub(crate) fn reader(
    group: Option<GroupId>,
    consumer: Option<&ConsumerId>,
) -> ServiceResult<Reader> {
    match (group, consumer) {
        (Some(_), None) => Err(consumer_required()),
        (Some(group), Some(_)) => Ok(Reader::Group(group)),
        (None, Some(consumer)) => Ok(Reader::Consumer(consumer.clone())),
        (None, None) => Ok(Reader::Anonymous),
    }
}

/// Validates an instance id, which distinguishes consumers that share a name.
///
/// # Errors
/// 422 if the id is empty, is too long, or has an invalid character. The error names `place` as the
/// part of the request that holds the id.
pub(crate) fn instance(text: String, place: &str) -> ServiceResult<String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=INSTANCE_BYTES_MAX).contains(&text.len()) && text.bytes().all(plain) {
        return Ok(text);
    }
    let msg = format!(
        "set instance to a random string of 1 to {INSTANCE_BYTES_MAX} letters, digits, '.', \
        '_' or '-'"
    );
    Err(ServiceError::field(
        "value_error",
        &[place, "instance"],
        msg,
    ))
}

/// The identity of a consumer that polls, streams or subscribes.
pub(crate) struct Identity {
    pub(crate) reader: Reader,
    pub(crate) consumer: Option<ConsumerId>,
    /// An optional id that distinguishes processes with the same consumer name.
    pub(crate) instance: Option<String>,
    /// The last member epoch that the consumer received, if it was a member before.
    pub(crate) member_epoch: Option<u64>,
}

/// How a reader selects its topics.
#[derive(Clone, Copy, Default)]
pub(in crate::service) struct Selecting {
    /// Whether the reader has sent neither a position nor an event id.
    pub(in crate::service) lacks_position: bool,
    /// Whether only event ids can hold the reader's position.
    pub(in crate::service) needs_event_ids: bool,
}

/// How a reader joins a topic.
#[derive(Clone, Default)]
pub(in crate::service) struct Joining {
    /// Whether the topic is one of a selector's.
    pub(in crate::service) is_selected: bool,
    /// Whether a member waits if no partition is free. With a selector it always does, because it
    /// may get one in another topic.
    pub(in crate::service) standby: bool,
    /// Whether the reader takes its name over from another instance.
    pub(in crate::service) anew: bool,
    /// The member's epoch and partitions; by default, the epoch of its identity.
    pub(in crate::service) held: Option<Held>,
    /// Whether the reader can do without the result, so that it is not worth a second attempt.
    pub(in crate::service) is_optional: bool,
}

/// How a reader commits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::service) enum Committing {
    /// A client's commit, which may move the committed offset back.
    Explicit,
    /// The same, if the client may have meant an earlier topic of that name.
    Ambiguous,
    /// A start offset or a confirmed event id, which must not undo a later commit.
    Implied,
}

/// One reader, during one request.
#[derive(Clone, Copy)]
pub(in crate::service) struct ReaderSession<'a> {
    pub(in crate::service) service: &'a Service,
    pub(in crate::service) cx: &'a Context,
    pub(in crate::service) who: &'a Identity,
}

impl<'a> ReaderSession<'a> {
    pub(in crate::service) fn new(
        service: &'a Service,
        cx: &'a Context,
        who: &'a Identity,
    ) -> Self {
        Self { service, cx, who }
    }

    /// Requires the permissions that a reader of a selector needs even if no topic matches.
    pub(in crate::service) fn may_select(self) -> ServiceResult<()> {
        match self.who.reader.group() {
            Some(group) => self.cx.may_use_group(group.as_str()),
            None => self.cx.is_authenticated(),
        }
    }

    /// Returns the topics that `selector` matches for this reader.
    ///
    /// # Errors
    /// See [`select_topics`]; 422 if they are too many for a new anonymous reader. Any other reader
    /// may have been running before they became too many, and gets those that fit.
    pub(in crate::service) async fn select(
        self,
        selector: &Selector,
        how: Selecting,
    ) -> ServiceResult<Selection> {
        self.may_select()?;
        let limit = match self.who.reader {
            _ if how.needs_event_ids => Limit::EVENT_ID,
            Reader::Group(_) => Limit::MEMBER,
            Reader::Consumer(_) | Reader::Anonymous => Limit::GENERAL,
        };
        let selection = select_topics(self.service, self.cx, selector, limit).await?;

        if how.lacks_position && self.who.reader == Reader::Anonymous {
            selection.require_within_limit()?;
        }
        note_use(self.service, selector, &selection);
        Ok(selection)
    }

    /// Joins a group or renews the membership, and returns the reader's partitions with their
    /// committed offsets. Without a group, it only looks up those offsets.
    ///
    /// # Errors
    /// 401 or 403; 409 if the membership has ended; 503 or 504 without a coordinator by `until`.
    pub(in crate::service) async fn join(
        self,
        topic: &Topic,
        how: Joining,
        until: Instant,
    ) -> ServiceResult<Joined> {
        let Self { service, cx, who } = self;
        // A standby never reads, so only this check removes it when its grant is revoked.
        cx.may_consume(topic.name.as_str(), who.reader.group())?;

        let held = who.member_epoch.map(|member_epoch| Held {
            member_epoch,
            owned: None,
        });
        let join = JoinTopic {
            reader: who.reader.clone(),
            consumer: who.consumer.clone(),
            topic: topic.id,
            partitions: topic.partitions(),
            standby: how.standby || how.is_selected,
            held: how.held.or(held),
            anew: how.anew,
            instance: who.instance.clone(),
            session_ms: None,
            profile: None,
            spread: how.is_selected && service.reaches(Feature::Selectors),
        };
        let send = |join| async move {
            let request = requests::join(join);
            if how.is_optional {
                let reply = service.broker.group(request, until).await;
                reply.map_err(|error| group_error(&error))
            } else {
                service.group(request, until).await
            }
        };
        let Some(id) = cx.own_consumer(&who.reader)? else {
            return send(join).await;
        };

        let scoped = JoinTopic {
            reader: Reader::Consumer(id.clone()),
            consumer: Some(id),
            ..join.clone()
        };
        let mut joined = send(scoped).await?;
        // The consumer may have committed offsets before its principal joined the tenant.
        if joined.lacks_offsets() {
            joined.inherit_offsets(&send(join).await?);
        }
        Ok(joined)
    }

    /// Commits the offset of the last processed record, and returns the offset that is stored.
    pub(in crate::service) async fn commit(
        self,
        at: TopicPartition,
        offset: i64,
        member_epoch: Option<u64>,
        how: Committing,
        until: Instant,
    ) -> ServiceResult<i64> {
        let who = self.who;
        let scoped = self.cx.own_consumer(&who.reader)?;
        let image = self.service.current_image();
        let stores_time = image.is_some_and(|image| image.has(Feature::Release0_6));
        let commit = CommitOffset {
            reader: scoped
                .clone()
                .map_or_else(|| who.reader.clone(), Reader::Consumer),
            consumer: scoped.or_else(|| who.consumer.clone()),
            topic: at.topic,
            partition: at.partition,
            offset,
            member_epoch,
            again: how == Committing::Implied,
            needs_join: how == Committing::Ambiguous,
            instance: who.instance.clone(),
            annotation: None,
            transaction: None,
            at_ms: stores_time.then(trusted_ms),
        };
        self.service.group(requests::commit(commit), until).await
    }

    /// Waits until `until`, or until this broker stops.
    pub(in crate::service) async fn pause(self, until: Instant) {
        tokio::select! {
            () = tokio::time::sleep_until(until) => {}
            () = self.service.stopping() => {}
        }
    }

    /// Returns the parameters of a read. `topics` must not be empty.
    pub(in crate::service) fn reading(
        self,
        topics: &'a [Topic],
        (records_max, bytes_max): (u32, usize),
    ) -> Reading<'a> {
        Reading {
            topics,
            group: self.who.reader.group(),
            sticky: sticky(&self.who.reader, self.who.consumer.as_ref()),
            records_max,
            bytes_max,
            ..Reading::of(self.service, &topics[0], self.cx)
        }
    }
}

/// Returns the assignment of a reader that has no stored offsets: every partition.
pub(in crate::service) fn without_offsets(topic: &Topic) -> Joined {
    Joined {
        member_epoch: 0,
        partitions: (0..topic.partitions()).map(|no| (no, -1)).collect(),
        by_others: Vec::new(),
        positioned: Vec::new(),
        begun_ms: Vec::new(),
        session_timeout_ms: 0,
        is_waiting: false,
    }
}

/// Returns whether an error means that a topic was deleted or its grant revoked, which ends no
/// selector. If it concerns the whole reader, the next selection fails too.
pub(in crate::service) fn is_gone(error: &ServiceError) -> bool {
    matches!(
        error.code(),
        ProblemCode::TopicNotFound | ProblemCode::Forbidden
    )
}
