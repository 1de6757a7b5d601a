//! The rules by which registrations change the registry. This module does no IO, and takes the time
//! as an argument.

use pubsub_core::Mono;
use pubsub_core::contact::Membership;
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::{DISCOVERY_ADDRESS_BYTES_MAX, DISCOVERY_BROKERS_MAX};
use pubsub_core::wire::discovery::{DiscoveryEndpoint, DiscoveryMap};
use std::collections::BTreeMap;
use uuid::Uuid;

/// A broker that has not registered for this long is shown as stale. Brokers register every ten
/// seconds, so this time equals thirty missed registrations. A stale entry is not removed, because
/// a broker that stops registering may still be healthy.
pub const STALE_AFTER_MS: Mono = 300_000;
/// How long the service passes on the controller's list of live brokers after receiving it. The
/// controller sends a new list every second while any broker is fenced.
const MEMBERSHIP_TTL_MS: Mono = 5_000;

/// The brokers' addresses, as they registered them.
#[derive(Debug)]
pub struct Registry {
    instance: Uuid,
    seq: u64,
    entries: BTreeMap<BrokerId, Entry>,
    genesis_voters: Option<Vec<BrokerId>>,
    /// The last list of live brokers that a controller reported, and when it arrived.
    membership: Option<(Membership, Mono)>,
}

#[derive(Debug)]
struct Entry {
    endpoint: DiscoveryEndpoint,
    last_seen: Mono,
}

/// The effect of a registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Registered {
    /// The broker was not known before.
    Added,
    /// The broker's entry changed.
    Updated,
    /// A broker with a different volume registered under an id that was already known. Either the
    /// broker's disk was replaced, or two brokers are configured with the same id.
    TakenOver {
        /// The entry that was replaced.
        previous: Box<DiscoveryEndpoint>,
    },
    /// The registration matches the existing entry.
    Same,
    /// The registration is ignored, because a process that started later has already registered.
    Outdated,
}

impl Registered {
    /// Returns whether the registration changed the registry's list of brokers.
    pub fn changed(&self) -> bool {
        match self {
            Self::Added | Self::Updated | Self::TakenOver { .. } => true,
            Self::Same | Self::Outdated => false,
        }
    }
}

/// Why a registration was refused; nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// A field is not a valid address.
    #[error("{field} must be {expected}")]
    Field {
        /// Name of the field.
        field: &'static str,
        /// A description of the valid values.
        expected: &'static str,
    },
    /// The maximum number of brokers is registered.
    #[error("the limit of {DISCOVERY_BROKERS_MAX} registered brokers is reached")]
    Full,
}

/// A broker's entry as shown to administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The broker's last registration.
    pub endpoint: DiscoveryEndpoint,
    /// The time since the broker's last registration, in milliseconds.
    pub silent_ms: Mono,
    /// Whether `silent_ms` exceeds [`STALE_AFTER_MS`].
    pub stale: bool,
}

impl Registry {
    /// Creates an empty registry. `instance` must be unique to each process.
    pub fn new(instance: Uuid, genesis_voters: Option<Vec<BrokerId>>) -> Self {
        Self {
            instance,
            seq: 0,
            entries: BTreeMap::new(),
            genesis_voters,
            membership: None,
        }
    }

    /// Stores `report`, the controller's list of live brokers, and returns the latest stored report
    /// unless it has expired. `report` is ignored unless its sender is registered, has a controller
    /// and has a working disk.
    pub fn exchange_membership(
        &mut self,
        now: Mono,
        report: Option<Membership>,
    ) -> Option<Membership> {
        if let Some(report) = report.filter(|report| report.is_serving) {
            self.membership = Some((report, now));
        }

        let (membership, reported_at) = self.membership.as_ref()?;
        (now.saturating_sub(*reported_at) < MEMBERSHIP_TTL_MS).then(|| membership.clone())
    }

