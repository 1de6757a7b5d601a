//! The cache of watched objects, indexed by topic name to find objects that declare the same topic.
//! This module does no IO, and takes the time as an argument.

use crate::crd::Topic;
use crate::owner::Owner;
use crate::tenancy::{Standing, Tenancy, prefixed};
use kube::Resource;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use tokio::time::Instant;

/// Identifies an object by namespace and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub namespace: String,
    pub name: String,
}

impl Key {
    /// Returns the key of an object.
    pub fn of(object: &impl Resource) -> Self {
        Self {
            namespace: object.meta().namespace.clone().unwrap_or_default(),
            name: object.meta().name.clone().unwrap_or_default(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// A cached object, with this process's state for it.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The newest known version of the `Topic` object.
    pub topic: Arc<Topic>,
    /// When the object's current generation was first seen.
    pub generation_since: Instant,
    /// Whether the object's current generation has ever been ready.
    pub was_ready: bool,
    /// Whether the object was deleted with `--cascade=orphan`. Only one version may show that,
    /// because the garbage collector removes its finalizer at once.
    pub is_orphaning: bool,
    /// When the operator last read the state of this object's topic from the brokers.
    pub observed_at: Option<Instant>,
    /// When the counters in the object's status were last written.
    pub counters_at: Option<Instant>,
    /// When the object's deletion began to wait for unavailable brokers. `None` if the deletion is
    /// not waiting.
    pub held_up_since: Option<Instant>,
}

/// The cache of all watched `Topic` objects.
#[derive(Debug, Default)]
pub struct Objects {
    entries: BTreeMap<Key, Entry>,
    by_topic: BTreeMap<String, BTreeSet<Key>>,
    /// The prefixes that each namespace's objects have had. They outlast the objects, so that a
    /// successor finds the topic of a deleted one.
    prefixes: BTreeMap<String, BTreeSet<String>>,
}

fn version(topic: &Topic) -> Option<u64> {
    topic
        .metadata
        .resource_version
        .as_deref()
        .and_then(|version| version.parse().ok())
}

fn is_orphaning(topic: &Topic) -> bool {
    let mut finalizers = topic.metadata.finalizers.iter().flatten();
    topic.metadata.deletion_timestamp.is_some() && finalizers.any(|name| name == "orphan")
}

/// Returns whether a change to an object requires reconciling the object. Changes to the status or
/// the finalizers do not, because the operator writes those fields itself. If another client
/// changes those fields, the next periodic resync corrects them.
fn needs_pass(old: &Topic, new: &Topic) -> bool {
    let old = &old.metadata;
    let new = &new.metadata;
    old.uid != new.uid
        || old.generation != new.generation
        || old.deletion_timestamp != new.deletion_timestamp
}

impl Objects {
    /// Stores a version of an object, unless a newer version is already cached. Returns whether the
    /// object needs to be reconciled.
    pub fn put(&mut self, topic: Topic, now: Instant) -> bool {
        let key = Key::of(&topic);
        if let Some(entry) = self.entries.get_mut(&key) {
            let is_same_object = entry.topic.metadata.uid == topic.metadata.uid;
            entry.is_orphaning |= is_same_object && is_orphaning(&topic);

            // The watch may deliver a version that is older than the one that the operator has just
            // written.
            if is_same_object
                && let Some(known) = version(&entry.topic)
                && let Some(given) = version(&topic)
                && given <= known
            {
                return false;
            }

            // Update the entry in place if the object and its topic name are the same. Otherwise
            // the entry is removed and inserted again below, so that it is indexed under the right
            // topic name.
            if is_same_object && entry.topic.topic_name() == topic.topic_name() {
                let needs_pass = needs_pass(&entry.topic, &topic);
                if entry.topic.metadata.generation != topic.metadata.generation {
                    entry.generation_since = now;
                    entry.was_ready = false;
                }
                entry.topic = Arc::new(topic);
                return needs_pass;
            }
            self.remove(&key);
        }

        self.by_topic
            .entry(topic.topic_name().to_owned())
            .or_default()
            .insert(key.clone());

        if let Some(owner) = Owner::of(&topic).filter(|owner| !owner.prefix.is_empty()) {
            self.prefixes
                .entry(owner.namespace)
                .or_default()
                .insert(owner.prefix);
        }

        let topic = Arc::new(topic);
        let entry = Entry {
            is_orphaning: is_orphaning(&topic),
            topic,
            generation_since: now,
            was_ready: false,
            observed_at: None,
            counters_at: None,
            held_up_since: None,
        };
        self.entries.insert(key, entry);
        true
    }

    /// Removes an object. Returns the object, and the keys of the other objects that declare the
    /// same topic.
    pub fn remove(&mut self, key: &Key) -> Option<(Arc<Topic>, Vec<Key>)> {
        let topic = self.entries.remove(key)?.topic;
        let name = topic.topic_name().to_owned();

        let mut others = Vec::new();
        if let Some(keys) = self.by_topic.get_mut(&name) {
            keys.remove(key);
            others.extend(keys.iter().cloned());
        }
        if others.is_empty() {
            self.by_topic.remove(&name);
        }

        Some((topic, others))
    }

    /// Returns the cache entry of the object `key`.
    pub fn get(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Returns an object's entry for updating.
    pub fn get_mut(&mut self, key: &Key) -> Option<&mut Entry> {
        self.entries.get_mut(key)
    }

    pub(crate) fn prefixes(&self, namespace: &str) -> BTreeSet<String> {
        self.prefixes.get(namespace).cloned().unwrap_or_default()
    }

    /// Returns the keys of all objects.
    pub fn keys(&self) -> Vec<Key> {
        self.entries.keys().cloned().collect()
    }

    /// Returns the keys of the objects that declare the topic named `topic`.
    pub fn wanting(&self, topic: &str) -> Vec<Key> {
        self.by_topic
            .get(topic)
            .map(|keys| keys.iter().cloned().collect())
            .unwrap_or_default()
    }

    /// Returns the oldest other object that declares the same topic as the object `key`, in the
    /// same namespace.
    pub fn rival(&self, key: &Key) -> Option<Owner> {
        self.oldest_other(key, |topic| Key::of(topic).namespace == key.namespace)
    }

    /// Returns the oldest object in another namespace that declares the same topic.
    pub fn foreign_rival(&self, key: &Key) -> Option<Owner> {
        self.oldest_other(key, |topic| Key::of(topic).namespace != key.namespace)
    }

    /// Returns the object that takes over the topic when the object `key` is deleted. This is the
    /// oldest other object that declares the same topic, is not being deleted, and is in a
    /// namespace that may own the topic.
    pub fn heir(&self, key: &Key, tenancy: &Tenancy) -> Option<Owner> {
        let owner = &self.entries.get(key)?.topic;
        let name = owner.topic_name();
        let assignment = Owner::of(owner)?.assignment();

        let stays = |topic: &Topic| topic.metadata.deletion_timestamp.is_none();
        let may_have = |namespace: &str| {
            assignment.allows(namespace)
                && tenancy.standing(namespace) != Standing::Ignored
                && !tenancy.is_foreign_topic(namespace, name)
        };

        let named = self.oldest_other(key, |topic| {
            stays(topic) && may_have(&Key::of(topic).namespace)
        });
        if named.is_some() || stays(owner) {
            return named;
        }

        // The lookup above misses objects that have not been reconciled yet, so search those too.
        // An object is indexed under its topic's full name (with the tenant's prefix) only after
        // its first reconciliation.
        let prefix = tenancy.prefix(&key.namespace);
        let neighbors = self
            .entries
            .iter()
            .filter(|(other, _)| other.namespace == key.namespace);
        let mut unnamed = neighbors
            .map(|(_, entry)| &entry.topic)
            .filter(|topic| stays(topic) && !topic.had_topic());
        let heir = unnamed.find(|topic| {
            let declared = topic.declared_name();
            declared == owner.declared_name() || prefixed(prefix, declared) == name
        })?;
        Owner::of(heir)
    }

    fn oldest_other(&self, key: &Key, counts: impl Fn(&Topic) -> bool) -> Option<Owner> {
        let name = self.entries.get(key)?.topic.topic_name();

        let declaring = self.by_topic.get(name)?;
        let others = declaring.iter().filter(|other| *other != key);
        let topics = others.filter_map(|other| Some(&self.entries.get(other)?.topic));
        let owners = topics
            .filter(|topic| counts(topic))
            .filter_map(|topic| Owner::of(topic));

        owners.reduce(|oldest, owner| {
            if owner.goes_before(&oldest, None) {
                owner
            } else {
                oldest
            }
        })
    }

    /// Returns whether an object with this key and UID exists.
    pub fn has_uid(&self, key: &Key, uid: &str) -> bool {
        self.entries
            .get(key)
            .is_some_and(|entry| entry.topic.metadata.uid.as_deref() == Some(uid))
    }

    /// Returns all entries.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::crd::{TopicSpec, TopicStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    fn topic(name: &str, topic_name: &str, uid: &str, second: i64, version: u64) -> Topic {
        let spec = TopicSpec {
            topic_name: Some(topic_name.to_owned()),
            ..TopicSpec::default()
        };
        let mut topic = Topic::new(name, spec);
        topic.metadata.namespace = Some("n".to_owned());
        topic.metadata.uid = Some(uid.to_owned());
        topic.metadata.generation = Some(1);
        topic.metadata.resource_version = Some(version.to_string());
        topic.metadata.creation_timestamp =
            Some(Time(jiff::Timestamp::from_second(second).unwrap()));
        topic
    }

    fn key(name: &str) -> Key {
        Key {
            namespace: "n".to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn an_older_version_that_arrives_late_changes_nothing() {
        let now = Instant::now();
        let mut objects = Objects::default();
        assert!(objects.put(topic("a", "t", "1", 0, 5), now));
        let mut late = topic("a", "t", "1", 0, 4);
        late.metadata.generation = Some(9);
        assert!(!objects.put(late, now));
        assert_eq!(
            objects.get(&key("a")).unwrap().topic.metadata.generation,
            Some(1)
        );
        assert!(
            !objects.put(topic("a", "t", "1", 0, 5), now),
            "the same version again"
        );
    }

    #[test]
    fn only_what_a_pass_acts_on_asks_for_one() {
        let now = Instant::now();
        let mut objects = Objects::default();
        objects.put(topic("a", "t", "1", 0, 1), now);
        let mut labelled = topic("a", "t", "1", 0, 2);
        labelled.metadata.labels = Some([("a".to_owned(), "b".to_owned())].into());
        assert!(!objects.put(labelled, now));
        let mut meddled = topic("a", "t", "1", 0, 3);
        meddled.status = Some(TopicStatus {
            isr: Some("9/9".to_owned()),
            ..TopicStatus::default()
        });
        assert!(!objects.put(meddled, now));
        let mut changed = topic("a", "t", "1", 0, 4);
        changed.metadata.generation = Some(2);
        assert!(objects.put(changed, now));
    }

    #[test]
    fn the_rival_is_the_oldest_other_object_of_the_same_topic() {
        let now = Instant::now();
        let mut objects = Objects::default();
        objects.put(topic("a", "t", "1", 30, 1), now);
        assert_eq!(objects.rival(&key("a")), None);
        objects.put(topic("b", "t", "2", 10, 1), now);
        objects.put(topic("c", "t", "3", 20, 1), now);
        objects.put(topic("d", "other", "4", 0, 1), now);
        let rival = |name: &str| objects.rival(&key(name)).map(|owner| owner.name);
        assert_eq!(rival("a").as_deref(), Some("b"));
        assert_eq!(rival("b").as_deref(), Some("c"));
        assert_eq!(rival("d"), None);
        let (_, others) = objects.remove(&key("b")).unwrap();
        assert_eq!(others, [key("a"), key("c")], "they are looked at again");
        assert_eq!(
            objects.rival(&key("a")).map(|owner| owner.name).as_deref(),
            Some("c")
        );
    }

    #[test]
    fn a_request_to_orphan_outlives_its_finalizer_but_not_its_object() {
        let mut objects = Objects::default();
        for (uid, version, finalizers, expected) in [
            ("1", 1, vec![], false),
            ("1", 2, vec!["orphan".to_owned()], true),
            ("1", 3, vec![], true),
            ("2", 4, vec![], false),
        ] {
            let mut object = topic("a", "t", uid, 10, 1);
            object.metadata.resource_version = Some(version.to_string());
            object.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
            object.metadata.finalizers = Some(finalizers);
            objects.put(object, Instant::now());

            let found = objects.get(&key("a")).map(|entry| entry.is_orphaning);
            assert_eq!(found, Some(expected), "version {version}");
        }
    }

    #[test]
    fn the_heir_is_the_oldest_other_object_that_stays() {
        let now = Instant::now();
        let mut objects = Objects::default();
        let going = |mut topic: Topic| {
            topic.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
            topic
        };
        objects.put(going(topic("a", "t", "1", 10, 1)), now);
        assert_eq!(objects.heir(&key("a"), &Tenancy::default()), None);
        objects.put(going(topic("b", "t", "2", 20, 1)), now);
        assert_eq!(
            objects.heir(&key("a"), &Tenancy::default()),
            None,
            "it goes too"
        );
        objects.put(topic("c", "t", "3", 40, 1), now);
        objects.put(topic("d", "t", "4", 30, 1), now);
        assert_eq!(
            objects
                .heir(&key("a"), &Tenancy::default())
                .map(|owner| owner.name)
                .as_deref(),
            Some("d")
        );
        assert_eq!(
            objects.rival(&key("d")).map(|owner| owner.name).as_deref(),
            Some("a")
        );
    }

    #[test]
    fn an_object_of_another_namespace_is_an_heir_only_by_consent() {
        let now = Instant::now();
        let mut objects = Objects::default();
        let mut foreign = topic("b", "t", "2", 5, 1);
        foreign.metadata.namespace = Some("other".to_owned());
        objects.put(foreign, now);
        objects.put(topic("a", "t", "1", 10, 1), now);
        assert_eq!(
            (
                objects.rival(&key("a")),
                objects.heir(&key("a"), &Tenancy::default())
            ),
            (None, None)
        );
        assert_eq!(objects.foreign_rival(&key("a")).unwrap().name, "b");
        let mut giving = topic("a", "t", "1", 10, 2);
        giving.spec.transfer_to = Some("other".to_owned());
        objects.put(giving, now);
        assert_eq!(
            objects.heir(&key("a"), &Tenancy::default()).unwrap().name,
            "b"
        );
    }

    #[test]
    fn in_a_tenant_an_object_is_an_heir_before_it_has_its_full_name_and_a_stranger_never() {
        let now = Instant::now();
        let mut objects = Objects::default();
        let mut owner = topic("a", "t", "1", 10, 1);
        objects.put(owner.clone(), now);
        owner.metadata.resource_version = Some("2".to_owned());
        owner.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
        owner.spec.transfer_to = Some("plain".to_owned());
        owner.status = Some(TopicStatus {
            topic_name: Some("n.t".to_owned()),
            ..TopicStatus::default()
        });
        objects.put(owner, now);
        assert_eq!(
            (objects.wanting("t").len(), objects.wanting("n.t").len()),
            (0, 1)
        );
        let mut stranger = topic("b", "n.t", "2", 5, 1);
        stranger.metadata.namespace = Some("plain".to_owned());
        objects.put(stranger, now);
        let tenancy = crate::fixtures::tenancy();
        assert_eq!(objects.heir(&key("a"), &tenancy), None);
        objects.put(topic("c", "t", "3", 20, 1), now);
        assert_eq!(objects.heir(&key("a"), &tenancy).unwrap().name, "c");
    }

    #[test]
    fn an_object_that_was_made_anew_is_another_one() {
        let now = Instant::now();
        let mut objects = Objects::default();
        objects.put(topic("a", "t", "1", 0, 5), now);
        objects.get_mut(&key("a")).unwrap().observed_at = Some(now);
        assert!(
            objects.put(topic("a", "u", "2", 1, 3), now),
            "versions of two objects say nothing"
        );
        assert_eq!(objects.get(&key("a")).unwrap().observed_at, None);
        assert_eq!(
            (objects.wanting("t").len(), objects.wanting("u").len()),
            (0, 1)
        );
        assert!(objects.has_uid(&key("a"), "2") && !objects.has_uid(&key("a"), "1"));
    }
}
