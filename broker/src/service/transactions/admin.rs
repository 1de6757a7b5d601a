//! Listing, describing and aborting transactions, for administrators.

use crate::cluster::groups::members::ask_with;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, group as group_error};
use crate::service::groups::members::admin::require_coordinators;
use crate::service::transactions::has_transactions;
use crate::service::{Service, transactions};
use pubsub_core::group::transactions::{Description, State, TransactionError, TransactionalId};
use pubsub_core::group::{GroupError, requests};
use pubsub_core::record::transaction::ProducerEpoch;
use pubsub_core::wire::error::ProblemCode;

/// The name under which the audit log records the abort of a transaction.
pub(super) const ABORT: &str = "transaction.abort";

const UNKNOWN_ID: GroupError = GroupError::Transaction {
    cause: TransactionError::UnknownId,
};

/// Lists the transactional ids that the caller may describe. Covers the whole cluster if `all`
/// is set, and otherwise only the ids that this broker coordinates.
///
/// # Errors
/// Fails with 401 if the caller is not authenticated, and with 503 while a coordinator is
/// unavailable.
pub(crate) async fn list_transactions(
    service: &Service,
    cx: &Context,
    all: bool,
) -> ServiceResult<Vec<(TransactionalId, Description)>> {
    cx.is_authenticated()?;
    let mut listed = transactions(service, all).await?;
    let image = service.image().await?;

    listed.retain(|(id, _)| cx.lists_transaction(id.as_str()));
    listed
        .iter_mut()
        .for_each(|(_, it)| cx.hide_unseen_participants(&mut it.participants, &image));
    Ok(listed)
}

/// Returns the state of a transactional id, if it exists, without the topics and groups that
/// the caller may not see.
///
/// # Errors
/// Fails with 401 or 403 if the caller may not describe the transactional id, and with 503
/// while the id's coordinator is unavailable.
pub(crate) async fn describe_transaction(
    service: &Service,
    cx: &Context,
    id: &str,
) -> ServiceResult<Option<Description>> {
    cx.may_describe_transaction(id)?;
    let Some(id) = possible_id(service, id).await? else {
        return Ok(None);
    };

    let request = requests::describe_transaction(id.clone());
    match transactions::transact(service, &id, request, true).await {
        Ok(description) => visible_part(service, cx, description).await.map(Some),
        Err(UNKNOWN_ID) => Ok(None),
        Err(error) => Err(group_error(&error)),
    }
}

/// Aborts the open transaction of a transactional id, in the same way as a transaction timeout
/// does. Returns the new state, or `None` if the id does not exist.
///
/// # Errors
/// Returns the same errors as [`describe_transaction`]. Returns 409 if there is
/// nothing to abort, because no transaction has begun or the last transaction was committed.
pub(crate) async fn abort_transaction(
    service: &Service,
    cx: &Context,
    id: &str,
) -> ServiceResult<Option<Description>> {
    abort(service, cx, id, None).await
}

/// Aborts the open transaction of a transactional id. If `producer` is given, aborts it only if
/// it belongs to that producer.
pub(super) async fn abort(
    service: &Service,
    cx: &Context,
    id: &str,
    producer: Option<ProducerEpoch>,
) -> ServiceResult<Option<Description>> {
    cx.audit_if_forbidden(ABORT, id, cx.may_abort_transaction(id))?;

    let service = service.clone();
    let cx = cx.clone();
    let id = id.to_owned();
    // Run in a separate task, so that the audit log entry is written even if the client
    // disconnects.
    let task = tokio::spawn(async move {
        let aborted = send_abort(&service, &cx, &id, producer).await;
        if !matches!(aborted, Ok(None)) {
            cx.audit(ABORT, &id, aborted.as_ref().err());
        }
        aborted
    });
    task.await.map_err(|_| group_error(&GroupError::Unknown))?
}

/// Like [`list_transactions`], but without authorization.
pub(super) async fn transactions(
    service: &Service,
    all: bool,
) -> ServiceResult<Vec<(TransactionalId, Description)>> {
    service.image().await?;
    if !has_transactions(service) {
        return Ok(Vec::new());
    }
    require_coordinators(service).map_err(|error| group_error(&error))?;
    let listed = ask_with(&service.broker, requests::list_transactions(), all).await;
    listed.map_err(|error| group_error(&error))
}

async fn send_abort(
    service: &Service,
    cx: &Context,
    id: &str,
    producer: Option<ProducerEpoch>,
) -> ServiceResult<Option<Description>> {
    let Some(id) = possible_id(service, id).await? else {
        return Ok(None);
    };

    let request = requests::abort_transaction(id.clone(), producer);
    let description = match transactions::transact(service, &id, request, true).await {
        Ok(description) => description,
        Err(UNKNOWN_ID) => return Ok(None),
        // Mark the error as ambiguous, because a request that timed out may still reach the
        // coordinator and abort the transaction.
        Err(error @ GroupError::Unavailable) => return Err(group_error(&error).perhaps_done()),
        Err(error) => return Err(group_error(&error)),
    };

    if !matches!(
        description.state,
        State::PrepareAbort | State::CompleteAbort
    ) {
        let detail = "the transactional id has no open transaction: none has begun, or the last one was committed";
        return Err(ServiceError::new(ProblemCode::Conflict, detail));
    }
    visible_part(service, cx, description).await.map(Some)
}

/// Parses a transactional id. Returns `None` if the id cannot exist, because it is invalid or
/// because the cluster's feature level does not support transactions yet.
async fn possible_id(service: &Service, id: &str) -> ServiceResult<Option<TransactionalId>> {
    // Wait for the cluster metadata first, because `has_transactions` reads the feature level
    // from it.
    service.image().await?;
    let id = TransactionalId::try_from(id).ok();
    Ok(id.filter(|_| has_transactions(service)))
}

/// Removes from `description` the topics and groups that the caller may not see.
async fn visible_part(
    service: &Service,
    cx: &Context,
    mut description: Description,
) -> ServiceResult<Description> {
    let image = service.image().await?;
    cx.hide_unseen_participants(&mut description.participants, &image);
    Ok(description)
}
