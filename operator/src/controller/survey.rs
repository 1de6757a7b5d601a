//! Periodically fetches information for all topics at once: consumer groups, and unowned topics.

use super::objects::{Key, Objects};
use crate::brokers::Brokers;
use crate::config::Watched;
use crate::crd::GroupsStatus;
use crate::owner::{Assignment, Owner, restored_for};
use crate::queue::jittered;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::debug;

/// After this many consecutive failures to fetch the consumer groups, the cached group statistics
/// are dropped, because the lag values in them are outdated.
const UNANSWERED_MAX: u32 = 3;

/// The statistics of each topic's consumer groups, keyed by topic name. Topics without groups are
/// omitted.
type Groups = BTreeMap<String, GroupsStatus>;

/// The result of one survey, which is a periodic request for the consumer groups and owners of all
/// topics.
#[derive(Debug)]
pub(super) struct Survey {
    /// The new group statistics, or `None` to keep the previous ones.
    pub(super) groups: Option<Groups>,
    /// Each topic's owner as stored on the brokers, or `None` if the request failed.
    pub(super) owners: Option<BTreeMap<String, Option<Value>>>,
}

/// Fetches the consumer groups and owners of all topics at every `interval`, and sends them to
/// `to`. Returns when the receiver is dropped.
pub(super) async fn every(brokers: Brokers, interval: Duration, to: mpsc::Sender<Survey>) {
    let mut unanswered = 0;
    loop {
        let groups = brokers.groups().await;
        let groups = groups
            .inspect_err(|error| debug!(%error, "groups could not be surveyed"))
            .ok();
        let groups = renewed(groups, &mut unanswered);

        let owners = brokers.owners().await;
        let owners = owners
            .inspect_err(|error| debug!(%error, "topics could not be surveyed"))
            .ok();

        if to.send(Survey { groups, owners }).await.is_err() {
            return;
        }
        tokio::time::sleep(jittered(interval, rand::random())).await;
    }
}

/// Returns the new group statistics, or `None` to keep the previous ones. After too many
/// consecutive failures, returns empty statistics.
fn renewed(found: Option<Groups>, unanswered: &mut u32) -> Option<Groups> {
    *unanswered = if found.is_some() {
        0
    } else {
        unanswered.saturating_add(1)
    };
    found.or_else(|| (*unanswered >= UNANSWERED_MAX).then(Groups::new))
}

/// Returns the topics that `pubsub restore` has marked, by the UID of their object.
pub(super) fn restored(owners: &BTreeMap<String, Option<Value>>) -> BTreeMap<String, String> {
    let marked = owners.iter().filter_map(|(topic, stored)| {
        let uid = restored_for(stored.as_ref()?)?;
        Some((uid.to_owned(), topic.clone()))
    });
    marked.collect()
}

/// Returns the topics that neither a `Topic` object nor another tool owns. The operator cannot see
/// objects in unwatched namespaces, so it assumes that an owner in such a namespace still exists.
pub(super) fn unmanaged<'a>(
    owners: &'a BTreeMap<String, Option<Value>>,
    watched: &Watched,
    objects: &Objects,
) -> Vec<&'a str> {
    let owned = |stored: &Option<Value>| match stored.as_ref().map(Owner::read) {
        None => false,
        // The topic's stored owner is not a `Topic` object. If the stored value only assigns the
        // topic to a namespace, the topic counts as unowned. Any other value means that another
        // tool manages the topic.
        Some(None) => stored.as_ref().and_then(Assignment::read).is_none(),
        Some(Some(owner)) => {
            let key = Key {
                namespace: owner.namespace,
                name: owner.name,
            };
            !watched.contains(&key.namespace) || objects.has_uid(&key, &owner.uid)
        }
    };

    owners
        .iter()
        .filter(|(_, stored)| !owned(stored))
        .map(|(topic, _)| topic.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn figures_that_can_not_be_renewed_are_forgotten_after_a_while() {
        let some = Groups::from([(
            "a".to_owned(),
            GroupsStatus {
                count: 1,
                ..GroupsStatus::default()
            },
        )]);
        let mut unanswered = 0;
        for _ in 0..2 {
            assert_eq!(
                renewed(Some(some.clone()), &mut unanswered),
                Some(some.clone())
            );
            let after: Vec<_> = (0..4).map(|_| renewed(None, &mut unanswered)).collect();
            assert_eq!(
                after,
                [None, None, Some(Groups::new()), Some(Groups::new())]
            );
        }
    }

    #[test]
    fn a_topic_without_an_object_is_unmanaged_unless_its_owner_is_out_of_sight() {
        let owner = |namespace: &str| json!({"kind": "Topic", "namespace": namespace, "name": "t", "uid": "u", "generation": 1, "created": "2026-01-01T00:00:00Z"});
        let owners: BTreeMap<String, Option<Value>> = [
            ("by-hand".to_owned(), None),
            ("gone".to_owned(), Some(owner("here"))),
            ("elsewhere".to_owned(), Some(owner("there"))),
            (
                "retained".to_owned(),
                Some(json!({"kind": "Namespace", "namespace": "here"})),
            ),
            ("other-kind".to_owned(), Some(json!("a script"))),
        ]
        .into();
        let watched = Watched::Namespaces(["here".to_owned()].into());
        assert_eq!(
            unmanaged(&owners, &watched, &Objects::default()),
            ["by-hand", "gone", "retained"]
        );
    }
}
