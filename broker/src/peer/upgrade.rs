//! Checks whether any broker of the cluster still runs release 0.2.0. The check runs before this
//! broker opens its volume, because opening migrates the volume to a newer format. After that
//! migration, releases 0.2.0 and 0.3.0 cannot use the volume unless it is downgraded.
//!
//! A broker that does not respond is assumed to be stopped. If that broker is in fact running, the
//! control state machine detects it later.

use crate::peer::endpoints::{Endpoint, Endpoints};
use crate::peer::link::{self, PROTOCOL};
use crate::peer::rpc::PeerClient;
use futures::future::join_all;
use http::StatusCode;
use pubsub_core::control::{Hard, may_have_outdated_brokers, outdated_broker_message};
use pubsub_core::ids::BrokerId;
use pubsub_core::peer::link::Kind;
use pubsub_core::wire::discovery::DiscoveryMap;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout for the request to the discovery service, and then for the requests to the other
/// brokers. Each of these two steps can delay startup by this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks at startup whether other brokers run an outdated release. The check runs before this
/// broker opens its volume, and the fields hold what is known about the cluster at that time.
pub(crate) struct UpgradeCheck<'a> {
    pub(crate) me: BrokerId,
    pub(crate) peers: &'a PeerClient,
    pub(crate) configured: &'a BTreeMap<BrokerId, Endpoint>,
    pub(crate) discovery_url: Option<&'a str>,
    /// The election state on the volume, if it is readable.
    pub(crate) stored: Option<Hard>,
    pub(crate) timeout_scale: u32,
}

impl UpgradeCheck<'_> {
    /// Checks that no known broker runs an outdated release, by querying which kinds of request
    /// each broker supports.
    ///
    /// # Errors
    /// Fails if a broker runs an outdated release. The error message explains how to upgrade.
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        let image = self
            .stored
            .as_ref()
            .and_then(|hard| hard.accepted.as_deref());
        if !may_have_outdated_brokers(image) {
            return Ok(());
        }

        let endpoints = Endpoints::new(self.configured.clone());
        let mut known: BTreeSet<BrokerId> = self.configured.keys().copied().collect();
        if let Some(image) = image {
            endpoints.remember(image);
            known.extend(image.brokers.keys());
        }
        if let Some(map) = self.discover().await {
            endpoints.learn_discovery(&map.brokers);
            known.extend(endpoints.discovered());
        }
        known.remove(&self.me);

        let mut probes = Vec::new();
        for id in known {
            for endpoint in endpoints.every(id) {
                probes.push(self.outdated(id, endpoint));
            }
        }
        match join_all(probes).await.into_iter().flatten().next() {
            Some(id) => anyhow::bail!(outdated_broker_message(id)),
            None => Ok(()),
        }
    }

    /// Reads the list of brokers from the discovery service, without registering this broker. If
    /// the upgrade check then prevents this broker from starting, no entry for it is left in the
    /// discovery service.
    async fn discover(&self) -> Option<DiscoveryMap> {
        let url = self.discovery_url?;
        let response = self.peers.get(url, "/brokers", self.timeout()).await.ok()?;
        serde_json::from_slice(&response.body).ok()
    }

    /// Returns `id` if that broker runs an outdated release, which means that it does not support
    /// `Kind::Rpc` requests. To find out, opens a link to the broker and closes it again.
    ///
    /// If the address now belongs to a different broker or cluster, the link is refused and the
    /// result is `None`.
    async fn outdated(&self, id: BrokerId, endpoint: Endpoint) -> Option<BrokerId> {
        let cluster = self.stored.as_ref().and_then(|hard| hard.cluster_id);
        let path = link::path(self.me, id, cluster);
        let request = self.peers.upgrade(&endpoint.peer_base, &path, PROTOCOL);
        let timed = tokio::time::timeout(self.timeout(), request).await;
        let response = timed.ok()?.ok()?;

        let is_outdated = response.status() == StatusCode::SWITCHING_PROTOCOLS
            && link::newest_kind(response.headers()) < Kind::Rpc as u8;
        is_outdated.then_some(id)
    }

    fn timeout(&self) -> Duration {
        REQUEST_TIMEOUT * self.timeout_scale
    }
}
