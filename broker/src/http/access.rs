//! Rejects a request before its body is read, if the URL alone shows that the caller lacks
//! permission. Each route declares the permission that it requires. A route without such a
//! declaration requires an administrator.

pub(super) mod long_token;
pub(crate) mod session;

use crate::auth::{Access, Principal, Via};
use crate::http::route::Matched;
use crate::http::serve::call::header_text;
use crate::http::serve::query::{Query, decode};
use crate::net::connection::Connection;
use crate::service::access::authorization::Requires;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use axum::extract::Request;
use http::{HeaderMap, Method, header};
use pubsub_core::filter::Filter;
use pubsub_core::wire::error::ProblemCode;
use std::borrow::Cow;

/// The query parameters that select a kind of read that is not for end users.
const NOT_FOR_END_USERS: [&str; 3] = ["group_id", "consumer_id", "topics"];

/// Authenticates a request. A token in the URL must be one for end users. It takes precedence, so
/// that a session cookie in the same browser cannot lift the token's restrictions.
pub(super) fn principal(access: &Access, request: &Request, via: Option<Via>) -> Principal {
    if let Some(token) = request.uri().query().and_then(token_in_query) {
        return access.end_user(&token, via);
    }
    let token = token(request.headers());
    let connection = request.extensions().get::<Connection>();
    let Some(connection) = connection.filter(|_| token.is_none() && !is_from_other_site(request))
    else {
        return access.who(token, via);
    };

    let principal = access.who_connected(connection.certificate(), via);
    if principal.has_unusable_certificate() {
        connection.drain();
    }
    principal
}

/// A browser presents its certificate for the requests of any page, unlike the session cookie.
fn is_from_other_site(request: &Request) -> bool {
    header_text(request.headers(), "sec-fetch-site") == "cross-site"
}

/// Returns the parameter `token`. This runs for every request, so it avoids a full [`Query`].
fn token_in_query(query: &str) -> Option<Cow<'_, str>> {
    let mut pairs = query.rsplit('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(name, _)| decode(name) == "token")?;
    (!value.is_empty()).then(|| decode(value))
}

/// Returns a request's token. It comes from the `Authorization` header, or else from the cookie
/// that [`session`] sets. Browsers need the cookie because their event streams can't send headers.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    if let Some((kind, token)) = header_text(headers, header::AUTHORIZATION).split_once(' ')
        && kind.eq_ignore_ascii_case("bearer")
    {
        return Some(token.trim());
    }
    cookie(headers, session::COOKIE)
}

/// Returns the value of a cookie.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let mut pairs = cookies
        .flat_map(|text| text.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs
        .find(|(name, _)| *name == wanted)
        .map(|(_, value)| value)
}

/// Returns the decoded path segment that matches one of the placeholders `names` in `route`.
fn segment(route: &str, path: &str, names: &[&str]) -> Option<String> {
    let path = path
        .strip_prefix("/v1")
        .filter(|rest| rest.starts_with('/'))
        .unwrap_or(path);
    let mut pairs = route.split('/').zip(path.split('/'));
    let (_, part) = pairs.find(|(pattern, _)| names.contains(pattern))?;
    // `decode` is meant for query strings, and turns `+` into a space. In a path, `+` is a literal
    // plus sign, so escape it first. Otherwise the name that is checked here would differ from the
    // name that the handler acts on.
    Some(decode(&part.replace('+', "%2B")).into_owned())
}

/// Returns the topic that a request adds records to, or `None` if the request adds no records.
pub(super) fn writes_to(request: &Request, route: Matched<'_>) -> Option<String> {
    let writes = matches!(
        route.properties.requires(request.method()),
        Requires::Publish | Requires::Import
    );
    // Only `POST` adds records. A `DELETE` cancels delayed records, which a tenant may do even when
    // it is over its quota.
    segment(route.path, request.uri().path(), &["{topic}"])
        .filter(|_| writes && request.method() == Method::POST)
}

