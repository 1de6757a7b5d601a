//! Resolves a `Subscription` to a group and topics on the brokers, and checks that its namespace
//! may use them. This module does no IO.

use super::history::History;
use super::status::{Group, QueueState};
use crate::controller::objects::Key;
use crate::crd::subscription::Subscription;
use crate::owner::Owner;
use crate::tenancy::{self, NOT_A_TENANT, Standing, TENANT_NOT_READY, Tenancy, prefixed};
use pubsub_core::access::{DEAD_LETTERS, GrantSpec, GrantSpecs, Permission, fits, source_topic};
use pubsub_core::wire::admin::TopicDescription;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The tenants, topics and grants that are needed to resolve the names in any `Subscription`.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) tenancy: Arc<Tenancy>,
    /// The topics that `Topic` objects own, by object.
    pub(super) owned: BTreeMap<Key, TopicDescription>,
    pub(super) histories: BTreeMap<String, Arc<History>>,
    /// The grants on the brokers. They are fetched only if some `Subscription` refers to a Topic in
    /// another namespace, and are empty otherwise.
    pub(super) grants: GrantSpecs,
}

/// Returns the namespace of the Topic that a Subscription refers to, or `None` if that is the
/// Subscription's own namespace.
pub(super) fn other_namespace(object: &Subscription) -> Option<&str> {
    object
        .spec
        .topic_namespace
        .as_deref()
        .filter(|named| Some(*named) != object.metadata.namespace.as_deref())
}

pub(super) fn group_with(prefix: &str, object: &Subscription) -> Group {
    Group {
        name: prefixed(prefix, object.group()),
        prefix: prefix.to_owned(),
    }
}

/// Returns an object's group. If the status already names a group, that group is kept even if the
/// tenant's prefix has changed, because the consumers' progress is stored under that name.
pub(super) fn group(object: &Subscription, tenancy: &Tenancy) -> Result<Group, QueueState> {
    let namespace = Key::of(object).namespace;
    let with = |prefix: &str| group_with(prefix, object);
    let kept = object.status.as_ref().and_then(|status| {
        let group = with(status.group_prefix.as_deref().unwrap_or_default());
        // Reuse the status's group only if the topic is in this object's namespace. That group may
        // lack the tenant's current prefix. If the topic belonged to another team, the name could
        // therefore refer to one of that team's groups.
        (status.group.as_ref() == Some(&group.name) && other_namespace(object).is_none())
            .then_some(group)
    });
    let group = match (tenancy.standing(&namespace), kept) {
        (Standing::Ignored, _) => {
            return Err(QueueState::Refused(
                NOT_A_TENANT,
                tenancy::not_a_tenant(&namespace),
            ));
        }
        (_, Some(kept)) => kept,
        (Standing::Pending, None) => {
            return Err(QueueState::Refused(
                TENANT_NOT_READY,
                tenancy::tenant_not_ready(&namespace),
            ));
        }
        (Standing::Plain, None) => with(""),
        (Standing::Tenant(prefix), None) => with(prefix),
    };
    if tenancy.is_foreign_group(&namespace, &group.name) {
        let text = format!(
            "group {} has the prefix of another tenant: specify another group",
            group.name
        );
        return Err(QueueState::Refused("GroupConflict", text));
    }
    Ok(group)
}

