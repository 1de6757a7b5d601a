//! Disaster recovery after a majority of the voters have lost their volumes. These routes report
//! the data that a surviving broker still has, and make that broker the only voter.

use super::{Admin, answer, broker_in_path};
use crate::http::serve::{App, Call, Segments};
use crate::service::admin::recovery;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::recovery::VolumeReport;
use pubsub_core::wire::admin::{BrokerDescription, FoundAnewRequest, Remains};
use pubsub_core::wire::error::Problem;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::UtoipaMethodRouter;

/// The metadata and replicas that a broker still has.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RecoveryState {
    #[serde(flatten)]
    remains: Remains,
    /// Details for `pubsub cluster recover`, which may change between releases.
    #[schema(value_type = serde_json::Value)]
    volume: VolumeReport,
}

/// Returns the metadata and replicas that this broker still has, even if it cannot join its cluster.
#[utoipa::path(
    get, path = "/admin/brokers/{broker}/recover", tag = "admin",
    params(("broker" = u32, Path, description = "The broker's id. Send the request directly to that broker")),
    responses(
        (status = 200, description = "The broker's newest metadata, and the replicas that it holds", body = RecoveryState),
        (status = 409, description = "CONFLICT: the id in the path is not this broker's id, or this broker \
            has no cluster metadata", body = Problem),
    )
)]
pub(crate) async fn recovery_state(
    State(app): State<App>,
    Segments(broker): Segments<String>,
    call: Call,
) -> ServiceResult<Json<RecoveryState>> {
    let (remains, volume) = recovery::remains(&app, &call.cx, broker_in_path(&broker)?)?;
    Ok(Json(RecoveryState { remains, volume }))
}

/// Recovers the cluster after a majority of the voters permanently lost their volumes.
///
/// Voters are the brokers that elect the controller. This request makes this broker the only voter.
/// The other brokers then rejoin, and the original voters regain their votes.
/// Records that only the lost volumes held are **lost**.
/// `pubsub cluster recover` chooses the broker and first reports what will be missing.
#[utoipa::path(
    post, path = "/admin/brokers/{broker}/recover", tag = "admin", request_body = FoundAnewRequest,
    params(("broker" = u32, Path, description = "The broker's id. Send the request directly to that broker")),
    responses(
        (status = 200, description = "The broker is now the controller", body = BrokerDescription),
        (status = 409, description = "CONFLICT: the id in the path is not this broker's id, the cluster \
            still has a controller, or a majority of the voters still have their volumes", body = Problem),
    )
)]
pub(crate) async fn recover(
    Segments(broker): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let broker = broker_in_path(&broker)?;
    let request = admin.whole.json::<FoundAnewRequest>()?;
    let (at, described) = recovery::recover(
        &admin.app,
        &admin.whole.cx,
        broker,
        request.lost,
        admin.deadline,
    )
    .await?;
    Ok(answer(at, described))
}

/// Returns the recovery routes. They are served both at `/recover` and at the older path
/// `/found-anew`.
pub(crate) fn routes() -> UtoipaMethodRouter<App> {
    let (schemas, mut described, handlers) = utoipa_axum::routes!(recovery_state, recover);
    let path = "/admin/brokers/{broker}/recover";
    let mut older = described.paths[path].clone();
    for (operation, method, id) in [
        (&mut older.get, "GET", "remains"),
        (&mut older.post, "POST", "found_anew"),
    ] {
        let operation = operation.as_mut().expect("both methods are routed");
        operation.summary = Some(format!("Older name of `{method} {path}`."));
        operation.description = None;
        operation.operation_id = Some(id.to_owned());
    }
    described
        .paths
        .insert("/admin/brokers/{broker}/found-anew".to_owned(), older);
    (schemas, described, handlers)
}
