//! Serves the web console from files embedded in the program. The console uses the API like any
//! other client, through relative URLs, so that it works through forwarded ports and under a path
//! prefix.

mod lists;
mod login;
mod parse;

use crate::http::route::Route;
use crate::http::serve::App;
use crate::http::serve::call::accepts;
use crate::http::serve::error::no_route;
use crate::service::access::authorization::Requires;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::LazyLock;

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_bytes!(concat!("../../../console/", $name)))),*]
    };
}

const FILES: &[(&str, &[u8])] = files![
    "access.js",
    "address.js",
    "api.js",
    "app.js",
    "cluster.js",
    "delayed.js",
    "dialog.js",
    "dom.js",
    "editor.js",
    "failure.js",
    "feed.js",
    "form.js",
    "format.js",
    "freshness.js",
    "group.js",
    "groups.js",
    "history.js",
    "icon.svg",
    "index.html",
    "job.js",
    "jobs.js",
    "json.js",
    "key.js",
    "lag.js",
    "list.js",
    "lookup.js",
    "mirror.js",
    "overview.js",
    "pager.js",
    "position.js",
    "preview.js",
    "publish.js",
    "purge.js",
    "queue.js",
    "record.js",
    "redrive.js",
    "replay.js",
    "reset.js",
    "resource.js",
    "scan.js",
    "search.js",
    "selection.js",
    "session.js",
    "settings.js",
    "share.js",
    "style.css",
    "table.js",
    "tail.js",
    "tenants.js",
    "topic.js",
    "topics.js",
    "units.js",
    "value.js",
];

/// A file of the web console, with the values of its HTTP response headers.
struct Served {
    media_type: &'static str,
    /// A hash of the content, with which browsers revalidate their cached copy.
    etag: HeaderValue,
    content: &'static [u8],
}

static SERVED: LazyLock<BTreeMap<&str, Served>> = LazyLock::new(|| {
    FILES
        .iter()
        .map(|(name, content)| (*name, Served::new(name, content)))
        .collect()
});

impl Served {
    fn new(name: &str, content: &'static [u8]) -> Self {
        let media_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "application/octet-stream",
        };
        let digest = Sha256::digest(content);
        let start = digest
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>();
        let etag = HeaderValue::try_from(format!("\"{start}\"")).expect("hexadecimal digits");
        Self {
            media_type,
            etag,
            content,
        }
    }
}

/// Returns the routes of the console. They are not part of the API, and are mounted only at the
/// root.
pub(super) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::any("/", front, Requires::Nothing),
        Route::get("/ui", async || redirect("ui/"), Requires::Nothing),
        Route::get("/ui/", page, Requires::Nothing),
        Route::get("/ui/{file}", file, Requires::Nothing),
    ];
    routes.extend(login::routes());
    routes.extend(lists::routes());
    routes.extend(parse::routes());
    routes
}

/// Redirects browsers to the console. Other clients get 404.
async fn front(method: Method, uri: Uri, headers: HeaderMap) -> Response {
    if matches!(method, Method::GET | Method::HEAD) && accepts(&headers, "text/html") {
        ([(header::VARY, "accept")], redirect("ui/")).into_response()
    } else {
        no_route(method, uri).await.into_response()
    }
}

fn redirect(to: &str) -> Response {
    (
        StatusCode::FOUND,
        [(header::LOCATION, to), (header::CACHE_CONTROL, "no-store")],
    )
        .into_response()
}

async fn page(State(app): State<App>, headers: HeaderMap) -> Response {
    match app
        .api_base(app.id)
        .and_then(|api_base| address_for(&headers, &api_base))
    {
        Some(address) => redirect(&address),
        None => serve(&app, "index.html", &headers),
    }
}

async fn file(
    State(app): State<App>,
    Path(name): Path<String>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if SERVED.contains_key(name.as_str()) {
        serve(&app, &name, &headers)
    } else {
        no_route(method, uri).await.into_response()
    }
}

