//! Supports `.` and `..` as names in URL paths, for example as a group's name. URL libraries remove
//! such path segments, even percent-encoded ones. Clients therefore escape these names with the
//! prefix `%1B`, which this module removes.

use http::Uri;
use pubsub_core::wire::client::DOT_NAME_PREFIX;

/// Clients escape the names `.` and `..` in a path by adding `DOT_NAME_PREFIX`. This function
/// replaces each such segment with `%2E` or `%2E%2E`, which is the form that the router, the
/// authorization checks and older brokers understand.
pub(crate) fn unescape(uri: &mut Uri) {
    if !uri.path().contains('%') {
        return;
    }
    let path = uri
        .path()
        .split('/')
        .map(plain)
        .collect::<Vec<_>>()
        .join("/");
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = target.parse().ok().or(parts.path_and_query);
    if let Ok(unescaped) = Uri::from_parts(parts) {
        *uri = unescaped;
    }
}

fn plain(segment: &str) -> &str {
    match segment.split_at_checked(DOT_NAME_PREFIX.len()) {
        Some((prefix, ".")) if prefix.eq_ignore_ascii_case(DOT_NAME_PREFIX) => "%2E",
        Some((prefix, "..")) if prefix.eq_ignore_ascii_case(DOT_NAME_PREFIX) => "%2E%2E",
        Some(_) | None => segment,
    }
}