impl Known {
    /// Indexes the brokers' topics by the `Topic` objects that own them.
    ///
    /// Each topic stores the name of its owner. That name is ignored if the topic and the owner's
    /// namespace belong to different tenants. Otherwise a tenant could make its own topic pass for
    /// another team's topic, and so receive that team's dead letters.
    ///
    /// Several topics can name the same owner, for example after an object was deleted and
    /// recreated. The index then prefers, in this order:
    /// 1. A topic with the prefix of the object's tenant. No other tenant could have set its owner.
    /// 2. A topic that does not belong to a tenant created through the API.
    /// 3. The topic whose stored owner was created most recently.
    pub(super) fn new(
        tenancy: Arc<Tenancy>,
        topics: Vec<TopicDescription>,
        grants: GrantSpecs,
    ) -> Self {
        let histories = History::by_namespace(&tenancy, &topics);
        let ranked = topics.into_iter().filter_map(|topic| {
            let Owner {
                namespace,
                name,
                created,
                ..
            } = Owner::read(topic.config.owner.as_ref()?)?;
            let rank = (
                tenancy.is_own_topic(&namespace, &topic.name),
                !tenancy
                    .unmanaged
                    .iter()
                    .any(|prefix| source_topic(&topic.name).starts_with(prefix)),
                created.parse::<jiff::Timestamp>().ok(),
            );
            let counts = !tenancy.is_foreign_topic(&namespace, &topic.name);
            counts.then_some((rank, Key { namespace, name }, topic))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(rank, ..)| *rank);
        let mut owned = BTreeMap::new();
        for (_, key, topic) in ranked {
            owned.insert(key, topic);
        }
        Self {
            tenancy,
            owned,
            histories,
            grants,
        }
    }

    /// Finds the `Topic` object called `name` in the namespace of `object`, and returns the topic
    /// that it owns on the brokers.
    pub(super) fn own_topic(
        &self,
        object: &Subscription,
        name: &str,
    ) -> Result<&TopicDescription, QueueState> {
        let key = Key {
            namespace: Key::of(object).namespace,
            name: name.to_owned(),
        };
        self.owned.get(&key).ok_or_else(|| {
            let text = format!(
                "the brokers have no topic for a Topic resource named {name} in this namespace: apply one, or see why with \
                 `kubectl describe pst {name}`. Use the resource's name without a tenant's prefix, and topicNamespace for \
                 another tenant's"
            );
            QueueState::Refused("TopicMissing", text)
        })
    }

    /// Returns the topic that an object consumes.
    pub(super) fn source(&self, object: &Subscription) -> Result<&TopicDescription, QueueState> {
        let namespace = Key::of(object).namespace;
        let name = &object.spec.topic;
        let Some(other) = other_namespace(object) else {
            return self.own_topic(object, name);
        };
        if self.tenancy.prefix(&namespace).is_empty() {
            let text = format!(
                "only a tenant can set topicNamespace, and namespace {namespace} is not one"
            );
            return Err(QueueState::Refused("NotGranted", text));
        }
        let topic = self.owned.get(&Key {
            namespace: other.to_owned(),
            name: name.clone(),
        });
        let is_granted = |topic: &&TopicDescription| {
            self.tenancy.is_own_topic(&namespace, &topic.name)
                || self
                    .grants
                    .values()
                    .any(|grant| self.lets_read(grant, &namespace, &topic.name))
        };
        // Use the same message whether the Topic is missing or not granted, so that a team cannot
        // find out which Topics another team has.
        topic.filter(is_granted).ok_or_else(|| {
            let text = format!(
                "namespace {other} has no Topic {name} that this namespace may read: it needs a Topic resource of that name, \
                 without the tenant's prefix, and a Grant with serviceAccounts [{namespace}/*] and allow [read]"
            );
            QueueState::Refused("NotGranted", text)
        })
    }

    /// Returns whether a grant lets at least one service account of a namespace read a topic. One
    /// account is enough, because a user who may edit a namespace can use all of its service
    /// accounts.
    fn lets_read(&self, grant: &GrantSpec, namespace: &str, topic: &str) -> bool {
        let is_member = |account: &String| {
            account
                .split_once('/')
                .is_some_and(|(of, _)| of == namespace)
        };
        // Ignore a grant's topic pattern if it starts with a tenant's prefix but the topic does not
        // belong to that tenant. For example, `a.dead` starts with the tenant prefix `a.`, but it
        // is the dead-letter topic of the unrelated topic `a`. The tenant must not be able to grant
        // access to `a.dead`.
        let intrudes = |pattern: &str| {
            let mut prefixes = self.tenancy.tenants.values().flatten();
            prefixes.any(|prefix| {
                pattern.starts_with(prefix) && !source_topic(topic).starts_with(prefix)
            })
        };
        let covers = |name: &str| {
            grant
                .topics
                .iter()
                .any(|pattern| fits(pattern, name) && !intrudes(pattern))
        };
        let is_covered = covers(topic) || topic.strip_suffix(DEAD_LETTERS).is_some_and(covers);
        grant.allow.contains(&Permission::Read)
            && grant.service_accounts.iter().any(is_member)
            && is_covered
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::crd::subscription::SubscriptionStatus;
    use crate::fixtures::{owner, subscription, tenancy, topic};
    use serde_json::{Value, json};

    fn said<T>(result: Result<T, QueueState>, name: impl Fn(T) -> String) -> String {
        match result {
            Ok(found) => name(found),
            Err(QueueState::Refused(reason, _)) => reason.to_owned(),
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Returns a topic called `name` that is owned by the `Topic` object `orders` in `namespace`.
    fn owned(name: &str, namespace: &str) -> TopicDescription {
        let mut found = TopicDescription {
            name: name.to_owned(),
            ..topic(1, 3)
        };
        found.config.owner = Some(
            Owner {
                namespace: namespace.to_owned(),
                ..owner("orders", 0, 1)
            }
            .to_value(),
        );
        found
    }

    #[test]
    fn a_group_gets_the_prefix_unless_the_object_has_configured_it_before() {
        let named = |namespace: &str, spec: Value, status: Value| {
            let mut object = subscription("g", 0, &spec);
            object.metadata.namespace = Some(namespace.to_owned());
            object.status = serde_json::from_value::<Option<SubscriptionStatus>>(status).unwrap();
            said(group(&object, &tenancy()), |group| group.name)
        };
        let own = json!({"topic": "t"});
        let shared = json!({"topic": "t", "topicNamespace": "other"});
        let stolen = json!({"topic": "t", "group": "other.g"});
        for (namespace, spec, status, expected) in [
            ("n", &own, json!(null), "n.g"),
            ("n", &own, json!({"group": "g"}), "g"),
            (
                "n",
                &own,
                json!({"group": "old.g", "groupPrefix": "old."}),
                "old.g",
            ),
            ("n", &own, json!({"group": "renamed"}), "n.g"),
            ("n", &shared, json!({"group": "g"}), "n.g"),
            ("n", &stolen, json!(null), "n.other.g"),
            ("n", &stolen, json!({"group": "other.g"}), "GroupConflict"),
            ("plain", &stolen, json!(null), "GroupConflict"),
            (
                "plain",
                &own,
                json!({"group": "plain.g", "groupPrefix": "plain."}),
                "plain.g",
            ),
            ("waiting", &own, json!(null), TENANT_NOT_READY),
            ("waiting", &own, json!({"group": "g"}), "g"),
            ("stranger", &own, json!({"group": "g"}), NOT_A_TENANT),
        ] {
            assert_eq!(
                named(namespace, spec.clone(), status.clone()),
                expected,
                "{namespace} {spec} {status}"
            );
        }
    }

    #[test]
    fn another_teams_topic_needs_a_grant_to_read_it() {
        let source = |namespace: &str, account: &str, pattern: &str, allow: &str| {
            let grant = json!({"g": {"service_accounts": [account], "topics": [pattern], "allow": [allow]}});
            let topics = vec![owned("other.orders", "other")];
            let known = Known::new(
                Arc::new(tenancy()),
                topics,
                serde_json::from_value(grant).unwrap(),
            );
            let mut object = subscription(
                "g",
                0,
                &json!({"topic": "orders", "topicNamespace": "other"}),
            );
            object.metadata.namespace = Some(namespace.to_owned());
            said(known.source(&object), |topic| topic.name.clone())
        };
        assert_eq!(
            source("n", "n/worker", "other.orders", "read"),
            "other.orders"
        );
        assert_eq!(source("n", "n/*", "other.*", "read"), "other.orders");
        assert_eq!(source("n", "n/*", "other.orders", "publish"), "NotGranted");
        assert_eq!(source("n", "n2/*", "other.orders", "read"), "NotGranted");
        assert_eq!(source("n", "n/*", "n.*", "read"), "NotGranted");
        assert_eq!(
            source("plain", "plain/*", "other.orders", "read"),
            "NotGranted"
        );
    }

    #[test]
    fn a_tenant_cannot_grant_itself_dead_letters_that_only_start_with_its_prefix() {
        let known = Known::new(Arc::new(tenancy()), Vec::new(), GrantSpecs::default());
        for topic in ["n.dead", "n.dead.dead"] {
            for (pattern, expected) in [("n.*", false), ("*", true)] {
                let grant =
                    json!({"service_accounts": ["n/*"], "topics": [pattern], "allow": ["read"]});
                let grant: GrantSpec = serde_json::from_value(grant).unwrap();
                assert_eq!(
                    known.lets_read(&grant, "n", topic),
                    expected,
                    "{pattern} {topic}"
                );
            }
        }
    }

    #[test]
    fn of_several_topics_that_name_one_object_the_current_one_counts() {
        // Each case has a namespace and two topics. Both topics name the same `Topic` object as
        // their owner. The number beside each topic is its owner's recorded creation time, in
        // seconds. The first topic must be chosen.
        for (namespace, topics) in [
            ("n", [("n.new", 2), ("n.old", 1)]),
            ("n", [("n.orders", 1), ("removed.trap", 2)]),
            ("home", [("orders", 1), ("cli.trap", 2)]),
        ] {
            let found = topics.map(|(name, second)| {
                let mut found = owned(name, namespace);
                let owner = Owner {
                    namespace: namespace.to_owned(),
                    ..owner("orders", second, 1)
                };
                found.config.owner = Some(owner.to_value());
                found
            });
            let known = Known::new(Arc::new(tenancy()), found.into(), GrantSpecs::default());
            let mut object = subscription("g", 0, &json!({"topic": "orders"}));
            object.metadata.namespace = Some(namespace.to_owned());
            assert_eq!(known.source(&object).unwrap().name, topics[0].0);
        }
    }

    #[test]
    fn a_forged_owner_does_not_make_a_topic_another_teams() {
        let topics = vec![
            owned("n.orders", "n"),
            owned("other.trap", "n"),
            owned("cli.trap", "n"),
        ];
        let known = Known::new(Arc::new(tenancy()), topics, GrantSpecs::default());
        let object = subscription("g", 0, &json!({"topic": "orders"}));
        assert_eq!(known.source(&object).unwrap().name, "n.orders");
    }
}
