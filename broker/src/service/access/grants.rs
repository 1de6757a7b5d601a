//! The secrets of grants: SCRAM passwords on their way in, and verifiers on their way to a backup.

use crate::auth::scram;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use pubsub_core::access::{GrantSpec, GrantSpecs};

/// Replaces the passwords in a grant with verifiers, so that no password leaves this broker.
///
/// # Errors
/// If the grant has SCRAM users: 401 or 403 unless the caller is an administrator, and 422 if
/// the grant is invalid.
pub(crate) async fn hash_passwords(
    service: &Service,
    cx: &Context,
    name: &str,
    mut grant: GrantSpec,
) -> ServiceResult<GrantSpec> {
    if grant.scram_users.is_empty() {
        return Ok(grant);
    }
    cx.audit_if_forbidden("grant.set", name, cx.may_administer())?;
    if let Some(fault) = grant.fault() {
        return Err(ServiceError::field("value_error", &["body"], fault));
    }

    let image = service.image().await?;
    let access = service.access().clone();
    let hashed = tokio::task::spawn_blocking(move || {
        for user in &mut grant.scram_users {
            if let Some(password) = user.password.take() {
                let salt = access.scram_salt(&image, &user.name);
                user.verifier = Some(scram::verifier(&password, &salt));
            }
        }
        grant
    });
    hashed
        .await
        .map_err(|_| unavailable("the broker is shutting down"))
}

/// Returns all grants with the verifiers of their SCRAM users, for a backup.
///
/// # Errors
/// 401 if the caller is not authenticated, 403 if the caller is not an administrator.
pub(crate) async fn export_grants(service: &Service, cx: &Context) -> ServiceResult<GrantSpecs> {
    let allowed = cx.may_administer();
    cx.audit("grant.export", "cluster", allowed.as_ref().err());
    allowed?;
    Ok(service.confirmed_image().await?.grants.as_ref().clone())
}
