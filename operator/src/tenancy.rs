//! Decides which namespaces the operator serves, and which tenant a topic or group belongs to. This
//! module does no IO.
//!
//! Only the prefix of a topic's name determines its tenant. A topic also stores an owner, which
//! names the Kubernetes object that manages the topic. But a tenant's members can set that owner to
//! any value through the API. An owner outside the tenant's namespace therefore cannot be trusted.

use crate::config::Watched;
use pubsub_core::access::source_topic;
use std::collections::BTreeMap;

/// The reason in the status of a resource whose namespace is [`Standing::Ignored`].
pub const NOT_A_TENANT: &str = "NotATenant";
/// The reason in the status of a resource that waits because its namespace is
/// [`Standing::Pending`].
pub const TENANT_NOT_READY: &str = "TenantNotReady";

/// A snapshot of the tenants. The default value describes an operator with tenancy disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tenancy {
    /// The operator's namespace.
    pub home: String,
    /// The namespaces that are not tenants but whose resources the operator still reconciles.
    /// `None` if tenancy is disabled, in which case it reconciles all watched namespaces.
    pub plain: Option<Watched>,
    /// The namespaces that have a `Tenant` object, each with the tenant's prefix. The prefix is
    /// `None` until the brokers have accepted the tenant.
    pub tenants: BTreeMap<String, Option<String>>,
    /// The prefixes of tenants that were created through the API.
    pub unmanaged: Vec<String>,
}

/// How the operator treats the resources of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing<'a> {
    /// The namespace is not a tenant. Its topic and group names are used as written, without a
    /// prefix.
    Plain,
    /// The namespace is a tenant. Its topic and group names get this prefix.
    Tenant(&'a str),
    /// The namespace has a `Tenant` that the brokers have not accepted yet. New resources must wait
    /// for that, because their names on the brokers need the tenant's prefix and cannot be changed
    /// later.
    Pending,
    /// The operator does not manage the namespace. The namespace's resources are not applied to the
    /// brokers, and their status reports that they are ignored.
    Ignored,
}

impl Tenancy {
    /// Returns whether tenancy is enabled.
    pub fn is_enabled(&self) -> bool {
        self.plain.is_some()
    }

    /// Returns how the resources of a namespace are treated.
    pub fn standing(&self, namespace: &str) -> Standing<'_> {
        match self
            .tenants
            .get(namespace)
            .filter(|_| namespace != self.home)
        {
            Some(Some(prefix)) => Standing::Tenant(prefix),
            Some(None) => Standing::Pending,
            None if self
                .plain
                .as_ref()
                .is_none_or(|plain| plain.contains(namespace)) =>
            {
                Standing::Plain
            }
            None => Standing::Ignored,
        }
    }

    /// Returns the prefix of the namespace's tenant, or an empty string if the namespace is not a
    /// tenant.
    pub fn prefix(&self, namespace: &str) -> &str {
        match self.standing(namespace) {
            Standing::Tenant(prefix) => prefix,
            Standing::Plain | Standing::Pending | Standing::Ignored => "",
        }
    }

    /// Returns whether a topic has the prefix of this namespace's tenant.
    pub fn is_own_topic(&self, namespace: &str, topic: &str) -> bool {
        let prefix = self.prefix(namespace);
        !prefix.is_empty() && source_topic(topic).starts_with(prefix)
    }

    /// Returns whether a topic belongs to any tenant.
    pub(crate) fn has_tenant(&self, topic: &str) -> bool {
        let mut prefixes = self.tenants.values().flatten().chain(&self.unmanaged);
        prefixes.any(|prefix| source_topic(topic).starts_with(prefix))
    }

    /// Returns whether `topic` belongs to a tenant other than `namespace`.
    pub fn is_foreign_topic(&self, namespace: &str, topic: &str) -> bool {
        self.is_foreign_group(namespace, source_topic(topic))
    }

    /// Returns whether `group` has the prefix of a tenant other than `namespace`.
    ///
    /// Tenants that were created through the API have no namespace, but the operator's own
    /// namespace may declare resources for them. So if `namespace` is the operator's own, their
    /// prefixes are ignored.
    pub fn is_foreign_group(&self, namespace: &str, group: &str) -> bool {
        let others = self.tenants.iter().filter(|(other, _)| *other != namespace);
        let unmanaged = self.unmanaged.iter().filter(|_| namespace != self.home);
        others
            .filter_map(|(_, prefix)| prefix.as_ref())
            .chain(unmanaged)
            .any(|prefix| group.starts_with(prefix))
    }
}

/// Adds a prefix to a name or pattern, unless it already has the prefix.
pub fn prefixed(prefix: &str, name: &str) -> String {
    if name.starts_with(prefix) {
        name.to_owned()
    } else {
        format!("{prefix}{name}")
    }
}

/// Returns the status message for a resource whose namespace is not a tenant. It accompanies the
/// status reason [`NOT_A_TENANT`].
pub fn not_a_tenant(namespace: &str) -> String {
    format!(
        "namespace {namespace} is not a tenant, so this resource is ignored, and deleting it deletes no records; an administrator \
         can create a Tenant named {namespace}"
    )
}

/// Returns the status message for a resource that is waiting for the brokers to accept its tenant.
/// It accompanies the status reason [`TENANT_NOT_READY`].
pub fn tenant_not_ready(namespace: &str) -> String {
    format!(
        "the brokers have not accepted Tenant {namespace} yet; `kubectl describe tenantusage` shows why"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::tenancy;

    #[test]
    fn only_tenants_and_listed_namespaces_are_served() {
        let mut tenancy = tenancy();
        tenancy.tenants.insert("home".to_owned(), None);
        let standings =
            ["n", "waiting", "plain", "home", "stranger"].map(|name| tenancy.standing(name));
        let expected = [
            Standing::Tenant("n."),
            Standing::Pending,
            Standing::Plain,
            Standing::Plain,
            Standing::Ignored,
        ];
        assert_eq!(standings, expected);
        assert_eq!(Tenancy::default().standing("stranger"), Standing::Plain);
    }

    #[test]
    fn a_prefix_is_reserved_for_its_tenant() {
        let tenancy = tenancy();
        for (namespace, topic, own, foreign) in [
            ("n", "n.orders", true, false),
            ("n", "n.orders.dead", true, false),
            ("n", "other.orders", false, true),
            ("plain", "other.orders.dead", false, true),
            ("home", "other.orders", false, true),
            ("plain", "cli.orders", false, true),
            ("home", "cli.orders", false, false),
            ("plain", "orders", false, false),
            // `n.dead` is the dead-letter topic of a topic named `n`, so it does not belong to the
            // tenant with the prefix `n.`.
            ("n", "n.dead", false, false),
            ("plain", "n.dead", false, false),
        ] {
            let found = (
                tenancy.is_own_topic(namespace, topic),
                tenancy.is_foreign_topic(namespace, topic),
            );
            assert_eq!(found, (own, foreign), "{topic} in {namespace}");
        }
    }

    #[test]
    fn whatever_a_team_writes_starts_with_its_prefix_once() {
        for (name, full) in [
            ("orders", "n.orders"),
            ("n.orders", "n.orders"),
            ("*", "n.*"),
            ("n*", "n.n*"),
            ("other.x", "n.other.x"),
        ] {
            assert_eq!(prefixed("n.", name), full);
        }
        assert_eq!(prefixed("", "orders"), "orders");
    }
}
