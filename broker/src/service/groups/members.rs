//! Group members that use Kafka's group protocols. Such a member has a generation number, and
//! learns of a new assignment from a heartbeat response. Kafka clients retry failed requests
//! themselves.

pub(crate) mod admin;
pub(crate) mod rebalance;
pub(crate) mod share;
pub(crate) mod subscribers;

pub(crate) use subscribers::whole_names;

use crate::cluster::groups::coordinator;
use crate::cluster::groups::members::ask;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::groups::check_end;
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::read::offsets::find_offset;
use crate::service::topics::Topic;
use pubsub_core::feature::Feature;
use pubsub_core::group::classic::{
    Assignment, MemberError, MemberId, Options, Reply, Request, Subscribed,
};
use pubsub_core::group::coordinator::partition_of;
use pubsub_core::group::kafka::{
    Annotation, Join, Joined, OFFSET_METADATA_BYTES_MAX, Subscriptions, is_standard_assignor,
};
use pubsub_core::group::transactions::InTransaction;
use pubsub_core::group::{GroupError, Reader, requests};
use pubsub_core::ids::{BrokerId, ConsumerId, GroupId, TopicName, TopicPartition};
use pubsub_core::limits::GROUP_SESSION_MS_MAX;
use pubsub_core::peer::Start;
use pubsub_core::wire::error::ProblemCode;
use rebalance::{PAUSES, join_to_assign};
use std::time::Duration;
use tokio::time::Instant;

/// The reason why a member's request was rejected.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("the client may not use this group")]
    Forbidden,
    #[error("a group id has 1 to 255 bytes, without control characters")]
    InvalidGroup,
    #[error(
        "the client may not use this transactional id: it needs publish in a grant whose groups match the id"
    )]
    ForbiddenTransaction,
    #[error("a transactional id has 1 to 255 bytes, without control characters")]
    InvalidTransactionalId,
    #[error("another broker is the coordinator")]
    NotCoordinator,
    /// The topic does not exist, or the caller may not read it.
    #[error("{0}")]
    Topic(ServiceError),
    #[error("the metadata of an offset has at most {OFFSET_METADATA_BYTES_MAX} bytes")]
    MetadataTooLarge,
    #[error("{0}")]
    Pattern(String),
    #[error("the group is reading the topic")]
    Subscribed,
    #[error("{0}")]
    Member(MemberError),
}

impl Refused {
    /// Converts `GroupError::Polls` into an error that makes the member rejoin.
    ///
    /// For a Kafka member, `Polls` means that the coordinator assigns the group's partitions, but
    /// that this broker has no state for the member. Rejoining restores that state, and the member
    /// keeps its partitions.
    pub(crate) fn rejoin_if_assigned_to(self) -> Self {
        match self {
            Self::Member(MemberError::Coordinator(GroupError::Polls)) => MemberError::Rejoin.into(),
            other => other,
        }
    }
}

impl From<MemberError> for Refused {
    fn from(error: MemberError) -> Self {
        Self::Member(error)
    }
}

impl From<GroupError> for Refused {
    fn from(error: GroupError) -> Self {
        Self::Member(error.into())
    }
}

/// A group member, as a Kafka request identifies it.
pub(crate) struct Member {
    pub(crate) group: String,
    pub(crate) name: String,
    pub(crate) generation: i32,
}

impl Member {
    fn authorized(&self, cx: &Context) -> Result<MemberId, Refused> {
        cx.may_use_group(&self.group)
            .map_err(forbidden_as(Refused::Forbidden))?;
        let id = GroupId::try_from(self.group.as_str())
            .ok()
            .zip(ConsumerId::try_from(self.name.as_str()).ok());
        id.ok_or(MemberError::Unknown.into())
    }
}

/// Returns the broker that coordinates a group.
pub(crate) fn coordinator_of(service: &Service, group: GroupId) -> Option<BrokerId> {
    coordinator(
        &*service.broker.image()?,
        partition_of(&Reader::Group(group)),
    )
}

