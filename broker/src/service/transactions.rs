//! Transactions of Kafka producers. These operations make a single attempt, because producers retry
//! on their own.

pub(crate) mod admin;
pub(crate) mod incomplete;
pub(crate) mod producers;

use crate::cluster::groups::members::ask_with;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::groups::members::{
    Member, Refused, authorized_group, commit_with, coordinator_of, forbidden_as,
};
use pubsub_core::feature::Feature;
use pubsub_core::group::GroupError;
use pubsub_core::group::kafka::Annotation;
use pubsub_core::group::requests::{self, Request};
use pubsub_core::group::transactions::{
    InTransaction, Participants, TransactionError, TransactionalId,
};
use pubsub_core::ids::TopicPartition;
use pubsub_core::partition::Role;
use pubsub_core::record::transaction::{ProducerEpoch, TransactionNumber};
use std::collections::BTreeMap;
use std::sync::Once;

/// The error message for a transaction request while `Feature::Transactions` is not enabled yet.
pub(crate) const NOT_ENABLED: &str = "transactions are not available yet: all brokers must be running, and ten minutes must \
    have passed since the last broker was upgraded";

/// A transactional producer, as identified by its request.
#[derive(Clone, Copy)]
pub(crate) struct Transactor<'a> {
    pub(crate) id: &'a str,
    pub(crate) producer: ProducerEpoch,
    /// Whether the request uses version 2 of Kafka's transaction protocol. In that version, a write
    /// implicitly adds its partition to the transaction, and ending a transaction increments the
    /// producer epoch.
    pub(crate) is_version_2: bool,
    /// Whether the request may be forwarded to another broker.
    ///
    /// Forwarding is risky. If a broker is suspended, the client retries elsewhere and continues.
    /// When the broker resumes, it could forward the old request into the client's next
    /// transaction. So this is set only for clients that connect through a single address.
    pub(crate) forward: bool,
}

/// The partitions that a producer may write to in its transaction. A partition's value is `None` if
/// the transaction is known to be open there. Otherwise it is the transaction's number, which the
/// producer's first batch in that partition must carry.
pub(crate) type Verified = BTreeMap<TopicPartition, Option<TransactionNumber>>;

/// The pair of transactional id and producer id that a coordinator last confirmed for a connection.
#[derive(Default)]
pub(crate) struct Confirmed(Option<(TransactionalId, u64)>);

/// Returns whether the cluster's feature level supports transactions.
pub(crate) fn has_transactions(service: &Service) -> bool {
    service.reaches(Feature::Transactions)
}

/// Like [`has_transactions`], but waits briefly for the feature to be enabled. The
/// wait is needed because a new cluster starts without the feature, and enables it only after
/// startup.
pub(crate) async fn await_transactions(service: &Service) -> bool {
    static LOGGED: Once = Once::new();
    let is_enabled = service
        .await_level(Feature::Transactions, coordinator_deadline())
        .await;
    if !is_enabled {
        // Log the cause here, because clients retry silently and do not show it to the user.
        LOGGED.call_once(|| {
            tracing::warn!(
                needs_feature_level = Feature::Transactions.level(),
                "{NOT_ENABLED}"
            )
        });
    }
    is_enabled
}

/// Initializes a transactional producer, or gives a running producer a new epoch. Earlier
/// producers with the same transactional id are fenced.
pub(crate) async fn init_producer(
    service: &Service,
    cx: &Context,
    id: &str,
    timeout_ms: u64,
    current: Option<ProducerEpoch>,
    forward: bool,
) -> Result<ProducerEpoch, Refused> {
    let id = authorized_id(cx, id)?;
    let new_id = new_producer_id(service).await?;
    let init = requests::init_producer(id.clone(), timeout_ms, current, new_id);
    serve_producer(service, &id, init, forward).await
}

/// Adds partitions to the transaction. Returns one result per partition, which is an error if
/// the partition is unknown or the caller may not publish to it. If any result is an error, no
/// partition is added.
pub(crate) async fn add_partitions(
    service: &Service,
    cx: &Context,
    by: Transactor<'_>,
    partitions: &[(&str, u32)],
) -> Result<Vec<ServiceResult<TopicPartition>>, Refused> {
    let id = authorized_id(cx, by.id)?;
    let place = |(name, index): &(&str, u32)| service.topic_to_publish(cx, name)?.partition(*index);
    let places: Vec<_> = partitions.iter().map(place).collect();

    if places.iter().all(Result::is_ok) {
        let participants = Participants::of_partitions(places.iter().flatten().copied());
        let add = requests::add_participants(id.clone(), by.producer, participants);
        serve_producer(service, &id, add, by.forward).await?;
    }
    Ok(places)
}

