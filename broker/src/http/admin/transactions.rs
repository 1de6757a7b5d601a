//! Listing and aborting the transactions of Kafka producers.

use crate::http::serve::{App, Call, Segments, Whole};
use crate::service::error::ServiceResult;
use crate::service::transactions::incomplete::{
    abort_at_offset, abort_incomplete, incomplete_transactions,
};
use axum::Json;
use axum::extract::State;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::transactions::{
    AbortHangingRequest, HangingTransaction, TransactionDetail, TransactionList,
};

/// Lists the incomplete and the hanging transactions of Kafka producers.
#[utoipa::path(
    get, path = "/admin/transactions", tag = "admin",
    params(("topic" = Option<String>, Query, description = "List only the transactions that write to this topic")),
    responses(
        (status = 200, description = "The transactions that the caller may see", body = TransactionList),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn list_transactions(
    State(app): State<App>,
    call: Call,
) -> ServiceResult<Json<TransactionList>> {
    let topic = call.query().text("topic").map(str::to_owned);
    incomplete_transactions(&app, &call.cx, topic.as_deref())
        .await
        .map(Json)
}

/// Aborts the open transaction of a transactional id, as its timeout would.
#[utoipa::path(
    post, path = "/admin/transactions/{transactional_id}/abort", tag = "admin",
    params(("transactional_id" = String, Path, description = "The producer's transactional id")),
    responses(
        (status = 200, description = "The id's newest transaction is durably aborted", body = TransactionDetail),
        (status = 409, description = "CONFLICT: the id is unknown, has no transaction, or has committed it", body = Problem),
    )
)]
pub(crate) async fn abort_transaction(
    State(app): State<App>,
    Segments(id): Segments<String>,
    call: Call,
) -> ServiceResult<Json<TransactionDetail>> {
    abort_incomplete(&app, &call.cx, &id).await.map(Json)
}

/// Aborts a hanging transaction, which has no transactional id any more.
///
/// If a coordinator does know the transaction, it is aborted in all its partitions.
#[utoipa::path(
    post, path = "/admin/transactions/abort", tag = "admin", request_body = AbortHangingRequest,
    responses(
        (status = 200, description = "The transaction has ended", body = HangingTransaction),
        (status = 404, description = "TOPIC_NOT_FOUND, PARTITION_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the partition's oldest open transaction does not begin at this offset, \
            or is being committed", body = Problem),
    )
)]
pub(crate) async fn abort_hanging_transaction(
    State(app): State<App>,
    whole: Whole,
) -> ServiceResult<Json<HangingTransaction>> {
    let AbortHangingRequest {
        topic,
        partition,
        first_offset,
        ..
    } = whole.json()?;
    abort_at_offset(&app, &whole.cx, (&topic, partition), first_offset)
        .await
        .map(Json)
}
