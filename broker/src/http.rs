//! The client API: one router, mounted at the root and at `/v1`. Handlers validate requests and
//! delegate them. Tasks own the state.

mod access;
mod admin;
mod backup;
mod delayed;
mod groups;
mod mirror;
mod openapi;
mod ops;
mod publish;
mod quotas;
mod read;
mod redrive;
mod route;
mod routes;
mod serve;
mod sqs;
mod tokens;
mod ui;
mod work;

use crate::auth::{Access, Principal};
use crate::net::connection::Connection;
use crate::service::Service;
use crate::service::context::{Context, Routing};
use crate::service::limits::memory::Memory;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, Version, header};
use hyper::body::Incoming;
use pubsub_core::ids::{BrokerId, ClusterId, TopicId};
use pubsub_core::wire::client::TOPIC_ID_HEADER;
use route::{Matched, RouteIndex, router};
use serve::leased::{lease_late, unleased_bytes};
pub use serve::origin::Origins;
use serve::requests::{PUBLISH, Requests};
use serve::{App, Call, Segments, cluster_id, dots, error, headers, origin};
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Instant;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::cors::{AllowOrigin, Any, CorsLayer};
use uuid::Uuid;

/// The client API service. Publishes, the most frequent requests, take a fast path that bypasses
/// the router and its middleware.
#[derive(Clone)]
pub(crate) struct Api(Arc<Routers>);

struct Routers {
    app: App,
    stamp: Stamp,
    has_fast_path: bool,
    serves_sqs: bool,
    routes: Router,
    probes: Router,
}

impl Api {
    /// Does the work that SQS requests have left behind, until cancelled.
    pub(crate) async fn run_sqs_tasks(self, cancel: CancellationToken) -> anyhow::Result<()> {
        sqs::background::run(self.0.app.clone(), cancel).await
    }
}

impl tower::Service<http::Request<Incoming>> for Api {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Incoming>) -> Self::Future {
        let mut request = request.map(Body::new);
        if let Some(route) = sqs::route_of(request.headers()) {
            let api = Arc::clone(&self.0);
            return Box::pin(async move { Ok(api.answer_sqs(request, route).await) });
        }

        dots::unescape(request.uri_mut());
        if access::long_token::is_in_body(&request) {
            let routes = self.0.routes.clone();
            return Box::pin(access::long_token::into_get(request).then(|get| routes.oneshot(get)));
        }

        let Some(topic) = published_to(&request).filter(|_| self.0.has_fast_path) else {
            return Box::pin(self.0.routes.clone().oneshot(request));
        };
        let api = Arc::clone(&self.0);
        Box::pin(async move {
            let Routers { app, stamp, .. } = &*api;
            let publish = async |request, cx| {
                // Pin the future where it is created, because it is too large to be moved cheaply.
                let response = pin!(publish::publish(
                    State(app.clone()),
                    Segments(topic),
                    Call::with_context(request, cx, &app.memory),
                ));
                AssertUnwindSafe(response)
                    .catch_unwind()
                    .await
                    .map_or_else(error::panicked, IntoResponse::into_response)
            };
            Ok(stamp.answer(request, Some(PUBLISH), publish).await)
        })
    }
}

impl Routers {
    /// Serves an SQS request. It bypasses the middleware, because its signature covers its body.
    async fn answer_sqs(&self, request: Request, route: &str) -> Response {
        let mut exchange = self.stamp.begin(&request, Some(route));
        let via = request.extensions().get().copied();
        let cx = Context {
            connection: exchange.connection.clone(),
            request_id: exchange.id.to_str().ok().map(str::to_owned),
            ..Context::new(Principal::Undecided, "sqs", via)
        };

        let response = pin!(sqs::serve(&self.app, self.serves_sqs, request, cx));
        let response = AssertUnwindSafe(response).catch_unwind().await;
        let mut response = response.unwrap_or_else(error::panicked);

        exchange.id.set_sensitive(true);
        response
            .headers_mut()
            .insert("x-amzn-requestid", exchange.id.clone());
        self.stamp.finish(exchange, response).await
    }
}

impl Api {
    /// Returns the routes of the probe port, which scrapers and probes use when the client API
    /// requires authentication.
    pub(crate) fn probes(&self) -> Router {
        self.0.probes.clone()
    }
}

