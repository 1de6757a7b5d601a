//! The members of Kafka's share groups.

use super::{Refused, authorized_group, forbidden_as};
use crate::cluster::groups::members::ask;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::groups::members::subscribed_topic;
use crate::service::queue::dead_letters::require_destination;
use crate::service::queue::share::{allow_share_groups, start_share_queues};
use crate::service::topics::Topic;
use pubsub_core::feature::Feature;
use pubsub_core::group::kafka::share::{Description, Operation, ShareReply, Subscription};
use pubsub_core::group::kafka::{Assigned, Partitions, Profile};
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::{ConsumerId, GroupId};
use std::collections::BTreeSet;

/// Admits a member or renews its session. Its assignment is every partition of the subscribed
/// topics that have a queue.
pub(crate) async fn share_heartbeat(
    service: &Service,
    cx: &Context,
    group: &str,
    profile: Profile,
    names: Option<BTreeSet<String>>,
) -> Result<Assigned, Refused> {
    let group = authorized_group(cx, group)?;
    let mut subscription = None;
    if let Some(names) = names {
        let (topics, missing) = share_topics(service, cx, &names)?;
        for topic in &topics {
            let has_destination = require_destination(service, topic, &group).await;
            has_destination.map_err(Refused::Topic)?;
        }
        subscription = Some(Subscription { names, missing });
    }

    let operation = Operation::Heartbeat(profile, subscription);
    let ShareReply::Member(member) = change_share_member(service, &group, operation).await? else {
        return Err(GroupError::Unavailable.into());
    };

    // The stored names may be those of another caller, so the error must not reveal them.
    let found = share_topics(service, cx, &member.subscription.names);
    let (topics, _) = found.map_err(without_topic_name)?;
    let unstarted = start_share_queues(service, &group, &topics).await;
    let unstarted = unstarted.map_err(Refused::Topic)?;

    let mut partitions = Partitions::new();
    for topic in topics.iter().filter(|it| !unstarted.contains(&it.id)) {
        partitions.extend((0..topic.partitions()).map(|partition| (topic.id, partition)));
    }
    Ok(Assigned {
        epoch: member.epoch,
        partitions: Some(partitions),
        is_waiting: !unstarted.is_empty(),
    })
}

pub(crate) async fn leave_share_group(
    service: &Service,
    cx: &Context,
    group: &str,
    member: ConsumerId,
) -> Result<(), Refused> {
    let group = authorized_group(cx, group)?;
    let operation = Operation::Leave(member);
    change_share_member(service, &group, operation).await?;
    Ok(())
}

/// Returns a share group's members, without the topics that the caller may not see.
pub(crate) async fn describe_share_group(
    service: &Service,
    cx: &Context,
    group: &str,
) -> Result<Description, Refused> {
    cx.may_describe_group(group)
        .map_err(forbidden_as(Refused::Forbidden))?;
    let group = GroupId::try_from(group).map_err(|_| Refused::InvalidGroup)?;

    // A read must not raise the feature level, below which there are no share groups.
    let image = service.broker.image().ok_or(GroupError::Unavailable)?;
    if !image.has(Feature::ShareGroups) {
        return Err(GroupError::NotFound.into());
    }
    let request = requests::share_group(group, Operation::Describe);
    let ShareReply::Described(mut description) = ask(&service.broker, request).await? else {
        return Err(GroupError::Unavailable.into());
    };

    for member in &mut description.members {
        let Subscription { names, missing } = &mut member.subscription;
        names.retain(|name| cx.lists_topic(name));
        missing.clear();
    }
    Ok(description)
}

async fn change_share_member(
    service: &Service,
    group: &GroupId,
    operation: Operation,
) -> Result<ShareReply, Refused> {
    allow_share_groups(service).await.map_err(Refused::Topic)?;
    let request = requests::share_group(group.clone(), operation);
    Ok(ask(&service.broker, request).await?)
}

/// Returns the subscribed topics that exist, and the names of the others.
fn share_topics(
    service: &Service,
    cx: &Context,
    names: &BTreeSet<String>,
) -> Result<(Vec<Topic>, BTreeSet<String>), Refused> {
    let mut topics = Vec::new();
    let mut missing = BTreeSet::new();
    for name in names {
        match subscribed_topic(service, cx, name)? {
            Some(topic) => topics.push(topic),
            None => _ = missing.insert(name.clone()),
        }
    }
    Ok((topics, missing))
}

fn without_topic_name(refused: Refused) -> Refused {
    match refused {
        Refused::Topic(error) => {
            let detail = "the client may not read a topic that the member subscribes to";
            Refused::Topic(ServiceError::new(error.code(), detail))
        }
        other => other,
    }
}
