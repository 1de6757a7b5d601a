//! The peer listener (the election port), which receives requests from brokers and discovery. Every
//! request is signed with the cluster secret. Without a secret, the listener is bound to loopback
//! only.

pub(crate) mod links;

use crate::auth::Via;
use crate::cluster::compaction::Responder;
use crate::cluster::control::ToControl;
use crate::cluster::discovery::DiscoveryHandle;
use crate::cluster::leave::Leave;
use crate::net::connection::Connection;
use crate::peer::link::{CHALLENGE_HEADER, Groups, NEWEST_KIND_HEADER, PROTOCOL, SIGN_ONCE_HEADER};
use crate::peer::pieces::{OutOfTurn, Piece, Pieces};
use crate::service::Service;
use axum::Router;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::{DefaultBodyLimit, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures::future::OptionFuture;
use links::{Accepted, Ending};
use pubsub_client::peer_auth::{PEER_AUTH_HEADER, PeerSecret};
use pubsub_core::control::Input;
use pubsub_core::control::leave::{LeaveNotice, LeaveRequest};
use pubsub_core::ids::{BrokerId, ClusterId, Offset, TopicPartition};
use pubsub_core::limits::{BODY_TIMEOUT_MS, LOAD_BYTES_MAX, MESSAGES_BYTES_MAX, PROTO};
use pubsub_core::peer::link::Kind;
use pubsub_core::peer::messages::{MessageBundle, Misdirected, misdirected};
use pubsub_core::peer::notice::Envelope;
use pubsub_core::repair::{Coverage, CoverageRequest};
use pubsub_core::wire::discovery::DiscoveryMap;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The maximum total size of the request bodies that are being read. A signature can be verified
/// only after the whole body has been read. Without this limit, unauthenticated clients could
/// therefore use any amount of memory.
const UNVERIFIED_BYTES_MAX: usize = 2 * MESSAGES_BYTES_MAX;
/// Request bodies up to this length do not count against `UNVERIFIED_BYTES_MAX`, so that heartbeats
/// never have to wait for memory.
const UNCHARGED_BYTES_MAX: usize = 64 << 10;

/// The state that the listener's handlers share.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(crate) service: Service,
    pub(crate) secret: Option<Arc<PeerSecret>>,
    pub(crate) discovery: DiscoveryHandle,
    pub(crate) leave: Leave,
    pub(crate) compaction: Responder,
    /// The runtime that serves links. The listener's own thread must stay free for heartbeats.
    pub(crate) runtime: Handle,
    /// The shutdown signals for links.
    pub(crate) ending: Ending,
}

/// Builds the routes of the peer listener.
pub(crate) fn router(peers: Peers) -> Router {
    let pieces = Pieces::default();
    Router::new()
        .route("/internal/link", post(link))
        .route("/internal/messages", post(messages))
        .route(
            "/internal/messages/piece",
            post(async move |peers, query, body| piece(pieces, peers, query, body).await),
        )
        .route("/internal/notices", post(notices))
        .route("/internal/batch", post(batch))
        .route("/internal/membership", post(membership))
        .route("/internal/leave", post(leave))
        .route("/internal/leaving", post(leaving))
        .route("/internal/coverage", post(coverage))
        .route("/internal/compaction", post(compaction))
        .route("/internal/discovery/update", post(discovered))
        .layer(from_fn_with_state(
            (
                peers.secret.clone(),
                Arc::new(Semaphore::new(UNVERIFIED_BYTES_MAX)),
            ),
            authenticate,
        ))
        .layer(DefaultBodyLimit::disable())
        .with_state(peers)
}

/// The reason why a request is rejected.
struct Refusal {
    status: StatusCode,
    code: &'static str,
    detail: String,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Self {
            status,
            code,
            detail,
        } = self;
        let title = status.canonical_reason().unwrap_or("refused");
        let body = serde_json::json!({
            "type": "about:blank", "title": title, "status": status.as_u16(), "code": code, "detail": detail,
        });
        (
            status,
            [("content-type", "application/problem+json")],
            body.to_string(),
        )
            .into_response()
    }
}

impl From<serde_json::Error> for Refusal {
    fn from(error: serde_json::Error) -> Self {
        refuse(
            StatusCode::UNPROCESSABLE_ENTITY,
            "MALFORMED",
            &error.to_string(),
        )
    }
}

fn refuse(status: StatusCode, code: &'static str, detail: &str) -> Refusal {
    Refusal {
        status,
        code,
        detail: detail.to_owned(),
    }
}

