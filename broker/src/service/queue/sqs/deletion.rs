//! Purges and deletes SQS queues.

use super::admin::{alter, contended, may_manage};
use super::{Queue, find_current};
use crate::service::admin::purge::purge_topic;
use crate::service::context::{Context, SYSTEM};
use crate::service::delayed::cancel_or_await_delayed;
use crate::service::error::ServiceResult;
use crate::service::groups::{self, coordinator::coordinator_deadline};
use crate::service::queue::redrive::holds::{self, Holds};
use crate::service::read::offsets::ends_of;
use crate::service::{Service, admin};
use pubsub_core::control::Extras;
use pubsub_core::group::requests;
use pubsub_core::ids::Offset;
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::purge::PurgeRequest;
use std::time::Duration;
use tokio::time::Instant;

/// How long the deletion of a queue waits for its group's coordinator to drop the topic.
const GROUP_DELETION_WAIT: Duration = Duration::from_secs(2);
const GROUP_DELETION_PAUSE: Duration = Duration::from_millis(50);

/// Deletes a queue's messages. The records stay if the topic may have other readers.
pub(crate) async fn purge(service: &Service, cx: &Context, name: &str) -> ServiceResult<()> {
    may_manage(cx, "topic.purge", name)?;
    let queue = find_current(service, cx, name).await?;

    let ends = skip_messages(service, cx, &queue).await?;
    if queue.owns_topic() {
        let holds = holds::of(service, queue.topic.id).await?;
        purge_records(service, cx, &queue, &ends, &holds).await?;
    }
    Ok(())
}

/// Makes a queue's group skip all messages, and returns the offsets before which they are.
async fn skip_messages(
    service: &Service,
    cx: &Context,
    queue: &Queue,
) -> ServiceResult<Vec<Offset>> {
    // These come first, because one that becomes due meanwhile must be among the skipped records.
    if queue.owns_topic() {
        cancel_or_await_delayed(service, cx, &queue.topic).await?;
    }
    let ends = ends_of(service, &queue.topic).await?;
    let skip = requests::skip_jobs(queue.group.clone(), queue.topic.id, ends.clone());
    service
        .change_group(cx, "group.cancel", &queue.group, skip)
        .await?;
    Ok(ends)
}

/// Keeps the records of the messages that a redrive has moved to another queue.
async fn purge_records(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    ends: &[Offset],
    holds: &Holds,
) -> ServiceResult<()> {
    for (partition, end) in (0..).zip(ends) {
        let mut request = PurgeRequest::default();
        request.partition = Some(partition);
        request.before_offset = Some(*holds.get(&partition).map_or(end, |held| end.min(held)));
        purge_topic(
            service,
            cx,
            queue.name(),
            request,
            None,
            coordinator_deadline(),
        )
        .await?;
    }
    Ok(())
}

/// Deletes a queue. A topic that may have other readers stays, and so does its group's progress.
pub(crate) async fn delete(service: &Service, cx: &Context, name: &str) -> ServiceResult<()> {
    may_manage(cx, "topic.delete", name)?;
    let queue = find_current(service, cx, name).await?;

    let remains = if !queue.owns_topic() {
        None
    } else if holds::of(service, queue.topic.id).await?.is_empty() {
        return delete_topic(service, cx, &queue, false).await;
    } else {
        // SQS clients take some messages for moved, but their records are still here.
        let mut hidden = queue.sqs().clone();
        hidden.move_tasks.clear();
        hidden.deleted_before = Some(skip_messages(service, cx, &queue).await?);
        Some(hidden.into())
    };
    let patch = TopicPatch::default().with_sqs(Some(remains));
    let is_done = alter(service, cx, &queue, patch, coordinator_deadline()).await?;
    is_done.then_some(()).ok_or_else(|| contended(name))
}

/// Deletes the topic of a queue that [`delete`] has hidden. That fails while the topic has moved
/// messages, or dead letters that arrived after the deletion.
pub(crate) async fn finish(service: &Service, queue: &Queue) -> ServiceResult<()> {
    let current = service
        .confirmed_image()
        .await?
        .topics
        .get(&queue.topic.id)
        .cloned();
    if current.is_none_or(|it| it.config.sqs != queue.topic.entry.config.sqs) {
        return Ok(());
    }
    let ends = queue.sqs().deleted_before.as_deref().unwrap_or_default();
    let holds = holds::of(service, queue.topic.id).await?;
    if holds.is_empty() {
        purge_records(service, &SYSTEM, queue, ends, &holds).await?;
        delete_topic(service, &SYSTEM, queue, true).await?;
    }
    Ok(())
}

async fn delete_topic(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    if_empty: bool,
) -> ServiceResult<()> {
    let deletion = TopicChange::Delete { if_empty };
    let change = Change::topic(queue.topic.name.clone(), None, deletion).with(Extras {
        only_id: Some(queue.topic.id),
        // `CreateQueue` may have brought a hidden queue back.
        only_queue: if_empty.then(|| (queue.topic.id, queue.sqs().clone().into())),
        ..Extras::default()
    });
    admin::change(service, cx, change, coordinator_deadline()).await?;

    // The queue is gone in any case. A group that stays holds only settings.
    if let Err(error) = delete_group(service, cx, queue).await {
        tracing::debug!(group = %queue.group, %error, "the group of a deleted queue was kept");
    }
    Ok(())
}

/// Deletes the group of a deleted queue, unless it also reads other topics.
async fn delete_group(service: &Service, cx: &Context, queue: &Queue) -> ServiceResult<()> {
    let deadline = Instant::now() + GROUP_DELETION_WAIT;
    loop {
        let group = service.describe_group(&queue.group).await?;
        let image = service.image().await?;
        let mut topics = group.working_on.iter().map(|work| work.topic);
        let mut read = group.committed.iter().map(|(topic, ..)| *topic);
        let exists = |topic| image.topics.contains_key(&topic);
        if topics.any(exists) || read.any(exists) || !group.selectors.is_empty() {
            return Ok(());
        }

        match groups::delete(service, cx, &queue.group).await {
            Err(error)
                if error.code() == ProblemCode::GroupNotEmpty && Instant::now() < deadline =>
            {
                tokio::time::sleep(GROUP_DELETION_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}
