//! Rejects a request before its body is read, if the URL shows that the service would deny it. A
//! route that is not listed here requires an administrator.

pub(crate) mod session;

use crate::auth::Principal;
use crate::http::serve::call::header_text;
use crate::http::serve::query::{Query, decode};
use crate::service::authorization::Requires;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use axum::extract::Request;
use http::{HeaderMap, Method, header};
use pubsub_core::wire::error::ProblemCode;

/// Returns what a route requires; `None` if it is public.
fn requires(method: &Method, route: &str) -> Option<Requires> {
    Some(match (method.as_str(), route) {
        ("OPTIONS", _) => return None,
        (
            "GET",
            "/livez" | "/readyz" | "/docs" | "/openapi.json" | "/ui" | "/ui/" | "/ui/{file}",
        ) => {
            return None;
        }
        (_, "/") | ("GET", "/login") | ("POST", "/login:start" | "/login:finish" | "/logout") => {
            return None;
        }
        ("GET", "/ui/permissions") => Requires::Token,
        ("POST", "/topics/{topic}/publish") => Requires::Publish,
        ("GET", "/topics/{topic}/delayed") => Requires::Consume,
        ("DELETE", "/topics/{topic}/delayed/{id}") => Requires::Publish,
        ("DELETE", "/topics/{topic}/delayed") => Requires::ManageTopic,
        ("GET", "/topics/{topic}/records" | "/topics/{topic}/stream" | "/poll") => {
            Requires::Consume
        }
        ("GET", "/topics/{topic}/keys/{key}" | "/topics/{topic}/keys/") => Requires::Consume,
        ("GET", "/topics/{topic}/export") => Requires::Consume,
        ("POST", "/topics/{topic}/import/progress") => Requires::ImportProgress,
        ("POST", route) if route.starts_with("/topics/{topic}/import") => Requires::Import,
        ("GET", "/export/progress" | "/export/delayed") => Requires::Token,
        ("GET", "/replicas/{topic}" | "/admin/topics/{name}") => Requires::DescribeTopic,
        ("POST", "/subscribe" | "/unsubscribe" | "/commit" | "/take" | "/ack") => Requires::Token,
        ("POST", "/admin/topics" | "/admin/topics:batch") => Requires::Token,
        ("GET", "/groups" | "/metadata" | "/admin/isr" | "/admin/topics") => Requires::Token,
        ("GET", "/admin/tenants" | "/admin/tenants/{name}") => Requires::Token,
        ("GET", "/groups/{group}/jobs") => Requires::Consume,
        ("POST", "/groups/{group}/retry") => Requires::ManageGroup,
        ("GET", "/groups/{group}" | "/groups/{group}/lag") => Requires::DescribeGroup,
        ("DELETE" | "PATCH", "/groups/{group}") | ("POST", "/groups/{group}/reset") => {
            Requires::ManageGroup
        }
        ("GET", "/groups/{group}/dead-letters") | ("POST", "/groups/{group}/redrive") => {
            Requires::Consume
        }
        ("GET" | "POST", "/session") | ("GET", "/admin/leader" | "/admin/brokers") => {
            Requires::Token
        }
        ("GET", "/admin/rebalance") => Requires::Monitor,
        ("GET", "/admin/overview" | "/admin/events" | "/admin/brokers/{broker}/load") => {
            Requires::Monitor
        }
        ("GET", "/stats" | "/metrics" | "/healthz/cluster") => Requires::Monitor,
        (_, route) if route.starts_with("/admin/transactions") => Requires::Token,
        (_, route) if route.starts_with("/admin/topics/{name}") => Requires::ManageTopic,
        _ => Requires::Administrator,
    })
}

/// Returns a request's token. It comes from the `Authorization` header or, for pages that can't
/// send headers, from the cookie that [`session`] sets.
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
    // In a path, unlike in a query, a plus sign is not a space. Preserve it, so that the name
    // checked here is the name that the handler acts on.
    Some(decode(&part.replace('+', "%2B")).into_owned())
}

/// Returns the topic that a request adds records to, or `None` if the request adds no records.
pub(super) fn writes_to(request: &Request, route: Option<&str>) -> Option<String> {
    let route = route.map(|route| route.strip_prefix("/v1").unwrap_or(route))?;
    let writes = matches!(
        requires(request.method(), route)?,
        Requires::Publish | Requires::Import
    );
    // Only `POST` adds records. A `DELETE` cancels delayed records, which a tenant may do even when
    // it is over its quota.
    segment(route, request.uri().path(), &["{topic}"])
        .filter(|_| writes && request.method() == Method::POST)
}

/// Checks that the caller has the permission that a route requires.
///
/// # Errors
/// 401 if the caller is not authenticated, 403 if it lacks the permission. Nothing was changed.
pub(crate) fn check(
    cx: &Context,
    request: &Request,
    route: Option<&str>,
) -> Result<(), ServiceError> {
    let who = &cx.principal;
    let (Principal::Somebody { .. } | Principal::Undecided, Some(route)) = (who, route) else {
        return Ok(());
    };
    let route = route.strip_prefix("/v1").unwrap_or(route);
    let method = if request.method() == Method::HEAD {
        &Method::GET
    } else {
        request.method()
    };
    let path = request.uri().path();
    let query = Query::parse(request.uri().query());
    let named = |segments, parameter| {
        segment(route, path, segments).or_else(|| query.text(parameter).map(str::to_owned))
    };
    let (topic, group) = (
        named(&["{topic}", "{name}"], "topic"),
        named(&["{group}"], "group_id"),
    );
    let Some(requires) = requires(method, route) else {
        return Ok(());
    };
    cx.screen(requires, topic.as_deref(), group.as_deref())
        .inspect_err(|error| {
            // Audit only authorization failures. Any client can send unauthenticated requests, and
            // they must not flood the audit log.
            if is_audited(method, route) && error.code() == ProblemCode::Forbidden {
                cx.audit(&format!("{method} {route}"), path, Some(error));
            }
        })
}

/// Returns whether requests to a route are audited, which is the case if the route changes anything
/// other than records and committed offsets.
fn is_audited(method: &Method, route: &str) -> bool {
    let reads = [Method::GET, Method::HEAD, Method::OPTIONS].contains(method);
    let is_administrative = ["/admin/", "/groups/", "/session"]
        .iter()
        .any(|start| route.starts_with(start));
    !reads && (is_administrative || route == "/topics/{topic}/delayed")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::HeaderValue;

    #[test]
    fn a_route_that_nobody_thought_of_is_for_administrators() {
        assert_eq!(
            requires(&Method::GET, "/admin/something-new"),
            Some(Requires::Administrator)
        );
        assert_eq!(
            requires(&Method::PUT, "/livez"),
            Some(Requires::Administrator)
        );
        assert_eq!(
            requires(&Method::DELETE, "/admin/topics/{name}/replicas/{broker}"),
            Some(Requires::ManageTopic)
        );
    }

    #[test]
    fn changes_and_logins_are_logged_and_records_are_not() {
        assert!(is_audited(&Method::DELETE, "/admin/topics/{name}"));
        assert!(is_audited(&Method::POST, "/session"));
        assert!(!is_audited(&Method::GET, "/admin/topics"));
        assert!(!is_audited(&Method::POST, "/topics/{topic}/publish"));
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
