//! Consumer groups: membership, committed offsets, descriptions.

pub(crate) mod coordinator;
pub(crate) mod lag;
pub(crate) mod members;
pub(super) mod patterns;
pub(crate) mod reset;
pub(crate) mod retention;

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, group as group_error, past_the_end};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::queue::dead_letters::work_status;
use crate::service::read::offsets::end_of;
use crate::service::read::overwritten::within_read;
use crate::service::read::reader::{
    Committing, Identity, Joining, ReaderSession, instance, reader,
};
use crate::service::topics::Topic;
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::group::{GroupError, Held, Joined, Reader, requests};
use pubsub_core::ids::{GroupId, Offset, TopicId, TopicPartition};
use pubsub_core::partition::Role;
use pubsub_core::wire::admin::{
    AssignedPartition, GroupList, GroupPartition, GroupStatus, GroupSummary, MemberDetail,
};
use pubsub_core::wire::client::{
    BrokerAddress, CommitRequest, Committed, SubscribeRequest, Subscribed, SubscribedPartition,
    Truncation, UnsubscribeRequest, Unsubscribed,
};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// How long a commit waits for this broker's metadata to contain the topic id that it names.
const TOPIC_ID_WAIT: Duration = Duration::from_secs(1);

/// Joins a group, or looks up the committed offsets of a consumer that has no group. Returns the
/// partitions to read, with the offset at which to start in each.
pub(crate) async fn subscribe(
    service: &Service,
    cx: &Context,
    request: SubscribeRequest,
) -> ServiceResult<Subscribed> {
    let instance = request
        .instance
        .map(|text| instance(text, "body"))
        .transpose()?;
    cx.may_consume(&request.topic, request.group_id.as_ref())?;
    let reader = reader(request.group_id, request.consumer_id.as_ref())?;
    let topic = service.topic(cx, &request.topic).await?;
    let anew = instance.is_some() && request.member_epoch.is_none();
    let held = request.member_epoch.map(|member_epoch| Held {
        member_epoch,
        owned: request.owned,
    });
    let who = Identity {
        reader,
        consumer: request.consumer_id,
        instance,
        member_epoch: None,
    };
    let how = Joining {
        standby: request.standby,
        anew,
        held,
        ..Joining::default()
    };
    let Joined {
        member_epoch,
        partitions,
        positioned,
        session_timeout_ms,
        ..
    } = ReaderSession::new(service, cx, &who)
        .join(&topic, how, coordinator_deadline())
        .await?;

    let image = service.image().await?;
    let leaders = image.topics.get(&topic.id).unwrap_or(&topic.entry);
    let partitions: Vec<_> = partitions
        .into_iter()
        .map(|(partition, committed)| SubscribedPartition {
            partition,
            start_offset: request.from_offset.unwrap_or_else(|| behind(committed)),
            committed,
            has_position: positioned.contains(&partition),
            leader: usize::try_from(partition)
                .ok()
                .and_then(|no| leaders.partitions.get(no)?.leader),
        })
        .collect();
    let brokers = image
        .brokers
        .iter()
        .map(|(id, entry)| BrokerAddress {
            broker_id: *id,
            api_base: entry.api_base.clone(),
        })
        .collect();
    let first = partitions.first();
    Ok(Subscribed {
        topic: topic.name.to_string(),
        topic_id: Some(topic.id),
        start_offset: first.map_or(request.from_offset.unwrap_or(0), |first| first.start_offset),
        committed: first.map_or(-1, |first| first.committed),
        replica_id: service.id,
        partitions,
        member_epoch,
        session_timeout_ms,
        brokers,
        truncations: truncations(leaders),
    })
}

fn truncations(topic: &TopicEntry) -> Vec<Truncation> {
    let mut all = Vec::new();
    for (partition, entry) in (0..).zip(&topic.partitions) {
        let losses = entry.losses.since(0);
        all.extend(losses.map(|loss| Truncation::new(partition, loss.end, loss.version)));
    }
    all
}

/// Removes a member from its group.
pub(crate) async fn unsubscribe(
    service: &Service,
    cx: &Context,
    request: UnsubscribeRequest,
) -> ServiceResult<Unsubscribed> {
    cx.may_consume(&request.topic, Some(&request.group_id))?;
    let topic = service.topic(cx, &request.topic).await?;
    let leave = requests::leave(
        request.group_id.clone(),
        request.consumer_id,
        Some(topic.id),
        request.member_epoch,
    );
    service.group(leave, coordinator_deadline()).await?;

    let topic = topic.name.to_string();
    Ok(Unsubscribed {
        topic,
        group_id: request.group_id.into(),
        replica_id: service.id,
    })
}

