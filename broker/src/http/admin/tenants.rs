//! The routes for tenants. The Kubernetes operator creates tenants from `Tenant` resources.

use super::{Admin, answer};
use crate::http::serve::{App, Call, Segments};
use crate::service::access::tenants;
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::peer::Change;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::tenants::{Tenant, TenantDescription};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

/// Defines a struct that is used only to reject unknown fields in a request, so that a misspelled
/// quota is not silently treated as unlimited. [`Tenant`] itself cannot do this. It must ignore
/// unknown fields, so that clients can read responses from newer brokers.
macro_rules! known_fields {
    ($name:ident { $($field:ident: $type:ty),* }) => {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        #[allow(dead_code)]
        struct $name { $($field: Option<$type>),* }
    };
}

known_fields!(TenantFields {
    prefix: IgnoredAny,
    members: MemberFields,
    quotas: QuotaFields,
    owner: IgnoredAny
});
known_fields!(MemberFields {
    service_accounts: IgnoredAny,
    tokens: IgnoredAny,
    users: IgnoredAny,
    user_groups: IgnoredAny
});
known_fields!(QuotaFields {
    stored_bytes: IgnoredAny,
    partitions: IgnoredAny,
    publish_bytes_per_second: IgnoredAny,
    read_bytes_per_second: IgnoredAny,
    connections: IgnoredAny,
    groups: IgnoredAny,
    replication_factor_min: IgnoredAny,
    replication_factor_max: IgnoredAny,
    pool_percent: IgnoredAny
});

/// Lists tenants with their quotas and usage: all for a caller that may monitor, otherwise its own.
#[utoipa::path(
    get, path = "/admin/tenants", tag = "admin",
    responses((status = 200, description = "Sorted by name", body = Vec<TenantDescription>))
)]
pub(crate) async fn list_tenants(
    State(app): State<App>,
    call: Call,
) -> ServiceResult<Json<Vec<TenantDescription>>> {
    tenants::tenants(&app, &call.cx).await.map(Json)
}

/// Describes a tenant with its quotas and usage.
#[utoipa::path(
    get, path = "/admin/tenants/{name}", tag = "admin",
    params(("name" = String, Path, description = "The tenant's name")),
    responses(
        (status = 200, description = "Only administrators are shown the members", body = TenantDescription),
        (status = 404, description = "TENANT_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn describe_tenant(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Json<TenantDescription>> {
    tenants::tenant(&app, &call.cx, &name).await.map(Json)
}

/// Creates or replaces a tenant.
#[utoipa::path(
    put, path = "/admin/tenants/{name}", tag = "admin", request_body = Tenant,
    params(("name" = String, Path, description = "The tenant's name")),
    responses(
        (status = 200, description = "The tenant is stored, and every broker enforces it within a second",
            body = TenantDescription),
        (status = 409, description = "CONFLICT: the prefix overlaps another tenant's or no longer covers the tenant's \
            topics, or there are too many tenants", body = Problem),
        (status = 503, description = "UNAVAILABLE: this error is also returned while any broker runs a version that \
            does not support tenants", body = Problem),
    )
)]
pub(crate) async fn set_tenant(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let tenant: Tenant = admin.whole.json()?;
    admin.whole.json::<TenantFields>()?;
    let (applied, _) = admin
        .change(Change::SetTenant(name.clone(), Box::new(tenant)))
        .await?;
    Ok(answer(
        applied.at,
        tenants::tenant(&admin.app, &admin.whole.cx, &name).await?,
    ))
}

/// Deletes a tenant. Its topics and groups remain.
#[utoipa::path(
    delete, path = "/admin/tenants/{name}", tag = "admin",
    params(("name" = String, Path, description = "The tenant's name")),
    responses(
        (status = 200, description = "Its members lose their access, and its quotas end", body = Value),
        (status = 404, description = "TENANT_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn delete_tenant(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let (applied, _) = admin.change(Change::DeleteTenant(name.clone())).await?;
    Ok(answer(applied.at, json!({"status": "ok", "tenant": name})))
}
