//! Requests to a broker over one HTTP/2 connection, in cleartext.

use crate::socket;
use anyhow::bail;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};

/// A connection. Its clones share it.
#[derive(Clone)]
pub(super) struct Api(http2::SendRequest<Full<Bytes>>);

impl Api {
    pub(super) async fn open(address: &str) -> anyhow::Result<Self> {
        let io = TokioIo::new(socket::connect(address).await?);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;

        // The connection task exits when the senders and the response bodies are dropped.
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Sends a request, and returns the body of the response without reading it.
    ///
    /// # Errors
    /// Fails unless the status is 200.
    pub(super) async fn begin(
        &self,
        method: &str,
        path: &str,
        body: String,
    ) -> anyhow::Result<Incoming> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("http://127.0.0.1{path}"));
        if !body.is_empty() {
            request = request.header("content-type", "application/json");
        }
        let request = request.body(Full::new(Bytes::from(body)))?;

        let mut sender = self.0.clone();
        sender.ready().await?;
        let response = sender.send_request(request).await?;

        let status = response.status();
        if status != 200 {
            let problem = response.into_body().collect().await?.to_bytes();
            bail!("{path}: {status}: {}", String::from_utf8_lossy(&problem));
        }
        Ok(response.into_body())
    }

    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        body: String,
    ) -> anyhow::Result<Bytes> {
        let response = self.begin(method, path, body).await?;
        Ok(response.collect().await?.to_bytes())
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        let body = self.send("GET", path, String::new()).await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Publishes one record, and waits for the acknowledgement.
    pub(super) async fn publish(
        &self,
        topic: &str,
        key: Option<&str>,
        value: &str,
    ) -> anyhow::Result<()> {
        let record = match key {
            Some(key) => json!({"key": key, "value": value}),
            None => json!({"value": value}),
        };
        let path = format!("/topics/{topic}/publish");
        self.send("POST", &path, record.to_string()).await?;
        Ok(())
    }
}
