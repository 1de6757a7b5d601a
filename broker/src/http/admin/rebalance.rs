//! Routes that rebalance partitions, place replicas manually, and remove brokers from the cluster.

use super::{Admin, answer, broker_in_path};
use crate::http::serve::{App, Call, Segments};
use crate::service::admin::{named, rebalance};
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::TopicDescription;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::rebalance::{BrokerForgotten, RebalancePlan};

/// Returns the state of the running rebalance, or the moves that a new one would make.
#[utoipa::path(
    get, path = "/admin/rebalance", tag = "admin",
    responses((status = 200, description = "The plan, and what each broker carries before and after it", body = RebalancePlan))
)]
pub(crate) async fn rebalance_plan(
    State(app): State<App>,
    call: Call,
) -> ServiceResult<Json<RebalancePlan>> {
    Ok(Json(rebalance::rebalance_plan(&app, &call.cx).await?))
}

/// Starts a rebalance, unless one is running. It evens out replicas and leaders in the background, while the cluster is healthy.
#[utoipa::path(
    post, path = "/admin/rebalance", tag = "admin",
    responses((status = 200, description = "The rebalance has started; `running` becomes false when it ends", body = RebalancePlan))
)]
pub(crate) async fn start_rebalance(admin: Admin) -> ServiceResult<Response> {
    change_and_report(admin, Change::StartRebalance).await
}

/// Stops the rebalance, if one is running. The moves in flight still finish.
#[utoipa::path(
    delete, path = "/admin/rebalance", tag = "admin",
    responses((status = 200, description = "Committed", body = RebalancePlan))
)]
pub(crate) async fn cancel_rebalance(admin: Admin) -> ServiceResult<Response> {
    change_and_report(admin, Change::CancelRebalance).await
}

async fn change_and_report(admin: Admin, change: Change) -> ServiceResult<Response> {
    let (applied, _) = admin.change(change).await?;
    Ok(answer(
        applied.at,
        rebalance::rebalance_plan(&admin.app, &admin.whole.cx).await?,
    ))
}

/// Lets rebalances move the topic's partitions that were placed manually.
#[utoipa::path(
    delete, path = "/admin/topics/{name}/pins", tag = "admin",
    responses((status = 200, description = "Committed", body = TopicDescription))
)]
pub(crate) async fn unpin(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let (at, topic) = admin
        .described(&named(name, "path")?, TopicChange::Unpin)
        .await?;
    Ok(answer(at, topic))
}

/// Removes a drained and stopped broker from the cluster's metadata. A broker with its id can join again later.
#[utoipa::path(
    delete, path = "/admin/brokers/{broker}", tag = "admin",
    responses(
        (status = 200, description = "The cluster does not know the broker, or not any more", body = BrokerForgotten),
        (status = 409, description = "CONFLICT: the broker is a voter, is not drained, or is still running", body = Problem),
    )
)]
pub(crate) async fn forget_broker(
    Segments(broker): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let broker = broker_in_path(&broker)?;
    let (applied, _) = admin.change(Change::ForgetBroker(broker)).await?;
    Ok(answer(applied.at, BrokerForgotten::new(broker)))
}