/// If `request` is a publish that can bypass the middleware, returns its topic.
fn published_to(request: &Request) -> Option<String> {
    let path = request.uri().path();
    let path = path.strip_prefix("/v1").unwrap_or(path);
    let topic = path.strip_prefix("/topics/")?.strip_suffix("/publish")?;
    let plain =
        *request.method() == Method::POST && !request.headers().contains_key(header::ORIGIN);
    (plain && !topic.is_empty() && !topic.contains(['/', '%'])).then(|| topic.to_owned())
}

/// Returns the client API of a broker.
pub(crate) fn api(service: Service, origins: Origins, max_streams: usize, serves_sqs: bool) -> Api {
    // Declaring the routes builds their whole OpenAPI description, so it is done only once.
    let (routes, ui_routes) = (openapi::all_routes(), ui::routes());
    let index = RouteIndex::new(routes.iter().chain(&ui_routes));
    let probes: Vec<_> = routes
        .iter()
        .filter(|route| route.properties.is_on_probe_port)
        .cloned()
        .collect();

    let cluster = service.cluster_id();
    let access = service.access().clone();
    let app = App::new(service.clone(), max_streams);
    let routes = Router::from(router(routes));
    let routes = Router::from(router(ui_routes))
        .merge(routes.clone())
        .nest("/v1", routes)
        .with_state(app.clone());
    let stamp = Stamp::new(
        app.id,
        index,
        cluster,
        app.requests.clone(),
        Some(access),
        app.memory.clone(),
    );
    let stamp = Stamp {
        service: Some(service),
        ..stamp
    };
    // Publishes normally take a fast path that bypasses the middleware, including the CORS layer.
    // If allowed origins are configured, every response needs CORS headers, so the fast path is
    // disabled.
    let has_fast_path = origins.named.is_empty();
    // Requests on the probe port run as the system principal, because that port is meant for
    // metrics scrapers that have no token.
    let scraper = Extension(Context::new(Principal::System, "probe", None));
    let probes = Router::from(router(probes))
        .with_state(app.clone())
        .layer(scraper)
        .fallback(error::no_route);
    Api(Arc::new(Routers {
        app,
        has_fast_path,
        serves_sqs,
        routes: wrap(routes, stamp.clone(), origins),
        stamp,
        probes,
    }))
}

/// Wraps routes in the common middleware. Every response gets the broker id and the request id, and
/// unknown routes and panics get a problem body.
fn wrap(routes: Router, stamp: Stamp, origins: Origins) -> Router {
    let router = routes
        .fallback(error::no_route)
        .method_not_allowed_fallback(error::no_method)
        .layer(CatchPanicLayer::custom(error::panicked));
    let cors = (!origins.named.is_empty()).then(|| cors(&origins.named));
    let router = if let Some(cors) = cors {
        router.layer(cors)
    } else {
        router
    };
    // This layer handles preflight requests from web pages that other brokers serve. It must run
    // before the CORS layer, which knows only the configured origins and would otherwise handle
    // those requests itself.
    let origins = Arc::new(origins);
    let router = router
        .layer(from_fn_with_state(origins.clone(), origin::refuse_foreign))
        .layer(from_fn_with_state(stamp, stamp_answer));
    if origins.named.is_empty() {
        return router;
    }
    router.layer(from_fn_with_state(origins, origin::share_refusal))
}

fn cors(origins: &[String]) -> CorsLayer {
    let origin = if origins.iter().any(|origin| origin == "*") {
        AllowOrigin::from(Any)
    } else {
        AllowOrigin::list(
            origins
                .iter()
                .filter_map(|origin| HeaderValue::from_str(origin).ok()),
        )
    };
    CorsLayer::new()
        .allow_origin(origin)
        .allow_methods(Any)
        // List `Authorization` explicitly, because browsers do not include that header in the
        // wildcard `*`.
        .allow_headers([HeaderName::from_static("*"), header::AUTHORIZATION])
        .expose_headers(origin::EXPOSED_HEADERS.map(HeaderName::from_static))
}

/// The state of the middleware that checks every request and adds the common headers to its
/// response.
#[derive(Clone)]
struct Stamp {
    broker: HeaderValue,
    routes: Arc<RouteIndex>,
    cluster: watch::Receiver<Option<ClusterId>>,
    requests: Requests,
    ids: Arc<RequestIds>,
    access: Option<Access>,
    memory: Memory,
    /// The broker's service. The middleware uses it to check quotas, and to find out whether this
    /// broker is cut off from the cluster.
    service: Option<Service>,
}

