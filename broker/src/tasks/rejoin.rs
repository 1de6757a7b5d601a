//! Rejoining the cluster after corruption of the catalog or of the election state. The broker starts
//! over with an empty volume, once the other brokers confirm that they hold all its records.

use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use crate::store::CorruptVolume;
use anyhow::Context;
use futures::future::join_all;
use pubsub_core::ids::BrokerId;
use pubsub_core::repair::{
    Coverage, CoverageRequest, StillNeeded, VolumeIdentity, may_replace_volume,
};
use pubsub_core::rules::Rules;
use pubsub_core::wire::discovery::{DiscoveryEndpoint, DiscoveryMap};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long to wait for the other brokers to start and elect a controller. After that the process
/// exits, so that the failure is visible.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for confirmation that each of this broker's partitions has an intact in-sync
/// replica on another broker. The wait starts once a majority of the voters has responded.
const COVERAGE_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The client and addresses with which a broker that has a corrupt volume contacts the other
/// brokers.
pub(crate) struct Rejoin {
    pub(crate) me: BrokerId,
    pub(crate) rules: Rules,
    pub(crate) peers: PeerClient,
    pub(crate) endpoints: Endpoints,
    pub(crate) configured: BTreeSet<BrokerId>,
    /// The URL of the discovery service, and the endpoint that this broker registers there.
    /// Discovery is needed to find the other brokers if this broker is not a voter, because only
    /// voters store an image with the brokers' addresses.
    pub(crate) discovery: Option<(String, DiscoveryEndpoint)>,
}

impl Rejoin {
    /// Waits until the other brokers confirm that they hold all records of `volume`.
    ///
    /// # Errors
    /// Fails with the reason why the volume must be kept.
    pub(crate) async fn await_coverage(&self, volume: &CorruptVolume) -> anyhow::Result<()> {
        let from = self.me;
        let identity = match &volume.hard {
            Some(hard) => hard
                .cluster_id
                .map(VolumeIdentity::Cluster)
                .context("this broker has not joined a cluster")?,
            None => VolumeIdentity::Storage(volume.storage_id),
        };
        let mut known = self.configured.clone();
        if let Some(image) = volume.hard.as_ref().and_then(|hard| hard.accepted.as_ref()) {
            anyhow::ensure!(
                image.voters.keys().any(|id| *id != from),
                "this broker is the only voter"
            );
            self.endpoints.remember(image);
            known.extend(image.brokers.keys());
        }

        let mut deadline = Instant::now() + MAJORITY_TIMEOUT;
        loop {
            known.extend(self.discover().await);
            let requests = known
                .iter()
                .filter(|id| **id != from)
                .map(|&to| self.coverage(CoverageRequest { from, to, identity }));
            let responses = join_all(requests).await.into_iter().flatten().collect();
            match may_replace_volume(&responses, self.rules) {
                Ok(()) => return Ok(()),
                Err(reason) if Instant::now() >= deadline => return Err(reason.into()),
                Err(StillNeeded::OnlyReplica { .. }) => {
                    deadline = deadline.min(Instant::now() + COVERAGE_TIMEOUT)
                }
                Err(StillNeeded::NoMajority) => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn discover(&self) -> Vec<BrokerId> {
        if let Some((url, me)) = &self.discovery
            && let Some(map) = self
                .peers
                .post_json::<DiscoveryMap>(url, "/register", me, REQUEST_TIMEOUT)
                .await
        {
            self.endpoints.learn_discovery(&map.brokers);
        }
        self.endpoints.discovered()
    }

    async fn coverage(&self, request: CoverageRequest) -> Option<(BrokerId, Coverage)> {
        for endpoint in self.endpoints.every(request.to) {
            let (base, path) = (&endpoint.peer_base, "/internal/coverage");
            let response = self.peers.post_json(base, path, &request, REQUEST_TIMEOUT);
            if let Some(coverage) = response.await {
                return Some((request.to, coverage));
            }
        }
        None
    }
}
