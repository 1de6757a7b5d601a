//! A caller's permissions, derived from its grants, its tenants and whether it is an administrator.

use crate::access::{
    DEAD_LETTERS, GrantSpec, GrantSpecs, Identity, Permission, TokenHash, What, fits, source_topic,
    subjects_fault,
};
use crate::control::image::Tenants;
use crate::ids::is_reserved_topic;
use crate::wire::tenants::Tenant;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The prefixes of administrator entries that name an OIDC user or a user group.
const USER: &str = "user:";
const GROUP: &str = "group:";

/// The source of a caller's permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The caller is an administrator.
    Administrator,
    /// The grant with this name.
    Grant(Arc<str>),
    /// Membership in the tenant with this name.
    Tenant(Arc<str>),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator => f.write_str("grant administrator"),
            Self::Grant(name) => write!(f, "grant {name}"),
            Self::Tenant(name) => write!(f, "tenant {name}"),
        }
    }
}

/// A caller's permissions at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    administrator: bool,
    /// The caller's grants, followed by its tenant memberships, each sorted by name.
    held: Vec<(Source, GrantSpec)>,
    /// All tenants of the cluster.
    tenants: Arc<Tenants>,
    /// The user groups that gave the caller these rights. The rights would be the same without the
    /// caller's other groups.
    used_groups: BTreeSet<String>,
    /// When these rights must be recomputed, in milliseconds since the Unix epoch. Grants and
    /// tenants can list the caller's token with an expiry time, and this is the earliest such time.
    pub until_ms: Option<i64>,
}

/// The principals that a grant or a tenant lists: service accounts, tokens, users and user groups.
type Named<'a> = (&'a [String], &'a [TokenHash], &'a [String], &'a [String]);

impl Rights {
    /// Collects a caller's rights. See [`administrators_fault`] for the format of `administrators`.
    pub fn of(
        identity: &Identity,
        grants: &GrantSpecs,
        tenants: &Arc<Tenants>,
        administrators: &[String],
        now_ms: i64,
    ) -> Self {
        let mut rights = Self {
            tenants: tenants.clone(),
            ..Self::default()
        };
        let [accounts, users, groups] = by_kind(administrators);
        rights.administrator = *identity == Identity::Administrator
            || rights.admit(identity, (&accounts, &[], &users, &groups), now_ms);
        for (name, it) in grants {
            let is_listed = match identity {
                Identity::Scram(caller) => it.scram_users.iter().any(|user| user.is(caller)),
                Identity::Certificate(caller) => caller
                    .names
                    .iter()
                    .any(|name| any_fits(&it.certificates, name)),
                _ => rights.admit(
                    identity,
                    (&it.service_accounts, &it.tokens, &it.users, &it.user_groups),
                    now_ms,
                ),
            };
            if is_listed {
                rights
                    .held
                    .push((Source::Grant(name.as_str().into()), it.clone()));
            }
        }
        for (name, tenant) in tenants.iter() {
            let it = &tenant.members;
            if rights.admit(
                identity,
                (&it.service_accounts, &it.tokens, &it.users, &it.user_groups),
                now_ms,
            ) {
                rights
                    .held
                    .push((Source::Tenant(name.as_str().into()), membership(tenant)));
            }
        }
        rights
    }

    /// Returns whether the given lists of principals include the caller. If the caller matches
    /// through a user group, adds that group to `used_groups`. If the caller matches through a
    /// token entry that expires, lowers `until_ms` to the expiry time.
    fn admit(
        &mut self,
        identity: &Identity,
        (accounts, tokens, users, groups): Named<'_>,
        now_ms: i64,
    ) -> bool {
        match identity {
            Identity::Administrator => false,
            Identity::ServiceAccount(name) => any_fits(accounts, name),
            Identity::Token(sha256) => {
                let lasts = |token: &&TokenHash| token.expires_ms.is_none_or(|end| now_ms < end);
                let token = tokens
                    .iter()
                    .filter(lasts)
                    .find(|token| token.sha256 == *sha256);
                self.until_ms = self
                    .until_ms
                    .into_iter()
                    .chain(token.and_then(|token| token.expires_ms))
                    .min();
                token.is_some()
            }
            Identity::User(user) if any_fits(users, &user.name) => true,
            Identity::User(user) => {
                let group = user.groups.iter().find(|group| any_fits(groups, group));
                self.used_groups.extend(group.cloned());
                group.is_some()
            }
            _ => false,
        }
    }