    /// Applies a broker's registration, which normally replaces that broker's previous entry. The
    /// registration is ignored if the existing entry has the same volume and a higher start
    /// counter.
    ///
    /// # Errors
    /// See [`RegisterError`].
    pub fn register(
        &mut self,
        now: Mono,
        endpoint: DiscoveryEndpoint,
    ) -> Result<Registered, RegisterError> {
        check(&endpoint)?;
        let outcome = match self.entries.get(&endpoint.broker_id) {
            None if self.entries.len() >= DISCOVERY_BROKERS_MAX => return Err(RegisterError::Full),
            None => Registered::Added,
            Some(known) => compare(&known.endpoint, &endpoint),
        };
        if outcome == Registered::Outdated {
            return Ok(outcome);
        }
        if outcome.changed() {
            self.seq += 1;
        }
        self.entries.insert(
            endpoint.broker_id,
            Entry {
                endpoint,
                last_seen: now,
            },
        );
        Ok(outcome)
    }

    /// Returns the registry's list of brokers and their addresses, in the form that is sent to
    /// brokers.
    pub fn map(&self) -> DiscoveryMap {
        DiscoveryMap {
            instance: self.instance,
            seq: self.seq,
            brokers: self
                .entries
                .values()
                .map(|entry| entry.endpoint.clone())
                .collect(),
            genesis_voters: self.genesis_voters.clone(),
        }
    }

    /// Returns every broker in order of id, with the time since its last registration.
    pub fn list(&self, now: Mono) -> Vec<Listed> {
        let listed = |entry: &Entry| {
            let silent_ms = now.saturating_sub(entry.last_seen);
            Listed {
                endpoint: entry.endpoint.clone(),
                silent_ms,
                stale: silent_ms > STALE_AFTER_MS,
            }
        };
        self.entries.values().map(listed).collect()
    }
}

fn compare(known: &DiscoveryEndpoint, told: &DiscoveryEndpoint) -> Registered {
    if known.storage_id != told.storage_id {
        return Registered::TakenOver {
            previous: Box::new(known.clone()),
        };
    }
    match (known.boot, told.boot) {
        (Some(known), Some(told)) if told < known => Registered::Outdated,
        _ if known == told => Registered::Same,
        _ => Registered::Updated,
    }
}

fn check(endpoint: &DiscoveryEndpoint) -> Result<(), RegisterError> {
    let url = "an http:// or https:// URL of at most 2048 bytes";
    if !is_url(&endpoint.api_base) {
        return Err(RegisterError::Field {
            field: "api_base",
            expected: url,
        });
    }
    if endpoint
        .peer_base
        .as_deref()
        .is_some_and(|base| !is_url(base))
    {
        return Err(RegisterError::Field {
            field: "peer_base",
            expected: url,
        });
    }
    if !is_host(&endpoint.election_host) {
        let expected = "a host name or address, with brackets around an IPv6 one";
        return Err(RegisterError::Field {
            field: "election_host",
            expected,
        });
    }
    if endpoint.election_port == 0 {
        return Err(RegisterError::Field {
            field: "election_port",
            expected: "a port from 1 to 65535",
        });
    }
    Ok(())
}

fn is_url(text: &str) -> bool {
    let rest = text
        .strip_prefix("http://")
        .or_else(|| text.strip_prefix("https://"));
    let host = rest.map(|rest| rest.split('/').next().unwrap_or_default());
    host.is_some_and(|host| !host.is_empty())
        && text.len() <= DISCOVERY_ADDRESS_BYTES_MAX
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"?#@".contains(&byte))
}

