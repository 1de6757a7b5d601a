//! Stores the move tasks of dead-letter queues, and returns messages to the queues in which they
//! failed. The rules are in [`pubsub_core::sqs::moves`].

use super::admin::{alter, contended, describe, may_manage};
use super::{Queue, find_current};
use crate::service::Service;
use crate::service::context::{Context, SYSTEM};
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::queue::Job;
use crate::service::queue::redrive::redrive;
use crate::service::read::offsets::ends_of;
use crate::service::topics::Topic;
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::redrive::{DeadLetterId, RedriveRequest, Redriven};
use pubsub_core::wire::sqs::MoveTask;
use tokio::time::Instant;
use uuid::Uuid;

/// Checks that the caller may start and cancel tasks that move messages out of a queue.
pub(crate) fn authorize(cx: &Context, source: &Queue) -> ServiceResult<()> {
    may_manage(cx, "topic.alter", source.name())?;
    cx.may_consume(source.name(), Some(&source.group))
}

/// Returns a task that is not stored yet.
pub(crate) async fn plan(
    service: &Service,
    cx: &Context,
    source: &Queue,
) -> ServiceResult<MoveTask> {
    let mut task = MoveTask::default();
    task.id = Uuid::now_v7();
    task.principal = cx.principal.to_store();
    task.started_ms = crate::clock::trusted_ms();
    task.to_move = stored_messages(service, source).await?;
    task.ends = ends_of(service, &source.topic).await?;
    Ok(task)
}

/// Counts a queue's visible and invisible messages.
pub(crate) async fn stored_messages(service: &Service, queue: &Queue) -> ServiceResult<u64> {
    let description = describe(service, &SYSTEM, queue).await?;
    Ok(description.visible(service, queue).await? + description.invisible(queue))
}

/// Returns the context in which a task runs.
pub(crate) fn context(service: &Service, task: &MoveTask) -> Context {
    let on_behalf_of = |it| Context::new(service.access().on_behalf_of(it), "sqs", None);
    task.principal
        .clone()
        .map_or_else(|| SYSTEM.clone(), on_behalf_of)
}

/// Returns the current state of a queue, as far as this broker knows it.
pub(crate) async fn refreshed(service: &Service, queue: &Queue) -> ServiceResult<Queue> {
    let image = service.image().await?;
    let current = Topic::of(&image, queue.topic.id).and_then(Queue::ready);
    current.ok_or_else(|| topic_not_found(queue.name()))
}

/// Applies `edit` to a queue's tasks, and returns its result.
pub(crate) async fn change<T, E: From<ServiceError>>(
    service: &Service,
    cx: &Context,
    source: &Queue,
    edit: impl Fn(&mut Vec<MoveTask>) -> Result<T, E>,
) -> Result<T, E> {
    let deadline = coordinator_deadline();
    while Instant::now() < deadline {
        let queue = find_current(service, cx, source.name()).await?;
        let mut sqs = queue.sqs().clone();
        let result = edit(&mut sqs.move_tasks)?;
        if sqs == *queue.sqs() {
            return Ok(result);
        }

        let patch = TopicPatch::default().with_sqs(Some(Some(sqs.into())));
        if alter(service, cx, &queue, patch, deadline).await? {
            return Ok(result);
        }
    }
    Err(contended(source.name()).into())
}

/// Redrives messages of `source` to the queue in which they failed, which also cancels them in
/// `source`. Returns `None` if that queue cannot take them in this way.
pub(crate) async fn return_to(
    service: &Service,
    cx: &Context,
    source: &Queue,
    destination: &Queue,
    jobs: &[&Job],
) -> ServiceResult<Option<Redriven>> {
    let policy = describe(service, cx, destination).await?.settings.redrive;
    if policy.is_none_or(|policy| policy.topic != source.name()) {
        return Ok(None);
    }

    let receipts = jobs.iter().map(|job| job.receipt);
    let ids = receipts.map(|it| DeadLetterId::new(it.partition, it.offset));
    let request = RedriveRequest::new(destination.name(), Some(ids.collect()));
    match redrive(service, cx, destination.group.clone(), request).await {
        Err(error) if error.code() == ProblemCode::Conflict => Ok(None),
        outcome => outcome.map(Some),
    }
}