/// Returns the URL to redirect the browser to, if the browser used `localhost` but the broker
/// advertises `127.0.0.1` with the same port.
///
/// The console must be able to fail over to other brokers. Those brokers accept the console's
/// requests only if the page was loaded from an advertised address.
fn address_for(headers: &HeaderMap, api_base: &str) -> Option<String> {
    let port = headers
        .get(header::HOST)?
        .to_str()
        .ok()?
        .strip_prefix("localhost:")?;
    let own = format!("http://127.0.0.1:{port}");
    (api_base.trim_end_matches('/') == own).then(|| format!("{own}/ui/"))
}

fn serve(app: &App, name: &str, headers: &HeaderMap) -> Response {
    let Some(Served {
        media_type,
        etag,
        content,
    }) = SERVED.get(name)
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let policy = HeaderValue::try_from(policy(app))
        .unwrap_or(HeaderValue::from_static("default-src 'none'"));
    let common = [
        (header::ETAG, etag.clone()),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (header::CONTENT_SECURITY_POLICY, policy),
        (
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        ),
        (
            header::REFERRER_POLICY,
            HeaderValue::from_static("no-referrer"),
        ),
    ];
    if headers
        .get(header::IF_NONE_MATCH)
        .is_some_and(|known| known == etag)
    {
        return (StatusCode::NOT_MODIFIED, common).into_response();
    }
    (common, [(header::CONTENT_TYPE, *media_type)], *content).into_response()
}

/// The Content Security Policy: the page may load only the console's own files, and may not be
/// framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; connect-src 'self'";

/// Returns `POLICY`, extended to let the page connect to the cluster's brokers.
fn policy(app: &App) -> String {
    let mut policy = POLICY.to_owned();
    let image = app.current_image();
    for broker in image.iter().flat_map(|image| image.brokers.values()) {
        // Allow only plain characters in an address. Any other character could be misread as
        // Content Security Policy syntax.
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/.-[]".contains(&byte);
        if broker.api_base.bytes().all(plain) {
            policy.push(' ');
            policy.push_str(broker.api_base.trim_end_matches('/'));
            // With a trailing slash, the policy allows every path under the broker's URL.
            policy.push('/');
        }
    }
    policy
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use async_compression::tokio::bufread::GzipEncoder;
    use tokio::io::AsyncReadExt;

    /// The size limit for the console's compressed files. It allows for readable code and for
    /// growth, but not for a bundled framework.
    const COMPRESSED_BYTES_MAX: usize = 150_000;

    #[tokio::test]
    async fn every_file_of_the_console_is_served_and_all_of_them_are_small() {
        let here = concat!(env!("CARGO_MANIFEST_DIR"), "/../console");
        let there = std::fs::read_dir(here).unwrap().map(|entry| entry.unwrap());
        let mut there: Vec<_> = there
            .filter(|entry| entry.file_type().unwrap().is_file())
            .map(|entry| entry.file_name().into_string().unwrap())
            .filter(|name| !name.ends_with(".json") && !name.ends_with(".d.ts"))
            .collect();
        there.sort();
        assert_eq!(SERVED.keys().copied().collect::<Vec<_>>(), there);

        let mut compressed = Vec::new();
        for (_, content) in FILES {
            GzipEncoder::new(*content)
                .read_to_end(&mut compressed)
                .await
                .unwrap();
        }
        assert!(
            compressed.len() <= COMPRESSED_BYTES_MAX,
            "{} bytes",
            compressed.len()
        );
    }

    #[test]
    fn who_came_by_localhost_goes_on_at_the_address_that_other_brokers_know() {
        let headers = |host| HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]);
        let own = "http://127.0.0.1:8081";
        assert_eq!(
            address_for(&headers("localhost:8081"), own).unwrap(),
            "http://127.0.0.1:8081/ui/"
        );
        for (host, api_base) in [
            ("127.0.0.1:8081", own),
            // With port forwarding, the browser's port differs from the advertised port.
            ("localhost:9000", own),
            ("localhost:8080", "http://pubsub-broker-0.pubsub:8080"),
        ] {
            assert_eq!(address_for(&headers(host), api_base), None, "{host}");
        }
    }
}
