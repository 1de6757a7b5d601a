//! Serves groups in which a member, rather than the coordinator, assigns the partitions.

use super::{Member, Refused};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::groups::members;
use pubsub_core::group::GroupError;
use pubsub_core::group::classic::{self, MemberError};
use pubsub_core::group::kafka::{Join, Joined, Opaque, Share};
use pubsub_core::group::requests::{self, Request};
use pubsub_core::ids::{ConsumerId, GroupId};
use std::time::Duration;

/// The initial and maximum pause between a waiting member's requests to its coordinator. The pause
/// doubles after each request.
pub(super) const PAUSES: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(400));

/// The assignment that the group leader computed for one member. It consists of the member id, the
/// opaque assignment bytes, and the partitions decoded from those bytes. The partitions are decoded
/// only if the member is a consumer.
pub(crate) type Given = (String, Opaque, Vec<(String, Vec<i32>)>);

/// Joins the group, and waits until every other member has joined or the rebalance has timed
/// out.
pub(super) async fn join_to_assign(
    service: &Service,
    cx: &Context,
    group: &str,
    join: Join,
) -> Result<Joined, Refused> {
    // A member that may not read its partitions would keep them from the others.
    for name in join.required_topics() {
        members::subscribed_topic(service, cx, name)?;
    }

    let id = &join.profile.id;
    let first = |group| requests::join_to_assign(group, join.clone());
    let again = |group| requests::await_join(group, id.clone());
    let joined = match await_reply(service, cx, group, first, again).await {
        // The coordinator has begun to take the assignment over.
        Err(Refused::Member(MemberError::Coordinator(GroupError::Rebalancing))) => {
            await_reply(service, cx, group, first, again).await?
        }
        joined => joined?,
    };

    // What this broker remembers of an earlier membership would take precedence in later requests.
    let member = (members::authorized_group(cx, group)?, id.clone());
    if service.members.knows(member.clone()).await {
        service
            .members
            .request(classic::Request::Leave { member })
            .await?;
    }
    Ok(joined)
}

/// Waits until the group leader has computed the assignment. Returns the protocol type, the
/// name of the assignor, and this member's part of the assignment.
pub(crate) async fn await_share(
    service: &Service,
    cx: &Context,
    member: &Member,
    given: Vec<Given>,
) -> Result<(String, String, Opaque), Refused> {
    let (_, id) = member.authorized(cx)?;
    // The sync reports any other error of this heartbeat.
    let heartbeat = |group| requests::heartbeat(group, id.clone(), member.generation);
    if let Ok(required) = members::coordinate(service, cx, &member.group, heartbeat).await {
        members::may_keep_topics(cx, required.iter().map(String::as_str))?;
    }

    // Keep only the topics that the caller may read. Otherwise a group leader could assign any
    // topic to its group, and then see the group's lag in that topic.
    let readable = |(name, indices): (String, Vec<i32>)| {
        let topic = service.topic_to_read(cx, &name).ok();
        let places = indices
            .into_iter()
            .filter_map(move |index| topic.as_ref()?.partition(index.cast_unsigned()).ok());
        places.map(|at| (at.topic, at.partition))
    };
    let shares = given.into_iter().filter_map(|(to, bytes, topics)| {
        let partitions = topics.into_iter().flat_map(readable).collect();
        Some((ConsumerId::try_from(to).ok()?, Share { bytes, partitions }))
    });
    let shares = shares.collect();

    let first = |group| requests::sync(group, id.clone(), member.generation, shares);
    let again = |group| requests::sync(group, id.clone(), member.generation, Vec::new());
    await_reply(service, cx, &member.group, first, again).await
}

/// Sends the request built by `first` to the coordinator, and then polls with the request built
/// by `again` until a result is ready. The caller's grant is checked for every request. The
/// group's rebalance timeout limits the wait.
async fn await_reply<R>(
    service: &Service,
    cx: &Context,
    group: &str,
    first: impl FnOnce(GroupId) -> Request<Option<R>>,
    again: impl Fn(GroupId) -> Request<Option<R>>,
) -> Result<R, Refused> {
    let mut reply = members::coordinate(service, cx, group, first).await?;
    let mut pause = PAUSES.0;
    loop {
        if let Some(reply) = reply {
            return Ok(reply);
        }
        tokio::time::sleep(pause).await;
        pause = PAUSES.1.min(pause * 2);
        reply = members::coordinate(service, cx, group, &again).await?;
    }
}
