//! A group's membership in the topics that a selector matches. The coordinator keeps a membership
//! for each topic, so these operations repeat the request for a single topic.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::read::reader::{
    IN_FLIGHT_MAX, Identity, Joining, ReaderSession, Selecting, instance,
};
use crate::service::read::selection::select_topics;
use crate::service::router::concurrency::concurrently;
use crate::service::topics::Topic;
use pubsub_core::group::selectors::Limit;
use pubsub_core::group::{Joined, Reader, requests};
use pubsub_core::limits::GROUP_SESSION_MS;
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::selected::{
    SubscribeTopics, SubscribedTopics, UnsubscribeTopics, UnsubscribedTopics,
};
use tokio::time::Instant;

/// Joins a group in every matching topic, or renews the memberships that exist.
pub(crate) async fn subscribe(
    service: &Service,
    cx: &Context,
    request: SubscribeTopics,
) -> ServiceResult<SubscribedTopics> {
    let selector = selector(&request.topics, "body")?;
    let instance = request
        .instance
        .map(|text| instance(text, "body"))
        .transpose()?;

    let anew = instance.is_some() && request.member_epoch.is_none();
    let who = Identity {
        reader: Reader::Group(request.group_id),
        consumer: Some(request.consumer_id),
        instance,
        member_epoch: request.member_epoch,
    };
    let session = ReaderSession::new(service, cx, &who);
    let topics = session
        .select(&selector, Selecting::default())
        .await?
        .topics;
    let replies = join_each(
        session,
        topics.iter().collect(),
        anew,
        coordinator_deadline(),
    )
    .await?;

    let mut subscribed = SubscribedTopics::default();
    subscribed.session_timeout_ms = GROUP_SESSION_MS;
    for (topic, reply) in replies {
        // After an error, the next poll joins the topic, or reports why it cannot.
        if let Ok(joined) = reply {
            let partitions = joined.partitions.iter().map(|(partition, _)| *partition);
            let name = topic.name.to_string();
            subscribed.topics.insert(name, partitions.collect());
            subscribed.member_epoch = subscribed.member_epoch.max(joined.member_epoch);
        }
    }
    Ok(subscribed)
}

/// Removes a member from its group in every matching topic.
pub(crate) async fn unsubscribe(
    service: &Service,
    cx: &Context,
    request: UnsubscribeTopics,
) -> ServiceResult<UnsubscribedTopics> {
    let selector = selector(&request.topics, "body")?;
    cx.may_use_group(request.group_id.as_str())?;
    let selection = select_topics(service, cx, &selector, Limit::MEMBER).await?;
    let topics = selection.topics;

    let until = coordinator_deadline();
    let mut leaves = Vec::new();
    for topic in &topics {
        let leave = requests::leave(
            request.group_id.clone(),
            request.consumer_id.clone(),
            Some(topic.id),
            request.member_epoch,
        );
        leaves.push(service.group(leave, until));
    }
    for reply in concurrently(IN_FLIGHT_MAX, leaves).await {
        reply?;
    }

    let names = topics.iter().map(|topic| topic.name.to_string()).collect();
    let group = request.group_id.into();
    Ok(UnsubscribedTopics::new(names, group, service.id))
}

/// Parses the value of `topics` in the part `place` of a request.
///
/// # Errors
/// 422 if it is invalid.
pub(crate) fn selector(text: &str, place: &str) -> ServiceResult<Selector> {
    text.parse::<Selector>()
        .map_err(|error| ServiceError::field("value_error", &[place, "topics"], error.to_string()))
}

/// Joins topics of a selector, and returns the result for each.
///
/// # Errors
/// Fails if an error is about the reader or its coordinator.
pub(super) async fn join_each<'t>(
    session: ReaderSession<'_>,
    topics: Vec<&'t Topic>,
    anew: bool,
    until: Instant,
) -> ServiceResult<Vec<(&'t Topic, ServiceResult<Joined>)>> {
    let how = Joining {
        is_selected: true,
        anew,
        ..Joining::default()
    };
    let joins = topics.iter().map(|it| session.join(it, how.clone(), until));
    let replies = concurrently(IN_FLIGHT_MAX, Vec::from_iter(joins)).await;

    let mut errors = replies.iter().filter_map(|reply| reply.as_ref().err());
    match errors.find(|error| concerns_all_topics(error)) {
        Some(error) => Err(error.clone()),
        None => Ok(topics.into_iter().zip(replies).collect()),
    }
}

/// Returns whether the error of a join is about the reader or its coordinator, not about the topic.
fn concerns_all_topics(error: &ServiceError) -> bool {
    match error.code() {
        ProblemCode::MemberFenced => error.0.taken_over == Some(true),
        code => !matches!(
            code,
            ProblemCode::Conflict
                | ProblemCode::GroupBusy
                | ProblemCode::Forbidden
                | ProblemCode::TopicNotFound
        ),
    }
}
