//! The task that detects whether this broker is cut off from its cluster. It asks the other brokers
//! and the discovery service whether they still consider this broker a live member, and passes
//! their responses to the [`Contact`] state machine.

use crate::cluster::broker::Broker;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use pubsub_core::contact::{Contact, Detached, Local, Membership, Source, TICK_MS};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// The timeout of a membership request. It is long enough for a TLS handshake with a peer whose
/// control thread is waiting for a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

impl Broker {
    /// Returns this broker's own view of its connectivity, which is the input of the [`Contact`]
    /// state machine. Returns `None` until this broker has joined a cluster.
    pub(crate) fn local_contact(&self) -> Option<Local> {
        let image = self.image()?;
        let health = self.inner.health.assessment.borrow();
        Some(Local::new(
            self.id(),
            &image,
            &self.inner.control.status.borrow(),
            &health,
        ))
    }
}

/// Periodically checks whether this broker is cut off from its cluster, and makes the result
/// available to the rest of the broker as a [`Detached`] state. Runs until cancelled.
///
/// # Errors
/// Never fails.
pub(crate) async fn run(
    broker: Broker,
    discovery_url: Option<String>,
    timeout_scale: u32,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let mut contact = Contact::new(broker.id(), broker.inner.rules);
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS) * timeout_scale.max(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let timeout = REQUEST_TIMEOUT * timeout_scale.max(1);
    let broker = &broker;
    let discovery_url = discovery_url.as_deref();
    let mut requests = FuturesUnordered::new();
    let mut pending = BTreeSet::new();

    loop {
        let finished: Option<(Source, Response)> = tokio::select! {
            biased;
            () = cancel.cancelled() => return Ok(()),
            Some(finished) = requests.next() => Some(finished),
            _ = ticks.tick() => None,
        };
        let (Some(local), Some(image)) = (broker.local_contact(), broker.image()) else {
            continue;
        };

        if let Some((source, response)) = finished {
            pending.remove(&source);
            if let Ok(theirs) = response {
                contact.responded(&local, source, theirs.as_ref());
            }
        } else {
            let sources = contact.tick(&local, &image.brokers.keys().copied().collect());
            for source in sources.into_iter().filter(|source| pending.insert(*source)) {
                // Include this broker's list of live brokers in the request only if this broker is
                // the controller. Any other broker's list may be outdated.
                let own = (local.controller == Some(broker.id())).then(|| local.membership.clone());
                requests.push(async move {
                    (
                        source,
                        ask(broker, source, discovery_url, own, timeout).await,
                    )
                });
            }
        }

        publish(broker, contact.detached(&local));
    }
}

struct NoResponse;

type Response = Result<Option<Membership>, NoResponse>;

async fn ask(
    broker: &Broker,
    source: Source,
    discovery_url: Option<&str>,
    own: Option<Membership>,
    timeout: Duration,
) -> Response {
    let peers = broker.inner.questions.peers();
    let response = match source {
        Source::Broker(id) => {
            let base = broker.endpoint(id).ok_or(NoResponse)?.peer_base;
            let path = format!("/internal/membership?from={}&to={id}", broker.id());
            peers.post(&base, &path, Bytes::new(), timeout).await
        }
        Source::Discovery => {
            let body = serde_json::to_vec(&own).expect("plain data");
            peers
                .post(
                    discovery_url.ok_or(NoResponse)?,
                    "/membership",
                    body.into(),
                    timeout,
                )
                .await
        }
    };

    let response = response.map_err(|_| NoResponse)?;
    match response.status {
        StatusCode::OK => serde_json::from_slice(&response.body).map_err(|_| NoResponse),
        // Release 0.3.0 does not have this route.
        StatusCode::NOT_FOUND => Ok(None),
        _ => Err(NoResponse),
    }
}

fn publish(broker: &Broker, detached: Option<Detached>) {
    let state = broker.ends().detached();
    if *state.borrow() == detached {
        return;
    }

    match &detached {
        Some(Detached {
            reachable,
            is_excluded,
            has_controller: true,
        }) => tracing::warn!(
            reachable = ?Vec::from_iter(reachable.iter().map(|id| id.0)),
            others_serve = is_excluded,
            "this broker is cut off from some others: it serves only partitions whose leaders are reachable"
        ),
        Some(Detached {
            reachable,
            is_excluded,
            has_controller: false,
        }) => tracing::warn!(
            reachable = ?Vec::from_iter(reachable.iter().map(|id| id.0)),
            others_serve = is_excluded,
            "this broker is cut off from the controller or its disk is stalled: it serves only partitions \
             whose in-sync replicas are all reachable"
        ),
        None => tracing::info!("this broker is in contact with the cluster again"),
    }
    state.send_replace(detached);
}
