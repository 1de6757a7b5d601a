//! Work queues as SQS clients use them: by one name, for a topic and its group.

pub(crate) mod admin;
pub(crate) mod deletion;
pub(crate) mod moves;

use super::{Delivery, Job, mark_ambiguous, take_or_receive, work};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::topics::Topic;
use pubsub_core::control::image::Image;
use pubsub_core::feature::Feature;
use pubsub_core::group::work::{Receipt, Receive, Verdicts, hash_of_key};
use pubsub_core::ids::GroupId;
use pubsub_core::sqs::{Origin, group_of};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::sqs::{SqsCredentials, SqsQueue, is_fifo};
use pubsub_core::wire::work::{AckBody, TakeBody};
use serde_json::{Map, Value};

/// The last error of a job whose consumer has set its visibility timeout to zero.
const MADE_VISIBLE: &str = "the consumer made the message visible again";

/// A topic that has the setting `sqs`.
pub(crate) struct Queue {
    pub(crate) topic: Topic,
    group: GroupId,
}

impl Queue {
    /// Returns a topic's queue, even if its creation or its deletion is pending.
    pub(crate) fn of(topic: Topic) -> Option<Self> {
        let group = group_of(&topic.entry)?;
        Some(Self { topic, group })
    }

    fn ready(topic: Topic) -> Option<Self> {
        Self::of(topic)
            .filter(|queue| queue.sqs().pending.is_none() && queue.sqs().deleted_before.is_none())
    }

    fn in_image(image: &Image, name: &str) -> Option<Self> {
        let (id, _) = image.topic_by_name(&name.try_into().ok()?)?;
        Self::ready(Topic::of(image, id)?)
    }

    pub(crate) fn name(&self) -> &str {
        self.topic.name.as_str()
    }

    pub(crate) fn sqs(&self) -> &SqsQueue {
        let sqs = self.topic.entry.config.sqs.as_ref();
        sqs.expect("a queue is made from a topic with this setting")
    }

    pub(crate) fn is_fifo(&self) -> bool {
        is_fifo(self.name())
    }

    /// Returns where one of the queue's messages was first stored.
    pub(crate) fn origin(&self, job: &Job, headers: &Map<String, Value>) -> Origin {
        let place = (job.receipt.partition, job.receipt.offset);
        Origin::of(&self.topic.name, place, job.record().timestamp_ms, headers)
    }
}

/// What a consumer asks for.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) jobs_max: u32,
    pub(crate) wait_ms: u64,
    /// Replaces the queue's visibility timeout.
    pub(crate) timeout_ms: Option<u64>,
    /// A request with the same id gets the same messages again.
    pub(crate) attempt_id: Option<&'a str>,
}

/// Returns whether every broker encrypts the records that it stores.
pub(crate) fn is_encrypted(service: &Service) -> bool {
    let image = service.current_image();
    image.is_some_and(|image| image.brokers.values().all(|it| it.sealed == Some(true)))
}

/// Returns a queue on which the caller has any permission.
///
/// # Errors
/// 401, 403 or 503; `TOPIC_NOT_FOUND` also for a topic that is not a queue.
pub(crate) async fn find(service: &Service, cx: &Context, name: &str) -> ServiceResult<Queue> {
    cx.may_describe_topic(name)?;
    match Queue::ready(service.topic(cx, name).await?) {
        Some(queue) => Ok(queue),
        None => Box::pin(find_current(service, cx, name)).await,
    }
}

/// Like [`find`], but reflects every change that any broker has acknowledged.
pub(crate) async fn find_current(
    service: &Service,
    cx: &Context,
    name: &str,
) -> ServiceResult<Queue> {
    cx.may_describe_topic(name)?;
    service.confirmed_image().await?;
    Queue::ready(service.topic(cx, name).await?).ok_or_else(|| topic_not_found(name))
}

/// Returns the queues that the caller may see.
pub(crate) async fn list(service: &Service, cx: &Context) -> ServiceResult<Vec<Queue>> {
    cx.is_authenticated()?;
    let image = service.confirmed_image().await?;
    let topics = cx.listed_topics(&image, false);
    let queues = topics.filter_map(|(id, _)| Queue::ready(Topic::of(&image, id)?));
    Ok(queues.collect())
}

