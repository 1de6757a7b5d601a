//! The address of every broker, merged from four sources: the image (the cluster metadata),
//! discovery, configuration and gossip. If none of them has a broker's address yet, the last image
//! stored on this broker's volume is used.
//!
//! The image normally takes precedence. However, the image has a restarted broker's new addresses
//! only after that broker has registered again. Discovery therefore takes precedence if it reports
//! a later start of the broker with the same volume.
//!
//! Only the image can remove a broker (D1).

use pubsub_core::control::gossip::GossipEntry;
use pubsub_core::control::image::{BrokerEntry, Image};
use pubsub_core::ids::{BrokerId, StorageId};
use pubsub_core::limits::{DISCOVERY_ADDRESS_BYTES_MAX, DISCOVERY_BROKERS_MAX};
use pubsub_core::wire::discovery::DiscoveryEndpoint;
use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

/// Where a broker can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The base URL of the client listener.
    pub api_base: String,
    /// The base URL of the peer listener.
    pub peer_base: String,
}

/// The addresses of all brokers, shared between tasks.
#[derive(Clone, Default)]
pub(crate) struct Endpoints {
    sources: Arc<RwLock<Sources>>,
}

#[derive(Default)]
struct Sources {
    image: BTreeMap<BrokerId, (StorageId, u64, Endpoint)>,
    discovered: BTreeMap<BrokerId, DiscoveryEndpoint>,
    configured: BTreeMap<BrokerId, Endpoint>,
    gossiped: BTreeMap<BrokerId, Endpoint>,
    /// The brokers' Kafka addresses, as `host:port`.
    kafka: BTreeMap<BrokerId, String>,
    /// The addresses that were stored on disk before this process started. If all brokers restart
    /// and discovery is unavailable, the brokers can find each other only through these addresses.
    remembered: BTreeMap<BrokerId, Endpoint>,
    /// The last volume id and boot number of each broker that was removed from the cluster. The
    /// discovery service keeps listing a removed broker until the service restarts. These values
    /// identify that stale entry, so that it can be ignored.
    forgotten: BTreeMap<BrokerId, (StorageId, u64)>,
}

impl Endpoints {
    pub(crate) fn new(configured: BTreeMap<BrokerId, Endpoint>) -> Self {
        let sources = Sources {
            configured,
            ..Sources::default()
        };
        Self {
            sources: Arc::new(RwLock::new(sources)),
        }
    }

    pub(crate) fn learn_image(&self, image: &Image) {
        let entry = |(id, entry): (&BrokerId, &BrokerEntry)| {
            (*id, (entry.storage_id, entry.boot, registered_at(entry)))
        };
        let mut sources = self.write();
        let before = std::mem::replace(
            &mut sources.image,
            image.brokers.iter().map(entry).collect(),
        );
        sources
            .forgotten
            .retain(|id, _| !image.brokers.contains_key(id));
        for (id, (storage_id, boot, _)) in before
            .into_iter()
            .filter(|(id, _)| !image.brokers.contains_key(id))
        {
            sources.discovered.remove(&id);
            sources.gossiped.remove(&id);
            sources.remembered.remove(&id);
            sources.forgotten.insert(id, (storage_id, boot));
        }
    }

    /// Remembers the brokers' addresses in `image`, as a fallback for when no other source has
    /// them. `image` is the cluster metadata that this broker stored before this process started.
    /// It need not be committed.
    pub(crate) fn remember(&self, image: &Image) {
        let entries = image
            .brokers
            .iter()
            .map(|(id, entry)| (*id, registered_at(entry)));
        self.write().remembered = entries.collect();
    }

