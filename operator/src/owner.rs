//! Topic ownership. The brokers store the owner with each topic, so that two operators never
//! compete for the same topic. This module does no IO.

use crate::crd::Topic;
use pubsub_core::wire::admin::TopicDescription;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt;

/// The `kind` of an owner that is a `Topic` object.
pub const KIND: &str = "Topic";
/// The `kind` that is stored as a topic's owner when the topic is only assigned to a namespace. No
/// `Topic` object owns such a topic, and only an object in that namespace may adopt it.
pub const NAMESPACE_KIND: &str = "Namespace";

/// The object that owns a topic, as stored on the brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The Kubernetes kind of the owning object. It is always [`KIND`].
    pub kind: String,
    /// The object's namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The object's UID.
    pub uid: String,
    /// The generation of the object's spec that was last applied to the topic.
    pub generation: i64,
    /// When the object was created, in RFC 3339 format.
    pub created: String,
    /// Another namespace that may adopt the topic once the object is gone.
    #[serde(
        default,
        rename = "transferTo",
        skip_serializing_if = "Option::is_none"
    )]
    pub transfer_to: Option<String>,
    /// The tenant's prefix that was added to the declared name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// Whether the spec declares no replication factor, so that `pubsub restore` may set it.
    #[serde(default, rename = "keepsReplicationFactor")]
    pub keeps_replication_factor: bool,
}

/// Returns the UID of the object for which `pubsub restore` has marked a topic with this owner.
pub(crate) fn restored_for(stored: &Value) -> Option<&str> {
    stored["restoredFor"].as_str()
}

/// The namespace that a topic's records belong to, whether or not an object owns the topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Assignment {
    pub namespace: String,
    /// Another namespace that may adopt the topic.
    #[serde(
        default,
        rename = "transferTo",
        skip_serializing_if = "Option::is_none"
    )]
    pub transfer_to: Option<String>,
}

impl Assignment {
    /// Reads the assignment from a topic's owner as stored on the brokers. Returns `None` if that
    /// owner is neither a `Topic` object nor a namespace.
    pub fn read(stored: &Value) -> Option<Self> {
        let known = stored["kind"] == KIND || stored["kind"] == NAMESPACE_KIND;
        serde_json::from_value(stored.clone())
            .ok()
            .filter(|_| known)
    }

    /// Returns whether objects in this namespace may own the topic.
    pub fn allows(&self, namespace: &str) -> bool {
        self.namespace == namespace || self.transfer_to.as_deref() == Some(namespace)
    }
}

impl Owner {
    /// Returns the owner entry that identifies `topic`, or `None` if the API server has not stored
    /// that object yet.
    pub fn of(topic: &Topic) -> Option<Self> {
        let metadata = &topic.metadata;
        let prefix = topic.topic_name().strip_suffix(topic.declared_name());
        Some(Self {
            kind: KIND.to_owned(),
            namespace: metadata.namespace.clone()?,
            name: metadata.name.clone()?,
            uid: metadata.uid.clone()?,
            generation: metadata.generation?,
            created: metadata.creation_timestamp.as_ref()?.0.to_string(),
            transfer_to: topic.spec.transfer_to.clone(),
            prefix: prefix.unwrap_or_default().to_owned(),
            keeps_replication_factor: topic.spec.replication_factor.is_none(),
        })
    }

    /// Returns whether `pubsub restore` has marked a topic for this object.
    pub(crate) fn is_restored_as(&self, topic: &TopicDescription) -> bool {
        topic.config.owner.as_ref().and_then(restored_for) == Some(&self.uid)
    }

    /// Returns the namespaces whose objects may own this object's topic.
    pub fn assignment(&self) -> Assignment {
        Assignment {
            namespace: self.namespace.clone(),
            transfer_to: self.transfer_to.clone(),
        }
    }

    /// Returns the value to store as the topic's owner when this object releases the topic. The
    /// value assigns the topic to the object's namespace.
    ///
    /// Returns `None` if the object is in the operator's namespace `home` and allows no transfer.
    /// No value is needed then, because a topic without an owner already belongs to `home`.
    pub fn left_behind(&self, home: &str) -> Option<Value> {
        let mut stored = json!(self.assignment());
        stored["kind"] = NAMESPACE_KIND.into();
        // Include this object's UID. The brokers accept a new owner value from the current owner
        // only if the UID stays the same.
        stored["uid"] = self.uid.clone().into();
        (self.namespace != home || self.transfer_to.is_some()).then_some(stored)
    }

    /// Parses the owner that the brokers store. Returns `None` if it is not a `Topic`.
    pub fn read(stored: &Value) -> Option<Self> {
        serde_json::from_value(stored.clone())
            .ok()
            .filter(|owner: &Self| owner.kind == KIND)
    }