/// Rejects requests that are not signed with the cluster secret. A request without a signature
/// header is rejected before its body is read. A request with a wrong signature is rejected before
/// its body is parsed.
///
/// The header is required even if the cluster has no secret. This blocks requests from web pages in
/// a local browser. Such a page can reach a loopback port, but cannot add a header unless the
/// server allows it.
async fn authenticate(
    State((secret, budget)): State<(Option<Arc<PeerSecret>>, Arc<Semaphore>)>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let (parts, body) = request.into_parts();
    let signature = parts
        .headers
        .get(PEER_AUTH_HEADER)
        .and_then(|value| value.to_str().ok());
    let signature = signature.ok_or_else(unauthenticated)?;
    let read = async {
        let announced = body
            .size_hint()
            .exact()
            .and_then(|length| usize::try_from(length).ok());
        let length = announced.unwrap_or(usize::MAX).min(MESSAGES_BYTES_MAX);
        let charged = u32::try_from(length)
            .ok()
            .filter(|_| length > UNCHARGED_BYTES_MAX);
        let _permit = OptionFuture::from(charged.map(|bytes| budget.acquire_many(bytes))).await;
        to_bytes(body, MESSAGES_BYTES_MAX).await
    };
    let too_large = "the body is larger than any peer sends";
    let body = tokio::time::timeout(Duration::from_millis(BODY_TIMEOUT_MS), read)
        .await
        .map_err(|_| {
            refuse(
                StatusCode::REQUEST_TIMEOUT,
                "TIMEOUT",
                "the body did not arrive in time",
            )
        })?
        .map_err(|_| refuse(StatusCode::PAYLOAD_TOO_LARGE, "BODY_TOO_LARGE", too_large))?;
    if let Some(secret) = &secret {
        let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
        if !secret.verify(parts.method.as_str(), path, &body, signature) {
            return Err(unauthenticated());
        }
    }

    if let Some(connection) = parts.extensions.get::<Connection>() {
        connection.release_permit();
    }
    Ok(next.run(Request::from_parts(parts, Body::from(body))).await)
}

fn unauthenticated() -> Refusal {
    refuse(
        StatusCode::UNAUTHORIZED,
        "UNAUTHENTICATED",
        "the request is not signed with this cluster's secret: set the same PUBSUB_CLUSTER_SECRET everywhere",
    )
}

/// A body longer than this is parsed on a separate thread, so that heartbeats do not wait for it.
const LARGE_BODY_BYTES: usize = 256 << 10;

async fn parse<T: Send + 'static>(
    body: Bytes,
    from_json: fn(&[u8]) -> serde_json::Result<T>,
) -> Result<T, Refusal> {
    if body.len() <= LARGE_BODY_BYTES {
        return Ok(from_json(&body)?);
    }
    let parsed = tokio::task::spawn_blocking(move || from_json(&body)).await;
    Ok(parsed.map_err(|_| stopping())??)
}

fn stopping() -> Refusal {
    refuse(
        StatusCode::SERVICE_UNAVAILABLE,
        "STOPPING",
        "this broker is stopping",
    )
}

/// Rejects a request that is addressed to another broker, or comes from another cluster.
fn check_recipient(peers: &Peers, to: BrokerId, cluster: Option<ClusterId>) -> Result<(), Refusal> {
    let mine = *peers.service.cluster_layer().inner.control.cluster.borrow();
    let (code, detail) = match misdirected(peers.service.cluster_layer().id(), mine, to, cluster) {
        None => return Ok(()),
        Some(Misdirected::OtherBroker) => ("OTHER_BROKER", "another broker has this address now"),
        Some(Misdirected::OtherCluster) => {
            tracing::error!(theirs = ?cluster, ours = ?mine, "a broker of another cluster sent a request");
            ("OTHER_CLUSTER", "this broker belongs to another cluster")
        }
    };
    Err(refuse(StatusCode::MISDIRECTED_REQUEST, code, detail))
}