/// Checks that the caller has the permission that a route requires.
///
/// # Errors
/// 401 if the caller is not authenticated, 403 if it lacks the permission. Nothing was changed.
pub(super) fn check(
    cx: &Context,
    request: &Request,
    route: Option<Matched<'_>>,
) -> Result<(), ServiceError> {
    if let Some(unread_token) = request.extensions().get::<ServiceError>() {
        return Err(unread_token.clone());
    }

    let is_checked = !matches!(cx.principal, Principal::System | Principal::Anybody);
    let Some(route) = route.filter(|_| is_checked) else {
        return Ok(());
    };
    let method = request.method();
    let path = request.uri().path();
    let query = Query::parse(request.uri().query());
    let named = |segments, parameter| {
        segment(route.path, path, segments).or_else(|| query.text(parameter).map(str::to_owned))
    };
    let topic = named(&["{topic}", "{name}"], "topic");
    let group = named(&["{group}"], "group_id");
    let requires = route.properties.requires(method);

    if cx.principal.end_user().is_some()
        && route.properties.serves_end_users
        && requires == Requires::Consume
        && NOT_FOR_END_USERS.iter().all(|it| query.text(it).is_none())
        && let Some(topic) = &topic
    {
        return cx.for_filtered_read(topic, Filter::default()).map(drop);
    }

    cx.screen(requires, topic.as_deref(), group.as_deref())
        .inspect_err(|error| {
            // Audit only authorization failures. Any client can send unauthenticated requests, and
            // they must not flood the audit log.
            if route.properties.is_audited(method) && error.code() == ProblemCode::Forbidden {
                cx.audit(&format!("{method} {}", route.path), path, Some(error));
            }
        })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::http::{RouteIndex, openapi, ui};
    use http::HeaderValue;

    fn route_index() -> RouteIndex {
        RouteIndex::new(openapi::all_routes().iter().chain(&ui::routes()))
    }

    #[test]
    fn a_route_that_nobody_thought_of_is_for_administrators() {
        let routes = route_index();
        let requires = |method, path| routes.get(path).requires(&method);
        assert_eq!(
            requires(Method::GET, "/admin/something-new"),
            Requires::Administrator
        );
        assert_eq!(requires(Method::PUT, "/livez"), Requires::Administrator);
        assert_eq!(
            requires(Method::DELETE, "/admin/topics/{name}/replicas/{broker}"),
            Requires::ManageTopic
        );
    }

    #[test]
    fn the_fast_path_for_publishes_is_screened_as_the_route_is() {
        let routes = route_index();
        let publish = routes.get(crate::http::PUBLISH);
        assert_eq!(publish.requires(&Method::POST), Requires::Publish);
    }

    #[test]
    fn changes_and_logins_are_logged_and_records_are_not() {
        let routes = route_index();
        let is_audited = |method, path| routes.get(path).is_audited(&method);
        assert!(is_audited(Method::DELETE, "/admin/topics/{name}"));
        assert!(is_audited(Method::POST, "/session"));
        assert!(!is_audited(Method::GET, "/admin/topics"));
        assert!(!is_audited(Method::POST, "/topics/{topic}/publish"));
    }

    #[test]
    fn names_are_taken_from_the_path_as_the_route_has_it() {
        let found = |path| segment("/topics/{topic}/publish", path, &["{topic}"]);
        assert_eq!(found("/topics/a.b/publish").unwrap(), "a.b");
        assert_eq!(
            found("/v1/topics/a%2Eb/publish").unwrap(),
            "a.b",
            "as it is read later"
        );
        assert_eq!(found("/topics/a+b%20c/publish").unwrap(), "a+b c");
    }

    #[test]
    fn a_token_comes_in_a_header_or_a_cookie() {
        let with = |name, value| HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
        assert_eq!(
            token(&with(header::AUTHORIZATION, "bearer  abc ")),
            Some("abc")
        );
        assert_eq!(token(&with(header::AUTHORIZATION, "Basic abc")), None);
        assert_eq!(
            token(&with(header::COOKIE, "a=b; pubsub_session=abc")),
            Some("abc")
        );
    }
}
