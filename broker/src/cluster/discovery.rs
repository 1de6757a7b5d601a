//! The broker's discovery client. It registers periodically and merges the endpoints that it
//! receives. Brokers keep running without discovery.

use crate::cluster::control::ToControl;
use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use bytes::Bytes;
use pubsub_core::control::Input;
use pubsub_core::limits::DISCOVERY_BROKERS_MAX;
use pubsub_core::wire::discovery::{DiscoveryEndpoint, DiscoveryMap};
use rand::RngExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

/// Receives broker maps from discovery, whether they were requested or pushed.
#[derive(Clone)]
pub(crate) struct DiscoveryHandle {
    endpoints: Endpoints,
    control: mpsc::Sender<ToControl>,
    instance: Arc<watch::Sender<Option<Uuid>>>,
    register: Arc<Notify>,
}

impl DiscoveryHandle {
    pub(crate) fn new(endpoints: Endpoints, control: mpsc::Sender<ToControl>) -> Self {
        Self {
            endpoints,
            control,
            instance: Arc::new(watch::channel(None).0),
            register: Arc::new(Notify::new()),
        }
    }

    /// Merges the broker addresses from the discovery service into the known endpoints. If they
    /// come from a discovery process that this broker has not seen before, the broker registers
    /// again immediately, because that process may have started with no state.
    pub(crate) async fn learn(&self, map: DiscoveryMap) {
        self.endpoints.learn_discovery(&map.brokers);
        let known = self.endpoints.discovered();
        // The send result can be ignored, because the control task exits only when the process
        // does.
        let _ = self
            .control
            .send(ToControl::Input(Input::Peers(known)))
            .await;
        let _ = self
            .control
            .send(ToControl::Input(Input::Discovery { responded: true }))
            .await;
        if let Some(founders) = map
            .genesis_voters
            .filter(|list| list.len() <= DISCOVERY_BROKERS_MAX)
        {
            // The send result can be ignored, because the control task exits only when the process
            // does.
            let _ = self
                .control
                .send(ToControl::Input(Input::Genesis(founders)))
                .await;
        }
        if self.instance.send_replace(Some(map.instance)) != Some(map.instance) {
            self.register.notify_one();
        }
    }
}

/// Registers this broker with the discovery service at `url`, until cancelled. Registers every ten
/// seconds, more often while discovery does not respond, and immediately when `handle` requests it.
///
/// # Errors
/// Never fails.
pub(crate) async fn register(
    handle: DiscoveryHandle,
    peers: PeerClient,
    url: String,
    me: DiscoveryEndpoint,
    cancel: CancellationToken,
) -> anyhow::Result<()> {
    let body = Bytes::from(serde_json::to_vec(&me).expect("plain data"));
    let mut failures: u32 = 0;
    loop {
        let answer = peers
            .post(&url, "/register", body.clone(), Duration::from_secs(2))
            .await;
        let map = match answer {
            Ok(answer) if answer.status.is_success() => {
                serde_json::from_slice::<DiscoveryMap>(&answer.body).ok()
            }
            Ok(answer) => {
                tracing::warn!(status = %answer.status, url, "discovery refused the registration");
                None
            }
            Err(error) => {
                if failures == 0 {
                    tracing::info!(%error, url, "discovery is not reachable yet; retrying");
                }
                None
            }
        };
        failures = if map.is_some() { 0 } else { failures + 1 };
        if let Some(map) = map {
            handle.learn(map).await;
            // `learn` requests a new registration when it sees a new discovery process. Discard
            // that request, because this broker has just registered with that process.
            futures::FutureExt::now_or_never(handle.register.notified());
        } else {
            // The send result can be ignored, because the control task exits only when the process
            // does.
            let _ = handle
                .control
                .send(ToControl::Input(Input::Discovery { responded: false }))
                .await;
        }
        let pause = if failures == 0 {
            10_000
        } else {
            200 << failures.min(5)
        };
        let jitter = rand::rng().random_range(0.8..1.2);
        tokio::select! {
            () = cancel.cancelled() => return Ok(()),
            () = handle.register.notified() => {}
            () = tokio::time::sleep(Duration::from_millis(pause).mul_f64(jitter)) => {}
        }
    }
}