/// Returns the broker that coordinates a group or a transactional id. The caller must have a
/// permission on that name.
pub(crate) fn find_coordinator(
    service: &Service,
    cx: &Context,
    name: &str,
    is_transaction: bool,
) -> Result<Option<BrokerId>, Refused> {
    let id = GroupId::try_from(name);
    if is_transaction {
        cx.may_describe_transaction(name)
            .map_err(forbidden_as(Refused::ForbiddenTransaction))?;
        let id = id.map_err(|_| Refused::InvalidTransactionalId)?;
        return Ok(coordinator_of(service, id));
    }
    cx.may_find_group(name)
        .map_err(forbidden_as(Refused::Forbidden))?;
    // An invalid group name is not an error here. The client gets that error from its later
    // requests for the group.
    Ok(id.ok().and_then(|group| coordinator_of(service, group)))
}

/// Returns whether the cluster has enabled `Feature::KafkaGroups`. With that feature, all
/// coordinators support Kafka's group operations, member profiles and offset metadata.
pub(crate) fn has_kafka_groups(service: &Service) -> bool {
    service.reaches(Feature::KafkaGroups)
}

/// Like [`has_kafka_groups`], but waits briefly for the feature to be enabled. The
/// wait is needed because a new cluster does not have the feature enabled yet.
pub(crate) async fn await_kafka_groups(service: &Service) -> bool {
    service
        .await_level(Feature::KafkaGroups, coordinator_deadline())
        .await
}

/// Checks that the caller may use the group. Then builds a request with the `request` callback,
/// and sends it to the group's coordinator.
async fn coordinate<R>(
    service: &Service,
    cx: &Context,
    group: &str,
    request: impl FnOnce(GroupId) -> requests::Request<R>,
) -> Result<R, Refused> {
    let request = request(authorized_group(cx, group)?);
    Ok(send_operation(service, request).await?)
}

/// Sends an operation to the group's coordinator. During an upgrade, the cluster may not have
/// enabled `Feature::KafkaGroups` yet. The call then fails as if the coordinator were
/// unavailable, so that clients retry until the upgrade is over.
async fn send_operation<R>(
    service: &Service,
    request: requests::Request<R>,
) -> Result<R, GroupError> {
    if !await_kafka_groups(service).await {
        return Err(GroupError::Unavailable);
    }
    ask(&service.broker, request).await
}

/// Returns the topic `name`, which a member subscribes to, or `None` if the topic does not
/// exist. Fails if the member may not read the topic.
fn subscribed_topic(service: &Service, cx: &Context, name: &str) -> Result<Option<Topic>, Refused> {
    match service.topic_to_read(cx, name) {
        Ok(topic) => Ok(Some(topic)),
        Err(error) if error.code() == ProblemCode::TopicNotFound => Ok(None),
        Err(error) if error.code() == ProblemCode::Unavailable => {
            Err(GroupError::Unavailable.into())
        }
        Err(error) => Err(Refused::Topic(error)),
    }
}

/// Adds a classic member to a group. One of the members assigns the partitions, unless the
/// coordinator does so for this group.
pub(crate) async fn join(
    service: &Service,
    cx: &Context,
    group: &str,
    mut join: Join,
) -> Result<Joined, Refused> {
    authorized_group(cx, group)?;
    let Some(topics) = join.topics.clone() else {
        return join_to_assign(service, cx, group, join).await;
    };

    let mut may_assign = service.adopts(Feature::MemberAssignment).await;
    if !may_assign {
        // An older coordinator cannot take over, so a standard assignor must leave the group open
        // to other kinds of consumer from the start.
        join.topics = None;
        may_assign =
            !is_standard_assignor(&join.profile.assignor) && await_kafka_groups(service).await;
    }
    if may_assign {
        match join_to_assign(service, cx, group, join.clone()).await {
            Err(Refused::Member(MemberError::Coordinator(GroupError::Polls))) => {}
            joined => return joined,
        }
    }

    match join_to_be_assigned(service, cx, group, &join, topics).await {
        Err(Refused::Member(MemberError::Coordinator(GroupError::ClientAssigned))) => {
            join_to_assign(service, cx, group, join).await
        }
        joined => joined.map(|number| Joined::ByCoordinator(number, join.profile.assignor)),
    }
}