    /// Merges the broker addresses that the discovery service reported. An entry replaces the known
    /// entry for its broker, unless the known entry has the same volume id and a higher boot number
    /// (count of process starts).
    ///
    /// Discovery's responses are not signed and could be forged. The number and length of entries
    /// are therefore limited to what a real discovery process would store.
    pub(crate) fn learn_discovery(&self, brokers: &[DiscoveryEndpoint]) {
        let mut sources = self.write();
        for entry in brokers {
            let addresses = [
                Some(&entry.api_base),
                Some(&entry.election_host),
                entry.peer_base.as_ref(),
            ];
            if addresses
                .into_iter()
                .flatten()
                .any(|text| text.len() > DISCOVERY_ADDRESS_BYTES_MAX)
            {
                continue;
            }
            let forgotten = sources.forgotten.get(&entry.broker_id);
            if forgotten.is_some_and(|(storage, boot)| {
                entry.storage_id == Some(*storage) && entry.boot <= Some(*boot)
            }) {
                continue;
            }
            let known = sources.discovered.get(&entry.broker_id);
            if known.is_none() && sources.discovered.len() >= DISCOVERY_BROKERS_MAX {
                continue;
            }
            let older = known.is_some_and(|known| {
                known.storage_id == entry.storage_id && known.boot > entry.boot
            });
            if !older {
                sources.discovered.insert(entry.broker_id, entry.clone());
            }
        }
    }

    pub(crate) fn learn_gossip(&self, peers: BTreeMap<BrokerId, (String, String)>) {
        let peers = peers.into_iter().map(|(id, (api_base, peer_base))| {
            (
                id,
                Endpoint {
                    api_base,
                    peer_base,
                },
            )
        });
        self.write().gossiped.extend(peers);
    }

    /// Updates the Kafka addresses from the gossip entries of all brokers, including this one.
    pub(crate) fn learn_kafka(&self, entries: &[GossipEntry]) {
        let spoken = |entry: &GossipEntry| Some((entry.id, entry.kafka.clone()?));
        let known: BTreeMap<_, _> = entries.iter().filter_map(spoken).collect();
        if self.read().kafka != known {
            self.write().kafka = known;
        }
    }

    /// Returns the brokers' Kafka addresses, as `host:port`.
    pub(crate) fn kafka(&self) -> BTreeMap<BrokerId, String> {
        self.read().kafka.clone()
    }

    /// Returns the brokers that discovery has reported.
    pub(crate) fn discovered(&self) -> Vec<BrokerId> {
        self.read().discovered.keys().copied().collect()
    }

    pub(crate) fn get(&self, id: BrokerId) -> Option<Endpoint> {
        self.read().best(id)
    }

