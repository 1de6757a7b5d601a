//! Stores the move tasks of dead-letter queues, and returns messages to the queues in which they
//! failed. The rules are in [`pubsub_core::sqs::moves`].

use super::admin::{alter, contended, describe, may_manage};
use super::{Queue, find_current};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found, unavailable};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::queue::Job;
use crate::service::queue::redrive::redrive;
use crate::service::read::offsets::ends_of;
use crate::service::topics::Topic;
use pubsub_core::ids::Offset;
use pubsub_core::sqs::moves;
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

/// Returns a task for this broker that is not stored yet, and the offsets at which it ends.
pub(crate) async fn plan(
    service: &Service,
    cx: &Context,
    source: &Queue,
) -> ServiceResult<(MoveTask, Vec<Offset>)> {
    let description = describe(service, cx, source).await?;
    let runner = moves::runner(&*service.image().await?, service.id);

    let mut task = MoveTask::default();
    task.id = Uuid::now_v7();
    task.runner = runner.ok_or_else(|| unavailable("this broker is not active; try again"))?;
    task.started_ms = crate::clock::trusted_ms();
    task.to_move = description.visible(service, source).await? + description.invisible(source);
    Ok((task, ends_of(service, &source.topic).await?))
}

/// Returns a queue's tasks as far as this broker knows them, newest first.
pub(crate) async fn list(service: &Service, source: &Queue) -> ServiceResult<Vec<MoveTask>> {
    let image = service.image().await?;
    let current = Topic::of(&image, source.topic.id).and_then(Queue::ready);
    let current = current.ok_or_else(|| topic_not_found(source.name()))?;
    Ok(moves::current(&current.sqs().move_tasks, &image))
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
        sqs.move_tasks = moves::current(&sqs.move_tasks, &*service.image().await?);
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