/// Adds a member to a group, and returns the member's new generation. The coordinator assigns
/// the partitions. Subscribed topics that do not exist are left out of the assignment.
///
/// While the assignment depends on other members, the response is held as in Kafka, for at most
/// the member's rebalance timeout. Repeating the join keeps the member's session alive.
async fn join_to_be_assigned(
    service: &Service,
    cx: &Context,
    group: &str,
    join: &Join,
    topics: Subscriptions,
) -> Result<i32, Refused> {
    let member = (authorized_group(cx, group)?, join.profile.id.clone());
    let timeout = Duration::from_millis(join.rebalance_ms.min(GROUP_SESSION_MS_MAX));
    let deadline = Instant::now() + timeout;
    let mut join = join.clone();
    let mut pause = PAUSES.0;

    loop {
        let generation = join_once(service, cx, group, &join, topics.clone()).await?;
        let assignment = service.members.assignment(member.clone(), generation).await;
        let is_waiting = assignment.is_ok_and(|it| it.is_waiting);
        if !is_waiting || Instant::now() >= deadline || service.is_stopping() {
            return Ok(generation);
        }

        tokio::time::sleep_until(deadline.min(Instant::now() + pause)).await;
        pause = PAUSES.1.min(pause * 2);

        // Do not bring back a member that has left, or compete with a newer join or process.
        join.is_new = false;
        match service.members.assignment(member.clone(), generation).await {
            Ok(_) => {}
            Err(MemberError::StaleGeneration) => return Err(MemberError::Rejoin.into()),
            Err(error) => return Err(error.into()),
        }
    }
}

async fn join_once(
    service: &Service,
    cx: &Context,
    group: &str,
    join: &Join,
    topics: Subscriptions,
) -> Result<i32, Refused> {
    // The grant may have been revoked while the member waited.
    let member = (authorized_group(cx, group)?, join.profile.id.clone());
    let mut subscribed = Vec::new();
    let mut missing = Vec::new();
    for (name, owned) in topics {
        match subscribed_topic(service, cx, &name)? {
            Some(topic) => subscribed.push(Subscribed {
                name: topic.name,
                topic: topic.id,
                owned,
            }),
            None => missing.extend(TopicName::try_from(name)),
        }
    }
    // Wait for the feature, so that the first member of a new cluster has a profile too. Later
    // joins wait only for members that have one.
    let has_profiles = await_kafka_groups(service).await;
    let profile = has_profiles.then(|| join.profile.clone());
    let options = Options {
        is_new: join.is_new,
        rebalance_ms: Some(join.rebalance_ms),
        missing,
        profile,
    };
    let request = Request::Join {
        member,
        protocol: join.profile.assignor.clone(),
        topics: subscribed,
        session_ms: join.session_ms,
        options,
    };
    match service.members.request(request).await? {
        Reply::Joined(generation) => Ok(generation),
        _ => Err(GroupError::Unavailable.into()),
    }
}

/// Returns a member's topics and partitions.
pub(crate) async fn assignment(
    service: &Service,
    cx: &Context,
    member: &Member,
) -> Result<Assignment, Refused> {
    let assignment = service
        .members
        .assignment(member.authorized(cx)?, member.generation)
        .await?;
    may_keep(cx, &assignment).map(|()| assignment)
}