/// Commits an offset. If `topic_id` is given, the topic must have that id. Otherwise the consumer
/// must have read it, if it was recreated. The commit covers no record that is newer than `read_ms`
/// and has taken the offset of a lost one.
pub(crate) async fn commit(
    service: &Service,
    cx: &Context,
    request: CommitRequest,
    topic_id: Option<TopicId>,
    read_ms: Option<i64>,
) -> ServiceResult<Committed> {
    cx.may_consume(&request.topic, request.group_id.as_ref())?;
    let mut offset = finished(&request)?;
    let instance = request
        .instance
        .map(|text| instance(text, "body"))
        .transpose()?;
    if offset < -1 {
        let detail = "invalid offset: use the offset of the last processed record, or -1 for none";
        return Err(ServiceError::new(ProblemCode::InvalidOffset, detail));
    }
    let topic = topic_with_id(service, cx, &request.topic, topic_id).await?;
    let tp = topic.partition_or_only(request.partition, "body")?;
    let partition = tp.partition;
    if let Some(read_ms) = read_ms {
        let next = Box::pin(within_read(service, &topic, tp, (behind(offset), read_ms))).await?;
        offset = next.cast_signed() - 1;
    }
    if let Ok(offset) = u64::try_from(offset) {
        check_end(service, &topic, tp, offset).await?;
    }
    let reader = match (request.group_id, &request.consumer_id) {
        (Some(group), _) => Reader::Group(group),
        (None, Some(consumer)) => Reader::Consumer(consumer.clone()),
        (None, None) => Reader::Anonymous,
    };
    let who = Identity {
        reader,
        consumer: request.consumer_id,
        instance,
        member_epoch: request.member_epoch,
    };
    let how = if topic_id.is_none() && service.image().await?.is_recreated(topic.id) {
        Committing::Ambiguous
    } else {
        Committing::Explicit
    };
    let until = coordinator_deadline();
    let committed = ReaderSession::new(service, cx, &who)
        .commit(tp, offset, who.member_epoch, how, until)
        .await?;

    Ok(Committed {
        topic: topic.name.to_string(),
        partition,
        committed,
        next_offset: behind(committed),
        replica_id: service.id,
    })
}

/// Looks up a topic by name, and checks that it has not been recreated since it had the id `id`.
async fn topic_with_id(
    service: &Service,
    cx: &Context,
    name: &str,
    id: Option<TopicId>,
) -> ServiceResult<Topic> {
    let topic = service.topic(cx, name).await?;
    let Some(id) = id.filter(|id| *id != topic.id) else {
        return Ok(topic);
    };

    // The client may have read a recreated topic through a broker with newer metadata.
    let knows_id =
        |image: &Image| image.topics.contains_key(&id) || image.tombstones.contains_key(&id);
    service
        .image_where(Instant::now() + TOPIC_ID_WAIT, knows_id)
        .await;
    let topic = service.topic(cx, name).await?;
    if topic.id == id {
        return Ok(topic);
    }

    let detail = format!(
        "topic {name} has another topic_id, so it was deleted and recreated: nothing was committed"
    );
    Err(ServiceError::new(ProblemCode::TopicNotFound, detail))
}

/// Returns the next offset to read after a committed offset.
pub(in crate::service) fn behind(committed: i64) -> Offset {
    u64::try_from(committed.saturating_add(1)).unwrap_or_default()
}

/// Returns the offset of the last processed record, from either `offset` or `next_offset` of the
/// request.
fn finished(request: &CommitRequest) -> ServiceResult<i64> {
    let before = request
        .next_offset
        .map(|next| i64::try_from(next).unwrap_or(i64::MAX) - 1);
    match (request.offset, before) {
        (Some(one), Some(other)) if one != other => {
            let msg = format!(
                "the fields offset ({one}) and next_offset disagree, because next_offset must equal \
                    offset + 1: set only one of the two fields"
            );
            Err(ServiceError::field(
                "value_error",
                &["body", "next_offset"],
                msg,
            ))
        }
        (Some(offset), _) | (None, Some(offset)) => Ok(offset),
        (None, None) => Err(ServiceError::field(
            "missing",
            &["body", "offset"],
            "this field is required",
        )),
    }
}

