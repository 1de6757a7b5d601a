//! What is looked up now and then for all topics together: consumer groups, and topics that nobody owns.

use super::objects::{Key, Objects};
use crate::brokers::Brokers;
use crate::config::Watched;
use crate::crd::GroupsStatus;
use crate::owner::{Assignment, Owner};
use crate::queue::jittered;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::debug;

/// Surveys in a row without an answer after which what was known of groups is forgotten: their lag has moved on.
const UNANSWERED_MAX: u32 = 3;

/// The groups of each topic that has any.
type Groups = BTreeMap<String, GroupsStatus>;

/// What was found.
#[derive(Debug)]
pub(super) struct Survey {
    /// What is known of groups from now on; `None` while what was known before still counts.
    pub(super) groups: Option<Groups>,
    /// The owner that the brokers keep of each topic; `None` if they could not be looked up.
    pub(super) owners: Option<BTreeMap<String, Option<Value>>>,
}

/// Looks again and again, for as long as somebody wants to know.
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

/// Returns what is known of groups from now on, if that changes.
fn renewed(found: Option<Groups>, unanswered: &mut u32) -> Option<Groups> {
    *unanswered = if found.is_some() {
        0
    } else {
        unanswered.saturating_add(1)
    };
    found.or_else(|| (*unanswered >= UNANSWERED_MAX).then(Groups::new))
}

/// Returns the topics that no object owns. An owner in a namespace that is not watched is believed to be there.
pub(super) fn unmanaged<'a>(
    owners: &'a BTreeMap<String, Option<Value>>,
    watched: &Watched,
    objects: &Objects,
) -> Vec<&'a str> {
    let owned = |stored: &Option<Value>| match stored.as_ref().map(Owner::read) {
        None => false,
        // Something other than an object of ours manages it, unless it is only assigned to a namespace.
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
