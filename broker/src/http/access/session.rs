//! `/session`, which reports the caller's identity. It also gives browsers a session cookie,
//! because a browser's `EventSource` cannot send an `Authorization` header.

use crate::auth::{Denied, Principal};
use crate::http::serve::Call;
use crate::http::serve::origin::is_proxied_https;
use crate::service::access::caller::{Session, action, describe};
use crate::service::error::ServiceResult;
use axum::Json;
use axum::extract::MatchedPath;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, header};
use std::time::Duration;

/// The name of the cookie that holds the signed session ticket of a browser.
pub(crate) const COOKIE: &str = "pubsub_session";
/// The lifetime of a browser session.
const LIFE: Duration = Duration::from_secs(8 * 3_600);

/// Returns the caller's identity and grants, and optionally checks one permission.
#[utoipa::path(
    get, path = "/session", tag = "admin",
    params(
        ("topic" = Option<String>, Query, description = "Topic for which to check a permission"),
        ("to" = Option<String>, Query, description = "Permission to check: `publish`, `read` (default) or `manage`"),
    ),
    responses(
        (status = 200, description = "The caller's identity and grants, as known to this \
            broker", body = Session),
    )
)]
pub(crate) async fn session(call: Call) -> ServiceResult<Json<Session>> {
    let mut query = call.query();
    let permission = query.text("to").unwrap_or("read").to_owned();
    if action(&permission).is_none() {
        query.fault("enum", "to", "use publish, read or manage");
    }
    let topic = query.text("topic").map(str::to_owned);
    if topic.is_none() && query.text("to").is_some() {
        query.fault("missing", "topic", "specify the topic to check");
    }
    query.finish()?;
    describe(&call.cx, topic, &permission).map(Json)
}

/// Sets a session cookie for a browser. The cookie is valid for eight hours, or until the caller's grants are revoked.
#[utoipa::path(
    post, path = "/session", tag = "admin",
    responses((status = 200, description = "The session, with an HttpOnly cookie", body = Session))
)]
pub(crate) async fn begin(route: MatchedPath, call: Call) -> ServiceResult<Response> {
    let cookie = session_cookie(&route, &call);
    let cx = call.cx.clone();
    let outcome = session(call).await.and_then(|answer| Ok((cookie?, answer)));
    cx.audit("login", "cluster", outcome.as_ref().err());
    let (cookie, answer) = outcome?;
    Ok((cookie.map(|cookie| [(header::SET_COOKIE, cookie)]), answer).into_response())
}

/// Returns the `Set-Cookie` header of the caller's session; `None` while authentication is off.
pub(crate) fn session_cookie(
    route: &MatchedPath,
    call: &Call,
) -> ServiceResult<Option<HeaderValue>> {
    match call.cx.principal.session_ticket(LIFE)? {
        Some(ticket) => Ok(Some(set_cookie(route, call, COOKIE, &ticket, LIFE))),
        None if matches!(call.cx.principal, Principal::Anybody) => Ok(None),
        None => {
            let why = "cannot start a login session: the brokers need PUBSUB_CLUSTER_SECRET to sign a session, \
                and that variable is not set";
            Err(Denied::Forbidden(why.to_owned()).into())
        }
    }
}

/// Returns a `Set-Cookie` header. A `life` of zero removes the cookie.
///
/// The `Path` attribute is usually omitted. The browser then limits the cookie to the directory of
/// the URL that it requested (RFC 6265, 5.1.4). That directory includes any path prefix of a proxy,
/// which the broker does not know. `Path=/` is set only for a request under `/v1` that did not pass
/// through a proxy, so that the cookie also covers the routes without `/v1`.
pub(crate) fn set_cookie(
    route: &MatchedPath,
    call: &Call,
    name: &str,
    value: &str,
    life: Duration,
) -> HeaderValue {
    let mut names = call.headers.keys().map(http::HeaderName::as_str);
    let proxied = names.any(|name| name == "forwarded" || name.starts_with("x-forwarded-"));
    let path = if !proxied && route.as_str().starts_with("/v1/") {
        "; Path=/"
    } else {
        ""
    };
    let secure = if call.cx.principal.is_encrypted() || is_proxied_https(&call.headers) {
        "; Secure"
    } else {
        ""
    };
    let cookie = format!(
        "{name}={value}; Max-Age={}; HttpOnly; SameSite=Strict{path}{secure}",
        life.as_secs()
    );
    HeaderValue::try_from(cookie).expect("letters, digits and signs that headers take")
}