/// Waits for jobs. Those of one group in a FIFO queue are together, and in order.
pub(crate) async fn receive(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    wanted: Wanted<'_>,
) -> ServiceResult<Delivery> {
    let timeout_ms = wanted.timeout_ms.or(queue.sqs().stays_visible.then_some(0));
    let mut request = TakeBody::new(AckBody::new(queue.name(), queue.group.clone()));
    request.max_records = Some(wanted.jobs_max);
    request.timeout_ms = Some(wanted.wait_ms);
    request.ack_wait_ms = timeout_ms.filter(|ms| *ms > 0);

    cx.may_consume(queue.name(), Some(&queue.group))?;
    let receive = service.adopts(Feature::Release0_6).await.then(|| Receive {
        takes_runs: queue.is_fifo(),
        attempt_id: wanted.attempt_id.map(|id| hash_of_key(id.as_bytes())),
        ..Receive::default()
    });
    let mut delivery = take_or_receive(service, cx, request, receive).await?;
    if queue.is_fifo() {
        delivery.jobs.sort_by_key(|job| job.receipt.delivery);
    }

    if timeout_ms == Some(0) && !delivery.jobs.is_empty() {
        let receipts = delivery.jobs.iter().map(|job| job.receipt).collect();
        change_visibility(service, cx, queue, receipts, 0).await?;
    }
    Ok(delivery)
}

/// Acknowledges jobs. A FIFO queue returns the receipts that have expired. Any other queue accepts
/// those, and ignores the receipts that it does not know.
pub(crate) async fn delete(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    receipts: Vec<Receipt>,
) -> ServiceResult<Vec<Receipt>> {
    let mut verdicts = Verdicts::default();
    if queue.is_fifo() {
        verdicts.done = receipts;
        return report(service, cx, queue, verdicts).await;
    }

    verdicts.delete = receipts;
    report(service, cx, queue, verdicts).await?;
    Ok(Vec::new())
}

/// Restarts the timeout of jobs in flight. Returns the receipts that have expired.
pub(crate) async fn change_visibility(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    receipts: Vec<Receipt>,
    timeout_ms: u64,
) -> ServiceResult<Vec<Receipt>> {
    let mut verdicts = Verdicts::default();
    if timeout_ms == 0 {
        verdicts.retry = receipts;
        verdicts.delay_ms = Some(0);
        verdicts.reason = Some(MADE_VISIBLE.to_owned());
    } else {
        verdicts.renew = receipts;
        verdicts.ack_wait_ms = Some(timeout_ms);
    }
    report(service, cx, queue, verdicts).await
}

/// Applies outcomes, and returns the receipts that have expired.
pub(crate) async fn report(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    verdicts: Verdicts,
) -> ServiceResult<Vec<Receipt>> {
    cx.may_consume(queue.name(), Some(&queue.group))?;
    if verdicts.count() == 0 {
        return Ok(Vec::new());
    }

    let worked = work(service, &queue.topic, &queue.group, verdicts, None).await;
    Ok(worked.map_err(mark_ambiguous)?.refused)
}

/// Returns the credentials with which an SQS client acts as the caller.
///
/// # Errors
/// 401; 403 unless the caller has sent a static token; `UNSUPPORTED` if no credentials are needed.
pub(crate) fn credentials(service: &Service, cx: &Context) -> ServiceResult<SqsCredentials> {
    const ACTION: &str = "token.sqs";
    let unsupported = |detail| Err(ServiceError::new(ProblemCode::Unsupported, detail));
    cx.is_authenticated()?;
    if service.access().is_off() {
        return unsupported("authentication is off, so SQS clients can use any credentials");
    }
    if !service.access().has_sqs_secret() {
        return unsupported("the SQS API is off: set PUBSUB_SQS and PUBSUB_SQS_SECRET");
    }

    let credentials = cx.principal.sqs_credentials().ok_or_else(|| {
        let detail =
            "only a token from `pubsub token new` has SQS credentials: send that token itself";
        ServiceError::new(ProblemCode::Forbidden, detail)
    });
    cx.audit(ACTION, "cluster", credentials.as_ref().err());
    credentials
}