/// Rejects a commit of an offset that does not exist yet. Otherwise the group would skip all future
/// records up to that offset.
pub(super) async fn check_end(
    service: &Service,
    topic: &Topic,
    tp: TopicPartition,
    offset: Offset,
) -> ServiceResult<()> {
    if let Some(view) = service.broker.view(tp) {
        let seen = view.borrow();
        // On the leader, compare with the log end instead of the high watermark. A new leader's
        // high watermark may be lower than offsets that readers have already seen, but its log end
        // is never lower.
        let known = if seen.role == Role::Leader {
            seen.log_end
        } else {
            seen.high_watermark
        };
        if seen.role != Role::Offline && offset < known {
            return Ok(());
        }
    }
    let end = end_of(service, topic, tp, |end| offset < end).await?;
    if offset < end {
        return Ok(());
    }
    let detail = format!(
        "cannot commit offset {offset}: partition {}/{} has no offset higher than {}",
        topic.name,
        tp.partition,
        i128::from(end) - 1
    );
    Err(past_the_end(detail, tp.partition, end))
}

/// Parses the name of a group that the caller expects to exist. No group can have an invalid name,
/// so an invalid name is reported as "group not found".
pub(crate) fn group_id(text: String) -> ServiceResult<GroupId> {
    GroupId::try_from(text).map_err(|_| group_error(&GroupError::NotFound))
}

/// Lists the groups that the caller may describe.
pub(crate) async fn list(service: &Service, cx: &Context) -> ServiceResult<GroupList> {
    let listed = service
        .group(requests::list(), coordinator_deadline())
        .await?;

    let mut groups = listed.groups;
    groups.retain(|group| cx.lists_group(group.as_str()));
    groups.sort_unstable();
    groups.dedup();
    let groups = groups
        .into_iter()
        .map(|group| GroupSummary {
            group_id: group.into(),
        })
        .collect();
    Ok(GroupList { groups })
}

/// Describes a group, without the topics that the caller may not see.
pub(crate) async fn describe(
    service: &Service,
    cx: &Context,
    group: GroupId,
) -> ServiceResult<GroupStatus> {
    cx.may_describe_group(group.as_str())?;
    let mut description = service.describe_group(&group).await?;
    let image = service.image().await?;
    cx.hide_unseen(&mut description, &image);
    let name_of = |id| image.topics.get(id).map(|entry| entry.name.to_string());
    let members = description
        .members
        .iter()
        .map(|member| MemberDetail {
            consumer_id: member.consumer.to_string(),
            assigned: member
                .assigned
                .iter()
                .filter_map(|(id, partition)| {
                    Some(AssignedPartition {
                        topic: name_of(id)?,
                        partition: *partition,
                    })
                })
                .collect(),
            expires_in_ms: member.expires_in_ms,
        })
        .collect();
    let places = description.places(&image);
    let ends = service
        .broker
        .ends()
        .of(places.keys().copied().collect())
        .await;
    let partitions = places.into_iter().filter_map(|(tp, standing)| {
        let ends = ends.get(&tp);
        let committed = standing.committed;
        let lag = ends.map(|ends| standing.lag(ends));
        let reads = description
            .members
            .iter()
            .find(|member| member.assigned.contains(&(tp.topic, tp.partition)));
        Some(GroupPartition {
            topic: image.topics.get(&tp.topic)?.name.to_string(),
            partition: tp.partition,
            committed,
            next_offset: behind(committed),
            high_watermark: ends.map(|ends| ends.high_watermark),
            lag,
            missed: ends.and_then(|ends| description.missed(&standing, ends)),
            consumer_id: reads.map(|member| member.consumer.to_string()),
            stuck: description.is_stuck(tp, &standing, lag),
            stalled_ms: ends.and_then(|ends| description.stalled_ms(&standing, ends)),
        })
    });
    let work = description
        .working_on
        .iter()
        .filter_map(|working_on| work_status(service, cx, &image, &group, working_on))
        .collect();
    let mut status = GroupStatus::new(
        group.into(),
        description.epoch,
        members,
        partitions.collect(),
        work,
    );
    status.selectors = patterns::statuses(cx, &description.selectors);
    status.assignment = description.summary.map(Into::into);
    Ok(status)
}

/// Deletes an inactive group and its committed offsets.
pub(crate) async fn delete(service: &Service, cx: &Context, group: &GroupId) -> ServiceResult<()> {
    authorize_deletion(service, cx, group).await?;
    service
        .change_group(cx, "group.delete", group, requests::delete(group.clone()))
        .await
}

/// A group's owner can delete it even after losing access to its topics. The exception is a topic
/// that retains records for the group: consumers that then restarted at the end would make it delete
/// records that nobody has processed.
pub(super) async fn authorize_deletion(
    service: &Service,
    cx: &Context,
    group: &GroupId,
) -> ServiceResult<()> {
    let allowed = async {
        cx.may_manage_group(group.as_str())?;
        cx.may_skip_retained(group, &*service.image().await?)
    };
    cx.audit_if_forbidden("group.delete", group.as_str(), allowed.await)
}
