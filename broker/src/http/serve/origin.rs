//! Protection against cross-site requests. A web page from another origin can change nothing unless
//! `PUBSUB_CORS_ORIGINS` lists that origin. CORS alone does not ensure this. It only hides the
//! response from the page, and browsers send form-like requests without a preflight.
//!
//! The check relies on request headers that a foreign page cannot forge. No page can set `Origin`,
//! `Host` or `Sec-Fetch-Site`. A page can set custom headers, such as those that proxies add, only
//! if the broker's preflight response allows them. The broker allows custom headers only for listed
//! origins and for the pages of other brokers.
//!
//! Requests between brokers have no `Origin` header, so the check does not apply to them.

mod brokers;

use crate::http::serve::call::header_text;
use crate::http::serve::query::Query;
use crate::service::error::ServiceError;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use pubsub_core::control::image::Image;
use pubsub_core::wire::client::{
    BROKER_HEADER, CLUSTER_ID_HEADER, HIGH_WATERMARK_HEADER, LEADER_EPOCH_HEADER, LOG_END_HEADER,
    METADATA_HEADER, READ_MS_HEADER, REQUEST_ID_HEADER,
};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::selected::NEXT_OFFSET_HEADER;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The response headers that pages of the listed origins may read.
pub(crate) const EXPOSED_HEADERS: [&str; 10] = [
    "retry-after",
    BROKER_HEADER,
    CLUSTER_ID_HEADER,
    LEADER_EPOCH_HEADER,
    HIGH_WATERMARK_HEADER,
    LOG_END_HEADER,
    READ_MS_HEADER,
    NEXT_OFFSET_HEADER,
    METADATA_HEADER,
    REQUEST_ID_HEADER,
];

/// The origins whose web pages may send requests that change the cluster's data or settings.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// The explicitly allowed origins. `*` allows any origin.
    pub named: Vec<String>,
    /// The broker's advertised URL.
    pub api_base: String,
    /// Whether the broker is reachable only from this machine.
    pub on_loopback: bool,
    /// The committed metadata, which names the other brokers.
    pub images: Option<watch::Receiver<Option<Arc<Image>>>>,
}

/// Rejects changes requested by pages from foreign origins.
pub(crate) async fn refuse_foreign(
    State(origins): State<Arc<Origins>>,
    request: Request,
    next: Next,
) -> Response {
    let (uri, headers) = (request.uri(), request.headers());
    let origin = headers.get(header::ORIGIN);
    if let Some(origin) = origin
        && origin
            .to_str()
            .is_ok_and(|origin| origins.is_of_broker(origin, host_of(uri, headers)))
    {
        return brokers::answer(origin.clone(), request, next).await;
    }

    // A browser sends no `Origin` with the GET for an image or a link.
    let is_from_page = origin.is_some() || headers.contains_key("sec-fetch-site");
    if !is_from_page || !is_change(request.method(), uri) || origins.allow(uri, headers) {
        return next.run(request).await;
    }
    let origin = origin.map_or(b"null".as_slice(), HeaderValue::as_bytes);
    let origin: String = String::from_utf8_lossy(origin).chars().take(200).collect();
    let detail = format!(
        "web pages from the origin {origin} are not allowed to make changes; to allow them, add the origin \
         to PUBSUB_CORS_ORIGINS on every broker"
    );
    ServiceError::new(ProblemCode::ForeignOrigin, detail).into_response()
}

/// Returns whether a request can change anything. A read in a consumer's name does: it takes over
/// partitions, and commits a start offset or a confirmed event id.
fn is_change(method: &Method, uri: &Uri) -> bool {
    match *method {
        Method::HEAD | Method::OPTIONS => false,
        Method::GET => Query::parse(uri.query()).text("consumer_id").is_some(),
        _ => true,
    }
}

