//! Operations that only the console needs: logging in with an OIDC provider, finding out which
//! controls the caller may use, and summarizing all topics and groups.

pub(crate) mod groups;
pub(in crate::service) mod reporter;
pub(crate) mod topics;

use crate::auth::{Denied, LoginProvider};
use crate::login::{Attempt, Callback, LoginError};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use pubsub_core::access::{Action, What};
use serde::Serialize;

/// The caller's permissions. The console hides the controls that the caller may not use. This is
/// only a convenience, because each operation still performs its own authorization check.
#[derive(Serialize)]
pub(crate) struct Permissions {
    /// The caller's name, or `None` if the caller is not signed in.
    subject: Option<String>,
    administer: bool,
    monitor: bool,
    /// Whether there is at least one topic name that the caller is allowed to create.
    create: bool,
    /// The permissions on the topic or group that the request names.
    read: bool,
    publish: bool,
    manage: bool,
}

/// Returns the caller's permissions, including those on one topic or group.
pub(crate) fn permissions(
    cx: &Context,
    topic: Option<&str>,
    group: Option<&str>,
) -> ServiceResult<Permissions> {
    cx.is_authenticated()?;
    let principal = &cx.principal;
    let what = topic.map(What::Topic).or(group.map(What::Group));
    let holds = |action| what.is_some_and(|what| principal.holds(action, what));
    Ok(Permissions {
        subject: principal
            .rights()
            .and_then(Result::ok)
            .map(|_| principal.name()),
        administer: principal.holds(Action::Manage, What::Cluster),
        monitor: principal.monitors(),
        create: principal.manages_some_topic(),
        read: holds(Action::Read),
        publish: holds(Action::Publish),
        manage: holds(Action::Manage),
    })
}

impl From<LoginError> for ServiceError {
    fn from(error: LoginError) -> Self {
        let detail = error.to_string();
        match error {
            LoginError::Redirect => Self::field("value_error", &["query", "redirect_uri"], detail),
            LoginError::Mismatch(_) | LoginError::Refused(_) => Denied::Unknown(detail).into(),
            LoginError::Unavailable(_) => unavailable(detail),
        }
    }
}

/// Returns the names of the providers at which a user can log in.
pub(crate) fn login_providers(service: &Service) -> Vec<String> {
    service
        .access()
        .login_providers()
        .into_iter()
        .map(|provider| provider.name)
        .collect()
}

fn login_provider(service: &Service, name: &str) -> ServiceResult<LoginProvider> {
    let found = service
        .access()
        .login_providers()
        .into_iter()
        .find(|provider| provider.name == name);
    found.ok_or_else(|| {
        unavailable("this broker has no such login provider, or has not reached it yet")
    })
}

/// Starts a login. Returns the provider's URL to send the browser to, and the encoded login
/// attempt, which the browser must present to finish the login.
pub(crate) fn start_login(
    service: &Service,
    provider: &str,
    redirect_uri: &str,
    prompt: bool,
) -> ServiceResult<(String, String)> {
    let provider = login_provider(service, provider)?;
    let attempt = Attempt::new(&provider.name, redirect_uri)?;
    Ok((
        attempt.authorization_url(&provider, prompt)?.into(),
        attempt.encode(),
    ))
}

/// Completes a login, and returns the context of the user.
///
/// # Errors
/// 401 if the provider rejects the login, or its response is not valid for the attempt. 503 if
/// the provider is not available.
pub(crate) async fn finish_login(
    service: &Service,
    cx: &Context,
    attempt: Option<&str>,
    callback: &Callback<'_>,
) -> ServiceResult<Context> {
    let missing = "this browser has not started a login, or it took too long; sign in again";
    let attempt = attempt
        .and_then(Attempt::decode)
        .ok_or_else(|| Denied::Unknown(missing.to_owned()))?;
    let provider = login_provider(service, &attempt.provider)?;
    let token = attempt.redeem(&provider, callback).await?;
    let principal = service
        .access()
        .who_logged_in(&provider.name, &token, cx.via)
        .await;
    // Fail if the token is not valid. `is_authenticated` is not used here, because it accepts
    // invalid tokens when authentication is in `warn` mode, where rejections are only logged.
    principal.rights().transpose()?;
    Ok(Context {
        principal,
        ..cx.clone()
    })
}
