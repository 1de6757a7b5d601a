//! A group's membership in the topics that a selector matches. The coordinator keeps a membership
//! for each topic, so these operations repeat the request for a single topic.

use crate::service::Service;
use crate::service::concurrency::concurrently;
use crate::service::context::Context;
use crate::service::coordinator::{Identity, coordinator_deadline, instance};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use pubsub_core::feature::Feature;
use pubsub_core::group::{JoinTopic, Joined, Reader, requests};
use pubsub_core::limits::GROUP_SESSION_MS;
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::selected::{
    SubscribeTopics, SubscribedTopics, UnsubscribeTopics, UnsubscribedTopics,
};
use tokio::time::Instant;

/// How many requests to coordinators or replicas one operation has in flight.
pub(super) const IN_FLIGHT_MAX: usize = 64;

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
    cx.may_use_group(request.group_id.as_str())?;
    let reader = Reader::Group(request.group_id);
    let selection = service.select_topics(cx, &selector).await?;
    let topics = selection.joinable_by(&reader)?.topics;

    let anew = instance.is_some() && request.member_epoch.is_none();
    let who = Identity {
        reader,
        consumer: Some(request.consumer_id),
        instance,
        member_epoch: request.member_epoch,
    };
    let until = coordinator_deadline();
    let mut joins = Vec::new();
    for topic in &topics {
        joins.push(join(service, cx, &who, topic, anew, until));
    }
    let replies = concurrently(IN_FLIGHT_MAX, joins).await;

    let mut subscribed = SubscribedTopics::default();
    subscribed.session_timeout_ms = GROUP_SESSION_MS;
    for (topic, reply) in topics.iter().zip(replies) {
        match reply {
            Ok(joined) => {
                let partitions = joined.partitions.iter().map(|(partition, _)| *partition);
                let name = topic.name.to_string();
                subscribed.topics.insert(name, partitions.collect());
                subscribed.member_epoch = subscribed.member_epoch.max(joined.member_epoch);
            }
            Err(error) if concerns_all_topics(&error) => return Err(error),
            // The consumer is not a member in this topic. Its next poll joins, or reports why it
            // cannot.
            Err(_) => {}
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
    let topics = service.select_topics(cx, &selector).await?.topics;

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

/// Joins one of a selector's topics, and returns the reader's partitions and committed offsets. A
/// member is never refused for lack of a free partition, because it may get one in another topic.
pub(super) async fn join(
    service: &Service,
    cx: &Context,
    who: &Identity,
    topic: &Topic,
    anew: bool,
    until: Instant,
) -> ServiceResult<Joined> {
    cx.may_consume(topic.name.as_str(), who.reader.group())?;
    let join = JoinTopic {
        spread: service.reaches(Feature::Selectors),
        ..who.join(topic, true, anew, None)
    };
    cx.join_with_own_offsets(join, |join| service.group(join, until))
        .await
}

/// Returns whether the error of a join is about the reader or its coordinator, not about the topic.
pub(super) fn concerns_all_topics(error: &ServiceError) -> bool {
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
