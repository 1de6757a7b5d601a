//! Requests to other brokers' peer listeners: signed, pooled, bounded in time.

pub(crate) use super::dns::Names;
use super::dns::Resolver;
use bytes::Bytes;
use http::header;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use pubsub_client::peer_auth::{PEER_AUTH_HEADER, PeerSecret, UNSIGNED};
use pubsub_client::peer_tls::{PeerTls, is_other_secret};
use pubsub_core::limits::BODY_BYTES_MAX;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use std::time::Duration;

/// How long sent bytes may stay unconfirmed by the other machine.
#[cfg(target_os = "linux")]
const UNCONFIRMED_MAX: Duration = Duration::from_secs(5);

/// Why a peer did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    /// Nothing listens there: the request was certainly not seen.
    #[error("the peer's port refused the connection")]
    Refused,
    /// No answer in time; the request may have been seen.
    #[error("the peer did not respond in time")]
    TimedOut,
    /// The connection broke, or the answer was unusable; the request may have been seen.
    #[error("the connection to the peer was lost")]
    Broken,
    /// The peer is of another cluster, or was given another secret.
    #[error("the peer has a different secret: set the same PUBSUB_CLUSTER_SECRET everywhere")]
    OtherSecret,
    /// The URL of the peer is not one.
    #[error("the peer's address is not a URL")]
    BadAddress,
}

/// A peer's answer.
#[derive(Debug)]
pub(crate) struct PeerAnswer {
    /// HTTP status.
    pub(crate) status: StatusCode,
    /// Body.
    pub(crate) body: Bytes,
}

/// Sends requests to peers; cloning shares the connections.
#[derive(Clone)]
pub(crate) struct PeerClient {
    client: Client<HttpsConnector<HttpConnector<Resolver>>, Full<Bytes>>,
    secret: Option<Arc<PeerSecret>>,
    tls: Option<PeerTls>,
}

impl PeerClient {
    /// Makes a client that signs with `secret` and encrypts with `tls`, if there are any, and keeps in `names` where it found its
    /// peers.
    pub(crate) fn new(
        secret: Option<Arc<PeerSecret>>,
        tls: Option<PeerTls>,
        names: &Names,
    ) -> Self {
        Self::with(secret, tls, names.resolver(false))
    }

    /// The same, but it finds peers also where they were before, once their names are gone.
    pub(crate) fn remembering(
        secret: Option<Arc<PeerSecret>>,
        tls: Option<PeerTls>,
        names: &Names,
    ) -> Self {
        Self::with(secret, tls, names.resolver(true))
    }

    fn with(secret: Option<Arc<PeerSecret>>, tls: Option<PeerTls>, resolver: Resolver) -> Self {
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(Duration::from_millis(1_000)));
        #[cfg(target_os = "linux")]
        connector.set_tcp_user_timeout(Some(UNCONFIRMED_MAX));
        connector.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.as_ref().map_or_else(trusting_nobody, PeerTls::client))
            .https_or_http()
            .with_server_name_resolver(FixedServerNameResolver::new(
                ServerName::try_from("pubsub").expect("a name"),
            ))
            .enable_http1()
            .wrap_connector(connector);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(30))
            .build(connector);
        Self {
            client,
            secret,
            tls,
        }
    }

    /// Posts `body` to `base` + `path` and waits for the whole answer, at most `timeout`.
    ///
    /// # Errors
    /// See [`PeerError`]; only `Refused` and `BadAddress` are definite.
    ///
    /// # Cancel safety
    /// Dropping the future leaves open whether the peer saw the request.
    pub(crate) async fn post(
        &self,
        base: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerAnswer, PeerError> {
        let exchange = async {
            let answer = self.send(base, path, body, None).await?;
            let status = answer.status();
            let body = Limited::new(answer.into_body(), BODY_BYTES_MAX)
                .collect()
                .await;
            let body = body.map_err(|_| PeerError::Broken)?.to_bytes();
            Ok(PeerAnswer { status, body })
        };
        tokio::time::timeout(timeout, exchange)
            .await
            .unwrap_or(Err(PeerError::TimedOut))
    }

    /// Asks for a connection to `base` that goes on in another protocol.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub(crate) async fn upgrade(
        &self,
        base: &str,
        path: &str,
        protocol: &'static str,
    ) -> Result<hyper::Response<Incoming>, PeerError> {
        self.send(base, path, Bytes::new(), Some(protocol)).await
    }

    /// Sends a request, encrypted if the cluster has a secret.
    async fn send(
        &self,
        base: &str,
        path: &str,
        body: Bytes,
        protocol: Option<&'static str>,
    ) -> Result<hyper::Response<Incoming>, PeerError> {
        let encrypted = self.tls.as_ref().and_then(|tls| tls.encrypted(base));
        let request = self.signed(encrypted.as_deref().unwrap_or(base), path, body, protocol)?;
        self.client
            .request(request)
            .await
            .map_err(|error| failure(&error))
    }

    fn signed(
        &self,
        base: &str,
        path: &str,
        body: Bytes,
        protocol: Option<&'static str>,
    ) -> Result<Request<Full<Bytes>>, PeerError> {
        let signature = self
            .secret
            .as_ref()
            .map(|secret| secret.sign("POST", path, &body));
        let signature = signature.as_deref().unwrap_or(UNSIGNED);
        let request = Request::post(format!("{base}{path}")).header(PEER_AUTH_HEADER, signature);
        let request = match protocol {
            Some(protocol) => request
                .header(header::CONNECTION, "upgrade")
                .header(header::UPGRADE, protocol),
            None => request,
        };
        request
            .body(Full::new(body))
            .map_err(|_| PeerError::BadAddress)
    }

    /// Returns what requests are signed with.
    pub(crate) fn secret(&self) -> Option<&PeerSecret> {
        self.secret.as_deref()
    }
}

/// A client without a secret encrypts nothing, but its connector wants to know whom it would trust.
fn trusting_nobody() -> ClientConfig {
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .expect("the provider knows them");
    builder
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

fn failure(error: &hyper_util::client::legacy::Error) -> PeerError {
    match error {
        error if error.is_connect() && is_refused(error) => PeerError::Refused,
        error if error.is_connect() && is_other_secret(error) => PeerError::OtherSecret,
        _ => PeerError::Broken,
    }
}

fn is_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source())
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused)
}