/// Adds a consumer group to the transaction, so that the transaction can commit offsets for
/// that group.
pub(crate) async fn add_group(
    service: &Service,
    cx: &Context,
    by: Transactor<'_>,
    group: &str,
) -> Result<(), Refused> {
    let id = authorized_id(cx, by.id)?;
    let group = authorized_group(cx, group)?;

    let add = requests::add_participants(id.clone(), by.producer, Participants::of_group(group));
    serve_producer(service, &id, add, by.forward).await?;
    Ok(())
}

/// Verifies that batches for these partitions belong to an open transaction.
///
/// Normally this queries the coordinator. The query is skipped if this broker leads the
/// partition, and its log shows the transaction as open. That shortcut is not used in two
/// cases:
/// - The batch may be forwarded, because it could then reach a later leader.
/// - The cluster has tenants, and `confirmed` does not yet link this producer id to this
///   transactional id. The log stores no transactional ids, so it cannot detect a client that
///   uses another producer's id.
pub(crate) async fn verify_partitions(
    service: &Service,
    cx: &Context,
    by: Transactor<'_>,
    partitions: &[TopicPartition],
    confirmed: &mut Confirmed,
) -> Result<Verified, Refused> {
    let id = authorized_id(cx, by.id)?;
    let claimed = Some((id.clone(), by.producer.id));
    let is_trusted = confirmed.0 == claimed
        || service
            .broker
            .image()
            .is_some_and(|image| image.tenants.is_empty());

    let is_open_here = |at: &TopicPartition| {
        service.broker.view(*at).is_some_and(|view| {
            let view = view.borrow();
            is_trusted && !by.forward && view.role == Role::Leader && view.has_open(by.producer)
        })
    };
    let (open, new): (Vec<_>, Vec<_>) = partitions.iter().copied().partition(is_open_here);

    let mut verified: Verified = open.into_iter().map(|at| (at, None)).collect();
    if !new.is_empty() {
        let number = verify_or_add_again(service, id, by, &new).await?;
        verified.extend(new.into_iter().map(|at| (at, Some(number))));
        confirmed.0 = claimed;
    }
    Ok(verified)
}

/// Commits a group's offsets in the open transaction. First checks with the transaction's
/// coordinator that the group is part of the transaction.
pub(crate) async fn commit_in_transaction(
    service: &Service,
    cx: &Context,
    by: Transactor<'_>,
    member: &Member,
    offsets: &[(&str, u32, i64, &Annotation)],
) -> Result<Vec<Result<(), Refused>>, Refused> {
    let id = authorized_id(cx, by.id)?;
    let group = authorized_group(cx, &member.group)?;
    require_coordinator(service, &group, by.forward)?;

    // Get the transaction's number and send it with the commit. The group uses the number to
    // reject a commit that arrives after the transaction has ended.
    let number = verify(service, id, by, Participants::of_group(group)).await?;
    let transaction = InTransaction {
        producer_id: by.producer.id,
        number,
    };
    commit_with(service, cx, member, offsets, Some(transaction), by.forward).await
}

/// Commits or aborts, and returns the producer id and epoch of the next transaction.
pub(crate) async fn end_transaction(
    service: &Service,
    cx: &Context,
    by: Transactor<'_>,
    commits: bool,
) -> Result<ProducerEpoch, Refused> {
    let id = authorized_id(cx, by.id)?;
    let end = requests::end_transaction(id.clone(), by.producer, commits, by.is_version_2);
    serve_producer(service, &id, end, by.forward).await
}

