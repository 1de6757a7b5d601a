//! Allows requests from web pages that another broker of this cluster serves. The console needs
//! this to fail over when the broker that served it is down. To a browser, each broker is a
//! separate origin. With `pubsub local`, for example, each broker has a different port.
//!
//! Such a page may read responses and make changes, like this broker's own page. The page's origin
//! and the request's host must both be broker addresses from the committed metadata. Addresses from
//! discovery or gossip are not trusted. This is safe because only someone who runs a broker can put
//! an address into the metadata. That person could already do harm without a web page.
//!
//! This module does not allow a request in these cases:
//! - The other broker's address has a path, so other programs may share its origin.
//! - The request's host is not this broker's own address, for example because of a forwarded port
//!   or a foreign host name.
//! - The origin is this broker's own address. The ordinary same-origin check handles that case,
//!   based on what the browser reports.

use super::{EXPOSED_HEADERS, Origins, fits};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{HeaderName, HeaderValue, Method, StatusCode, header};

/// The headers and methods that CORS preflight responses allow. They must be listed because the
/// console uses headers and methods that browsers do not permit without a preflight.
const HEADERS_TAKEN: &str = "content-type, last-event-id";
const METHODS_TAKEN: &str = "GET, POST, PATCH, DELETE";
/// How long browsers may cache a preflight response, in seconds.
const REMEMBERED_SECONDS: &str = "600";

impl Origins {
    /// Returns whether `origin` is the address of another broker in this cluster, and `host` is
    /// this broker's own address.
    pub(crate) fn is_of_broker(&self, origin: &str, host: &str) -> bool {
        let Some(images) = &self.images else {
            return false;
        };
        if !fits(&self.api_base, host) || fits(origin, host) {
            return false;
        }
        let image = images.borrow();
        image
            .iter()
            .flat_map(|image| image.brokers.values())
            .any(|broker| serves(&broker.api_base, origin))
    }
}

/// Returns whether `api_base` is exactly `origin`, with no path.
fn serves(api_base: &str, origin: &str) -> bool {
    let Some((scheme, host)) = api_base.trim_end_matches('/').split_once("://") else {
        return false;
    };
    origin.split_once("://").is_some_and(|(of, _)| of == scheme) && fits(origin, host)
}

/// Handles a cross-origin request from a web page that another broker of this cluster served. Adds
/// the CORS headers that let the page read the response.
pub(crate) async fn answer(origin: HeaderValue, request: Request, next: Next) -> Response {
    // A CORS preflight request.
    let asks = *request.method() == Method::OPTIONS
        && request
            .headers()
            .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = if asks {
        let taken = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, METHODS_TAKEN),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, HEADERS_TAKEN),
            (header::ACCESS_CONTROL_MAX_AGE, REMEMBERED_SECONDS),
        ];
        (StatusCode::NO_CONTENT, taken).into_response()
    } else {
        next.run(request).await
    };
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.append(header::VARY, HeaderValue::from_static("origin"));
    for name in EXPOSED_HEADERS {
        headers.append(
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            HeaderName::from_static(name).into(),
        );
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_a_brokers_only_if_nothing_else_lies_there() {
        const ORIGIN: &str = "http://127.0.0.1:8082";
        for (api_base, is_served) in [
            ("http://127.0.0.1:8082", true),
            ("http://127.0.0.1:8082/", true),
            ("http://127.0.0.1:8082/broker-2", false),
            ("https://127.0.0.1:8082", false),
            ("http://127.0.0.1:8083", false),
            ("127.0.0.1:8082", false),
        ] {
            assert_eq!(serves(api_base, ORIGIN), is_served, "{api_base}");
        }
        assert!(
            serves("http://b.example:80", "http://b.example"),
            "a port that follows from the scheme"
        );
        assert!(!serves("http://127.0.0.1:8082", "null"));
    }
}
