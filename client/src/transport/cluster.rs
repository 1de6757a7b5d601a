//! Tracks which cluster a client uses, and which addresses are known to belong to that cluster. The
//! module reads no clock: callers pass in the time.
//!
//! An address is either *given* (configured by the user) or *learned* (reported by a broker). The
//! given addresses define the cluster. A learned address may reach an unrelated server, for example
//! when the client connects to the cluster through a tunnel. A learned address is therefore
//! verified before it is used.

use crate::brokers::BROKERS_MAX;
use pubsub_api::ids::ClusterId;
use std::time::Duration;
use tokio::time::Instant;

/// How long an idle address stays verified if the broker there is older than 0.3.0. Such a broker
/// does not check a request's cluster id, so the client must check again that the address belongs
/// to its cluster.
const VERIFIED_FOR: Duration = Duration::from_secs(5);
/// How often the list of brokers is fetched, because brokers are added and replaced.
const DISCOVER_EVERY: Duration = Duration::from_secs(300);
/// How often the list of brokers is fetched if the brokers are older than 0.3.0. With such brokers,
/// fetching the list is the only way to notice that the cluster was recreated.
const DISCOVER_OLDER_EVERY: Duration = Duration::from_secs(30);
/// The delay before the client retries a failed request for the list of brokers.
const DISCOVER_RETRY: Duration = Duration::from_secs(10);

/// The cluster id that a broker reports, or `None` if the server reports no id.
pub(super) type Identity = Option<ClusterId>;

/// Whether an address is known to belong to the client's cluster. This determines whether the
/// client must verify the address before it sends a request there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// The user configured the address, so it needs no verification.
    Given,
    /// The address has been verified to belong to this cluster. Requests to it must carry the
    /// cluster's id.
    Verified(Identity),
    /// Before the address is used, the client must check that the broker there reports this cluster
    /// id.
    Unverified(Identity),
    /// The address cannot be verified or used yet, because the client does not know the id of its
    /// own cluster.
    Unknown,
}

/// The cluster's id and broker addresses. This state is shared by a client and all of its
/// producers, consumers and workers.
#[derive(Debug)]
pub(super) struct Cluster {
    given: Vec<String>,
    /// The cluster's identity. `None` until a broker at one of the user-configured addresses has
    /// reported it.
    identity: Option<Identity>,
    learned: Vec<Learned>,
    /// A counter that is incremented whenever the `learned` list changes.
    version: u64,
    discover_at: Option<Instant>,
}

#[derive(Debug)]
struct Learned {
    url: String,
    proof: Proof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    None,
    /// The broker at the address belongs to a different cluster, and a warning about this has been
    /// issued.
    Foreign,
    /// The broker checks the cluster id of each request, and rejects requests that are meant for a
    /// different cluster.
    Enforced,
    /// The broker belongs to this cluster, but is too old to check the cluster id of requests. It
    /// last responded at this time.
    Seen(Instant),
}

impl Cluster {
    pub(super) fn new(given: Vec<String>) -> Self {
        Self {
            given,
            identity: None,
            learned: Vec::new(),
            version: 0,
            discover_at: None,
        }
    }

