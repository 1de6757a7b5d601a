//! Rejects unknown query parameters, and suggests the name that was probably meant. Silently
//! ignoring a parameter would change what a request does.
//!
//! The accepted parameters come from the OpenAPI document, so new routes are covered automatically.

use crate::http::openapi::{self, Operation};
use crate::http::serve::names::not_known;
use crate::http::serve::query::Query;
use crate::service::error::{ServiceError, UNKNOWN_FIELD};
use axum::extract::Request;
use http::Method;
use pubsub_core::wire::client::FORWARDED_HEADER;
use std::collections::HashMap;
use std::sync::LazyLock;

static OPERATIONS: LazyLock<HashMap<String, Vec<Operation>>> = LazyLock::new(|| {
    let mut by_path: HashMap<String, Vec<Operation>> = HashMap::new();
    for operation in openapi::operations() {
        by_path
            .entry(operation.path.clone())
            .or_default()
            .push(operation);
    }
    by_path
});

fn operation(method: &Method, path: &str) -> Option<&'static Operation> {
    OPERATIONS
        .get(path)?
        .iter()
        .find(|operation| operation.method == *method)
}

/// Validates the query parameters of a request that matched the route template `path`. A request
/// that another broker forwarded is not checked, because that broker may run a newer version that
/// supports more parameters.
///
/// # Errors
/// 422 for parameters that the route does not accept, and for parameters without a value.
pub(crate) fn check(request: &Request, path: Option<&str>) -> Result<(), ServiceError> {
    let Some(text) = request.uri().query().filter(|text| !text.is_empty()) else {
        return Ok(());
    };
    let Some(path) = path else { return Ok(()) };
    if request.headers().contains_key(FORWARDED_HEADER) {
        return Ok(());
    }
    let method = if request.method() == Method::HEAD {
        &Method::GET
    } else {
        request.method()
    };
    match operation(method, path) {
        Some(operation) => operation.check(Query::parse(Some(text))),
        None => Ok(()),
    }
}

impl Operation {
    fn check(&self, mut query: Query<'_>) -> Result<(), ServiceError> {
        let mut faults = vec![];
        for (name, value) in query.given() {
            // Ignore parameters that start with an underscore, because caches and HTTP libraries
            // add such parameters on their own.
            if name.starts_with('_') {
                continue;
            }
            if !self.parameters.iter().any(|known| known == name) {
                faults.push((name.to_owned(), UNKNOWN_FIELD, self.unknown(name)));
            } else if value.is_empty() {
                let msg = "this parameter is empty: set a value, or omit the parameter";
                faults.push((name.to_owned(), "missing", msg.to_owned()));
            }
        }
        for (name, kind, msg) in faults {
            query.fault(kind, &name, msg);
        }
        query.finish()
    }

    fn unknown(&self, name: &str) -> String {
        if self.fields.iter().any(|field| field == name) {
            return format!("send {name} in the body, as a field of the JSON object");
        }
        not_known(
            "parameter",
            name,
            self.parameters.iter().map(String::as_str),
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn asked(method: Method, path: &str, query: &str) -> Option<String> {
        operation(&method, path)
            .unwrap()
            .check(Query::parse(Some(query)))
            .err()
            .map(|error| error.0.detail.to_string())
    }

    #[test]
    fn a_parameter_that_is_misspelt_names_the_right_one() {
        for (method, path, query, meant) in [
            (Method::GET, "/poll", "topic=t&group=g", "group_id?"),
            (Method::GET, "/poll", "topic=t&timeout=200", "timeout_ms?"),
            (
                Method::GET,
                "/topics/{topic}/stream",
                "group=g",
                "group_id?",
            ),
            (
                Method::GET,
                "/topics/{topic}/records",
                "from_offset=3",
                "from?",
            ),
            (
                Method::GET,
                "/topics/{topic}/records",
                "patition=3",
                "partition?",
            ),
            (
                Method::DELETE,
                "/admin/topics/{name}",
                "if-empty=true",
                "if_empty?",
            ),
            (
                Method::POST,
                "/topics/{topic}/publish",
                "key=a",
                "in the body",
            ),
            (Method::POST, "/subscribe", "group_id=a", "in the body"),
            (Method::GET, "/livez", "verbose=1", "accepts none"),
            (Method::GET, "/poll", "topic=t&group_id=", "set a value"),
        ] {
            let said =
                asked(method, path, query).unwrap_or_else(|| panic!("{path}?{query} was taken"));
            assert!(said.contains(meant), "{path}?{query}: {said}");
        }
    }

    #[test]
    fn what_a_route_describes_is_taken_and_so_is_what_libraries_add() {
        assert_eq!(
            asked(
                Method::GET,
                "/poll",
                "topic=t&group_id=g&consumer_id=c&_=1797646553"
            ),
            None
        );
        assert_eq!(
            asked(Method::GET, "/topics/{topic}/records", "local=true"),
            None
        );
        assert_eq!(
            asked(
                Method::DELETE,
                "/admin/topics/{name}",
                "if_empty=true&owner_uid=7&timeout_ms=5"
            ),
            None
        );
    }
}