/// Lets a page of a listed origin read a refusal that was made before the CORS layer ran. Without
/// these headers, the page could not tell an expired token from a network error.
pub(crate) async fn share_refusal(
    State(origins): State<Arc<Origins>>,
    request: Request,
    next: Next,
) -> Response {
    let origin = request.headers().get(header::ORIGIN).cloned();
    let listed = origin.filter(|origin| origin.to_str().is_ok_and(|origin| origins.lists(origin)));
    let mut response = next.run(request).await;

    let headers = response.headers_mut();
    if let Some(origin) = listed
        && !headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN)
    {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        for name in EXPOSED_HEADERS.map(HeaderValue::from_static) {
            headers.append(header::ACCESS_CONTROL_EXPOSE_HEADERS, name);
        }
    }
    response
}

impl Origins {
    fn lists(&self, origin: &str) -> bool {
        let mut named = self.named.iter();
        named.any(|named| named == "*" || named == origin)
    }

    /// Returns whether the page that sent a request is the broker's own, or has an allowed origin.
    fn allow(&self, uri: &Uri, headers: &HeaderMap) -> bool {
        let text = |name: &str| header_text(headers, name);
        let origin = text("origin");
        if self.lists(origin) {
            return true;
        }
        let host = host_of(uri, headers);
        if self.on_loopback && fits(origin, host) && !self.is_local_name(host) {
            // This may be a DNS rebinding attack, in which a foreign host name is made to resolve
            // to this machine. The browser then treats the attacker's page and the broker as the
            // same origin.
            return false;
        }
        match text("sec-fetch-site") {
            "" => {
                let own = [
                    host,
                    first(text("x-forwarded-host")),
                    forwarded(text("forwarded"), "host"),
                ];
                let api_host = self.api_base.split_once("://").map_or("", |(_, host)| host);
                own.into_iter()
                    .chain([api_host])
                    .any(|own| fits(origin, own))
            }
            site => site == "same-origin" || site == "none",
        }
    }

    fn is_local_name(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else {
            return false;
        };
        let name = authority.host().to_ascii_lowercase();
        let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
        let own = self
            .api_base
            .parse::<Uri>()
            .is_ok_and(|base| base.host() == Some(name.as_str()));
        own || name == "localhost"
            || name.ends_with(".localhost")
            || address.is_ok_and(|it| it.is_loopback())
    }
}

/// Returns the host and port that the request is addressed to. This is the address that the browser
/// used, unless a proxy has rewritten it.
pub(crate) fn host_of<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    uri.authority()
        .map_or_else(|| header_text(headers, header::HOST), Authority::as_str)
}

/// Returns whether an origin has this host and port. The scheme's default port may be omitted.
fn fits(origin: &str, host: &str) -> bool {
    let Some((scheme, at)) = origin.split_once("://") else {
        return false;
    };
    let port = if scheme == "https" { ":443" } else { ":80" };
    let bare = |text: &str| text.strip_suffix(port).unwrap_or(text).to_ascii_lowercase();
    !host.is_empty() && bare(at) == bare(host)
}

/// Returns the first entry of a comma-separated header that proxies append to. That entry comes
/// from the proxy that the browser connected to.
fn first(list: &str) -> &str {
    list.split(',').next().unwrap_or_default().trim()
}

/// Returns the value of `parameter` in the first entry of a `Forwarded` header (RFC 7239), or an
/// empty string if the parameter is missing.
fn forwarded<'a>(header: &'a str, parameter: &str) -> &'a str {
    let mut pairs = first(header)
        .split(';')
        .filter_map(|pair| pair.split_once('='));
    let found = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(parameter));
    found.map_or("", |(_, value)| value.trim().trim_matches('"'))
}