pub(crate) async fn heartbeat(
    service: &Service,
    cx: &Context,
    member: &Member,
) -> Result<(), Refused> {
    let id = member.authorized(cx)?;
    let generation = member.generation;
    let missing = match service.members.assignment(id.clone(), generation).await {
        Ok(assignment) => may_keep(cx, &assignment).map(|()| assignment.missing)?,
        Err(MemberError::Unknown) if has_kafka_groups(service) => {
            let heartbeat = |group| requests::heartbeat(group, id.1, generation);
            let outcome = coordinate(service, cx, &member.group, heartbeat).await;
            let required = outcome.map_err(Refused::rejoin_if_assigned_to)?;
            return may_keep_topics(cx, required.iter().map(String::as_str));
        }
        Err(_) => Vec::new(),
    };
    service
        .members
        .request(Request::Heartbeat {
            member: id,
            generation,
        })
        .await?;
    // Make the member rejoin if one of its subscribed topics has been created since it joined.
    // In Apache Kafka, the member that leads the group detects this. Here the coordinator
    // assigns the partitions and no member leads the group, so the broker must check.
    let has_appeared = missing
        .iter()
        .any(|name| service.topic_to_read(cx, name.as_str()).is_ok());
    if has_appeared {
        Err(MemberError::Rejoin.into())
    } else {
        Ok(())
    }
}

/// Removes a member from its group, whichever group protocol it uses. `member.name` is either
/// the member id or the group instance id.
pub(crate) async fn leave(service: &Service, cx: &Context, member: &Member) -> Result<(), Refused> {
    let id = member.authorized(cx)?;
    if has_kafka_groups(service) {
        let is_known_here = service.members.knows(id.clone()).await;
        match coordinate(service, cx, &member.group, |group| {
            requests::remove_member(group, id.1.clone())
        })
        .await
        {
            // If none of a member's subscribed topics exist, the member is known only to this
            // broker and not to the coordinator. `UnknownMember` from the coordinator is
            // therefore not an error here.
            Ok(()) | Err(Refused::Member(MemberError::Coordinator(GroupError::UnknownMember)))
                if is_known_here => {}
            outcome => return outcome,
        }
    }
    service
        .members
        .request(Request::Leave { member: id })
        .await?;
    Ok(())
}

/// Commits a group's offsets, and returns one result for each. Each entry of `offsets` has the
/// topic, the partition, the next offset to read, and the metadata to store with that offset.
pub(crate) async fn commit_all(
    service: &Service,
    cx: &Context,
    member: &Member,
    offsets: &[(&str, u32, i64, &Annotation)],
) -> Result<Vec<Result<(), Refused>>, Refused> {
    commit_with(service, cx, member, offsets, None, true).await
}

/// Like [`commit_all`], but can commit the offsets in a transaction. They then stay
/// pending until the transaction ends. The caller must first confirm with the transaction's
/// coordinator that the transaction includes the group.
///
/// If `forward` is false, the commit succeeds only if this broker is the group's coordinator.
pub(in crate::service) async fn commit_with(
    service: &Service,
    cx: &Context,
    member: &Member,
    offsets: &[(&str, u32, i64, &Annotation)],
    transaction: Option<InTransaction>,
    forward: bool,
) -> Result<Vec<Result<(), Refused>>, Refused> {
    let group = authorized_group(cx, &member.group)?;

    let mut results = Vec::new();
    let mut allowed = Vec::new();
    let mut annotations = Vec::new();
    let is_annotated = has_kafka_groups(service);
    for (name, partition, next, annotation) in offsets {
        let at = service
            .topic_to_read(cx, name)
            .and_then(|topic| Ok((topic.partition(*partition)?, topic)));
        // The coordinator knows which topic a member has read.
        if let Ok((at, topic)) = &at
            && member.generation < 0
            && let Err(error) = refuse_earlier_topic(service, topic, *at, *next).await
        {
            results.push(Err(error.into()));
            continue;
        }

        results.push(match at.map(|(at, _)| at) {
            Err(error) => Err(Refused::Topic(error)),
            Ok(_) if annotation.metadata.len() > OFFSET_METADATA_BYTES_MAX => {
                Err(Refused::MetadataTooLarge)
            }
            Ok(at) => {
                allowed.push((at, *next));
                annotations.extend(is_annotated.then(|| (*annotation).clone()));
                Ok(())
            }
        });
    }

    if allowed.iter().any(|(_, next)| *next < 0) {
        prepare_negative_offsets(service, &mut allowed, &mut annotations).await?;
    }

    let commit = Request::Commit {
        group,
        consumer: ConsumerId::try_from(member.name.as_str()).ok(),
        generation: member.generation,
        offsets: allowed,
        annotations,
        transaction,
    };
    let committed = match service.members.request_with(commit, forward).await {
        Ok(Reply::Committed(committed)) => committed,
        _ => vec![Err(GroupError::Unknown); results.len()],
    };

    // Only the offsets that passed the checks above were sent to the coordinator, so match its
    // results to the entries that are still `Ok`.
    for (result, committed) in results
        .iter_mut()
        .filter(|result| result.is_ok())
        .zip(committed)
    {
        *result = committed.map_err(Refused::from);
    }
    Ok(results)
}