    /// Returns all known addresses of a broker, most preferred first. The registered address alone
    /// is not enough, because a broker that has moved or lost its volume may have a different
    /// address. Such a broker can update its registration only after another broker has reached it.
    pub(crate) fn every(&self, id: BrokerId) -> Vec<Endpoint> {
        let sources = self.read();
        let told = [&sources.configured, &sources.gossiped, &sources.remembered];
        let mut all: Vec<Endpoint> = sources.best(id).into_iter().collect();
        let others = sources.discovered.get(&id).map(seen_at).into_iter();
        for other in others.chain(
            told.into_iter()
                .filter_map(|source| source.get(&id).cloned()),
        ) {
            if all.iter().all(|known| known.peer_base != other.peer_base) {
                all.push(other);
            }
        }
        all
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Sources> {
        self.sources.read().expect("no holder of this lock panics")
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, Sources> {
        self.sources.write().expect("no holder of this lock panics")
    }
}

impl Sources {
    fn best(&self, id: BrokerId) -> Option<Endpoint> {
        let discovered = self.discovered.get(&id);
        match (self.image.get(&id), discovered) {
            (Some((storage, boot, _)), Some(entry))
                if entry.storage_id == Some(*storage) && entry.boot > Some(*boot) =>
            {
                Some(seen_at(entry))
            }
            (Some((_, _, endpoint)), _) => Some(endpoint.clone()),
            (None, Some(entry)) => Some(seen_at(entry)),
            (None, None) => {
                let told = self.configured.get(&id).or_else(|| self.gossiped.get(&id));
                told.or_else(|| self.remembered.get(&id)).cloned()
            }
        }
    }
}

fn seen_at(entry: &DiscoveryEndpoint) -> Endpoint {
    Endpoint {
        api_base: entry.api_base.clone(),
        peer_base: entry.peer_url(),
    }
}

/// Returns a broker's registered endpoint.
fn registered_at(entry: &BrokerEntry) -> Endpoint {
    Endpoint {
        api_base: entry.api_base.clone(),
        peer_base: entry.peer_base.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn seen(boot: u64, port: u16) -> DiscoveryEndpoint {
        DiscoveryEndpoint {
            broker_id: BrokerId(1),
            api_base: format!("http://h:{port}"),
            election_host: "h".to_owned(),
            election_port: port,
            peer_base: None,
            storage_id: Some(StorageId(Uuid::from_u128(5))),
            run_id: None,
            boot: Some(boot),
        }
    }

    #[test]
    fn an_empty_map_of_a_restarted_discovery_makes_nobody_disappear() {
        let endpoints = Endpoints::default();
        endpoints.learn_discovery(&[seen(1, 80)]);
        endpoints.learn_discovery(&[]);
        assert!(endpoints.get(BrokerId(1)).is_some());
    }

    #[test]
    fn an_address_that_is_remembered_serves_until_anybody_knows_better() {
        let endpoints = Endpoints::default();
        let at = |port: u16| Endpoint {
            api_base: format!("http://h:{port}"),
            peer_base: format!("http://p:{port}"),
        };
        endpoints.write().remembered.insert(BrokerId(1), at(70));
        assert_eq!(endpoints.get(BrokerId(1)), Some(at(70)));
        endpoints.learn_gossip(BTreeMap::from([(
            BrokerId(1),
            (at(71).api_base, at(71).peer_base),
        )]));
        assert_eq!(endpoints.get(BrokerId(1)), Some(at(71)));
        endpoints.learn_discovery(&[seen(1, 80)]);
        assert_eq!(
            endpoints.get(BrokerId(1)).map(|at| at.api_base),
            Some("http://h:80".to_owned())
        );
    }

    #[test]
    fn a_broker_that_moved_is_looked_for_wherever_anybody_saw_it() {
        let at = |port: u16| Endpoint {
            api_base: format!("http://h:{port}"),
            peer_base: format!("http://h:{port}"),
        };
        let endpoints = Endpoints::new(BTreeMap::from([(BrokerId(1), at(71))]));
        let registered = (StorageId(Uuid::from_u128(4)), 1, at(70));
        endpoints.write().image.insert(BrokerId(1), registered);
        endpoints.learn_gossip(BTreeMap::from([(
            BrokerId(1),
            (at(70).api_base, at(70).peer_base),
        )]));
        endpoints.learn_discovery(&[seen(1, 72)]);
        assert_eq!(endpoints.every(BrokerId(1)), [at(70), at(72), at(71)]);
        assert_eq!(endpoints.every(BrokerId(2)), []);
    }

    #[test]
    fn an_older_start_of_a_volume_does_not_replace_a_newer_one() {
        let endpoints = Endpoints::default();
        endpoints.learn_discovery(&[seen(2, 82)]);
        endpoints.learn_discovery(&[seen(1, 81)]);
        assert_eq!(
            endpoints.get(BrokerId(1)).map(|at| at.api_base),
            Some("http://h:82".to_owned())
        );
    }

    #[test]
    fn a_map_without_end_does_not_fill_the_memory() {
        let endpoints = Endpoints::default();
        let count = u32::try_from(DISCOVERY_BROKERS_MAX).expect("small") + 9;
        let mut many: Vec<_> = (1..=count)
            .map(|id| DiscoveryEndpoint {
                broker_id: BrokerId(id),
                ..seen(1, 80)
            })
            .collect();
        many[0].api_base = "x".repeat(DISCOVERY_ADDRESS_BYTES_MAX + 1);
        endpoints.learn_discovery(&many);
        assert_eq!(endpoints.discovered().len(), DISCOVERY_BROKERS_MAX);
        assert_eq!(endpoints.get(BrokerId(1)), None);
    }
}
