//! The routes that the console uses to log in and out. They do not read request bodies, because
//! their callers are not authenticated.
//!
//! A browser scopes a cookie to the directory of the URL that set the cookie. The login and logout
//! routes are therefore directly below `/`, like `/session`, so that their cookies apply to all
//! routes.

use crate::http::access::cookie;
use crate::http::access::session::{COOKIE, session_cookie, set_cookie};
use crate::http::route::Route;
use crate::http::serve::{App, Call};
use crate::login::Callback;
use crate::service::access::authorization::Requires;
use crate::service::error::ServiceResult;
use crate::service::monitoring::console::{
    Permissions, finish_login, login_providers, permissions, start_login,
};
use axum::Json;
use axum::extract::{MatchedPath, State};
use axum::response::{AppendHeaders, IntoResponse, Response};
use http::header::SET_COOKIE;
use serde_json::{Value, json};
use std::time::Duration;

/// The cookie that holds a login attempt until the provider redirects the browser back.
const ATTEMPT_COOKIE: &str = "pubsub_login";
/// How long a user may take to log in at the provider.
const ATTEMPT_LIFE: Duration = Duration::from_secs(15 * 60);

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/login", providers, Requires::Nothing),
        Route::post("/login:start", start, Requires::Nothing),
        Route::post("/login:finish", finish, Requires::Nothing),
        Route::post("/logout", logout, Requires::Nothing),
        Route::get("/ui/permissions", permitted, Requires::Token),
    ]
}

async fn providers(State(app): State<App>) -> Json<Value> {
    Json(json!({ "providers": login_providers(&app) }))
}

async fn start(State(app): State<App>, route: MatchedPath, call: Call) -> ServiceResult<Response> {
    let query = call.query();
    let text = |name| query.text(name).unwrap_or_default();
    let (url, attempt) = start_login(
        &app,
        text("provider"),
        text("redirect_uri"),
        text("prompt") == "login",
    )?;
    let cookie = set_cookie(&route, &call, ATTEMPT_COOKIE, &attempt, ATTEMPT_LIFE);
    Ok(([(SET_COOKIE, cookie)], Json(json!({ "url": url }))).into_response())
}

/// Completes a login. The identity provider redirects the browser to the console page, and the page
/// then calls this route. The provider cannot redirect to this route directly, because the browser
/// would not send the `SameSite=Strict` cookies with a request that comes from another site.
async fn finish(
    State(app): State<App>,
    route: MatchedPath,
    mut call: Call,
) -> ServiceResult<Response> {
    let [code, state, issuer] =
        ["code", "state", "iss"].map(|name| call.query().text(name).map(str::to_owned));
    let code = code.unwrap_or_default();
    let state = state.unwrap_or_default();
    let callback = Callback {
        code: &code,
        state: &state,
        issuer: issuer.as_deref(),
    };
    let cx = finish_login(
        &app,
        &call.cx,
        cookie(&call.headers, ATTEMPT_COOKIE),
        &callback,
    )
    .await?;
    call.cx = cx;
    let session = session_cookie(&route, &call);
    call.cx.audit("login", "cluster", session.as_ref().err());
    let cookies = session?.into_iter().chain([set_cookie(
        &route,
        &call,
        ATTEMPT_COOKIE,
        "",
        Duration::ZERO,
    )]);
    Ok((
        AppendHeaders(cookies.map(|cookie| (SET_COOKIE, cookie))),
        Json(json!({})),
    )
        .into_response())
}

async fn logout(route: MatchedPath, call: Call) -> Response {
    (
        [(
            SET_COOKIE,
            set_cookie(&route, &call, COOKIE, "", Duration::ZERO),
        )],
        Json(json!({})),
    )
        .into_response()
}

async fn permitted(call: Call) -> ServiceResult<Json<Permissions>> {
    let query = call.query();
    permissions(&call.cx, query.text("topic"), query.text("group")).map(Json)
}