async fn messages(State(peers): State<Peers>, body: Bytes) -> Result<StatusCode, Refusal> {
    let bundle = parse(body, MessageBundle::from_json).await?;
    let header = bundle.header;
    if header.proto != PROTO {
        let detail = "this build does not support that protocol version";
        return Err(refuse(
            StatusCode::UPGRADE_REQUIRED,
            "OTHER_PROTOCOL",
            detail,
        ));
    }
    check_recipient(&peers, header.to, header.cluster_id)?;
    let inbox = &peers.service.cluster_layer().inner.control.inbox;
    for message in bundle.messages {
        let input = Input::Message {
            from: header.from,
            from_storage: header.from_storage,
            message,
        };
        inbox
            .send(ToControl::Input(input))
            .await
            .map_err(|_| stopping())?;
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn notices(State(peers): State<Peers>, body: Bytes) -> Result<StatusCode, Refusal> {
    let envelope = parse(body, Envelope::from_json).await?;
    check_recipient(&peers, envelope.to, envelope.cluster_id)?;
    if let Some(time_ms) = envelope.time_ms {
        crate::clock::compare_with_peer(time_ms);
    }
    for notice in envelope.notices {
        peers
            .service
            .cluster_layer()
            .inner
            .health
            .receive(envelope.from, notice);
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn piece(
    pieces: Pieces,
    peers: State<Peers>,
    Query(piece): Query<Piece>,
    body: Bytes,
) -> Response {
    match pieces.take(piece, body) {
        Ok(None) => StatusCode::NO_CONTENT.into_response(),
        Ok(Some(body)) => messages(peers, body).await.into_response(),
        Err(OutOfTurn) => {
            let detail = "an earlier chunk is missing: restart the transfer";
            refuse(StatusCode::CONFLICT, "OUT_OF_TURN", detail).into_response()
        }
    }
}

#[derive(Deserialize)]
struct Sender {
    from: u32,
    to: u32,
    cluster: Option<ClusterId>,
}

/// Upgrades another broker's connection to a link.
async fn link(
    State(peers): State<Peers>,
    Query(link): Query<Sender>,
    mut request: Request,
) -> Response {
    if let Err(refusal) = check_recipient(&peers, BrokerId(link.to), link.cluster) {
        return refusal.into_response();
    }
    let challenge = format!("{:032x}", rand::random::<u128>());
    let headers = [
        ("connection", "upgrade"),
        ("upgrade", PROTOCOL),
        (CHALLENGE_HEADER, &challenge),
        (NEWEST_KIND_HEADER, &(Kind::NEWEST as u8).to_string()),
    ];
    let is_encrypted = request
        .extensions()
        .get::<Via>()
        .is_some_and(|via| via.encrypted);
    let sign_once = is_encrypted.then_some([(SIGN_ONCE_HEADER, "1")]);
    let answer = (StatusCode::SWITCHING_PROTOCOLS, headers, sign_once, ()).into_response();
    let upgrade = hyper::upgrade::on(&mut request);

    let Peers {
        service,
        ending,
        runtime,
        secret,
        ..
    } = peers;
    let groups = move |session: Option<&str>| Groups::new(secret.as_deref(), &challenge, session);
    let accepted = Accepted {
        service,
        from: BrokerId(link.from),
        ending,
    };
    tokio::spawn(accepted.move_to(runtime, upgrade, groups));
    answer
}

/// Returns this broker's view of the membership, so that the calling broker can check whether it is
/// still a live member.
async fn membership(
    State(peers): State<Peers>,
    Query(sender): Query<Sender>,
) -> Result<Response, Refusal> {
    check_recipient(&peers, BrokerId(sender.to), sender.cluster)?;

    let local = peers.service.cluster_layer().local_contact();
    Ok(axum::Json(local.map(|local| local.membership)).into_response())
}

/// Returns whether this broker can be stopped without harming the cluster. The program that is
/// about to stop the broker process calls this route first.
async fn leave(State(peers): State<Peers>, body: Bytes) -> Result<Response, Refusal> {
    let request: LeaveRequest = serde_json::from_slice(&body)?;
    Ok(axum::Json(peers.leave.ask(request).await).into_response())
}

/// Records another broker's notice that it is about to be stopped. The response states whether this
/// broker is also stopping, is waiting to stop, or will keep running.
async fn leaving(State(peers): State<Peers>, body: Bytes) -> Result<Response, Refusal> {
    let notice: LeaveNotice = serde_json::from_slice(&body)?;
    check_recipient(&peers, notice.to, notice.cluster)?;
    Ok(axum::Json(peers.leave.heard(notice.from)).into_response())
}

/// Reports whether this broker holds the records of the calling broker, whose volume is corrupt.
async fn coverage(State(peers): State<Peers>, body: Bytes) -> Result<Response, Refusal> {
    let request: CoverageRequest = serde_json::from_slice(&body)?;
    check_recipient(&peers, request.to, request.cluster())?;

    let broker = peers.service.cluster_layer();
    let status = broker.status();
    let image = broker
        .image()
        .filter(|_| status.registered && status.controller.is_some())
        .filter(|image| request.is_about_own_volume(image));
    let is_intact = |partition| !broker.inner.store.corruption().affects(partition);
    match image.and_then(|image| Coverage::of(&image, broker.id(), request.from, is_intact)) {
        Some(coverage) => Ok(axum::Json(coverage).into_response()),
        None => Err(refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "UNAVAILABLE",
            "no controller has fenced that broker with that volume",
        )),
    }
}

/// Reports how far this broker has compacted some logs, and has it compact as far as the sender needs.
async fn compaction(
    State(peers): State<Peers>,
    Query(sender): Query<Sender>,
    body: Bytes,
) -> Result<Response, Refusal> {
    check_recipient(&peers, BrokerId(sender.to), sender.cluster)?;

    let store = &peers.service.cluster_layer().inner.store;
    let wanted = serde_json::from_slice(&body)?;
    match peers.compaction.respond(store, wanted).await {
        Ok(reached) => Ok(axum::Json(reached).into_response()),
        Err(error) => Err(refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "UNAVAILABLE",
            &error.to_string(),
        )),
    }
}

#[derive(Deserialize)]
struct BatchQuery {
    /// The size limit of the response, in bytes. If it is not set, one batch is returned.
    bytes: Option<usize>,
    /// Whether to apply the outcomes of transactions, so that the receiver need not know them.
    #[serde(default)]
    decided: bool,
}

/// Returns this broker's batches from a given offset onward. Another replica requests them to
/// repair its own corrupt copy.
async fn batch(
    State(peers): State<Peers>,
    Query(query): Query<BatchQuery>,
    body: Bytes,
) -> Result<Vec<u8>, Refusal> {
    let (partition, offset): (TopicPartition, Offset) = serde_json::from_slice(&body)?;
    let bytes_max = query.bytes.unwrap_or(1).clamp(1, LOAD_BYTES_MAX);
    let broker = peers.service.cluster_layer();
    let view = broker.view(partition).filter(|_| query.decided);
    let view = view.map(|view| view.borrow().clone());

    let store = &broker.inner.store;
    let mut read = store.read(partition, offset, Offset::MAX, bytes_max).await;
    if let (Some(view), Ok(batches)) = (&view, &mut read) {
        for batch in batches {
            *batch = view.decided(batch);
        }
    }

    let batches = read.ok().filter(|batches| {
        batches
            .first()
            .is_some_and(|first| first.base_offset() <= offset)
    });
    let batch = batches.map(|batches| {
        batches
            .iter()
            .map(|batch| &batch.bytes()[..])
            .collect::<Vec<_>>()
            .concat()
    });
    batch.ok_or_else(|| {
        refuse(
            StatusCode::NOT_FOUND,
            "NOT_HERE",
            "this broker has no intact copy of the batch",
        )
    })
}

async fn discovered(State(peers): State<Peers>, body: Bytes) -> Result<StatusCode, Refusal> {
    let map: DiscoveryMap = serde_json::from_slice(&body)?;
    peers.discovery.learn(map).await;
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_client::peer_auth::UNSIGNED;
    use tower::ServiceExt;

    async fn status(secret: Option<&str>, header: Option<&str>) -> StatusCode {
        let secret = secret.map(|text| Arc::new(PeerSecret::new(text).unwrap()));
        let router = Router::new()
            .route("/internal/messages", post(async || StatusCode::NO_CONTENT))
            .layer(from_fn_with_state(
                (secret, Arc::new(Semaphore::new(UNVERIFIED_BYTES_MAX))),
                authenticate,
            ));
        let mut request = Request::post("/internal/messages");
        if let Some(header) = header {
            request = request.header(PEER_AUTH_HEADER, header);
        }
        router
            .oneshot(request.body(Body::from("{}")).unwrap())
            .await
            .unwrap()
            .status()
    }

    #[tokio::test]
    async fn without_a_secret_a_page_in_a_browser_still_reaches_nothing() {
        assert_eq!(status(None, None).await, StatusCode::UNAUTHORIZED);
        assert_eq!(status(None, Some(UNSIGNED)).await, StatusCode::NO_CONTENT);
    }

    #[tokio::test]
    async fn with_a_secret_only_its_signature_opens() {
        let text = "correct horse battery staple";
        let signature = PeerSecret::new(text)
            .unwrap()
            .sign("POST", "/internal/messages", b"{}");
        assert_eq!(
            status(Some(text), Some(&signature)).await,
            StatusCode::NO_CONTENT
        );
        for other in [None, Some(UNSIGNED), Some("00")] {
            assert_eq!(status(Some(text), other).await, StatusCode::UNAUTHORIZED);
        }
    }
}