/// Asks the coordinator to verify that `participants` (partitions or groups) belong to the open
/// transaction, and returns the transaction's number. In version 2 of Kafka's transaction
/// protocol, the request also adds the participants to the transaction.
async fn verify(
    service: &Service,
    id: TransactionalId,
    by: Transactor<'_>,
    participants: Participants,
) -> Result<TransactionNumber, GroupError> {
    let request = if by.is_version_2 {
        requests::add_participants(id.clone(), by.producer, participants)
    } else {
        requests::verify_participants(id.clone(), by.producer, participants)
    };
    // Always allow forwarding here. The client sent its write to the broker that serves the
    // partition or group, which is usually not the transaction's coordinator.
    transact(service, &id, request, true).await
}

/// Like [`verify`], but adds partitions whose topic has been recreated. A producer of version 1 adds
/// a partition once, by name, so its transaction may hold only the deleted topic's partition.
async fn verify_or_add_again(
    service: &Service,
    id: TransactionalId,
    by: Transactor<'_>,
    partitions: &[TopicPartition],
) -> Result<TransactionNumber, GroupError> {
    const NOT_ADDED: GroupError = GroupError::Transaction {
        cause: TransactionError::InvalidState,
    };
    let all = Participants::of_partitions(partitions.iter().copied());
    match verify(service, id.clone(), by, all).await {
        Err(NOT_ADDED) => {}
        verified => return verified,
    }

    let image = service.broker.image().ok_or(NOT_ADDED)?;
    let (recreated, others): (Vec<_>, Vec<_>) = partitions
        .iter()
        .copied()
        .partition(|at| image.was_recreated_since(by.producer.id, at.topic));
    if recreated.is_empty() {
        return Err(NOT_ADDED);
    }

    // Adding begins a transaction if none is open, and the batches do not belong to that one.
    let open = verify(service, id.clone(), by, Participants::of_partitions(others)).await?;
    let recreated = Participants::of_partitions(recreated);
    let add = requests::add_participants(id.clone(), by.producer, recreated);
    let added = transact(service, &id, add, true).await?;
    (added == open).then_some(open).ok_or(NOT_ADDED)
}

fn require_coordinator(
    service: &Service,
    id: &TransactionalId,
    forward: bool,
) -> Result<(), Refused> {
    let is_elsewhere =
        || coordinator_of(service, id.clone()).is_some_and(|coordinator| coordinator != service.id);
    if !forward && is_elsewhere() {
        Err(Refused::NotCoordinator)
    } else {
        Ok(())
    }
}

/// Sends a producer's request to the coordinator of its transactional id. If another broker is
/// the coordinator and `forward` is false, fails with `Refused::NotCoordinator` instead.
async fn serve_producer<R>(
    service: &Service,
    id: &TransactionalId,
    request: Request<R>,
    forward: bool,
) -> Result<R, Refused> {
    require_coordinator(service, id, forward)?;
    Ok(transact(service, id, request, forward).await?)
}

/// Sends a request to the coordinator of a transactional id. If transactions are not enabled
/// yet because the cluster is being upgraded, this function fails as if the coordinator were
/// unavailable. Clients then retry until the upgrade is complete.
async fn transact<R>(
    service: &Service,
    id: &TransactionalId,
    request: Request<R>,
    forward: bool,
) -> Result<R, GroupError> {
    if !await_transactions(service).await {
        return Err(GroupError::Unavailable);
    }
    let reply = ask_with(&service.broker, request, forward).await;

    // The transaction hit one of the coordinator's limits. Log which one, because most Kafka
    // responses have no field for an error message.
    if let Err(error @ GroupError::Transaction { cause }) = &reply
        && matches!(
            cause,
            TransactionError::TooManyIds | TransactionError::TooLarge
        )
    {
        tracing::warn!(transactional_id = id.as_str(), %error, "a transaction was refused");
    }
    reply
}

/// Returns a producer id that shows which deletions of topics preceded it.
pub(crate) async fn new_producer_id(service: &Service) -> Result<u64, Refused> {
    service.adopts(Feature::DeletedNames).await;
    let image = service.image().await.map_err(|_| GroupError::Unavailable)?;
    Ok(image.deletions.producer_id(rand::random()))
}

/// Parses a transactional id, and checks that the caller may write with it.
fn authorized_id(cx: &Context, id: &str) -> Result<TransactionalId, Refused> {
    cx.may_transact(id)
        .map_err(forbidden_as(Refused::ForbiddenTransaction))?;
    TransactionalId::try_from(id).map_err(|_| Refused::InvalidTransactionalId)
}
