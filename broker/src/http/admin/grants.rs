//! The routes for grants. The operator creates grants from `Grant` resources.

use super::{Admin, answer};
use crate::http::serve::call::header_text;
use crate::http::serve::{App, Call, Segments};
use crate::service::access::grants::{export_grants, hash_passwords};
use crate::service::admin::describe;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use http::header;
use pubsub_core::access::{GrantSpec, GrantSpecs};
use pubsub_core::peer::Change;
use pubsub_core::wire::error::Problem;
use serde_json::{Value, json};

/// The user agent prefixes of older Rust clients. These clients cannot parse users, user groups or
/// the `monitor` permission in a grant, so responses to them omit those parts.
const OLDER_CLIENTS: [&str; 2] = ["pubsub-client/0.1.", "pubsub-client/0.2."];
/// The user agent prefix of the Rust client that can parse neither SCRAM users nor certificates.
const CLIENT_WITHOUT_SCRAM: &str = "pubsub-client/0.3.";
/// The whole user agent of the Rust client that can parse all of a grant but its certificates.
const CLIENT_WITHOUT_CERTIFICATES: &str = "pubsub-client/0.4.0";

/// Lists all grants by name. A grant gives tokens, service accounts or OIDC users permissions on topics and groups.
#[utoipa::path(
    get, path = "/admin/grants", operation_id = "list_grants", tag = "admin",
    params(("verifiers" = Option<bool>, Query, description = "Include the verifiers of SCRAM users, for a backup. \
        The request is audited")),
    responses((status = 200, description = "Tokens are shown only as hashes, and SCRAM users by name", body = std::collections::BTreeMap<String, GrantSpec>))
)]
pub(crate) async fn list(State(app): State<App>, call: Call) -> ServiceResult<Json<GrantSpecs>> {
    let mut query = call.query();
    let is_export = query.flag("verifiers");
    query.finish()?;

    let mut grants = if is_export {
        export_grants(&app, &call.cx).await?
    } else {
        describe::grants(&app, &call.cx).await?
    };

    let agent = header_text(&call.headers, header::USER_AGENT);
    for grant in grants.values_mut() {
        if OLDER_CLIENTS.iter().any(|client| agent.starts_with(client)) {
            *grant = grant.to_grant().into();
        } else if agent.starts_with(CLIENT_WITHOUT_SCRAM) {
            grant.scram_users.clear();
            grant.certificates.clear();
        } else if agent == CLIENT_WITHOUT_CERTIFICATES {
            grant.certificates.clear();
        }
    }
    Ok(Json(grants))
}

/// Creates or replaces a grant.
#[utoipa::path(
    put, path = "/admin/grants/{name}", tag = "admin", request_body = GrantSpec,
    params(("name" = String, Path, description = "The grant's name")),
    responses(
        (status = 200, description = "The grant is stored, and every broker enforces it within a \
            second", body = GrantSpec),
        (status = 503, description = "UNAVAILABLE: this error is also returned while any broker runs a \
            version that does not support grants", body = Problem),
    )
)]
pub(crate) async fn put(Segments(name): Segments<String>, admin: Admin) -> ServiceResult<Response> {
    let grant: GrantSpec = admin.whole.json()?;
    let cx = &admin.whole.cx;
    let grant = hash_passwords(&admin.app, cx, &name, grant).await?;
    let (applied, _) = admin.change(Change::SetGrant(name, grant.clone())).await?;
    Ok(answer(applied.at, grant.without_secrets()))
}

/// Revokes a grant.
#[utoipa::path(
    delete, path = "/admin/grants/{name}", operation_id = "delete_grant", tag = "admin",
    params(("name" = String, Path, description = "The grant's name")),
    responses(
        (status = 200, description = "The grant is revoked. Open streams and polls that depend on it end \
            within seconds", body = Value),
        (status = 404, description = "GRANT_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn remove(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let (applied, _) = admin.change(Change::DeleteGrant(name.clone())).await?;
    Ok(answer(applied.at, json!({"status": "ok", "grant": name})))
}

/// Returns what was last sent to `PUT /admin/account-keys`.
#[utoipa::path(
    get, path = "/admin/account-keys", tag = "admin",
    responses((status = 200, description = "The keys, issuers, audiences and accounts; `null` if none were sent", body = Value))
)]
pub(crate) async fn account_keys(State(app): State<App>, call: Call) -> ServiceResult<Json<Value>> {
    Ok(Json(
        describe::account_keys(&app, &call.cx)
            .await?
            .as_deref()
            .cloned()
            .unwrap_or_default(),
    ))
}

/// Replaces what verifies Kubernetes service account tokens: the public keys, the cluster's issuers and audiences, and the
/// accounts that exist. The operator calls this.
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
