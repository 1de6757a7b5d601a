//! A proxy that holds back requests, so that a test can act at a certain point of a command.

use axum::Router;
use axum::body::Bytes;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use pubsub_tests::http::{Content, Http};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Seen {
    is_holding: bool,
    is_released: bool,
    served: Vec<String>,
}

pub(crate) struct Holding {
    pub(crate) url: String,
    seen: watch::Sender<Seen>,
}

impl Holding {
    /// Forwards requests to `broker`, and holds those whose path and query satisfy `holds`.
    pub(crate) async fn start(
        broker: String,
        holds: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let seen = watch::Sender::new(Seen::default());

        let shared = Arc::new((broker, holds, seen.clone()));
        let forward = move |method: Method, uri: Uri, mut headers: HeaderMap, body: Bytes| {
            let shared = Arc::clone(&shared);
            async move {
                let (broker, holds, seen) = &*shared;
                let target = uri.path_and_query().unwrap().to_string();
                if holds(&target) {
                    seen.send_modify(|it| it.is_holding = true);
                    drop(seen.subscribe().wait_for(|it| it.is_released).await);
                }

                let mut content = Content {
                    headers: Vec::new(),
                    body: (!body.is_empty()).then(|| body.to_vec()),
                };
                headers.remove("host");
                for (name, value) in &headers {
                    content = content.with(name.as_str(), value.to_str().unwrap());
                }
                let (http, url) = (Http::new(), format!("{broker}{target}"));
                let response = http.try_send(method.as_str(), &url, content, WAIT_MAX);
                let mut response = response.await.unwrap();
                seen.send_modify(|it| it.served.push(target));

                // The proxy sends the body in one piece.
                response.headers.remove("transfer-encoding");
                let status = StatusCode::from_u16(response.status).unwrap();
                (status, response.headers, response.body)
            }
        };
        let router = Router::new().fallback(forward);
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { url, seen }
    }

    /// Waits until a request is held, and `count` that contain `text` have been served.
    pub(crate) async fn await_held_after(&self, count: usize, text: &str) {
        let mut seen = self.seen.subscribe();
        let reached = seen.wait_for(|it| {
            it.is_holding && it.served.iter().filter(|it| it.contains(text)).count() >= count
        });
        let reached = tokio::time::timeout(WAIT_MAX, reached).await;
        assert!(reached.is_ok(), "the command did not get there");
    }

    pub(crate) fn release(&self) {
        self.seen.send_modify(|it| it.is_released = true);
    }
}
