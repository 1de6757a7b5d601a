//! Messages between brokers and the discovery service. They are only hints, and never affect
//! voters, liveness or placement (D1).

use crate::ids::{BrokerId, RunId, StorageId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The addresses of one broker. This is the body of `POST /register`, and one entry of a
/// [`DiscoveryMap`].
///
/// Only the first four fields are required, because programs of the legacy system that preceded
/// Pubsub send no others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveryEndpoint {
    /// The broker.
    pub broker_id: BrokerId,
    /// Base URL of its client listener.
    pub api_base: String,
    /// Host of its peer listener.
    pub election_host: String,
    /// Port of its peer listener.
    pub election_port: u16,
    /// Base URL of its peer listener, when it is not `http://{election_host}:{election_port}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_base: Option<String>,
    /// The id of the broker's volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_id: Option<StorageId>,
    /// The id of the broker's process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_id: Option<RunId>,
    /// Counts process starts on the volume. Of two entries for the same volume, the one with the
    /// higher count is newer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<u64>,
}

impl DiscoveryEndpoint {
    /// Returns the base URL of the broker's peer listener, without a trailing slash.
    pub fn peer_url(&self) -> String {
        match &self.peer_base {
            Some(base) => base.trim_end_matches('/').to_owned(),
            None => format!("http://{}:{}", self.election_host, self.election_port),
        }
    }
}

/// The complete state of a discovery process, which it returns in responses and pushes to brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveryMap {
    /// Generated at every start of the discovery process. A broker that sees an unknown value
    /// registers again.
    pub instance: Uuid,
    /// Increases with every change within one `instance`.
    pub seq: u64,
    /// Sorted by id. A missing broker may still exist, so receivers merge this list and never
    /// remove entries.
    pub brokers: Vec<DiscoveryEndpoint>,
    /// The founding voters of a new cluster, for brokers that have none configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis_voters: Option<Vec<BrokerId>>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn four_fields_make_an_endpoint_and_come_back_as_four() {
        let text = r#"{"broker_id":1,"api_base":"http://127.0.0.1:8081","election_host":"127.0.0.1","election_port":5001}"#;
        let endpoint: DiscoveryEndpoint = serde_json::from_str(text).unwrap();
        assert_eq!(endpoint.peer_url(), "http://127.0.0.1:5001");
        assert_eq!(serde_json::to_string(&endpoint).unwrap(), text);
    }

    #[test]
    fn a_peer_base_overrules_host_and_port() {
        let text = r#"{"broker_id":1,"api_base":"a","election_host":"h","election_port":1,"peer_base":"http://b-0:5001/"}"#;
        let endpoint: DiscoveryEndpoint = serde_json::from_str(text).unwrap();
        assert_eq!(endpoint.peer_url(), "http://b-0:5001");
    }
}
