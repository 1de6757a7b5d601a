//! Requests to any broker of a cluster, with or without a token.

use crate::authority::tunnel;
use crate::scram::Login;
use anyhow::{Result, ensure};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::{scaled, within};
pub(crate) use pubsub_tests::http::items;
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::Connection;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// The timeout when waiting for a condition that must eventually hold. Only a failing test waits
/// this long.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The body of a request that has none.
pub(crate) const NO_BODY: &Value = &Value::Null;

/// Repeats `check` until it succeeds.
pub(crate) async fn until<T>(what: &str, check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    within(what, scaled(TIMEOUT), check).await
}

/// A client of one cluster. An `operation` is a method and a path, such as `GET /groups`; `via` is
/// a broker's id.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) token: Option<String>,
    /// What Kafka connections log in with instead of the token.
    pub(crate) scram: Option<Login>,
    /// The client certificate that all connections present.
    pub(crate) certificate: Option<TlsConnector>,
    http: Http,
}

impl Caller {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            token: None,
            scram: None,
            certificate: None,
            http: Http::new(),
        }
    }

    pub(crate) fn with_token(&self, token: Option<String>) -> Self {
        Self {
            token,
            ..self.clone()
        }
    }

    pub(crate) fn content(&self, body: &Value) -> Content {
        let content = if body.is_null() {
            Content::default()
        } else {
            Content::json(body.to_string())
        };
        match &self.token {
            // No tunnel is used twice, so its connection must not wait in the pool.
            None if self.certificate.is_some() => content.with("connection", "close"),
            Some(token) => content.with("authorization", &format!("Bearer {token}")),
            None => content,
        }
    }

    async fn url(&self, via: u32, path: &str) -> Result<String> {
        let base = self.cluster.url(via);
        let Some(client) = &self.certificate else {
            return Ok(format!("{base}{path}"));
        };
        let address = tunnel(client, base.trim_start_matches("http://").parse()?).await?;
        Ok(format!("http://{address}{path}"))
    }

    pub(crate) async fn send_once(
        &self,
        via: u32,
        operation: &str,
        content: Content,
    ) -> Result<Answer> {
        let (method, path) = operation.split_once(' ').unwrap();
        let url = self.url(via, path).await?;
        self.http
            .send(method, &url, content.with("accept", "application/json"))
            .await
    }

    /// Sends a request, and retries it while the response is a temporary error. The request must be
    /// safe to repeat.
    pub(crate) async fn send_content(
        &self,
        via: u32,
        operation: &str,
        content: Content,
    ) -> Result<Answer> {
        until(operation, async || {
            let response = self.send_once(via, operation, content.clone()).await?;
            ensure!(![503, 504].contains(&response.status), "{response}");
            Ok(response)
        })
        .await
    }

    pub(crate) async fn send(&self, via: u32, operation: &str, body: &Value) -> Result<Answer> {
        self.send_content(via, operation, self.content(body)).await
    }

    /// Sends a request and returns the response body. Fails unless the response status is 2xx.
    pub(crate) async fn call(&self, via: u32, operation: &str, body: &Value) -> Result<Value> {
        let response = self.send(via, operation, body).await?;
        ensure!((200..300).contains(&response.status), "{response}");
        Ok(response.json())
    }

    pub(crate) async fn get(&self, via: u32, path: &str) -> Result<Value> {
        self.call(via, &format!("GET {path}"), NO_BODY).await
    }

    /// Opens an event stream.
    pub(crate) async fn stream(&self, via: u32, path: &str) -> Result<reqwest::Response> {
        let content = self.content(NO_BODY).with("accept", "text/event-stream");
        self.http.stream(&self.url(via, path).await?, content).await
    }

    /// Returns all pages of an export.
    pub(crate) async fn pages(&self, via: u32, path: &str) -> Result<Vec<Value>> {
        let mut pages = Vec::new();
        let mut next = Some(0);
        while let Some(cursor) = next {
            let page = self.get(via, &format!("{path}?cursor={cursor}")).await?;
            next = page["next"].as_u64();
            pages.push(page);
        }
        Ok(pages)
    }

    /// Waits until every broker's response to a `GET` of `path` satisfies `check`.
    pub(crate) async fn everywhere(
        &self,
        path: &str,
        check: impl Fn(&Answer) -> bool,
    ) -> Result<()> {
        for via in self.cluster.ids() {
            until("every broker has the change", async || {
                let response = self.send(via, &format!("GET {path}"), NO_BODY).await?;
                ensure!(check(&response), "{response}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn connect(&self, via: u32) -> Result<Connection> {
        let mut address = self.cluster.place(via).kafka;
        if let Some(client) = &self.certificate {
            address = tunnel(client, address).await?;
        }
        if let Some(login) = &self.scram {
            let mut connection = Connection::open(address).await?;
            login.run(&mut connection).await?;
            return Ok(connection);
        }
        match &self.token {
            Some(token) => Connection::authenticated(address, token).await,
            None => Connection::open(address).await,
        }
    }
}
