//! Serves queries about delayed records, on the leader of a partition of the internal delay topic.

use super::read::read;
use crate::cluster::delayed::{Led, Question};
use crate::service::Service;
use crate::service::error::{ServiceError, ServiceResult, append, unavailable};
use crate::service::router::Operation;
use crate::service::router::reply::WithBatches;
use pubsub_core::delay::Cancelled;
use pubsub_core::delay::listing::{
    Cancel, CancelSelected, CountSelected, Discard, Found, List, Read, Summary,
};
use pubsub_core::ids::{TopicId, TopicPartition};
use pubsub_core::peer::request::{Delayed, DelayedQuery, Request};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::sync::oneshot;

/// The timeout for sending a request to the task that schedules a partition's delayed records. The
/// same timeout then applies separately to the wait for the response.
const TASK_WAIT: Duration = Duration::from_secs(7);
const PEER_WAIT: Duration = Duration::from_secs(12);

/// A [`Delayed`] request whose query, and so whose reply, has a known type.
pub(in crate::service) struct Query<Q>(pub TopicPartition, pub TopicId, pub Q);

impl<Q: Into<DelayedQuery>> From<Query<Q>> for Request {
    fn from(Query(source, topic, query): Query<Q>) -> Self {
        Delayed(source, topic, query.into()).into()
    }
}

impl Operation for Query<List> {
    type Reply = Summary;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(source, topic, List { from, limit }) = self;
        let question = |reply| Question::List {
            topic,
            from,
            limit,
            reply,
        };
        let summary = ask_as_leader(service, source, question).await?;
        summary.ok_or_else(|| service.no_leader(source))
    }
}

impl Operation for Query<Read> {
    /// The publishes that are still pending, each with one batch.
    type Reply = WithBatches<Vec<Found>>;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(source, topic, Read(origins)) = self;
        let question = |reply| Question::Locate {
            topic,
            origins,
            reply,
        };
        let located = ask_as_leader(service, source, question).await?;
        let located = located.ok_or_else(|| service.no_leader(source))?;
        let (origins, offsets): (Vec<_>, Vec<_>) = located.into_iter().unzip();

        // The read fails if some of the records were delivered and trimmed in the meantime. A retry
        // then omits those records, because they are no longer pending.
        let waiting = read(&service.broker, source, &offsets).await;
        let waiting = waiting
            .ok_or_else(|| unavailable("the delayed records cannot be read now; try again"))?;
        let found = origins.into_iter().zip(&waiting);
        let found = found.map(|(origin, it)| Found {
            origin,
            id: it.id,
            partition: it.wait.to.partition,
        });
        let batches = waiting.iter().map(|it| it.records.clone());
        Ok(WithBatches(found.collect(), batches.collect()))
    }
}

impl Operation for Query<Cancel> {
    type Reply = Cancelled;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(source, topic, Cancel(id)) = self;
        Query(source, topic, CancelSelected(id.into()))
            .run(service)
            .await
    }
}

impl Operation for Query<CountSelected> {
    type Reply = u64;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(source, topic, CountSelected(selection)) = self;
        let question = |reply| Question::CountSelected(topic, selection, reply);
        let count = ask_as_leader(service, source, question).await?;
        count.ok_or_else(|| service.no_leader(source))
    }
}

impl Operation for Query<CancelSelected> {
    type Reply = Cancelled;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(source, topic, CancelSelected(selection)) = self;
        let question = |reply| Question::Cancel {
            topic,
            selection,
            reply,
        };
        let result = ask_as_leader(service, source, question).await?;
        let result = result.ok_or_else(unconfirmed)?;
        result.map_err(|error| append(&error, source.partition))
    }
}

impl Operation for Query<Discard> {
    type Reply = ();
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(source, topic, Discard(generation, offsets)) = self;
        let question = |reply| Question::Discard {
            topic,
            generation,
            offsets,
            reply,
        };
        let result = ask_as_leader(service, source, question).await?;
        let result = result.ok_or_else(unconfirmed)?;
        result.map_err(|error| append(&error, source.partition))
    }
}

/// Succeeds once a scheduler of this broker has committed what it accepted, and has finished its
/// deliveries to the topics.
pub(in crate::service) async fn settle_delayed(
    service: &Service,
    led: Led,
    topics: Vec<TopicId>,
) -> ServiceResult<()> {
    match ask_task(service, led, |reply| Question::Settle(topics, reply)).await? {
        Some(true) => Ok(()),
        Some(false) => Err(unavailable("delayed records are still being delivered")),
        None => Err(service.no_leader(led.0)),
    }
}

/// Like [`ask_task`], but first confirms that this broker still leads. Otherwise its replica could
/// lack records that a new leader has acknowledged.
async fn ask_as_leader<T>(
    service: &Service,
    source: TopicPartition,
    question: impl FnOnce(oneshot::Sender<T>) -> Question,
) -> ServiceResult<Option<T>> {
    let epoch = service.led_view(source)?.leader_epoch;
    if !service.broker.leads(source, epoch).await {
        return Err(service.no_leader(source));
    }
    ask_task(service, (source, epoch), question).await
}

/// Sends a request to the task that schedules the partition's delayed records. Returns `None` if
/// the task received the request but did not respond.
async fn ask_task<T>(
    service: &Service,
    led: Led,
    question: impl FnOnce(oneshot::Sender<T>) -> Question,
) -> ServiceResult<Option<T>> {
    let (reply, response) = oneshot::channel();
    let task = service.delayed.task(led);
    let task = task.ok_or_else(|| service.no_leader(led.0))?;
    let sent = task.send_timeout(question(reply), TASK_WAIT).await;
    sent.map_err(|_| service.no_leader(led.0))?;

    let response = tokio::time::timeout(TASK_WAIT, response).await;
    Ok(response.ok().and_then(Result::ok))
}

pub(super) fn unconfirmed() -> ServiceError {
    let detail =
        "the cancellation was not confirmed, and may or may not take effect; repeat the request";
    ServiceError::new(ProblemCode::OutcomeUnknown, detail)
}
