//! Grants, by the API. The operator makes them of `Grant` resources.

use super::{Admin, answer};
use crate::http::serve::{App, Call, Segments};
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::access::{Grant, Grants};
use pubsub_core::peer::Change;
use pubsub_core::wire::error::Problem;
use serde_json::{Value, json};

/// Lists all grants by name. A grant gives tokens or service accounts permissions on topics and groups.
#[utoipa::path(get, path = "/admin/grants", tag = "admin", responses((status = 200, description = "Tokens are shown only as hashes", body = std::collections::BTreeMap<String, Grant>)))]
pub(crate) async fn list(State(app): State<App>, call: Call) -> ServiceResult<Json<Grants>> {
    app.grants(&call.cx).await.map(Json)
}

/// Creates or replaces a grant.
#[utoipa::path(
    put, path = "/admin/grants/{name}", tag = "admin", request_body = Grant,
    params(("name" = String, Path, description = "The grant's name")),
    responses(
        (status = 200, description = "The grant is stored, and every broker enforces it within a \
            second", body = Grant),
        (status = 503, description = "UNAVAILABLE: this error is also returned while any broker runs a \
            version that does not support grants", body = Problem),
    )
)]
pub(crate) async fn put(Segments(name): Segments<String>, admin: Admin) -> ServiceResult<Response> {
    let grant: Grant = admin.whole.json()?;
    let (applied, _) = admin.change(Change::SetGrant(name, grant.clone())).await?;
    Ok(answer(applied.at, grant))
}

/// Revokes a grant.
#[utoipa::path(
    delete, path = "/admin/grants/{name}", tag = "admin",
    params(("name" = String, Path, description = "The grant's name")),
    responses(
        (status = 200, description = "The grant is revoked. Open streams and polls that depend on it end \
            within seconds", body = Value),
        (status = 404, description = "GRANT_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn remove(Segments(name): Segments<String>, admin: Admin) -> ServiceResult<Response> {
    let (applied, _) = admin.change(Change::DeleteGrant(name.clone())).await?;
    Ok(answer(applied.at, json!({"status": "ok", "grant": name})))
}

/// Replaces the public keys that verify Kubernetes service account tokens. The operator calls this.
#[utoipa::path(
    put, path = "/admin/account-keys", tag = "admin", request_body = Value,
    responses(
        (status = 200, description = "Committed", body = Value),
    )
)]
pub(crate) async fn put_account_keys(admin: Admin) -> ServiceResult<Response> {
    let keys: Value = admin.whole.json()?;
    let (applied, _) = admin.change(Change::SetAccountKeys(keys)).await?;
    Ok(answer(applied.at, json!({"status": "ok"})))
}