fn is_host(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= DISCOVERY_ADDRESS_BYTES_MAX
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::StorageId;

    fn endpoint(id: u32, storage: u128, boot: u64) -> DiscoveryEndpoint {
        DiscoveryEndpoint {
            broker_id: BrokerId(id),
            api_base: format!("http://127.0.0.1:{}", 8080 + id),
            election_host: "127.0.0.1".to_owned(),
            election_port: 5001,
            peer_base: None,
            storage_id: Some(StorageId(Uuid::from_u128(storage))),
            run_id: None,
            boot: Some(boot),
        }
    }

    fn registry() -> Registry {
        Registry::new(Uuid::nil(), None)
    }

    #[test]
    fn saying_the_same_again_does_not_change_the_map() {
        let mut registry = registry();
        assert_eq!(
            registry.register(0, endpoint(1, 7, 1)).unwrap(),
            Registered::Added
        );
        assert_eq!(
            registry.register(9, endpoint(1, 7, 1)).unwrap(),
            Registered::Same
        );
        assert_eq!(registry.map().seq, 1);
    }

    #[test]
    fn a_late_word_of_an_older_process_is_ignored() {
        let mut registry = registry();
        let newer = DiscoveryEndpoint {
            api_base: "http://new".to_owned(),
            ..endpoint(1, 7, 2)
        };
        registry.register(0, newer.clone()).unwrap();
        assert_eq!(
            registry.register(1, endpoint(1, 7, 1)).unwrap(),
            Registered::Outdated
        );
        assert_eq!(registry.map().brokers, [newer]);
    }

    #[test]
    fn another_volume_takes_an_id_over_and_the_outcome_names_the_previous_one() {
        let mut registry = registry();
        registry.register(0, endpoint(1, 7, 5)).unwrap();
        let outcome = registry.register(1, endpoint(1, 8, 1)).unwrap();
        assert_eq!(
            outcome,
            Registered::TakenOver {
                previous: Box::new(endpoint(1, 7, 5))
            }
        );
        assert_eq!(registry.map().brokers, [endpoint(1, 8, 1)]);
    }

    #[test]
    fn a_silent_broker_becomes_stale_and_stays_in_the_map() {
        let mut registry = registry();
        registry.register(0, endpoint(1, 7, 1)).unwrap();
        assert!(!registry.list(STALE_AFTER_MS)[0].stale);
        assert!(registry.list(STALE_AFTER_MS + 1)[0].stale);
        assert_eq!(registry.map().brokers.len(), 1);
        registry
            .register(STALE_AFTER_MS + 2, endpoint(1, 7, 1))
            .unwrap();
        assert!(!registry.list(STALE_AFTER_MS + 3)[0].stale);
    }

    #[test]
    fn words_that_are_no_addresses_are_refused_by_field() {
        let refused = |endpoint| match registry().register(0, endpoint) {
            Err(RegisterError::Field { field, .. }) => field,
            other => panic!("{other:?}"),
        };
        let good = || endpoint(1, 1, 1);
        for api_base in [
            "",
            "127.0.0.1:8081",
            "http://",
            "http:///x",
            "http://a b",
            "http://user@host",
            "ftp://a",
        ] {
            assert_eq!(
                refused(DiscoveryEndpoint {
                    api_base: api_base.to_owned(),
                    ..good()
                }),
                "api_base"
            );
        }
        assert_eq!(
            refused(DiscoveryEndpoint {
                peer_base: Some("x".to_owned()),
                ..good()
            }),
            "peer_base"
        );
        assert_eq!(
            refused(DiscoveryEndpoint {
                election_host: "a/b".to_owned(),
                ..good()
            }),
            "election_host"
        );
        assert_eq!(
            refused(DiscoveryEndpoint {
                election_port: 0,
                ..good()
            }),
            "election_port"
        );
    }

    #[test]
    fn the_registry_is_bounded_but_still_updates_those_it_knows() {
        let mut registry = registry();
        let most = u32::try_from(DISCOVERY_BROKERS_MAX).unwrap();
        for id in 0..most {
            registry.register(0, endpoint(id, 1, 1)).unwrap();
        }
        assert_eq!(
            registry.register(0, endpoint(most, 1, 1)),
            Err(RegisterError::Full)
        );
        assert_eq!(
            registry.register(0, endpoint(0, 1, 2)).unwrap(),
            Registered::Updated
        );
    }
}