/// Refuses an offset that a recreated topic has not reached, because it was read in the deleted one.
/// Kafka's commits have no topic id.
async fn refuse_earlier_topic(
    service: &Service,
    topic: &Topic,
    at: TopicPartition,
    next: i64,
) -> Result<(), GroupError> {
    let image = service.current_image().ok_or(GroupError::Unavailable)?;
    if next <= 0 || !image.is_recreated(topic.id) {
        return Ok(());
    }

    let checked = check_end(service, topic, at, next.unsigned_abs() - 1).await;
    checked.map_err(|error| match error.code() {
        ProblemCode::OffsetOutOfRange => GroupError::Recreated,
        _ => GroupError::Unavailable,
    })
}

/// Puts negative offsets, with which KafkaJS resets a group, into a form that can be stored.
///
/// Below the feature level they become the log start. Offset 0 may be out of range, and the log
/// end would let retention delete records that the client's policy may still want to read.
async fn prepare_negative_offsets(
    service: &Service,
    offsets: &mut [(TopicPartition, i64)],
    annotations: &mut [Annotation],
) -> Result<(), GroupError> {
    let feature = Feature::NegativeOffsets;
    if !annotations.is_empty() && service.await_level(feature, coordinator_deadline()).await {
        for ((_, next), annotation) in offsets.iter().zip(annotations) {
            annotation.negative_offset = (*next < 0).then_some(*next);
        }
        return Ok(());
    }

    let image = service.current_image().ok_or(GroupError::Unavailable)?;
    for (at, next) in offsets.iter_mut().filter(|(_, next)| *next < 0) {
        let topic = Topic::of(&image, at.topic).ok_or(GroupError::Unavailable)?;
        let start = find_offset(service, &topic, at.partition, Start::Earliest).await;
        *next = start.map_err(|_| GroupError::Unavailable)?.cast_signed();
    }
    Ok(())
}

/// Returns a function that maps the error of an authorization check to `refusal`.
///
/// Clients do not retry after an authorization error. The error therefore maps to the retryable
/// `Unavailable` if the check could not be completed yet, or if the token ended while the request
/// waited. In the second case, the client authenticates again before it retries.
pub(in crate::service) fn forbidden_as(refusal: Refused) -> impl FnOnce(ServiceError) -> Refused {
    |error| match error.code() {
        ProblemCode::Unavailable | ProblemCode::Unauthenticated => GroupError::Unavailable.into(),
        _ => refusal,
    }
}

pub(in crate::service) fn authorized_group(cx: &Context, group: &str) -> Result<GroupId, Refused> {
    cx.may_use_group(group)
        .map_err(forbidden_as(Refused::Forbidden))?;
    GroupId::try_from(group).map_err(|_| Refused::InvalidGroup)
}

/// Checks that the member may still read all its assigned topics. If not, returns an error that
/// makes the member rejoin. The join request then fails with the authorization error.
fn may_keep(cx: &Context, assignment: &Assignment) -> Result<(), Refused> {
    may_keep_topics(cx, assignment.topics.iter().map(|(name, _)| name.as_str()))
}

fn may_keep_topics<'a>(
    cx: &Context,
    mut topics: impl Iterator<Item = &'a str>,
) -> Result<(), Refused> {
    topics
        .try_for_each(|name| cx.may_consume(name, None))
        .map_err(|_| MemberError::Rejoin.into())
}