/// What the middleware remembers of a request until its response.
struct Exchange<'a> {
    started: Instant,
    id: HeaderValue,
    method: Method,
    version: Version,
    route: Option<&'a str>,
    connection: Option<Connection>,
}

/// Generates request ids. Each id consists of a random number, chosen once at startup, followed by
/// a counter. This avoids requesting random bytes from the kernel for every request.
struct RequestIds {
    process: u64,
    next: AtomicU64,
}

impl RequestIds {
    fn new() -> Self {
        Self {
            process: rand::random(),
            next: AtomicU64::new(0),
        }
    }

    fn make(&self) -> HeaderValue {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let digits = Uuid::from_u64_pair(self.process, number).simple();
        HeaderValue::from_str(digits.encode_lower(&mut Uuid::encode_buffer()))
            .expect("hexadecimal digits")
    }
}

async fn stamp_answer(State(stamp): State<Stamp>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    stamp
        .answer(
            request,
            route.as_ref().map(MatchedPath::as_str),
            async |mut request, cx| {
                request.extensions_mut().insert(cx);
                next.run(request).await
            },
        )
        .await
}

impl Stamp {
    fn new(
        id: BrokerId,
        routes: RouteIndex,
        cluster: watch::Receiver<Option<ClusterId>>,
        requests: Requests,
        access: Option<Access>,
        memory: Memory,
    ) -> Self {
        Self {
            broker: HeaderValue::from(id.0),
            routes: Arc::new(routes),
            cluster,
            requests,
            ids: Arc::new(RequestIds::new()),
            access,
            memory,
            service: None,
        }
    }

    /// Authenticates a request and returns its context.
    fn context(&self, request: &Request, id: &HeaderValue) -> Context {
        let headers = request.headers();
        let via = request.extensions().get().copied();
        let cx = match &self.access {
            Some(access) => Context::new(access::principal(access, request, via), "http", via),
            None => Context::new(Principal::Anybody, "http", via),
        };
        let topic = || {
            headers
                .get(TOPIC_ID_HEADER)?
                .to_str()
                .ok()?
                .parse()
                .ok()
                .map(TopicId)
        };
        let routing = if headers.contains_key(&headers::FORWARDED) {
            Routing::Forwarded(topic())
        } else {
            Routing::Anywhere
        };
        let connection = request.extensions().get().cloned();
        Context {
            routing,
            connection,
            request_id: id.to_str().ok().map(str::to_owned),
            ..cx
        }
    }