    /// Checks whether the caller has `permission` on the resource `what`. Returns the source of the
    /// permission, such as a grant, or `None` if the caller lacks it.
    pub fn allow(&self, permission: impl Into<Permission>, what: What<'_>) -> Option<&Source> {
        if self.administrator {
            return Some(&Source::Administrator);
        }
        let permission = permission.into();
        let allows = |grant: &GrantSpec| {
            grant.allow.contains(&permission) && self.covers(grant, permission, what)
        };
        self.held
            .iter()
            .find(|(_, grant)| allows(grant))
            .map(|(source, _)| source)
    }

    fn covers(&self, grant: &GrantSpec, permission: Permission, what: What<'_>) -> bool {
        match what {
            // No grant covers internal topics, because they hold every team's offsets and delayed
            // records.
            What::Topic(name) if is_reserved_topic(name) => false,
            What::Topic(name) => {
                let implies_dead_letters =
                    matches!(permission, Permission::Read | Permission::Monitor);
                let source = name
                    .strip_suffix(DEAD_LETTERS)
                    .filter(|_| implies_dead_letters);
                let names = |name| {
                    grant
                        .topics
                        .iter()
                        .any(|pattern| self.names_topic(pattern, name))
                };
                names(name) || source.is_some_and(names)
            }
            What::Group(name) | What::Transaction(name) => any_fits(&grant.groups, name),
            What::AllTopics => grant.topics.iter().any(|pattern| pattern == "*"),
            What::Cluster => false,
        }
    }

    /// Returns whether a pattern covers a topic.
    ///
    /// A pattern that starts with a tenant's prefix does not cover the dead letters of a topic
    /// outside that tenant. For example, `a.dead` starts with the tenant prefix `a.`, but it holds
    /// the dead letters of the topic `a`, which does not belong to the tenant.
    fn names_topic(&self, pattern: &str, name: &str) -> bool {
        let source = source_topic(name);
        let intrudes = |tenant: &Tenant| {
            pattern.starts_with(&tenant.prefix) && !source.starts_with(&tenant.prefix)
        };
        fits(pattern, name) && (source == name || !self.tenants.values().any(intrudes))
    }

    /// Returns whether a topic is visible to the caller. Any permission on a topic makes it
    /// visible.
    pub fn sees(&self, topic: &str) -> bool {
        Permission::ALL
            .iter()
            .any(|permission| self.allow(*permission, What::Topic(topic)).is_some())
    }

    /// Returns whether the caller may view a resource's offsets and lag.
    pub fn monitors(&self, what: What<'_>) -> bool {
        self.allow(Permission::Read, what)
            .or_else(|| self.allow(Permission::Monitor, what))
            .is_some()
    }

    /// Returns whether the caller has the `Manage` permission for at least one topic name or
    /// pattern.
    pub fn manages_some_topic(&self) -> bool {
        let manages = |grant: &GrantSpec| {
            grant.allow.contains(&Permission::Manage) && !grant.topics.is_empty()
        };
        self.administrator || self.held.iter().any(|(_, grant)| manages(grant))
    }

    /// Returns whether the caller has any permission at all.
    pub fn is_known(&self) -> bool {
        self.administrator || !self.held.is_empty()
    }

    /// Returns the names of the caller's grants.
    pub fn names(&self) -> Vec<String> {
        let name = |source: &Source| {
            if let Source::Grant(name) = source {
                Some(name.to_string())
            } else {
                None
            }
        };
        self.held
            .iter()
            .filter_map(|(source, _)| name(source))
            .collect()
    }

    /// Returns the names of the tenants of which the caller is a member, in sorted order.
    pub fn tenants(&self) -> impl Iterator<Item = &Arc<str>> {
        self.held.iter().filter_map(|(source, _)| {
            if let Source::Tenant(name) = source {
                Some(name)
            } else {
                None
            }
        })
    }

    /// Returns whether the caller is an administrator, who has all permissions.
    pub fn is_administrator(&self) -> bool {
        self.administrator
    }

    /// Returns a copy of the caller's identity that lists only the user groups that are needed for
    /// these rights.
    pub fn without_unused_groups(&self, identity: &Identity) -> Identity {
        let Identity::User(user) = identity else {
            return identity.clone();
        };
        let groups = self.used_groups.iter().cloned().collect();
        Identity::User(Arc::new(user.with_groups(groups)))
    }
}

fn any_fits(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| fits(pattern, name))
}

/// Returns the implicit grant that a tenant's members have.
fn membership(tenant: &Tenant) -> GrantSpec {
    let names = vec![format!("{}*", tenant.prefix)];
    let allow = Permission::ALL.iter().copied().collect();
    let mut grant = GrantSpec::default();
    grant.topics = names.clone();
    grant.groups = names;
    grant.allow = allow;
    grant
}

