//! The settings and offsets of share groups, for Kafka's admin tools. Changes need the same grants
//! as they do over HTTP.

use super::is_read_only;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, group as group_error, unavailable};
use crate::service::queue::share::{allow_share_groups, start_share_queues};
use crate::service::read::offsets::find_offset;
use crate::service::topics::Topic;
use pubsub_core::group::kafka::share::{Operation, configuration, in_effect};
use pubsub_core::group::work::{DeadLetters, SettingsChange};
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::{GroupId, Offset, TopicPartition};
use pubsub_core::peer::Start;
use std::collections::{BTreeMap, BTreeSet};

/// The offset of a group's first unfinished record in a partition, and its lag if that is known.
pub(crate) type StartAndLag = (Offset, Option<u64>);

/// Returns the Kafka configuration that a group's queues use. The group need not exist.
pub(crate) async fn share_configuration(
    service: &Service,
    cx: &Context,
    group: &GroupId,
) -> ServiceResult<SettingsChange> {
    cx.may_find_group(group.as_str())?;
    let description = service.find_group(group).await?.unwrap_or_default();
    let image = service.image().await?;

    let mut queues = Vec::new();
    for queue in &description.working_on {
        if image.topics.contains_key(&queue.topic) {
            queues.push(&queue.settings);
        }
    }
    Ok(in_effect(configuration(description.selectors), &queues))
}

/// Changes the settings of a group's present and future queues.
pub(crate) async fn configure_share_group(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    mut change: SettingsChange,
    validate_only: bool,
) -> ServiceResult<()> {
    const ACTION: &str = "group.configure";
    may_change_share_group(cx, ACTION, group)?;
    let allowed = may_configure_queues(service, cx, group, &change);
    cx.audit_if_forbidden(ACTION, group.as_str(), allowed.await)?;
    if validate_only || change == SettingsChange::default() {
        return Ok(());
    }

    // Each write of a dead letter is authorized with these grants, also in later queues.
    if matches!(change.dead_letter_topic, Some(DeadLetters::Named(_))) {
        change.dead_letter_principal = cx.principal.to_store();
    }

    allow_share_groups(service).await?;
    let operation = Operation::Configure(Box::new(change));
    let request = requests::share_group(group.clone(), operation);
    service.change_group(cx, ACTION, group, request).await?;
    Ok(())
}

/// Returns a group's progress in the partitions that it has begun, and that the caller may see.
pub(crate) async fn share_offsets(
    service: &Service,
    cx: &Context,
    group: &GroupId,
) -> ServiceResult<BTreeMap<TopicPartition, StartAndLag>> {
    cx.may_describe_group(group.as_str())?;
    let mut description = service.find_group(group).await?.unwrap_or_default();
    let image = service.image().await?;
    cx.hide_unseen(&mut description, &image);

    let mut begun = BTreeSet::new();
    for &(topic, partition, _) in &description.committed {
        begun.insert(TopicPartition { topic, partition });
    }
    let mut places = description.places(&image);
    places.retain(|at, _| begun.contains(at));
    let ends = service.broker.ends().of_leaders(begun).await;

    let progress = places.into_iter().map(|(at, standing)| {
        let start = Offset::try_from(standing.committed.saturating_add(1)).unwrap_or(0);
        (at, (start, ends.get(&at).map(|ends| standing.lag(ends))))
    });
    Ok(progress.collect())
}

/// Looks up a topic in which the caller may reset a group.
pub(crate) fn topic_to_reset(service: &Service, cx: &Context, name: &str) -> ServiceResult<Topic> {
    cx.may_skip_records(name)?;
    service.topic_to_describe(cx, name)
}