    /// Returns this owner as the JSON value that the brokers store with the topic.
    pub fn to_value(&self) -> Value {
        serde_json::to_value(self).expect("plain fields always serialise")
    }

    /// Returns whether this object has priority over another object that declares the same topic.
    /// The older object wins. Creation times are whole seconds, so ties are possible. In a tie, the
    /// topic's current owner wins. `holder` is the UID of that owner.
    pub fn goes_before(&self, other: &Self, holder: Option<&str>) -> bool {
        let place = |owner: &Self| {
            let created = owner.created.parse::<jiff::Timestamp>().ok();
            (
                created,
                (holder != Some(owner.uid.as_str()), owner.uid.clone()),
            )
        };
        match (place(self), place(other)) {
            // An object whose creation time cannot be parsed never counts as the older object.
            ((None, _), (Some(_), _)) => false,
            ((Some(_), _), (None, _)) => true,
            (one, other) => one < other,
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn owner(created: &str, uid: &str) -> Owner {
        Owner {
            kind: KIND.to_owned(),
            namespace: "n".to_owned(),
            name: "t".to_owned(),
            uid: uid.to_owned(),
            generation: 1,
            created: created.to_owned(),
            transfer_to: None,
            prefix: String::new(),
            keeps_replication_factor: false,
        }
    }

    #[test]
    fn the_older_object_goes_first_and_of_two_of_one_second_the_lower_uid() {
        let cases = [
            (
                "2026-01-01T00:00:00Z",
                "b",
                "2026-01-01T00:00:01Z",
                "a",
                true,
            ),
            (
                "2026-01-01T00:00:01Z",
                "a",
                "2026-01-01T00:00:00Z",
                "b",
                false,
            ),
            (
                "2026-01-01T00:00:00Z",
                "a",
                "2026-01-01T00:00:00Z",
                "b",
                true,
            ),
            (
                "2026-01-01T00:00:00.5Z",
                "a",
                "2026-01-01T00:00:00Z",
                "b",
                false,
            ),
            ("?", "a", "2026-01-01T00:00:00Z", "b", false),
            ("2026-01-01T00:00:00Z", "b", "?", "a", true),
        ];
        for (one, uid, other, other_uid, first) in cases {
            let one = owner(one, uid);
            let other = owner(other, other_uid);
            assert_eq!(one.goes_before(&other, None), first, "{one:?} {other:?}");
            assert_eq!(
                other.goes_before(&one, None),
                !first,
                "exactly one of two goes first"
            );
        }
        assert!(
            !owner("?", "a").goes_before(&owner("?", "a"), None),
            "nobody goes before itself"
        );
    }

    #[test]
    fn of_two_objects_of_one_second_the_one_that_has_the_topic_keeps_it() {
        let lower = owner("2026-01-01T00:00:00Z", "a");
        let higher = owner("2026-01-01T00:00:00Z", "b");
        for (holder, first) in [
            (None, true),
            (Some("a"), true),
            (Some("b"), false),
            (Some("c"), true),
        ] {
            assert_eq!(lower.goes_before(&higher, holder), first, "{holder:?}");
            assert_eq!(higher.goes_before(&lower, holder), !first, "{holder:?}");
        }
        let older = owner("2025-12-31T23:59:59Z", "z");
        assert!(
            older.goes_before(&lower, Some("a")),
            "an older one gets it from whoever has it"
        );
    }

    #[test]
    fn a_topic_that_is_left_behind_stays_with_its_namespace() {
        let owner = owner("2026-01-01T00:00:00Z", "u");
        assert_eq!(owner.left_behind("n"), None);
        let left = owner.left_behind("home").unwrap();
        assert_eq!(
            (Owner::read(&left), Assignment::read(&left)),
            (None, Some(owner.assignment()))
        );
        let giving = Owner {
            transfer_to: Some("heir".to_owned()),
            ..owner
        };
        for stored in [giving.to_value(), giving.left_behind("n").unwrap()] {
            let assignment = Assignment::read(&stored).unwrap();
            assert_eq!(
                ["n", "heir", "other"].map(|name| assignment.allows(name)),
                [true, true, false]
            );
        }
        assert_eq!(
            Assignment::read(&json!({"kind": "Stream", "namespace": "n"})),
            None
        );
    }

    #[test]
    fn what_a_broker_keeps_is_read_back() {
        let owner = owner("2026-01-01T00:00:00Z", "u");
        assert_eq!(Owner::read(&owner.to_value()), Some(owner));
        assert_eq!(Owner::read(&json!("someone")), None);
        assert_eq!(
            Owner::read(
                &json!({"kind": "Stream", "namespace": "n", "name": "t", "uid": "u", "generation": 1, "created": "x"})
            ),
            None
        );
    }
}