    fn begin<'a>(&self, request: &Request, route: Option<&'a str>) -> Exchange<'a> {
        let given = request
            .headers()
            .get(&headers::REQUEST_ID)
            .filter(|id| is_request_id(id))
            .cloned();
        Exchange {
            started: Instant::now(),
            id: given.unwrap_or_else(|| self.ids.make()),
            method: request.method().clone(),
            version: request.version(),
            route,
            connection: request.extensions().get().cloned(),
        }
    }

    /// Checks a request, runs the handler `answer`, records metrics, and adds the common response
    /// headers.
    async fn answer(
        &self,
        request: Request,
        route: Option<&str>,
        answer: impl AsyncFnOnce(Request, Context) -> Response,
    ) -> Response {
        let exchange = self.begin(&request, route);
        let mut cx = self.context(&request, &exchange.id);
        if cx.principal.awaits_key() {
            Box::pin(cx.principal.key_fetched()).await;
            cx = self.context(&request, &exchange.id);
        }
        let path = route.map(|route| route.strip_prefix("/v1").unwrap_or(route));
        let matched = path.map(|path| Matched {
            path,
            properties: self.routes.get(path),
        });
        let cluster = *self.cluster.borrow();
        let allowed = cluster_id::check(request.headers(), cluster)
            .and_then(|()| access::check(&cx, &request, matched));
        let over_quota = self
            .service
            .as_ref()
            .filter(|_| allowed.is_ok())
            .and_then(|service| {
                quotas::screen(service, &cx, matched, || {
                    access::writes_to(&request, matched?)
                })
                .err()
            });
        let response = match allowed.and_then(|()| openapi::parameters::check(&request, path)) {
            Ok(()) => match over_quota {
                None => answer(request, cx).await,
                Some(refusal) => Box::pin(refusal.respond(request)).await,
            },
            Err(refused) => refused.into_response(),
        };
        self.finish(exchange, response).await
    }

    async fn finish(&self, exchange: Exchange<'_>, mut response: Response) -> Response {
        let Exchange {
            started,
            mut id,
            method,
            version,
            route,
            connection,
        } = exchange;
        if let (Some(length), Some(connection)) = (unleased_bytes(&response), &connection) {
            response = Box::pin(lease_late(
                &self.memory,
                connection,
                &method,
                (response, length),
            ))
            .await;
        }
        if let Some(connection) = &connection {
            self.close_if_unusable(connection, version, &mut response);
        }
        self.requests
            .note(&method, route, response.status(), started.elapsed());
        if response.status().is_server_error() {
            let status = response.status().as_u16();
            tracing::debug!(request_id = ?id, %method, route, status, "request was not served");
        }
        // Marking the request id as sensitive keeps it out of the HTTP/2 header compression table.
        // An id never repeats, so it would only evict useful entries from the table.
        id.set_sensitive(true);
        let headers = response.headers_mut();
        headers.insert(&headers::REQUEST_ID, id);
        if let Some(cluster) = *self.cluster.borrow() {
            cluster_id::add(headers, cluster);
        }
        headers.insert(&headers::BROKER, self.broker.clone());
        response
    }

    /// Closes the connection if a retry on it would fail too. A load balancer can then send the
    /// client's new connection to another broker. This applies in two cases:
    ///
    /// - The response is a server error, and this broker is cut off from the cluster.
    /// - This broker was at its connection limit when it accepted the connection.
    fn close_if_unusable(
        &self,
        connection: &Connection,
        version: Version,
        response: &mut Response,
    ) {
        let is_cut_off = response.status().is_server_error()
            && self.service.as_ref().is_some_and(Service::is_detached);
        if is_cut_off || connection.is_over_limit() {
            connection.drain();
        }

        if version < Version::HTTP_2 && connection.is_draining() {
            response
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

fn is_request_id(id: &HeaderValue) -> bool {
    id.len() <= 128 && !id.is_empty() && id.as_bytes().iter().all(u8::is_ascii_graphic)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::service::error::ServiceError;
    use axum::routing::{get, post};
    use http::StatusCode;
    use http_body_util::BodyExt;
    use pubsub_core::wire::client::FORWARDED_HEADER;
    use pubsub_core::wire::client::{BROKER_HEADER, REQUEST_ID_HEADER};

    fn wrapped() -> Router {
        async fn panics() {
            panic!("a bug");
        }
        async fn takes(call: Call) -> Result<String, ServiceError> {
            Ok(call.body().await?.body.len().to_string())
        }
        let memory = Memory::new(Default::default());
        let routes = || {
            Router::new()
                .route("/panics", get(panics))
                .route("/body", post(takes))
                .with_state(memory.clone())
        };
        let origins = Origins {
            named: vec!["http://page".into()],
            ..Origins::default()
        };
        let stamp = Stamp::new(
            BrokerId(7),
            RouteIndex::new([]),
            watch::channel(None).1,
            Requests::new(),
            None,
            memory.clone(),
        );
        wrap(
            Router::new().merge(routes()).nest("/v1", routes()),
            stamp,
            origins,
        )
    }

    async fn answer(
        request: http::Request<Body>,
    ) -> (StatusCode, http::HeaderMap, serde_json::Value) {
        let response = wrapped().oneshot(request).await.unwrap();
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        (
            head.status,
            head.headers,
            serde_json::from_slice(&bytes).unwrap_or_default(),
        )
    }

    fn request(method: Method, path: &str) -> http::Request<Body> {
        http::Request::builder()
            .method(method)
            .uri(path)
            .body(Body::empty())
            .unwrap()
    }

    #[tokio::test]
    async fn unknown_routes_and_methods_are_problems_under_both_prefixes() {
        for prefix in ["", "/v1"] {
            let (status, headers, body) =
                answer(request(Method::GET, &format!("{prefix}/nowhere"))).await;
            assert_eq!(
                (status, body["code"].as_str()),
                (StatusCode::NOT_FOUND, Some("ROUTE_NOT_FOUND"))
            );
            assert_eq!(headers[BROKER_HEADER], "7");
            let (status, headers, body) =
                answer(request(Method::GET, &format!("{prefix}/body"))).await;
            assert_eq!(
                (status, body["code"].as_str()),
                (StatusCode::METHOD_NOT_ALLOWED, Some("METHOD_NOT_ALLOWED"))
            );
            assert!(headers.contains_key(REQUEST_ID_HEADER));
        }
    }

    #[tokio::test]
    async fn a_panic_is_answered_as_a_problem() {
        let (status, headers, body) = answer(request(Method::GET, "/v1/panics")).await;
        assert_eq!(
            (status, body["code"].as_str()),
            (StatusCode::INTERNAL_SERVER_ERROR, Some("INTERNAL"))
        );
        assert_eq!(headers[BROKER_HEADER], "7");
    }

    #[tokio::test]
    async fn a_request_id_is_taken_if_it_is_plain_and_made_if_not() {
        let mut given = request(Method::GET, "/panics");
        given
            .headers_mut()
            .insert(REQUEST_ID_HEADER, HeaderValue::from_static("abc-1"));
        assert_eq!(answer(given).await.1[REQUEST_ID_HEADER], "abc-1");
        let mut odd = request(Method::GET, "/panics");
        odd.headers_mut()
            .insert(REQUEST_ID_HEADER, HeaderValue::from_static("a b"));
        assert_eq!(answer(odd).await.1[REQUEST_ID_HEADER].len(), 32);
    }

    #[tokio::test]
    async fn a_body_past_the_limit_is_a_problem_and_not_a_cut_connection() {
        let big = vec![0_u8; pubsub_core::limits::BODY_BYTES_MAX + 1];
        let told = http::Request::builder()
            .method(Method::POST)
            .uri("/body")
            .body(Body::from(big.clone()))
            .unwrap();
        let stream = futures::stream::iter(
            big.chunks(1 << 20)
                .map(|chunk| Ok::<_, std::io::Error>(chunk.to_vec()))
                .collect::<Vec<_>>(),
        );
        let streamed = http::Request::builder()
            .method(Method::POST)
            .uri("/body")
            .body(Body::from_stream(stream))
            .unwrap();
        for request in [told, streamed] {
            let (status, _, body) = answer(request).await;
            assert_eq!(
                (status, body["code"].as_str()),
                (StatusCode::PAYLOAD_TOO_LARGE, Some("BODY_TOO_LARGE"))
            );
        }
    }

    #[tokio::test]
    async fn pages_of_a_named_origin_may_read_and_send_what_they_like() {
        let mut asked = request(Method::OPTIONS, "/body");
        asked
            .headers_mut()
            .insert(header::ORIGIN, HeaderValue::from_static("http://page"));
        asked.headers_mut().insert(
            "access-control-request-method",
            HeaderValue::from_static("POST"),
        );
        let (_, headers, _) = answer(asked).await;
        assert_eq!(headers[header::ACCESS_CONTROL_ALLOW_ORIGIN], "http://page");
        assert_eq!(
            headers[header::ACCESS_CONTROL_ALLOW_HEADERS],
            "*,authorization"
        );
    }

    #[tokio::test]
    async fn a_page_from_elsewhere_is_told_what_would_let_it_in() {
        for (origin, status) in [("http://page", 200_u16), ("http://evil.example", 403)] {
            let mut sent = request(Method::POST, "/body");
            sent.headers_mut()
                .insert(header::ORIGIN, HeaderValue::from_static(origin));
            // Also set the header that marks a request as forwarded by another broker. This header
            // must not bypass the origin check.
            sent.headers_mut()
                .insert(FORWARDED_HEADER, HeaderValue::from_static("1"));
            let (answered, headers, body) = answer(sent).await;
            assert_eq!(answered, status, "{origin}: {body}");
            if status == 403 {
                assert_eq!(body["code"], "FOREIGN_ORIGIN");
                assert!(
                    body["detail"]
                        .as_str()
                        .unwrap()
                        .contains("PUBSUB_CORS_ORIGINS"),
                    "{body}"
                );
                assert!(!headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN));
            }
        }
    }
}