/// Makes a share group without members start at the given offset of each partition, or at the
/// nearest one in the log. Creates the group if necessary.
pub(crate) async fn reset_share_group(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    starts: &[(Topic, Vec<(u32, Offset)>)],
) -> ServiceResult<()> {
    const ACTION: &str = "group.reset";
    may_change_share_group(cx, ACTION, group)?;

    let mut topics = Vec::new();
    let mut positions = Vec::new();
    for (topic, partitions) in starts {
        cx.may_skip_records(topic.name.as_str())?;
        topics.push(topic.clone());
        for &(partition, start) in partitions {
            let first = find_offset(service, topic, partition, Start::Earliest).await?;
            let end = find_offset(service, topic, partition, Start::Latest).await?;
            let next = i64::try_from(start.min(end).max(first)).unwrap_or(i64::MAX);
            positions.push((topic.id, partition, next - 1));
        }
    }
    if positions.is_empty() {
        return Ok(());
    }

    if topics.iter().any(is_read_only) {
        return Err(group_error(&GroupError::ReadOnly));
    }
    let description = service.find_group(group).await?.unwrap_or_default();
    if !description.members.is_empty() {
        return Err(group_error(&GroupError::NotEmpty));
    }
    if !start_share_queues(service, group, &topics)
        .await?
        .is_empty()
    {
        return Err(unavailable("a topic's offsets are not known yet"));
    }
    let request = requests::reset(group.clone(), positions);
    service.change_group(cx, ACTION, group, request).await
}

/// Removes topics from a share group without members.
pub(crate) async fn delete_share_queues(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    topics: &[Topic],
) -> ServiceResult<()> {
    const ACTION: &str = "group.delete_offsets";
    may_change_share_group(cx, ACTION, group)?;

    let mut ids = BTreeSet::new();
    for topic in topics {
        cx.may_skip_records(topic.name.as_str())?;
        ids.insert(topic.id);
    }
    if ids.is_empty() {
        return Ok(());
    }

    allow_share_groups(service).await?;
    let request = requests::share_group(group.clone(), Operation::DeleteQueues(ids));
    service.change_group(cx, ACTION, group, request).await?;
    Ok(())
}

fn may_change_share_group(cx: &Context, action: &str, group: &GroupId) -> ServiceResult<()> {
    let allowed = cx.may_manage_group(group.as_str());
    cx.audit_if_forbidden(action, group.as_str(), allowed)
}

/// Requires what changing the settings of each of the group's queues requires over HTTP.
pub(in crate::service::queue) async fn may_configure_queues(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    change: &SettingsChange,
) -> ServiceResult<()> {
    let description = service.find_group(group).await?.unwrap_or_default();
    let image = service.image().await?;
    if change.skips_records() {
        cx.may_skip_retained(group, &image)?;
    }

    let destination = match &change.dead_letter_topic {
        Some(DeadLetters::Named(name)) => Some(name),
        Some(DeadLetters::Usual) | None => None,
    };
    if let Some(destination) = destination {
        cx.may_publish(destination.as_str())?;
        cx.may_use_group(group.as_str())?;
    }

    // The original message would reveal the topic's name.
    let anonymous = |error: ServiceError| {
        let detail = "changing a group's settings needs a grant on each of its topics, with read \
            or manage if the settings skip records, and read if they name a dead-letter topic";
        ServiceError::new(error.code(), detail)
    };
    for queue in &description.working_on {
        // The queue of a deleted topic keeps its settings for the next topic of that name.
        let name = image.topics.get(&queue.topic).map(|entry| &entry.name);
        let Some(name) = name.or(queue.settings.topic_name.as_ref()) else {
            continue;
        };

        cx.may_configure(name.as_str(), change).map_err(anonymous)?;
        if destination.is_some() {
            cx.may_consume(name.as_str(), Some(group))
                .map_err(anonymous)?;
        }
        if destination == Some(name) {
            let msg = "a queue cannot be its own dead-letter topic: specify another topic";
            return Err(ServiceError::field(
                "value_error",
                &["body", "dead_letter_topic"],
                msg,
            ));
        }
    }
    Ok(())
}