/// Splits the administrator entries into service accounts, users and user groups.
fn by_kind(administrators: &[String]) -> [Vec<String>; 3] {
    let mut kinds: [Vec<String>; 3] = Default::default();
    for entry in administrators {
        match (entry.strip_prefix(USER), entry.strip_prefix(GROUP)) {
            (Some(user), _) => kinds[1].push(user.to_owned()),
            (_, Some(group)) => kinds[2].push(group.to_owned()),
            (None, None) => kinds[0].push(entry.clone()),
        }
    }
    kinds
}

/// Validates the administrator entries `user:ISSUER:NAME` and `group:ISSUER:NAME`, and returns an
/// error message if one is invalid. Any other entry is a pattern for service accounts.
pub fn administrators_fault(administrators: &[String]) -> Option<String> {
    let [accounts, users, groups] = by_kind(administrators);
    // Reject entries that look like a fragment of a name with commas. The administrator list is
    // split at commas, so the name `cn=ops,dc=corp` becomes the two entries `cn=ops` and `dc=corp`.
    // Without this check, the unintended name `cn=ops` would get administrator rights.
    let is_stray =
        |entry: &&String| !(entry.is_empty() || entry.contains('/') || entry.ends_with('*'));
    if let Some(entry) = accounts
        .iter()
        .find(is_stray)
        .filter(|_| users.len() + groups.len() > 0)
    {
        return Some(format!(
            "{entry:?} is none of namespace/name, user:ISSUER:NAME and group:ISSUER:NAME; names cannot contain commas"
        ));
    }
    subjects_fault(&[], &[], &users, &groups)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::access::User;
    use Permission::{Manage, Monitor, Publish, Read};
    use What::{AllTopics, Cluster, Group, Topic, Transaction};
    use proptest::prelude::*;
    use serde_json::{from_value, json};

    fn rights(identity: &Identity, now_ms: i64) -> Rights {
        let grants = json!({
            "billing": {
                "service_accounts": ["billing/worker", "audit/*"], "users": ["corp:alice"],
                "tokens": [{"sha256": "ab", "expires_ms": 1_000}, {"sha256": "cd"}],
                "topics": ["orders", "invoices.*"], "groups": ["billing.*"], "allow": ["publish", "read"],
            },
            "all": {"user_groups": ["corp:sre*"], "topics": ["*"], "groups": ["*"], "allow": ["monitor"]},
            "some": {"users": ["corp:bob"], "topics": ["orders"], "allow": ["monitor"]},
            "outside": {"service_accounts": ["x/outside"], "topics": ["a"], "allow": ["read"]},
            "inside": {"service_accounts": ["x/inside"], "topics": ["a.*", "a.dead"], "allow": ["read"]},
        });
        let members = json!({"service_accounts": ["a/*"], "user_groups": ["corp:a"], "tokens": [{"sha256": "ef", "expires_ms": 2_000}]});
        let tenants = json!({
            "a": {"prefix": "a.", "members": members},
            "b": {"prefix": "b-", "members": {"user_groups": ["corp:b", "corp:a"]}},
        });
        let administrators = ["ops/*", "user:corp:root", "group:corp:ops"].map(str::to_owned);
        let tenants = Arc::new(from_value(tenants).unwrap());
        Rights::of(
            identity,
            &from_value(grants).unwrap(),
            &tenants,
            &administrators,
            now_ms,
        )
    }

    fn account(name: &str) -> Identity {
        Identity::ServiceAccount(name.to_owned())
    }

    fn user(issuer: &str, name: &str, groups: &[&str]) -> Identity {
        Identity::User(Arc::new(User::new(issuer, name, groups.iter().copied())))
    }

    fn check(
        identity: &Identity,
        allowed: &[(Permission, What<'_>)],
        refused: &[(Permission, What<'_>)],
    ) {
        let rights = rights(identity, 999);
        for (cases, expected) in [(allowed, true), (refused, false)] {
            for (permission, what) in cases {
                assert_eq!(
                    rights.allow(*permission, *what).is_some(),
                    expected,
                    "{identity}: {permission} {what}"
                );
            }
        }
    }

    #[test]
    fn what_is_not_granted_is_refused() {
        let allowed = [
            (Publish, Topic("orders")),
            (Read, Topic("orders.dead")),
            (Read, Topic("invoices.2026")),
            (Read, Group("billing.a")),
            (Publish, Transaction("billing.a-0")),
        ];
        let refused = [
            (Publish, Topic("orders2")),
            (Publish, Topic("orders.dead")),
            (Manage, Topic("orders")),
            (Read, Group("orders")),
            (Publish, Transaction("orders")),
            (Manage, Transaction("billing.a-0")),
            (Read, AllTopics),
            (Manage, Cluster),
        ];
        let token = |hash: &str| Identity::Token(hash.to_owned());
        for named in [
            account("billing/worker"),
            account("audit/x"),
            token("ab"),
            token("cd"),
            user("corp", "alice", &[]),
        ] {
            check(&named, &allowed, &refused);
        }
        let others = [
            user("other", "alice", &[]),
            user("corp", "eve", &["alice"]),
            user("corp", "billing/worker", &[]),
        ];
        for other in others.into_iter().chain([
            account("billing/worker2"),
            account("auditors/x"),
            token("00"),
        ]) {
            check(&other, &[], &allowed);
        }
    }

    #[test]
    fn a_token_loses_its_grants_and_memberships_when_it_expires() {
        for (hash, end) in [("ab", 1_000), ("ef", 2_000)] {
            let token = Identity::Token(hash.to_owned());
            assert_eq!(rights(&token, end - 1).until_ms, Some(end));
            assert!(!rights(&token, end).is_known());
        }
    }

    #[test]
    fn administrators_are_accounts_users_or_groups() {
        for it in [
            Identity::Administrator,
            account("ops/x"),
            user("corp", "root", &[]),
            user("corp", "x", &["ops"]),
        ] {
            check(&it, &[(Manage, Cluster)], &[]);
        }
        for it in [
            user("corp", "ops", &["root"]),
            user("other", "root", &["ops"]),
            account("user:corp:root"),
        ] {
            check(&it, &[], &[(Manage, Cluster)]);
        }
        assert!(administrators_fault(&["user:*".to_owned()]).is_some());
        assert_eq!(
            administrators_fault(&["*".to_owned(), "group:corp:*".to_owned()]),
            None
        );
    }

    #[test]
    fn an_administrator_whose_name_was_split_at_a_comma_is_refused() {
        let fault = |list: &str| {
            administrators_fault(&list.split(',').map(str::to_owned).collect::<Vec<_>>())
        };
        assert!(
            fault("group:corp:cn=ops,dc=corp")
                .unwrap()
                .contains("dc=corp")
        );
        assert_eq!(fault("ops/a,,group:corp:cn=ops"), None);
        assert_eq!(fault("ops/a,stray"), None, "earlier releases accept it");
    }

    #[test]
    fn monitor_describes_what_its_grant_names_and_allows_nothing_else() {
        let all = rights(&user("corp", "x", &["sre-eu"]), 0);
        let some = rights(&user("corp", "bob", &[]), 0);
        assert!(
            all.monitors(AllTopics)
                && all.monitors(Group("g"))
                && all.sees("t")
                && all.sees("__debezium-heartbeat.x")
                && !all.sees("__groups")
        );
        assert!(
            some.sees("orders")
                && some.sees("orders.dead")
                && !some.sees("t")
                && !some.monitors(AllTopics)
        );
        for what in [Topic("t"), Group("g"), Transaction("g"), AllTopics, Cluster] {
            assert!(
                [Publish, Read, Manage]
                    .into_iter()
                    .all(|permission| all.allow(permission, what).is_none())
            );
        }
        assert!(!all.manages_some_topic());
    }

    #[test]
    fn a_member_has_its_tenants_names_and_nothing_else() {
        let own = [
            (Manage, Topic("a.x")),
            (Publish, Topic("a.x.dead")),
            (Read, Group("a.g")),
            (Publish, Transaction("a.t")),
        ];
        let other = [
            (Read, Topic("a")),
            (Read, Topic("b-x")),
            (Read, Group("g")),
            (Monitor, AllTopics),
            (Manage, Cluster),
        ];
        check(&account("a/web"), &own, &other);
        let both = rights(&user("corp", "x", &["b", "a"]), 0);
        assert_eq!(
            both.tenants().map(|name| &**name).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert!(both.manages_some_topic() && both.names().is_empty());
    }

    #[test]
    fn dead_letters_inside_a_tenants_prefix_stay_with_their_source_topic() {
        let foreign = [
            (Read, Topic("a.dead")),
            (Manage, Topic("a.dead")),
            (Read, Topic("a.dead.dead")),
        ];
        check(&account("a/web"), &[(Read, Topic("a.deadline"))], &foreign);
        check(&account("x/inside"), &[(Read, Topic("a.x.dead"))], &foreign);
        check(
            &account("x/outside"),
            &[(Read, Topic("a.dead"))],
            &[(Read, Topic("a.x"))],
        );
    }

    proptest! {
        #[test]
        fn dropping_unused_groups_changes_no_right(groups in proptest::collection::vec("a|b|ops|sre[0-9]|x[0-9]", 0..12)) {
            let whole = user("corp", "x", &groups.iter().map(String::as_str).collect::<Vec<_>>());
            let before = rights(&whole, 0);
            let after = rights(&before.without_unused_groups(&whole), 0);
            prop_assert_eq!((after.administrator, &after.held), (before.administrator, &before.held));
            prop_assert!(before.used_groups.len() <= before.held.len() + 1);
        }
    }
}