    /// Returns the cluster state for a transport that diagnoses the one broker at the advertised
    /// address `url`. Returns `None` if the cluster id is unknown, or if the user configured `url`.
    ///
    /// The client does not first verify that `url` belongs to the cluster, because a faulty broker
    /// may be unable to list the brokers, as verification requires. Requests still carry the
    /// cluster id.
    pub(super) fn at_advertised(&self, url: &str) -> Option<Self> {
        let id = self
            .identity
            .flatten()
            .filter(|_| !self.given.iter().any(|given| given == url))?;
        let learned = vec![Learned {
            url: url.to_owned(),
            proof: Proof::Enforced,
        }];
        Some(Self {
            identity: Some(Some(id)),
            learned,
            ..Self::new(Vec::new())
        })
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn given(&self) -> &[String] {
        &self.given
    }

    /// Returns all addresses, starting with those that the user configured.
    pub(super) fn urls(&self) -> Vec<String> {
        self.given
            .iter()
            .chain(self.learned.iter().map(|learned| &learned.url))
            .cloned()
            .collect()
    }

    pub(super) fn is_learned(&self, url: &str) -> bool {
        self.learned.iter().any(|learned| learned.url == url)
    }

    pub(super) fn learn(&mut self, urls: impl IntoIterator<Item = String>) {
        for url in urls {
            if !self.given.contains(&url)
                && !self.is_learned(&url)
                && self.learned.len() < BROKERS_MAX
            {
                self.learned.push(Learned {
                    url,
                    proof: Proof::None,
                });
                self.version += 1;
            }
        }
    }

    pub(super) fn trust(&self, url: &str, now: Instant) -> Trust {
        if self.given.iter().any(|given| given == url) {
            return Trust::Given;
        }
        let Some(identity) = self.identity else {
            return Trust::Unknown;
        };
        match self
            .learned
            .iter()
            .find(|learned| learned.url == url)
            .map(|learned| learned.proof)
        {
            Some(Proof::Enforced) => Trust::Verified(identity),
            Some(Proof::Seen(at)) if now.duration_since(at) < VERIFIED_FOR => {
                Trust::Verified(identity)
            }
            Some(Proof::Seen(_) | Proof::None | Proof::Foreign) | None => {
                Trust::Unverified(identity)
            }
        }
    }

    /// Sets the cluster's identity, as reported by a broker at a user-configured address. If the
    /// identity has changed, discards all addresses that were learned from brokers, and returns the
    /// previous identity.
    pub(super) fn adopt(&mut self, identity: Identity) -> Option<Identity> {
        let replaced = self
            .identity
            .replace(identity)
            .filter(|before| *before != identity)?;
        self.learned.clear();
        self.version += 1;
        self.discover_at = None;
        Some(replaced)
    }

    /// Records that the broker at the discovered address `url` belongs to the cluster `identity`.
    /// `enforced` is true if the broker checks the cluster id of requests.
    pub(super) fn verified(&mut self, url: &str, identity: Identity, enforced: bool, now: Instant) {
        if self.identity == Some(identity) {
            self.set(
                url,
                if enforced {
                    Proof::Enforced
                } else {
                    Proof::Seen(now)
                },
            );
        }
    }

    /// Records that a response from `url` had no cluster id. That is normal for a broker older than
    /// 0.3.0, so its address stays verified. If the address was verified as a newer broker, it must
    /// be verified again.
    pub(super) fn responded_without_id(&mut self, url: &str, now: Instant) {
        let Some(learned) = self.learned.iter_mut().find(|learned| learned.url == url) else {
            return;
        };
        learned.proof = match learned.proof {
            Proof::Seen(_) => Proof::Seen(now),
            Proof::Enforced => Proof::None,
            unverified @ (Proof::None | Proof::Foreign) => unverified,
        };
    }

    /// Records that the broker at the discovered address `url` belongs to a different cluster.
    /// Returns `true` if that was not already known.
    pub(super) fn foreign(&mut self, url: &str) -> bool {
        self.set(url, Proof::Foreign)
            .is_some_and(|before| before != Proof::Foreign)
    }

    /// Records that a connection failed. The address must be checked again, because a different
    /// process may listen there next.
    pub(super) fn disconnected(&mut self, url: &str) {
        if self.given.iter().any(|given| given == url) {
            self.discover_at = None;
        } else if self
            .learned
            .iter()
            .any(|learned| learned.url == url && learned.proof != Proof::Foreign)
        {
            self.set(url, Proof::None);
        }
    }

    /// Returns whether the caller should fetch the list of brokers now. Only one of several
    /// concurrent callers gets `true`.
    pub(super) fn begin_discovery(&mut self, now: Instant) -> bool {
        let is_due = self.discover_at.is_none_or(|at| at <= now);
        if is_due {
            self.discover_at = Some(now + DISCOVER_RETRY);
        }
        is_due
    }

    pub(super) fn discovered(&mut self, urls: Vec<String>, enforced: bool, now: Instant) {
        self.learn(urls);
        self.discover_at = Some(
            now + if enforced {
                DISCOVER_EVERY
            } else {
                DISCOVER_OLDER_EVERY
            },
        );
    }

    fn set(&mut self, url: &str, proof: Proof) -> Option<Proof> {
        let learned = self.learned.iter_mut().find(|learned| learned.url == url)?;
        Some(std::mem::replace(&mut learned.proof, proof))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    const ONE: Identity = Some(ClusterId(Uuid::from_u128(1)));
    const TWO: Identity = Some(ClusterId(Uuid::from_u128(2)));

    fn cluster() -> Cluster {
        let mut cluster = Cluster::new(vec!["given".to_owned()]);
        cluster.learn(["given", "learned"].map(str::to_owned));
        cluster
    }

    #[test]
    fn a_learned_address_is_verified_first_and_again_after_a_failure() {
        let mut cluster = cluster();
        let now = Instant::now();
        assert_eq!(
            [cluster.trust("given", now), cluster.trust("learned", now)],
            [Trust::Given, Trust::Unknown]
        );
        assert_eq!(cluster.adopt(ONE), None);
        assert_eq!(cluster.trust("learned", now), Trust::Unverified(ONE));
        cluster.verified("learned", ONE, true, now);
        assert_eq!(
            cluster.trust("learned", now + VERIFIED_FOR),
            Trust::Verified(ONE)
        );
        cluster.disconnected("learned");
        assert_eq!(cluster.trust("learned", now), Trust::Unverified(ONE));
    }

    #[test]
    fn an_older_broker_is_verified_again_after_it_was_idle() {
        let mut cluster = cluster();
        let now = Instant::now();
        cluster.adopt(ONE);
        cluster.verified("learned", ONE, false, now);
        cluster.responded_without_id("learned", now + VERIFIED_FOR);
        assert_eq!(
            cluster.trust("learned", now + VERIFIED_FOR),
            Trust::Verified(ONE)
        );
        assert_eq!(
            cluster.trust("learned", now + VERIFIED_FOR * 2),
            Trust::Unverified(ONE)
        );
    }

    #[test]
    fn a_replaced_cluster_takes_its_learned_addresses_with_it() {
        let mut cluster = cluster();
        let now = Instant::now();
        cluster.adopt(ONE);
        cluster.discovered(Vec::new(), true, now);
        assert_eq!(cluster.adopt(TWO), Some(ONE));
        assert_eq!(cluster.urls(), ["given"]);
        assert!(cluster.begin_discovery(now) && !cluster.begin_discovery(now));
    }
}