/// Returns whether a proxy reports that the browser reached it over HTTPS.
pub(crate) fn is_proxied_https(headers: &HeaderMap) -> bool {
    let text = |name: &str| header_text(headers, name);
    let schemes = [
        first(text("x-forwarded-proto")),
        forwarded(text("forwarded"), "proto"),
    ];
    schemes
        .iter()
        .any(|scheme| scheme.eq_ignore_ascii_case("https"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::HeaderName;

    const EVIL: &str = "http://evil.example";

    fn allowed(on_loopback: bool, headers: &[(&'static str, &'static str)]) -> bool {
        let named = vec!["https://named.example".to_owned()];
        let api_base = "http://broker-0.pubsub:8080".to_owned();
        let pairs = headers.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        Origins {
            named,
            api_base,
            on_loopback,
            images: None,
        }
        .allow(&Uri::from_static("/admin/topics"), &pairs.collect())
    }

    /// A test case. The first field holds the headers of a web page's request. The second is
    /// whether the request may make changes on a broker that other machines can reach. The third is
    /// whether it may make changes on a broker that listens only on loopback.
    type Case = (&'static [(&'static str, &'static str)], bool, bool);

    #[test]
    fn only_pages_of_the_broker_itself_and_of_named_origins_change_something() {
        const OWN: &str = "http://localhost:8081";
        const APP: &str = "https://app.example";
        let cases: &[Case] = &[
            (
                &[("origin", EVIL), ("host", "localhost:8081")],
                false,
                false,
            ),
            (
                &[("origin", "null"), ("host", "localhost:8081")],
                false,
                false,
            ),
            (
                &[
                    ("origin", "http://localhost:3000"),
                    ("host", "localhost:8081"),
                ],
                false,
                false,
            ),
            (&[("origin", OWN), ("host", "localhost:8081")], true, true),
            (
                &[("origin", "http://[::1]:8081"), ("host", "[::1]:8081")],
                true,
                true,
            ),
            (
                &[
                    ("origin", "https://named.example"),
                    ("host", "x"),
                    ("sec-fetch-site", "cross-site"),
                ],
                true,
                true,
            ),
            // If `Sec-Fetch-Site` is present, it takes precedence over comparing `Origin` with
            // `Host`.
            (
                &[
                    ("origin", OWN),
                    ("host", "localhost:8081"),
                    ("sec-fetch-site", "same-site"),
                ],
                false,
                false,
            ),
            (
                &[
                    ("origin", EVIL),
                    ("host", "localhost:8081"),
                    ("sec-fetch-site", "cross-site"),
                ],
                false,
                false,
            ),
            (
                &[
                    ("origin", OWN),
                    ("host", "localhost:8081"),
                    ("sec-fetch-site", "none"),
                ],
                true,
                true,
            ),
            (
                &[
                    ("origin", APP),
                    ("host", "upstream"),
                    ("sec-fetch-site", "same-origin"),
                ],
                true,
                true,
            ),
            // A proxy that rewrites `Host` reports the original host in `X-Forwarded-Host` or
            // `Forwarded`, and the origin is compared with that host.
            (&[("origin", APP), ("host", "upstream")], false, false),
            (
                &[
                    ("origin", APP),
                    ("host", "b"),
                    ("x-forwarded-host", "app.example:443, c"),
                ],
                true,
                true,
            ),
            (
                &[
                    ("origin", APP),
                    ("host", "b"),
                    ("forwarded", "for=x;Host=\"app.example\", for=y"),
                ],
                true,
                true,
            ),
            (
                &[
                    ("origin", EVIL),
                    ("host", "b"),
                    ("x-forwarded-host", "app.example"),
                ],
                false,
                false,
            ),
            (
                &[
                    ("origin", "http://broker-0.pubsub:8080"),
                    ("host", "10.0.0.7:8080"),
                ],
                true,
                true,
            ),
            // On a loopback-only broker, a host name other than the broker's own may come from a
            // DNS rebinding attack.
            (&[("origin", EVIL), ("host", "evil.example")], true, false),
            (
                &[
                    ("origin", EVIL),
                    ("host", "evil.example"),
                    ("sec-fetch-site", "same-origin"),
                ],
                true,
                false,
            ),
            (
                &[
                    ("origin", EVIL),
                    ("host", "evil.example"),
                    ("x-forwarded-host", "evil.example"),
                ],
                true,
                false,
            ),
            (
                &[
                    ("origin", "http://broker-0.pubsub:8080"),
                    ("host", "broker-0.pubsub:8080"),
                ],
                true,
                true,
            ),
        ];
        for (headers, open, on_loopback) in cases {
            assert_eq!(allowed(false, headers), *open, "{headers:?}");
            assert_eq!(
                allowed(true, headers),
                *on_loopback,
                "on loopback: {headers:?}"
            );
        }
    }
}
