//! Lists the producers of a partition, and aborts a transaction that is open in a partition.

use super::admin::ABORT;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, append as append_error};
use crate::service::router::Operation;
use crate::service::topics::Topic;
use crate::service::transactions::{admin, has_transactions};
use pubsub_core::active_producers::ActiveProducer;
use pubsub_core::group::transactions::State;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::AppendError;
use pubsub_core::peer::request::ListProducers;
use pubsub_core::record::transaction::{Marker, ProducerEpoch};
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;

/// Timeout for a request to a partition's leader.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the Kafka producers of a partition. The list comes from the leader if `forward` is
/// set, and otherwise from this broker's replica.
///
/// # Errors
/// 401, 403 or 404; `NOT_LEADER` if the required replica is not available.
pub(crate) async fn active_producers(
    service: &Service,
    cx: &Context,
    (topic, partition): (&str, u32),
    forward: bool,
) -> ServiceResult<Vec<ActiveProducer>> {
    let at = service.topic_to_read(cx, topic)?.partition(partition)?;
    if forward {
        producers_at_leader(service, at).await
    } else {
        ListProducers(at).run(service).await
    }
}

async fn producers_at_leader(
    service: &Service,
    at: TopicPartition,
) -> ServiceResult<Vec<ActiveProducer>> {
    match service.leader(at) {
        // Until transactions are enabled, another broker may be too old for the request.
        Some(leader) if leader == service.id || has_transactions(service) => {
            service.ask(leader, ListProducers(at)).await
        }
        _ => Err(not_leader(at)),
    }
}

/// Aborts a producer's transaction that blocks a partition.
///
/// If a coordinator knows the transaction, the whole transaction is aborted, in all its
/// partitions. Writing an abort marker to only this partition would let the same transaction
/// commit in its other partitions.
///
/// # Errors
/// 401, 403 or 404; `CONFLICT` if the transaction is being committed; `PRODUCER_FENCED` if the
/// transaction has a different producer epoch.
pub(crate) async fn abort_in_partition(
    service: &Service,
    cx: &Context,
    (name, partition): (&str, u32),
    producer: ProducerEpoch,
) -> ServiceResult<()> {
    cx.audit_if_forbidden(ABORT, name, cx.may_manage_topic(name))?;
    let topic = service.topic_to_describe(cx, name)?;
    let at = topic.partition(partition)?;
    let open = open_transaction(service, at, producer).await?;
    let known = admin::transactions(service, true)
        .await?
        .into_iter()
        .find(|(_, it)| it.producer.id == producer.id);
    match known.map(|(id, it)| (id, it.state, it.producer == producer)) {
        Some((id, State::Ongoing, true)) if !cx.lists_transaction(id.as_str()) => {
            // The caller may not see this transactional id. Use a custom message, because the
            // standard authorization error would reveal the id.
            let detail = "aborting this transaction needs `manage` on its transactional id";
            cx.audit_if_forbidden(
                ABORT,
                id.as_str(),
                Err(ServiceError::new(ProblemCode::Forbidden, detail)),
            )
        }
        Some((id, State::Ongoing, true)) => admin::abort(service, cx, id.as_str(), Some(producer))
            .await
            .map(drop),
        Some((_, State::PrepareCommit, _)) => Err(ServiceError::new(
            ProblemCode::Conflict,
            "the transaction is being committed",
        )),
        Some((_, State::PrepareAbort, _)) => Ok(()),
        // No coordinator knows the transaction, which could simply mean that it has just ended.
        // Treat it as hanging (open, but without a coordinator to end it) only if it was open
        // in the partition both before and after the coordinators were queried.
        _ if open.is_some() && open == open_transaction(service, at, producer).await? => {
            abort_hanging(service, cx, topic, partition, producer).await
        }
        Some((_, State::Ongoing, false)) => Err(other_epoch()),
        _ => Ok(()),
    }
}

/// Returns the first offset of a producer's open transaction.
async fn open_transaction(
    service: &Service,
    at: TopicPartition,
    producer: ProducerEpoch,
) -> ServiceResult<Option<Offset>> {
    let all = producers_at_leader(service, at).await?;
    match all
        .into_iter()
        .find(|it| it.producer.id == producer.id && it.open_since.is_some())
    {
        Some(it) if it.producer != producer => Err(other_epoch()),
        found => Ok(found.and_then(|it| it.open_since)),
    }
}

async fn abort_hanging(
    service: &Service,
    cx: &Context,
    topic: Topic,
    partition: u32,
    producer: ProducerEpoch,
) -> ServiceResult<()> {
    let marker = Marker {
        producer,
        commits: false,
        number: None,
    }
    .batch(crate::clock::trusted_ms());
    let appended = service
        .append_internal(&topic, partition, marker, TIMEOUT)
        .await;
    cx.audit(
        ABORT,
        &format!("{}/{partition}", topic.name),
        appended.as_ref().err(),
    );
    appended.map(drop)
}

fn not_leader(at: TopicPartition) -> ServiceError {
    append_error(&AppendError::NotLeader { leader: None }, at.partition)
}

fn other_epoch() -> ServiceError {
    ServiceError::new(
        ProblemCode::ProducerFenced,
        "the producer's open transaction has another epoch",
    )
}

impl Operation for ListProducers {
    type Reply = Vec<ActiveProducer>;
    const TIMEOUT: Duration = TIMEOUT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at) = self;
        let last_batches = service.replicas.producers(at).await;
        let found = last_batches.zip(service.broker.online_view(at));
        let (last_batches, view) = found.ok_or_else(|| not_leader(at))?;

        let open = view
            .open_transactions()
            .map(|open| (open.producer, open.first_offset));
        Ok(ActiveProducer::all(last_batches, open))
    }
}
